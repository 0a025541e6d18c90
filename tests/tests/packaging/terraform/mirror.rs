//! Checks the ECS service of a mirror.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::{Terraform, only};

const SECRET: &str = "arn:aws:secretsmanager:eu-central-1:123456789012:secret:mirror-AbCdEf";

#[test]
fn ecs_mirror_gets_its_configuration_its_secret_and_the_client_port() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let variables = format!(
        r#"mirrors = {{ prod = {{ config = "text", kafka_ports = [9098], secrets = {{ DURAMEN_TOKEN = "{SECRET}" }} }} }}"#
    );
    std::fs::write(terraform.example("ecs").join("terraform.tfvars"), variables)?;
    let resources = terraform.apply("ecs", "acme-duramen")?;
    let task = only(&resources, "aws_ecs_task_definition", "mirror")?;
    let containers: Value =
        serde_json::from_str(task["container_definitions"].as_str().context("it is no text")?)?;
    let container = &containers[0];
    ensure!(
        container["command"][3] == "env:MIRROR" && container["secrets"][0]["valueFrom"] == SECRET,
        "{container:#}"
    );
    ensure!(
        container["environment"][1] == serde_json::json!({ "name": "MIRROR", "value": "text" }),
        "{container:#}"
    );
    ensure!(only(&resources, "aws_iam_role_policy", "secrets")?["policy"].to_string().contains(SECRET));

    let group = &only(&resources, "aws_security_group", "mirror")?["id"];
    ensure!(
        only(&resources, "aws_ecs_service", "mirror")?["network_configuration"][0]["security_groups"][0]
            == *group
    );
    let rule = only(&resources, "aws_vpc_security_group_ingress_rule", "mirror")?;
    let source = rule["referenced_security_group_id"].as_str().zip(group.as_str());
    ensure!(
        rule["to_port"] == 7700 && source.is_some_and(|(source, group)| source.ends_with(group)),
        "{rule:#}"
    );
    Ok(())
}
