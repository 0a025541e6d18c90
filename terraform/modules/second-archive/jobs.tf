# The copy's own maintenance, verifications and drills.

locals {
  job_policies = { expiry = module.archive.expiry_policy_arn, verify = module.archive.verify_policy_arn }

  expiry_options = concat(
    var.window_days == null ? [] : ["--window", "${var.window_days}d"],
    ["--merge"],
    var.object_lock_days > 0 ? ["--extend-locks"] : [],
  )

  jobs = {
    expire = {
      role     = "expiry"
      schedule = "cron(0 4 * * ? *)"
      command  = concat(["/usr/bin/duramen-archiver", "expire"], local.expiry_options, ["--delete", "--yes"])
    }
    verify = {
      role     = "verify"
      schedule = "cron(0 6 ? * MON *)"
      command  = ["/usr/bin/duramen-restore", "verify", "--full", "--since"]
    }
    verify-all = {
      role     = "verify"
      schedule = "cron(0 8 1 * ? *)"
      command  = ["/usr/bin/duramen-restore", "verify", "--full"]
    }
    sample-drill = {
      role     = "verify"
      schedule = "cron(0 10 * * ? *)"
      command  = ["/usr/bin/duramen-restore", "drill", "--scratch", "/var/lib/duramen", "--sample", var.sample_drill_size]
    }
  }
}

resource "aws_iam_role" "job" {
  for_each = local.job_policies

  name               = "${var.name}-${each.key}"
  assume_role_policy = local.trust.ecs-tasks
  tags               = var.tags
}

resource "aws_iam_role_policy_attachment" "job" {
  for_each = local.job_policies

  role       = aws_iam_role.job[each.key].name
  policy_arn = each.value
}

resource "aws_ecs_task_definition" "job" {
  for_each = local.jobs

  family                   = "${var.name}-${each.key}"
  requires_compatibilities = ["FARGATE"]
  network_mode             = "awsvpc"
  cpu                      = var.task.cpu
  memory                   = var.task.memory
  execution_role_arn       = aws_iam_role.execution.arn
  task_role_arn            = aws_iam_role.job[each.value.role].arn
  tags                     = var.tags

  container_definitions = jsonencode([merge(local.container, {
    name       = each.key
    entryPoint = slice(each.value.command, 0, 1)
    command    = slice(each.value.command, 1, length(each.value.command))

    environment = [
      { name = "AWS_REGION", value = local.region },
      { name = "DURAMEN_ARCHIVE", value = module.archive.url },
      { name = "DURAMEN_ARCHIVE__KEY", value = module.archive.key },
    ]
    # A bind mount belongs to the image's user only at a path that the image declares as a VOLUME.
    mountPoints = [{ sourceVolume = "scratch", containerPath = "/var/lib/duramen", readOnly = false }]
  })])

  volume {
    name = "scratch"
  }

  runtime_platform {
    operating_system_family = "LINUX"
    cpu_architecture        = local.cpu_architecture
  }
}

resource "aws_iam_role" "scheduler" {
  name               = "${var.name}-scheduler"
  assume_role_policy = local.trust.scheduler
  tags               = var.tags
}

resource "aws_iam_role_policy" "scheduler" {
  name = "run-jobs"
  role = aws_iam_role.scheduler.id

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      {
        Effect    = "Allow"
        Action    = "ecs:RunTask"
        Resource  = [for job in aws_ecs_task_definition.job : job.arn]
        Condition = { ArnEquals = { "ecs:cluster" = aws_ecs_cluster.this.arn } }
      },
      {
        Effect    = "Allow"
        Action    = "iam:PassRole"
        Resource  = concat([aws_iam_role.execution.arn], [for role in aws_iam_role.job : role.arn])
        Condition = { StringEquals = { "iam:PassedToService" = "ecs-tasks.amazonaws.com" } }
      },
    ]
  })
}

resource "aws_scheduler_schedule" "job" {
  #checkov:skip=CKV_AWS_297:The schedule contains no secrets
  for_each = local.jobs

  name                = "${var.name}-${each.key}"
  schedule_expression = each.value.schedule
  state               = var.enabled ? "ENABLED" : "DISABLED"

  flexible_time_window {
    mode                      = "FLEXIBLE"
    maximum_window_in_minutes = 60
  }

  target {
    arn      = aws_ecs_cluster.this.arn
    role_arn = aws_iam_role.scheduler.arn

    ecs_parameters {
      task_definition_arn = aws_ecs_task_definition.job[each.key].arn
      launch_type         = "FARGATE"

      network_configuration {
        subnets         = var.subnet_ids
        security_groups = [aws_security_group.tasks.id]
      }
    }
  }
}
