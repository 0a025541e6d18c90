//! Detects a target time at which the log's clock was ahead of the real time.
//!
//! A log's time never goes back. After a jump ahead, records carry times that have not come yet, and a restore to a wall-clock time
//! would leave out records that were acknowledged before it. Two clocks can show that an entry was stamped ahead:
//!
//! - this machine's, until it catches up with the log;
//! - the object store's, at any later time, because no entry is written after its segment is stored.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_archive::{BranchView, ClosedTimes, HistoryPoint, ObjectKey, Rewritten, ShardView, ViewRow};
use duramen_types::{HybridTime, ShardId};

use crate::point::{self, NextEntry};
use crate::{Position, PositionShard, Result};

/// How far ahead of another clock the log may be without that being a jump.
const MAX_LEAD: Duration = Duration::from_secs(5);

/// A jump ahead of the log's clock that makes a target time ambiguous.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClockJump {
    /// The time of the last entry before the target. It works as a target.
    pub before: HybridTime,
    /// The time of the first entry after the target, which was written earlier than that time.
    pub after: HybridTime,
    /// The position between the two entries. It works as a target.
    pub position: Position,
    /// The shard of the later entry.
    pub shard: ShardId,
}

/// Returns the clock jump that prevents restoring `view` to `target`, if there is one. Read-only.
///
/// [`plan`](crate::plan()) and every restore reject such a target with [`Error::NotClosed`](crate::Error::NotClosed), whose `closed` is
/// [`ClockJump::before`]. Retrying doesn't help.
pub async fn clock_jump(view: &BranchView, target: HybridTime) -> Result<Option<ClockJump>> {
    let closed = ClosedTimes::of(view).await?;
    if target > closed.latest() {
        return Ok(None);
    }
    let mut points = BTreeMap::new();
    let mut next = Vec::new();
    for shard in view.shard_ids() {
        let (point, entry) = point::around(view, &view.readable(shard).await?, target).await?;
        points.insert(shard, point);
        next.extend(entry);
    }
    find(view, target, &closed, &points, &next).await
}

/// Like [`clock_jump`], given each shard's point at the target and the entries that follow those points.
pub(crate) async fn find(
    view: &BranchView,
    target: HybridTime,
    closed: &ClosedTimes,
    points: &BTreeMap<ShardId, HistoryPoint>,
    next: &[NextEntry],
) -> Result<Option<ClockJump>> {
    let future = view.store().clock().now().after(MAX_LEAD);
    let before = points.values().map(|point| point.time).max().unwrap_or_default();
    // Such a target was taken from the log, as from an append's response or from `list`, and is no wall-clock time.
    if target == before || target == closed.latest() || before > future {
        return Ok(None);
    }
    let (after, shard, is_ahead) = match next.iter().min_by_key(|entry| entry.time) {
        Some(entry) => {
            (entry.time, entry.segment.shard, entry.time > future || was_stored_early(view, entry).await?)
        }
        // Only a tick has jumped so far. Records that follow it may have been acknowledged and not yet archived.
        None => (closed.latest(), closed.slowest().unwrap_or_default(), closed.latest() > future),
    };
    let shards = points
        .iter()
        .map(|(shard, point)| (*shard, PositionShard { end: point.end, chain: Some(point.chain) }));
    let position = Position { shards: shards.collect(), time: Some(before) };
    Ok(is_ahead.then_some(ClockJump { before, after, position, shard }))
}

/// Whether the store had the entry before the time that it is stamped with. Normally one request.
async fn was_stored_early(view: &BranchView, entry: &NextEntry) -> Result<bool> {
    let rows = view.readable(entry.segment.shard).await?;
    let stamped = |segment: ViewRow| (segment.key(), segment.row.last_time);
    let witness = match Rewritten::of(entry.segment.row.id) {
        None => Some((entry.segment.key(), entry.time)),
        Some(_) => next_original(&rows, &entry.segment).await?.map(stamped),
    };
    let Some((key, time)) = witness else { return Ok(false) };
    let Some(lead) = lead(view, &key, time).await?.filter(|lead| *lead > MAX_LEAD) else { return Ok(false) };
    // A store whose clock is behind makes every object look early. Only a difference from other objects shows a jump.
    let root = view.line().next().map(|root| (ObjectKey::Branch(root.name.clone()), root.created));
    let previous = match entry.segment.visible.start.previous() {
        Some(index) => rows.containing(index).await?,
        None => None,
    };
    // Merging keeps the predecessor of a jump, unless that is in an ancestor.
    let previous = previous
        .filter(|previous| previous.row.level == 0 || previous.branch == entry.segment.branch)
        .map(stamped)
        .or(root);
    let newest = match rows.tip().end.previous() {
        Some(index) => rows.containing(index).await?.map(stamped),
        None => None,
    };
    for (key, time) in previous.into_iter().chain(newest) {
        if self::lead(view, &key, time).await?.is_some_and(|usual| lead > usual + MAX_LEAD) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The next segment of the same branch that a node has uploaded. Merging keeps the predecessor of a jump, so if the clock was ahead for
/// that segment, it was also ahead for the `rewritten` one.
async fn next_original(rows: &ShardView, rewritten: &ViewRow) -> Result<Option<ViewRow>> {
    let mut cursor = rows.cursor(rewritten.visible.end, None);
    while let Some(segment) = cursor.next().await?.filter(|segment| segment.branch == rewritten.branch) {
        if Rewritten::of(segment.row.id).is_none() {
            return Ok(Some(segment));
        }
    }
    Ok(None)
}

/// How much later `time` is than the moment at which the object was stored. `None` if the object is gone or the store doesn't say.
async fn lead(view: &BranchView, key: &ObjectKey, time: HybridTime) -> Result<Option<Duration>> {
    // A rewritten segment was stored long after its entries.
    if Rewritten::at(key).is_some() {
        return Ok(None);
    }
    match view.store().modified(key).await {
        Err(error) if error.is_missing() => Ok(None),
        stored => Ok(stored?.map(|stored| time.since(stored))),
    }
}
