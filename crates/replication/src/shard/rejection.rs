//! Why a replica rejects a peer's request.

use duramen_types::DecodeError;
use openraft::error::{Fatal, RaftError};

use super::NotProposed;
use super::raft::ShardRaft;
use crate::peers::Kind;

/// It travels as text, which the sender only logs.
#[derive(Debug, thiserror::Error)]
pub(super) enum Rejection {
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    #[error("{0:?} is not a request for a replica")]
    WrongKind(Kind),
    #[error("this replica's WAL tail was cut, and its peers have not ruled out a loss yet")]
    SuspectTail,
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
