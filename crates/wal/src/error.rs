//! The WAL's error type.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use duramen_types::{DecodeError, EntryId, Index, ShardId};

/// A WAL failure, with its location and the remedy.
///
/// Cheap to clone, because one failure is reported to every pending append.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// A file operation failed.
    #[error("cannot {action} {path}")]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: Arc<io::Error>,
    },
    /// Bytes that were once acknowledged can't be read back as they were written.
    #[error(
        "{file} is corrupt at byte {offset}: {reason}; nothing was changed. On a single node, stop the \
         node and run `duramen-restore repair --data DIR`. A cluster member is rebuilt from its peers"
    )]
    Corrupt { file: PathBuf, offset: u64, reason: String },
    /// Files or entries that the WAL needs are missing.
    #[error(
        "the WAL in {dir} is incomplete: {reason}; nothing was changed. On a single node, run \
         `duramen-restore repair --data DIR`. A cluster member is rebuilt from its peers"
    )]
    Incomplete { dir: PathBuf, reason: String },
    /// A file was written by a newer release, or belongs to another node.
    #[error("cannot use {file}: {reason}")]
    Foreign { file: PathBuf, reason: String },
    /// A new entry would eat into the disk's reserve; nothing was queued.
    #[error(
        "the disk with {dir} is full: {available} bytes are free, and an append needs space for a whole \
         batch on top of the reserve of {reserve} bytes. Appends resume automatically once space is freed"
    )]
    DiskFull { dir: PathBuf, available: u64, reserve: u64 },
    /// An earlier failure stopped the WAL permanently. The state on disk is unknown until the process restarts.
    #[error("the WAL stopped after a failure; restart the process to recover")]
    Stopped {
        #[source]
        cause: Arc<Error>,
    },
    /// The WAL was shut down.
    #[error("the WAL is shut down")]
    Closed,
    /// An entry doesn't follow the last one of its shard; nothing was queued.
    #[error("shard {shard}: entry {found} is out of order (expected index {expected})")]
    OutOfOrder { shard: ShardId, expected: Index, found: EntryId },
    /// A record refers to an entry that is not in the shard's log; nothing was queued.
    #[error("shard {shard}: entry {id} is not in the WAL")]
    UnknownEntry { shard: ShardId, id: EntryId },
    /// The requested entries were purged.
    #[error("shard {shard}: index {asked} was purged from the WAL, which now starts at index {first}")]
    Purged { shard: ShardId, asked: Index, first: Index },
    /// A record exceeds the size limit; nothing was queued.
    #[error("a WAL record of {size} bytes exceeds the limit of {limit}")]
    TooLarge { size: u64, limit: u64 },
    /// An option has an invalid value.
    #[error("invalid WAL option {option}: {reason}")]
    Options { option: &'static str, reason: String },
}

impl Error {
    pub(crate) fn io(action: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io { action, path: path.to_owned(), source: Arc::new(source) }
    }

    pub(crate) fn corrupt(file: &Path, offset: u64, reason: impl ToString) -> Self {
        Self::Corrupt { file: file.to_owned(), offset, reason: reason.to_string() }
    }

    /// Converts a decode error: a newer format version becomes `Foreign`, and anything else becomes `Corrupt`.
    pub(crate) fn undecodable(file: &Path, offset: u64, cause: &DecodeError) -> Self {
        match cause {
            DecodeError::Version { .. } => Self::Foreign { file: file.to_owned(), reason: cause.to_string() },
            _ => Self::corrupt(file, offset, cause),
        }
    }

    /// Whether the same call can succeed later without operator action.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::DiskFull { .. } => true,
            Self::Io { .. }
            | Self::Corrupt { .. }
            | Self::Incomplete { .. }
            | Self::Foreign { .. }
            | Self::Stopped { .. }
            | Self::Closed
            | Self::OutOfOrder { .. }
            | Self::UnknownEntry { .. }
            | Self::Purged { .. }
            | Self::TooLarge { .. }
            | Self::Options { .. } => false,
        }
    }

    /// Whether the records of the failed call may still be in the WAL after a restart.
    pub fn may_have_had_effect(&self) -> bool {
        match self {
            Self::Io { .. } | Self::Stopped { .. } => true,
            Self::Corrupt { .. }
            | Self::Incomplete { .. }
            | Self::Foreign { .. }
            | Self::DiskFull { .. }
            | Self::Closed
            | Self::OutOfOrder { .. }
            | Self::UnknownEntry { .. }
            | Self::Purged { .. }
            | Self::TooLarge { .. }
            | Self::Options { .. } => false,
        }
    }

    /// Whether the call failed because the disk is full, and had no effect.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::DiskFull { .. }) || self.is_no_space()
    }

    /// Whether a file operation failed for lack of disk space and can safely be retried.
    pub(crate) fn is_no_space(&self) -> bool {
        match self {
            // An fsync that fails for lack of space is still a failed fsync: the state on disk is unknown.
            Self::Io { action, source, .. } => {
                let full =
                    [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded].contains(&source.kind());
                full && !action.starts_with("fsync")
            }
            _ => false,
        }
    }
}
