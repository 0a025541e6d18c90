//! The rows of one shard across a branch and its ancestors.

use std::ops::Range;
use std::sync::Arc;

use duramen_types::{ArchiveId, BranchName, FeatureLevel, HybridTime, Index, ShardId, StreamId};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt as _};

use crate::{
    BaseRef, Error, HistoryError, HistoryPoint, ManifestLog, ObjectKey, Result, RowCursor, Rows, SegmentRow,
    SnapshotRow, StreamRow,
};
use crate::{RangeSource, SegmentError, SegmentIdentity, SegmentReader, Store, StoreSource};

/// An immutable view of one shard's whole history on a branch at one moment. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ShardView {
    shard: ShardId,
    /// Contiguous parts, oldest first. Only the last part can be empty.
    parts: Arc<[BranchPart]>,
    tip: HistoryPoint,
    obstacle: Option<Error>,
    /// Cursors return only the segments that start before it.
    until: Index,
}

#[derive(Debug)]
struct BranchPart {
    rows: Rows,
    branch: BranchName,
    /// The index range of these rows that belongs to the view.
    range: Range<Index>,
}

/// A segment, and the part of it that belongs to the view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewRow {
    pub shard: ShardId,
    /// The branch that wrote the segment.
    pub branch: BranchName,
    pub row: Arc<SegmentRow>,
    /// The entries of the segment that belong to the view: all of them, or those before a restore position within the segment.
    pub visible: Range<Index>,
}

impl ViewRow {
    /// The whole of a segment in this manifest log.
    pub fn whole(log: &ManifestLog, row: Arc<SegmentRow>) -> Self {
        Self { shard: log.shard(), branch: log.branch().clone(), visible: row.first..row.end, row }
    }

    /// If the stream row stands for dropped batches that belong to the view, returns the index of the first one's entry.
    pub fn dropped_at(&self, row: &StreamRow) -> Option<Index> {
        let index = self.row.first.plus(row.slot.into());
        (row.is_dropped() && index < self.visible.end).then_some(index)
    }

    /// Returns the block of a stream row, and fails if its batches were dropped.
    pub(crate) fn block_of(&self, row: &StreamRow) -> Result<u32, SegmentError> {
        match self.dropped_at(row) {
            Some(index) => Err(SegmentError::Dropped { object: self.key().to_string(), index }),
            None => Ok(row.block),
        }
    }

    /// The key of the segment's object.
    pub fn key(&self) -> ObjectKey {
        self.row.key(&self.branch, self.shard)
    }

    /// Finds the segment in the store. Every reader of entries or records gets the segment's bytes here.
    ///
    /// Only `hydrate` and `verify` also fetch by [`Self::key`], because they copy or check the stored object as a whole.
    pub fn source(&self, store: &Store) -> Arc<dyn RangeSource> {
        Arc::new(StoreSource::new(store, self.key()))
    }

    /// Opens the segment from `source`, and checks its trailer against the row.
    pub async fn open_from(
        &self,
        source: Arc<dyn RangeSource>,
        archive: ArchiveId,
    ) -> Result<SegmentReader, SegmentError> {
        let identity =
            SegmentIdentity { archive, branch: self.branch.clone(), shard: self.shard, segment: self.row.id };
        let reader = SegmentReader::open(source, self.row.bytes, &identity).await?;
        let trailer = reader.index().trailer();
        let stated = &self.row;
        let same = trailer.first == stated.first
            && trailer.end == stated.end
            && trailer.first_time == stated.first_time
            && trailer.last_time == stated.last_time
            && trailer.chain_before == stated.chain_before
            && trailer.chain_after == stated.chain_after
            && trailer.records == stated.records
            && trailer.timestamps == stated.record_times;
        if same {
            return Ok(reader);
        }
        Err(SegmentError::Altered {
            object: self.key().to_string(),
            part: "trailer".to_owned(),
            reason: format!("its entries {}..{} don't match the manifest's row", trailer.first, trailer.end),
        })
    }

    /// Returns whether the view ends this segment early, at a restore position within it.
    pub fn is_clipped(&self) -> bool {
        self.visible.end < self.row.end
    }
}

/// A snapshot, and the branch that wrote it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewSnapshot {
    pub shard: ShardId,
    pub branch: BranchName,
    pub row: SnapshotRow,
}

impl ViewSnapshot {
    /// The key of the snapshot's object.
    pub fn key(&self) -> ObjectKey {
        self.row.key(&self.branch, self.shard)
    }
}

impl ShardView {
    /// Joins `parts`, each given with its start and end.
    ///
    /// An ancestor whose history stops before its part ends is a gap. If it stops because of an unreadable manifest, the view ends there
    /// instead.
    pub(super) fn new(shard: ShardId, parts: Vec<(Rows, Index, Option<Index>)>) -> Result<Self> {
        let mut joined = Vec::with_capacity(parts.len());
        let mut obstacle = None;
        for (rows, from, end) in parts {
            let tip = rows.tip().end;
            let branch = rows.branch().clone();
            // An error after the end of an ancestor's part does not affect this view.
            obstacle = if end.is_none_or(|end| tip < end) { rows.obstacle().cloned() } else { None };
            let start = rows.start().end;
            let end = end.unwrap_or(tip);
            if start > from || (tip < end && obstacle.is_none()) {
                let reason = format!("the branch has entries {start}..{tip}, but {from}..{end} are needed");
                return Err(Error::Gap { branch, shard, reason });
            }
            joined.push(BranchPart { rows, branch, range: from..end.min(tip).max(from) });
            if obstacle.is_some() {
                break;
            }
        }
        let tip = joined.last().map_or_else(|| HistoryPoint::genesis(shard), |part| part.rows.tip());
        Ok(Self { shard, parts: joined.into(), tip, obstacle, until: Index::MAX })
    }

    /// The view in which to read a piece, given its [`until`](duramen_types::Piece::until).
    #[must_use]
    pub fn until(&self, until: Option<Index>) -> Self {
        Self { until: until.unwrap_or(Index::MAX), ..self.clone() }
    }

    /// Where searches for a stream's batches end.
    pub(crate) fn search_end(&self) -> Index {
        self.tip.end.min(self.until)
    }

    /// An upper bound for the feature level anywhere in this history.
    pub(crate) fn highest_level(&self) -> FeatureLevel {
        self.parts.iter().map(|part| part.rows.log().level()).fold(FeatureLevel::BASE, Ord::max)
    }

    /// The rows of one branch of this history, including those after its part.
    pub fn rows_of(&self, branch: &BranchName) -> Option<&Rows> {
        self.parts.iter().find(|part| part.branch == *branch).map(|part| &part.rows)
    }

    pub(crate) fn has_base(&self) -> bool {
        self.bases().any(|base| base.is_some())
    }

    fn bases(&self) -> impl Iterator<Item = Option<&BaseRef>> {
        self.parts.iter().map(|part| part.rows.base())
    }

    /// Returns the same history in other objects, if that avoids the missing or corrupt object of `error`. Either a newer base has replaced
    /// the object, or it is a rewritten segment whose inputs still exist.
    pub fn avoiding<'a>(&'a self, error: &'a HistoryError) -> BoxFuture<'a, Option<Self>> {
        Box::pin(async move {
            let store = self.parts.first()?.rows.log().store();
            if !error.is_damage() || !store.falls_back() {
                return None;
            }
            let mut parts = Vec::new();
            for BranchPart { rows, branch, range } in self.parts.iter() {
                rows.log().follow_horizon().await.ok()?;
                if error.missing().is_some() {
                    rows.log().forget_stand_ins().await;
                }
                parts.push(BranchPart {
                    rows: rows.log().rows(),
                    branch: branch.clone(),
                    range: range.clone(),
                });
            }
            let renewed = Self { parts: parts.into(), ..self.clone() };
            let helps = match error.object().and_then(ObjectKey::parse) {
                Some(ref key @ ObjectKey::Segment { ref branch, .. }) if key.is_segment() => {
                    store.suspect(key);
                    !renewed.rows_of(branch)?.lists(key).await.ok()?
                }
                _ => !renewed.bases().eq(self.bases()),
            };
            helps.then_some(renewed)
        })
    }

    /// Runs `read`, and repeats it for as long as [`Self::avoiding`] helps.
    pub(crate) async fn retrying<T, F>(&self, read: impl Fn(Self) -> F) -> Result<T, HistoryError>
    where
        F: Future<Output = Result<T, HistoryError>>,
    {
        let mut view = self.clone();
        loop {
            let error = match Box::pin(read(view.clone())).await {
                Ok(found) => return Ok(found),
                Err(error) => error,
            };
            view = view.avoiding(&error).await.ok_or(error)?;
        }
    }

    /// Returns the error that makes the history after [`ShardView::tip`] unreadable; `None` if the whole history is readable.
    pub const fn obstacle(&self) -> Option<&Error> {
        self.obstacle.as_ref()
    }

    pub const fn shard(&self) -> ShardId {
        self.shard
    }

    /// Where the archived history ends.
    pub fn tip(&self) -> HistoryPoint {
        self.tip
    }

    /// Returns the branches that hold this history, oldest first, each with its index range.
    pub fn parts(&self) -> impl ExactSizeIterator<Item = (&BranchName, &Range<Index>)> {
        self.parts.iter().map(|part| (&part.branch, &part.range))
    }

    /// The segment that holds `index`, or `None` beyond the end.
    pub async fn containing(&self, index: Index) -> Result<Option<ViewRow>> {
        let row = self.cursor(index, None).next().await?;
        Ok(row.filter(|row| row.visible.contains(&index)))
    }

    /// Returns the first segment that may hold an entry later than `time`. All earlier segments end at or before `time`.
    pub async fn first_after(&self, time: HybridTime) -> Result<Option<ViewRow>> {
        // An ancestor's segment may extend past `time` even though its visible part does not.
        let from = self.parts.iter().rposition(|part| part.rows.start().time <= time).unwrap_or_default();
        for part in self.parts.iter().skip(from) {
            if let Some(row) = part.rows.first_after(time).await?
                && row.first < part.range.end
            {
                // No lower bound is needed, because a branch's manifest log has no rows from before its own start.
                return Ok(Some(part.view(self.shard, row)));
            }
        }
        Ok(None)
    }

    /// Returns a cursor that starts at the segment containing `from`. With `stream`, it yields only segments that may hold that stream's
    /// records.
    pub fn cursor(&self, from: Index, stream: Option<StreamId>) -> ViewCursor {
        ViewCursor { view: self.clone(), part: 0, within: None, position: from, stream }
    }

    /// The latest snapshot at or before `index`.
    pub async fn snapshot_at(&self, index: Index) -> Result<Option<ViewSnapshot>> {
        for part in self.parts.iter().rev() {
            let found = part.rows.snapshot_at(index.min(part.range.end)).await?;
            if let Some(row) = found {
                return Ok(Some(ViewSnapshot { shard: self.shard, branch: part.branch.clone(), row }));
            }
        }
        Ok(None)
    }

    /// Returns the latest snapshot before `snapshot`, which is the fallback if `snapshot` is corrupt.
    pub async fn snapshot_before(&self, snapshot: &ViewSnapshot) -> Result<Option<ViewSnapshot>> {
        match snapshot.row.index.previous() {
            Some(index) => self.snapshot_at(index).await,
            None => Ok(None),
        }
    }

    /// Returns every snapshot in the view, in index order.
    pub async fn snapshots(&self) -> Result<Vec<ViewSnapshot>> {
        let mut found = Vec::new();
        for part in self.parts.iter() {
            let rows = part.rows.snapshots().await?.into_iter().filter(|row| row.index <= part.range.end);
            let of = |row| ViewSnapshot { shard: self.shard, branch: part.branch.clone(), row };
            found.extend(rows.map(of));
        }
        Ok(found)
    }

    /// Returns the indexes of the view's snapshots. This often needs no request.
    pub async fn snapshot_indexes(&self) -> Result<Vec<Index>> {
        let mut found = Vec::new();
        for part in self.parts.iter() {
            let indexes = part.rows.snapshot_indexes().await?.into_iter();
            found.extend(indexes.filter(|index| *index <= part.range.end));
        }
        Ok(found)
    }
}

impl BranchPart {
    fn view(&self, shard: ShardId, row: Arc<SegmentRow>) -> ViewRow {
        let visible = row.first.max(self.range.start)..row.end.min(self.range.end);
        ViewRow { shard, branch: self.branch.clone(), row, visible }
    }
}

/// A position among the segments of a view; see [`ShardView::cursor`].
#[derive(Debug, Clone)]
pub struct ViewCursor {
    view: ShardView,
    part: usize,
    within: Option<RowCursor>,
    position: Index,
    stream: Option<StreamId>,
}

impl ViewCursor {
    /// Returns the cursor's position. Every earlier entry is in a segment that was returned, or that was skipped because it lacks the
    /// stream.
    pub const fn position(&self) -> Index {
        self.position
    }

    /// Returns the remaining segments that start before `end`.
    pub fn until(self, end: Index) -> BoxStream<'static, Result<ViewRow>> {
        let rows = stream::try_unfold(self, move |mut cursor| async move {
            if cursor.position >= end {
                return Ok(None);
            }
            Ok(cursor.next().await?.filter(|row| row.visible.start < end).map(|row| (row, cursor)))
        });
        rows.boxed()
    }

    /// The next segment; `None` at the end. Cancel-safe; after an error it may be called again.
    pub async fn next(&mut self) -> Result<Option<ViewRow>> {
        while let Some(part) = self.view.parts.get(self.part) {
            let end = part.range.end.min(self.view.until);
            if self.position < end {
                let within = self.within.get_or_insert_with(|| part.rows.cursor(self.position, self.stream));
                let row = within.next().await?.filter(|row| row.first < end);
                if let Some(row) = row {
                    let row = part.view(self.view.shard, row);
                    self.position = row.visible.end;
                    return Ok(Some(row));
                }
                self.position = part.range.end;
            }
            self.within = None;
            self.part = self.part.saturating_add(1);
        }
        Ok(None)
    }
}
