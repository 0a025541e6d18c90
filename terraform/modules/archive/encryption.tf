# The KMS keys with which Duramen itself encrypts the archive. They are separate from var.kms_key_arn, which every reader of the bucket
# may use.

locals {
  is_encrypted     = var.create_archive_key || length(var.archive_key_arns) > 0
  archive_key_arns = concat(var.archive_key_arns, aws_kms_key.archive[*].arn)

  # The archive's id is not known before the first node starts, so the condition only requires that the context has one.
  archive_key_statements = { for action in ["Decrypt", "Encrypt"] : action => [for statement in [{
    Sid       = "${action}TheArchiveKey"
    Effect    = "Allow"
    Action    = "kms:${action}"
    Resource  = local.archive_key_arns
    Condition = { Null = { "kms:EncryptionContext:duramen:archive" = "false" } }
  }] : statement if local.is_encrypted] }
}

resource "aws_kms_key" "archive" {
  #checkov:skip=CKV2_AWS_64:The default key policy leaves access to IAM policies, which this module creates
  count = var.create_archive_key ? 1 : 0

  description             = "Opens the Duramen archive s3://${var.bucket_name}/${var.prefix}"
  enable_key_rotation     = true
  deletion_window_in_days = 30
  # Allows a replica in the region of a replica bucket. It can't be switched on later.
  multi_region = true
  tags         = var.tags

  lifecycle {
    # Without this key or the recovery file, nobody can read the archive.
    prevent_destroy = true
    # An apply must not enable a key that an operator has disabled.
    ignore_changes = [is_enabled]
  }
}

# For the roles in other_accounts.tf.
resource "aws_kms_grant" "other_account" {
  count = length(local.grants)

  key_id            = local.grants[count.index].arn
  grantee_principal = local.grants[count.index].role
  operations        = local.grants[count.index].operations
}
