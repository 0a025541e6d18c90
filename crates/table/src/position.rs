//! A table's position in one partition, and the rules that detect a restore.

use duramen_client::StreamInfo;
use duramen_types::{HybridTime, Offset};
use serde::{Deserialize, Serialize};

/// Identifies the records of one partition that a table's rows are made of: the offsets `trimmed..next`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    pub partition: u32,
    pub trimmed: Offset,
    pub next: Offset,
    /// The rows include every record that was committed before about this time. It is zero until something is known.
    pub current_at: HybridTime,
    pub(crate) stream_id: u64,
    /// A restored cluster reuses stream ids, but no creation times.
    pub(crate) created: HybridTime,
    /// The log time of the record before `next`. Two histories that share this record share all earlier records too.
    pub(crate) last_time: HybridTime,
}

/// The evidence that a table's rows no longer match the stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StaleReason {
    #[error("the cluster does not have the stream, or one of its partitions")]
    Deleted,
    #[error("the stream was restored or created again, or belongs to another cluster")]
    Replaced,
    #[error("a restore has discarded records that the table had applied")]
    RolledBack,
    #[error("a restore has brought back trimmed records")]
    Untrimmed,
    #[error(
        "its position is in records that were compacted or restored since, so it may have missed deletions"
    )]
    Compacted,
}

impl Position {
    pub(crate) const fn at_start(partition: u32, stream: &StreamInfo) -> Self {
        Self {
            partition,
            trimmed: stream.first_readable,
            next: stream.first_readable,
            current_at: HybridTime::ZERO,
            stream_id: stream.id.get(),
            created: stream.created,
            last_time: HybridTime::ZERO,
        }
    }

    /// The offset of the last applied record, unless it has been trimmed. Then the partition has no rows, so none can be wrong.
    pub(crate) fn last_offset(&self) -> Option<Offset> {
        (self.next > self.trimmed).then(|| Offset::new(self.next.get() - 1))
    }

    pub(crate) fn check_same_stream(&self, other: &Self) -> Result<(), StaleReason> {
        let is_same = (self.stream_id, self.created) == (other.stream_id, other.created);
        is_same.then_some(()).ok_or(StaleReason::Replaced)
    }

    /// Adopts the stream's bounds, which must have been requested after this position was known. Without a restore, they only grow.
    pub(crate) fn observe_bounds(&mut self, first_readable: Offset, tail: Offset) -> Result<(), StaleReason> {
        if tail < self.next {
            return Err(StaleReason::RolledBack);
        }
        if first_readable < self.trimmed {
            return Err(StaleReason::Untrimmed);
        }
        self.trimmed = first_readable;
        self.next = self.next.max(first_readable);
        Ok(())
    }

    /// Fails if a cluster restore may have discarded a commit that the table has applied. A restore may keep the records of a transaction
    /// and discard its commit, which no log time shows.
    pub(crate) fn check_commits_survive(&self, restored_at: Option<HybridTime>) -> Result<(), StaleReason> {
        // Until a build has caught up, it only knows the times of its records.
        let was_current_before = self.last_time < self.current_at && Some(self.current_at) < restored_at;
        if was_current_before { Err(StaleReason::RolledBack) } else { Ok(()) }
    }

    /// Combines two positions in the same history.
    pub(crate) fn merged(self, other: Self) -> Self {
        Self {
            trimmed: self.trimmed.max(other.trimmed),
            current_at: self.current_at.max(other.current_at),
            ..if other.next > self.next { other } else { self }
        }
    }
}
