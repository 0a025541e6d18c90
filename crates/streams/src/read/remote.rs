//! Reads from a shard that this node lacks.
//!
//! The reading node keeps the position, the limits and the layout, and asks for stored batches by stream id and offset. Those are the same on
//! every replica, so a read continues on any of them, and always with the same stream and image.

mod batches;
mod offsets;
mod tails;

use std::sync::Arc;

use duramen_api::{Code, Error, Result};
use duramen_replication::shard::Shard;
use duramen_shards::router::{Handlers, WireEntryId};
use duramen_types::EntryId;

pub(super) use self::batches::{PausedReads, RemoteBatches, Wanted};
pub(super) use self::offsets::{Target, find_offset};
pub(super) use self::tails::{RemoteTail, RemoteTails};
use super::Reads;

pub(super) fn register_calls(reads: &Arc<Reads>, handlers: &Handlers) {
    handlers.register(reads, batches::serve);
    handlers.register(reads, offsets::serve);
    handlers.register(reads, tails::serve);
}

/// Makes sure that the replica has the last entry that the caller has seen, or else everything that is committed. A lagging replica would
/// take new records for missing ones, and another history may have given their stream's id to other records.
async fn catch_up(reads: &Reads, shard: &Shard, seen: Option<WireEntryId>) -> Result<()> {
    let seen = seen.map(EntryId::from);
    if seen.is_none_or(|seen| shard.view.progress().end <= seen.index) {
        reads.cluster.read_barrier(shard).await?;
    }
    if seen.is_some_and(|seen| shard.local_state().term_at(seen.index) != Some(seen.term)) {
        let message = format!("shard {} has lost entries since the read began; start it again", shard.id);
        return Err(Error::new(Code::Unavailable, message));
    }
    Ok(())
}

/// Read it after the bounds that it describes, so that it is at least as new.
fn last_applied(shard: &Shard) -> Option<WireEntryId> {
    shard.local_state().applied().map(Into::into)
}
