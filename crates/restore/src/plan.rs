//! Plans a restore: finds each shard's restore position and the objects that it needs, and checks that they are present.

mod fallback;
mod presence;

use std::sync::Arc;

use duramen_archive::{
    Blocking, BranchView, ClosedTimes, Cut, History, HistoryOptions, HistoryPoint, Needs, SegmentCache,
    ShardView, for_shards,
};
use duramen_text::when;
use duramen_types::placement::{RECOVERY_TERM_STEP, StoredPlacement};
use duramen_types::{ArchiveId, BranchName, HybridTime, Index, RestorePointName, ShardId};
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};

use crate::point::NextEntry;
use crate::{Error, Position, Result, Target, clock_jump, expiry, point};

pub(crate) use fallback::{check_readable_to_end, lost_ends, with_fallback};

/// The outcome that the error of a failed plan states.
pub(crate) const NOTHING_DONE: &str = "Nothing was restored";
/// How many shards are searched concurrently for the objects that they need. Each search holds shard states in memory.
pub(crate) const SHARD_CONCURRENCY: usize = 8;
/// Enough for the few blocks that a plan reads.
const CACHE_BYTES: usize = 8 << 20;

/// A fully resolved restore: the same plan always yields the same history. Its JSON form is a valid `--target-position`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    pub archive: ArchiveId,
    /// The archive's URL at planning time, without secrets.
    pub url: String,
    /// The source branch.
    pub branch: BranchName,
    /// The requested target.
    pub target: Target,
    /// The time of the restore position. New entries on the restored branch get later times.
    pub time: HybridTime,
    /// `time` in RFC 3339 format.
    pub at: String,
    /// Whether the position includes exactly the entries up to `time` on every shard. It is `false` for position and latest-per-shard
    /// targets, and for a time at which a shard may have had entries that `cluster recover` gave up.
    pub consistent: bool,
    /// Every shard of the archive, the meta shard first.
    pub shards: Vec<PlannedShard>,
    /// The objects that the restored history needs, if they were counted.
    pub reach: Option<Reach>,
}

/// One shard of a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlannedShard {
    pub shard: ShardId,
    pub cut: HistoryPoint,
    /// The end of the shard's archived entries.
    pub archived: Index,
    /// The shard's closed timestamp, up to which the archive is known to be complete.
    pub closed: HybridTime,
    pub reach: Option<Reach>,
}

/// Counts of the archive objects that a restore position needs. All of them were found to be present.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reach {
    pub segments: u64,
    pub snapshots: u64,
    /// The total size of the segments and snapshots.
    pub bytes: u64,
}

impl Reach {
    pub(crate) const fn plus(self, other: Self) -> Self {
        Self {
            segments: self.segments.saturating_add(other.segments),
            snapshots: self.snapshots.saturating_add(other.snapshots),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }

    pub const fn objects(&self) -> u64 {
        self.segments.saturating_add(self.snapshots)
    }
}

impl Plan {
    /// The plan's restore position, in the form that a branch description stores.
    pub fn cut(&self) -> Cut {
        Cut { time: self.time, shards: self.shards.iter().map(|planned| planned.cut).collect() }
    }
}

/// Finds each shard's position for a restore of `view` to `target`, and checks that every needed object is present.
///
/// Read-only. Fails if the archive is not known to cover the target, if there is a gap before the target, or if an object is missing. The
/// error names the cause and, for a gap or a missing object, the latest point in time that can still be restored. Costs the requests of
/// [`History::needs`] for each shard, and one listing page per 1,000 segments.
pub async fn plan(view: &BranchView, target: &Target) -> Result<Plan> {
    match plan_without_fallback(view, target).await {
        Err(error) => Err(with_fallback(view, error, NOTHING_DONE).await),
        planned => planned,
    }
}

/// Like [`plan`], but doesn't check or count the needed objects. Costs a few requests per shard, regardless of the length of the history.
pub(crate) async fn cut(view: &BranchView, target: &Target) -> Result<Plan> {
    match cut_without_fallback(view, target).await {
        Err(error) => Err(with_fallback(view, error, NOTHING_DONE).await),
        cut => cut,
    }
}

async fn plan_without_fallback(view: &BranchView, target: &Target) -> Result<Plan> {
    let mut plan = cut_without_fallback(view, target).await?;
    let shards = stream::iter(plan.shards.clone())
        .map(|planned| async move {
            let reach = reach(view, planned.shard, planned.cut.end).await?;
            Ok::<_, Error>(PlannedShard { reach: Some(reach), ..planned })
        })
        .buffered(SHARD_CONCURRENCY);
    plan.shards = shards.try_collect().await?;
    let sum = |sum: Reach, planned: &PlannedShard| sum.plus(planned.reach.unwrap_or_default());
    plan.reach = Some(plan.shards.iter().fold(Reach::default(), sum));
    Ok(plan)
}

async fn cut_without_fallback(view: &BranchView, target: &Target) -> Result<Plan> {
    loop {
        match find_cut(view, target).await {
            Err(error) if error.suspect_in(view.store()) => {}
            plan => return plan,
        }
    }
}

fn find_cut<'a>(view: &'a BranchView, target: &'a Target) -> BoxFuture<'a, Result<Plan>> {
    Box::pin(async move {
        let closed = ClosedTimes::of(view).await?;
        let resolved = resolve(view, target, &closed).await?;
        let shards =
            for_shards(view.shard_ids().map(|shard| plan_shard(view, shard, &resolved, &closed))).await;
        if shards.as_ref().err().is_none_or(Error::is_damage) {
            expiry::check(view.store(), view.branch(), |kept| match (&shards, &resolved) {
                (Ok(shards), _) => kept.covers(shards.iter().map(|shard| shard.planned.cut.end)),
                // The segment that contains the restore position may have expired.
                (Err(_), ResolvedTarget::Time(time)) => kept.time <= *time,
                (Err(_), ResolvedTarget::Position(position)) => {
                    kept.covers(position.shards.values().map(|at| at.end))
                }
                (Err(_), ResolvedTarget::Ends) => true,
            })
            .await?;
        }
        let shards = shards?;
        let latest = shards.iter().map(|shard| shard.planned.cut.time).max().unwrap_or_default();
        let (time, consistent) = match &resolved {
            ResolvedTarget::Time(time) => (*time, true),
            // No earlier than any included entry, so that new entries are later than all of them.
            ResolvedTarget::Position(position) => (position.time.unwrap_or_default().max(latest), false),
            ResolvedTarget::Ends => (latest, false),
        };
        let first = shards.iter().filter_map(|shard| shard.first).min();
        if let (true, Some(first)) = (consistent, first)
            && time < first
        {
            let (url, branch) = url_and_branch(view);
            return Err(Error::BeforeWindow { url, branch, asked: time, first });
        }
        // Restore points and the latest closed timestamp are times of the log, and are exact whatever its clock did.
        if let Target::Time(asked) = *target {
            let points = shards.iter().map(|shard| (shard.planned.shard, shard.planned.cut)).collect();
            let next: Vec<_> = shards.iter().filter_map(|shard| shard.next.clone()).collect();
            if let Some(jump) = clock_jump::find(view, asked, &closed, &points, &next).await? {
                let (url, branch) = url_and_branch(view);
                return Err(Error::NotClosed { url, branch, asked, closed: jump.before, shard: jump.shard });
            }
        }
        let consistent = consistent && !Box::pin(is_torn_by_recovery(view, &shards)).await?;
        Ok(Plan {
            archive: view.identity().archive,
            url: view.store().url().to_string(),
            branch: view.branch().name.clone(),
            target: target.clone(),
            time,
            at: when::format(time),
            consistent,
            shards: shards.into_iter().map(|shard| shard.planned).collect(),
            reach: None,
        })
    })
}

/// Whether the position is between a loss of entries and the end of its `cluster recover`.
async fn is_torn_by_recovery(view: &BranchView, shards: &[ShardCut]) -> Result<bool> {
    if shards.iter().any(|shard| shard.may_lack_entries) {
        return Ok(true);
    }
    if shards.iter().all(|shard| shard.planned.cut.term.get() < RECOVERY_TERM_STEP) {
        return Ok(false);
    }
    let meta =
        history(view).state_at(&view.readable(ShardId::META).await?, shards[0].planned.cut.end).await?;
    Ok(meta.placement().is_some_and(StoredPlacement::has_unfinished_recovery))
}

/// A target after restore point names and `Latest` have been resolved to a time.
enum ResolvedTarget<'a> {
    Time(HybridTime),
    Position(&'a Position),
    Ends,
}

async fn resolve<'a>(
    view: &BranchView,
    target: &'a Target,
    closed: &ClosedTimes,
) -> Result<ResolvedTarget<'a>> {
    let time = match target {
        Target::Time(time) => *time,
        Target::Name(name) => restore_point(view, name).await?,
        Target::Latest => {
            Box::pin(fallback::check_complete(view, closed)).await?;
            Box::pin(fallback::check_recovery_point(view, closed)).await?;
            closed.latest()
        }
        Target::LatestPerShard => {
            Box::pin(fallback::check_complete(view, closed)).await?;
            return Ok(ResolvedTarget::Ends);
        }
        Target::Position(position) => {
            check_position(view, position)?;
            return Ok(ResolvedTarget::Position(position));
        }
    };
    let (url, branch) = url_and_branch(view);
    let shard = closed.slowest().unwrap_or_default();
    let now = view.store().clock().now();
    if time > now && time > closed.latest() {
        return Err(Error::FutureTarget { asked: time, now });
    }
    if time > closed.latest() || closed.latest() == HybridTime::ZERO {
        // The objects that would cover a later time may be missing. If so, report that instead.
        check_readable_to_end(view, closed).await?;
    }
    if closed.latest() == HybridTime::ZERO {
        return Err(Error::NothingClosed { url, branch, shard });
    }
    if time > closed.latest() {
        return Err(Error::NotClosed { url, branch, asked: time, closed: closed.latest(), shard });
    }
    Ok(ResolvedTarget::Time(time))
}

fn check_position(view: &BranchView, position: &Position) -> Result<()> {
    let wanted: Vec<_> = view.shard_ids().filter(|shard| !position.shards.contains_key(shard)).collect();
    if !wanted.is_empty() {
        let names = wanted.iter().map(ShardId::to_string).collect::<Vec<_>>().join(", ");
        return Err(Error::Position { reason: format!("no index is given for shard {names}") });
    }
    match position.shards.keys().find(|shard| shard.get() > view.identity().shards) {
        Some(shard) => {
            let reason =
                format!("the archive has no shard {shard} (its shards are 0 to {})", view.identity().shards);
            Err(Error::Position { reason })
        }
        None => Ok(()),
    }
}

/// Looks up the time of a restore point in the latest archived state of the meta shard.
pub(crate) async fn restore_point(view: &BranchView, name: &RestorePointName) -> Result<HybridTime> {
    let meta = view.shard(ShardId::META).await?;
    let state = history(view).state_at(&meta, meta.tip().end).await?;
    state.restore_point(name).ok_or_else(|| {
        let (url, branch) = url_and_branch(view);
        let known = state.restore_points().map(|(name, _)| name.clone()).collect();
        Error::UnknownRestorePoint { url, branch, name: name.clone(), known }
    })
}

/// A reader of the view's history with a small cache.
pub(crate) fn history(view: &BranchView) -> History {
    let cache = SegmentCache::new(CACHE_BYTES);
    let options = HistoryOptions { blocking: Blocking::for_current_runtime(), ..HistoryOptions::default() };
    History::new(view.store().clone(), view.identity().archive, cache, options)
}

/// One shard of a plan, with the entries that decide whether a target time can be restored.
struct ShardCut {
    planned: PlannedShard,
    /// The time of the shard's first entry.
    first: Option<HybridTime>,
    /// The first entry after a target time.
    next: Option<NextEntry>,
    may_lack_entries: bool,
}

async fn plan_shard(
    view: &BranchView,
    shard: ShardId,
    resolved: &ResolvedTarget<'_>,
    closed: &ClosedTimes,
) -> Result<ShardCut> {
    let rows = view.readable(shard).await?;
    let first = first_time(view, &rows).await?;
    let (cut, next) = match resolved {
        ResolvedTarget::Time(time) => point::around(view, &rows, *time).await?,
        ResolvedTarget::Ends => (rows.tip(), None),
        ResolvedTarget::Position(position) => {
            let wanted = position.shards.get(&shard).copied();
            let Some(wanted) = wanted else {
                return Err(Error::Position { reason: format!("no index is given for shard {shard}") });
            };
            let point = point::at_index(view, &rows, wanted.end).await?;
            if wanted.chain.is_some_and(|chain| chain != point.chain) {
                let reason =
                    format!("the history of shard {shard} at index {} doesn't match the plan", wanted.end);
                return Err(Error::Position { reason });
            }
            (point, None)
        }
    };
    let closed = closed.shards.get(&shard).copied().unwrap_or_default();
    let planned = PlannedShard { shard, cut, archived: rows.tip().end, closed, reach: None };
    let may_lack_entries = matches!(resolved, ResolvedTarget::Time(time) if cut.time < *time)
        && match Box::pin(point::follows_recovery(view, &rows, cut)).await {
            // That segment may have expired. The plan reports it if the restore needs it.
            Err(error) if error.is_damage() => false,
            follows => follows?,
        };
    Ok(ShardCut { planned, first, next, may_lack_entries })
}

/// The time of the shard's first timestamped entry. The initial entries of a new shard have no time. Fails if the history doesn't start at
/// index 0.
pub(crate) async fn first_time(view: &BranchView, rows: &ShardView) -> Result<Option<HybridTime>> {
    let Some(first) = rows.cursor(Index::ZERO, None).next().await? else { return Ok(None) };
    if first.visible.start != Index::ZERO {
        let reason = format!("the first archived entry has index {}", first.visible.start);
        return Err(Error::Gap { branch: first.branch, shard: rows.shard(), reason });
    }
    point::first_time(view, rows).await
}

/// Like `cut`, but also checks that the segments that a node replays at startup are present. Costs one listing per shard.
pub(crate) async fn cut_to_start(view: &BranchView, target: &Target) -> Result<Plan> {
    if view.store().ignores_floor() {
        // If the retention horizon is ignored, nothing guarantees that the records are present, so check every object.
        return plan(view, target).await;
    }
    let plan = cut(view, target).await?;
    let replayed = plan.shards.iter().map(|planned| async move {
        let rows = view.readable(planned.shard).await?;
        let end = planned.cut.end;
        let snapshot = rows.snapshot_at(end).await?;
        let mut needs = Needs::default();
        needs.replayed = snapshot.map_or(Index::ZERO, |snapshot| snapshot.row.index);
        presence::check(view.store(), &rows, needs, end).await
    });
    match for_shards(replayed).await {
        Ok(_) => Ok(plan),
        Err(error) => Err(with_fallback(view, error, NOTHING_DONE).await),
    }
}

/// Checks and counts every object that restoring a shard to `end` needs.
fn reach(view: &BranchView, shard: ShardId, end: Index) -> BoxFuture<'_, Result<Reach>> {
    Box::pin(async move {
        let rows = view.readable(shard).await?;
        let store = view.store();
        let history = history(view);
        // This comes first, because it makes the view use the inputs of a thinned segment if they are needed and still exist.
        let is_complete = history.check_not_dropped(&rows, end..=end).await;
        let needs = history.needs_of_both_views(view.branch(), &rows, end).await?;
        let mut reach = presence::check(store, &rows, needs, end).await?;
        is_complete?;
        let mut nearest = rows.snapshot_at(end).await?;
        while let Some(snapshot) = nearest {
            match store.size(&snapshot.key()).await {
                Ok(bytes) if bytes == snapshot.row.bytes => {
                    reach.snapshots = 1;
                    reach.bytes = reach.bytes.saturating_add(bytes);
                    break;
                }
                // An earlier snapshot and the segments after it yield the same state.
                Ok(_) => {}
                Err(error) if error.is_missing() => {}
                Err(error) => return Err(error.into()),
            }
            nearest = rows.snapshot_before(&snapshot).await?;
        }
        Ok(reach)
    })
}

fn url_and_branch(view: &BranchView) -> (Arc<str>, BranchName) {
    (Arc::clone(view.store().url()), view.branch().name.clone())
}
