//! Builds an ordinary segment from the entries of one that can't be copied as it is: it was merged, or begins before the copy's end.

use std::num::NonZeroUsize;
use std::sync::Arc;

use duramen_archive::{SegmentIdentity, SegmentOptions, SegmentWriter, ShardView, ViewRow};
use duramen_state::ShardState;
use duramen_types::{BranchName, Compression, HybridTime, Index, SegmentId, StreamId};

use super::context::{Context, REBUILD_BLOCK_BYTES};
use super::fault::{Fault, Result};
use super::segment::Verified;
use crate::Error;

const MAX_SEGMENT_BYTES: u64 = 16 << 20;
/// The memory that one rebuild needs.
pub(super) const MEMORY_BYTES: u64 = REBUILD_BLOCK_BYTES as u64 + MAX_SEGMENT_BYTES;
const ZSTD_LEVEL: i32 = 3;

/// Builds the segment that follows `state`. It ends at `end` or earlier, and only its first entry may be later than `until`.
pub(super) async fn next_segment(
    context: &Context,
    source: &ShardView,
    branch: &BranchName,
    mut state: ShardState,
    end: Index,
    until: HybridTime,
) -> Result<Verified> {
    let shard = state.shard();
    let archive = context.identity.archive;
    let segment = SegmentId::from_random(context.copy.random().bytes16());
    let mut writer = SegmentWriter::new(SegmentOptions {
        identity: SegmentIdentity { archive, branch: branch.clone(), shard, segment },
        first: state.end(),
        chain_before: state.chain(),
        max_bytes: MAX_SEGMENT_BYTES,
        compression_level: ZSTD_LEVEL,
        threads: NonZeroUsize::MIN,
    });
    let corrupt = |problem: &dyn std::fmt::Display| {
        Fault::corruption(format!("shard {shard} can't be rebuilt: {problem}"))
    };
    let mut entries = context.source_history.entries(source, state.end()..end);
    loop {
        let (id, time, entry) = match entries.next().await {
            Ok(Some(next)) => next,
            Ok(None) => break,
            Err(error) if writer.is_empty() => return Err(context.source_fault(error).await),
            // The next segment begins with this entry, and reports its error.
            Err(_) => break,
        };
        // As on a node, an entry that raises the feature level starts a segment.
        let raises_level = entry.body().feature_level() > state.level();
        if !writer.is_empty()
            && (writer.size_bound_with(&entry) > MAX_SEGMENT_BYTES || raises_level || time > until)
        {
            break;
        }
        let applied = state.apply(id, entry.head(), &entry.head_bytes()).map_err(|error| corrupt(&error))?;
        if applied.time != time {
            return Err(corrupt(&format_args!("entry {id} has another time than replaying gives")));
        }
        writer.push(id, time, &entry, &applied.batches).map_err(|error| corrupt(&error))?;
    }
    drop(entries);
    let finish = move || {
        writer.finish(&|stream: StreamId| {
            state.stream(stream).and_then(|stream| stream.config.compression).unwrap_or(Compression::Zstd)
        })
    };
    let finished = context.blocking.run(finish).await;
    let object = finished
        .map_err(|error| Fault::Copy(Error::Interrupted(error.to_string())))?
        .map_err(|error| corrupt(&error))?;
    let row = Arc::new(object.facts.row());
    let row = ViewRow { shard, branch: branch.clone(), visible: row.first..row.end, row };
    Verified::new(archive, row, object.chunks.concat().into()).await
}
