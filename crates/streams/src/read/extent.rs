//! The offsets that a read may see, which change while it is open.

use std::sync::Arc;

use duramen_api::{Code, Error, Result, StreamRef};
use duramen_replication::shard::{NotProposed, Shard};
use duramen_shards::errors::{not_proposed, restoring};
use duramen_shards::positions;
use duramen_shards::shard_map::ShardRef;
use duramen_state::{Layout, ShardState};
use duramen_types::{Offset, StreamId};
use tokio::sync::Notify;

use super::remote::RemoteTail;

/// What a read may see: the live stream, or the stream at a point in time.
#[derive(Debug, Clone)]
pub(super) enum Scope {
    Live(Arc<Shard>, Arc<Notify>),
    RemoteLive(Arc<RemoteTail>),
    Past { first: Offset, tail: Offset },
}

/// What a read may see of its stream.
#[derive(Debug, Clone)]
pub struct Extent {
    pub(super) shard: ShardRef,
    pub(super) name: StreamRef,
    pub(super) stream: StreamId,
    pub(super) scope: Scope,
    /// Clients read until they reach the tail, so it is never reported below the offset at which they have started.
    pub(super) start: Offset,
}

impl Extent {
    pub(super) fn live(shard: &Arc<Shard>, name: StreamRef, stream: StreamId) -> Self {
        let scope = Scope::Live(Arc::clone(shard), shard.view.follow(stream));
        Self::new(shard.into(), name, stream, scope)
    }

    pub(super) const fn new(shard: ShardRef, name: StreamRef, stream: StreamId, scope: Scope) -> Self {
        Self { shard, name, stream, scope, start: Offset::ZERO }
    }

    /// The layout in the local replica. Its aborted ranges are complete within the [bounds](Self::bounds) of any earlier moment.
    pub(super) fn live_layout(&self) -> Result<Layout> {
        let state = self.replica().local_state();
        state.stream(self.stream).ok_or_else(|| self.gone(&state))?;
        Ok(state.layout(self.stream))
    }

    /// The local replica, for the parts of a read that never run for a remote shard.
    pub(super) fn replica(&self) -> &Arc<Shard> {
        match &self.shard {
            ShardRef::Local(shard) => shard,
            ShardRef::Remote(_) => unreachable!("a remote read uses neither the hot index nor the WAL"),
        }
    }

    /// The signal that is notified when the bounds may have changed.
    pub(super) fn changes(&self) -> Option<Arc<Notify>> {
        match &self.scope {
            Scope::Live(_, changes) => Some(Arc::clone(changes)),
            Scope::RemoteLive(tail) => Some(Arc::clone(&tail.changes)),
            Scope::Past { .. } => None,
        }
    }

    /// Why this node would not learn of new records.
    pub(super) fn outage(&self) -> Option<Error> {
        match &self.scope {
            Scope::Live(shard, _) => {
                shard.is_cut_off().then(|| not_proposed(&self.name, &NotProposed::NoLeader(shard.id)))
            }
            Scope::RemoteLive(tail) => tail.outage(),
            Scope::Past { .. } => None,
        }
    }

    /// The stream's first readable offset and its tail, as far as the read may see. An open transaction holds that tail back.
    pub fn bounds(&self) -> Result<(Offset, Offset)> {
        match &self.scope {
            Scope::Past { first, tail } => Ok((*first, *tail)),
            Scope::RemoteLive(tail) => tail.bounds().map(|(first, stable)| (first, stable.max(self.start))),
            Scope::Live(shard, _) => {
                let state = shard.local_state();
                let stream = state.stream(self.stream).ok_or_else(|| self.gone(&state))?;
                Ok((stream.trimmed, state.stable_offset(self.stream, stream).max(self.start)))
            }
        }
    }

    pub const fn stream_id(&self) -> StreamId {
        self.stream
    }

    /// The error for a stream that was deleted or replaced during the read. It is retryable after an untrim or a revert, and the
    /// resumed read then checks its own position.
    fn gone(&self, state: &ShardState) -> Error {
        if let Some(successor) = state.restores().successor(self.stream) {
            let kept_end = state.lineage().kept_end(self.stream, successor).unwrap_or(Offset::MAX);
            return positions::check(state, &self.name, self.stream, successor, kept_end)
                .err()
                .unwrap_or_else(|| restoring(&self.name));
        }
        Error::new(
            Code::UnknownStream,
            format!(
                "stream {} was deleted; to read its records, set `as_of` to a time before the deletion",
                self.name
            ),
        )
    }
}
