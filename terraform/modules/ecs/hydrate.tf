# Deprecated in favour of cluster_restore.tf, and kept for runbooks that start it.
#
# A task that downloads the archive into a stopped node's empty data directory. It runs on the node's instance, and uses the node's role
# because it creates a branch.

locals {
  hydrate_containers = { for number, _ in var.nodes : number => [merge(local.container, local.with_archive, local.with_data, local.restore, local.logs["hydrate"], {
    name    = "hydrate"
    command = ["hydrate", "--to", "/var/lib/duramen", "--latest", "--node-id", number]
    # Older images would reject the flag --replace.
    environment = concat(local.restore.environment, [{ name = "DURAMEN_HYDRATE_REPLACE", value = "true" }])
  })] }
}

resource "aws_ecs_task_definition" "hydrate" {
  for_each = var.nodes

  family                   = "${var.name}-${each.key}-hydrate"
  requires_compatibilities = ["EC2"]
  network_mode             = "awsvpc"
  cpu                      = var.task.cpu
  memory                   = var.task.memory
  execution_role_arn       = aws_iam_role.execution.arn
  task_role_arn            = aws_iam_role.task.arn
  container_definitions    = jsonencode(local.hydrate_containers[each.key])
  tags                     = var.tags

  runtime_platform {
    operating_system_family = "LINUX"
    cpu_architecture        = local.cpu_architecture
  }

  volume {
    name      = "data"
    host_path = "/var/lib/duramen"
  }

  placement_constraints {
    type       = "memberOf"
    expression = "attribute:duramen.node == ${each.key}"
  }
}
