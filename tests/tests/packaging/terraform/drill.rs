//! Checks the restore drills that `drill_scratch_gib` schedules.

use anyhow::{Context as _, Result, ensure};
use duramen_tests::{Tool, text};
use serde_json::Value;

use super::user_data::user_data_files;
use super::{Terraform, only};

/// With TLS and Kafka too, so that the user data is as large as it gets. The Kafka and encryption tests share these applies.
const VARIABLES: &str = r#"
drill_scratch_gib = 70
kafka = true
access_secret_arn = "arn:aws:secretsmanager:eu-central-1:123456789012:secret:duramen-access-AbCdEf"
"#;

pub(super) fn apply(example: &str) -> Result<Option<Vec<Value>>> {
    let Some(terraform) = Terraform::find()? else { return Ok(None) };
    std::fs::write(terraform.example(example).join("terraform.tfvars"), VARIABLES)?;
    super::encryption::enable(&terraform, example)?;
    terraform.apply(example, "acme-duramen").map(Some)
}

#[test]
fn vm_gets_the_drill_timer_and_a_larger_root_volume() -> Result<()> {
    let Some(resources) = apply("single-vm")? else { return Ok(()) };
    let files = user_data_files(&resources, "node")?;
    for unit in ["duramen-drill.service", "duramen-drill.timer"] {
        ensure!(files[&format!("/etc/systemd/system/{unit}")] == text(&format!("deploy/systemd/{unit}")));
    }
    let mut boot = files["/usr/local/sbin/duramen-boot"].lines();
    ensure!(boot.any(|line| line.starts_with("systemctl enable ") && line.contains(" duramen-drill.timer")));
    let root = &only(&resources, "aws_launch_template", "node")?["block_device_mappings"][0];
    ensure!(root["ebs"][0]["volume_size"] == 80, "{root:#}");
    Ok(())
}

#[test]
fn ecs_drill_has_scratch_space_and_the_verifiers_role() -> Result<()> {
    let Some(resources) = apply("ecs")? else { return Ok(()) };
    let parse =
        |text: &Value| anyhow::Ok(serde_json::from_str::<Value>(text.as_str().context("it is no text")?)?);
    let task = only(&resources, "aws_ecs_task_definition", "drill")?;
    ensure!(task["task_role_arn"] == only(&resources, "aws_iam_role", "verify")?["arn"]);
    ensure!(task["ephemeral_storage"][0]["size_in_gib"] == 70, "{task:#}");
    let schedule = only(&resources, "aws_scheduler_schedule", "drill")?;
    ensure!(schedule["target"][0]["ecs_parameters"][0]["task_definition_arn"] == task["arn"]);
    let policy = parse(&only(&resources, "aws_iam_role_policy", "run_drill")?["policy"])?;
    ensure!(policy["Statement"][0]["Resource"] == task["arn"]);

    let container = &parse(&task["container_definitions"])?[0];
    let command: Vec<String> = serde_json::from_value(container["command"].clone())?;
    ensure!(container["mountPoints"][0]["containerPath"] == command[2], "{container:#}");
    ensure!(text("deploy/docker/Dockerfile").contains(&format!("VOLUME {}\n", command[2])));
    // The binary accepts the command, and finds no archive.
    Tool::restore("memory:")?.args(command).line("--dry-run").fail(5, &[]).map(drop)
}
