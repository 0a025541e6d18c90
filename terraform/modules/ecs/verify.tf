# Verifies new archive objects weekly and the whole archive monthly. The task may read the archive and store its report. It runs on
# Fargate, so that its reads don't compete with the node. The node exports the result as metrics, and alarms fire if a verification fails
# or none has run for eight days.

locals {
  verify_family = "${var.name}-verify"

  verify_container = merge(local.container, local.with_archive, local.restore, local.logs["verify"], {
    name    = "verify"
    command = ["verify", "--full", "--since"]

    # Exit code 6 means that the object store was unreachable for too long, and is the only case worth a retry. The scheduler only starts
    # the task and never checks its exit code.
    restartPolicy = { enabled = true, ignoredExitCodes = [0, 1, 2, 3, 4, 5], restartAttemptPeriod = 60 }
  })

  # Both schedules start the same task. If `words` is set, it overrides the container's command.
  verify_schedules = {
    weekly  = { suffix = "", expression = var.verify_schedule, words = null, about = "Weekly verification of new archive objects" }
    monthly = { suffix = "-all", expression = var.verify_all_schedule, words = ["verify", "--full"], about = "Monthly verification of the whole archive" }
  }
}

resource "aws_iam_role" "verify" {
  name               = local.verify_family
  assume_role_policy = local.task_trust
  tags               = var.tags
}

resource "aws_iam_role_policy_attachment" "verify" {
  for_each = var.verify_policy_arns

  role       = aws_iam_role.verify.name
  policy_arn = each.value
}

resource "aws_security_group" "verify" {
  #checkov:skip=CKV2_AWS_5:The scheduler attaches the group to each task that it starts
  name        = local.verify_family
  description = "Verification of the archive: nobody connects to it"
  vpc_id      = local.first.vpc_id
  tags        = var.tags
}

resource "aws_vpc_security_group_egress_rule" "verify" {
  security_group_id = aws_security_group.verify.id
  description       = "S3, ECR, logs"
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "tcp"
  from_port         = 443
  to_port           = 443
}

resource "aws_ecs_task_definition" "verify" {
  family                   = local.verify_family
  requires_compatibilities = ["FARGATE"]
  network_mode             = "awsvpc"
  cpu                      = 512
  memory                   = 2048
  execution_role_arn       = aws_iam_role.execution.arn
  task_role_arn            = aws_iam_role.verify.arn
  container_definitions    = jsonencode([local.verify_container])
  tags                     = var.tags

  runtime_platform {
    operating_system_family = "LINUX"
    cpu_architecture        = local.cpu_architecture
  }
}

# The scheduler's role may start the task in this cluster and pass the task's roles to it.
resource "aws_iam_role" "scheduler" {
  name = "${var.name}-scheduler"
  tags = var.tags

  assume_role_policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Action    = "sts:AssumeRole"
      Principal = { Service = "scheduler.amazonaws.com" }
      Condition = { StringEquals = { "aws:SourceAccount" = data.aws_caller_identity.current.account_id } }
    }]
  })
}

resource "aws_iam_role_policy" "scheduler" {
  name = "run-verify"
  role = aws_iam_role.scheduler.id

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      {
        Sid       = "RunVerify"
        Effect    = "Allow"
        Action    = "ecs:RunTask"
        Resource  = "${local.arn}:ecs:${data.aws_region.current.region}:${data.aws_caller_identity.current.account_id}:task-definition/${local.verify_family}:*"
        Condition = { ArnEquals = { "ecs:cluster" = aws_ecs_cluster.this.arn } }
      },
      {
        Sid       = "GiveItItsRoles"
        Effect    = "Allow"
        Action    = "iam:PassRole"
        Resource  = [aws_iam_role.execution.arn, aws_iam_role.verify.arn]
        Condition = { StringEquals = { "iam:PassedToService" = "ecs-tasks.amazonaws.com" } }
      },
    ]
  })
}

resource "aws_scheduler_schedule" "verify" {
  #checkov:skip=CKV_AWS_297:The schedule contains no secrets
  for_each = local.verify_schedules

  name                = "${local.verify_family}${each.value.suffix}"
  description         = each.value.about
  schedule_expression = each.value.expression

  flexible_time_window {
    mode                      = "FLEXIBLE"
    maximum_window_in_minutes = 360
  }

  target {
    arn      = aws_ecs_cluster.this.arn
    role_arn = aws_iam_role.scheduler.arn
    input    = each.value.words == null ? null : jsonencode({ containerOverrides = [{ name = "verify", command = each.value.words }] })

    ecs_parameters {
      task_definition_arn = aws_ecs_task_definition.verify.arn
      launch_type         = "FARGATE"
      task_count          = 1

      network_configuration {
        subnets          = local.subnets
        security_groups  = [aws_security_group.verify.id]
        assign_public_ip = false
      }
    }

    retry_policy {
      maximum_event_age_in_seconds = 3600
      maximum_retry_attempts       = 10
    }
  }
}
