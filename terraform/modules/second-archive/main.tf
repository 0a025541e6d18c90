# A locked and encrypted copy of an archive, and what its tasks share. They all run on Fargate, in the account of this module's provider.

data "aws_partition" "current" {}
data "aws_region" "current" {}
data "aws_caller_identity" "current" {}

data "aws_subnet" "first" {
  id = var.subnet_ids[0]
}

module "archive" {
  source = "../archive"

  bucket_name        = var.bucket_name
  prefix             = var.prefix
  create_archive_key = true
  object_lock_days   = var.object_lock_days
  object_lock_mode   = var.object_lock_mode
  cluster_branch     = var.cluster_branch
  writer_arns        = var.writer_arns
  tags               = var.tags
}

locals {
  arn              = "arn:${data.aws_partition.current.partition}"
  region           = data.aws_region.current.region
  cpu_architecture = var.architecture == "arm64" ? "ARM64" : "X86_64"

  # Only these services in this account may assume the roles.
  trust = { for service in ["ecs-tasks", "scheduler"] : service => jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Action    = "sts:AssumeRole"
      Principal = { Service = "${service}.amazonaws.com" }
      Condition = { StringEquals = { "aws:SourceAccount" = data.aws_caller_identity.current.account_id } }
    }]
  }) }

  # Every container runs as the image's user, with a read-only root file system and no capabilities.
  container = {
    image                  = var.image
    essential              = true
    user                   = "65532:65532"
    readonlyRootFilesystem = true
    linuxParameters        = { capabilities = { drop = ["ALL"], add = [] }, initProcessEnabled = false }

    logConfiguration = {
      logDriver = "awslogs"
      options = {
        "awslogs-group"         = aws_cloudwatch_log_group.this.name
        "awslogs-region"        = local.region
        "awslogs-stream-prefix" = var.name
      }
    }
  }
}

resource "aws_ecs_cluster" "this" {
  name = var.name
  tags = var.tags

  setting {
    name  = "containerInsights"
    value = "enabled"
  }
}

resource "aws_cloudwatch_log_group" "this" {
  #checkov:skip=CKV_AWS_158:The logs contain no records, so CloudWatch's own key is enough
  name              = "/duramen/${var.name}"
  retention_in_days = 365
  tags              = var.tags
}

resource "aws_iam_role" "execution" {
  name               = "${var.name}-execution"
  assume_role_policy = local.trust.ecs-tasks
  tags               = var.tags
}

resource "aws_iam_role_policy_attachment" "execution" {
  role       = aws_iam_role.execution.name
  policy_arn = "${local.arn}:iam::aws:policy/service-role/AmazonECSTaskExecutionRolePolicy"
}

resource "aws_security_group" "tasks" {
  name        = var.name
  description = "The copy service and the jobs of a second archive"
  vpc_id      = data.aws_subnet.first.vpc_id
  tags        = var.tags
}

resource "aws_vpc_security_group_egress_rule" "tasks" {
  security_group_id = aws_security_group.tasks.id
  description       = "S3, KMS, ECR and logs"
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "tcp"
  from_port         = 443
  to_port           = 443
}

resource "aws_vpc_security_group_ingress_rule" "metrics" {
  for_each = toset(var.operator_cidrs)

  security_group_id = aws_security_group.tasks.id
  description       = "Health and metrics of the copy service"
  cidr_ipv4         = each.value
  ip_protocol       = "tcp"
  from_port         = 7704
  to_port           = 7704
}
