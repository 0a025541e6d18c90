# The Kafka port. Clients connect to the address that each node advertises, and check the certificate against its host.

locals {
  # A single node has no stable address. Without an entry here, it advertises the TLS server name or the IP address that a client used.
  kafka_hosts     = merge({ for number, _ in local.members : number => aws_network_interface.node[number].private_ip }, var.kafka_hosts)
  kafka_addresses = { for number, host in local.kafka_hosts : number => "${host}:9092" if var.kafka }

  kafka_settings = { for number, _ in var.nodes : number => merge(
    var.kafka ? { "listen.kafka" = "0.0.0.0:9092" } : {},
    { for node, address in local.kafka_addresses : "listen.advertise_kafka" => address if node == number },
  ) }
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
