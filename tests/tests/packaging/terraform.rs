//! Tests of the Terraform files. The real AWS provider applies them to moto, the files they render are passed to the programs that will
//! read them, and a MinIO enforces the archive's policies.

#![expect(clippy::disallowed_methods, reason = "a test's own files")]

mod access;
mod boot;
mod cloudwatch;
mod cluster;
mod drill;
mod ecs;
mod encryption;
mod examples;
mod instances;
mod kafka;
mod lifecycle;
mod lost_volume;
mod mirror;
mod network;
mod policies;
mod roles;
mod runner;
mod sandbox;
mod second_archive;
mod templates;
mod user_data;
mod variables;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use duramen_tests::{python, run, tool, workspace};
use serde_json::Value;

use self::runner::Terraform;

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
        .env("CHECKPOINT_DISABLE", "1")
        .args(["fmt", "-check", "-recursive", "-diff"])
        .arg(workspace().join("terraform")))?;
    Ok(())
}

#[test]
fn checkov_passes_and_every_skip_has_a_reason() -> Result<()> {
    let Some(python) = python()? else { return Ok(()) };
    let directory = workspace().join("terraform");
    let mut command = Command::new(python.with_file_name("checkov"));
    command.env("CKV_SKIP_PACKAGE_UPDATE_CHECK", "true").arg("-d").arg(&directory);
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
    let mut skipped = 0;
    let mut without = Vec::new();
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
