# The copy service. It may read the source and add to the copy. It can delete nothing, and can't detach the copy.

locals {
  source         = regex("^s3://(?P<bucket>[^/]+)/(?P<prefix>.+)$", var.source_url)
  source_bucket  = "${local.arn}:s3:::${local.source.bucket}"
  source_objects = "${local.source_bucket}/${local.source.prefix}"
  copy_objects   = "${module.archive.bucket_arn}/${var.prefix}"

  service_policy = {
    Version = "2012-10-17"
    Statement = [
      {
        Sid      = "Read"
        Effect   = "Allow"
        Action   = "s3:GetObject"
        Resource = ["${local.source_objects}/*", "${local.copy_objects}/*"]
      },
      {
        Sid       = "List"
        Effect    = "Allow"
        Action    = "s3:ListBucket"
        Resource  = [local.source_bucket, module.archive.bucket_arn]
        Condition = { StringLike = { "s3:prefix" = distinct(["${local.source.prefix}/*", "${var.prefix}/*"]) } }
      },
      {
        Sid       = "CreateOnly"
        Effect    = "Allow"
        Action    = "s3:PutObject"
        Resource  = ["${local.source_objects}/verdicts/copies/*", "${local.copy_objects}/*"]
        Condition = { Null = { "s3:if-none-match" = "false" } }
      },
      {
        Sid      = "NeverDetach"
        Effect   = "Deny"
        Action   = "s3:PutObject"
        Resource = "${local.copy_objects}/archive.json"
      },
      {
        Sid       = "UseTheArchiveKey"
        Effect    = "Allow"
        Action    = ["kms:Decrypt", "kms:Encrypt"]
        Resource  = trimprefix(module.archive.key, "aws-kms:")
        Condition = { Null = { "kms:EncryptionContext:duramen:archive" = "false" } }
      },
      {
        # The source's account decides which of its keys this covers.
        Sid       = "UseTheKeysOfTheSource"
        Effect    = "Allow"
        Action    = ["kms:Decrypt", "kms:GenerateDataKey"]
        Resource  = "${local.arn}:kms:${var.source_region}:*:key/*"
        Condition = { StringNotEquals = { "aws:ResourceAccount" = data.aws_caller_identity.current.account_id } }
      },
    ]
  }

  service_options = {
    archive = "${var.source_url}?region=${var.source_region}"
    key     = var.source_key
    to      = module.archive.url
    to-key  = module.archive.key
    report  = var.name
    listen  = "0.0.0.0:7704"
  }
}

resource "aws_iam_role" "service" {
  name               = "${var.name}-service"
  assume_role_policy = local.trust.ecs-tasks
  tags               = var.tags
}

resource "aws_iam_role_policy" "service" {
  name   = "copy"
  role   = aws_iam_role.service.id
  policy = jsonencode(local.service_policy)
}

resource "aws_ecs_task_definition" "service" {
  family                   = "${var.name}-service"
  requires_compatibilities = ["FARGATE"]
  network_mode             = "awsvpc"
  cpu                      = var.task.cpu
  memory                   = var.task.memory
  execution_role_arn       = aws_iam_role.execution.arn
  task_role_arn            = aws_iam_role.service.arn
  tags                     = var.tags

  container_definitions = jsonencode([merge(local.container, {
    name         = "copy"
    entryPoint   = ["/usr/bin/duramen-archiver"]
    command      = concat(["copy", "--follow", "--json"], [for name, value in local.service_options : "--${name}=${value}" if value != null])
    environment  = [{ name = "AWS_REGION", value = local.region }]
    portMappings = [{ containerPort = 7704, hostPort = 7704, protocol = "tcp" }]
  })])

  runtime_platform {
    operating_system_family = "LINUX"
    cpu_architecture        = local.cpu_architecture
  }
}

# Two services may overlap, so a deployment causes no pause.
resource "aws_ecs_service" "service" {
  name            = "copy"
  cluster         = aws_ecs_cluster.this.id
  task_definition = aws_ecs_task_definition.service.arn
  launch_type     = "FARGATE"
  desired_count   = var.enabled ? 1 : 0
  propagate_tags  = "SERVICE"
  tags            = var.tags

  network_configuration {
    subnets         = var.subnet_ids
    security_groups = [aws_security_group.tasks.id]
  }

  # An object that is stored before the default lock is set would have none.
  depends_on = [module.archive, aws_iam_role_policy.service]
}
