//! Reads a shard's entries from the WAL, and from the archive if the WAL's copy is corrupt.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use duramen_archive::Blocking;
use duramen_types::{EntryId, Index, ShardId};
use duramen_wal::Wal;

use super::archived_entries::{ArchivedEntries, FallbackError};

/// Bytes of entries that one read returns at most; it always returns at least one entry.
pub(super) const READ_BYTES: u64 = 4 << 20;

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// Neither the WAL nor the archive has a usable copy.
    #[error("entry {index} of shard {shard} is unreadable ({}), and {fallback}", describe_corruption(local))]
    Corrupt { shard: ShardId, index: Index, local: duramen_wal::Error, fallback: Box<FallbackError> },
    #[error(transparent)]
    Wal(duramen_wal::Error),
    #[error("the read was interrupted: {0}")]
    Interrupted(#[from] tokio::task::JoinError),
}

impl ReadError {
    /// Whether the archive may yet provide the entry, once its store is reachable.
    pub(super) fn is_transient(&self) -> bool {
        let Self::Corrupt { fallback, .. } = self else { return false };
        matches!(&**fallback, FallbackError::Archive(error) if error.is_retryable())
    }
}

/// Whether the WAL failed because its files are corrupt, incomplete or unreadable.
pub const fn is_corruption(error: &duramen_wal::Error) -> bool {
    match error {
        duramen_wal::Error::Corrupt { .. } | duramen_wal::Error::Incomplete { .. } => true,
        duramen_wal::Error::Io { action, .. } => matches!(action.as_bytes(), b"read"),
        _ => false,
    }
}

/// What is wrong with the WAL, without the advice for a single node that its errors include.
pub fn describe_corruption(error: &duramen_wal::Error) -> String {
    match error {
        duramen_wal::Error::Corrupt { file, offset, reason } => {
            format!("{} is corrupt at byte {offset}: {reason}", file.display())
        }
        duramen_wal::Error::Incomplete { dir, reason } => {
            format!("{} is incomplete: {reason}", dir.display())
        }
        duramen_wal::Error::Io { source, .. } => format!("{error}: {source}"),
        _ => error.to_string(),
    }
}

#[derive(Debug, Clone)]
pub struct EntryReader {
    pub shard: ShardId,
    pub wal: Wal,
    pub blocking: Blocking,
    pub archive: Option<Arc<ArchivedEntries>>,
}

impl EntryReader {
    /// The first entries of `range`; none only if the log has none of them. Files are read on a thread that may block.
    pub(super) async fn read(&self, range: Range<Index>) -> Result<Vec<(EntryId, Bytes)>, ReadError> {
        let in_memory = self.wal.entries_in_memory(self.shard, range.clone(), READ_BYTES);
        if let Some(entries) = in_memory.map_err(ReadError::Wal)? {
            return Ok(entries);
        }
        let reader = self.clone();
        let wanted = range.clone();
        let local = match self.blocking.run(move || reader.read_intact_prefix(wanted)).await? {
            Err(error) if is_corruption(&error) => error,
            read => return read.map_err(ReadError::Wal),
        };
        let index = range.start;
        let archived = match &self.archive {
            Some(archive) => archive.read(&self.wal, self.shard, range, READ_BYTES).await,
            None => Err(FallbackError::NotArchived),
        };
        archived.map_err(|fallback| ReadError::Corrupt {
            shard: self.shard,
            index,
            local,
            fallback: Box::new(fallback),
        })
    }

    /// Reads the first entries of `range`, and stops before any corrupt one. Fails only if the first entry of `range` is unreadable.
    fn read_intact_prefix(
        &self,
        mut range: Range<Index>,
    ) -> Result<Vec<(EntryId, Bytes)>, duramen_wal::Error> {
        range.end = range.end.min(self.wal.log_state(self.shard).end);
        loop {
            let count = range.end.since(range.start);
            match self.wal.entries(self.shard, range.clone(), READ_BYTES) {
                Err(error) if count > 1 && is_corruption(&error) => range.end = range.start.plus(count / 2),
                read => return read,
            }
        }
    }
}
