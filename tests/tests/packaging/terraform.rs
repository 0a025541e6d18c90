//! Tests of the Terraform files. Terraform checks them against the AWS provider's schema, the files they render are passed to the programs
//! that will read them, and a MinIO enforces the archive's policies.

#![expect(clippy::disallowed_methods, reason = "a test's own files")]

mod access;
mod boot;
mod cloudwatch;
mod cluster;
mod examples;
mod lost_volume;
mod network;
mod policies;
mod roles;
mod templates;
mod user_data;
mod variables;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use duramen_tests::{python, run, tool, workspace};
use serde_json::Value;
use tempfile::TempDir;

/// Returns dummy values for an example's variables.
fn variables(example: &str, bucket: &str) -> Vec<(&'static str, String)> {
    let mut variables = vec![("bucket_name", bucket.to_owned())];
    match example {
        "archive-only" => {}
        "three-vms" => {
            let subnets = [1, 2, 3].map(|zone| format!("\"subnet-0123456789abcdef{zone}\""));
            variables.push(("subnet_ids", format!("[{}]", subnets.join(", "))));
        }
        _ => variables.push(("subnet_id", "subnet-0123456789abcdef0".to_owned())),
    }
    if example != "archive-only" {
        variables.push(("client_cidrs", "[\"10.0.0.0/8\"]".to_owned()));
        variables.push(("operator_cidrs", "[\"10.1.0.0/16\"]".to_owned()));
    }
    match example {
        "single-vm" | "three-vms" => {
            let package =
                format!("{{ bucket = \"acme\", key = \"duramen.tar.gz\", sha256 = \"{}\" }}", "a".repeat(64));
            variables.push(("package", package));
        }
        "ecs" => variables.push(("image", "registry.example/duramen:0.3.0".to_owned())),
        _ => {}
    }
    variables
}

/// A temporary copy of the Terraform files, with the Terraform binary and the fake AWS provider.
struct Terraform {
    program: PathBuf,
    /// The output directory of `tests/terraform/build`.
    build_dir: PathBuf,
    copy: TempDir,
}

impl Terraform {
    /// Prints a notice and returns `None` if Terraform or the tools that build its provider are unavailable.
    fn find() -> Result<Option<Self>> {
        let Some(program) = tool("terraform")? else { return Ok(None) };
        for needed in ["go", "npm"] {
            if tool(needed)?.is_none() {
                return Ok(None);
            }
        }
        let build_dir = run(&mut Command::new(workspace().join("tests/terraform/build")))?;
        let build_dir = PathBuf::from(build_dir.trim());
        let copy = tempfile::Builder::new().prefix("duramen-terraform-").tempdir()?;
        for part in ["terraform", "deploy"] {
            run(Command::new("cp").arg("-r").arg(workspace().join(part)).arg(copy.path()))?;
        }
        let mirror = build_dir.join("mirror");
        let config = format!(
            "provider_installation {{\n  filesystem_mirror {{\n    path = \"{}\"\n  }}\n}}\n",
            mirror.display()
        );
        std::fs::write(copy.path().join("terraform.rc"), config)?;
        Ok(Some(Self { program, build_dir, copy }))
    }

    fn example(&self, name: &str) -> PathBuf {
        self.copy.path().join("terraform/examples").join(name)
    }

    /// Adds `arguments` to the example's `node` module, and removes its `settings`.
    fn set_node_arguments(&self, example: &str, arguments: &str) -> Result<()> {
        let file = self.example(example).join("main.tf");
        let text = std::fs::read_to_string(&file)?;
        let lines: Vec<_> = text.lines().filter(|line| !line.starts_with("  settings ")).collect();
        let module = lines.iter().position(|line| *line == "module \"node\" {").context("it has a node")?;
        let (before, after) = lines.split_at(module + 2);
        ensure!(before.last().is_some_and(|line| line.starts_with("  source = ")), "{text}");
        Ok(std::fs::write(&file, format!("{}\n{arguments}\n{}\n", before.join("\n"), after.join("\n")))?)
    }

    fn run(&self, example: &str, arguments: &[&str]) -> Result<String> {
        self.run_in(&format!("examples/{example}"), arguments)
    }

    /// Runs Terraform in a subdirectory of `terraform/`.
    fn run_in(&self, folder: &str, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(&self.program);
        command.current_dir(self.copy.path().join("terraform").join(folder)).args(arguments);
        run(self.environment(&mut command))
    }

    /// Sets the environment in which Terraform finds the fake AWS provider.
    fn environment<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        command
            .env("TF_CLI_CONFIG_FILE", self.copy.path().join("terraform.rc"))
            .env("TF_IN_AUTOMATION", "1")
            .env("CHECKPOINT_DISABLE", "1")
            .env("DURAMEN_PROVIDER_SCHEMA", self.build_dir.join("schema.json"))
    }

    /// Runs `terraform apply` with the dummy variables and `options`, and returns its output.
    fn apply_with(&self, example: &str, bucket: &str, options: &[&str]) -> Result<String> {
        let variables: Vec<_> =
            variables(example, bucket).iter().map(|(name, value)| format!("-var={name}={value}")).collect();
        let mut arguments = vec!["apply", "-input=false", "-auto-approve", "-no-color"];
        arguments.extend(variables.iter().map(String::as_str));
        arguments.extend(options);
        self.run(example, &arguments)
    }

    /// Applies the example to the fake AWS, and returns the resulting resources with all their values.
    fn apply(&self, example: &str, bucket: &str) -> Result<Vec<Value>> {
        self.run(example, &["init", "-input=false", "-no-color"])?;
        self.apply_with(example, bucket, &[])?;
        self.resources(example)
    }

    /// Returns the resources in the example's state, with all their values.
    fn resources(&self, example: &str) -> Result<Vec<Value>> {
        let state: Value = serde_json::from_str(&self.run(example, &["show", "-json"])?)?;
        let mut resources = Vec::new();
        collect(&state["values"]["root_module"], &mut resources);
        ensure!(!resources.is_empty(), "{example} makes nothing");
        Ok(resources)
    }
}

fn collect(module: &Value, resources: &mut Vec<Value>) {
    resources.extend(module["resources"].as_array().into_iter().flatten().cloned());
    for child in module["child_modules"].as_array().into_iter().flatten() {
        collect(child, resources);
    }
}

/// Returns the values of the only resource with this type, name and index.
fn indexed<'a>(resources: &'a [Value], kind: &str, name: &str, index: &str) -> Result<&'a Value> {
    let found = resources
        .iter()
        .filter(|found| found["type"] == kind && found["name"] == name && found["index"] == index);
    Ok(&one(found, &format!("{kind}.{name}[{index:?}]"))?["values"])
}

/// Returns the values of the only resource with this type and name.
fn only<'a>(resources: &'a [Value], kind: &str, name: &str) -> Result<&'a Value> {
    let mut found = resources.iter().filter(|resource| resource["type"] == kind && resource["name"] == name);
    let one = found.next().with_context(|| format!("there is no {kind}.{name}"))?;
    ensure!(found.next().is_none(), "there is more than one {kind}.{name}");
    Ok(&one["values"])
}

#[test]
fn files_are_formatted() -> Result<()> {
    let Some(terraform) = tool("terraform")? else { return Ok(()) };
    run(Command::new(terraform)
        .args(["fmt", "-check", "-recursive", "-diff"])
        .arg(workspace().join("terraform")))?;
    Ok(())
}

#[test]
fn examples_validate_and_apply() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    for example in ["archive-only", "single-vm", "three-vms", "ecs"] {
        terraform.apply(example, "acme-duramen").with_context(|| example.to_owned())?;
        let output = terraform.run(example, &["validate", "-no-color"])?;
        ensure!(output.contains("Success!") && !output.contains("Warning"), "{output}");
    }

    // Make sure that the check can fail: with an unknown bucket argument, and with two nodes, which tolerate no failure and which the ECS
    // module doesn't support.
    let file = terraform.copy.path().join("terraform/modules/archive/main.tf");
    let text = std::fs::read_to_string(&file)?;
    std::fs::write(&file, text.replace("bucket_key_enabled", "bucket_keys_enabled"))?;
    let error = terraform.run("archive-only", &["validate", "-no-color"]).expect_err("a typo is no argument");
    ensure!(format!("{error:#}").contains("bucket_keys_enabled"), "{error:#}");
    std::fs::write(&file, text)?;
    for (example, says) in [("single-vm", "a cluster of three, five or seven"), ("ecs", "runs one node")] {
        let file = terraform.example(example).join("main.tf");
        let text = std::fs::read_to_string(&file)?;
        let two = "\"1\" = { subnet_id = var.subnet_id }, \"2\" = { subnet_id = var.subnet_id }";
        std::fs::write(&file, text.replace("\"1\" = { subnet_id = var.subnet_id }", two))?;
        let error = terraform.apply(example, "acme-duramen").expect_err("two are worse than one");
        ensure!(variables::strip_frame(&format!("{error:#}")).contains(says), "{example}: {error:#}");
    }
    Ok(())
}

#[test]
fn checkov_passes_and_every_skip_has_a_reason() -> Result<()> {
    let Some(python) = python()? else { return Ok(()) };
    let directory = workspace().join("terraform");
    let mut command = Command::new(python.with_file_name("checkov"));
    command.arg("-d").arg(&directory);
    let output =
        command.args(["--framework", "terraform", "--output", "json", "--skip-download"]).output()?;
    let report: Value = serde_json::from_slice(&output.stdout)
        .with_context(|| format!("checkov: {}", String::from_utf8_lossy(&output.stderr)))?;
    let results = |kind: &str| report["results"][kind].as_array().map(Vec::as_slice).unwrap_or_default();
    let failed: Vec<_> = results("failed_checks")
        .iter()
        .map(|check| format!("{} of {} in {}", check["check_id"], check["resource"], check["file_path"]))
        .collect();
    ensure!(failed.is_empty() && output.status.success(), "{failed:#?}");
    // checkov skips any file that it can't parse.
    let unread = results("parsing_errors");
    ensure!(unread.is_empty() && report["summary"]["parsing_errors"] == 0, "checkov can't read {unread:?}");
    let read = results("passed_checks").iter().chain(results("skipped_checks"));
    let read: Vec<_> = read.filter_map(|check| check["file_path"].as_str()).collect();
    for file in terraform_files(&directory)? {
        let holds_resources =
            std::fs::read_to_string(&file)?.lines().any(|line| line.starts_with("resource \""));
        let name = format!("/{}", file.strip_prefix(&directory)?.display());
        ensure!(!holds_resources || read.contains(&name.as_str()), "checkov says nothing of {name}");
    }
    // checkov itself accepts a skip without a reason.
    let (mut skipped, mut without) = (0, Vec::new());
    for file in terraform_files(&workspace().join("terraform"))? {
        let text = std::fs::read_to_string(&file)?;
        skipped += text.matches("checkov:skip").count();
        without.extend(
            skips_without_reason(&text).into_iter().map(|line| format!("{}: {line}", file.display())),
        );
    }
    ensure!(
        skipped >= 5 && without.is_empty(),
        "{skipped} checks are left out, without a reason: {without:?}"
    );
    Ok(())
}

/// Every `.tf` file below a directory.
fn terraform_files(directory: &Path) -> Result<Vec<PathBuf>> {
    let found =
        run(Command::new("find").arg(directory).args(["-name", "*.tf", "-not", "-path", "*/.terraform/*"]))?;
    let files: Vec<_> = found.lines().map(PathBuf::from).collect();
    ensure!(files.len() >= 10, "{files:?}");
    Ok(files)
}

/// Returns the `checkov:skip` comments that lack a reason of at least three words.
fn skips_without_reason(text: &str) -> Vec<&str> {
    let skips = text.lines().map(str::trim).filter(|line| line.contains("checkov:skip"));
    skips
        .filter(|line| {
            let reason = line.split_once("checkov:skip=").and_then(|(_, rest)| rest.split_once(':'));
            !reason.is_some_and(|(check, reason)| {
                check.starts_with("CKV") && reason.split_whitespace().count() >= 3
            })
        })
        .collect()
}

#[test]
fn skips_without_a_reason_are_detected() {
    let with = "  #checkov:skip=CKV_AWS_144:Replication is a choice\n  count = 1\n";
    assert!(skips_without_reason(with).is_empty());
    for without in [
        "#checkov:skip=CKV_AWS_144",
        "#checkov:skip=CKV_AWS_144:",
        "  # checkov:skip=CKV2_AWS_5: todo ",
        "#checkov:skip",
    ] {
        assert_eq!(skips_without_reason(&format!("{with}{without}\n")), [without.trim()]);
    }
}

#[test]
fn tflint_passes() -> Result<()> {
    let Some(tflint) = tool("tflint")? else { return Ok(()) };
    let terraform = workspace().join("terraform");
    let config = format!("--config={}", terraform.join(".tflint.hcl").display());
    run(Command::new(tflint).current_dir(&terraform).args(["--recursive", &config]))?;
    Ok(())
}

#[test]
fn readmes_list_current_variables_and_outputs() -> Result<()> {
    let Some(python) = tool("python3")? else { return Ok(()) };
    run(Command::new(python).arg(workspace().join("terraform/readmes")).arg("--check"))?;
    Ok(())
}

/// Returns the only item of `values`. Fails unless there is exactly one.
fn one<T>(mut values: impl Iterator<Item = T>, what: &str) -> Result<T> {
    match (values.next(), values.next()) {
        (Some(value), None) => Ok(value),
        _ => bail!("there is not exactly one {what}"),
    }
}
