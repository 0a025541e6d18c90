//! Rebuilds lost bases from the segments themselves.
//!
//! It walks back from the end of a base, where a manifest or the horizon gives the chain value. So it accepts only segments of this
//! history, whichever run or node has uploaded them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_archive::paths::{self, ShardFolder};
use duramen_archive::{
    BaseEnd, BaseRef, BaseWriter, Branch, BranchView, ClosedTimes, Expired, Floor, HistoryPoint, Hold,
    Identity, LoadedSegment, MAX_PUT_BYTES, ManifestLog, ObjectKey, Rewritten, RewrittenKind,
    SegmentIdentity, SegmentRow, Snapshot, SnapshotRow, Store, StreamFilter, check_not_moved,
};
use duramen_types::{ArchiveId, BranchName, Hash, Index, SegmentId, ShardId};
use futures::TryStreamExt as _;
use serde::Serialize;

use super::rewrite::compute_in_background;
use super::{Error, Result};
use crate::expiry::first_without_window;

const UNKNOWN_SEGMENT: SegmentId = SegmentId::from_bytes([0; 16]);

#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct RebuildOptions {
    pub dry_run: bool,
    /// Whether to continue if no intact segment has some unexpired entries. Reads of the affected records then fail.
    pub accepts_losses: bool,
}

/// A base that was rebuilt, or that would be in a dry run.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct RebuiltBase {
    pub branch: BranchName,
    pub shard: ShardId,
    pub segments: usize,
    pub snapshots: usize,
    /// The keys of its missing or corrupt segments, whose loss is accepted.
    pub lost: Vec<String>,
}

/// Rebuilds every base that is missing or corrupt, or that lacks a segment which has been put back, and commits them together.
/// It reads all segments of those shards, and deletes nothing. If all horizons are lost, the new one has no retention window.
pub async fn rebuild(store: &Store, options: RebuildOptions) -> Result<Vec<RebuiltBase>> {
    let archive = Identity::open(store).await?.archive;
    check_not_moved(store).await?;
    let last = Floor::newest(store).await?;
    let views = BranchView::open_all(&store.without_fallback(), &Branch::list(store).await?).await?;
    let mut next = match &last {
        Some(last) => last.successor(store).await?,
        None => replacement_horizon(store, &views).await?,
    };
    let mut rebuilt = Vec::new();
    for view in views {
        if last.as_ref().is_none_or(|last| last.merging.is_none()) {
            // The lost horizons may have let any earlier closed timestamp be swept.
            let branch =
                next.merging.get_or_insert_default().branches.entry(view.branch().name.clone()).or_default();
            branch.closed_from = ClosedTimes::of(&view).await?.latest();
        }
        for shard in view.shard_ids() {
            let log = view.log(shard).await?;
            let Some(Damage { end, tip, lost_rows }) = damage(log, last.as_ref()).await? else { continue };
            let segments = Segments::list(log, archive, &next).await?;
            let (rows, lost) = segments.rows_up_to(tip).await?;
            let recovers = |old: &Arc<SegmentRow>| {
                rows.iter().any(|new| {
                    new.first < old.end
                        && old.first < new.end
                        && new.hash != old.hash
                        && new.id != UNKNOWN_SEGMENT
                        && !lost.contains(&new.key(log.branch(), shard).to_string())
                })
            };
            if !options.accepts_losses
                && let Some(key) = segments.unused_copy(&rows, &lost).await?
            {
                return Err(Error::NotWhole(format!(
                    "{key} has lost entries, but overlaps a later merge; also put back the segments that follow it, or add --accept-losses"
                )));
            }
            if lost_rows.is_some_and(|lost_rows| !lost_rows.iter().any(recovers)) {
                continue;
            }
            if let Some(key) = lost.iter().find(|key| !next.lost.contains(*key) && !options.accepts_losses) {
                return Err(Error::NotWhole(format!(
                    "no intact segment has the entries of {key}; add --accept-losses to rebuild the base without them"
                )));
            }
            for row in &rows {
                next.lost.remove(&row.key(log.branch(), shard).to_string());
            }
            next.lost.extend(lost.iter().cloned());
            let snapshots = snapshots(log, archive, tip.end).await?;
            rebuilt.push(RebuiltBase {
                branch: log.branch().clone(),
                shard,
                segments: rows.len(),
                snapshots: snapshots.len(),
                lost,
            });
            if !options.dry_run {
                let base = write(log, next.number, rows, snapshots, end).await?;
                next.merging
                    .get_or_insert_default()
                    .branches
                    .entry(log.branch().clone())
                    .or_default()
                    .bases
                    .insert(shard, base);
            }
        }
    }
    if !options.dry_run && !rebuilt.is_empty() {
        // The new bases may list segments that an audit has rejected.
        next.merging.get_or_insert_default().audited.clear();
        next.write(store).await?;
        // A new hold refers to the horizon before the newest, which must have these bases too.
        next.successor(store).await?.write(store).await?;
    }
    Ok(rebuilt)
}

/// The first horizon after all were lost. Its number continues theirs, because a sweep spares the objects of later horizons.
async fn replacement_horizon(store: &Store, views: &[BranchView]) -> Result<Floor> {
    let mut floor = first_without_window(store);
    floor.holds = Hold::list(store).await?.iter().map(|hold| (hold.id, 0)).collect();
    let mut has_expired = false;
    for view in views {
        for shard in view.shard_ids() {
            has_expired |= !Expired::of(store, &view.branch().name, shard).await?.ranges.is_empty();
            let mut listed = store.list(&paths::merged_prefix(&view.branch().name, shard), None);
            while let Some(object) = listed.try_next().await? {
                let rewritten = object.key.as_ref().and_then(Rewritten::at);
                floor.number = floor.number.max(rewritten.map_or(0, |rewritten| rewritten.horizon) + 1);
                has_expired |= rewritten.is_some_and(|rewritten| rewritten.kind == RewrittenKind::Thinned);
            }
        }
    }
    floor.merging.get_or_insert_default().horizons_replaced = has_expired.then_some(floor.written);
    Ok(floor)
}

/// A base that may need rebuilding.
struct Damage {
    end: BaseEnd,
    tip: HistoryPoint,
    /// If the base is readable: its accepted losses, whose segments an operator may have put back.
    lost_rows: Option<Vec<Arc<SegmentRow>>>,
}

async fn damage(log: &ManifestLog, floor: Option<&Floor>) -> Result<Option<Damage>> {
    let rows = log.rows();
    if floor.is_none_or(|floor| floor.merging.is_none()) {
        let was_merged = log
            .store()
            .list(&paths::merged_prefix(log.branch(), log.shard()), None)
            .try_next()
            .await?
            .is_some();
        if !was_merged {
            return Ok(None);
        }
        let Some(number) = log.next_number().previous() else { return Ok(None) };
        let last = log.read(number).await?.ok_or_else(|| {
            Error::NotWhole(format!("manifest {number} of shard {} is missing", log.shard()))
        })?;
        return Ok(Some(Damage { end: BaseEnd::from(&last), tip: log.tip(), lost_rows: None }));
    }
    let Some(base) = rows.base() else { return Ok(None) };
    let mut cursor = rows.cursor(Index::ZERO, None);
    let damage = |lost_rows| Damage { end: base.into(), tip: base.tip, lost_rows };
    let is_lost = |row: &Arc<SegmentRow>| {
        floor.is_some_and(|floor| floor.lost.contains(&row.key(log.branch(), log.shard()).to_string()))
    };
    let mut lost_rows = Vec::new();
    while cursor.position() < base.tip.end {
        match cursor.next().await {
            Err(error) if error.is_damage() => return Ok(Some(damage(None))),
            row => lost_rows.extend(row?.filter(is_lost)),
        }
    }
    Ok((!lost_rows.is_empty()).then(|| damage(Some(lost_rows))))
}

async fn write(
    log: &ManifestLog,
    horizon: u64,
    rows: Vec<SegmentRow>,
    mut snapshots: Vec<SnapshotRow>,
    end: BaseEnd,
) -> Result<BaseRef> {
    let mut base = BaseWriter::new(&log.rows(), horizon).await?;
    for row in rows {
        let within: Vec<_> =
            snapshots.drain(..snapshots.partition_point(|snapshot| snapshot.index <= row.end)).collect();
        base.push(Arc::new(row), &within).await?;
    }
    Ok(base.finish(end).await?)
}

/// The readable snapshots up to `end`, in order.
async fn snapshots(log: &ManifestLog, archive: ArchiveId, end: Index) -> Result<Vec<SnapshotRow>> {
    let mut rows = Vec::new();
    let mut listed = log.store().list(&ShardFolder::Snapshots.prefix(log.branch(), log.shard()), None);
    while let Some(object) = listed.try_next().await? {
        if let Some(key @ ObjectKey::Snapshot { index, .. }) = object.key
            && index <= end
        {
            let bytes = match log.store().get(&key, MAX_PUT_BYTES).await {
                Err(error) if error.is_damage() => continue,
                bytes => bytes?,
            };
            let snapshot = Snapshot::decode(&bytes)
                .ok()
                .filter(|snapshot| snapshot.archive == archive && snapshot.key() == key);
            rows.extend(snapshot.map(|snapshot| snapshot.row(&bytes)));
        }
    }
    Ok(rows)
}

/// The stored segments of one manifest log, and those that are known to be gone.
struct Segments<'a> {
    log: &'a ManifestLog,
    archive: ArchiveId,
    /// The first index and id of the segments at each end, the best first.
    by_end: BTreeMap<Index, Vec<(Index, SegmentId)>>,
    /// The first index and id of the segment at each end whose loss is accepted.
    lost: BTreeMap<Index, (Index, SegmentId)>,
    note: Expired,
}

/// A part of a rebuilt history.
enum Piece {
    Stored(SegmentRow),
    /// Entries up to `end` that have expired, or whose segment is an accepted loss.
    Absent {
        end: Index,
        lost: Option<SegmentId>,
    },
}

impl<'a> Segments<'a> {
    async fn list(log: &'a ManifestLog, archive: ArchiveId, floor: &Floor) -> Result<Self> {
        let mut by_end = BTreeMap::<_, Vec<_>>::new();
        let mut lost = BTreeMap::new();
        for folder in [
            ShardFolder::Segments.prefix(log.branch(), log.shard()),
            paths::merged_prefix(log.branch(), log.shard()),
        ] {
            let mut listed = log.store().list(&folder, None);
            while let Some(object) = listed.try_next().await? {
                if let Some(ObjectKey::Segment { first, end, id, .. }) =
                    object.key.filter(ObjectKey::is_segment)
                    && first < end
                {
                    by_end.entry(end).or_default().push((first, id));
                }
            }
            for key in floor.lost.iter().filter(|key| key.starts_with(&folder)) {
                if let Some(ObjectKey::Segment { first, end, id, .. }) = ObjectKey::parse(key)
                    && first < end
                    && id != UNKNOWN_SEGMENT
                {
                    lost.insert(end, (first, id));
                }
            }
        }
        let note = Expired::of(log.store(), log.branch(), log.shard()).await?;
        let mut segments = Self { log, archive, by_end, lost, note };
        segments.sort_by_cost();
        Ok(segments)
    }

    /// Prefers the segments that lead back to the start with the fewest lost entries, and then with the least thinning. A revived branch
    /// may need any dropped batch, and a later horizon has dropped more.
    fn sort_by_cost(&mut self) {
        let mut best = BTreeMap::<Index, (u64, u128)>::new();
        for (end, mut candidates) in self.by_end.clone() {
            let cost = |&(first, id): &(Index, SegmentId)| {
                let thinned = Rewritten::of(id).filter(|found| found.kind == RewrittenKind::Thinned);
                let thinning =
                    thinned.map_or(0, |found| u128::from(found.horizon) * u128::from(end.since(first)));
                let mut position = first;
                let mut lost = 0;
                while position > self.log.start().end && !best.contains_key(&position) {
                    let (start, loss) = self.gap_before(position);
                    lost += loss.map_or(0, |_| position.since(start));
                    position = start;
                }
                let before = best.get(&position).copied().unwrap_or_default();
                (before.0 + lost, before.1 + thinning)
            };
            candidates.sort_by_cached_key(|candidate| {
                (cost(candidate), candidate.0, Reverse(Rewritten::of(candidate.1).map(|found| found.horizon)))
            });
            best.insert(end, cost(&candidates[0]));
            self.by_end.insert(end, candidates);
        }
    }

    /// An intact segment that has all entries of a lost row, and more.
    async fn unused_copy(&self, rows: &[SegmentRow], lost: &[String]) -> Result<Option<ObjectKey>> {
        for row in rows.iter().filter(|row| lost.contains(&self.key(row.first, row.end, row.id).to_string()))
        {
            let later = self.by_end.range(row.end.next()..);
            for (end, _) in
                later.filter(|(_, candidates)| candidates.iter().any(|(first, _)| *first <= row.first))
            {
                if let Some((copy, true)) = self.ending_at(*end, None).await?
                    && copy.first <= row.first
                {
                    return Ok(Some(self.key(copy.first, copy.end, copy.id)));
                }
            }
        }
        Ok(None)
    }

    /// Rebuilds the rows of the history up to `tip`. Also returns the keys of the rows whose segments are missing or corrupt, but have not
    /// expired.
    async fn rows_up_to(&self, tip: HistoryPoint) -> Result<(Vec<SegmentRow>, Vec<String>)> {
        let mut pieces = Vec::new();
        let mut losses = Vec::new();
        let mut end = tip.end;
        let mut chain = Some(tip.chain);
        while end > self.log.start().end {
            let found = self.ending_at(end, chain).await?;
            chain = found.as_ref().map(|(row, _)| row.chain_before);
            let (first, lost) = match &found {
                Some((row, is_intact)) => (row.first, (!is_intact).then_some(row.id)),
                None => self.gap_before(end),
            };
            losses.extend(lost.map(|id| self.key(first, end, id).to_string()));
            pieces.push(found.map_or(Piece::Absent { end, lost }, |(row, _)| Piece::Stored(row)));
            end = first;
        }
        let mut rows: Vec<SegmentRow> = Vec::new();
        while let Some(piece) = pieces.pop() {
            let before = rows.last().map_or(self.log.start(), HistoryPoint::after);
            rows.push(match (piece, pieces.last()) {
                (Piece::Stored(row), _) => row,
                (Piece::Absent { lost, .. }, None) => absent_row(before, tip, lost),
                (Piece::Absent { end, lost }, Some(Piece::Absent { .. })) => {
                    absent_row(before, HistoryPoint { end, ..before }, lost)
                }
                (Piece::Absent { end, lost }, Some(Piece::Stored(next))) => absent_row(
                    before,
                    HistoryPoint { end, chain: next.chain_before, time: next.first_time, ..before },
                    lost,
                ),
            });
        }
        Ok((rows, losses))
    }

    fn key(&self, first: Index, end: Index, id: SegmentId) -> ObjectKey {
        ObjectKey::Segment { branch: self.log.branch().clone(), shard: self.log.shard(), first, end, id }
    }

    /// The best segment with this end, and with this chain value if it is known. Also returns whether its batches are intact.
    async fn ending_at(&self, end: Index, chain: Option<Hash>) -> Result<Option<(SegmentRow, bool)>> {
        let mut partial = None;
        for &(first, id) in self.by_end.get(&end).into_iter().flatten() {
            let key = self.key(first, end, id);
            let identity = SegmentIdentity {
                archive: self.archive,
                branch: self.log.branch().clone(),
                shard: self.log.shard(),
                segment: id,
            };
            let bytes = self.log.store().get(&key, MAX_PUT_BYTES).await;
            match compute_in_background(move || LoadedSegment::derive_row(key.to_string(), bytes?, &identity))
                .await?
            {
                Ok((row, _))
                    if (row.first, row.end) != (first, end)
                        || chain.is_some_and(|chain| chain != row.chain_after) => {}
                Ok(found @ (_, true)) => return Ok(Some(found)),
                Ok(found) => partial = partial.or(Some(found)),
                Err(error) if error.is_damage() => tracing::warn!(%error, "ignoring a corrupt segment"),
                Err(error) => return Err(Error::Archive(error.into())),
            }
        }
        Ok(partial)
    }

    /// The start of the entries before `end` that no readable segment has. Unless they have expired, also an id for their lost segment.
    fn gap_before(&self, end: Index) -> (Index, Option<SegmentId>) {
        let stored = self.by_end.range(..end).next_back().map_or(self.log.start().end, |(end, _)| *end);
        let noted = self.note.ranges.iter().rfind(|noted| noted.first < end);
        match (noted, self.lost.get(&end)) {
            (_, Some((first, id))) => (*first, Some(*id)),
            (Some(noted), None) if end <= noted.end => {
                (noted.first.max(stored), (noted.due == Expired::NEVER_DUE).then_some(UNKNOWN_SEGMENT))
            }
            _ => (noted.map_or(stored, |noted| noted.end.max(stored)), Some(UNKNOWN_SEGMENT)),
        }
    }
}

/// A row for entries whose segment is gone. Any stream may have records in a lost one, whereas those in an expired one are trimmed.
fn absent_row(before: HistoryPoint, after: HistoryPoint, lost: Option<SegmentId>) -> SegmentRow {
    SegmentRow {
        id: lost.unwrap_or(UNKNOWN_SEGMENT),
        first: before.end,
        end: after.end,
        first_time: before.time,
        last_time: after.time,
        last_term: after.term,
        bytes: 1,
        records: 0,
        record_times: lost.map(|_| (i64::MIN, i64::MAX)),
        has_user_entries: true,
        chain_before: before.chain,
        chain_after: after.chain,
        streams: if lost.is_some() { StreamFilter::Any } else { StreamFilter::of([]) },
        hash: Hash::from_bytes([0; 32]),
        level: 0,
    }
}
