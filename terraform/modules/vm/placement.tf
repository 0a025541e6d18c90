# Checks of the nodes' subnets. They warn instead of failing, so that an existing deployment can still be changed.

locals {
  nodes_by_zone = { for number, subnet in data.aws_subnet.node : subnet.availability_zone => number... }
  critical_zones = [
    for zone, numbers in local.nodes_by_zone : format("%s holds nodes %s", zone, join(", ", numbers))
    if length(var.nodes) > 1 && 2 * length(numbers) >= length(var.nodes)
  ]
  vpc_ids = distinct([for subnet in data.aws_subnet.node : subnet.vpc_id])
}

check "zone_spread" {
  assert {
    condition     = length(local.critical_zones) == 0
    error_message = format("The cluster would lose its majority with one availability zone: %s. Choose subnets so that every zone holds fewer than half of the nodes.", join("; ", local.critical_zones))
  }
}

check "single_vpc" {
  assert {
    condition     = length(local.vpc_ids) == 1
    error_message = format("The subnets are in different VPCs (%s), but the nodes share one security group. Choose subnets in one VPC.", join(", ", local.vpc_ids))
  }
}
