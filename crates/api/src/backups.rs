//! What an archive can restore. Times are in microseconds since 1970.

use serde::Serialize;
use utoipa::ToSchema;

/// The restorable range of the node's branch, and the evidence that it can be restored.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
#[non_exhaustive]
pub struct Recovery {
    pub earliest: Option<u64>,
    pub latest: Option<u64>,
    pub verified: Option<u64>,
    pub findings: u64,
    pub drilled: Option<u64>,
    pub drill_failure: Option<String>,
    pub drill_records: Option<u64>,
    #[doc(hidden)]
    pub sampled: Option<u64>,
    #[doc(hidden)]
    pub sample_failure: Option<String>,
    #[doc(hidden)]
    pub writable_after_ms: Option<u64>,
}

/// The last report of a second archive.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
#[non_exhaustive]
pub struct SecondArchive {
    pub name: String,
    pub url: String,
    pub reported: u64,
    pub overdue: bool,
    pub recovery_point: u64,
    pub lag_seconds: u64,
    pub problem: Option<String>,
}

/// Whether the archive is merged, and the result of its last completed maintenance run.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
#[non_exhaustive]
pub struct Maintenance {
    pub merging: Option<bool>,
    pub hosted: bool,
    pub stalled: bool,
    pub finished: Option<u64>,
    pub objects: Option<u64>,
    pub bytes: Option<u64>,
    pub freed_objects: Option<u64>,
    pub freed_bytes: Option<u64>,
    pub error: Option<String>,
    pub window_seconds: Option<u64>,
    pub horizon: Option<u64>,
    pub erases: bool,
}

/// Whether the archive is encrypted, and whether its keys are at risk.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
#[non_exhaustive]
pub struct Encryption {
    pub encrypted: Option<bool>,
    pub key_id: Option<String>,
    pub key_error: Option<String>,
    pub key_retired: bool,
    pub has_spare: Option<bool>,
    pub accepts_single_key: bool,
}

/// A branch of the archive.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
#[non_exhaustive]
pub struct ArchiveBranch {
    pub name: String,
    pub current: bool,
    pub parent: Option<String>,
    pub forked: Option<u64>,
    pub created: Option<u64>,
    pub creator: Option<String>,
    pub deleted: Option<u64>,
    pub error: Option<String>,
}
