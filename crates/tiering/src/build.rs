//! Makes one archived segment of the log's next entries, replaying the state on the way.

use std::num::NonZeroUsize;
use std::sync::Arc;

use duramen_archive::{SegmentIdentity, SegmentObject, SegmentOptions, SegmentWriter};
use duramen_state::ShardState;
use duramen_types::{Compression, Entry, EntryId, Index, StreamId};
use duramen_wal::Wal;

use crate::{Error, Result};

/// Bytes of entries read from the log at once.
const READ_BYTES: u64 = 4 << 20;

/// How a segment is made.
#[derive(Debug, Clone)]
pub(crate) struct Recipe {
    pub identity: SegmentIdentity,
    pub max_bytes: u64,
    pub compression: Compression,
    pub level: i32,
    pub threads: NonZeroUsize,
}

/// A segment, and the state after it.
#[derive(Debug)]
pub(crate) struct Built {
    pub object: SegmentObject,
    pub state: Arc<ShardState>,
}

/// Takes entries from `state`'s end to before `through` until the segment is full. Blocking, and works hard.
///
/// The log's entries must continue `state`: a different history would be archived otherwise. Where one can't be taken, the segment
/// ends before it; it is an error only where it would be the first.
pub(crate) fn build(wal: &Wal, mut state: ShardState, through: Index, recipe: &Recipe) -> Result<Built> {
    let shard = state.shard();
    let mut writer = SegmentWriter::new(SegmentOptions {
        identity: recipe.identity.clone(),
        first: state.end(),
        chain_before: state.chain(),
        max_bytes: recipe.max_bytes,
        compression_level: recipe.level,
        threads: recipe.threads,
    });
    let filled = fill(&mut writer, &mut state, wal, through, recipe.max_bytes);
    // A state that is ahead of the segment is none to go on from.
    if writer.is_empty() || writer.end() != state.end() {
        filled?;
    }
    let compression = |stream: StreamId| {
        state.stream(stream).and_then(|stream| stream.config.compression).unwrap_or(recipe.compression)
    };
    let object = writer.finish(&compression).map_err(|source| Error::Segment { shard, source })?;
    let state = Arc::new(state);
    Ok(Built { object, state })
}

fn fill(
    writer: &mut SegmentWriter,
    state: &mut ShardState,
    wal: &Wal,
    through: Index,
    max_bytes: u64,
) -> Result<()> {
    let shard = state.shard();
    let mut at_once = READ_BYTES;
    while state.end() < through {
        let from = state.end();
        let entries = match wal.entries(shard, from..through, at_once) {
            Ok(entries) => entries,
            // What lies before a damaged entry can still be read, one by one.
            Err(_) if at_once > 1 => {
                at_once = 1;
                continue;
            }
            Err(source) => return Err(Error::Log { shard, source }),
        };
        if entries.is_empty() {
            return Err(Error::NotInLog { shard, index: from });
        }
        for (id, payload) in entries {
            let wrong = |reason: String| Error::Entry { shard, id, reason };
            let entry = Entry::decode(payload).map_err(|error| wrong(error.to_string()))?;
            if !writer.is_empty() && writer.size_bound_with(&entry) > max_bytes {
                return Ok(());
            }
            push(writer, state, id, &entry)?;
        }
    }
    Ok(())
}

fn push(writer: &mut SegmentWriter, state: &mut ShardState, id: EntryId, entry: &Entry) -> Result<()> {
    let shard = state.shard();
    let applied = state.apply(id, entry.head(), &entry.head_bytes()).map_err(|error| Error::Entry {
        shard,
        id,
        reason: error.to_string(),
    })?;
    writer.push(id, applied.time, entry, &applied.batches).map_err(|source| Error::Segment { shard, source })
}
