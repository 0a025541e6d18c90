//! Fetch requests: waiting for records in many partitions, and reading them within the request's limits.

mod decision;
mod gaps;
mod redirects;
mod request;
mod response;
mod routing;
mod send_budget;
mod sessions;
mod watchlist;

use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_streams::read::{CatchUp, CatchUps, Chunk, PrefetchClient, Prefetches, Reads, StreamKey};
use duramen_streams::topics::lookup::{Directory, Items, Located, Lookup, Partition};
use duramen_telemetry::{ReadSource, traced_step};
use duramen_types::{Offset, TenantName};
use futures::FutureExt as _;
use futures::future::{OptionFuture, pending, select_all};
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::futures::OwnedNotified;
use tokio::time::{Instant, sleep, sleep_until};

use self::decision::{Attempt, Cause, Decision, Limits, Partitions, READ_TIMEOUT, decide};
use self::gaps::Gaps;
use self::redirects::Redirects;
pub use self::request::FetchRequest;
use self::response::{Response, Turns};
use self::routing::Routing;
use self::send_budget::SendBudget;
pub use self::sessions::FetchSession;
use self::sessions::{IncrementalSession, Sessions};
use self::watchlist::{Resolve, Watchlist};
use super::quirks::{ConnectionQuirks, Quirk};
use super::{ErrorCode, Isolation, KafkaResult};

/// How long a request waits for more downloads after one has ended, because each response costs time for all of its partitions.
const DOWNLOAD_LINGER: Duration = Duration::from_millis(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchPosition {
    pub offset: i64,
    /// The leader epoch that the client assumes, or -1.
    pub leader_epoch: i32,
    pub max_bytes: usize,
}

#[derive(Debug, Clone, Copy)]
pub struct FetchLimits {
    pub max_wait: Duration,
    pub min_bytes: usize,
    pub max_bytes: usize,
}

#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct FetchedPartition {
    /// The records, whose concatenated parts are whole batches. The first batch may start before the requested offset.
    pub records: Vec<Bytes>,
    pub first: Offset,
    pub tail: Offset,
    /// The end of what a `read_committed` consumer may read. Without transactions it is the tail.
    pub last_stable: Offset,
    /// The broker in the consumer's zone from which it should fetch. There are no records in that case.
    pub read_replica: Option<i32>,
    /// The leader epoch of the record before the requested offset.
    pub(super) preceding_epoch: i32,
}

#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Fetched {
    /// The partitions' results, in the order of the request or of `changed`.
    pub partitions: Vec<KafkaResult<FetchedPartition>>,
    /// The topics and indexes of the partitions that have records, an error or new bounds, if the request has continued a session.
    pub changed: Option<Vec<(Arc<str>, i32)>>,
    /// The session that the next request may continue, or 0.
    pub session_id: i32,
    /// The total size of the records.
    pub bytes: usize,
    /// The records' share of the send budget. Keep it until they are sent.
    pub reservation: Option<OwnedSemaphorePermit>,
    /// The records' share of the memory for large responses. Keep it until they are sent.
    pub bulk_reservation: Option<OwnedSemaphorePermit>,
    /// The archived records' share of the send budget. Keep it until they are sent.
    pub cold_reservation: Option<OwnedSemaphorePermit>,
    /// A partition has records that are not in this response.
    has_more: bool,
    /// The next records of a partition are only in the archive.
    is_cold: bool,
    /// A partition has no records here, because its next batches were empty.
    has_found_gap: bool,
    /// The part of `bytes` that is from the archive.
    pub cold_bytes: usize,
    local_records: u64,
    /// The first local partition that got nothing, if the node's own limit was the cause.
    passed_over: Option<StreamKey>,
}

impl Fetched {
    fn summary(&self) -> Attempt {
        Attempt {
            bytes: self.bytes,
            cold_bytes: self.cold_bytes,
            has_error: self.partitions.iter().any(Result::is_err),
            has_more: self.has_more,
            is_cold: self.is_cold,
            has_found_gap: self.has_found_gap,
        }
    }
}

/// A partition with a valid position.
struct Source<'a> {
    partition: &'a Partition,
    found: Located,
    /// The requested offset, and the first one after it that may have a record for this response.
    requested: Offset,
    from: Offset,
    isolation: Isolation,
    max_bytes: usize,
    read_replica: Option<i32>,
}

impl Source<'_> {
    /// The stream that stores the next batches. A response takes them from only one piece.
    fn key(&self) -> StreamKey {
        (self.found.shard.id, self.found.layout.piece_at(self.from).stream)
    }

    /// The end of what the consumer may read.
    fn limit(&self) -> Offset {
        if self.isolation == Isolation::ReadCommitted { self.found.stable } else { self.found.tail }
    }

    /// The end of the piece that has the next batches.
    fn end(&self) -> Offset {
        self.found.layout.piece_at(self.from).end.min(self.limit())
    }

    fn chunk(&self, from: Offset, deadline: Instant) -> Chunk<'_> {
        Chunk {
            shard: (&self.found.shard).into(),
            name: &self.partition.stream,
            key: self.key(),
            until: self.found.layout.piece_at(self.from).until,
            offsets: from..self.end(),
            max_bytes: self.max_bytes,
            at_least_one: true,
            deadline,
        }
    }

    /// The expected size of the partition's records in a response that starts at `from`.
    fn estimate(&self, from: Offset) -> usize {
        let average = self.found.appended_bytes.div_ceil(self.found.tail.get());
        average.saturating_mul(self.found.tail.since(from)).min(self.max_bytes as u64) as usize
    }
}

/// What a connection remembers between its fetches.
#[derive(Debug)]
pub(crate) struct FetchState {
    catch_up: CatchUp,
    prefetch: PrefetchClient,
    turns: Mutex<Turns>,
    gaps: Gaps,
    quirks: Arc<ConnectionQuirks>,
    redirects: Redirects,
    /// The fetch session. A request takes it out, so a request that fails or is cancelled ends the session.
    session: Mutex<Option<IncrementalSession>>,
}

#[derive(Debug)]
pub struct Fetching {
    directory: Arc<Directory>,
    reads: Arc<Reads>,
    pub catch_ups: Arc<CatchUps>,
    pub(super) prefetches: Prefetches,
    sessions: Sessions,
    budget: SendBudget,
}

impl Fetching {
    pub(super) fn new(directory: Arc<Directory>, reads: Arc<Reads>, read_ahead_bytes: usize) -> Self {
        Self {
            directory,
            catch_ups: CatchUps::new(Arc::clone(&reads), read_ahead_bytes),
            prefetches: Prefetches::new(Arc::clone(&reads)),
            reads,
            sessions: Sessions::default(),
            budget: SendBudget::new(),
        }
    }

    pub(super) fn connect(&self, tenant: TenantName, quirks: Arc<ConnectionQuirks>) -> FetchState {
        FetchState {
            catch_up: self.catch_ups.connect(tenant),
            prefetch: self.prefetches.connect(),
            turns: Mutex::default(),
            gaps: Gaps::default(),
            quirks,
            redirects: Redirects::default(),
            session: Mutex::default(),
        }
    }

    /// Whether unsent responses may be delaying other fetches.
    pub fn is_short_of_memory(&self) -> bool {
        self.budget.is_short()
    }

    /// Responds when there are `min_bytes` of records, when a partition has an error or a read replica, or after `max_wait`. [`decide`] has
    /// the exact rules. A waiting request holds nothing of the send budgets.
    ///
    /// The partitions of the `watchlist` that become active are added to `items`. `quota_bytes` limits the response too.
    async fn fetch(
        &self,
        state: &FetchState,
        mut routing: Routing<'_>,
        items: &mut Items<(FetchPosition, i32)>,
        mut watchlist: Option<(&mut Watchlist, &Resolve<'_>)>,
        limits: FetchLimits,
        quota_bytes: usize,
    ) -> Fetched {
        let view = routing.view();
        let _request = state.catch_up.begin_request();
        let started = Instant::now();
        let rules = Limits::new(limits.max_wait, limits.min_bytes, state.catch_up.long_pause());
        let mut enough = 0;
        let mut cold_reservation = None;
        loop {
            let downloaded = state.catch_up.changed();
            let mut has_quiet = false;
            if let Some((watchlist, resolve)) = &mut watchlist {
                watchlist.select_more(items, resolve);
                has_quiet = watchlist.has_quiet_partitions();
            }
            routing.prepare(items).await;
            let mut lookup = self.directory.lookup(view);
            let mut sources = Vec::with_capacity(items.len());
            for item in &*items {
                sources.push(locate(&mut lookup, &mut routing, state, item).await);
            }
            let plan = rules.plan(summarize(&sources, has_quiet), enough, started.elapsed());
            let mut fetched = None;
            if plan.should_attempt() {
                let response =
                    Response::new(self, state, &sources, limits.max_bytes, cold_reservation.take());
                fetched = Some(response.fill(quota_bytes, plan.is_patient).await);
            }
            let (cause, until) =
                match decide(&plan, fetched.as_ref().map(Fetched::summary), started.elapsed()) {
                    Decision::Respond => {
                        let fetched = fetched.expect("a pass without an attempt never responds");
                        self.note_served(state, &sources, &fetched);
                        return fetched;
                    }
                    Decision::Retry => {
                        tokio::task::yield_now().await;
                        continue;
                    }
                    Decision::Wait(cause, until) => (cause, started + until),
                };
            // The attempt's reservations would delay other requests during the wait.
            drop(fetched);
            if let Cause::Records { enough: required } = cause {
                enough = required;
            }
            let awaits_archive = cause == Cause::Archive;
            let _waiting = if awaits_archive { traced_step!("archive") } else { traced_step!("wait") };
            tokio::select! {
                biased;
                () = any_change(&sources), if view.is_live() && !sources.is_empty() => {}
                Some(()) = OptionFuture::from(watchlist.as_mut().map(|(list, _)| list.changed())) => {}
                reservation = self.reserve_ready(state, plan.is_patient), if awaits_archive => cold_reservation = reservation,
                () = downloaded.then(|()| sleep(DOWNLOAD_LINGER)), if awaits_archive => {}
                () = sleep_until(until) => {}
            }
        }
    }

    /// Records the response that is sent. A request may discard several attempts, which must not count.
    fn note_served(&self, state: &FetchState, sources: &[KafkaResult<Source<'_>>], fetched: &Fetched) {
        let redirected = sources.iter().flatten().filter(|source| source.read_replica.is_some());
        state.redirects.record(
            redirected.map(|Source { found, requested, .. }| ((found.shard.id, found.id), *requested)),
        );
        if fetched.local_records > 0 {
            state.turns.lock().passed_over = fetched.passed_over;
            let bytes = (fetched.bytes - fetched.cold_bytes) as u64;
            self.directory.local.metrics.read_served(ReadSource::Local, fetched.local_records, bytes);
        }
    }

    /// Waits for a share of the send budget if archived records are ready, and otherwise forever.
    async fn reserve_ready(&self, state: &FetchState, is_patient: bool) -> Option<OwnedSemaphorePermit> {
        let ready = state.catch_up.ready_bytes();
        if ready == 0 || (is_patient && state.catch_up.is_loading()) {
            return pending().await;
        }
        self.budget.reserve_cold(ready).await
    }
}

async fn locate<'a>(
    lookup: &mut Lookup<'_>,
    routing: &mut Routing<'_>,
    state: &FetchState,
    item: &'a KafkaResult<(Partition, (FetchPosition, i32))>,
) -> KafkaResult<Source<'a>> {
    let (partition, (position, last_epoch)) = item.as_ref().map_err(Clone::clone)?;
    let from = u64::try_from(position.offset).map_or(Offset::MAX, Offset::new);
    let mut found = routing.find(lookup, partition).await?;
    // A deposed leader must not make a consumer reset its position.
    if !(found.first..=found.tail).contains(&from) && lookup.view.is_live() {
        lookup.sync_replicas(&[lookup.directory.shard(&partition.stream)]).await;
        found = lookup.latest(partition).await?.in_replica()?;
    }
    let found = found.in_epoch(position.leader_epoch)?;
    // Kafka's epochs start at 0, and a consumer from a mirror's source may fetch before it has refreshed its metadata.
    let is_from_source = |epoch: i32| epoch == 0 && found.state.get().layout(found.id).was_mirrored();
    if is_from_source(position.leader_epoch) {
        return Err(ErrorCode::FencedLeaderEpoch.into());
    }
    // The client has learned the new epoch, but has not checked its position. This error makes it do so.
    if (*last_epoch >= 1 || is_from_source(*last_epoch))
        && *last_epoch != found.epochs.current()
        && from > found.restored_end_of_epoch(*last_epoch).1
    {
        return Err(ErrorCode::FencedLeaderEpoch.into());
    }
    if !(found.first..=found.tail).contains(&from) {
        return Err(ErrorCode::OffsetOutOfRange.into());
    }
    let has_read_reverted = |gap: &Range<Offset>| gap.start.max(found.first) < from && from < gap.end;
    if state.quirks.has(Quirk::RejectRevertedPositions)
        && found.layout.reverted().ranges().iter().any(has_read_reverted)
    {
        return Err(ErrorCode::RecordsReverted.into());
    }
    if routing.isolation == Isolation::ReadCommitted {
        lookup.require_settled(partition, &found)?;
    }
    let key = (found.shard.id, found.id);
    let mut read_replica = routing.read_replica(partition, &found.shard);
    if read_replica.is_some() && !state.redirects.allows(key, from) {
        read_replica = None;
    }
    let next = if read_replica.is_some() { found.tail } else { state.gaps.skip(key, from) };
    Ok(Source {
        partition,
        found,
        requested: from,
        from: next,
        isolation: routing.isolation,
        max_bytes: position.max_bytes,
        read_replica,
    })
}

fn summarize(sources: &[KafkaResult<Source<'_>>], has_quiet: bool) -> Partitions {
    let valid = || sources.iter().flatten();
    Partitions {
        is_empty: sources.is_empty() && !has_quiet,
        has_error: sources.iter().any(Result::is_err),
        has_read_replica: valid().any(|source| source.read_replica.is_some()),
        is_held_back: valid().any(|source| source.limit() < source.found.tail),
        appended: valid().map(|source| source.found.appended_bytes).sum(),
    }
}

/// Waits until one of the partitions has changed since it was found.
async fn any_change(sources: &[KafkaResult<Source<'_>>]) {
    if let Some(changes) = subscribe(sources) {
        select_all(changes).await;
    }
}

/// Subscribes to the changes of the partitions. Returns `None` if one has changed since it was found.
fn subscribe(sources: &[KafkaResult<Source<'_>>]) -> Option<Vec<Pin<Box<OwnedNotified>>>> {
    let subscribe = |Source { found, .. }: &Source<'_>| {
        let change = Box::pin(found.shard.view.follow(found.id).notified_owned());
        found.is_unchanged().then_some(change)
    };
    sources.iter().flatten().map(subscribe).collect()
}
