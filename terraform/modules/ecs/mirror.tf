# One Fargate service for each of var.mirrors. A mirror keeps its state in the cluster, so it needs no volume, and it has no port.

locals {
  mirror_policies = merge([for name, mirror in var.mirrors : {
    for label, arn in mirror.policy_arns : "${name}/${label}" => { mirror = name, arn = arn }
  }]...)
  mirror_egress = merge([for name, mirror in var.mirrors : {
    for port in distinct(concat([443], mirror.kafka_ports)) : "${name}/${port}" => { mirror = name, port = port }
  }]...)
}

resource "aws_iam_role" "mirror" {
  for_each = var.mirrors

  name               = "${var.name}-mirror-${each.key}"
  assume_role_policy = local.task_trust
  tags               = var.tags
}

resource "aws_iam_role_policy_attachment" "mirror" {
  for_each = local.mirror_policies

  role       = aws_iam_role.mirror[each.value.mirror].name
  policy_arn = each.value.arn
}

resource "aws_security_group" "mirror" {
  for_each = var.mirrors

  name        = "${var.name}-mirror-${each.key}"
  description = "Mirror of a Kafka cluster: nobody connects to it"
  vpc_id      = local.first.vpc_id
  tags        = var.tags
}

resource "aws_vpc_security_group_egress_rule" "mirror" {
  for_each = local.mirror_egress

  security_group_id = aws_security_group.mirror[each.value.mirror].id
  description       = "Kafka, ECR, logs and secrets"
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "tcp"
  from_port         = each.value.port
  to_port           = each.value.port
}

resource "aws_vpc_security_group_egress_rule" "mirror_to_nodes" {
  for_each = var.mirrors

  security_group_id            = aws_security_group.mirror[each.key].id
  description                  = "The client port of the nodes"
  referenced_security_group_id = aws_security_group.node.id
  ip_protocol                  = "tcp"
  from_port                    = 7700
  to_port                      = 7700
}

resource "aws_vpc_security_group_ingress_rule" "mirror" {
  for_each = var.mirrors

  security_group_id            = aws_security_group.node.id
  description                  = "Mirror of a Kafka cluster"
  referenced_security_group_id = aws_security_group.mirror[each.key].id
  ip_protocol                  = "tcp"
  from_port                    = 7700
  to_port                      = 7700
}

resource "aws_ecs_task_definition" "mirror" {
  for_each = var.mirrors

  family                   = "${var.name}-mirror-${each.key}"
  requires_compatibilities = ["FARGATE"]
  network_mode             = "awsvpc"
  cpu                      = 1024
  memory                   = 2048
  execution_role_arn       = aws_iam_role.execution.arn
  task_role_arn            = aws_iam_role.mirror[each.key].arn
  tags                     = var.tags

  container_definitions = jsonencode([merge(local.container, local.logs["mirror"], {
    name       = "mirror"
    entryPoint = ["/usr/bin/duramenctl"]
    command    = ["mirror", "run", "--tenant=${each.value.tenant}", "env:MIRROR"]
    environment = [for name, value in merge({ MIRROR = each.value.config, DURAMEN_ENDPOINT = join(",", values(local.endpoints)) }, each.value.environment) :
      { name = name, value = value }
    ]
    secrets = [for name, arn in each.value.secrets : { name = name, valueFrom = arn }]
  })])

  runtime_platform {
    operating_system_family = "LINUX"
    cpu_architecture        = local.cpu_architecture
  }
}

# During a deployment, the new task waits until the old one has released the mirror.
resource "aws_ecs_service" "mirror" {
  for_each = var.mirrors

  name            = "${var.name}-mirror-${each.key}"
  cluster         = aws_ecs_cluster.this.id
  task_definition = aws_ecs_task_definition.mirror[each.key].arn
  launch_type     = "FARGATE"
  desired_count   = 1
  propagate_tags  = "SERVICE"
  tags            = var.tags

  network_configuration {
    subnets         = local.subnets
    security_groups = [aws_security_group.mirror[each.key].id]
  }
}
