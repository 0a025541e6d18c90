//! The oldest records that each node may still have on its disk.

use serde::{Deserialize, Serialize};

/// The response of `GET /admin/erasure`.
#[derive(Debug, Clone, Default, Serialize)]
#[non_exhaustive]
pub struct ClusterErasure {
    pub nodes: Vec<NodeErasure>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeErasure {
    pub node: u64,
    /// Why the node's files are unknown.
    pub error: Option<String>,
    pub files: Vec<OldFile>,
}

/// The oldest file of one kind, or a directory.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OldFile {
    /// `wal`, `recycled`, `displaced`, `hydrated` or `leftover`.
    pub kind: String,
    pub path: String,
    /// A lower bound for the times of the file's records, in microseconds since 1970. It is 0 if the records may have any age.
    pub oldest: u64,
    /// What removes the file.
    pub advice: String,
}

impl OldFile {
    pub fn new(kind: &str, path: &std::path::Path, oldest: duramen_types::HybridTime, advice: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            path: path.display().to_string(),
            oldest: oldest.as_micros(),
            advice: advice.to_owned(),
        }
    }
}
