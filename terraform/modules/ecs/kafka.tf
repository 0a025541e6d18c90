# The Kafka port. Clients must reach the leader of each partition, so they use the nodes' Cloud Map names and not the load balancer.

locals {
  kafka_ports     = var.kafka ? [9092] : []
  kafka_addresses = { for number, _ in var.nodes : number => "node-${number}.${var.namespace}:9092" if var.kafka }

  kafka_settings = { for number, address in local.kafka_addresses : number => {
    "listen.kafka"           = "0.0.0.0:9092"
    "listen.advertise_kafka" = address
  } }
}

resource "aws_vpc_security_group_ingress_rule" "kafka" {
  for_each = toset(var.kafka ? var.client_cidrs : [])

  security_group_id = aws_security_group.node.id
  description       = "Clients: Kafka"
  cidr_ipv4         = each.value
  ip_protocol       = "tcp"
  from_port         = 9092
  to_port           = 9092
}
