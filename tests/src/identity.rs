//! Reads the ids that error messages name.

use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;

/// Returns the id of the archive in a local directory.
pub fn archive_id(archive: &Path) -> Result<String> {
    read_string(&archive.join("archive.json"), "/body/archive")
}

/// Returns the id of the cluster that a data directory belongs to.
pub fn cluster_id(data: &Path) -> Result<String> {
    read_string(&data.join("node.json"), "/cluster")
}

fn read_string(file: &Path, pointer: &str) -> Result<String> {
    let bytes = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let document: Value = serde_json::from_slice(&bytes)?;
    let text = document.pointer(pointer).and_then(Value::as_str);
    text.map(str::to_owned).with_context(|| format!("{} has no {pointer}", file.display()))
}
