output "url" {
  description = "URL of the archive. Use it as `archive.url` of a node and as `--archive` of duramen-restore."
  value       = "s3://${aws_s3_bucket.archive.bucket}/${var.prefix}"
}

output "key" {
  description = "Value for `archive.key`: the first of `archive_key_arns`, or else the created key. It is null for a plain archive."
  value       = local.is_encrypted ? "aws-kms:${local.archive_key_arns[0]}" : null
}

output "bucket_name" {
  description = "Name of the bucket."
  value       = aws_s3_bucket.archive.bucket
}

output "bucket_arn" {
  description = "ARN of the bucket."
  value       = aws_s3_bucket.archive.arn
}

output "node_policy_arn" {
  description = "IAM policy for a node. It allows creating, reading and listing objects, but not deleting or overwriting them."
  value       = aws_iam_policy.node.arn
}

output "expiry_policy_arn" {
  description = "IAM policy for archive expiry and for deleting branches. It is the only policy that allows deleting objects."
  value       = aws_iam_policy.expiry.arn
}

output "restore_policy_arn" {
  description = "IAM policy for the read-only commands of duramen-restore. `branch` and `hydrate` also need the node policy."
  value       = aws_iam_policy.restore.arn
}

output "cluster_restore_policy_arn" {
  description = "IAM policy for `duramen-restore cluster`. Whoever has it can stop the cluster and take it back in time."
  value       = aws_iam_policy.cluster_restore.arn
}

output "verify_policy_arn" {
  description = "IAM policy for `duramen-restore verify` and `drill`. It allows reading the archive and storing their reports."
  value       = aws_iam_policy.verify.arn
}

output "node_policy_json" {
  description = "The text of the node policy, for the roles in `writer_arns`, which belong to another account."
  value       = jsonencode(local.node_policy)
}
