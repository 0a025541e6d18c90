# With --json, the copy service prints its health once a minute. The alarms on the service count those lines.

locals {
  namespace = "Duramen/${var.name}"

  patterns = {
    healthy  = "{ $.healthy IS TRUE }"
    restored = "\"a cluster restore of the source was copied\""
  }
}

resource "aws_cloudwatch_log_metric_filter" "lines" {
  for_each = local.patterns

  name           = "${var.name}-${each.key}"
  log_group_name = aws_cloudwatch_log_group.this.name
  pattern        = each.value

  metric_transformation {
    name      = each.key
    namespace = local.namespace
    value     = "1"
  }
}

resource "aws_cloudwatch_metric_alarm" "unhealthy" {
  count = var.enabled ? 1 : 0

  alarm_name          = "${var.name}-unhealthy"
  alarm_description   = "The copy service is down, stalled or more than five minutes behind: RUNBOOK.md#second-archive"
  namespace           = local.namespace
  metric_name         = aws_cloudwatch_log_metric_filter.lines["healthy"].metric_transformation[0].name
  statistic           = "Sum"
  period              = 300
  evaluation_periods  = 1
  comparison_operator = "LessThanThreshold"
  threshold           = 1
  treat_missing_data  = "breaching"
  alarm_actions       = var.alarm_actions
  ok_actions          = var.alarm_actions
  tags                = var.tags
}

resource "aws_cloudwatch_metric_alarm" "restored" {
  alarm_name          = "${var.name}-restored"
  alarm_description   = "A cluster restore of the source was copied: RUNBOOK.md#second-archive"
  namespace           = local.namespace
  metric_name         = aws_cloudwatch_log_metric_filter.lines["restored"].metric_transformation[0].name
  statistic           = "Sum"
  period              = 300
  evaluation_periods  = 1
  comparison_operator = "GreaterThanThreshold"
  threshold           = 0
  treat_missing_data  = "notBreaching"
  alarm_actions       = var.alarm_actions
  tags                = var.tags
}

# The scheduler never checks a task's exit code. This rule needs no target, because the alarm counts its matches.
resource "aws_cloudwatch_event_rule" "job_failed" {
  name = "${var.name}-job-failed"
  tags = var.tags

  event_pattern = jsonencode({
    source      = ["aws.ecs"]
    detail-type = ["ECS Task State Change"]
    detail = {
      lastStatus        = ["STOPPED"]
      taskDefinitionArn = [for job in aws_ecs_task_definition.job : job.arn]
      "$or"             = [{ stopCode = ["TaskFailedToStart"] }, { containers = { exitCode = [{ anything-but = 0 }] } }]
    }
  })
}

resource "aws_cloudwatch_metric_alarm" "job_failed" {
  alarm_name          = "${var.name}-job-failed"
  alarm_description   = "Maintenance, a verification or a drill of the second archive has failed: RUNBOOK.md#second-archive"
  namespace           = "AWS/Events"
  metric_name         = "TriggeredRules"
  dimensions          = { RuleName = aws_cloudwatch_event_rule.job_failed.name }
  statistic           = "Sum"
  period              = 300
  evaluation_periods  = 1
  comparison_operator = "GreaterThanThreshold"
  threshold           = 0
  treat_missing_data  = "notBreaching"
  alarm_actions       = var.alarm_actions
  tags                = var.tags
}
