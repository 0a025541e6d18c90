# A weekly restore drill, if var.drill_scratch_gib is set. It runs on Fargate with the role of verification.

resource "aws_ecs_task_definition" "drill" {
  count = var.drill_scratch_gib == null ? 0 : 1

  family                   = "${var.name}-drill"
  requires_compatibilities = ["FARGATE"]
  network_mode             = "awsvpc"
  cpu                      = 2048
  memory                   = 4096
  execution_role_arn       = aws_iam_role.execution.arn
  task_role_arn            = aws_iam_role.verify.arn
  tags                     = var.tags

  container_definitions = jsonencode([merge(local.verify_container, local.logs["drill"], {
    name    = "drill"
    command = ["drill", "--scratch", "/var/lib/duramen"]

    # A bind mount belongs to the image's user only at a path that the image declares as a VOLUME.
    mountPoints = [{ sourceVolume = "scratch", containerPath = "/var/lib/duramen", readOnly = false }]
  })])

  volume {
    name = "scratch"
  }

  ephemeral_storage {
    size_in_gib = var.drill_scratch_gib
  }

  runtime_platform {
    operating_system_family = "LINUX"
    cpu_architecture        = local.cpu_architecture
  }
}

# The scheduler may already pass the task's roles, for verification.
resource "aws_iam_role_policy" "run_drill" {
  count = length(aws_ecs_task_definition.drill)

  name = "run-drill"
  role = aws_iam_role.scheduler.id

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Action    = "ecs:RunTask"
      Resource  = aws_ecs_task_definition.drill[0].arn
      Condition = { ArnEquals = { "ecs:cluster" = aws_ecs_cluster.this.arn } }
    }]
  })
}

resource "aws_scheduler_schedule" "drill" {
  #checkov:skip=CKV_AWS_297:The schedule contains no secrets
  count = length(aws_ecs_task_definition.drill)

  name                = "${var.name}-drill"
  description         = "Restore drill of the archive"
  schedule_expression = var.drill_schedule

  flexible_time_window {
    mode                      = "FLEXIBLE"
    maximum_window_in_minutes = 360
  }

  target {
    arn      = aws_ecs_cluster.this.arn
    role_arn = aws_iam_role.scheduler.arn

    ecs_parameters {
      task_definition_arn = aws_ecs_task_definition.drill[0].arn
      launch_type         = "FARGATE"

      network_configuration {
        subnets         = local.subnets
        security_groups = [aws_security_group.verify.id]
      }
    }
  }
}
