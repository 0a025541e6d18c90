//! Errors of archiving a shard.

use duramen_types::{BranchName, EntryId, Index, ShardId};

/// The reason why archiving a shard failed. Everything that was committed before stays committed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("shard {shard}: {source}")]
    Archive { shard: ShardId, source: duramen_archive::Error },
    #[error("shard {shard}: {source}")]
    History { shard: ShardId, source: duramen_archive::HistoryError },
    #[error("shard {shard}: {source}")]
    Log { shard: ShardId, source: duramen_wal::Error },
    /// The WAL holds bytes that are not an entry, or entries that do not continue the archived history.
    #[error("shard {shard}: entry {id} can't be archived: {reason}; run `duramen-restore repair`")]
    Entry { shard: ShardId, id: EntryId, reason: String },
    #[error(
        "shard {shard}: index {index} is the next one to archive, but is missing from the WAL; run `duramen-restore repair`"
    )]
    NotInLog { shard: ShardId, index: Index },
    /// The archived history comes from a different WAL: a competing writer archives the branch under this node's identity.
    #[error(
        "shard {shard}: another node archives branch {branch} under this node's identity: the archive has index {index}, but the local \
         WAL {found}. Either a copy of this data directory is in use, or this directory was restored from an old copy. Stop one of the \
         two nodes. To continue from the archive, run `duramen-restore hydrate` into an empty directory; records that only this node \
         accepted remain in its current directory"
    )]
    Rival { shard: ShardId, branch: BranchName, index: Index, found: String },
    #[error("shard {shard}: {source}")]
    Segment { shard: ShardId, source: duramen_archive::WriteError },
    #[error("shard {shard}: the archiving task was cancelled: {reason}")]
    Cancelled { shard: ShardId, reason: String },
}

pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    /// Returns whether the same call may succeed later without operator action.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Archive { source, .. } => source.is_retryable(),
            Self::History { source, .. } => source.is_retryable(),
            Self::Cancelled { .. } => true,
            Self::Log { .. }
            | Self::Entry { .. }
            | Self::NotInLog { .. }
            | Self::Rival { .. }
            | Self::Segment { .. } => false,
        }
    }
}
