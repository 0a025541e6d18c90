//! Checks the port that `kafka` opens. `tests/systemd` connects a Kafka client to a cluster of VMs.

use anyhow::{Result, ensure};
use serde_json::json;

use super::drill::apply;
use super::ecs::container;
use super::network::allowed_cidrs;
use super::user_data::{source_env_file, user_data_files};
use super::{Terraform, only};

#[test]
fn kafka_port_is_closed_by_default() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let vm = terraform.apply("single-vm", "acme-duramen")?;
    let ecs = terraform.apply("ecs", "acme-duramen")?;
    ensure!(allowed_cidrs(&vm, 9092).is_empty() && allowed_cidrs(&ecs, 9092).is_empty());
    ensure!(!user_data_files(&vm, "node")?["/etc/duramen/duramen.env"].contains("KAFKA"));
    ensure!(!container(only(&ecs, "aws_ecs_task_definition", "node")?)?.to_string().contains("9092"));
    Ok(())
}

#[test]
fn single_vm_serves_kafka_without_a_fixed_address() -> Result<()> {
    let Some(resources) = apply("single-vm")? else { return Ok(()) };
    ensure!(allowed_cidrs(&resources, 9092) == ["10.0.0.0/8"].into());
    let environment = source_env_file(&user_data_files(&resources, "node")?["/etc/duramen/duramen.env"])?;
    ensure!(environment["DURAMEN_LISTEN__KAFKA"] == "0.0.0.0:9092");
    ensure!(!environment.contains_key("DURAMEN_LISTEN__ADVERTISE_KAFKA"));
    Ok(())
}

#[test]
fn ecs_node_advertises_its_cloud_map_name() -> Result<()> {
    let Some(resources) = apply("ecs")? else { return Ok(()) };
    ensure!(allowed_cidrs(&resources, 9092) == ["10.0.0.0/8"].into());
    let container = container(only(&resources, "aws_ecs_task_definition", "node")?)?;
    for (list, entry) in [
        ("environment", json!({ "name": "DURAMEN_LISTEN__KAFKA", "value": "0.0.0.0:9092" })),
        (
            "environment",
            json!({ "name": "DURAMEN_LISTEN__ADVERTISE_KAFKA", "value": "node-1.duramen.internal:9092" }),
        ),
        ("portMappings", json!({ "containerPort": 9092, "hostPort": 9092, "protocol": "tcp" })),
    ] {
        ensure!(container[list].as_array().is_some_and(|entries| entries.contains(&entry)), "{container:#}");
    }
    Ok(())
}
