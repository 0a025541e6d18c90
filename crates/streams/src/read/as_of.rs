//! The state of shards and streams at a point in time: what a node that was restored to that time would have.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_api::{Code, Error, More, Result, StreamInfo, StreamPage, StreamRef};
use duramen_failpoint::Rule;
use duramen_replication::shard::{Checkpoint, Shard};
use duramen_replication::time::{JUMP_THRESHOLD, rfc3339};
use duramen_shards::catalog::{Catalog, ListStreams, page};
use duramen_shards::cluster::{Cluster, select_stream};
use duramen_shards::corruption::Corruption;
use duramen_shards::errors::missing_at;
use duramen_shards::local::LocalNode;
use duramen_shards::query::ShardQuery as _;
use duramen_shards::router::{Method, ShardCall, malformed};
use duramen_shards::shard_map::ShardRef;
use duramen_state::{Layout, Selection, Settlement, ShardState, Stream};
use duramen_types::{Entry, HybridTime, Index, Offset, ShardId, StreamId, StreamName, TenantName};
use futures::future::{BoxFuture, try_join_all};

use super::Reads;
use super::past_streams::Excerpts;

/// Bytes of entries that a replay of the local log reads at once.
const REPLAY_BYTES: u64 = 4 << 20;
/// A replay starts again if the archive has advanced meanwhile. The limit keeps an outdated view of the archive from causing a busy loop.
const MAX_REPLAY_ATTEMPTS: usize = 16;
const JUMP_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A stream in a past state of its shard.
pub(crate) struct PastStream {
    state: Arc<ShardState>,
    pub(crate) id: StreamId,
    pub(crate) time: HybridTime,
}

impl PastStream {
    pub(crate) fn layout(&self) -> Layout {
        self.state.layout(self.id)
    }

    pub(super) fn first_undecided(&self) -> Option<Offset> {
        self.state.transactions().first_undecided.get(&self.id).copied()
    }

    pub(crate) fn stream(&self) -> &Stream {
        self.state.stream(self.id).expect("it was found by its name in this very state")
    }
}

/// Replays the archive and the WAL up to a point in time.
#[derive(Debug, Clone)]
pub struct AsOf {
    local: Arc<LocalNode>,
    pub(super) cluster: Arc<Cluster>,
    catalog: Arc<Catalog>,
    corruption: Arc<Corruption>,
}

impl AsOf {
    pub(super) const fn new(
        local: Arc<LocalNode>,
        cluster: Arc<Cluster>,
        catalog: Arc<Catalog>,
        corruption: Arc<Corruption>,
    ) -> Self {
        Self { local, cluster, catalog, corruption }
    }

    /// The stream that had this name at `time`.
    pub(crate) async fn stream_at(&self, name: &StreamRef, time: HybridTime) -> Result<PastStream> {
        let state = self.state_as_of(self.local.shards.route_stream(name), select_stream(name), time).await?;
        let found = state.stream_id(&name.tenant, &name.name).filter(|id| state.stream(*id).is_some());
        let id = found.ok_or_else(|| missing_at(name, time))?;
        Ok(PastStream { state, id, time })
    }

    pub async fn describe_stream_as_of(&self, stream: &StreamRef, time: HybridTime) -> Result<StreamInfo> {
        let past_stream = self.stream_at(stream, time).await?;
        Ok(self.catalog.info(self.local.shards.id_of_stream(stream), past_stream.id, past_stream.stream()))
    }

    pub async fn list_streams_as_of(
        &self,
        tenant: &TenantName,
        prefix: &str,
        after: Option<&StreamName>,
        limit: usize,
        time: HybridTime,
    ) -> Result<StreamPage> {
        self.catalog.check_tenant(tenant).await?;
        let query = ListStreams { tenant, prefix, after, limit, settings: &self.local.settings };
        let shards = self.local.shards.route_data_shards().into_iter();
        let states =
            try_join_all(shards.map(|shard| self.state_as_of(shard, query.selection(), time))).await?;
        Ok(page(states.iter().flat_map(|state| query.evaluate(state)).collect(), limit))
    }

    /// The shard's state after every entry with a time of at most `time`, and with its transactions [settled](Settlement).
    /// Only the selected part may be read.
    ///
    /// The time must be in the past and inside the recovery window. The shard first commits an entry later than `time`, so that no entry
    /// can be added before it any more.
    pub fn state_as_of(
        &self,
        shard: ShardRef,
        selection: Selection,
        time: HybridTime,
    ) -> BoxFuture<'_, Result<Arc<ShardState>>> {
        Box::pin(async move {
            let mut state = self.unsettled_state(shard, selection.clone(), time).await?;
            if Settlement::may_swap(&state) || !Settlement::coordinators(&state).is_empty() {
                // The other streams must not make this read depend on further shards.
                state = Arc::new(state.excerpt(&selection));
            }
            let state = self.end_transactions(state, time).await?;
            if !Settlement::may_swap(&state) {
                return Ok(state);
            }
            let settlement = self.settlement(self.local.shards.data_shard_ids().collect(), time).await?;
            let mut state = Arc::unwrap_or_clone(state);
            settlement.finish_rollbacks(&mut state);
            Ok(Arc::new(state))
        })
    }

    /// Like [`Self::state_as_of`], for every data shard in order.
    pub async fn all_states(&self, selection: Selection, time: HybridTime) -> Result<Vec<Arc<ShardState>>> {
        let shards = self.local.shards.route_data_shards().into_iter();
        let mut states =
            try_join_all(shards.map(|shard| self.unsettled_state(shard, selection.clone(), time))).await?;
        let mut needed = BTreeSet::from_iter(states.iter().flat_map(|state| Settlement::coordinators(state)));
        needed.extend(states.iter().filter(|state| Settlement::may_swap(state)).map(|state| state.shard()));
        if !needed.is_empty() && Rule::SettlePast.applies() {
            let settlement = self.settlement(needed, time).await?;
            for state in states.iter_mut().map(Arc::make_mut) {
                settlement.end_transactions(state);
                settlement.finish_rollbacks(state);
            }
        }
        Ok(states)
    }

    /// Ends the transactions that were open in the state at `time`, according to the decisions at that time.
    pub async fn end_transactions(
        &self,
        mut state: Arc<ShardState>,
        time: HybridTime,
    ) -> Result<Arc<ShardState>> {
        let coordinators = Settlement::coordinators(&state);
        if !coordinators.is_empty() {
            self.settlement(coordinators, time).await?.end_transactions(Arc::make_mut(&mut state));
        }
        Ok(state)
    }

    /// Like [`Self::end_transactions`], for several states.
    pub async fn end_all_transactions(&self, states: &mut [ShardState], time: HybridTime) -> Result<()> {
        let settlement =
            self.settlement(states.iter().flat_map(Settlement::coordinators).collect(), time).await?;
        states.iter_mut().for_each(|state| settlement.end_transactions(state));
        Ok(())
    }

    async fn settlement(&self, shards: BTreeSet<ShardId>, time: HybridTime) -> Result<Settlement> {
        let load =
            |id| self.state_at_log_time(self.local.shards.route(id), Selection::Transactions(None), time);
        let mut settlement = Settlement::default();
        try_join_all(shards.into_iter().map(load)).await?.iter().for_each(|state| settlement.add(state));
        Ok(settlement)
    }

    /// Like [`Self::state_as_of`], with its transactions still open.
    pub fn unsettled_state(
        &self,
        shard: ShardRef,
        selection: Selection,
        time: HybridTime,
    ) -> BoxFuture<'_, Result<Arc<ShardState>>> {
        Box::pin(async move {
            let id = shard.id();
            let state = self.surviving_state(shard, selection, time).await?;
            // This comes last, because the read may have waited for the recovery.
            self.local
                .shards
                .loss_at(time, |other| other == id)
                .map_or(Ok(state), |period| Err(period.error()))
        })
    }

    /// Like [`Self::state_as_of`], but settles nothing, and accepts a time whose writes `cluster recover` has given up.
    /// The caller must warn of that.
    pub fn surviving_state(
        &self,
        shard: ShardRef,
        selection: Selection,
        time: HybridTime,
    ) -> BoxFuture<'_, Result<Arc<ShardState>>> {
        Box::pin(async move {
            let now = self.local.clock.cluster_time();
            if time > now {
                return Err(Error::new(
                    Code::FutureTime,
                    format!(
                        "{} is in the future (the node's time is {}); choose an earlier time, or check the \
                         clocks of the client and the node",
                        rfc3339(time),
                        rfc3339(now)
                    ),
                )
                .with_more(More { time: Some(now), ..More::default() }));
            }
            let state = self.state_at_log_time(shard, selection, time).await?;
            self.check_before_jump(time, state.time()).await?;
            Ok(state)
        })
    }

    /// Like [`Self::surviving_state`], for a time that comes from the shard's own log. Such a time is exact even if it is ahead of the clock.
    pub fn state_at_log_time(
        &self,
        shard: ShardRef,
        selection: Selection,
        time: HybridTime,
    ) -> BoxFuture<'_, Result<Arc<ShardState>>> {
        Box::pin(async move {
            let id = match shard {
                ShardRef::Local(shard) => return self.replica_state(&shard, time, Arc::default()).await,
                ShardRef::Remote(id) => id,
            };
            let call = ReadPastState::new(&selection, time);
            ShardState::decode(&self.cluster.call(id, &call).await?).map(Arc::new).map_err(malformed)
        })
    }

    /// The whole state at `time`. Its replay takes the `excerpts` that it passes.
    pub(super) fn replica_state<'a>(
        &'a self,
        shard: &'a Arc<Shard>,
        time: HybridTime,
        excerpts: Arc<Excerpts>,
    ) -> BoxFuture<'a, Result<Arc<ShardState>>> {
        Box::pin(async move {
            let begin = self.local.clock.cluster_time().before(self.local.settings.recovery_window);
            if time < begin {
                return Err(Error::new(
                    Code::NotCovered,
                    format!(
                        "{} is before the recovery window, which starts at {} (archive.recovery_window); \
                         choose a later time",
                        rfc3339(time),
                        rfc3339(begin)
                    ),
                )
                .with_more(More { time: Some(begin), ..More::default() }));
            }
            while shard.view.progress().time <= time {
                // No tick can pass a time that only a jump of the clock has reached, until the log follows that jump.
                if time > self.local.clock.followed_time().after(JUMP_THRESHOLD)
                    && time <= self.local.clock.cluster_time()
                {
                    tokio::time::sleep(JUMP_POLL_INTERVAL).await;
                    continue;
                }
                self.catalog.tick(shard).await.map_err(|error| match error.code {
                // Only a tick may have been committed, and a tick changes nothing that a reader can see.
                Code::UnknownOutcome => Error::new(
                    Code::Unavailable,
                    format!(
                        "shard {}: timed out waiting for the log to pass {}, so the state at that time is \
                         not final yet. The disk may be slow or stalled. Nothing was changed; retry the \
                         read",
                        shard.id,
                        rfc3339(time)
                    ),
                ),
                _ => error,
            })?;
            }
            // After a tick, this may be the WAL writer's thread.
            duramen_handoff::yield_to_runtime().await;
            self.state_at(shard, time, excerpts).await
        })
    }

    /// Rejects a time inside a clock jump: records that were appended before it may carry later times, and would be missed.
    ///
    /// The jump began after the last entry of any shard that is not in the future. `known` is the time of one such entry.
    async fn check_before_jump(&self, time: HybridTime, known: HybridTime) -> Result<()> {
        let Some(ahead) = self.local.clock.jump() else { return Ok(()) };
        let horizon = self.local.clock.cluster_time().after(JUMP_THRESHOLD);
        let mut before_jump = known;
        for shard in self.local.shards.route_all() {
            if before_jump >= time {
                break;
            }
            let last = self.cluster.states().known(shard.clone(), Selection::Header).await?.get().time();
            let last = match last {
                last if last <= horizon => last,
                _ => self.state_at_log_time(shard, Selection::Header, horizon).await?.time(),
            };
            before_jump = before_jump.max(last);
        }
        if before_jump >= time {
            return Ok(());
        }
        let message = format!(
            "{} is inside a clock jump: log time is {} s ahead of the system clock, so records appended \
             before that time may be missing. The last time before the jump is {}; choose that time, an \
             earlier time, or a restore point",
            rfc3339(time),
            ahead.as_secs(),
            rfc3339(before_jump)
        );
        Err(Error::new(Code::FutureTime, message)
            .with_more(More { time: Some(before_jump), ..More::default() }))
    }

    /// The shard's state at `time`. Its log must have a later entry.
    async fn state_at(
        &self,
        shard: &Arc<Shard>,
        time: HybridTime,
        excerpts: Arc<Excerpts>,
    ) -> Result<Arc<ShardState>> {
        let since = excerpts.start_for(time);
        let observe = |state: &ShardState, next| excerpts.take(state, next);
        for _ in 0..MAX_REPLAY_ATTEMPTS {
            if let Some(archive) = &self.local.archive
                && let Some(state) = archive.cold.replay(shard.id, since..=time, &observe).await?
            {
                return Ok(state);
            }
            let base = match self.archive_boundary(shard.id).await? {
                // An upload may have just moved the archived end beyond `time`. The archive has the state then.
                Some(state) if state.time() > time => continue,
                Some(state) => state,
                None => Arc::new(self.local_base(shard, since)?),
            };
            let this = self.clone();
            let from = Arc::clone(shard);
            let excerpts = Arc::clone(&excerpts);
            let replay = move || this.replay(&from, ShardState::clone(&base), time, &excerpts);
            let replayed = self.local.blocking.run(replay).await;
            let replayed = replayed.map_err(|error| {
                Error::new(Code::Internal, format!("failed to replay the WAL: {error}"))
            })??;
            if let Some(state) = replayed {
                return Ok(state);
            }
        }
        let message = format!(
            "shard {}: the entries before {} were purged from the WAL, but this node has not found them in the archive yet; retry \
             the read",
            shard.id,
            rfc3339(time)
        );
        Err(Error::new(Code::Unavailable, message))
    }

    async fn archive_boundary(&self, shard: ShardId) -> Result<Option<Arc<ShardState>>> {
        match &self.local.archive {
            Some(archive) => archive.cold.boundary(shard).await.map(Some),
            None => Ok(None),
        }
    }

    /// Without an archive the whole Raft log is local. The replay starts at the checkpoint if that is early enough.
    fn local_base(&self, shard: &Shard, time: HybridTime) -> Result<ShardState> {
        let checkpoint = Checkpoint::load(&*self.local.disk, &self.local.checkpoints, shard.id)
            .map_err(|error| Error::new(Code::Corruption, error.to_string()))?;
        Ok(match checkpoint {
            Some(checkpoint) if checkpoint.state.time() <= time => checkpoint.state,
            _ => ShardState::new(shard.id),
        })
    }

    /// Replays the WAL from `state` up to `time`. `None` if those entries were archived and purged in the meantime, so the caller must
    /// retry.
    fn replay(
        &self,
        shard: &Shard,
        mut state: ShardState,
        time: HybridTime,
        excerpts: &Excerpts,
    ) -> Result<Option<Arc<ShardState>>> {
        let damaged = |index: Index, error: &dyn std::fmt::Display| {
            self.corruption.unservable(
                shard,
                Error::new(Code::Corruption, format!("shard {}, index {index}: {error}", shard.id)),
            )
        };
        loop {
            let from = state.end();
            let entries = self.local.wal.entries(shard.id, from..shard.view.progress().end, REPLAY_BYTES);
            let entries = match entries {
                Err(duramen_wal::Error::Purged { .. }) if *shard.archived.borrow() > from => return Ok(None),
                entries => {
                    entries.map_err(|error| damaged(from, &self.corruption.describe_read_error(&error)))?
                }
            };
            if entries.is_empty() {
                return Err(damaged(from, &"the WAL ends before the requested time"));
            }
            for (id, payload) in entries {
                let entry = Entry::decode(payload).map_err(|error| damaged(id.index, &error))?;
                let next = entry.head().effective_time(state.time());
                excerpts.take(&state, next);
                if next > time {
                    return Ok(Some(Arc::new(state)));
                }
                state
                    .apply(id, entry.head(), &entry.head_bytes())
                    .map_err(|error| damaged(id.index, &error))?;
            }
        }
    }
}

/// The response is an encoded excerpt.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ReadPastState {
    #[prost(bytes = "vec", tag = "1")]
    selection: Vec<u8>,
    #[prost(uint64, tag = "2")]
    time: u64,
}

impl ReadPastState {
    pub(super) fn new(selection: &Selection, time: HybridTime) -> Self {
        Self { selection: selection.encode(), time: time.as_micros() }
    }

    pub(super) fn parse(&self) -> Result<(HybridTime, Selection)> {
        Ok((HybridTime::from_micros(self.time), Selection::decode(&self.selection).map_err(malformed)?))
    }
}

impl ShardCall for ReadPastState {
    const METHOD: Method = Method::ReadPastState;
    type Response = Bytes;
}

pub(super) async fn serve(reads: Arc<Reads>, shard: Arc<Shard>, call: ReadPastState) -> Result<Bytes> {
    let (time, selection) = call.parse()?;
    let state = reads.as_of.replica_state(&shard, time, Arc::default()).await?;
    Ok(state.excerpt(&selection).encode().into())
}
