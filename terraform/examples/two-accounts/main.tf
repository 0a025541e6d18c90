# An archive in one account, and its second archive in another.

module "archive" {
  source = "../../modules/archive"

  bucket_name        = var.bucket_name
  create_archive_key = true
  reader_arns        = [module.second_archive.service_role_arn]
}

module "second_archive" {
  source    = "../../modules/second-archive"
  providers = { aws = aws.second }

  source_url    = module.archive.url
  source_region = var.region
  source_key    = module.archive.key
  bucket_name   = "${var.bucket_name}-copy"
  image         = var.image
  subnet_ids    = var.subnet_ids
  window_days   = var.window_days
}
