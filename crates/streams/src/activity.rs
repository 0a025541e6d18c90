//! Counts the records that were appended in each of a series of intervals. It reads only indexes.
//!
//! A count is the difference between the streams' tails at both ends of its interval. Deleted and replaced streams are included, and the
//! records that a restore has copied are not.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Activity, Code, Error, Result};
use duramen_replication::index::{Kept, Limit};
use duramen_replication::shard::Shard;
use duramen_shards::cluster::Cluster;
use duramen_shards::local::LocalNode;
use duramen_shards::router::{Method, ShardCall, WireOffsets};
use duramen_shards::shard_map::ShardRef;
use duramen_state::{Change, Selection, ShardState};
use duramen_types::{HybridTime, Offset, StreamId, StreamName, TenantName};
use futures::future::try_join_all;
use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

const MAX_RUNNING: usize = 2;
const MAX_INTERVALS: u64 = 1000;
/// A response that has any count ends after this time.
const PAGE_TIME: Duration = Duration::from_secs(2);
const CONCURRENT_TIMES: usize = 4;
const CONCURRENT_STREAMS: usize = 8;

type NameFilter<'a> = dyn Fn(&StreamName) -> bool + Send + Sync + 'a;

/// The records that were appended to one stream.
#[derive(Debug, Clone)]
struct Appends {
    offsets: Range<Offset>,
    /// None is earlier than the start, or later than the end.
    times: Range<HybridTime>,
}

/// The sum of many streams' tails at one time.
#[derive(Clone, Copy, prost::Message)]
struct Tails {
    #[prost(uint64, tag = "1")]
    sum: u64,
    #[prost(bool, tag = "2")]
    is_estimated: bool,
}

#[derive(Clone, prost::Message)]
struct SumTails {
    #[prost(uint64, tag = "1")]
    time: u64,
    /// By stream id: the offsets among which the tail was.
    #[prost(btree_map = "uint64, message", tag = "2")]
    streams: BTreeMap<u64, WireOffsets>,
}

impl ShardCall for SumTails {
    const METHOD: Method = Method::SumTails;
    type Response = Tails;
}

async fn serve(counter: Arc<ActivityCounter>, shard: Arc<Shard>, call: SumTails) -> Result<Tails> {
    counter.cluster.read_barrier(&shard).await?;
    let streams = call.streams.into_iter().map(|(id, offsets)| (StreamId::new(id), offsets.into())).collect();
    counter.look_up_tails(&shard, streams, HybridTime::from_micros(call.time)).await
}

#[derive(Debug)]
pub struct ActivityCounter {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    running: Semaphore,
}

impl ActivityCounter {
    pub fn new(local: Arc<LocalNode>, cluster: Arc<Cluster>) -> Self {
        Self { local, cluster, running: Semaphore::new(MAX_RUNNING) }
    }

    pub fn register_calls(self: &Arc<Self>) {
        self.cluster.router.handlers.register(self, serve);
    }

    /// Works backwards from the end of `range`, and stops early if that is slow or fails.
    pub async fn count(
        &self,
        tenant: &TenantName,
        selection: &NameFilter<'_>,
        range: Range<HybridTime>,
        step: Duration,
    ) -> Result<Activity> {
        let bounds = interval_bounds(&range, step)?;
        let since = bounds[bounds.len() - 1];
        let states = self.cluster.states().latest_of_all(Selection::Tenant(tenant.clone())).await?;
        let _permit = self.running.acquire().await;
        let streams =
            Vec::from_iter(states.iter().map(|state| appends_in(&state.get(), tenant, selection, since)));
        let before = |bound: &HybridTime| {
            let time = bound.before(Duration::from_micros(1));
            try_join_all(Vec::from_iter(
                states.iter().zip(&streams).map(|(state, streams)| self.tails(state.shard(), streams, time)),
            ))
            .boxed()
        };
        let mut results = stream::iter(&bounds).map(before).buffered(CONCURRENT_TIMES).boxed();
        let deadline = Instant::now() + PAGE_TIME;
        let mut activity = Activity::default();
        let mut later = None::<u64>;
        for bound in &bounds {
            let result = match activity.records.is_empty() {
                true => results.next().await.transpose()?,
                false => timeout_at(deadline, results.next()).await.ok().flatten().and_then(Result::ok),
            };
            let Some(tails) = result else { break };
            // An estimate may include records that a cluster restore has discarded.
            let sum = tails.iter().map(|tails| tails.sum).sum::<u64>().min(later.unwrap_or(u64::MAX));
            activity.records.extend(later.replace(sum).map(|later| later - sum));
            activity.since = bound.as_micros();
            activity.estimated |= tails.iter().any(|tails| tails.is_estimated);
        }
        activity.records.reverse();
        let forgotten = states.iter().filter_map(|state| state.get().journal().evicted());
        activity.complete_since = forgotten.max().map(HybridTime::as_micros);
        Ok(activity)
    }

    async fn tails(
        &self,
        shard: ShardRef,
        streams: &BTreeMap<StreamId, Appends>,
        time: HybridTime,
    ) -> Result<Tails> {
        let mut tails = Tails::default();
        let mut active = Vec::new();
        for (id, Appends { offsets, times }) in streams {
            match time {
                _ if time < times.start => tails.sum += offsets.start.get(),
                _ if time >= times.end => tails.sum += offsets.end.get(),
                _ => active.push((*id, offsets.clone())),
            }
        }
        if active.is_empty() {
            return Ok(tails);
        }
        let found = match shard {
            ShardRef::Local(shard) => self.look_up_tails(&shard, active, time).await?,
            ShardRef::Remote(id) => {
                let streams = active.into_iter().map(|(id, offsets)| (id.get(), offsets.into())).collect();
                self.cluster.call(id, &SumTails { time: time.as_micros(), streams }).await?
            }
        };
        Ok(Tails { sum: tails.sum + found.sum, ..found })
    }

    async fn look_up_tails(
        &self,
        shard: &Shard,
        mut active: Vec<(StreamId, Range<Offset>)>,
        time: HybridTime,
    ) -> Result<Tails> {
        let mut tails = Tails::default();
        let view = Arc::clone(&shard.view);
        let narrow = move || {
            for (id, offsets) in &mut active {
                let within = |offset: Offset| offset.clamp(offsets.start, offsets.end);
                *offsets = match view.index.first_kept(*id, Limit::Later(time))? {
                    Kept::From(row) => within(row.base)..within(row.base),
                    Kept::Nothing { .. } => offsets.end..offsets.end,
                    Kept::NotCovered { first } => {
                        offsets.start..first.map_or(offsets.end, |row| within(row.base))
                    }
                };
            }
            Ok::<_, duramen_replication::index::Error>(active)
        };
        let narrowed = self.local.blocking.run(narrow).await.map_err(unavailable)?.map_err(unavailable)?;
        let (indexed, archived): (Vec<_>, Vec<_>) =
            narrowed.into_iter().partition(|(_, offsets)| offsets.is_empty());
        tails.sum += indexed.iter().map(|(_, offsets)| offsets.end.get()).sum::<u64>();
        if archived.is_empty() {
            return Ok(tails);
        }
        let cold = self.local.archive()?.cold.open_shard(shard.id).await?;
        let estimate = |(id, offsets)| cold.estimate_tail(id, offsets, time, shard.view.index.first());
        let mut estimates = stream::iter(archived).map(estimate).buffered(CONCURRENT_STREAMS).boxed();
        while let Some(tail) = estimates.next().await {
            tails.sum += tail?.get();
        }
        Ok(Tails { is_estimated: true, ..tails })
    }
}

fn unavailable(error: impl std::fmt::Display) -> Error {
    Error::new(Code::Unavailable, format!("failed to read an index: {error}"))
}

/// The multiples of `step` that enclose `range`, with the latest one first.
fn interval_bounds(range: &Range<HybridTime>, step: Duration) -> Result<Vec<HybridTime>> {
    let step = u64::try_from(step.as_micros()).unwrap_or(u64::MAX);
    if step > 0 && !range.is_empty() {
        let first = range.start.as_micros() / step;
        let last = range.end.as_micros().div_ceil(step);
        if last - first <= MAX_INTERVALS {
            return Ok((first..=last)
                .rev()
                .map(|number| HybridTime::from_micros(number.saturating_mul(step)))
                .collect());
        }
    }
    Err(Error::new(
        Code::InvalidArgument,
        format!("`since`, `before` and `step` must give 1 to {MAX_INTERVALS} intervals"),
    ))
}

/// The selected streams that have appends from `since` on, or that the journal remembers.
fn appends_in(
    state: &ShardState,
    tenant: &TenantName,
    selection: &NameFilter<'_>,
    since: HybridTime,
) -> BTreeMap<StreamId, Appends> {
    let mut streams = BTreeMap::new();
    let until = |tail, time| Appends { offsets: Offset::ZERO..tail, times: HybridTime::ZERO..time };
    for (id, stream) in
        state.streams().filter(|(_, stream)| stream.last_append >= since && stream.next > Offset::ZERO)
    {
        if stream.tenant == *tenant && selection(&stream.name) && !stream.name.is_hidden() {
            streams.insert(
                id,
                Appends { offsets: Offset::ZERO..stream.next, times: stream.created..stream.last_append },
            );
        }
    }
    // The newest event is first, so a stream's end is seen before its start.
    for event in state.journal().events().filter(|event| event.tenant == *tenant && selection(&event.name)) {
        match &event.change {
            Change::Deleted => streams.extend([(event.stream, until(event.tail, event.time))]),
            Change::Restored(job) => {
                streams.extend(job.spec.live.map(|live| (live, until(job.live_tail, job.started))))
            }
            _ => {}
        }
        if let Change::Created(_) | Change::Restored(_) = event.change
            && let Some(appends) = streams.get_mut(&event.stream)
        {
            appends.offsets.start = event.tail.min(appends.offsets.end);
            appends.times.start = event.time;
        }
    }
    streams
}
