//! Checks the security groups, and who can reach a node through the load balancer.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{Terraform, only};

/// The networks that may reach a port of the node.
pub(super) fn allowed_cidrs(resources: &[Value], port: u16) -> BTreeSet<&str> {
    let rules = resources.iter().filter(|rule| rule["type"] == "aws_vpc_security_group_ingress_rule");
    let rules =
        rules.map(|rule| &rule["values"]).filter(|rule| rule["from_port"] == port && rule["to_port"] == port);
    rules.filter_map(|rule| rule["cidr_ipv4"].as_str()).collect()
}

/// Without client IP preservation, the rules for clients would be matched against the load balancer's addresses.
#[test]
fn load_balancer_preserves_client_addresses() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let resources = terraform.apply("ecs", "acme-duramen")?;
    let group = only(&resources, "aws_lb_target_group", "clients")?;
    ensure!(group["target_type"] == "ip" && group["preserve_client_ip"] == "true", "{group:#}");
    ensure!(
        allowed_cidrs(&resources, 7700) == BTreeSet::from(["10.0.0.0/8"]),
        "{:?}",
        allowed_cidrs(&resources, 7700)
    );
    // Health checks come from the load balancer's own addresses, which are in the nodes' subnets.
    ensure!(group["health_check"][0]["port"] == "7702", "{group:#}");
    let subnets = resources.iter().filter(|data| data["type"] == "aws_subnet");
    let subnets: BTreeSet<_> = subnets.filter_map(|subnet| subnet["values"]["cidr_block"].as_str()).collect();
    ensure!(!subnets.is_empty(), "the node is in no subnet");
    let operators = allowed_cidrs(&resources, 7702);
    ensure!(subnets.is_subset(&operators) && operators.contains("10.1.0.0/16"), "{operators:?}");
    Ok(())
}

/// The nodes need the peer port, and the rolling restart's check task needs the admin port.
#[test]
fn ecs_members_reach_each_other_and_hide_the_peer_port() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let resources = terraform.apply("ecs-cluster", "acme-duramen")?;
    let group = &only(&resources, "aws_security_group", "node")?["id"];
    for kind in ["aws_vpc_security_group_ingress_rule", "aws_vpc_security_group_egress_rule"] {
        let rules = resources.iter().filter(|rule| rule["type"] == kind).map(|rule| &rule["values"]);
        let ports: BTreeSet<_> = rules
            .filter(|rule| {
                rule["security_group_id"] == *group && rule["referenced_security_group_id"] == *group
            })
            .filter_map(|rule| rule["from_port"].as_u64().zip(rule["to_port"].as_u64()))
            .collect();
        ensure!(ports == [(7701, 7701), (7702, 7702)].into(), "{kind}: {ports:?}");
    }
    ensure!(allowed_cidrs(&resources, 7701).is_empty());
    Ok(())
}

/// EC2 rejects other characters, such as an apostrophe, but neither the provider nor moto does.
#[test]
fn security_group_descriptions_use_only_allowed_characters() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ". _-:/()#,@[]+=&;{}!$*".contains(c);
    for example in ["ecs-cluster", "three-vms"] {
        for resource in terraform.apply(example, "acme-duramen")? {
            if resource["type"].as_str().is_some_and(|kind| kind.contains("security_group")) {
                let description = resource["values"]["description"].as_str();
                let is_valid = description.is_some_and(|text| text.chars().all(is_allowed));
                ensure!(is_valid, "{}: {description:?}", resource["name"]);
            }
        }
    }
    Ok(())
}
