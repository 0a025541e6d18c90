//! With `access_secret_arn`, nodes get their certificates and bootstrap token from Secrets Manager.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context, Result, ensure};
use duramen_tests::{Tool, text};
use serde_json::{Value, json};

use super::templates::validate_config;
use super::user_data::{source_env_file, user_data_files};
use super::{Terraform, indexed};

const ARN: &str = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:duramen-access-AbCdEf";

#[test]
fn nodes_with_a_secret_do_not_set_allow_insecure() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    for (example, machine) in [("three-vms", "node"), ("ecs", "machine")] {
        std::fs::write(
            terraform.example(example).join("terraform.tfvars"),
            format!("access_secret_arn = {ARN:?}"),
        )?;
        let mut resources = terraform.apply(example, "acme-duramen")?;
        resources.retain(|resource| resource["index"] != "2" && resource["index"] != "3");
        let files = user_data_files(&resources, machine)?;
        ensure!(files["/etc/systemd/system/duramen-secrets.service"].contains(ARN), "{files:#?}");
        ensure!(
            files["/usr/local/sbin/duramen-boot"].contains("\nsystemctl start duramen-secrets"),
            "{files:#?}"
        );
        ensure!(
            resources.iter().any(|resource| resource["values"]["policy"].to_string().contains(ARN)),
            "nobody may read it"
        );
        let environment: BTreeMap<_, _> = if example == "ecs" {
            let task = indexed(&resources, "aws_ecs_task_definition", "node", "1")?;
            let containers: Value =
                serde_json::from_str(task["container_definitions"].as_str().context("it has some")?)?;
            ensure!(
                containers[0]["mountPoints"][1]["containerPath"] == "/etc/duramen/secrets",
                "{containers:#}"
            );
            let all = containers[0]["environment"].as_array().into_iter().flatten();
            all.filter_map(|one| Some((one["name"].as_str()?.to_owned(), one["value"].as_str()?.to_owned())))
                .collect()
        } else {
            source_env_file(&files["/etc/duramen/duramen.env"])?
        };
        ensure!(!environment.contains_key("DURAMEN_LISTEN__ALLOW_INSECURE"), "{environment:#?}");
        validate_config(files.get("/etc/duramen/duramen.toml").map_or("", String::as_str), &environment)?;
    }
    Ok(())
}

#[test]
fn secret_is_stored_privately_and_reloads_on_change() -> Result<()> {
    if !duramen_tests::has_tools(&["python3"]) {
        return Ok(());
    }
    let root = tempfile::tempdir()?;
    for (name, does) in [("aws", "cat"), ("chown", ":"), ("pkill", "echo reloaded")] {
        std::fs::write(root.path().join(name), format!("#!/bin/sh\n{does}\n"))?;
        std::fs::set_permissions(root.path().join(name), std::fs::Permissions::from_mode(0o755))?;
    }
    let here = root.path().display().to_string();
    let key = root.path().join("secrets/node.key");
    let script = text("deploy/aws/duramen-secrets").replace("/etc/duramen", &here);
    let fetch = Tool::at("bash".as_ref())
        .args(["-c", &script, "", ARN, "duramen"])
        .variable("PATH", &format!("{here}:{}", std::env::var("PATH")?));
    for (content, output) in [("old\r\n", "reloaded\n"), ("old\r\n", ""), ("new", "reloaded\n")] {
        let secret = json!({ "node.pem": "c", "node.key": content, "admin.token": "t" });
        assert_eq!(fetch.clone().input(secret.to_string()).succeed()?, output);
    }
    fetch.input(r#"{"node.key":"half"}"#).fail(1, &["must contain node.pem"])?;
    assert_eq!(
        (std::fs::read_to_string(&key)?.as_str(), key.metadata()?.permissions().mode() & 0o777),
        ("new", 0o600)
    );
    Ok(())
}
