//! What a restore would do: the cut of every shard, what it reaches, and whether all of it is there.

mod whole;

use std::sync::Arc;

use duramen_archive::{
    BranchView, ClosedTimes, Cut, History, HistoryOptions, HistoryPoint, Needs, Present, SegmentCache,
    ShardView, Store,
};
use duramen_text::when;
use duramen_types::{ArchiveId, BranchName, HybridTime, Index, RestorePointName, ShardId};
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};

use crate::expiry::Notes;
use crate::point::NextEntry;
use crate::{Error, Position, Result, Target, clock_jump, expiry, point};

pub(crate) use whole::{check as check_whole, explained};

/// What there is to say of a plan that fails.
const NOTHING_DONE: &str = "Nothing was restored";
/// How many shards are looked at together.
pub(crate) const SHARDS_AT_ONCE: usize = 8;
/// Enough for the few blocks that a plan reads.
const CACHE_BYTES: usize = 8 << 20;

/// A restore, decided: the same plan always gives the same history. As JSON it is a `--target-position`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    pub archive: ArchiveId,
    /// Where the archive was when the plan was made, without secrets.
    pub url: String,
    /// The branch that is restored from.
    pub branch: BranchName,
    /// What was asked for.
    pub target: Target,
    /// The instant of the cut: new entries of the restored history are later.
    pub time: HybridTime,
    /// The same as RFC 3339, for people.
    pub at: String,
    /// Whether the cut holds exactly the entries up to `time` on every shard; not so for positions and
    /// latest-per-shard.
    pub consistent: bool,
    /// Every shard of the archive, the meta shard first.
    pub shards: Vec<PlannedShard>,
    /// What the restored history consists of, if that was asked for.
    pub reach: Option<Reach>,
}

/// One shard of a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlannedShard {
    pub shard: ShardId,
    pub cut: HistoryPoint,
    /// The end of what is archived.
    pub archived: Index,
    /// Up to when the archive proves the shard complete.
    pub closed: HybridTime,
    pub reach: Option<Reach>,
}

/// How much of an archive a cut needs. All of it was found to be there.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reach {
    pub segments: u64,
    pub snapshots: u64,
    /// The size of all of them.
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
    /// The plan's cut, as a branch file states it.
    pub fn cut(&self) -> Cut {
        Cut { time: self.time, shards: self.shards.iter().map(|planned| planned.cut).collect() }
    }
}

/// Decides where a restore of `view` to `target` cuts each shard, and finds every object that it reaches.
///
/// Reads only. A gap before the target, a missing object, or a target that the archive does not prove covered is an
/// error that names it, and the latest instant that can be restored all the same. Requests: those of [`History::needs`] for each
/// shard, and one listing page for each 1,000 segments.
pub async fn plan(view: &BranchView, target: &Target) -> Result<Plan> {
    match plan_here(view, target).await {
        Err(error) => Err(explained(view, error, NOTHING_DONE).await),
        planned => planned,
    }
}

/// The plan without what it reaches: a few requests for each shard, however long the history is.
pub(crate) async fn cut(view: &BranchView, target: &Target) -> Result<Plan> {
    match cut_here(view, target).await {
        Err(error) => Err(explained(view, error, NOTHING_DONE).await),
        cut => cut,
    }
}

async fn plan_here(view: &BranchView, target: &Target) -> Result<Plan> {
    let mut plan = cut_here(view, target).await?;
    let shards = stream::iter(plan.shards.clone())
        .map(|planned| async move {
            let reach = reach(view, planned.shard, planned.cut.end).await?;
            Ok::<_, Error>(PlannedShard { reach: Some(reach), ..planned })
        })
        .buffered(SHARDS_AT_ONCE);
    plan.shards = shards.try_collect().await?;
    let sum = |sum: Reach, planned: &PlannedShard| sum.plus(planned.reach.unwrap_or_default());
    plan.reach = Some(plan.shards.iter().fold(Reach::default(), sum));
    Ok(plan)
}

fn cut_here<'a>(view: &'a BranchView, target: &'a Target) -> BoxFuture<'a, Result<Plan>> {
    Box::pin(async move {
        let closed = ClosedTimes::of(view).await?;
        let resolved = resolve(view, target, &closed).await?;
        let shards = stream::iter(view.shard_ids())
            .map(|shard| plan_shard(view, shard, &resolved, &closed))
            .buffered(SHARDS_AT_ONCE);
        let shards: Result<Vec<ShardCut>> = shards.try_collect().await;
        if shards.as_ref().err().is_none_or(Error::is_damage) {
            expiry::check(view.store(), view.branch(), |kept| match (&shards, &resolved) {
                (Ok(shards), _) => kept.covers(shards.iter().map(|shard| shard.planned.cut.end)),
                // The segment that the cut lies in may have expired.
                (Err(_), Resolved::Time(time)) => kept.time <= *time,
                (Err(_), Resolved::Position(position)) => {
                    kept.covers(position.shards.values().map(|at| at.end))
                }
                (Err(_), Resolved::Ends) => true,
            })
            .await?;
        }
        let shards = shards?;
        let latest = shards.iter().map(|shard| shard.planned.cut.time).max().unwrap_or_default();
        let (time, consistent) = match &resolved {
            Resolved::Time(time) => (*time, true),
            // Later than everything in the cut, so that what follows is later than everything.
            Resolved::Position(position) => (position.time.unwrap_or_default().max(latest), false),
            Resolved::Ends => (latest, false),
        };
        let first = shards.iter().filter_map(|shard| shard.first).min();
        if let (true, Some(first)) = (consistent, first)
            && time < first
        {
            let (url, branch) = place(view);
            return Err(Error::BeforeWindow { url, branch, asked: time, first });
        }
        // Restore points and the latest closed timestamp are times of the log, and are exact whatever its clock did.
        if let Target::Time(asked) = *target {
            let points = shards.iter().map(|shard| (shard.planned.shard, shard.planned.cut)).collect();
            let next: Vec<_> = shards.iter().filter_map(|shard| shard.next.clone()).collect();
            if let Some(jump) = clock_jump::find(view, asked, &closed, &points, &next).await? {
                let (url, branch) = place(view);
                return Err(Error::NotClosed { url, branch, asked, closed: jump.before, shard: jump.shard });
            }
        }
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

/// A target whose names and relative instants are looked up.
enum Resolved<'a> {
    Time(HybridTime),
    Position(&'a Position),
    Ends,
}

async fn resolve<'a>(view: &BranchView, target: &'a Target, closed: &ClosedTimes) -> Result<Resolved<'a>> {
    let time = match target {
        Target::Time(time) => *time,
        Target::Name(name) => restore_point(view, name).await?,
        Target::Latest => {
            whole::check(view, closed).await?;
            closed.latest()
        }
        Target::LatestPerShard => {
            whole::check(view, closed).await?;
            return Ok(Resolved::Ends);
        }
        Target::Position(position) => {
            check_position(view, position)?;
            return Ok(Resolved::Position(position));
        }
    };
    let (url, branch) = place(view);
    let shard = closed.slowest().unwrap_or_default();
    let now = view.store().clock().now();
    if time > now && time > closed.latest() {
        return Err(Error::FutureTarget { asked: time, now });
    }
    if time > closed.latest() || closed.latest() == HybridTime::ZERO {
        // What proves more may be missing.
        whole::check(view, closed).await?;
    }
    if closed.latest() == HybridTime::ZERO {
        return Err(Error::NothingClosed { url, branch, shard });
    }
    if time > closed.latest() {
        return Err(Error::NotClosed { url, branch, asked: time, closed: closed.latest(), shard });
    }
    Ok(Resolved::Time(time))
}

fn check_position(view: &BranchView, position: &Position) -> Result<()> {
    let wanted: Vec<_> = view.shard_ids().filter(|shard| !position.shards.contains_key(shard)).collect();
    if !wanted.is_empty() {
        let names = wanted.iter().map(ShardId::to_string).collect::<Vec<_>>().join(", ");
        return Err(Error::Position { reason: format!("it says nothing of shard {names}") });
    }
    match position.shards.keys().find(|shard| shard.get() > view.identity().shards) {
        Some(shard) => {
            let reason =
                format!("the archive has no shard {shard}, its shards are 0 to {}", view.identity().shards);
            Err(Error::Position { reason })
        }
        None => Ok(()),
    }
}

/// The instant of a restore point, from the latest archived state of the meta shard.
async fn restore_point(view: &BranchView, name: &RestorePointName) -> Result<HybridTime> {
    let meta = view.shard(ShardId::META).await?;
    let state = history(view).state_at(&meta, meta.tip().end).await?;
    state.restore_point(name).ok_or_else(|| {
        let (url, branch) = place(view);
        let known = state.restore_points().map(|(name, _)| name.clone()).collect();
        Error::UnknownRestorePoint { url, branch, name: name.clone(), known }
    })
}

/// A reader of the view's history that keeps little in memory.
pub(crate) fn history(view: &BranchView) -> History {
    let cache = SegmentCache::new(CACHE_BYTES);
    History::new(view.store().clone(), view.identity().archive, cache, HistoryOptions::default())
}

/// One shard of a plan, with the entries that decide whether a target time can be restored.
struct ShardCut {
    planned: PlannedShard,
    /// The time of the shard's first entry.
    first: Option<HybridTime>,
    /// The first entry after a target time.
    next: Option<NextEntry>,
}

async fn plan_shard(
    view: &BranchView,
    shard: ShardId,
    resolved: &Resolved<'_>,
    closed: &ClosedTimes,
) -> Result<ShardCut> {
    let rows = view.readable(shard).await?;
    let first = first_time(view, &rows).await?;
    let (cut, next) = match resolved {
        Resolved::Time(time) => point::around(view, &rows, *time).await?,
        Resolved::Ends => (rows.tip(), None),
        Resolved::Position(position) => {
            let wanted = position.shards.get(&shard).copied();
            let Some(wanted) = wanted else {
                return Err(Error::Position { reason: format!("it says nothing of shard {shard}") });
            };
            let point = point::at_index(view, &rows, wanted.end).await?;
            if wanted.chain.is_some_and(|chain| chain != point.chain) {
                let reason =
                    format!("shard {shard} has another history at index {} than the plan says", wanted.end);
                return Err(Error::Position { reason });
            }
            (point, None)
        }
    };
    let closed = closed.shards.get(&shard).copied().unwrap_or_default();
    let planned = PlannedShard { shard, cut, archived: rows.tip().end, closed, reach: None };
    Ok(ShardCut { planned, first, next })
}

/// The time of the first entry that the shard's history has, apart from those of a new shard, which have no time; the
/// history must begin at its beginning.
pub(crate) async fn first_time(view: &BranchView, rows: &ShardView) -> Result<Option<HybridTime>> {
    let Some(first) = rows.cursor(Index::ZERO, None).next().await? else { return Ok(None) };
    if first.visible.start != Index::ZERO {
        let reason = format!("the first archived entry has index {}", first.visible.start);
        return Err(Error::Gap { branch: first.branch, shard: rows.shard(), reason });
    }
    point::first_time(view, rows).await
}

/// The same with a look at what a node replays when it starts there: one listing for each shard.
pub(crate) async fn cut_to_start(view: &BranchView, target: &Target) -> Result<Plan> {
    if view.store().ignores_floor() {
        // Nothing promises that its records are there.
        return plan(view, target).await;
    }
    let plan = cut(view, target).await?;
    let replayed = stream::iter(&plan.shards).map(async |planned| {
        let (rows, end) = (view.readable(planned.shard).await?, planned.cut.end);
        let snapshot = rows.snapshot_at(end).await?;
        let mut needs = Needs::default();
        needs.replayed = snapshot.map_or(Index::ZERO, |snapshot| snapshot.row.index);
        segments(view.store(), &rows, needs, end).await
    });
    match replayed.buffered(SHARDS_AT_ONCE).try_collect::<Vec<_>>().await {
        Ok(_) => Ok(plan),
        Err(error) => Err(explained(view, error, NOTHING_DONE).await),
    }
}

/// Finds every object that the cut of a shard at `end` needs.
fn reach(view: &BranchView, shard: ShardId, end: Index) -> BoxFuture<'_, Result<Reach>> {
    Box::pin(async move {
        let rows = view.readable(shard).await?;
        let store = view.store();
        let needs = history(view).needs(&rows, end).await?;
        let mut reach = segments(store, &rows, needs, end).await?;
        let mut nearest = rows.snapshot_at(end).await?;
        while let Some(snapshot) = nearest {
            match store.size(&snapshot.key()).await {
                Ok(bytes) if bytes == snapshot.row.bytes => {
                    reach.snapshots = 1;
                    reach.bytes = reach.bytes.saturating_add(bytes);
                    break;
                }
                // An earlier one and the segments hold the same.
                Ok(_) => {}
                Err(error) if error.is_missing() => {}
                Err(error) => return Err(error.into()),
            }
            nearest = rows.snapshot_before(&snapshot).await?;
        }
        Ok(reach)
    })
}

/// Finds the needed segments before `end`.
async fn segments(store: &Store, rows: &ShardView, needs: Needs, end: Index) -> Result<Reach> {
    let (mut reach, mut missing, mut expired) = (Reach::default(), Vec::new(), Vec::new());
    let mut cursor = rows.cursor(needs.start(), None);
    let (mut present, mut notes) = (Present::new(store), Notes::default());
    while let Some(row) = cursor.next().await?.filter(|row| row.visible.start < end) {
        if !needs.has(&row) {
            continue;
        }
        let key = row.key();
        match present.size_of(&row).await? {
            Some(bytes) if bytes == row.row.bytes => {}
            Some(bytes) => missing.push(format!("{key} ({bytes} bytes instead of {})", row.row.bytes)),
            None if notes.have(store, &row).await? => expired.push(format!("{key} (expired)")),
            None => missing.push(key.to_string()),
        }
        reach.segments = reach.segments.saturating_add(1);
        reach.bytes = reach.bytes.saturating_add(row.row.bytes);
    }
    let lacking = |missing| Err(Error::MissingObjects { url: Arc::clone(store.url()), missing });
    match needs.doubt {
        _ if !missing.is_empty() => lacking(missing),
        _ if expired.is_empty() => Ok(reach),
        // They may count as needed only because of it.
        Some(doubt) => Err(doubt.into()),
        None => lacking(expired),
    }
}

fn place(view: &BranchView) -> (Arc<str>, BranchName) {
    (Arc::clone(view.store().url()), view.branch().name.clone())
}
