//! Looks up rows by index, time or stream, and iterates over them in order: in the base up to its end, and then in the manifests.

use std::fmt;
use std::sync::Arc;

use duramen_types::{BranchName, HybridTime, Index, StreamId};
use futures::future::BoxFuture;

use super::base::Base;
use super::filter::StreamQuery;
use super::format::PageRef;
use super::log::ManifestLog;
use super::row::{SegmentRow, SnapshotRow};
use super::state::{HistoryPoint, LogState};
use super::table::Table;
use crate::{BaseRef, Error, ObjectKey, Result};

type RowLookup<'a> = BoxFuture<'a, Result<Option<Arc<SegmentRow>>>>;

/// An immutable view of a manifest log at one moment. Cheap to clone.
#[derive(Clone)]
pub struct Rows {
    log: ManifestLog,
    state: Arc<LogState>,
    base: Option<Arc<Base>>,
}

impl Rows {
    pub(super) fn new(log: ManifestLog, state: Arc<LogState>) -> Self {
        Self { log, base: state.base.clone(), state }
    }

    pub(super) fn with_base(&self, base: Option<Arc<Base>>) -> Self {
        Self { base, ..self.clone() }
    }

    pub const fn log(&self) -> &ManifestLog {
        &self.log
    }

    /// The base that has the older rows, if the archive is merged.
    pub fn base(&self) -> Option<&BaseRef> {
        self.base.as_ref().map(|base| &base.reference)
    }

    fn manifests(&self) -> Table<'_> {
        Table { log: &self.log, state: &self.state, after: self.base() }
    }

    /// Returns the branch that wrote these rows.
    pub fn branch(&self) -> &BranchName {
        self.log.branch()
    }

    /// Where the branch begins.
    pub fn start(&self) -> HistoryPoint {
        self.log.start()
    }

    /// Where the archived history ends.
    pub fn tip(&self) -> HistoryPoint {
        self.state.tip
    }

    /// Returns the error that makes the history after [`Rows::tip`] unreadable; `None` if the whole history is readable.
    pub fn obstacle(&self) -> Option<&Error> {
        self.state.obstacle.as_ref()
    }

    /// How many segments the manifests have committed, regardless of merging.
    pub fn count(&self) -> u64 {
        let paged = self.state.pages.iter().fold(0_u64, |sum, page| sum.saturating_add(page.rows));
        paged.saturating_add(u64::try_from(self.state.tail.len()).unwrap_or(u64::MAX))
    }

    /// The size of those segments together, in bytes.
    pub fn bytes(&self) -> u64 {
        let paged = self.state.pages.iter().fold(0_u64, |sum, page| sum.saturating_add(page.segment_bytes));
        self.state.tail.iter().fold(paged, |sum, row| sum.saturating_add(row.bytes))
    }

    /// The row whose segment holds `index`, or `None` outside of `start..end`.
    pub async fn containing(&self, index: Index) -> Result<Option<Arc<SegmentRow>>> {
        let row = self.cursor(index, None).next().await?;
        Ok(row.filter(|row| row.first <= index))
    }

    /// Returns the first row that may hold an entry later than `time`. All earlier rows end at or before `time`.
    pub async fn first_after(&self, time: HybridTime) -> Result<Option<Arc<SegmentRow>>> {
        match self.base.as_deref().filter(|base| base.reference.tip.time > time) {
            Some(base) => self.first_in_base_after(base, time).await,
            None => self.manifests().first_after(time).await,
        }
    }

    fn first_in_base_after<'a>(&'a self, base: &'a Base, time: HybridTime) -> RowLookup<'a> {
        Box::pin(async move {
            let found = async { base.table(&self.log).await?.first_after(time).await };
            let earlier = match found.await {
                Ok(Some(row)) => match base.stand_in(self, &row).await? {
                    Some(earlier) => earlier,
                    None => return Ok(Some(row)),
                },
                Ok(None) => return Ok(None),
                Err(error) => base.fall_back(self, error).await?,
            };
            earlier.first_after(time).await
        })
    }

    async fn row_from(&self, position: Index, query: Option<StreamQuery>) -> Result<Option<Arc<SegmentRow>>> {
        match self.base.as_deref().filter(|base| position < base.reference.tip.end) {
            Some(base) => self.row_from_base(base, position, query).await,
            None => self.manifests().row_from(position, query).await,
        }
    }

    fn row_from_base<'a>(
        &'a self,
        base: &'a Base,
        mut position: Index,
        query: Option<StreamQuery>,
    ) -> RowLookup<'a> {
        Box::pin(async move {
            loop {
                let found = async { base.table(&self.log).await?.row_from(position, query).await };
                let row = match found.await {
                    Ok(Some(row)) => row,
                    Ok(None) => return self.manifests().row_from(base.reference.tip.end, query).await,
                    Err(error) => return base.fall_back(self, error).await?.row_from(position, query).await,
                };
                let Some(earlier) = base.stand_in(self, &row).await? else { return Ok(Some(row)) };
                match earlier.row_from(position.max(row.first), query).await? {
                    Some(input) if input.first < row.end => return Ok(Some(input)),
                    _ => position = row.end,
                }
            }
        })
    }

    /// Returns a cursor that starts at the row containing `from`. With `stream`, it yields only rows that may hold that stream's records.
    pub fn cursor(&self, from: Index, stream: Option<StreamId>) -> RowCursor {
        RowCursor { rows: self.clone(), position: from, query: stream.map(StreamQuery::from) }
    }

    /// The latest snapshot at or before `index`.
    pub async fn snapshot_at(&self, index: Index) -> Result<Option<SnapshotRow>> {
        match (self.manifests().snapshot_at(index).await?, &self.base) {
            (None, Some(base)) => self.snapshot_in_base(base, index).await,
            (found, _) => Ok(found),
        }
    }

    fn snapshot_in_base<'a>(
        &'a self,
        base: &'a Base,
        index: Index,
    ) -> BoxFuture<'a, Result<Option<SnapshotRow>>> {
        Box::pin(async move {
            match async { base.table(&self.log).await?.snapshot_at(index).await }.await {
                Err(error) => base.fall_back(self, error).await?.snapshot_at(index).await,
                found => found,
            }
        })
    }

    /// Every snapshot, in order; reads each page that has one.
    pub async fn snapshots(&self) -> Result<Vec<SnapshotRow>> {
        let mut found = self.snapshots_of_base().await?;
        found.extend(self.manifests().snapshots().await?);
        found.sort_by_key(|row| row.index);
        found.dedup();
        Ok(found)
    }

    /// Returns the indexes of all snapshots, in order. This reads fewer pages.
    pub async fn snapshot_indexes(&self) -> Result<Vec<Index>> {
        let mut found = self.manifests().snapshot_indexes().await?;
        found.extend(self.snapshots_of_base().await?.iter().map(|row| row.index));
        found.sort_unstable();
        found.dedup();
        Ok(found)
    }

    fn snapshots_of_base(&self) -> BoxFuture<'_, Result<Vec<SnapshotRow>>> {
        Box::pin(async move {
            let Some(base) = &self.base else { return Ok(Vec::new()) };
            match async { base.table(&self.log).await?.snapshots().await }.await {
                Err(error) => base.fall_back(self, error).await?.snapshots().await,
                found => found,
            }
        })
    }

    /// The pages of the base, each of which has been read.
    pub(super) async fn verified_base_pages(&self) -> Result<Vec<Arc<PageRef>>> {
        let Some(base) = &self.base else { return Ok(Vec::new()) };
        let pages = &base.table(&self.log).await?.state.pages;
        for page in pages {
            self.log.load_page(page, None).await?;
        }
        Ok(pages.clone())
    }

    /// The keys of the node's row pages that lie within the base. A page that ends with the base may have a later snapshot, and stays.
    pub fn replaced_pages(&self) -> Vec<ObjectKey> {
        let is_replaced = |page: &&Arc<PageRef>| self.base().is_some_and(|base| page.end < base.tip.end);
        self.state.pages.iter().filter(is_replaced).map(|page| self.log.page_key(page)).collect()
    }

    /// Whether a reader of these rows may need this segment, snapshot, base or page of their shard.
    pub async fn lists(&self, key: &ObjectKey) -> Result<bool> {
        Ok(match (key, &self.base) {
            (ObjectKey::Segment { first, id, .. }, _) if key.is_segment() => {
                self.containing(*first).await?.is_some_and(|row| row.id == *id)
            }
            (ObjectKey::Segment { id, .. }, Some(base)) => {
                base.reference.id == *id
                    || base.table(&self.log).await?.state.pages.iter().any(|page| page.id == *id)
            }
            (ObjectKey::Snapshot { index, .. }, _) => {
                self.snapshot_at(*index).await?.is_some_and(|row| row.index == *index)
            }
            (ObjectKey::Page { .. }, _) => !self.replaced_pages().contains(key),
            _ => false,
        })
    }
}

impl fmt::Debug for Rows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rows").field("log", &self.log).field("count", &self.count()).finish()
    }
}

/// A position among rows; see [`Rows::cursor`].
#[derive(Debug, Clone)]
pub struct RowCursor {
    rows: Rows,
    position: Index,
    query: Option<StreamQuery>,
}

impl RowCursor {
    /// Returns the cursor's position. Every earlier entry is in a row that was returned, or that was skipped because it lacks the stream.
    pub const fn position(&self) -> Index {
        self.position
    }

    /// The next row; `None` at the end. Cancel-safe; after an error it may be called again.
    pub async fn next(&mut self) -> Result<Option<Arc<SegmentRow>>> {
        let found = self.rows.row_from(self.position, self.query).await?;
        self.position = match &found {
            Some(row) => row.end,
            None => self.position.max(self.rows.tip().end),
        };
        Ok(found)
    }
}
