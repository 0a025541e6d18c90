output "archive_url" {
  description = "URL of the first archive, for the nodes."
  value       = module.archive.url
}

output "archive_key" {
  description = "Key of the first archive, for the nodes."
  value       = module.archive.key
}

output "node_policy_arn" {
  description = "IAM policy to attach to the nodes' role."
  value       = module.archive.node_policy_arn
}

output "copy_url" {
  description = "URL of the second archive."
  value       = module.second_archive.url
}

output "copy_key" {
  description = "Key of the second archive."
  value       = module.second_archive.key
}

output "failover_policy_arn" {
  description = "IAM policy in the second account for the operator who fails over."
  value       = module.second_archive.cluster_restore_policy_arn
}
