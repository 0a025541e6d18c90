//! The in-memory state of a manifest log, and the rules for applying a manifest to it.

use std::sync::Arc;

use duramen_types::{
    ChainValue, FeatureLevel, Hash, HybridTime, Index, ManifestNumber, SegmentId, ShardId, Term, genesis,
};
use serde::{Deserialize, Serialize};

use super::base::Base;
use super::filter::StreamFilter;
use super::format::{Checkpoint, Manifest, Page, PageRef};
use super::row::{SegmentRow, SnapshotRow};
use crate::{BaseRef, Error, Rewritten};

/// A point in a shard's history, just before the index `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HistoryPoint {
    pub end: Index,
    /// The chain value after the last entry before `end`.
    pub chain: ChainValue,
    /// The term of that entry. This and its effective `time` are zero if there is no such entry.
    pub term: Term,
    pub time: HybridTime,
}

impl HistoryPoint {
    /// The point before a shard's first entry.
    pub fn genesis(shard: ShardId) -> Self {
        Self { end: Index::ZERO, chain: genesis(shard), term: Term::ZERO, time: HybridTime::ZERO }
    }

    /// The point after a segment.
    pub const fn after(row: &SegmentRow) -> Self {
        Self { end: row.end, chain: row.chain_after, term: row.last_term, time: row.last_time }
    }

    /// Returns the point after `row`, or the reason why `row` cannot follow this point.
    pub(super) fn join(self, row: &SegmentRow) -> Result<Self, String> {
        if row.first != self.end {
            return Err(format!(
                "segment {}..{} does not begin at index {}, where the history ends",
                row.first, row.end, self.end
            ));
        }
        if row.chain_before != self.chain {
            let found = row.chain_before;
            let expected = self.chain;
            return Err(format!(
                "segment {}..{} begins at chain {found}, not at {expected}",
                row.first, row.end
            ));
        }
        if row.first_time < self.time || row.last_term < self.term || row.first >= row.end {
            return Err(format!("segment {}..{} goes back in time or term", row.first, row.end));
        }
        Ok(Self::after(row))
    }
}

/// The state of a manifest log after some manifest. Once published, it is shared with readers and never modified.
#[derive(Debug, Clone)]
pub(super) struct LogState {
    pub next: ManifestNumber,
    /// The first manifest that no checkpoint covers.
    pub uncovered: ManifestNumber,
    pub pages: Vec<Arc<PageRef>>,
    pub tail: Vec<Arc<SegmentRow>>,
    /// The snapshots that are not in any page.
    pub snapshots: Vec<SnapshotRow>,
    pub tip: HistoryPoint,
    /// The highest feature level of the manifests that were read. A checkpoint has no level.
    pub level: FeatureLevel,
    /// The error that makes the following manifests unreadable; `None` if all manifests were read.
    pub obstacle: Option<Error>,
    /// The base from which readers take the older rows. Invariant: `base.manifest < next`.
    pub base: Option<Arc<Base>>,
}

impl LogState {
    pub(super) fn new(start: HistoryPoint) -> Self {
        let zero = ManifestNumber::ZERO;
        let pages = vec![];
        let tail = vec![];
        let snapshots = vec![];
        Self {
            next: zero,
            uncovered: zero,
            pages,
            tail,
            snapshots,
            tip: start,
            level: FeatureLevel::BASE,
            obstacle: None,
            base: None,
        }
    }

    /// The state after a base's last manifest, for a log whose checkpoints and manifests don't reach that far. Its only page doesn't exist,
    /// like one that a sweep has deleted.
    pub(super) fn after_base(start: HistoryPoint, base: &BaseRef) -> Self {
        let page = PageRef {
            id: SegmentId::from_bytes([0; 16]),
            hash: Hash::from_bytes([0; 32]),
            bytes: 0,
            rows: 1,
            first: start.end,
            end: base.tip.end,
            first_time: start.time,
            last_time: base.tip.time,
            last_term: base.tip.term,
            chain_before: start.chain,
            chain_after: base.tip.chain,
            streams: StreamFilter::Any,
            snapshots: None,
            segment_bytes: 0,
            records: 0,
        };
        Self {
            next: base.manifest.next(),
            pages: vec![Arc::new(page)],
            level: FeatureLevel::new(base.level),
            ..Self::new(base.tip)
        }
    }

    pub(super) fn check_whole(&self) -> crate::Result<()> {
        self.obstacle.clone().map_or(Ok(()), Err)
    }

    /// Applies the next manifest. If the manifest cannot follow, returns the reason and leaves the state unchanged.
    pub(super) fn apply(&mut self, manifest: &Manifest) -> Result<(), String> {
        if manifest.number != self.next {
            return Err(format!("it contains manifest {} instead of {}", manifest.number, self.next));
        }
        if manifest.previous_end != self.tip.end || manifest.previous_chain != self.tip.chain {
            let found = manifest.previous_end;
            let expected = self.tip.end;
            return Err(format!(
                "it doesn't continue the history: it follows index {found}, the history ends at {expected}, and both the index and the \
                 chain value must match"
            ));
        }
        let mut tip = self.tip;
        for row in &manifest.rows {
            tip = tip.join(row)?;
        }
        for snapshot in &manifest.snapshots {
            let joins =
                snapshot.index < tip.end || (snapshot.index == tip.end && snapshot.chain == tip.chain);
            if !joins {
                return Err(format!(
                    "the snapshot at index {} doesn't belong to this history, which ends at index {}",
                    snapshot.index, tip.end
                ));
            }
        }
        self.tip = tip;
        self.level = self.level.max(manifest.level);
        self.next = self.next.next();
        self.tail.extend(manifest.rows.iter().cloned());
        self.snapshots.extend(manifest.snapshots.iter().cloned());
        Ok(())
    }

    /// Builds the state from a checkpoint of a branch that begins at `start`. The error says why the checkpoint is invalid.
    pub(super) fn from_checkpoint(start: HistoryPoint, checkpoint: Checkpoint) -> Result<Self, String> {
        let mut tip = start;
        for page in &checkpoint.pages {
            if page.first != tip.end || page.chain_before != tip.chain || page.first_time < tip.time {
                return Err(format!("page {} does not begin at index {}", page.id, tip.end));
            }
            tip = page.point_after();
        }
        for row in &checkpoint.tail {
            tip = tip.join(row)?;
        }
        let next = checkpoint.number.next();
        let Checkpoint { pages, tail, snapshots, .. } = checkpoint;
        Ok(Self {
            next,
            uncovered: next,
            pages,
            tail,
            snapshots,
            tip,
            level: FeatureLevel::BASE,
            obstacle: None,
            base: None,
        })
    }

    pub(super) fn to_checkpoint(&self, number: ManifestNumber) -> Checkpoint {
        let Self { pages, tail, snapshots, .. } = self.clone();
        Checkpoint { number, pages, tail, snapshots }
    }

    /// The page that holds `index`, or the first one after it.
    pub(super) fn page_at(&self, index: Index) -> Option<&Arc<PageRef>> {
        self.pages.get(self.pages.partition_point(|page| page.end <= index))
    }

    /// Returns the tail's rows, starting with the row that contains `index`.
    pub(super) fn tail_from(&self, index: Index) -> &[Arc<SegmentRow>] {
        rows_from(&self.tail, index)
    }
}

/// Returns the suffix of `rows` that starts with the row containing `index`.
pub(super) fn rows_from(rows: &[Arc<SegmentRow>], index: Index) -> &[Arc<SegmentRow>] {
    rows.get(rows.partition_point(|row| row.end <= index)..).unwrap_or_default()
}

impl PageRef {
    /// Whether the page belongs to a base. The id of a node's page is the start of its hash, and may resemble any other id.
    pub(super) fn is_of_base(&self) -> bool {
        Rewritten::of(self.id).is_some() && !self.hash.as_bytes().starts_with(self.id.as_bytes())
    }

    pub(super) const fn point_after(&self) -> HistoryPoint {
        HistoryPoint { end: self.end, chain: self.chain_after, term: self.last_term, time: self.last_time }
    }

    /// Checks that `page` matches this reference and that its rows are contiguous. The error describes the mismatch.
    pub(super) fn check(&self, page: &Page) -> Result<(), String> {
        // The stream filter is not compared, because the writer is free to choose how it combines the rows' filters.
        let found = Self::of(page, self.hash, self.bytes).map(|of| Self {
            id: self.id,
            streams: self.streams.clone(),
            ..of
        });
        if found.as_ref() != Some(self) {
            return Err("its rows don't match its checkpoint".to_owned());
        }
        let mut pairs = page.rows.iter().zip(page.rows.iter().skip(1));
        pairs.try_for_each(|(row, next)| HistoryPoint::after(row).join(next).map(|_| ()))
    }

    /// Summarises `page`, given the hash and size of its encoding. Returns `None` if the page has no rows.
    pub(crate) fn of(page: &Page, hash: duramen_types::Hash, bytes: u64) -> Option<Self> {
        let first = page.rows.first()?;
        let last = page.rows.last()?;
        let mut id = [0; 16];
        id.copy_from_slice(hash.as_bytes().first_chunk::<16>()?);
        let indexes = || page.snapshots.iter().map(|snapshot| snapshot.index);
        Some(Self {
            id: duramen_types::SegmentId::from_bytes(id),
            hash,
            bytes,
            rows: u64::try_from(page.rows.len()).ok()?,
            first: first.first,
            end: last.end,
            first_time: first.first_time,
            last_time: last.last_time,
            last_term: last.last_term,
            chain_before: first.chain_before,
            chain_after: last.chain_after,
            streams: StreamFilter::union(page.rows.iter().map(|row| &row.streams)),
            snapshots: indexes().min().zip(indexes().max()),
            segment_bytes: page.rows.iter().fold(0, |sum, row| sum.saturating_add(row.bytes)),
            records: page.rows.iter().fold(0, |sum, row| sum.saturating_add(row.records)),
        })
    }
}
