output "log_group" {
  description = "Name and ARN of the log group. Pass it as `log_group` to the vm or ecs module."
  value = {
    name = aws_cloudwatch_log_group.node.name
    arn  = aws_cloudwatch_log_group.node.arn
  }
}

output "dashboard_name" {
  description = "Name of the CloudWatch dashboard."
  value       = aws_cloudwatch_dashboard.this.dashboard_name
}
