output "autoscaling_groups" {
  description = "Auto Scaling group names by node number. Pass them to the monitoring module."
  value       = { for number, group in aws_autoscaling_group.node : number => group.name }
}

output "endpoints" {
  description = "Client endpoint of each cluster node, which stays the same when its instance is replaced. Empty for a single node, which uses its instance's address."
  value       = { for number, interface in aws_network_interface.node : number => format("%s%s:7700", local.secure ? "https://" : "", interface.private_ip) }
}

output "volume_ids" {
  description = "Data volume IDs by node number. Empty if the nodes use the instance store."
  value       = { for number, volume in aws_ebs_volume.data : number => volume.id }
}

output "security_group_id" {
  description = "ID of the nodes' security group."
  value       = aws_security_group.node.id
}

output "role_name" {
  description = "Name of the nodes' IAM role, for attaching additional policies."
  value       = aws_iam_role.node.name
}

output "kafka_bootstrap_servers" {
  description = "Value of `bootstrap.servers` for Kafka clients. It is null without `kafka`, and for a single node without `kafka_hosts`, which uses its instance's address."
  value       = length(local.kafka_addresses) > 0 ? join(",", values(local.kafka_addresses)) : null
}
