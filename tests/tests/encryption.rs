//! Encrypted archives: what is stored, key files, AWS KMS, and moving an archive.

#![expect(clippy::disallowed_methods, reason = "the tests write their own files")]

mod export_key;
mod key_commands;
mod keys;
mod kms;
mod lost_identity;
mod moves;
mod retirement;
mod stored_bytes;

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use duramen_tests::{Deadline, NodeProcess, NodeSettings, Tool};
use serde_json::Value;

/// A directory for archives, data directories and keys.
struct Site(tempfile::TempDir);

impl Site {
    fn new() -> Result<Self> {
        Ok(Self(tempfile::tempdir()?))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// The file `name` as a key setting.
    fn key(&self, name: &str) -> String {
        format!("file:{}", self.path(name).display())
    }

    fn generate(&self, name: &str) -> Result<String> {
        Tool::archiver("")?.line("key generate").args([self.path(name)]).succeed()?;
        Ok(self.key(name))
    }

    /// The URL of the archive `name`. An empty `key` is left out.
    fn url(&self, name: &str, key: &str) -> String {
        format!(
            "file://{}?attempts=2{}{key}",
            self.path(name).display(),
            if key.is_empty() { "" } else { "&key=" }
        )
    }

    fn node(&self, data: &str, url: &str) -> NodeSettings {
        NodeSettings::in_directory(&self.path(data))
            .set("archive.url", url)
            .set("archive.key_check_interval", "1s")
            .set("cluster.shards", "1")
            .set("wal.segment_size", "4MiB")
            .set("log.batch_limit", "2MiB")
    }

    /// Exports the recovery file, and returns it as a key setting.
    fn export(&self, archiver: Tool) -> Result<String> {
        archiver.line("key export").args([self.path("recovery")]).succeed()?;
        Ok(self.key("recovery"))
    }
}

fn json(tool: Tool) -> Result<Value> {
    Ok(serde_json::from_str(&tool.line("--json").succeed()?)?)
}

fn append(node: &NodeProcess, ack: &str, value: &str) -> Result<()> {
    let (status, response) = node.append("orders", &format!("ack={ack}"), value)?;
    ensure!(status == 200, "{response}");
    Ok(())
}

/// Starts a node, archives one record, and stops it.
fn archive_one(settings: NodeSettings, value: &str) -> Result<()> {
    let mut node = settings.start()?;
    append(&node, "archived", value)?;
    ensure!(node.terminate()?.success());
    Ok(())
}

/// The values of `orders` in the archive.
fn exported(restore: Tool) -> Result<Vec<Value>> {
    let lines = restore.line("export orders --latest").succeed()?;
    lines.lines().map(|line| Ok(serde_json::from_str::<Value>(line)?["value"].take())).collect()
}

/// Checks that a `duramen-restore` command fails with this exit code and reason.
fn fails_with(restore: Tool, code: i32, reason: &str) -> Result<()> {
    let error: Value =
        serde_json::from_str(restore.line("--json").fail(code, &[])?.lines().last().context("no output")?)?;
    ensure!(error["error"]["reason"] == reason, "{error}");
    Ok(())
}

/// Waits until a health check has this condition, and mentions `part`.
fn wait_for_check(node: &NodeProcess, name: &str, condition: &str, part: &str) -> Result<()> {
    Deadline::after_secs(90).wait(|| {
        let health = node.admin_page("/health")?;
        let check = health["checks"].as_array().into_iter().flatten().find(|check| check["name"] == name);
        ensure!(
            check.is_some_and(
                |check| check["condition"] == condition && check["detail"].to_string().contains(part)
            ),
            "{health}"
        );
        Ok(())
    })
}

fn wait_for_metric(node: &NodeProcess, line: &str) -> Result<()> {
    Deadline::after_secs(60).wait(|| {
        node.admin_get("/metrics")?
            .1
            .lines()
            .any(|found| found == line)
            .then_some(())
            .context(line.to_owned())
    })
}
