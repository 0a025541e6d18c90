//! Lookups in the pages and the tail of one checkpoint or base. Pages are loaded on demand.

use std::sync::Arc;

use duramen_types::{HybridTime, Index};

use super::filter::{StreamFilter, StreamQuery};
use super::format::{Page, PageRef};
use super::log::ManifestLog;
use super::row::{SegmentRow, SnapshotRow};
use super::state::{LogState, rows_from};
use crate::{BaseRef, Result};

#[derive(Clone, Copy)]
pub(super) struct Table<'a> {
    pub log: &'a ManifestLog,
    pub state: &'a LogState,
    /// The base that has replaced the beginning of this table. Pages within it may be gone, and are never loaded.
    pub after: Option<&'a BaseRef>,
}

impl<'a> Table<'a> {
    fn begin(self) -> Index {
        self.after.map_or(Index::ZERO, |base| base.tip.end)
    }

    async fn page(self, page: &PageRef) -> Result<Arc<Page>> {
        self.log.load_page(page, self.after).await
    }

    /// The first row that ends after `position`, and that may hold the stream if one is given.
    pub(super) async fn row_from(
        self,
        mut position: Index,
        query: Option<StreamQuery>,
    ) -> Result<Option<Arc<SegmentRow>>> {
        let wants = |streams: &StreamFilter| query.is_none_or(|query| streams.may_contain(query));
        while let Some(page) = self.state.page_at(position) {
            if wants(&page.streams)
                && let Some(row) =
                    rows_from(&self.page(page).await?.rows, position).iter().find(|row| wants(&row.streams))
            {
                return Ok(Some(Arc::clone(row)));
            }
            position = page.end;
        }
        Ok(self.state.tail_from(position).iter().find(|row| wants(&row.streams)).cloned())
    }

    pub(super) async fn first_after(self, time: HybridTime) -> Result<Option<Arc<SegmentRow>>> {
        let find =
            |rows: &[Arc<SegmentRow>]| rows.get(rows.partition_point(|row| row.last_time <= time)).cloned();
        match self.state.pages.get(self.state.pages.partition_point(|page| page.last_time <= time)) {
            Some(page) => Ok(find(&self.page(page).await?.rows)),
            None => Ok(find(&self.state.tail)),
        }
    }

    /// The pages that have snapshots, each with its first and last one.
    fn snapshot_pages(self) -> Vec<(&'a PageRef, Index, Index)> {
        let pages = self
            .state
            .pages
            .iter()
            .filter_map(|page| page.snapshots.map(|(first, last)| (&**page, first, last)));
        pages.filter(|(.., last)| *last >= self.begin()).collect()
    }

    pub(super) async fn snapshot_at(self, index: Index) -> Result<Option<SnapshotRow>> {
        let wanted = self.begin()..=index;
        if wanted.is_empty() {
            return Ok(None);
        }
        let best = |rows: &[SnapshotRow]| {
            rows.iter().filter(|row| wanted.contains(&row.index)).max_by_key(|row| row.index).cloned()
        };
        let mut found = best(&self.state.snapshots);
        for (page, first, last) in self.snapshot_pages().into_iter().rev() {
            let beaten = found.as_ref().is_some_and(|found| found.index >= last.min(index));
            if first <= index && !beaten {
                let page = self.page(page).await?;
                found = best(&page.snapshots).into_iter().chain(found).max_by_key(|row| row.index);
            }
        }
        Ok(found)
    }

    /// Every snapshot, in no particular order.
    pub(super) async fn snapshots(self) -> Result<Vec<SnapshotRow>> {
        let mut found = self.state.snapshots.clone();
        for (page, ..) in self.snapshot_pages() {
            found.extend(self.page(page).await?.snapshots.iter().cloned());
        }
        found.retain(|row| row.index >= self.begin());
        Ok(found)
    }

    /// The index of every snapshot, in no particular order. Reads only the pages that have more than one snapshot.
    pub(super) async fn snapshot_indexes(self) -> Result<Vec<Index>> {
        let mut found: Vec<_> = self.state.snapshots.iter().map(|row| row.index).collect();
        for (page, first, last) in self.snapshot_pages() {
            if first == last {
                found.push(first);
            } else {
                found.extend(self.page(page).await?.snapshots.iter().map(|row| row.index));
            }
        }
        found.retain(|index| *index >= self.begin());
        Ok(found)
    }
}
