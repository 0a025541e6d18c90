//! The sizes of partitions, for DescribeLogDirs.

use std::collections::BTreeMap;
use std::path::PathBuf;

use duramen_streams::read::bytes_before;
use duramen_streams::topics::lookup::Located;

/// The partitions that one broker lists as its replicas.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct LogDirectory {
    /// The data directory, if the client may know about the node's disk.
    pub path: Option<PathBuf>,
    /// The bytes of each topic's partitions, wherever their records are stored.
    pub sizes: BTreeMap<String, BTreeMap<i32, u64>>,
}

/// The size of the batches that a consumer reads. It may read an index file.
pub fn retained_bytes(found: &Located) -> u64 {
    let Located { shard, id, first, tail, appended_bytes, layout, .. } = found;
    let piece = layout.piece_at(*first);
    let sizes = {
        let state = shard.local_state();
        state.compacted_bytes(*id).zip(state.stream(piece.stream).map(|image| image.appended_bytes))
    };
    match sizes {
        Some((all, image)) if piece.stream != *id => {
            all.saturating_sub(bytes_before(shard, piece.stream, *first..piece.end, image))
        }
        _ => appended_bytes.saturating_sub(bytes_before(shard, *id, *first..*tail, *appended_bytes)),
    }
}
