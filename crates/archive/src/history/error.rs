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
        local_advice(.object).unwrap_or("the same state can be rebuilt from an older snapshot and the segments after it")
    )]
    Snapshot { object: String, cause: DecodeError },
    #[error(
        "{object} is inconsistent with the rest of the history: {reason}; run `duramen-restore verify --full`"
    )]
    Inconsistent { object: String, reason: String },
    #[error(
        "the entries in {object} don't continue the preceding history: {cause}; run `duramen-restore verify --full`"
    )]
    Replay { object: String, cause: ApplyError },
    /// The batch outcomes recorded in the archive differ from those that replay produces.
    #[error("{object}: replaying entry {entry} gives different batch outcomes from the archived ones")]
    Diverged { object: String, entry: EntryId },
    #[error("index {asked} is not archived: shard {shard} is archived only up to index {end}")]
    BeyondEnd { shard: ShardId, asked: Index, end: Index },
    /// Expected records are missing, because they have expired or are lost.
    #[error(
        "offset {expected} of stream {stream} is missing from the archive; the next archived offset is {found}"
    )]
    Gap { stream: StreamId, expected: Offset, found: Offset },
    #[error("a batch of stream {stream} at offset {offset} can't be decoded: {reason}")]
    Batch { stream: StreamId, offset: Offset, reason: String },
    #[error("the read was interrupted because the process is exiting")]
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

    /// The key or path of the object that is missing, corrupt or incomplete.
    pub fn object(&self) -> Option<&str> {
        match self {
            Self::Archive(error) => error.object(),
            Self::Segment(error) => error.object(),
            Self::Snapshot { object, .. }
            | Self::Inconsistent { object, .. }
            | Self::Replay { object, .. }
            | Self::Diverged { object, .. } => Some(object),
            _ => None,
        }
    }

    /// Whether the read needs a batch that thinning has dropped.
    pub const fn is_dropped(&self) -> bool {
        matches!(self, Self::Segment(SegmentError::Dropped { .. }))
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
