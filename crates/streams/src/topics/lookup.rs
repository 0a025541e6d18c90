//! Finds topics and partitions.
//!
//! A topic spans shards. A [`Lookup`] reads each of them from this node's replica, after at most one read barrier per request. For
//! a remote shard, it fetches an excerpt with the request's topics instead.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::StreamRef;
use duramen_replication::shard::Shard;
use duramen_shards::catalog::Catalog;
use duramen_shards::cluster::{Cluster, StateRef, States};
use duramen_shards::errors::restoring;
use duramen_shards::local::LocalNode;
use duramen_shards::positions::check_settled;
use duramen_shards::query::StreamQuery;
use duramen_shards::query::stream::{RunningRestore, StoredTopic};
use duramen_shards::query::topic::{
    Absence, DefinitionOf, PartitionOf, PartitionState, SummaryOf, TopicDefinition, TopicSummary,
};
use duramen_shards::shard_map::ShardRef;
use duramen_state::{Restore, Selection};
use duramen_types::kafka::Topic;
use duramen_types::{FeatureLevel, ShardId, StreamId, StreamName, TenantName};
use futures::future::{BoxFuture, join, join_all, try_join_all};

use super::archived::ArchivedTopics;
use super::excerpts::{self, Excerpts, Freshness};
pub use super::located::Located;
use super::past::View;
use super::{ErrorCode, KafkaResult};

/// The internal topic in which Kafka stores offsets. Some clients and tools expect it, so it appears as an empty, read-only topic.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// A remote shard's known state needs no leader, so it gets at least this time.
const MIN_KNOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// Each partition has a copy of its topic's description, and consecutive ones are in different shards.
const COMPARED_PARTITIONS: u32 = 16;

/// A partition, which need not exist.
#[derive(Debug, Clone)]
pub struct Partition {
    pub topic: StreamRef,
    pub index: u32,
    pub stream: StreamRef,
}

impl Partition {
    pub fn new(topic: &StreamRef, index: u32) -> Self {
        Self {
            topic: topic.clone(),
            index,
            stream: StreamRef { tenant: topic.tenant.clone(), name: topic.name.partition(index) },
        }
    }
}

/// The partitions of a request, each with its arguments, or with the reason why it was rejected.
pub type Items<T> = Vec<KafkaResult<(Partition, T)>>;

/// Finds topics and their partitions in the shards. Kafka requests, compaction and stream restores use it.
#[derive(Debug)]
pub struct Directory {
    pub local: Arc<LocalNode>,
    pub cluster: Arc<Cluster>,
    pub catalog: Arc<Catalog>,
    pub(super) archived: ArchivedTopics,
}

impl Directory {
    pub fn new(local: Arc<LocalNode>, cluster: Arc<Cluster>, catalog: Arc<Catalog>) -> Self {
        Self { archived: ArchivedTopics::new(local.clone(), cluster.clone()), local, cluster, catalog }
    }

    pub fn lookup<'a>(&'a self, view: &'a View) -> Lookup<'a> {
        Lookup {
            directory: self,
            view,
            timeout: Duration::MAX,
            uses_archive: false,
            synced: BTreeMap::new(),
            excerpts: Excerpts::default(),
        }
    }

    /// The present of all of a tenant's topics. A shard that has no leader within `patience` may be outdated, and fails it without one.
    pub async fn tenant_view(&self, tenant: &TenantName, patience: Option<Duration>) -> KafkaResult<View> {
        let selection = Selection::Tenant(tenant.clone());
        let shards = self.local.shards.route_data_shards();
        let states = try_join_all(Vec::from_iter(
            shards.iter().map(|shard| self.present_of(shard, &selection, patience)),
        ))
        .await?;
        Ok(View::Present(Arc::new(shards.iter().map(ShardRef::id).zip(states).collect())))
    }

    /// Whatever the replicas or the archive know of a tenant's topics. It is `None` if neither can give some shard.
    pub async fn known_view(&self, tenant: &TenantName) -> Option<View> {
        let view = self.partial_view(tenant).await;
        (view.states().count() == self.local.shards.data_shard_ids().count()).then_some(view)
    }

    /// Like [`Self::known_view`], but omits the shards of which nothing is known.
    pub async fn partial_view(&self, tenant: &TenantName) -> View {
        let selection = Selection::Tenant(tenant.clone());
        let shards = self.local.shards.route_data_shards();
        let reads = Vec::from_iter(
            shards
                .iter()
                .map(|shard| within(MIN_KNOWN_TIMEOUT, self.read(shard, &selection, Freshness::Known))),
        );
        let results = join_all(reads).await;
        let states = shards.iter().map(ShardRef::id).zip(results);
        let known = BTreeMap::from_iter(
            states.filter_map(|(id, state)| Some((id, state.ok().or_else(|| self.archived.get(id))?))),
        );
        View::Present(Arc::new(known))
    }

    /// Whether this node has lost contact with most replicas of a stream's shard, but not with the rest of its cluster.
    pub fn lacks_majority(&self, stream: &StreamRef) -> bool {
        self.archived.lacks_majority(self.local.shards.id_of_stream(stream))
    }

    async fn present_of(
        &self,
        shard: &ShardRef,
        selection: &Selection,
        patience: Option<Duration>,
    ) -> KafkaResult<StateRef> {
        match within(patience.unwrap_or(Duration::MAX), self.read(shard, selection, Freshness::Latest)).await
        {
            // Without a majority, the remaining replica may be outdated by any amount.
            Err(_) if patience.is_some() && !self.archived.lacks_majority(shard.id()) => {
                self.read(shard, selection, Freshness::Known).await
            }
            latest => latest,
        }
    }

    pub fn read<'a>(
        &'a self,
        shard: &'a ShardRef,
        selection: &'a Selection,
        freshness: Freshness,
    ) -> BoxFuture<'a, KafkaResult<StateRef>> {
        Box::pin(async move {
            match shard {
                ShardRef::Local(replica)
                    if freshness == Freshness::Known && self.cluster.takes_part(replica) =>
                {
                    Ok(StateRef::Replica(replica.clone()))
                }
                ShardRef::Local(replica) => {
                    self.sync(replica).await.map(|()| StateRef::Replica(replica.clone()))
                }
                ShardRef::Remote(id) => {
                    excerpts::fetch(self, *id, selection, freshness).await.map(StateRef::Excerpt)
                }
            }
        })
    }

    pub fn states(&self) -> States<'_> {
        self.cluster.states()
    }

    /// A topic's latest description, and the feature level of its shard, which may be remote.
    pub(crate) async fn definition(&self, topic: &StreamRef) -> KafkaResult<(TopicDefinition, FeatureLevel)> {
        let state = self.states().latest_of(topic).await?;
        let found =
            state.query(topic, DefinitionOf).or_else(|absence| built_in(&View::Live, topic, absence))?;
        Ok((found, state.get().level()))
    }

    /// The local replica of a stream's shard, which may be dormant.
    pub fn shard(&self, stream: &StreamRef) -> &Arc<Shard> {
        self.local.shards.of_stream(stream)
    }

    /// Whether this node leads the shard and has applied the entries of earlier leaders, as far as it can tell without a read barrier.
    pub fn leads(&self, shard: &Shard) -> bool {
        self.cluster.leader_of(shard) == Some(self.local.id())
            && shard.view.progress().term.get() == shard.term()
    }

    pub fn has_other_leader(&self, shard: &Shard) -> bool {
        !shard.is_leader() && self.cluster.leader_of(shard).is_some()
    }

    /// Waits until this replica is up to date and may serve Kafka clients.
    pub fn sync<'a>(&'a self, shard: &'a Shard) -> BoxFuture<'a, KafkaResult<()>> {
        Box::pin(async move {
            self.cluster.read_barrier(shard).await?;
            shard
                .view
                .level()
                .require(FeatureLevel::KAFKA)
                .map_err(|error| ErrorCode::NotLeaderOrFollower.with(error.to_string()))?;
            if let Some(op) = shard.view.pending_epoch() {
                self.catalog.control_shard(shard, op, "leader epoch").await?;
            }
            Ok(())
        })
    }
}

/// The topic that exists without a stream, or the error for a missing one.
fn built_in(view: &View, topic: &StreamRef, absence: Absence) -> KafkaResult<TopicDefinition> {
    match absence {
        _ if topic.name.as_str() == OFFSETS_TOPIC => Ok(TopicDefinition {
            stream: StreamId::ZERO,
            config: Default::default(),
            topic: Topic::new(Default::default(), Default::default()),
        }),
        Absence::Restoring if view.is_live() => Err(restoring(topic).into()),
        _ => Err(ErrorCode::UnknownTopicOrPartition.with(format!("topic {topic} does not exist"))),
    }
}

async fn within<T>(limit: Duration, work: impl Future<Output = KafkaResult<T>>) -> KafkaResult<T> {
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| Err(ErrorCode::NotLeaderOrFollower.into()))
}

pub(super) fn is_ready(shard: &Shard) -> bool {
    shard.view.level() >= FeatureLevel::KAFKA && shard.view.pending_epoch().is_none()
}

/// The lookups of one request.
#[derive(Debug)]
pub struct Lookup<'a> {
    pub directory: &'a Directory,
    pub view: &'a View,
    timeout: Duration,
    uses_archive: bool,
    synced: BTreeMap<ShardId, KafkaResult<()>>,
    excerpts: Excerpts,
}

/// What a lookup must read of one remote shard.
struct Wanted {
    tenant: TenantName,
    topics: BTreeSet<StreamName>,
    freshness: Freshness,
}

impl<'a> Lookup<'a> {
    /// Limits the wait for a shard that has no leader.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Lets the archive stand in for a shard that has no reachable replica.
    pub fn with_archived_topics(self) -> Self {
        Self { uses_archive: true, ..self }
    }

    fn replica(&self, id: ShardId) -> Option<&'a Arc<Shard>> {
        let shards = &self.directory.local.shards;
        // With the test switch, only the replicas that must serve records count.
        let counts =
            |shard: &&Arc<Shard>| !shards.routes_all() || shard.is_leader() || self.synced.contains_key(&id);
        shards.serving(id).filter(counts)
    }

    /// Brings local replicas up to date concurrently. A failure is reported by the lookups that it affects.
    pub async fn sync_replicas(&mut self, replicas: &[&'a Arc<Shard>]) {
        let due = replicas.iter().filter(|shard| !self.synced.contains_key(&shard.id));
        let due = BTreeMap::from_iter(due.map(|shard| (shard.id, *shard)));
        self.run(due, BTreeMap::new()).await;
    }

    /// Like [`Self::sync_replicas`], for the shards of one tenant's streams, which may be remote.
    pub fn load<'s>(
        &mut self,
        streams: impl IntoIterator<Item = (&'s StreamRef, Freshness)>,
    ) -> BoxFuture<'_, ()> {
        let mut local = BTreeMap::new();
        let mut remote = BTreeMap::new();
        for (stream, freshness) in streams.into_iter().take_while(|_| matches!(self.view, View::Live)) {
            let id = self.directory.local.shards.id_of_stream(stream);
            match self.replica(id) {
                Some(shard) if freshness == Freshness::Latest && !self.synced.contains_key(&id) => {
                    _ = local.insert(id, shard)
                }
                None if self.excerpts.is_due(id, stream, freshness) => {
                    let new = || Wanted { tenant: stream.tenant.clone(), topics: BTreeSet::new(), freshness };
                    let wanted = remote.entry(id).or_insert_with(new);
                    wanted.topics.insert(stream.name.topic());
                    wanted.freshness = wanted.freshness.max(freshness);
                }
                _ => {}
            }
        }
        Box::pin(self.run(local, remote))
    }

    pub fn load_latest<'s>(&mut self, streams: impl IntoIterator<Item = &'s StreamRef>) -> BoxFuture<'_, ()> {
        self.load(streams.into_iter().zip(repeat(Freshness::Latest)))
    }

    pub fn load_known<'s>(&mut self, streams: impl IntoIterator<Item = &'s StreamRef>) -> BoxFuture<'_, ()> {
        self.load(streams.into_iter().zip(repeat(Freshness::Known)))
    }

    /// Loads the known state of the topics and of all their partitions, in two rounds of calls.
    pub async fn load_whole_topics(&mut self, topics: &[StreamRef]) {
        if !self.directory.local.shards.has_placement() {
            return;
        }
        self.load_known(topics).await;
        let mut partitions = Vec::new();
        for topic in topics {
            let count = self.local_topic(topic).map_or(0, |found| found.partitions);
            partitions.extend((1..count).map(|index| Partition::new(topic, index).stream));
        }
        self.load_known(&partitions).await;
    }

    /// A newer description than partition 0's, which may be outdated from the loss of its majority until its recovery has finished.
    pub async fn newer_topic(&mut self, topic: &StreamRef, known: &TopicSummary) -> Option<TopicSummary> {
        let shards = &self.directory.local.shards;
        let id = shards.id_of_stream(topic);
        if !(self.directory.archived.lacks_majority(id) || shards.is_being_recovered(id)) {
            return None;
        }
        let others =
            Vec::from_iter((1..=COMPARED_PARTITIONS).map(|index| Partition::new(topic, index).stream));
        self.load_known(&others).await;
        let copies = others.iter().filter_map(|name| self.query(name, SummaryOf).ok()?.ok());
        copies.filter(|copy| copy.version > known.version).max_by_key(|copy| copy.version)
    }

    async fn run(&mut self, local: BTreeMap<ShardId, &'a Arc<Shard>>, remote: BTreeMap<ShardId, Wanted>) {
        let directory = self.directory;
        let barriers =
            Vec::from_iter(local.values().map(|shard| within(self.timeout, directory.sync(shard))));
        let mut calls = Vec::new();
        for (id, Wanted { tenant, topics, freshness }) in remote {
            let limit = if freshness == Freshness::Known {
                self.timeout.max(MIN_KNOWN_TIMEOUT)
            } else {
                self.timeout
            };
            let selection = Selection::Topics(tenant, topics);
            calls.push(async move {
                let result = within(limit, excerpts::fetch(directory, id, &selection, freshness)).await;
                (id, selection, freshness, result)
            });
        }
        let (barriers, calls) = join(join_all(barriers), join_all(calls)).await;
        for (id, result) in local.into_keys().zip(barriers) {
            // The shard may have moved here during the request.
            self.excerpts.forget(id);
            self.synced.insert(id, result);
        }
        for (id, selection, freshness, result) in calls {
            self.synced.remove(&id);
            self.excerpts.record(id, selection, freshness, result);
        }
    }

    /// Makes later lookups see what this request has changed in remote shards.
    pub fn forget_excerpts(&mut self) {
        self.excerpts = Excerpts::default();
    }

    /// Brings the shard of a stream up to date, or fails.
    pub async fn require(&mut self, stream: &StreamRef) -> KafkaResult<()> {
        let id = self.directory.local.shards.id_of_stream(stream);
        if !self.synced.contains_key(&id) {
            self.load_latest([stream]).await;
        }
        match self.synced.get(&id) {
            Some(result) => result.clone(),
            None if !matches!(self.view, View::Live)
                || self.excerpts.get(id, stream, Freshness::Latest).is_some() =>
            {
                Ok(())
            }
            None => Err(self.excerpts.error(id, Freshness::Latest)),
        }
    }

    /// The state that has the stream's topic. For a remote shard, it must have been loaded.
    pub fn state(&self, stream: &StreamRef) -> KafkaResult<StateRef> {
        let id = self.directory.local.shards.id_of_stream(stream);
        let excerpt = || self.excerpts.get(id, stream, Freshness::Known).cloned().map(StateRef::Excerpt);
        let replica = || self.replica(id).cloned().map(StateRef::Replica);
        self.view
            .state(id)
            .cloned()
            .or_else(excerpt)
            .or_else(replica)
            .or_else(|| self.uses_archive.then(|| self.directory.archived.get(id))?)
            .ok_or_else(|| self.excerpts.error(id, Freshness::Known))
    }

    pub fn query<Q: StreamQuery>(&self, stream: &StreamRef, query: Q) -> KafkaResult<Q::Response> {
        Ok(self.state(stream)?.query(stream, query))
    }

    /// Finds a topic without a read barrier or a call.
    pub fn local_topic(&self, topic: &StreamRef) -> KafkaResult<TopicSummary> {
        self.query(topic, SummaryOf)?
            .or_else(|absence| Ok((&built_in(self.view, topic, absence)?.topic).into()))
    }

    /// Like [`Self::local_topic`], with the topic's settings.
    pub(crate) fn local_definition(&self, topic: &StreamRef) -> KafkaResult<TopicDefinition> {
        self.query(topic, DefinitionOf)?.or_else(|absence| built_in(self.view, topic, absence))
    }

    /// Finds a partition without a read barrier or a call, so it may be outdated.
    pub fn local(&self, partition: &Partition) -> KafkaResult<Located> {
        let name = &partition.stream;
        let topic = match self.local_topic(&partition.topic) {
            // Each partition has a copy of its topic's description, so appends and fetches need no call.
            Err(error) if self.state(&partition.topic).is_err() => {
                self.query(name, SummaryOf)?.map_err(|_| error)?
            }
            topic => topic?,
        };
        if partition.index >= topic.partitions {
            return Err(ErrorCode::UnknownTopicOrPartition
                .with(format!("topic {} has no partition {}", partition.topic, partition.index)));
        }
        let state = self.state(name)?;
        if matches!(&state, StateRef::Replica(shard) if !is_ready(shard)) {
            return Err(ErrorCode::NotLeaderOrFollower.into());
        }
        let PartitionState { id, first, tail, stable, appended_bytes, epochs, layout } =
            state.query(name, PartitionOf(topic.id));
        // In the past, a partition that had not been created yet is empty.
        if id == StreamId::ZERO && self.view.is_live() && name.name.as_str() != OFFSETS_TOPIC {
            return Err(
                ErrorCode::NotLeaderOrFollower.with(format!("partition {name} is being created; try again"))
            );
        }
        Ok(Located {
            shard: self.directory.shard(name).clone(),
            state,
            id,
            first,
            tail,
            stable,
            appended_bytes,
            epochs,
            layout,
        })
    }

    /// Finds a partition with everything that was committed to it before the request.
    pub async fn latest(&mut self, partition: &Partition) -> KafkaResult<Located> {
        self.require(&partition.stream).await?;
        if let Ok(found) = self.local(partition) {
            return Ok(found);
        }
        self.require(&partition.topic).await?;
        self.local(partition)
    }

    /// Fails while a restore has swapped the partition in, but not partition 0 yet. Otherwise this lookup has both swaps or neither.
    pub async fn require_whole_topic(&mut self, partition: &Partition, found: &Located) -> KafkaResult<()> {
        let version = found.state.query(&partition.stream, StoredTopic(found.id)).map(|topic| topic.version);
        if version <= self.local_topic(&partition.topic).ok().map(|topic| topic.version) {
            return Ok(());
        }
        self.require(&partition.topic).await?;
        match self.running_restore(&partition.topic)?.map(|job| job.started) == version {
            true => Err(restoring(&partition.topic).into()),
            false => Ok(()),
        }
    }

    /// Makes a `read_committed` consumer wait for the transactions that a cluster restore has left open.
    pub fn require_settled(&self, partition: &Partition, found: &Located) -> KafkaResult<()> {
        if found.stable == found.tail {
            return Ok(());
        }
        check_settled(&found.state.get(), self.directory.local.history.id(), &partition.stream, found.id)
            .map_err(|error| ErrorCode::NotLeaderOrFollower.with(error.message))
    }

    /// The job that is restoring a topic of the present.
    pub fn running_restore(&self, topic: &StreamRef) -> KafkaResult<Option<Restore>> {
        let running = self.query(topic, RunningRestore)?;
        Ok(if self.view.is_live() { running.map(|running| running.job) } else { None })
    }

    /// Finds a partition that this node leads. It needs a read barrier only if the partition seems to be missing.
    pub async fn led(&mut self, partition: &Partition) -> KafkaResult<Located> {
        let found = match self.local(partition) {
            Ok(found) => found,
            Err(_) => self.latest(partition).await?,
        };
        let may_serve = match &found.state {
            StateRef::Replica(shard) => self.directory.leads(shard),
            // Any replica serves the past, once it has those entries.
            StateRef::Excerpt(past) => {
                let replica = self.directory.local.shards.serving(found.shard.id);
                !self.view.is_live() && replica.is_some_and(|shard| shard.view.progress().end >= past.end())
            }
        };
        if may_serve { Ok(found) } else { Err(ErrorCode::NotLeaderOrFollower.into()) }
    }

    /// Like [`Self::latest`], for a partition that this node leads.
    pub async fn latest_led(&mut self, partition: &Partition) -> KafkaResult<Located> {
        let found = self.led(partition).await?;
        if self.view.is_live() { self.latest(partition).await?.in_replica() } else { Ok(found) }
    }
}
