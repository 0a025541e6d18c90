//! The sizes of partitions, for DescribeLogDirs.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;

use duramen_types::Offset;

use crate::topics::lookup::Located;

/// The partitions that one broker lists as its replicas.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct LogDirectory {
    /// The data directory, if the client may know about the node's disk.
    pub path: Option<PathBuf>,
    /// The bytes of each topic's partitions, wherever their records are stored.
    pub sizes: BTreeMap<String, BTreeMap<i32, u64>>,
}

/// The size of the batches that hold the partition's readable records. It may read an index file.
///
/// If the trim point is only in the archive, the trimmed records are assumed to have the average size.
pub(crate) fn retained_bytes(found: &Located) -> u64 {
    let Located { shard, id, first, tail, appended_bytes, .. } = found;
    if first == tail {
        return 0;
    }
    // A restored stream has no bytes before its first copied batch.
    let origin = shard.local_state().journal().restore_of(*id).map_or(Offset::ZERO, |job| job.spec.base);
    if *first <= origin {
        return *appended_bytes;
    }
    let mut rows = VecDeque::new();
    // Reads report a corrupt index file.
    let _ = shard.view.index.locate(*id, *first, None, &mut rows);
    let estimate =
        || u128::from(*appended_bytes) * u128::from(first.since(origin)) / u128::from(tail.since(origin));
    let exact = rows.front().filter(|row| row.base <= *first).map(|row| row.before);
    appended_bytes.saturating_sub(exact.unwrap_or_else(|| estimate() as u64))
}
