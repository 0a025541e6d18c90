//! Looks up rows by index, time or stream, and iterates over them in order. Pages are loaded on demand.

use std::fmt;
use std::sync::Arc;

use duramen_types::{BranchName, HybridTime, Index, StreamId};

use super::filter::{StreamFilter, StreamQuery};
use super::format::PageRef;
use super::log::ManifestLog;
use super::row::{SegmentRow, SnapshotRow};
use super::state::{HistoryPoint, LogState, rows_from};
use crate::{Error, Result};

/// An immutable view of a manifest log at one moment. Cheap to clone.
#[derive(Clone)]
pub struct Rows {
    log: ManifestLog,
    state: Arc<LogState>,
}

impl Rows {
    pub(super) const fn new(log: ManifestLog, state: Arc<LogState>) -> Self {
        Self { log, state }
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

    /// How many segments there are.
    pub fn count(&self) -> u64 {
        let paged = self.state.pages.iter().fold(0_u64, |sum, page| sum.saturating_add(page.rows));
        paged.saturating_add(u64::try_from(self.state.tail.len()).unwrap_or(u64::MAX))
    }

    /// The size of all segments together, in bytes.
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
        let later = self.state.pages.partition_point(|page| page.last_time <= time);
        if let Some(page) = self.state.pages.get(later) {
            let page = self.log.load_page(page).await?;
            return Ok(page.rows.get(page.rows.partition_point(|row| row.last_time <= time)).cloned());
        }
        Ok(self.state.tail.get(self.state.tail.partition_point(|row| row.last_time <= time)).cloned())
    }

    /// Returns a cursor that starts at the row containing `from`. With `stream`, it yields only rows that may hold that stream's records.
    pub fn cursor(&self, from: Index, stream: Option<StreamId>) -> RowCursor {
        RowCursor { rows: self.clone(), position: from, query: stream.map(StreamQuery::from) }
    }

    /// The latest snapshot at or before `index`.
    pub async fn snapshot_at(&self, index: Index) -> Result<Option<SnapshotRow>> {
        let best = |rows: &[SnapshotRow]| {
            rows.iter().filter(|row| row.index <= index).max_by_key(|row| row.index).cloned()
        };
        let mut found = best(&self.state.snapshots);
        for page in self.state.pages.iter().rev() {
            let Some((first, last)) = page.snapshots else { continue };
            let beaten = found.as_ref().is_some_and(|found| found.index >= last.min(index));
            if first <= index && !beaten {
                let page = self.log.load_page(page).await?;
                found = best(&page.snapshots).into_iter().chain(found).max_by_key(|row| row.index);
            }
        }
        Ok(found)
    }

    /// Every snapshot, in order; reads each page that has one.
    pub async fn snapshots(&self) -> Result<Vec<SnapshotRow>> {
        let mut found = self.state.snapshots.clone();
        for page in self.state.pages.iter().filter(|page| page.snapshots.is_some()) {
            found.extend(self.log.load_page(page).await?.snapshots.iter().cloned());
        }
        found.sort_by_key(|row| row.index);
        Ok(found)
    }

    /// Returns the indexes of all snapshots, in order. Reads only the pages that have more than one snapshot.
    pub async fn snapshot_indexes(&self) -> Result<Vec<Index>> {
        let mut found: Vec<_> = self.state.snapshots.iter().map(|row| row.index).collect();
        for page in self.state.pages.iter() {
            match page.snapshots {
                Some((first, last)) if first == last => found.push(first),
                Some(_) => {
                    found.extend(self.log.load_page(page).await?.snapshots.iter().map(|row| row.index))
                }
                None => {}
            }
        }
        found.sort_unstable();
        Ok(found)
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
        let state = Arc::clone(&self.rows.state);
        while let Some(page) = state.page_at(self.position) {
            if let Some(row) = self.next_in_page(page).await? {
                self.position = row.end;
                return Ok(Some(row));
            }
            self.position = page.end;
        }
        let found = state.tail_from(self.position).iter().find(|row| self.wants(&row.streams)).cloned();
        self.position = match &found {
            Some(row) => row.end,
            None => self.position.max(state.tip.end),
        };
        Ok(found)
    }

    async fn next_in_page(&self, page: &PageRef) -> Result<Option<Arc<SegmentRow>>> {
        if !self.wants(&page.streams) {
            return Ok(None);
        }
        let page = self.rows.log.load_page(page).await?;
        Ok(rows_from(&page.rows, self.position).iter().find(|row| self.wants(&row.streams)).cloned())
    }

    fn wants(&self, streams: &StreamFilter) -> bool {
        self.query.is_none_or(|query| streams.may_contain(query))
    }
}
