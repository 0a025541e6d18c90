//! Finds exact points in a shard's history: the first entry after a point in time, and the chain value before an index.
//!
//! A lookup reads the entry table of the one segment that contains the point, regardless of the length of the history.

use std::time::Duration;

use duramen_archive::{BranchView, EntryRow, HistoryPoint, SegmentError, ShardView, ViewRow};
use duramen_types::placement::RECOVERY_TERM_STEP;
use duramen_types::{HybridTime, Index, leaf};

use crate::{Error, Result};

/// The first entry of a shard after a point in time.
#[derive(Debug, Clone)]
pub(crate) struct NextEntry {
    pub time: HybridTime,
    pub segment: ViewRow,
}

/// The point before the first entry that is later than `time`.
pub(crate) async fn at_time(view: &BranchView, shard: &ShardView, time: HybridTime) -> Result<HistoryPoint> {
    Ok(around(view, shard, time).await?.0)
}

/// Like [`at_time`], and also returns that entry if it is archived.
pub(crate) async fn around(
    view: &BranchView,
    shard: &ShardView,
    time: HybridTime,
) -> Result<(HistoryPoint, Option<NextEntry>)> {
    if let Some(first) = shard.first_after(time).await? {
        let mut cursor = shard.cursor(first.visible.start, None);
        while let Some(row) = cursor.next().await? {
            if row.row.last_time <= time {
                continue;
            }
            // A segment that is clipped at an ancestor's fork point may have no visible entry that is later.
            let is_later = |entry: &EntryRow| entry.time > time && row.visible.contains(&entry.id.index);
            let found = match row.row.first_time > time {
                // This case doesn't read the segment, which may be missing.
                true => Scan::Stopped { before: None, time: row.row.first_time },
                false => scan(view, &row, is_later).await?,
            };
            if let Scan::Stopped { before, time } = found {
                let point = match before {
                    Some(point) => point,
                    None => at_index(view, shard, row.visible.start).await?,
                };
                return Ok((point, Some(NextEntry { time, segment: row })));
            }
        }
    }
    Ok((shard.tip(), None))
}

/// Whether `cluster recover` has continued the shard between its last entry with a time and `point`.
pub(crate) async fn follows_recovery(
    view: &BranchView,
    shard: &ShardView,
    point: HistoryPoint,
) -> Result<bool> {
    let Some(earlier_term) = point.term.get().checked_sub(RECOVERY_TERM_STEP) else { return Ok(false) };
    if point.time == HybridTime::ZERO {
        return Ok(true);
    }
    let last_timed = at_time(view, shard, point.time.before(Duration::from_micros(1))).await?.end;
    Ok(at_index(view, shard, last_timed.next()).await?.term.get() <= earlier_term)
}

/// The point before `index`, which must not exceed the end of the archived entries.
pub(crate) async fn at_index(view: &BranchView, shard: &ShardView, index: Index) -> Result<HistoryPoint> {
    let tip = shard.tip();
    if index == tip.end { Ok(tip) } else { from_preceding_entry(view, shard, index).await }
}

/// The point before `index`, derived from the preceding entry. At the start of a branch, this doesn't trust the branch's own description.
pub(crate) async fn from_preceding_entry(
    view: &BranchView,
    shard: &ShardView,
    index: Index,
) -> Result<HistoryPoint> {
    let Some(last) = index.previous() else { return Ok(HistoryPoint::genesis(shard.shard())) };
    let Some(row) = shard.containing(last).await? else {
        if let Some(obstacle) = shard.obstacle() {
            return Err(obstacle.clone().into());
        }
        let branch = view.branch().name.clone();
        let end = shard.tip().end;
        return Err(Error::BeyondEnd { branch, shard: shard.shard(), asked: index, end });
    };
    if row.row.end == index && !row.row.is_placeholder() {
        return Ok(HistoryPoint::after(&row.row));
    }
    match scan(view, &row, |entry| entry.id.index == index).await? {
        Scan::Stopped { before: Some(point), .. } => Ok(point),
        // The segment begins before `index` and ends after it.
        Scan::Stopped { before: None, .. } | Scan::Exhausted => {
            let reason = format!("segment {} does not contain index {index}", row.key());
            Err(Error::Gap { branch: row.branch.clone(), shard: shard.shard(), reason })
        }
    }
}

/// The time of the first entry that has one.
pub(crate) async fn first_time(view: &BranchView, shard: &ShardView) -> Result<Option<HybridTime>> {
    let Some(first) = shard.first_after(HybridTime::ZERO).await? else { return Ok(None) };
    let mut cursor = shard.cursor(first.visible.start, None);
    while let Some(row) = cursor.next().await? {
        if row.row.first_time > HybridTime::ZERO {
            return Ok(Some(row.row.first_time));
        }
        let reader = view.open_segment(&row).await?;
        for number in 0..reader.index().entry_pages() {
            let page = reader.entry_page(number).await?;
            let timed = page.iter().find(|entry| entry.time > HybridTime::ZERO);
            if let Some(found) = timed.filter(|entry| row.visible.contains(&entry.id.index)) {
                return Ok(Some(found.time));
            }
        }
    }
    Ok(None)
}

enum Scan {
    /// An entry with this time was found. `before` is the point before it, or `None` if it is the segment's first.
    Stopped { before: Option<HistoryPoint>, time: HybridTime },
    /// No visible entry was found.
    Exhausted,
}

/// Reads a segment's whole entry table, verifies its chain from end to end, and finds the first entry that matches `wanted`.
async fn scan(view: &BranchView, row: &ViewRow, wanted: impl Fn(&EntryRow) -> bool) -> Result<Scan> {
    let reader = view.open_segment(row).await?;
    let mut chain = row.row.chain_before;
    let mut before = None;
    let mut found = Scan::Exhausted;
    for number in 0..reader.index().entry_pages() {
        for entry in reader.entry_page(number).await? {
            if matches!(found, Scan::Exhausted) && wanted(&entry) {
                found = Scan::Stopped { before, time: entry.time };
            }
            chain = chain.extend(&leaf(entry.id, entry.time, &entry.head_bytes));
            let end = entry.id.index.next();
            let term = entry.id.term;
            let time = entry.time;
            before = Some(HistoryPoint { end, chain, term, time });
        }
    }
    if chain == row.row.chain_after {
        return Ok(found);
    }
    Err(SegmentError::Altered {
        object: row.key().to_string(),
        part: "entry table".to_owned(),
        reason: "its final chain value doesn't match its manifest".to_owned(),
    }
    .into())
}
