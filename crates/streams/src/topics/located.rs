//! A partition that was found, and what its leader epochs say about a client's position.

use std::sync::Arc;

use duramen_replication::shard::Shard;
use duramen_shards::cluster::StateRef;
use duramen_state::{EpochHistory, Layout};
use duramen_types::{Offset, StreamId};

use super::{ErrorCode, KafkaResult};

/// A partition at the moment when it was found.
#[derive(Debug, Clone)]
pub struct Located {
    /// The local replica. It may be dormant, unless this node was found to serve the partition.
    pub shard: Arc<Shard>,
    /// The state in which the partition was found.
    pub state: StateRef,
    /// Zero for an empty partition that has no stream.
    pub id: StreamId,
    pub first: Offset,
    pub tail: Offset,
    /// The last stable offset.
    pub stable: Offset,
    pub appended_bytes: u64,
    pub epochs: EpochHistory,
    /// The compacted view.
    pub layout: Layout,
}

impl Located {
    /// The partition's tail now, or `None` if its stream was deleted or replaced since it was found.
    pub fn current_tail(&self) -> Option<Offset> {
        if self.id == StreamId::ZERO {
            return Some(self.tail);
        }
        Some(self.state.get().stream(self.id)?.next)
    }

    /// Whether the tail and the last stable offset are still those that were found.
    pub fn is_unchanged(&self) -> bool {
        let state = self.state.get();
        let ends = state.stream(self.id).map(|stream| (stream.next, state.stable_offset(self.id, stream)));
        self.id == StreamId::ZERO || ends == Some((self.tail, self.stable))
    }

    /// The latest epoch that is not after a client's `epoch`, and the offset up to which that client's records are the partition's.
    pub fn end_of_epoch(&self, epoch: i32) -> (i32, Offset) {
        let (known, end) = self.epochs.end_of(epoch, self.tail);
        (known, if self.is_discarded(epoch) { end.min(self.first) } else { end })
    }

    /// A discarded epoch may have begun at any offset, for example with a new topic of the same name.
    fn is_discarded(&self, epoch: i32) -> bool {
        self.epochs.end_of(epoch, self.tail).0 != epoch
            && epoch < self.epochs.current()
            && !self.state.get().has_begun_epoch(self.id, epoch)
    }

    /// The end of the epoch, as if restarts began none.
    pub fn end_of_epoch_across_restarts(&self, epoch: i32) -> Offset {
        if self.is_discarded(epoch) {
            return self.end_of_epoch(epoch).1;
        }
        let state = self.state.get();
        let mut later = self.epochs.after(epoch);
        later
            .find(|(later, _)| !state.kafka().epochs.is_restart(*later))
            .map_or(self.tail, |(_, start)| start)
    }

    /// Like [`Self::end_of_epoch`], but never before the first offset that a restore has brought back. A client that went back further
    /// would be out of range, and `auto.offset.reset=latest` would then skip all records. A later trim must still be reported that way.
    pub fn restored_end_of_epoch(&self, epoch: i32) -> (i32, Offset) {
        // The client comes from a later history, which may differ from any offset on. Kafka's -1 would make librdkafka keep its position.
        if epoch > self.epochs.current() {
            return (self.epochs.current(), self.first);
        }
        let (known, end) = self.end_of_epoch(epoch);
        if end >= self.first {
            return (known, end);
        }
        let first_restored = self.state.get().lineage().first_restored(self.id).unwrap_or(self.first);
        (known, end.max(first_restored))
    }

    /// Fails if the shard has left this node during the request, so that its replica may lack the records.
    pub fn in_replica(self) -> KafkaResult<Self> {
        match self.state {
            StateRef::Replica(_) => Ok(self),
            StateRef::Excerpt(_) => Err(ErrorCode::NotLeaderOrFollower.into()),
        }
    }

    /// Rejects a client that assumes another leader epoch, which makes it check its position. Below 1, it assumes none.
    pub fn in_epoch(self, assumed: i32) -> KafkaResult<Self> {
        match self.epochs.current() {
            current if assumed < 1 || assumed == current => Ok(self),
            current if assumed < current => Err(ErrorCode::FencedLeaderEpoch.into()),
            _ => Err(ErrorCode::UnknownLeaderEpoch.into()),
        }
    }
}
