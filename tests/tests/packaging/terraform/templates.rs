//! Checks the files that the modules render: cloud-init configuration, scripts, systemd units and task definitions.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use duramen_tests::{programs, python, run, tool};
use serde_json::Value;

use super::user_data::{cloud_config, source_env_file, user_data, user_data_files};
use super::{Terraform, indexed, one, only, workspace};

fn shellcheck(directory: &Path, name: &str, script: &str) -> Result<()> {
    let file = directory.join(name);
    std::fs::write(&file, script)?;
    if let Some(shellcheck) = tool("shellcheck")? {
        run(Command::new(shellcheck).arg(&file))?;
    }
    Ok(())
}

/// Checks that a node accepts these variables, and that each of them sets a setting.
pub(crate) fn validate_settings(environment: &BTreeMap<String, String>) -> Result<()> {
    validate_config(&duramen_tests::text("deploy/duramen.toml"), environment)
}

/// Like [`validate_settings`], with `config` in place of the packaged `duramen.toml`.
pub(crate) fn validate_config(config: &str, environment: &BTreeMap<String, String>) -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, config)?;
    let mut command = Command::new(&programs()?.duramen);
    command.args(["serve", "--validate", "--config"]).arg(file.path());
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("DURAMEN_") {
            command.env_remove(name);
        }
    }
    let shown = run(command.envs(environment))?;
    for name in environment.keys().filter(|name| name.starts_with("DURAMEN_") && name.contains("__")) {
        ensure!(shown.contains(&format!("# {name}")), "{name} sets nothing:\n{shown}");
    }
    Ok(())
}

/// Runs `systemd-analyze verify` on the unit, with the executable `program.0` replaced by `program.1`.
fn verify_unit(directory: &Path, name: &str, unit: &str, program: (&str, &str)) -> Result<()> {
    let Some(systemd) = tool("systemd-analyze")? else { return Ok(()) };
    let file = directory.join(name);
    std::fs::write(&file, unit.replace(program.0, program.1))?;
    let output = run(Command::new(&systemd).args(["verify", "--man=no"]).arg(&file))?;
    ensure!(output.trim().is_empty(), "{output}");
    Ok(())
}

/// Checks that systemd accepts the unit and rates it as hardened.
fn verify_hardened_unit(directory: &Path, name: &str, unit: &str, program: (&str, &str)) -> Result<()> {
    verify_unit(directory, name, unit, program)?;
    let Some(systemd) = tool("systemd-analyze")? else { return Ok(()) };
    run(Command::new(&systemd)
        .args(["security", "--offline=yes", "--threshold=30", "--no-pager"])
        .arg(directory.join(name)))?;
    Ok(())
}

/// Checks the three parts that ship a VM's server log to CloudWatch: the journal copy, the agent's settings and the write permission.
#[test]
fn vm_journal_is_shipped_to_the_log_group() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let resources = terraform.apply("single-vm", "acme-duramen")?;
    let files = user_data_files(&resources, "node")?;
    let file = |path: &str| files.get(path).with_context(|| format!("{path} is not written"));
    let directory = tempfile::tempdir()?;
    let script = file("/usr/local/sbin/duramen-journal")?;
    shellcheck(directory.path(), "journal", script)?;
    let unit = file("/etc/systemd/system/duramen-journal.service")?;
    verify_hardened_unit(
        directory.path(),
        "duramen-journal.service",
        unit,
        ("/usr/local/sbin/duramen-journal", "/bin/true"),
    )?;
    for unit in ["duramen.service", "duramen-verify.service", "duramen-verify-all.service"] {
        ensure!(script.contains(&format!("--unit={unit} ")), "{unit} is left out:\n{script}");
        file(&format!("/etc/systemd/system/{unit}"))?;
    }

    let agent: Value = serde_json::from_str(file("/etc/duramen/cloudwatch-agent.json")?)?;
    let collected = agent["logs"]["logs_collected"]["files"]["collect_list"].as_array();
    let collected = one(collected.context("the agent collects files")?.iter(), "file")?;
    ensure!(unit.contains("LogsDirectory=duramen\n") && script.contains("$directory/node.log"), "{script}");
    ensure!(collected["file_path"] == "/var/log/duramen/node.log", "{collected:#}");
    let group = only(&resources, "aws_cloudwatch_log_group", "node")?;
    ensure!(collected["log_group_name"] == group["name"], "{collected:#}");
    let installation = file("/etc/systemd/system/duramen-cloudwatch.service")?;
    ensure!(installation.contains("-c file:/etc/duramen/cloudwatch-agent.json"), "{installation}");

    let policy =
        only(&resources, "aws_iam_role_policy", "logs")?["policy"].as_str().context("a policy is text")?;
    let policy: Value = serde_json::from_str(policy)?;
    let statement = one(policy["Statement"].as_array().context("it has statements")?.iter(), "statement")?;
    let streams = format!("{}:log-stream:node-*", group["arn"].as_str().unwrap_or_default());
    ensure!(statement["Resource"] == streams.as_str(), "{statement:#}");
    let stream = collected["log_stream_name"].as_str().unwrap_or_default();
    ensure!(stream.starts_with("node-1/"), "the policy doesn't cover {stream}");
    Ok(())
}

/// Runs the journal copy script against a stub that returns only the new lines on each call.
#[test]
fn journal_copy_has_each_line_once_and_rotates_by_size() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let logs = directory.path().join("logs");
    std::fs::create_dir(&logs)?;
    // The `journalctl` stub prints one new line per call. Its cursor is the number of lines printed so far.
    let stub = r#"#!/bin/bash
for word in "$@"; do case $word in --cursor-file=*) cursor=${word#*=};; esac; done
[ -n "${cursor:-}" ] || exec echo "the newest line"
count=$(($(cat "$cursor" 2>/dev/null || echo 0) + 1))
echo "line $count"
echo "$count" >"$cursor"
[ "$count" -ne 4 ] || kill "$PPID"
"#;
    let script = std::fs::read_to_string(workspace().join("terraform/modules/vm/templates/journal.sh"))?;
    // Remove the sleep, and rotate after a few lines.
    ensure!(script.contains("$((64 << 20))") && script.contains("sleep 5"), "{script}");
    let script = script.replace("$((64 << 20))", "20").replace("sleep 5", ":");
    for (name, text) in [("journalctl", stub), ("copy", script.as_str())] {
        let file = directory.path().join(name);
        std::fs::write(&file, text)?;
        run(Command::new("chmod").arg("+x").arg(&file))?;
    }
    let path = format!("{}:{}", directory.path().display(), std::env::var("PATH").unwrap_or_default());
    let mut copy = Command::new(directory.path().join("copy"));
    // The stub sends SIGTERM at line 4, and the script then copies once more.
    let ended = copy.env("PATH", path).env("LOGS_DIRECTORY", &logs).status()?;
    ensure!(ended.success(), "{ended}");
    let read = |name: &str| std::fs::read_to_string(logs.join(name));
    let moved = read("node.log.1")?;
    let rest = read("node.log")?;
    ensure!(moved == "line 1\nline 2\nline 3\n" && rest == "line 4\nline 5\n", "{moved:?} and {rest:?}");

    // The real `journalctl` has the options that the script uses.
    let Some(journalctl) = tool("journalctl")? else { return Ok(()) };
    let help = run(Command::new(journalctl).arg("--help"))?;
    for option in ["--quiet", "--no-pager", "--output=", "--unit=", "--cursor-file="] {
        ensure!(help.contains(option), "journalctl has no {option}");
    }
    Ok(())
}

/// A weekly task verifies the archive, with a command that the binary accepts and the matching policies.
#[test]
fn schedules_run_the_verify_task_with_its_own_role() -> Result<()> {
    let Some(terraform) = Terraform::find_even_if_unchanged()? else { return Ok(()) };
    let resources = terraform.apply("ecs", "acme-duramen")?;
    let task = only(&resources, "aws_ecs_task_definition", "verify")?;
    let containers: Value =
        serde_json::from_str(task["container_definitions"].as_str().context("it has containers")?)?;
    let container = one(containers.as_array().context("containers are a list")?.iter(), "container")?;
    let words = |value: &Value| -> Vec<String> {
        value.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
    };
    let dockerfile = std::fs::read_to_string(workspace().join("deploy/docker/Dockerfile"))?;
    let program = words(&container["entryPoint"]).concat();
    ensure!(
        program == "/usr/bin/duramen-restore" && dockerfile.contains("target/release/duramen-restore"),
        "{program}"
    );
    // The binary accepts these arguments and variables: it gets as far as opening the archive, which doesn't exist.
    let archive = tempfile::tempdir()?;
    let mut verify = Command::new(&programs()?.duramen_restore);
    verify.args(words(&container["command"]));
    for entry in container["environment"].as_array().context("it has an environment")? {
        verify.env(entry["name"].as_str().unwrap_or_default(), entry["value"].as_str().unwrap_or_default());
    }
    let url = format!("file://{}", archive.path().display());
    let error = run(verify.env("DURAMEN_ARCHIVE", url)).expect_err("there is no archive");
    ensure!(format!("{error:#}").contains("archive.json"), "{error:#}");
    // It is the same command that a VM's timer runs.
    let unit = std::fs::read_to_string(workspace().join("deploy/systemd/duramen-verify.service"))?;
    let line = format!("ExecStart={program} {}\n", words(&container["command"]).join(" "));
    ensure!(unit.contains(&line), "{unit}");

    let schedule = indexed(&resources, "aws_scheduler_schedule", "verify", "weekly")?;
    let target = &schedule["target"][0];
    // The monthly schedule runs the same task with the arguments of `duramen-verify-all.service`.
    let monthly = indexed(&resources, "aws_scheduler_schedule", "verify", "monthly")?;
    ensure!(
        schedule["name"] != monthly["name"] && target["input"].as_str().is_none_or(str::is_empty),
        "{schedule:#}"
    );
    let input = monthly["target"][0]["input"].as_str().context("the monthly run has words of its own")?;
    let input: Value = serde_json::from_str(input)?;
    let instead = one(input["containerOverrides"].as_array().context("a list")?.iter(), "container")?;
    ensure!(instead["name"] == container["name"], "{input:#}");
    let unit = std::fs::read_to_string(workspace().join("deploy/systemd/duramen-verify-all.service"))?;
    let line = format!("ExecStart={program} {}\n", words(&instead["command"]).join(" "));
    ensure!(unit.contains(&line), "{unit}");
    for same in ["arn", "role_arn", "ecs_parameters"] {
        ensure!(monthly["target"][0][same] == target[same], "{same}: {monthly:#}");
    }
    let parameters = &target["ecs_parameters"][0];
    ensure!(parameters["task_definition_arn"] == task["arn"], "{schedule:#}");
    ensure!(task["requires_compatibilities"] == serde_json::json!([parameters["launch_type"]]), "{task:#}");
    let role = |name: &str| Ok::<_, anyhow::Error>(only(&resources, "aws_iam_role", name)?["arn"].clone());
    ensure!(
        target["role_arn"] == role("scheduler")? && task["task_role_arn"] == role("verify")?,
        "{schedule:#}"
    );
    let attached = only(&resources, "aws_iam_role_policy_attachment", "verify")?;
    ensure!(attached["policy_arn"] == only(&resources, "aws_iam_policy", "verify")?["arn"], "{attached:#}");
    ensure!(attached["role"] == only(&resources, "aws_iam_role", "verify")?["name"], "{attached:#}");
    // The scheduler may only start this task and pass it its two roles.
    let policy =
        only(&resources, "aws_iam_role_policy", "scheduler")?["policy"].as_str().context("it is text")?;
    let policy: Value = serde_json::from_str(policy)?;
    let family = task["family"].as_str().context("the task has a family")?;
    for statement in policy["Statement"].as_array().context("it has statements")? {
        let resource = &statement["Resource"];
        match statement["Action"].as_str() {
            Some("ecs:RunTask") => {
                let suffix = format!(":task-definition/{family}:*");
                ensure!(resource.as_str().is_some_and(|arn| arn.ends_with(&suffix)), "{statement:#}");
            }
            Some("iam:PassRole") => {
                ensure!(
                    *resource == serde_json::json!([task["execution_role_arn"], task["task_role_arn"]]),
                    "{statement:#}"
                );
            }
            _ => anyhow::bail!("the schedule may more than it must: {statement:#}"),
        }
    }
    Ok(())
}

#[test]
fn cloud_config_is_valid_and_vms_get_the_packaged_units() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let (Some(cloud_init), Some(python)) = (tool("cloud-init")?, python()?) else { return Ok(()) };
    let directory = tempfile::tempdir()?;
    for (example, name) in [("single-vm", "node"), ("ecs", "machine")] {
        let resources = terraform.apply(example, "acme-duramen")?;
        let file = directory.path().join("user-data.yaml");
        std::fs::write(&file, user_data(&resources, name)?)?;
        let output = run(Command::new(&cloud_init).args(["schema", "--config-file"]).arg(&file))?;
        ensure!(output.contains("Valid"), "{output}");
        // cloud-init parses the file as YAML, which must give the same result as JSON.
        let script = "import json, sys, yaml; print(json.dumps(yaml.safe_load(open(sys.argv[1]))))";
        let config: Value =
            serde_json::from_str(&run(Command::new(&python).args(["-c", script]).arg(&file))?)?;
        ensure!(config == cloud_config(&resources, name)?, "{config:#}");
        // A unit retries the boot script until it succeeds, also after a reboot in the middle.
        let runs = serde_json::json!([
            ["systemctl", "daemon-reload"],
            ["systemctl", "enable", "--now", "--no-block", "duramen-boot.service"]
        ]);
        ensure!(config["runcmd"] == runs, "{config:#}");
        let files = user_data_files(&resources, name)?;
        let unit = files.get("/etc/systemd/system/duramen-boot.service").context("there is a unit")?;
        for line in [
            "Type=oneshot",
            "Restart=on-failure",
            "RestartSec=30s",
            "StartLimitIntervalSec=0",
            "WantedBy=multi-user.target",
        ] {
            ensure!(unit.lines().any(|found| found == line), "no {line} in {unit}");
        }
        let program = ("/usr/local/sbin/duramen-boot", "/bin/true");
        ensure!(unit.contains(&format!("ExecStart={}\n", program.0)), "{unit}");
        verify_unit(directory.path(), "duramen-boot.service", unit, program)?;
        shellcheck(directory.path(), "boot", files.get(program.0).context("it has a boot script")?)?;
        for file in config["write_files"].as_array().into_iter().flatten() {
            let mode = match file["path"].as_str().unwrap_or_default() {
                path if path.starts_with("/usr/local/sbin/") => "0755",
                "/etc/duramen/duramen.env" => "0600",
                _ => "0644",
            };
            ensure!(file["permissions"] == mode, "{file:#}");
        }
    }
    let resources = terraform.resources("single-vm")?;
    let files = user_data_files(&resources, "node")?;
    for (path, source) in [
        ("/etc/systemd/system/duramen.service", "deploy/systemd/duramen.service"),
        ("/etc/systemd/system/duramen-verify.service", "deploy/systemd/duramen-verify.service"),
        ("/etc/systemd/system/duramen-verify.timer", "deploy/systemd/duramen-verify.timer"),
        ("/etc/systemd/system/duramen-verify-all.service", "deploy/systemd/duramen-verify-all.service"),
        ("/etc/systemd/system/duramen-verify-all.timer", "deploy/systemd/duramen-verify-all.timer"),
        ("/etc/systemd/system/duramen-retry.service", "deploy/systemd/duramen-retry.service"),
        ("/etc/sysusers.d/duramen.conf", "deploy/sysusers/duramen.conf"),
        ("/etc/duramen/duramen.toml", "deploy/duramen.toml"),
    ] {
        let expected = std::fs::read_to_string(workspace().join(source))?;
        ensure!(files.get(path) == Some(&expected), "{path} is not {source}");
    }
    let boot = files.get("/usr/local/sbin/duramen-boot").context("it has a boot script")?;
    for timer in files.keys().filter_map(|path| path.strip_prefix("/etc/systemd/system/")) {
        let started = boot.lines().any(|line| line.starts_with("systemctl enable ") && line.contains(timer));
        ensure!(started || !timer.ends_with(".timer"), "nobody enables {timer}:\n{boot}");
    }
    let volume = only(&resources, "aws_ebs_volume", "data")?["id"].as_str().context("no volume ID")?;
    ensure!(boot.contains(volume), "the script doesn't know its volume:\n{boot}");
    validate_settings(&source_env_file(
        files.get("/etc/duramen/duramen.env").context("it has an environment")?,
    )?)
}

#[test]
fn ecs_task_has_valid_settings_and_a_long_stop_timeout() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let resources = terraform.apply("ecs", "acme-duramen")?;
    let files = user_data_files(&resources, "machine")?;
    let file = |path: &str| files.get(path).with_context(|| format!("{path} is not written"));

    let task = only(&resources, "aws_ecs_task_definition", "node")?;
    let containers: Value =
        serde_json::from_str(task["container_definitions"].as_str().context("it has containers")?)?;
    let container = one(containers.as_array().context("containers are a list")?.iter(), "container")?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let environment = container["environment"].as_array().context("it has an environment")?;
    validate_settings(
        &environment.iter().map(|entry| (text(&entry["name"]), text(&entry["value"]))).collect(),
    )?;
    // In-flight requests and then the archiver may each take up to `shutdown.timeout`, which is 30 s by default.
    ensure!(container["stopTimeout"].as_u64().is_some_and(|seconds| seconds >= 75), "{container:#}");
    let dockerfile = std::fs::read_to_string(workspace().join("deploy/docker/Dockerfile"))?;
    let check: Vec<_> =
        container["healthCheck"]["command"].as_array().into_iter().flatten().map(text).collect();
    let written =
        format!("CMD [{}]", check[1..].iter().map(|word| format!("{word:?}")).collect::<Vec<_>>().join(", "));
    ensure!(dockerfile.contains(&written), "the image checks its health otherwise than {written}");
    ensure!(dockerfile.contains(&format!("USER {}", text(&container["user"]))), "the image has another user");
    let mount = text(&container["mountPoints"][0]["containerPath"]);
    ensure!(
        dockerfile.contains(&format!("VOLUME {mount}")),
        "the image keeps its data elsewhere than {mount}"
    );
    ensure!(
        file("/usr/local/sbin/duramen-boot")?.contains(&format!("chown -R {} ", text(&container["user"]))),
        "the volume is another user's"
    );
    let agent = file("/etc/ecs/ecs.config")?;
    for line in [
        "ECS_CLUSTER=duramen",
        "ECS_INSTANCE_ATTRIBUTES={\"duramen.node\": \"1\"}",
        "ECS_CONTAINER_STOP_TIMEOUT=90s",
        "ECS_AWSVPC_BLOCK_IMDS=true",
    ] {
        ensure!(agent.lines().any(|found| found == line), "no {line} in {agent}");
    }
    // Even after a reboot, the agent doesn't accept a task before the volume is mounted.
    let waits = file("/etc/systemd/system/ecs.service.d/duramen.conf")?;
    ensure!(waits.contains("ConditionPathExists=/run/duramen-volume\n"), "{waits}");
    ensure!(
        file("/usr/local/sbin/duramen-boot")?.contains("\ntouch /run/duramen-volume\n"),
        "nobody makes it"
    );
    Ok(())
}
