//! The released methods of [`ArchiveTask`] for cold reads. The node itself calls [`super::cold::ColdReads`].

use std::ops::Range;
use std::sync::Arc;

use duramen_api::{Result, StreamRef};
use duramen_archive::BytesBefore;
use duramen_state::ShardState;
use duramen_types::{HybridTime, Index, Offset, Piece, ShardId, StreamId};

use super::{ArchiveTask, ColdReader, ReadPurpose};

impl ArchiveTask {
    /// The shard's state at `time`. `None` if the archive doesn't reach beyond that time, so that the local Raft log must be replayed.
    pub async fn state_as_of(&self, shard: ShardId, time: HybridTime) -> Result<Option<Arc<ShardState>>> {
        self.cold.replay(shard, time..=time, &|_, _| {}).await
    }

    /// The shard's state before the entry at `end`, which is archived.
    pub async fn state_before(&self, shard: ShardId, end: Index) -> Result<ShardState> {
        self.cold.state_before(shard, end).await
    }

    /// The state at the end of the shard's archived history, where a replay of the local log begins.
    pub async fn boundary(&self, shard: ShardId) -> Result<Arc<ShardState>> {
        self.cold.boundary(shard).await
    }

    /// The first archived offset in `from..end` whose record has a timestamp of at least `timestamp` (milliseconds).
    pub async fn find_timestamp(
        &self,
        shard: ShardId,
        stream: StreamId,
        from: Offset,
        end: Offset,
        timestamp: i64,
    ) -> Result<Option<Offset>> {
        self.cold.find_timestamp(shard, whole(stream), from, end, timestamp).await
    }

    /// The base of the stream's first archived batch in `range` that was appended later than `time`.
    pub async fn first_later(
        &self,
        shard: ShardId,
        stream: StreamId,
        range: Range<Offset>,
        time: HybridTime,
    ) -> Result<Option<Offset>> {
        self.cold.first_later(shard, whole(stream), range, time).await
    }

    /// The stream's first archived batch at or after `begin` that is preceded by at least `bytes` bytes. Searches forward from `known` if
    /// that is given, and otherwise backward from `behind`. Returns `behind` if there is no such batch.
    pub async fn first_within(
        &self,
        shard: ShardId,
        stream: StreamId,
        begin: Offset,
        known: Option<BytesBefore>,
        behind: BytesBefore,
        bytes: u64,
    ) -> Result<BytesBefore> {
        self.cold.first_within(shard, whole(stream), begin, known, behind, bytes).await
    }

    /// A reader of one stream's archived batches from `from` to before `end`.
    pub async fn reader(
        &self,
        shard: ShardId,
        name: &StreamRef,
        stream: StreamId,
        from: Offset,
        end: Offset,
    ) -> Result<ColdReader> {
        self.cold.open_reader(shard, name, whole(stream), from..end, ReadPurpose::Ordinary).await
    }
}

const fn whole(stream: StreamId) -> Piece {
    Piece::new(stream, Offset::ZERO..Offset::MAX)
}
