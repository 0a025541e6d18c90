//! Follows the READMEs' instructions for recovering from a lost volume.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use duramen_tests::{programs, run};
use serde_json::Value;

use super::user_data::{source_env_file, user_data_files};
use super::variables::strip_frame;
use super::{Terraform, one, only, workspace};

const VOLUME: &str = "module.node.aws_ebs_volume.data[\"1\"]";

#[test]
fn volume_is_recreated_only_after_removal_from_state() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    for (example, module, template) in [("single-vm", "vm", "node"), ("ecs", "ecs", "machine")] {
        let bucket = "acme-duramen";
        let before = terraform.deploy(example, bucket)?;
        let error = terraform.apply_with(example, bucket, &[&format!("-replace={VOLUME}")]);
        let error = error.expect_err("the volume holds what is not archived yet");
        ensure!(format!("{error:#}").contains("prevent_destroy"), "{example}: {error:#}");

        let readme =
            std::fs::read_to_string(workspace().join(format!("terraform/modules/{module}/README.md")))?;
        let forget = format!("terraform state rm '{VOLUME}' ");
        ensure!(readme.contains(&forget), "{example}: the README says it otherwise than {forget}");
        terraform.run(example, &["state", "rm", VOLUME])?;
        let output = terraform.apply_with(example, bucket, &[])?;
        let end = output.lines().rfind(|line| line.starts_with("Apply complete!")).unwrap_or_default();
        ensure!(end.contains(" 1 added,") && end.ends_with(" 0 destroyed."), "{example}: {output}");
        ensure!(output.contains(&format!("# {VOLUME} will be created")), "{example}: {output}");

        // The next instance must attach the new volume.
        let after = terraform.resources(example)?;
        let files = user_data_files(&after, template)?;
        for (resources, is_used) in [(&before, false), (&after, true)] {
            let id = only(resources, "aws_ebs_volume", "data")?["id"].as_str().context("it has an ID")?;
            ensure!(files.values().any(|file| file.contains(id)) == is_used, "{example}: {id} in {files:#?}");
        }
    }
    Ok(())
}

/// Whether an error from `run` has the exit code for "not found" and names the archive's identity file.
fn is_missing_archive(error: &str) -> bool {
    error.contains("exit status: 5\n") && error.contains("archive.json")
}

fn containers(task: &Value) -> Result<Value> {
    let text = task["container_definitions"].as_str().context("it has containers")?;
    let containers: Value = serde_json::from_str(text)?;
    one(containers.as_array().context("containers are a list")?.iter().cloned(), "container")
}

/// The deprecated hydrate task has the node's volume, role and placement, and arguments that `duramen-restore` accepts.
#[test]
fn ecs_hydrate_task_targets_the_nodes_data_directory() -> Result<()> {
    let Some(terraform) = Terraform::find_even_if_unchanged()? else { return Ok(()) };
    let resources = terraform.apply("ecs", "acme-duramen")?;
    let node = only(&resources, "aws_ecs_task_definition", "node")?;
    let hydrate = only(&resources, "aws_ecs_task_definition", "hydrate")?;
    for same in ["task_role_arn", "execution_role_arn", "volume", "placement_constraints", "network_mode"] {
        ensure!(!node[same].is_null() && node[same] == hydrate[same], "{same}: {hydrate:#}");
    }
    let of_node = containers(node)?;
    let container = containers(hydrate)?;
    for same in ["image", "user", "mountPoints", "secrets"] {
        ensure!(of_node[same] == container[same], "{same}: {container:#}");
    }
    ensure!(hydrate["family"] == "duramen-1-hydrate", "{hydrate:#}");

    ensure!(container["entryPoint"] == serde_json::json!(["/usr/bin/duramen-restore"]), "{container:#}");
    // The command gets as far as opening the archive, which doesn't exist.
    let archive = tempfile::tempdir()?;
    let data = of_node["mountPoints"][0]["containerPath"].as_str().context("the volume is mounted")?;
    let to = archive.path().join("data");
    let mut command = Command::new(&programs()?.duramen_restore);
    for word in container["command"].as_array().context("it has words")? {
        let word = word.as_str().context("a word is text")?;
        command.arg(if word == data { to.as_os_str() } else { word.as_ref() });
    }
    ensure!(command.get_args().any(|word| word == to), "it hydrates elsewhere than {data}: {container:#}");
    for entry in container["environment"].as_array().context("it has an environment")? {
        command.env(entry["name"].as_str().unwrap_or_default(), entry["value"].as_str().unwrap_or_default());
    }
    ensure!(command.get_envs().any(|(name, _)| name == "DURAMEN_HYDRATE_REPLACE"), "{container:#}");
    let url = format!("file://{}", archive.path().display());
    let error = run(command.env("DURAMEN_ARCHIVE", url)).expect_err("there is no archive");
    ensure!(is_missing_archive(&format!("{error:#}")), "{error:#}");
    Ok(())
}

/// The verify and restore tools are given the branch of an earlier restore. The node is not, because its data directory records its branch.
#[test]
fn restore_branch_is_passed_to_tools_but_not_the_node() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let branch = "main-20261126t194124-602446";
    let setting = format!("  restore_branch = \"{branch}\"");
    terraform.set_node_arguments("single-vm", &setting)?;
    let files = user_data_files(&terraform.apply("single-vm", "acme-duramen")?, "node")?;
    let environment =
        source_env_file(files.get("/etc/duramen/duramen.env").context("it has an environment")?)?;
    ensure!(environment.get("DURAMEN_BRANCH").is_some_and(|name| name == branch), "{environment:?}");
    ensure!(!environment.contains_key("DURAMEN_ARCHIVE__BRANCH"), "{environment:?}");

    terraform.set_node_arguments("ecs", &setting)?;
    let resources = terraform.apply("ecs", "acme-duramen")?;
    for (task, has_branch) in
        [("node", false), ("hydrate", true), ("verify", true), ("cluster_restore", true)]
    {
        let container = containers(only(&resources, "aws_ecs_task_definition", task)?)?;
        let environment = container["environment"].as_array().context("it has an environment")?;
        let matching: Vec<_> = environment.iter().filter(|entry| entry["value"] == branch).collect();
        ensure!(matching.len() == usize::from(has_branch), "{task}: {container:#}");
        ensure!(matching.iter().all(|entry| entry["name"] == "DURAMEN_BRANCH"), "{task}: {container:#}");
    }

    // A new node may be configured with a branch, but a restored node must not start with the branch from before the restore.
    for (restore_branch, rejection) in [
        ("back", None),
        (branch, Some("remove archive.branch from settings")),
        ("Back", Some("branch name must be")),
    ] {
        let terraform = Terraform::find()?.context("it was there")?;
        for example in ["single-vm", "ecs"] {
            let arguments = format!(
                "  settings = {{ \"archive.branch\" = \"back\" }}\n  restore_branch = \"{restore_branch}\""
            );
            terraform.set_node_arguments(example, &arguments)?;
            match (terraform.plan(example, &[]), rejection) {
                (Ok(_), None) => {}
                (Err(error), Some(rejection)) => {
                    let error = strip_frame(&format!("{error:#}"));
                    ensure!(error.contains(rejection), "{example}: {error}");
                }
                (planned, _) => anyhow::bail!("{example} with {restore_branch}: {planned:?}"),
            }
        }
    }
    Ok(())
}
