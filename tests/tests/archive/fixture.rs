//! A small directory archive for the tests of drills and deleted branches.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use duramen_tests::{NodeProcess, NodeSettings, Tool};
use duramen_types::{Clock as _, SystemClock};
use serde_json::Value;

pub struct Fixture(tempfile::TempDir);

impl Fixture {
    pub fn new() -> Result<Self> {
        Ok(Self(tempfile::tempdir()?))
    }

    /// Archives the results of the `duramenctl` commands on `main`, and stops the node.
    pub fn after(commands: &[&str]) -> Result<Self> {
        let fixture = Self::new()?;
        run_and_stop(fixture.node("node"), commands)?;
        Ok(fixture)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn url(&self) -> String {
        format!("file://{}", self.path("archive").display())
    }

    pub fn node(&self, directory: &str) -> NodeSettings {
        NodeSettings::in_directory(&self.path(directory))
            .archive_in_directory(&self.path("archive"))
            .set("cluster.shards", "1")
            .set("wal.segment_size", "4MiB")
            .set("log.batch_limit", "2MiB")
    }

    pub fn restore(&self, line: &str) -> Result<Tool> {
        Ok(Tool::restore(&self.url())?.line(line))
    }

    pub fn json(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.restore(line)?.line("--json").succeed()?)?)
    }

    /// Expires everything before now, and returns the number of deleted segments.
    pub fn expire(&self) -> Result<u64> {
        super::expiry::expire_through(&self.url(), SystemClock::new().now())
    }

    /// The keys of the archive's objects that begin with `prefix`.
    pub fn keys(&self, prefix: &str) -> Result<BTreeSet<String>> {
        let mut keys = BTreeSet::new();
        let mut paths = vec![self.path("archive")];
        while let Some(path) = paths.pop() {
            if path.is_file() {
                keys.insert(path.strip_prefix(self.path("archive"))?.display().to_string());
                continue;
            }
            for entry in std::fs::read_dir(path)? {
                paths.push(entry?.path());
            }
        }
        keys.retain(|key| key.starts_with(prefix));
        Ok(keys)
    }

    /// Flips a bit near the start of an object, which in a segment is in its first block. A second call repairs the object.
    #[expect(clippy::disallowed_methods, reason = "a test's own file")]
    pub fn flip_bit(&self, key: &str) -> Result<()> {
        let path = self.path("archive").join(key);
        let mut bytes = std::fs::read(&path)?;
        bytes[20] ^= 1;
        Ok(std::fs::write(path, bytes)?)
    }
}

/// Runs `duramenctl`. An append gets three records.
pub fn ctl(node: &NodeProcess, line: &str) -> Result<String> {
    Tool::ctl(node)?.line(line).input("a\nb\nc\n").succeed()
}

pub fn run_and_stop(settings: NodeSettings, commands: &[&str]) -> Result<()> {
    let mut node = settings.start()?;
    commands.iter().try_for_each(|line| ctl(&node, line).map(drop))?;
    ensure!(node.terminate()?.success());
    Ok(())
}
