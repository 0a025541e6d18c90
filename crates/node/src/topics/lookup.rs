//! Finds topics and partitions.
//!
//! A topic spans shards. A [`Lookup`] reads each of them from this node's replica, after at most one read barrier per request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::StreamRef;
use duramen_replication::shard::Shard;
use duramen_state::{EpochHistory, Layout, Restore};
use duramen_types::kafka::Topic;
use duramen_types::{FeatureLevel, Offset, RestoreMode, ShardId, StreamId, StreamName, TenantName};
use futures::future::{BoxFuture, join_all};

use super::past::View;
use super::{ErrorCode, KafkaResult};
use crate::catalog::Catalog;
use crate::cluster::{Cluster, States};
use crate::errors::restoring;
use crate::local::LocalNode;
use crate::query::stream::{RunningRestore, StoredTopic};
use crate::query::topic::{
    Absence, DefinitionOf, PartitionOf, PartitionState, SummaryOf, TopicDefinition, TopicNames, TopicSummary,
};

/// The internal topic in which Kafka stores offsets. Some clients and tools expect it, so it appears as an empty, read-only topic.
pub(crate) const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// A partition, which need not exist.
#[derive(Debug, Clone)]
pub(crate) struct Partition {
    pub(crate) topic: StreamRef,
    pub(crate) index: u32,
    pub(crate) stream: StreamRef,
}

impl Partition {
    pub(crate) fn new(topic: &StreamRef, index: u32) -> Self {
        Self {
            topic: topic.clone(),
            index,
            stream: StreamRef { tenant: topic.tenant.clone(), name: topic.name.partition(index) },
        }
    }
}

/// The partitions of a request, each with its arguments, or with the reason why it was rejected.
pub(crate) type Items<T> = Vec<KafkaResult<(Partition, T)>>;

/// A partition at the moment when it was found.
#[derive(Debug, Clone)]
pub(crate) struct Located {
    pub(crate) shard: Arc<Shard>,
    /// Zero for an empty partition that has no stream.
    pub(crate) id: StreamId,
    pub(crate) first: Offset,
    pub(crate) tail: Offset,
    pub(crate) appended_bytes: u64,
    pub(crate) epochs: EpochHistory,
    /// The compacted view.
    pub(crate) layout: Layout,
}

impl Located {
    /// The partition's tail now, or `None` if its stream was deleted or replaced since it was found.
    pub(crate) fn current_tail(&self) -> Option<Offset> {
        if self.id == StreamId::ZERO {
            return Some(self.tail);
        }
        Some(self.shard.local_state().stream(self.id)?.next)
    }

    /// The latest epoch that is not after a client's `epoch`, and the offset up to which that client's records are the partition's.
    pub(crate) fn end_of_epoch(&self, epoch: i32) -> (i32, Offset) {
        let (known, end) = self.epochs.end_of(epoch, self.tail);
        (known, if self.is_discarded(epoch) { end.min(self.first) } else { end })
    }

    /// A discarded epoch may have begun at any offset, for example with a new topic of the same name.
    fn is_discarded(&self, epoch: i32) -> bool {
        self.epochs.end_of(epoch, self.tail).0 != epoch
            && epoch < self.epochs.current()
            && !self.shard.local_state().has_begun_epoch(self.id, epoch)
    }

    /// The end of the epoch, as if restarts began none.
    pub(crate) fn end_of_epoch_across_restarts(&self, epoch: i32) -> Offset {
        if self.is_discarded(epoch) {
            return self.end_of_epoch(epoch).1;
        }
        let state = self.shard.local_state();
        let mut later = self.epochs.after(epoch);
        later
            .find(|(later, _)| !state.kafka().epochs.is_restart(*later))
            .map_or(self.tail, |(_, start)| start)
    }

    /// Like [`Self::end_of_epoch`], but never before the first offset that a restore has brought back. A client that went back further
    /// would be out of range, and `auto.offset.reset=latest` would then skip all records. A later trim must still be reported that way.
    pub(crate) fn restored_end_of_epoch(&self, epoch: i32) -> (i32, Offset) {
        // The client comes from a later history, which may differ from any offset on. Kafka's -1 would make librdkafka keep its position.
        if epoch > self.epochs.current() {
            return (self.epochs.current(), self.first);
        }
        let (known, end) = self.end_of_epoch(epoch);
        if end >= self.first {
            return (known, end);
        }
        let state = self.shard.local_state();
        let restore = state.journal().restore_of(self.id).filter(|job| job.spec.mode != RestoreMode::Untrim);
        (known, restore.map_or(end, |job| end.max(job.spec.first)))
    }

    /// Rejects a client that assumes another leader epoch, which makes it check its position. Below 1, it assumes none.
    pub(crate) fn in_epoch(self, assumed: i32) -> KafkaResult<Self> {
        match self.epochs.current() {
            current if assumed < 1 || assumed == current => Ok(self),
            current if assumed < current => Err(ErrorCode::FencedLeaderEpoch.into()),
            _ => Err(ErrorCode::UnknownLeaderEpoch.into()),
        }
    }
}

/// The access of the Kafka components to the shards.
#[derive(Debug)]
pub(crate) struct Directory {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) catalog: Arc<Catalog>,
}

impl Directory {
    pub(crate) const fn lookup<'a>(&'a self, view: &'a View) -> Lookup<'a> {
        Lookup { directory: self, view, timeout: Duration::MAX, synced: BTreeMap::new() }
    }

    pub(crate) fn states(&self) -> States<'_> {
        self.cluster.states()
    }

    /// A topic's latest description, and the feature level of its shard, which may be remote.
    pub(crate) async fn definition(&self, topic: &StreamRef) -> KafkaResult<(TopicDefinition, FeatureLevel)> {
        let state = self.states().latest_of(topic).await?;
        let found =
            state.query(topic, DefinitionOf).or_else(|absence| built_in(&View::Live, topic, absence))?;
        Ok((found, state.get().level()))
    }

    pub(crate) fn shard(&self, stream: &StreamRef) -> &Arc<Shard> {
        self.local.shards.of_stream(stream)
    }

    /// Whether this node leads the shard and has applied the entries of earlier leaders, as far as it can tell without a read barrier.
    pub(crate) fn leads(&self, shard: &Shard) -> bool {
        self.cluster.leader_of(shard) == Some(self.local.id())
            && shard.view.progress().term.get() == shard.term()
    }

    pub(crate) fn has_other_leader(&self, shard: &Shard) -> bool {
        !shard.is_leader() && self.cluster.leader_of(shard).is_some()
    }

    /// Waits until this replica is up to date and may serve Kafka clients.
    pub(crate) fn sync<'a>(&'a self, shard: &'a Shard) -> BoxFuture<'a, KafkaResult<()>> {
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

fn is_ready(shard: &Shard) -> bool {
    shard.view.level() >= FeatureLevel::KAFKA && shard.view.pending_epoch().is_none()
}

/// The lookups of one request.
#[derive(Debug)]
pub(crate) struct Lookup<'a> {
    pub(crate) directory: &'a Directory,
    pub(crate) view: &'a View,
    timeout: Duration,
    synced: BTreeMap<ShardId, KafkaResult<()>>,
}

impl Lookup<'_> {
    /// Limits the wait for a shard that has no leader.
    pub(crate) fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Brings the shards up to date concurrently. A failure is reported by the lookups that it affects.
    pub(crate) async fn sync(&mut self, shards: &[Arc<Shard>]) {
        let due: BTreeMap<_, _> = shards
            .iter()
            .filter(|shard| self.view.is_live() && !self.synced.contains_key(&shard.id))
            .map(|shard| (shard.id, shard))
            .collect();
        let waits: Vec<_> = due
            .values()
            .map(|shard| tokio::time::timeout(self.timeout, self.directory.sync(shard)))
            .collect();
        let results = join_all(waits)
            .await
            .into_iter()
            .map(|result| result.unwrap_or_else(|_| Err(ErrorCode::NotLeaderOrFollower.into())));
        self.synced.extend(due.into_keys().zip(results));
    }

    /// Brings one shard up to date, or fails.
    pub(crate) async fn require(&mut self, shard: &Arc<Shard>) -> KafkaResult<()> {
        if !self.synced.contains_key(&shard.id) {
            Box::pin(self.sync(std::slice::from_ref(shard))).await;
        }
        self.synced.get(&shard.id).cloned().unwrap_or(Ok(()))
    }

    /// The names of a tenant's topics in this node's replicas, in order.
    pub(crate) fn topic_names(&self, tenant: &TenantName) -> Vec<StreamName> {
        let mut names = Vec::from_iter(StreamName::parse(OFFSETS_TOPIC));
        for shard in self.directory.local.shards.every_data_shard() {
            names.extend(self.view.query_shard(&self.directory.local.shards, shard.id, TopicNames(tenant)));
        }
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Finds a topic without a read barrier.
    pub(crate) fn local_topic(&self, topic: &StreamRef) -> KafkaResult<TopicSummary> {
        let found = self.view.query(&self.directory.local.shards, topic, SummaryOf);
        found.or_else(|absence| Ok((&built_in(self.view, topic, absence)?.topic).into()))
    }

    /// Like [`Self::local_topic`], with the topic's settings.
    pub(crate) fn local_definition(&self, topic: &StreamRef) -> KafkaResult<TopicDefinition> {
        let found = self.view.query(&self.directory.local.shards, topic, DefinitionOf);
        found.or_else(|absence| built_in(self.view, topic, absence))
    }

    /// Finds a partition in this node's replicas, which may be outdated.
    pub(crate) fn local(&self, partition: &Partition) -> KafkaResult<Located> {
        let topic = self.local_topic(&partition.topic)?;
        if partition.index >= topic.partitions {
            return Err(ErrorCode::UnknownTopicOrPartition
                .with(format!("topic {} has no partition {}", partition.topic, partition.index)));
        }
        let shard = self.directory.shard(&partition.stream);
        let name = &partition.stream;
        if self.view.is_live() && !is_ready(shard) {
            return Err(ErrorCode::NotLeaderOrFollower.into());
        }
        let PartitionState { id, first, tail, appended_bytes, epochs, layout } =
            self.view.query(&self.directory.local.shards, name, PartitionOf(topic.id));
        // In the past, a partition that had not been created yet is empty.
        if id == StreamId::ZERO && self.view.is_live() && name.name.as_str() != OFFSETS_TOPIC {
            return Err(
                ErrorCode::NotLeaderOrFollower.with(format!("partition {name} is being created; try again"))
            );
        }
        Ok(Located { shard: Arc::clone(shard), id, first, tail, appended_bytes, epochs, layout })
    }

    /// Finds a partition with everything that was committed to it before the request.
    pub(crate) async fn latest(&mut self, partition: &Partition) -> KafkaResult<Located> {
        self.require(self.directory.shard(&partition.stream)).await?;
        if let Ok(found) = self.local(partition) {
            return Ok(found);
        }
        self.require(self.directory.shard(&partition.topic)).await?;
        self.local(partition)
    }

    /// Fails while a restore has swapped the partition in, but not partition 0 yet. Otherwise this node has applied both swaps or neither.
    pub(crate) async fn require_whole_topic(
        &mut self,
        partition: &Partition,
        found: &Located,
    ) -> KafkaResult<()> {
        let stored = self.view.query(&self.directory.local.shards, &partition.stream, StoredTopic(found.id));
        let version = stored.map(|topic| topic.version);
        if version <= self.local_topic(&partition.topic).ok().map(|topic| topic.version) {
            return Ok(());
        }
        self.require(self.directory.shard(&partition.topic)).await?;
        match self.running_restore(&partition.topic).map(|job| job.started) == version {
            true => Err(restoring(&partition.topic).into()),
            false => Ok(()),
        }
    }

    /// The job that is restoring a topic of the present.
    pub(crate) fn running_restore(&self, topic: &StreamRef) -> Option<Restore> {
        let running = self.directory.local.shards.query(topic, RunningRestore);
        running.filter(|_| self.view.is_live()).map(|running| running.job)
    }

    /// Finds a partition that this node leads. It needs a read barrier only if the partition seems to be missing.
    pub(crate) async fn led(&mut self, partition: &Partition) -> KafkaResult<Located> {
        let found = match self.local(partition) {
            Ok(found) => found,
            Err(_) => self.latest(partition).await?,
        };
        if self.view.is_live() && !self.directory.leads(&found.shard) {
            return Err(ErrorCode::NotLeaderOrFollower.into());
        }
        Ok(found)
    }

    /// Like [`Self::latest`], for a partition that this node leads.
    pub(crate) async fn latest_led(&mut self, partition: &Partition) -> KafkaResult<Located> {
        self.led(partition).await?;
        self.latest(partition).await
    }
}
