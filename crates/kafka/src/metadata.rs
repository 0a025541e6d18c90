//! The brokers, and the leaders of partitions and groups.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_api::StreamRef;
use duramen_replication::peers::ReplicaId;
use duramen_replication::shard::Shard;
use duramen_shards::query::StreamQuery;
use duramen_shards::query::topic::TopicSummary;
use duramen_state::ShardState;
use duramen_streams::topics::lookup::{Directory, Lookup, OFFSETS_TOPIC, Partition};
use duramen_streams::topics::{admin, settings};
use duramen_types::{ClusterId, ShardId};
use uuid::Uuid;

use super::{ErrorCode, KafkaResult};

/// How long a metadata request waits for a shard. After that it reports what this node's replica has.
pub const SYNC_TIMEOUT: Duration = Duration::from_millis(200);

/// The Kafka port that a client has connected to.
#[derive(Debug, Clone, Default)]
pub struct Listener {
    pub is_external: bool,
    /// The `host:port` that a single node advertises on this connection. A cluster member advertises what it has told its peers.
    pub address: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Broker {
    pub id: i32,
    pub host: String,
    pub port: u16,
    /// `node.zone`.
    pub rack: Option<String>,
}

impl Broker {
    fn new(node: ReplicaId, address: &str, zone: &str) -> Option<Self> {
        let (host, port) = address.trim().rsplit_once(':')?;
        Some(Self {
            id: broker_id(node),
            host: host.trim_matches(['[', ']']).to_owned(),
            port: port.parse().ok()?,
            rack: (!zone.is_empty()).then(|| zone.to_owned()),
        })
    }
}

pub const fn broker_id(node: ReplicaId) -> i32 {
    (node.number() % (1 << 31)) as i32
}

#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct PartitionMetadata {
    pub leader: Option<i32>,
    /// `None` without a leader. librdkafka would store a new epoch, fail to check its position, and never try again.
    pub leader_epoch: Option<i32>,
    pub replicas: Vec<i32>,
    /// The replicas that this node has heard from recently.
    pub online: Vec<i32>,
}

impl PartitionMetadata {
    /// Lists no more replicas than the topic has asked for, because Terraform would replace a topic that reports another number.
    fn limit_replicas(&mut self, factor: usize) {
        if factor < self.replicas.len() {
            // The leader stays first, because it is online.
            self.replicas.sort_by_key(|id| !self.online.contains(id));
            self.replicas.truncate(factor);
            self.online.truncate(factor);
        }
    }
}

/// The replication factor that a topic has asked for.
pub(super) struct ReplicationFactor;

impl StreamQuery for ReplicationFactor {
    type Response = Option<usize>;

    fn evaluate(&self, state: &ShardState, topic: &StreamRef) -> Self::Response {
        let (id, stream) = state.find(&topic.tenant, &topic.name)?;
        settings::replication_factor(&state.kafka().topics.of(id, stream).config)
    }
}

#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TopicMetadata {
    pub id: Uuid,
    pub is_internal: bool,
    pub partitions: Vec<PartitionMetadata>,
}

/// The cluster as one node sees it at one moment. Every leader in it is one of its brokers.
#[derive(Debug, Clone)]
pub struct ClusterMetadata {
    pub id: ClusterId,
    pub brokers: Vec<Broker>,
    /// The leader of shard 0, or else this node. Any node handles the requests that clients send to the controller.
    pub controller: i32,
    shards: BTreeMap<ShardId, PartitionMetadata>,
}

impl ClusterMetadata {
    #[doc(hidden)]
    pub fn new(directory: &Directory, listener: &Listener) -> Self {
        let Directory { local, cluster, .. } = directory;
        let nodes = cluster.kafka_brokers(listener.is_external).into_iter();
        let mut brokers: Vec<_> =
            nodes.filter_map(|(node, address, zone)| Broker::new(node, &address, &zone)).collect();
        let own = broker_id(local.id());
        if brokers.iter().all(|broker| broker.id != own) {
            brokers.extend(Broker::new(local.id(), &listener.address, ""));
        }
        let is_listed = |id: &i32| brokers.iter().any(|broker| broker.id == *id);
        let leader = |shard: &Shard| cluster.leader_of(shard).map(broker_id).filter(is_listed);
        let describe = |shard: &Shard| {
            let mut replicas: Vec<_> = cluster.voters_of(shard).into_iter().map(broker_id).collect();
            let leader = leader(shard);
            // Monitoring tools warn if the leader is not the first replica.
            replicas.sort_by_key(|id| Some(*id) != leader);
            PartitionMetadata {
                leader,
                leader_epoch: None,
                online: replicas.iter().copied().filter(is_listed).collect(),
                replicas,
            }
        };
        let shards = local.shards.data_replicas().iter().map(|shard| (shard.id, describe(shard))).collect();
        Self {
            id: local.description.cluster,
            controller: leader(local.shards.meta()).unwrap_or(own),
            shards,
            brokers,
        }
    }

    /// The number of replicas of each partition, unless its topic has asked for fewer.
    pub fn replication_factor(&self) -> usize {
        self.shards.values().map(|shard| shard.replicas.len()).max().unwrap_or(1)
    }

    #[doc(hidden)]
    pub fn leader_of(&self, shard: &Shard) -> Option<&Broker> {
        let leader = self.shards.get(&shard.id)?.leader?;
        self.brokers.iter().find(|broker| broker.id == leader)
    }

    /// Describes a topic. It is reported as unknown only if its shard is up to date.
    #[doc(hidden)]
    pub async fn topic(&self, lookup: &mut Lookup<'_>, name: &StreamRef) -> KafkaResult<TopicMetadata> {
        let directory = lookup.directory;
        let synced = lookup.require(name).await;
        lookup.load_whole_topics(std::slice::from_ref(name)).await;
        let found = lookup.local_topic(name);
        let found =
            found.map_err(|error| synced.err().unwrap_or(error).retried_as(ErrorCode::LeaderNotAvailable))?;
        // With too few partitions, consumers would miss records, and producers would put keys in the wrong partitions.
        let TopicSummary { id, partitions: count, .. } =
            lookup.newer_topic(name, &found).await.unwrap_or(found);
        // Blocked producers refresh their metadata, and should then partition their next records for the restored topic.
        let restored = lookup.running_restore(name)?.and_then(|job| {
            let topic = job.spec.extension.keep_new.and(job.spec.topic.as_ref())?;
            Some(topic.topic.config.partitions)
        });
        let count = count.max(restored.unwrap_or_default());
        let partitions: Vec<_> = (0..count).map(|index| Partition::new(name, index)).collect();
        let missing: Vec<_> = partitions
            .iter()
            .filter(|partition| lookup.local(partition).is_err())
            .map(|partition| &partition.stream)
            .collect();
        lookup.load_latest(missing).await;
        let factor = lookup.query(name, ReplicationFactor)?;
        let describe = |partition: &Partition| {
            let mut shard =
                self.shards.get(&directory.shard(&partition.stream).id).cloned().unwrap_or_default();
            shard.limit_replicas(factor.unwrap_or(usize::MAX));
            let leader_epoch = lookup.local(partition).ok().map(|found| found.epochs.current());
            let (leader, leader_epoch) = shard.leader.zip(leader_epoch).unzip();
            PartitionMetadata { leader, leader_epoch, ..shard }
        };
        Ok(TopicMetadata {
            id: admin::uuid(directory, name, id),
            is_internal: name.name.as_str() == OFFSETS_TOPIC,
            partitions: partitions.iter().map(describe).collect(),
        })
    }
}
