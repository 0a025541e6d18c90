//! The compaction status of a partition. `log.proto` has the same fields in `PartitionCompaction`.

use serde::Serialize;
use utoipa::ToSchema;

/// The compaction status of one partition. Times are in microseconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct PartitionCompaction {
    pub partition: u32,
    /// Whether compaction is switched on.
    pub enabled: bool,
    /// Whether a pass is writing an image.
    pub running: bool,
    /// When the last pass has finished. It is null if no readable record has been through one.
    pub last_pass: Option<u64>,
    /// The offset before which compaction may have removed records.
    pub end: u64,
    /// The records that the last pass has kept, and those that it has removed.
    pub kept_records: u64,
    pub removed_records: u64,
    /// The size of the kept records.
    pub kept_bytes: u64,
    /// If a pass would remove too little: the latest time of the next attempt.
    pub postponed_until: Option<u64>,
    /// The error that has stalled compaction.
    pub error: Option<String>,
    /// The number of readable offsets that are in the gaps of reverts.
    pub reverted_offsets: u64,
    /// The first offset of each gap and the offset after it, even if the gap is trimmed.
    pub reverted_ranges: Vec<[u64; 2]>,
}
