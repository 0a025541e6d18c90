//! Log entries from the archive, in place of local ones that are corrupt.

use std::ops::Range;

use bytes::Bytes;
use duramen_archive::{Blocking, BranchView, History, HistoryError, HistoryOptions, SegmentCache, Store};
use duramen_types::{BranchName, EntryId, Index, ShardId};
use duramen_wal::Wal;
use tokio::sync::OnceCell;

/// Memory for the blocks of archived segments. Corruption is rare and is read through once, so little is needed.
const CACHE_BYTES: usize = 8 << 20;

/// Why the archive can't stand in for an entry.
#[derive(Debug, thiserror::Error)]
pub enum FallbackError {
    #[error("it is not archived")]
    NotArchived,
    #[error("the archive cannot be read: {0}")]
    Archive(#[from] HistoryError),
}

/// A reader of the node's branch that needs no running archiver, so that it also works during startup.
#[derive(Debug)]
pub struct ArchivedEntries {
    store: Store,
    branch: BranchName,
    blocking: Blocking,
    opened: OnceCell<(BranchView, History)>,
}

impl ArchivedEntries {
    /// Sends no request before the first read.
    pub fn new(store: Store, branch: BranchName, blocking: Blocking) -> Self {
        Self { store, branch, blocking, opened: OnceCell::new() }
    }

    /// The first entries of `range`, at least one and about `max_bytes` at most. Each has the id that `wal` has at its index.
    pub(super) async fn read(
        &self,
        wal: &Wal,
        shard: ShardId,
        range: Range<Index>,
        max_bytes: u64,
    ) -> Result<Vec<(EntryId, Bytes)>, FallbackError> {
        let (view, history) = self.opened.get_or_try_init(|| self.open()).await?;
        let log = view.log(shard).await.map_err(HistoryError::from)?;
        if log.tip().end <= range.start {
            log.refresh().await.map_err(HistoryError::from)?;
        }
        let view = view.shard(shard).await.map_err(HistoryError::from)?;
        let range = range.start..range.end.min(view.tip().end);
        let mut found = Vec::new();
        let mut bytes = 0;
        if !range.is_empty() {
            let mut entries = history.entries(&view, range);
            while bytes < max_bytes
                && let Some((id, _, entry)) = entries.next().await?
                && wal.term_of(shard, id.index) == Some(id.term)
            {
                bytes += entry.payload().len() as u64;
                found.push((id, entry.payload().clone()));
            }
        }
        if found.is_empty() { Err(FallbackError::NotArchived) } else { Ok(found) }
    }

    async fn open(&self) -> Result<(BranchView, History), HistoryError> {
        let view = BranchView::open(&self.store, &self.branch).await?;
        let options = HistoryOptions { blocking: self.blocking, ..HistoryOptions::default() };
        let history = History::new(
            self.store.clone(),
            view.identity().archive,
            SegmentCache::new(CACHE_BYTES),
            options,
        );
        Ok((view, history))
    }
}
