# Daily archive expiry, if var.expiry is set. It runs on Fargate like verification, with the only role that may delete objects.

locals {
  expiry_family = "${var.name}-expire"
  expiry_window = try("${var.expiry.window_days}d", null)

  # A node reports that it is degraded if its recovery window is longer than the history that expiry keeps.
  expiry_settings = local.expiry_window == null ? {} : { "archive.recovery_window" = local.expiry_window }
}

resource "aws_iam_role" "expiry" {
  count = var.expiry == null ? 0 : 1

  name               = local.expiry_family
  assume_role_policy = local.task_trust
  tags               = var.tags
}

resource "aws_iam_role_policy_attachment" "expiry" {
  count = length(aws_iam_role.expiry)

  role       = aws_iam_role.expiry[0].name
  policy_arn = var.expiry.policy_arn
}

resource "aws_ecs_task_definition" "expiry" {
  count = length(aws_iam_role.expiry)

  family                   = local.expiry_family
  requires_compatibilities = ["FARGATE"]
  network_mode             = "awsvpc"
  cpu                      = 512
  memory                   = 2048
  execution_role_arn       = aws_iam_role.execution.arn
  task_role_arn            = aws_iam_role.expiry[0].arn
  tags                     = var.tags

  container_definitions = jsonencode([merge(local.container, local.restore, local.logs["expire"], {
    name       = "expire"
    entryPoint = ["/usr/bin/duramen-archiver"]
    command    = concat(["expire"], local.expiry_window == null ? [] : ["--window", local.expiry_window], var.expiry.merge ? ["--merge"] : [], var.expiry.extend_locks ? ["--extend-locks"] : [], ["--delete", "--yes"])
    secrets    = [for name, arn in var.expiry.secrets : { name = name, valueFrom = arn }]
  })])

  runtime_platform {
    operating_system_family = "LINUX"
    cpu_architecture        = local.cpu_architecture
  }
}

resource "aws_iam_role_policy" "run_expiry" {
  count = length(aws_iam_role.expiry)

  name = "run-expiry"
  role = aws_iam_role.scheduler.id

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      {
        Effect    = "Allow"
        Action    = "ecs:RunTask"
        Resource  = aws_ecs_task_definition.expiry[0].arn
        Condition = { ArnEquals = { "ecs:cluster" = aws_ecs_cluster.this.arn } }
      },
      {
        Effect    = "Allow"
        Action    = "iam:PassRole"
        Resource  = aws_iam_role.expiry[0].arn
        Condition = { StringEquals = { "iam:PassedToService" = "ecs-tasks.amazonaws.com" } }
      },
    ]
  })
}

resource "aws_scheduler_schedule" "expiry" {
  #checkov:skip=CKV_AWS_297:The schedule contains no secrets
  count = length(aws_iam_role.expiry)

  name                = local.expiry_family
  description         = "Daily expiry of the archive"
  schedule_expression = "cron(0 0 * * ? *)"

  flexible_time_window {
    mode                      = "FLEXIBLE"
    maximum_window_in_minutes = 60
  }

  target {
    arn      = aws_ecs_cluster.this.arn
    role_arn = aws_iam_role.scheduler.arn

    ecs_parameters {
      task_definition_arn = aws_ecs_task_definition.expiry[0].arn
      launch_type         = "FARGATE"

      network_configuration {
        subnets         = local.subnets
        security_groups = [aws_security_group.verify.id]
      }
    }
  }
}
