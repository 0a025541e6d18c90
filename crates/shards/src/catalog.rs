//! Tenants, streams, fencing tokens, producers and restore points.
//!
//! The `Node` methods of the same names document the operations.

mod calls;
pub mod producer_id;
mod recent_streams;

use std::sync::Arc;

use duramen_api::{
    Code, Error, PartitionCompaction, RestorePointInfo, Result, StreamConfigPatch, StreamInfo, StreamPage,
    StreamRef, TenantInfo,
};
use duramen_archive::Random;
use duramen_replication::shard::{Job, NotProposed, Outcome, Shard, Waiter};
use duramen_state::{
    BatchOutcome, ControlResult, Layout, MAX_RESTORE_POINTS, Rejection, Selection, ShardState, Stream,
};
use duramen_types::{
    AppendItem, ControlOp, EntryBody, FencingToken, HybridTime, Offset, ProducerId, RestorePointName,
    ShardId, StreamConfig, StreamId, StreamName, TenantName,
};
use duramen_wal::Keep;
use futures::future::{BoxFuture, try_join_all};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use self::calls::{Commit, Committed, CountStreams};
use self::producer_id::Allocation;
use self::recent_streams::RecentStreams;
use crate::cluster::{Cluster, StateRef};
use crate::errors::{
    not_proposed, pending_partition, reject_system_stream, rejected, rejected_in_meta, restoring,
    unknown_stream,
};
use crate::local::{LocalNode, Settings};
use crate::query::compaction::compaction_status;
use crate::query::meta::{self, HasRestorePoint, HasTenant, RestorePoints};
use crate::query::stream::{LiveId, RestoreStart, TopicOf};
use crate::query::topic::TopicSummary;
use crate::query::{ShardQuery, StreamQuery};
use crate::shard_map::ShardRef;

/// The number of attempts for a configuration change that conflicts with concurrent changes.
pub const CONFIGURE_ATTEMPTS: usize = 8;

/// Reads and changes the metadata in the shards.
#[derive(Debug)]
pub struct Catalog {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    recent: Mutex<RecentStreams>,
}

/// A proposed batch that the node itself has built. [`Catalog::wait_for_own`] returns its result.
#[derive(Debug)]
pub struct OwnBatch(oneshot::Receiver<std::result::Result<Outcome, NotProposed>>);

impl OwnBatch {
    /// Proposes the batch after the shard's earlier ones, regardless of the byte budget.
    pub fn propose(shard: &Shard, item: AppendItem) -> Self {
        let (sender, outcome) = oneshot::channel();
        shard.submit(Job::Append(item, Waiter::for_outcome(sender)));
        Self(outcome)
    }
}

impl Catalog {
    pub fn new(local: Arc<LocalNode>, cluster: Arc<Cluster>) -> Self {
        Self { local, cluster, recent: Mutex::default() }
    }

    pub fn register_calls(self: &Arc<Self>) {
        self.cluster.router.handlers.register(self, calls::serve_commit);
        self.cluster.router.handlers.register(self, calls::serve_count);
    }

    pub async fn create_tenant(&self, tenant: TenantName) -> Result<TenantInfo> {
        let outcome = self.meta(ControlOp::CreateTenant { tenant: tenant.clone() }, tenant.as_str()).await?;
        Ok(TenantInfo { tenant, created: outcome.0.applied.time })
    }

    pub async fn tenants(&self) -> Result<Vec<TenantInfo>> {
        self.cluster.read_barrier(self.local.shards.meta()).await?;
        let tenants = self.local.shards.query_meta(meta::Tenants);
        Ok(tenants.into_iter().map(|(tenant, created)| TenantInfo { tenant, created }).collect())
    }

    /// Whether the tenant exists in this node's replica. There is no read barrier.
    pub fn has_tenant(&self, tenant: &TenantName) -> bool {
        self.local.shards.query_meta(HasTenant(tenant))
    }

    /// Fails with [`Code::UnknownTenant`] unless the tenant exists.
    pub async fn check_tenant(&self, tenant: &TenantName) -> Result<()> {
        let meta = self.local.shards.meta();
        let is_there = || self.has_tenant(tenant);
        if is_there() {
            return Ok(());
        }
        // Another node may have created it just now.
        self.cluster.read_barrier(meta).await?;
        if is_there() {
            return Ok(());
        }
        Err(Error::new(Code::UnknownTenant, format!("tenant {tenant} does not exist; create it first")))
    }

    pub async fn create_stream(&self, stream: &StreamRef, config: StreamConfig) -> Result<StreamInfo> {
        self.commit_creation(stream, config).await?;
        self.describe_changed(stream).await
    }

    pub(crate) async fn commit_creation(&self, stream: &StreamRef, config: StreamConfig) -> Result<()> {
        reject_system_stream(stream)?;
        self.check_tenant(&stream.tenant).await?;
        let op = ControlOp::CreateStream { tenant: stream.tenant.clone(), name: stream.name.clone(), config };
        self.change(stream, op).await.map(drop)
    }

    /// Describes a stream after a change to it, so an error must not claim that the change had no effect.
    async fn describe_changed(&self, stream: &StreamRef) -> Result<StreamInfo> {
        let reason = match self
            .cluster
            .states()
            .known_of(stream)
            .await
            .map(|state| self.describe_in(&state.get(), stream))
        {
            Ok(Some(info)) => return Ok(info),
            Ok(None) => "another request has since deleted the stream",
            Err(_) => "its shard has since become unavailable",
        };
        Err(Error::new(Code::UnknownOutcome, format!("stream {stream}: the change was made, but {reason}")))
    }

    fn describe_in(&self, state: &ShardState, stream: &StreamRef) -> Option<StreamInfo> {
        let (id, found) = state.find(&stream.tenant, &stream.name)?;
        Some(self.info(state.shard(), id, found))
    }

    pub async fn describe_stream(&self, stream: &StreamRef) -> Result<StreamInfo> {
        Ok(self.find(stream, |state| self.describe_in(state, stream)).await?.1)
    }

    pub async fn list_streams(
        &self,
        tenant: &TenantName,
        prefix: &str,
        after: Option<&StreamName>,
        limit: usize,
    ) -> Result<StreamPage> {
        self.check_tenant(tenant).await?;
        let query = ListStreams { tenant, prefix, after, limit, settings: &self.local.settings };
        let states = self.cluster.states().latest_of_all(query.selection()).await?;
        Ok(page(states.iter().flat_map(|state| query.evaluate(&state.get())).collect(), limit))
    }

    pub async fn configure_stream(&self, stream: &StreamRef, patch: StreamConfigPatch) -> Result<StreamInfo> {
        for attempt in 1.. {
            let (_, id, expected) = self.locate(stream, |found| found.config.clone()).await?;
            let config = patched(&expected, &patch);
            let op = ControlOp::ConfigureStream { stream: id, expected, config };
            match self.change(stream, op).await {
                Ok(_) => break,
                Err(error) if error.code == Code::ConfigChanged && attempt < CONFIGURE_ATTEMPTS => {}
                Err(error) => return Err(error),
            }
        }
        self.describe_changed(stream).await
    }

    pub async fn trim_stream(&self, stream: &StreamRef, to: Offset) -> Result<(Offset, HybridTime)> {
        let (state, id, ()) = self.locate(stream, |_| ()).await?;
        self.prepare_trim(&state, id).await?;
        let committed = self.change(stream, ControlOp::TrimStream { stream: id, to }).await?;
        let unexpected = || Error::new(Code::Internal, format!("stream {stream}: a trim returned no offset"));
        Ok((committed.first_readable().ok_or_else(unexpected)?, committed.time()))
    }

    /// Kafka Streams trims its input right after a commit, whose marker may still be missing. No point in time may have only the trim.
    pub async fn prepare_trim(&self, latest: &StateRef, stream: StreamId) -> Result<()> {
        let has_transactions = latest.get().transactions().open.of_stream(stream).next().is_some();
        if has_transactions { self.cluster.learn_majority_time().await } else { Ok(()) }
    }

    pub async fn set_fencing_token(
        &self,
        stream: &StreamRef,
        expected: Option<FencingToken>,
        token: Option<FencingToken>,
    ) -> Result<HybridTime> {
        let (_, id, ()) = self.locate(stream, |_| ()).await?;
        let op = ControlOp::SetFencingToken { stream: id, expected, token };
        Ok(self.change(stream, op).await?.time())
    }

    pub async fn allocate_producer(&self) -> Result<ProducerId> {
        let (outcome, result) = self.meta(ControlOp::AllocateProducer, "producer").await?;
        let ControlResult::Producer(index_id) = result else {
            return Err(Error::new(
                Code::Internal,
                format!("unexpected result of a producer allocation: {result:?}"),
            ));
        };
        let members = self.local.shards.members().replicas;
        let versions =
            members.into_iter().map(|member| Some(self.cluster.peers()?.status_of(member)?.version.clone()));
        let allocation = Allocation { index_id, time: outcome.applied.time };
        Ok(allocation.id(self.local.wall_time(), versions, || Random::from_system().u64()))
    }

    pub async fn create_restore_point(&self, name: RestorePointName) -> Result<RestorePointInfo> {
        let time = self.tick_all().await?;
        self.meta(ControlOp::CreateRestorePoint { name: name.clone(), time }, name.as_str()).await?;
        Ok(self.restore_point(name, time))
    }

    pub async fn delete_restore_point(&self, name: &RestorePointName) -> Result<HybridTime> {
        Ok(self
            .meta(ControlOp::DeleteRestorePoint { name: name.clone() }, name.as_str())
            .await?
            .0
            .applied
            .time)
    }

    /// Whether [`Self::replace_restore_point`] stays within the limit of restore points. There is no read barrier.
    pub fn can_set_restore_point(&self, name: &RestorePointName) -> bool {
        let points = self.local.shards.query_meta(RestorePoints);
        points.len() < MAX_RESTORE_POINTS || points.iter().any(|(existing, _)| existing == name)
    }

    /// Gives `name` to `time`, whether or not a restore point has that name already.
    pub async fn replace_restore_point(&self, name: &RestorePointName, time: HybridTime) -> Result<()> {
        if self.local.shards.query_meta(HasRestorePoint(name)) {
            self.delete_restore_point(name).await?;
        }
        self.meta(ControlOp::CreateRestorePoint { name: name.clone(), time }, name.as_str()).await.map(drop)
    }

    /// Commits a tick in every shard, and returns the latest of their times. Every earlier write precedes it.
    pub async fn tick_all(&self) -> Result<HybridTime> {
        let ticks = self.local.shards.route_all().into_iter().map(async |shard| match shard {
            ShardRef::Local(shard) => self.tick(&shard).await,
            ShardRef::Remote(id) => {
                Ok(self.cluster.call(id, &Commit::new(EntryBody::Tick, None)).await?.time())
            }
        });
        Ok(try_join_all(ticks).await?.into_iter().max().unwrap_or_default())
    }

    fn restore_point(&self, name: RestorePointName, time: duramen_types::HybridTime) -> RestorePointInfo {
        RestorePointInfo {
            name,
            time,
            kept_until: self.local.archive.as_ref().and_then(|archive| archive.kept_until(time)),
        }
    }

    pub async fn restore_points(&self) -> Result<Vec<RestorePointInfo>> {
        self.cluster.read_barrier(self.local.shards.meta()).await?;
        let points = self.local.shards.query_meta(RestorePoints);
        Ok(points.into_iter().map(|(name, time)| self.restore_point(name, time)).collect())
    }

    pub async fn tick(&self, shard: &Shard) -> Result<HybridTime> {
        let (sender, outcome) = oneshot::channel();
        shard.submit(Job::Tick(Keep::Quarter, Waiter::for_outcome(sender)));
        let what = format!("shard {}", shard.id);
        Ok(self.outcome(&what, outcome).await?.applied.time)
    }

    pub async fn meta(&self, op: ControlOp, what: &str) -> Result<(Outcome, ControlResult)> {
        self.commit(self.local.shards.meta(), op, what, |rejection| rejected_in_meta(what, rejection)).await
    }

    /// Commits an operation in the stream's shard, wherever that is.
    pub fn change<'a>(&'a self, stream: &'a StreamRef, op: ControlOp) -> BoxFuture<'a, Result<Committed>> {
        self.change_in(self.local.shards.route_stream(stream), op, stream)
    }

    /// Like [`Self::change`], in any shard. Errors name `stream`.
    pub fn change_in<'a>(
        &'a self,
        shard: ShardRef,
        op: ControlOp,
        stream: &'a StreamRef,
    ) -> BoxFuture<'a, Result<Committed>> {
        Box::pin(async move {
            match shard {
                ShardRef::Local(shard) => self.control(&shard, op, stream).await.map(Committed::new),
                ShardRef::Remote(id) => {
                    let deletes = matches!(op, ControlOp::DeleteStream { .. });
                    let committed =
                        self.cluster.call(id, &Commit::new(EntryBody::Control(op), Some(stream))).await;
                    if deletes {
                        self.recent.lock().remove(stream);
                    }
                    committed
                }
            }
        })
    }

    /// Appends batches that the node itself has built to the stream's shard, in order and regardless of the byte budget. After an error,
    /// the other batches may have been appended.
    pub async fn append_own(&self, stream: &StreamRef, items: Vec<AppendItem>) -> Result<()> {
        match self.local.shards.route_stream(stream) {
            ShardRef::Local(shard) => self.append_own_here(&shard, items, stream).await,
            ShardRef::Remote(id) => {
                for call in Commit::of_batches(items, stream) {
                    self.cluster.call(id, &call).await?;
                }
                Ok(())
            }
        }
    }

    async fn append_own_here(&self, shard: &Shard, items: Vec<AppendItem>, stream: &StreamRef) -> Result<()> {
        self.cluster.check_replicated(shard)?;
        for batch in Vec::from_iter(items.into_iter().map(|item| OwnBatch::propose(shard, item))) {
            self.wait_for_own(stream, batch).await?;
        }
        Ok(())
    }

    /// Waits until the batch is committed. Fails if the shard has rejected it.
    pub async fn wait_for_own(&self, stream: &StreamRef, batch: OwnBatch) -> Result<()> {
        let outcome = self.outcome(&stream.to_string(), batch.0).await?;
        match outcome.applied.batches.get(outcome.item) {
            Some(BatchOutcome::Appended { .. } | BatchOutcome::Duplicate { .. }) => Ok(()),
            Some(BatchOutcome::Rejected(rejection)) => Err(rejected(stream, rejection)),
            Some(BatchOutcome::Rescued { .. }) | None => Err(Error::new(
                Code::Internal,
                format!("append to {stream}: the batch is missing from its log entry"),
            )),
        }
    }

    /// Like [`Self::change`], for a job that runs on the shard's replica.
    pub async fn control(
        &self,
        shard: &Shard,
        op: ControlOp,
        stream: &StreamRef,
    ) -> Result<(Outcome, ControlResult)> {
        self.commit(shard, op, &stream.to_string(), |rejection| rejected(stream, rejection)).await
    }

    /// Like [`Self::control`], for an operation that is not about one stream.
    pub async fn control_shard(&self, shard: &Shard, op: ControlOp, what: &str) -> Result<ControlResult> {
        Ok(self.commit(shard, op, what, |rejection| rejected_in_meta(what, rejection)).await?.1)
    }

    /// Commits a control operation on `what`. `to_error` converts the state machine's rejection.
    async fn commit(
        &self,
        shard: &Shard,
        op: ControlOp,
        what: &str,
        to_error: impl FnOnce(&Rejection) -> Error,
    ) -> Result<(Outcome, ControlResult)> {
        self.cluster.check_replicated(shard)?;
        self.cluster.require_level(shard, op.feature_level()).await?;
        let (sender, outcome) = oneshot::channel();
        let name = op.name();
        shard.submit(Job::Control(op, Waiter::for_outcome(sender)));
        let outcome = self.outcome(what, outcome).await?;
        match &outcome.applied.control {
            Some(Ok(result)) => Ok((outcome.clone(), result.clone())),
            Some(Err(rejection)) => Err(to_error(rejection)),
            None => Err(Error::new(Code::Internal, format!("{what}: {name} returned no result"))),
        }
    }

    async fn outcome(
        &self,
        what: &str,
        outcome: oneshot::Receiver<std::result::Result<Outcome, NotProposed>>,
    ) -> Result<Outcome> {
        let unknown = |why: &str| {
            Error::new(
                Code::UnknownOutcome,
                format!(
                    "{what}: {why}; the change may or may not have been made. Check the current state before you retry"
                ),
            )
        };
        match tokio::time::timeout(self.local.settings.append_timeout, outcome).await {
            Err(_) => Err(unknown("timed out waiting for the commit")),
            Ok(Err(_)) => Err(unknown("the shard's leader stepped down")),
            Ok(Ok(Err(reason))) => Err(not_proposed(what, &reason)),
            Ok(Ok(Ok(outcome))) => Ok(outcome),
        }
    }

    /// The latest state of the stream's shard, the stream's id, and the result of `look` on the stream.
    pub async fn locate<T>(
        &self,
        stream: &StreamRef,
        look: impl FnOnce(&Stream) -> T,
    ) -> Result<(StateRef, StreamId, T)> {
        let look = |state: &ShardState| {
            state.find(&stream.tenant, &stream.name).map(|(id, found)| (id, look(found)))
        };
        let (state, (id, seen)) = self.find(stream, look).await?;
        Ok((state, id, seen))
    }

    /// Like [`Self::locate`]. `look` returns `None` if the stream is missing.
    pub async fn find<T>(
        &self,
        stream: &StreamRef,
        look: impl FnOnce(&ShardState) -> Option<T>,
    ) -> Result<(StateRef, T)> {
        let state = self.cluster.states().latest_of(stream).await?;
        let found = look(&state.get());
        if let Some(found) = found {
            return Ok((state, found));
        }
        self.check_tenant(&stream.tenant).await?;
        self.check_not_pending(stream).await?;
        // If a restore is bringing the stream back, the client should retry.
        Err(state.query(stream, RestoreStart).map_or_else(|| unknown_stream(stream), |_| restoring(stream)))
    }

    /// Fails with a retriable error if a missing stream is a partition of a live topic. An election can interrupt the creation of the
    /// partitions, which then continues in the background.
    pub async fn check_not_pending(&self, stream: &StreamRef) -> Result<()> {
        let Some((name, index)) = stream.name.as_partition() else { return Ok(()) };
        let topic = StreamRef { tenant: stream.tenant.clone(), name };
        let state = Box::pin(self.cluster.states().latest_of(&topic)).await?;
        match state.query(&topic, TopicOf) {
            Some(found) if index < found.config.partitions => Err(pending_partition(stream)),
            _ => Ok(()),
        }
    }

    /// Whether the stream exists, or did a moment ago.
    pub async fn has_stream(&self, stream: &StreamRef) -> Result<bool> {
        if let ShardRef::Local(shard) = self.local.shards.route_stream(stream) {
            return Ok(LiveId.evaluate(&shard.local_state(), stream).is_some());
        }
        if self.recent.lock().contains(stream) {
            return Ok(true);
        }
        let exists = self.cluster.states().query(stream, LiveId).await?.is_some();
        if exists {
            self.recent.lock().insert(stream.clone());
        }
        Ok(exists)
    }

    /// The known number of the tenant's streams, including those that running restores will add.
    pub async fn count_streams(&self, tenant: &TenantName) -> Result<u64> {
        let counts = self.local.shards.route_data_shards().into_iter().map(async |shard| match shard {
            ShardRef::Local(shard) => Ok(shard.local_state().count_streams(tenant) as u64),
            ShardRef::Remote(id) => self.cluster.call(id, &CountStreams { tenant: tenant.to_string() }).await,
        });
        Ok(try_join_all(counts).await?.into_iter().sum())
    }

    pub fn info(&self, shard: ShardId, id: StreamId, stream: &Stream) -> StreamInfo {
        describe(&self.local.settings, shard, id, stream)
    }
}

fn describe(settings: &Settings, shard: ShardId, id: StreamId, stream: &Stream) -> StreamInfo {
    StreamInfo {
        stream: StreamRef { tenant: stream.tenant.clone(), name: stream.name.clone() },
        id,
        shard,
        config: stream.config.clone(),
        acknowledgement: stream.config.acknowledgement.unwrap_or(settings.acknowledgement),
        compression: stream.config.compression.unwrap_or(settings.compression),
        timestamps: stream.config.timestamps.unwrap_or(settings.timestamps),
        created: stream.created,
        last_append: stream.last_append,
        first: stream.trimmed,
        next: stream.next,
        appended_bytes: stream.appended_bytes,
        fenced: stream.fencing_token.is_some(),
        cursors: stream.cursors.len(),
    }
}

/// A stream, and its topic unless it is an ordinary stream.
#[derive(Debug)]
pub struct DescribePartition<'a>(pub &'a Settings);

impl StreamQuery for DescribePartition<'_> {
    type Response = Option<PartitionInfo>;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response {
        let (id, found) = state.find(&stream.tenant, &stream.name)?;
        Some(PartitionInfo {
            stream: describe(self.0, state.shard(), id, found),
            topic: state.kafka().topics.get(id).map(TopicSummary::from),
            layout: state.layout(id),
            stable: state.stable_offset(id, found),
            compaction: compaction_status(state, id, found),
        })
    }
}

#[derive(Debug)]
pub struct PartitionInfo {
    pub stream: StreamInfo,
    pub topic: Option<TopicSummary>,
    /// The compacted view.
    pub layout: Layout,
    /// The last stable offset.
    pub stable: Offset,
    pub compaction: PartitionCompaction,
}

/// The first `limit` of a tenant's streams whose names start with `prefix` and sort after `after`. One more shows a further page.
#[derive(Debug)]
pub struct ListStreams<'a> {
    pub tenant: &'a TenantName,
    pub prefix: &'a str,
    pub after: Option<&'a StreamName>,
    pub limit: usize,
    pub settings: &'a Settings,
}

impl ListStreams<'_> {
    pub fn selection(&self) -> Selection {
        Selection::Page {
            tenant: self.tenant.clone(),
            prefix: self.prefix.to_owned(),
            after: self.after.cloned(),
            limit: self.limit.saturating_add(1),
        }
    }
}

impl ShardQuery for ListStreams<'_> {
    type Response = Vec<StreamInfo>;

    fn evaluate(&self, state: &ShardState) -> Self::Response {
        let found = state.list(self.tenant, self.prefix, self.after).take(self.limit.saturating_add(1));
        found.map(|(id, stream)| describe(self.settings, state.shard(), id, stream)).collect()
    }
}

/// The first `limit` streams by name. `streams` must have more than `limit` if there is a further page.
pub fn page(mut streams: Vec<StreamInfo>, limit: usize) -> StreamPage {
    streams.sort_unstable_by(|a, b| a.stream.name.cmp(&b.stream.name));
    let more = streams.len() > limit;
    streams.truncate(limit);
    let next = if more { streams.last().map(|info| info.stream.name.clone()) } else { None };
    StreamPage { streams, next }
}

fn patched(config: &StreamConfig, patch: &StreamConfigPatch) -> StreamConfig {
    let mut config = config.clone();
    if let Some(acknowledgement) = patch.acknowledgement {
        config.acknowledgement = acknowledgement;
    }
    if let Some(age) = patch.retention_age_seconds {
        config.retention.age_seconds = age;
    }
    if let Some(bytes) = patch.retention_bytes {
        config.retention.bytes = bytes;
    }
    if let Some(compression) = patch.compression {
        config.compression = compression;
    }
    if let Some(timestamps) = patch.timestamps {
        config.timestamps = timestamps;
    }
    if let Some(rescue) = patch.rescue {
        config.rescue = rescue;
    }
    config
}
