//! Writes a base row by row, with one page in memory. Pages that haven't changed are shared with the previous base.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use duramen_types::{Hash, Index, ManifestNumber};

use super::format::{Checkpoint, Manifest, Page, PageRef};
use super::log::ManifestLog;
use super::row::{SegmentRow, SnapshotRow};
use super::rows::Rows;
use super::state::HistoryPoint;
use crate::{BaseRef, Result, RewrittenKind};

/// Divides rows into pages. It prefers the boundaries of existing pages, so that one changed row doesn't change all later pages.
#[derive(Debug)]
pub(super) struct Paginator {
    rows_per_page: usize,
    /// The pages that exist already, by their end index.
    existing: BTreeMap<Index, Arc<PageRef>>,
    pages: Vec<Arc<PageRef>>,
    open: Page,
}

impl Paginator {
    pub(super) fn new(log: &ManifestLog, existing: Vec<Arc<PageRef>>) -> Self {
        Self {
            rows_per_page: log.shared.options.rows_per_page,
            existing: existing.into_iter().map(|page| (page.end, page)).collect(),
            pages: Vec::new(),
            open: Page::default(),
        }
    }

    /// Adds a row with its snapshots. If that completes a new page, the caller must store it, and may change its id first.
    pub(super) fn push(
        &mut self,
        row: Arc<SegmentRow>,
        snapshots: &[SnapshotRow],
    ) -> Option<(&mut PageRef, Bytes)> {
        let existing = self.existing.get(&row.end);
        self.open.rows.push(row);
        self.open.snapshots.extend_from_slice(snapshots);
        let enough = if existing.is_some() { self.rows_per_page / 4 } else { self.rows_per_page };
        if self.open.rows.len() < enough {
            return None;
        }
        let (page, bytes) = std::mem::take(&mut self.open).seal();
        if let Some(same) = existing.filter(|existing| existing.hash == page.hash) {
            self.pages.push(Arc::clone(same));
            return None;
        }
        self.pages.push(Arc::new(page));
        self.pages.last_mut().map(|page| (Arc::make_mut(page), bytes))
    }

    pub(super) fn finish(self, number: ManifestNumber) -> Checkpoint {
        Checkpoint { number, pages: self.pages, tail: self.open.rows, snapshots: self.open.snapshots }
    }
}

/// The last manifest that a base covers.
#[derive(Debug, Clone, Copy)]
pub struct BaseEnd {
    manifest: ManifestNumber,
    level: u16,
    pub index: Index,
    pub chain: Hash,
}

impl From<&Manifest> for BaseEnd {
    fn from(manifest: &Manifest) -> Self {
        let (index, chain) = manifest.end();
        Self { manifest: manifest.number, level: manifest.level.get(), index, chain }
    }
}

impl From<&BaseRef> for BaseEnd {
    fn from(base: &BaseRef) -> Self {
        Self { manifest: base.manifest, level: base.level, index: base.tip.end, chain: base.tip.chain }
    }
}

/// A new base of one manifest log. Readers don't see it until a retention horizon names it.
#[derive(Debug)]
pub struct BaseWriter {
    log: ManifestLog,
    horizon: u64,
    /// The previous base, if it is intact.
    previous: Option<BaseRef>,
    paginator: Paginator,
    tip: HistoryPoint,
}

impl BaseWriter {
    /// Starts a base that the horizon with this number is to commit. It reads each page of the previous base that it may share.
    pub async fn new(rows: &Rows, horizon: u64) -> Result<Self> {
        let log = rows.log().clone();
        let (previous, pages) = match rows.verified_base_pages().await {
            Err(error) if error.is_damage() => (None, Vec::new()),
            pages => (rows.base().cloned(), pages?),
        };
        Ok(Self { horizon, previous, paginator: Paginator::new(&log, pages), tip: log.start(), log })
    }

    /// The end of the rows so far.
    pub const fn end(&self) -> Index {
        self.tip.end
    }

    /// Adds the next row, and the snapshots up to its end. Fails unless it continues the history.
    pub async fn push(&mut self, row: Arc<SegmentRow>, snapshots: &[SnapshotRow]) -> Result<()> {
        self.tip = self.tip.join(&row).map_err(|reason| self.log.gap(reason))?;
        if let Some((page, bytes)) = self.paginator.push(row, snapshots) {
            page.id = RewrittenKind::BasePage.new_id(self.horizon, self.log.store().random());
            self.log.store().create(&self.log.page_key(page), bytes).await?;
        }
        Ok(())
    }

    /// Stores the base unless it equals the previous one. Fails unless its rows reach exactly `end`.
    pub async fn finish(self, end: BaseEnd) -> Result<BaseRef> {
        let log = &self.log;
        if (self.tip.end, self.tip.chain) != (end.index, end.chain) {
            return Err(
                log.gap(format!("the rows of a new base don't end where manifest {} does", end.manifest))
            );
        }
        let bytes = self.paginator.finish(end.manifest).encode();
        let hash = Hash::from_bytes(blake3::hash(&bytes).into());
        if let Some(same) = self.previous.filter(|previous| previous.hash == hash) {
            return Ok(same);
        }
        let id = RewrittenKind::Base.new_id(self.horizon, log.store().random());
        let base = BaseRef {
            id,
            hash,
            first: log.start().end,
            tip: self.tip,
            manifest: end.manifest,
            level: end.level,
        };
        log.store().create(&base.key(log.branch(), log.shard()), bytes).await?;
        Ok(base)
    }
}
