//! Reads from the archive for a connection that asks for many partitions at once, and never waits for the store (ADR 40).
//!
//! Partitions share segments and blocks, so a connection plans them together. Background tasks locate and download the next records, and
//! each request takes what is ready.
//!
//! | Module | Job |
//! | --- | --- |
//! | `plan` | the order in which a connection downloads and serves |
//! | `backlog` | the position of one partition |
//! | `scans`, `window` | locating records, and downloading their blocks |
//! | `budget` | sharing the memory between connections |
//! | `throttle` | letting live requests run first |
//! | `pending` | the results of background tasks |

mod backlog;
mod budget;
mod pending;
mod plan;
mod scans;
mod throttle;
mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use duramen_api::{Error, Result};
use duramen_types::{Offset, ShardId, StreamId, TenantName};
use parking_lot::Mutex;
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep};

use self::backlog::Backlog;
use self::budget::{Account, Budget};
use self::plan::CatchUpPlan;
use self::throttle::PollThrottle;
use self::window::Window;
use super::miss::Miss;
use super::{RawBatch, Reads};

/// How long a connection without requests keeps its positions and blocks.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long it keeps its blocks while other connections wait for memory.
const CONTENDED_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often that is checked, while a connection is catching up and while none is.
const ACTIVE_SWEEP_INTERVAL: Duration = Duration::from_millis(250);
const IDLE_SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between two log lines about failed reads, which clients retry at once.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A restore gives a partition a new stream id, so its old position lapses.
pub type StreamKey = (ShardId, StreamId);

/// What a request wants of one partition.
#[derive(Debug)]
pub struct ColdRequest {
    pub key: StreamKey,
    pub offsets: Range<Offset>,
    pub max_bytes: usize,
}

/// What a response can still take.
#[derive(Debug, Clone, Copy)]
pub struct Room {
    pub bytes: usize,
    /// The next batch is taken even if it exceeds a limit.
    pub at_least_one: bool,
}

/// What all connections of a node share.
#[derive(Debug)]
pub struct CatchUps {
    reads: Arc<Reads>,
    budget: Arc<Budget>,
    /// Decoding takes at most half of the cores, so that it doesn't delay live traffic.
    decoders: Arc<Semaphore>,
    /// Keeps downloads, and the assembling and sending of responses, from delaying live traffic.
    pub throttle: Arc<PollThrottle>,
    /// The connections that have, or recently had, a plan.
    swept: Mutex<Vec<Weak<Mutex<State>>>>,
    warned: Mutex<Option<Instant>>,
}

impl CatchUps {
    pub fn new(reads: Arc<Reads>, budget_bytes: usize) -> Arc<Self> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let threads = (cores / 2).max(1);
        Arc::new(Self {
            reads,
            budget: Budget::new(budget_bytes),
            decoders: Arc::new(Semaphore::new(threads)),
            throttle: Arc::new(PollThrottle::new(threads)),
            swept: Mutex::default(),
            warned: Mutex::default(),
        })
    }

    pub fn connect(self: &Arc<Self>, tenant: TenantName) -> CatchUp {
        let state = State { plan: None, requests: 0, idle_since: None, is_swept: false };
        CatchUp {
            shared: Arc::clone(self),
            tenant,
            changed: Arc::default(),
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// A fetch response has only an error code, so the server log must name the cause.
    fn warn(&self, error: &Error) {
        let mut warned = self.warned.lock();
        if warned.is_none_or(|time| time.elapsed() >= WARNING_INTERVAL) {
            *warned = Some(Instant::now());
            tracing::warn!(%error, "a Kafka consumer or a search failed to read from the archive");
        }
    }

    /// Frees the memory of connections that have stopped asking. It never returns.
    pub async fn sweep(&self) {
        loop {
            let is_contended = self.budget.has_queue();
            let mut states = std::mem::take(&mut *self.swept.lock());
            states.retain(|state| state.upgrade().is_some_and(|state| state.lock().sweep(is_contended)));
            let interval = if states.is_empty() { IDLE_SWEEP_INTERVAL } else { ACTIVE_SWEEP_INTERVAL };
            self.swept.lock().extend(states);
            sleep(interval).await;
        }
    }
}

#[derive(Debug)]
struct State {
    /// `None` while no partition is cold.
    plan: Option<CatchUpPlan>,
    /// The number of open requests.
    requests: usize,
    /// The end of the last request, if there was one.
    idle_since: Option<Instant>,
    /// The connection is listed in [`CatchUps::swept`].
    is_swept: bool,
}

impl State {
    /// Returns whether it must be swept again.
    fn sweep(&mut self, is_contended: bool) -> bool {
        let idle = match self.idle_since {
            Some(since) if self.requests == 0 => since.elapsed(),
            _ => Duration::ZERO,
        };
        self.plan.take_if(|_| idle >= IDLE_TIMEOUT);
        match &mut self.plan {
            Some(plan) if is_contended && idle >= CONTENDED_IDLE_TIMEOUT => plan.release(),
            Some(plan) => plan.release_omitted(),
            None => {}
        }
        if is_contended {
            self.plan.iter_mut().for_each(CatchUpPlan::end_long_turn);
        }
        self.is_swept = self.plan.is_some();
        self.is_swept
    }
}

/// The cold partitions of one connection.
#[derive(Debug)]
pub struct CatchUp {
    shared: Arc<CatchUps>,
    tenant: TenantName,
    changed: Arc<Notify>,
    state: Arc<Mutex<State>>,
}

impl CatchUp {
    /// The time since the last request, if the connection may have lost its blocks meanwhile. A new one may replace such a connection.
    pub fn long_pause(&self) -> Option<Duration> {
        let pause = self.state.lock().idle_since.map_or(CONTENDED_IDLE_TIMEOUT, |since| since.elapsed());
        (pause >= CONTENDED_IDLE_TIMEOUT).then_some(pause)
    }

    /// The connection is not idle while the result exists.
    pub fn begin_request(&self) -> OpenRequest<'_> {
        self.state.lock().requests += 1;
        OpenRequest(self)
    }

    /// Completes when a background task has ended since this call, so that the request should be tried again.
    pub fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Takes the positions of a request that are before their tail, and returns the partitions that are known to be cold there.
    pub fn follow(
        &self,
        positions: impl DoubleEndedIterator<Item = (StreamKey, Offset)>,
    ) -> BTreeSet<StreamKey> {
        let mut state = self.state.lock();
        let Some(plan) = &mut state.plan else { return BTreeSet::new() };
        // If a partition is named twice, its first position counts.
        let mut first_positions = BTreeMap::new();
        first_positions.extend(positions.rev());
        plan.follow(&first_positions);
        plan.backlogs.keys().copied().collect()
    }

    /// Makes a partition cold.
    pub fn add(&self, miss: Miss, offsets: Range<Offset>) -> Result<()> {
        let CatchUps { reads, budget, swept, .. } = &*self.shared;
        reads.archive_with(&miss.extent.name, offsets.start).map_err(|error| miss.error(reads, error))?;
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.is_swept, true) {
            swept.lock().push(Arc::downgrade(&self.state));
        }
        let account = || Account::open(Arc::clone(budget), self.tenant.clone(), Arc::clone(&self.changed));
        let plan = state.plan.get_or_insert_with(|| CatchUpPlan::new(Window::new(account())));
        let key = (miss.extent.shard.id(), miss.extent.stream);
        plan.backlogs.entry(key).or_insert_with(|| Backlog::new(miss, offsets));
        Ok(())
    }

    /// An upper bound for the bytes that [`Self::take`] could return for the last request.
    pub fn ready_bytes(&self) -> usize {
        self.state.lock().plan.as_ref().map_or(0, CatchUpPlan::ready_bytes)
    }

    /// Whether waiting would give the last request more records.
    pub fn is_loading(&self) -> bool {
        self.state.lock().plan.as_ref().is_some_and(CatchUpPlan::is_loading)
    }

    /// Returns the batches that are ready for each request.
    pub fn take(&self, requests: &[ColdRequest], mut room: Room) -> Vec<Result<Vec<RawBatch>>> {
        let mut state = self.state.lock();
        let Some(plan) = &mut state.plan else { return requests.iter().map(|_| Ok(Vec::new())).collect() };
        let taken = plan.serve(&self.shared.reads, requests, &mut room);
        if let Some(error) = taken.iter().find_map(|result| result.as_ref().err()) {
            self.shared.warn(error);
        }
        let count = plan.backlogs.len();
        plan.backlogs.retain(|_, backlog| !matches!(backlog.outcome(), Some(Ok(()))));
        if plan.backlogs.len() < count {
            // Those partitions may have local records.
            self.changed.notify_waiters();
        }
        taken
    }

    /// Continues the read-ahead. Call it at the end of each attempt to respond.
    pub fn read_ahead(&self) {
        let mut state = self.state.lock();
        state.plan.take_if(|plan| plan.backlogs.is_empty());
        state.plan.iter_mut().for_each(|plan| plan.advance(&self.shared, &self.changed));
    }
}

#[derive(Debug)]
pub struct OpenRequest<'a>(&'a CatchUp);

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.requests -= 1;
        state.idle_since = Some(Instant::now());
    }
}
