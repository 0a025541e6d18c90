output "archive_url" {
  description = "URL of the archive, for duramen-restore."
  value       = module.archive.url
}

output "autoscaling_groups" {
  description = "Auto Scaling group names by node number."
  value       = module.node.autoscaling_groups
}
