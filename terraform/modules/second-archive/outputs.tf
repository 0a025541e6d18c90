output "url" {
  description = "URL of the copy. After a failover, use it as `archive_url` of the vm or ecs module."
  value       = module.archive.url
}

output "key" {
  description = "Key of the copy, for `archive_key`."
  value       = module.archive.key
}

output "service_role_arn" {
  description = "Role of the copy service. Add it to `reader_arns` of the source's archive module."
  value       = aws_iam_role.service.arn
}

output "cluster_restore_policy_arn" {
  description = "IAM policy for the operator who fails over or detaches the copy."
  value       = module.archive.cluster_restore_policy_arn
}

output "node_policy_arn" {
  description = "IAM policy for the second site's nodes."
  value       = module.archive.node_policy_arn
}

output "expiry_policy_arn" {
  description = "IAM policy for archive expiry, erasure and deleting branches."
  value       = module.archive.expiry_policy_arn
}

output "restore_policy_arn" {
  description = "IAM policy for the read-only commands of duramen-restore."
  value       = module.archive.restore_policy_arn
}

output "verify_policy_arn" {
  description = "IAM policy for verifications and drills."
  value       = module.archive.verify_policy_arn
}

output "writer_policy_json" {
  description = "Inline policy for the roles in `writer_arns`. Attach it to them in the first account."
  value       = module.archive.node_policy_json
}
