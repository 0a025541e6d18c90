//! Why a replica rejects a peer's request.

use duramen_types::{DecodeError, EntryId, ShardId};
use openraft::error::{Fatal, RaftError};

use super::NotProposed;
use super::raft::ShardRaft;

/// Why a replica rejects a peer's request. The reason is sent as text, which the peer only logs.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Rejection {
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    #[error(
        "this replica's WAL tail was truncated, and its peers have not yet confirmed that no entries were lost"
    )]
    SuspectTail,
    /// The state for `InstallSnapshot` can't be loaded from the archive.
    #[error(transparent)]
    NoState(Box<dyn std::error::Error + Send + Sync>),
    #[error("shard {shard}: the archive and the leader's Raft log have different entries before {last}")]
    OtherArchivedEntry { shard: ShardId, last: EntryId },
    #[error("its disk is full: the shard's state needs {needed} bytes, and {available} are free")]
    #[doc(hidden)]
    NoSpace { needed: u64, available: u64 },
    /// The request made this node fence itself, with this message.
    #[error("{0}")]
    Fenced(String),
    #[error(transparent)]
    NotProposed(#[from] NotProposed),
    #[error(transparent)]
    Wal(#[from] duramen_wal::Error),
    #[error(transparent)]
    Raft(#[from] RaftError<ShardRaft>),
    #[error(transparent)]
    Stopped(#[from] Fatal<ShardRaft>),
}
