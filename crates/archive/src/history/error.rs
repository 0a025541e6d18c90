//! Errors of history reads.

use duramen_state::ApplyError;
use duramen_types::{DecodeError, EntryId, Index, Offset, ShardId, StreamId};

use crate::segment::local_advice;
use crate::{ObjectKey, SegmentError};

/// The history is unreadable or inconsistent.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    #[error(transparent)]
    Archive(#[from] crate::Error),
    #[error(transparent)]
    Segment(#[from] SegmentError),
    #[error(
        "{object}: {cause}; {}",
        local_advice(.object).unwrap_or("an older snapshot and the segments after it give the same state")
    )]
    Snapshot { object: String, cause: DecodeError },
    #[error("{object} does not fit the rest of the history: {reason}; verify the archive")]
    Inconsistent { object: String, reason: String },
    #[error(
        "{object} holds entries that are not the continuation of the log before it: {cause}; verify the archive"
    )]
    Replay { object: String, cause: ApplyError },
    /// The batch outcomes recorded in the archive differ from those that replay produces.
    #[error("{object}: replaying entry {entry} gives its batches other outcomes than the archive has")]
    Diverged { object: String, entry: EntryId },
    #[error("shard {shard} is archived up to index {end}, {asked} is beyond it")]
    BeyondEnd { shard: ShardId, asked: Index, end: Index },
    /// Expected records are missing, because they have expired or are lost.
    #[error("stream {stream} has no offset {expected} in the archive, the next one is {found}")]
    Gap { stream: StreamId, expected: Offset, found: Offset },
    #[error("a batch of stream {stream} at offset {offset} can't be decoded: {reason}")]
    Batch { stream: StreamId, offset: Offset, reason: String },
    #[error("the read was interrupted by the end of the program")]
    Interrupted,
}

impl HistoryError {
    /// Returns the key of the missing object, if that is the cause of the error.
    pub fn missing(&self) -> Option<ObjectKey> {
        match self {
            Self::Archive(crate::Error::Missing(at))
            | Self::Segment(SegmentError::Store(crate::Error::Missing(at))) => ObjectKey::parse(&at.key),
            _ => None,
        }
    }

    /// Whether the same read may succeed later.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Archive(error) => error.is_retryable(),
            Self::Segment(error) => error.is_retryable(),
            Self::Snapshot { .. }
            | Self::Inconsistent { .. }
            | Self::Replay { .. }
            | Self::Diverged { .. }
            | Self::BeyondEnd { .. }
            | Self::Gap { .. }
            | Self::Batch { .. }
            | Self::Interrupted => false,
        }
    }

    /// Returns whether the history is corrupt, as opposed to unreachable.
    pub const fn is_damage(&self) -> bool {
        match self {
            Self::Archive(error) => error.is_damage(),
            Self::Segment(error) => error.is_damage(),
            Self::Snapshot { .. }
            | Self::Inconsistent { .. }
            | Self::Replay { .. }
            | Self::Diverged { .. }
            | Self::Gap { .. }
            | Self::Batch { .. } => true,
            Self::BeyondEnd { .. } | Self::Interrupted => false,
        }
    }
}
