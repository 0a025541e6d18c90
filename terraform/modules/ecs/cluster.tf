# The services, peer network and rolling restart of a cluster.
#
# Terraform creates the services together, because no node is ready without a majority. It never restarts them, and leaves that to the
# rolling-restart script. A chain of services with wait_for_steady_state would not be safe: a service that may stop all of its tasks can be
# steady before its new task is healthy, and after a failed apply, the next one would skip the broken node and stop a second one.

locals {
  clustered = length(var.nodes) > 1
  members   = local.clustered ? var.nodes : {}

  # With a replication factor, only the three lowest numbers are listed, so that scaling changes no other node.
  seeds = [
    for number in keys(local.members) : number
    if var.replication_factor == null || length([for other in keys(local.members) : other if tonumber(other) < tonumber(number)]) < 3
  ]
  factor_settings = var.replication_factor == null ? {} : { "cluster.replicas" = tostring(var.replication_factor) }

  # A task gets a new IP address at every start, so peers use the Cloud Map names, and resolve them for each connection. The Cloud Map
  # services must have no health check, because a node becomes healthy only after its peers have found it.
  hosts = { for number, _ in local.members : number => "node-${number}.${var.namespace}" }
  member_settings = { for number, host in local.hosts : number => {
    "cluster.join"           = join(",", [for seed in local.seeds : "${local.hosts[seed]}:7701"])
    "listen.peers"           = "0.0.0.0:7701"
    "listen.advertise_peers" = "${host}:7701"
    "node.zone"              = data.aws_subnet.node[number].availability_zone
  } }

  # Adding or removing the load balancer restarts a task too. This label turns that into a new revision, which rolling-restart deploys.
  target_group  = var.load_balancer ? aws_lb_target_group.clients[0].arn : "none"
  member_labels = local.clustered ? { dockerLabels = { "duramen.target-group" = local.target_group } } : {}

  member_ports = local.clustered ? { "7701" = "Replication between the nodes", "7702" = "Health checks of the rolling restart" } : {}

  rolling_restart_command = !local.clustered ? null : join(" ", flatten([
    "bash '${path.module}/rolling-restart'",
    aws_ecs_cluster.this.arn,
    aws_ecs_task_definition.check[0].arn,
    local.target_group,
    60 * var.start_timeout_minutes,
    [for number, host in local.hosts : [
      aws_ecs_service.member[number].name,
      aws_ecs_task_definition.node[number].arn,
      format("%s://%s:7702", local.secure ? "https" : "http", host),
    ]],
  ]))
}

resource "aws_vpc_security_group_ingress_rule" "members" {
  for_each = local.member_ports

  security_group_id            = aws_security_group.node.id
  description                  = each.value
  referenced_security_group_id = aws_security_group.node.id
  ip_protocol                  = "tcp"
  from_port                    = each.key
  to_port                      = each.key
}

resource "aws_vpc_security_group_egress_rule" "members" {
  for_each = local.member_ports

  security_group_id            = aws_security_group.node.id
  description                  = each.value
  referenced_security_group_id = aws_security_group.node.id
  ip_protocol                  = "tcp"
  from_port                    = each.key
  to_port                      = each.key
}

# This is separate from aws_ecs_service.node because ignore_changes can't be conditional.
resource "aws_ecs_service" "member" {
  for_each = local.members

  name            = "${var.name}-${each.key}"
  cluster         = aws_ecs_cluster.this.id
  task_definition = aws_ecs_task_definition.node[each.key].arn
  launch_type     = "EC2"
  desired_count   = 1
  propagate_tags  = "SERVICE"
  tags            = var.tags

  # The old task stops before the new one starts.
  deployment_minimum_healthy_percent = 0
  deployment_maximum_percent         = 100

  # ECS replaces a task that fails any health check, including the load balancer's. A member is unhealthy whenever it has no majority, so
  # ECS would keep stopping the survivors of a failure. With the longest grace period, the load balancer's check only steers clients.
  health_check_grace_period_seconds = 2147483647

  # See aws_ecs_service.node.
  deployment_circuit_breaker {
    enable   = false
    rollback = false
  }

  network_configuration {
    subnets         = [each.value.subnet_id]
    security_groups = [aws_security_group.node.id]
  }

  service_registries {
    registry_arn = aws_service_discovery_service.node[each.key].arn
  }

  dynamic "load_balancer" {
    for_each = var.load_balancer ? [1] : []

    content {
      target_group_arn = aws_lb_target_group.clients[0].arn
      container_name   = "duramen"
      container_port   = 7700
    }
  }

  lifecycle {
    ignore_changes = [task_definition, load_balancer]
  }

  depends_on = [
    aws_autoscaling_group.machine,
    # When a single node grows into a cluster, its service must be deleted first, because the member's service has the same name.
    aws_ecs_service.node,
    aws_iam_role_policy_attachment.task,
    aws_lb_listener.clients,
    aws_vpc_security_group_egress_rule.https,
    aws_vpc_security_group_egress_rule.members,
    aws_vpc_security_group_ingress_rule.members,
  ]
}

# A task that exits with 0 if every node is up and has caught up. It runs on any of the instances, so the machine that runs Terraform needs
# neither a route into the VPC nor a token. It reserves no CPU and no network interface, so that it fits beside a node.
resource "aws_ecs_task_definition" "check" {
  count = local.clustered ? 1 : 0

  family                   = "${var.name}-check"
  requires_compatibilities = ["EC2"]
  network_mode             = "bridge"
  execution_role_arn       = aws_iam_role.execution.arn
  tags                     = var.tags

  container_definitions = jsonencode([merge(local.container, local.logs["check"], {
    name              = "check"
    entryPoint        = ["/usr/bin/duramenctl"]
    command           = ["cluster", "wait-healthy"]
    memoryReservation = 32
    memory            = 256
    mountPoints       = local.access_mounts
    # The nodes' own certificate is pinned, so it works whatever its names and its issuer are.
    environment = !local.secure ? [] : [
      { name = "DURAMEN_CA", value = local.settings["listen.certificate"] },
      { name = "DURAMEN_TOKEN_FILE", value = local.settings["access.admin_token_file"] },
    ]
  })])

  dynamic "volume" {
    for_each = local.secure ? [1] : []

    content {
      name      = "secrets"
      host_path = "/etc/duramen/secrets"
    }
  }
}

# If the script fails, Terraform taints this resource, and the next apply runs the script again.
resource "terraform_data" "rolling_restart" {
  count = local.clustered && var.rolling_restart ? 1 : 0

  triggers_replace = [for definition in aws_ecs_task_definition.node : definition.arn]

  provisioner "local-exec" {
    interpreter = ["bash", "-c"]
    command     = local.rolling_restart_command
  }
}
