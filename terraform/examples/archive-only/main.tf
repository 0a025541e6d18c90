# An archive for a node that runs elsewhere. Attach the policy node_policy_arn to that node's user or role.

module "archive" {
  source = "../../modules/archive"

  bucket_name = var.bucket_name
}
