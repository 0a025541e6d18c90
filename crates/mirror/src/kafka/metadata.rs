//! A cluster's brokers, topics and partition leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;

use duramen_types::StreamName;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{BrokerId, MetadataRequest, MetadataResponse};
use uuid::Uuid;

use super::{check, omitted, topic_name};
use crate::{Error, Result};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Partition {
    pub(crate) topic: StreamName,
    pub(crate) index: u32,
}

impl Partition {
    pub(crate) fn new(topic: &StreamName, index: u32) -> Self {
        Self { topic: topic.clone(), index }
    }

    pub(super) fn parse(topic: &str, index: i32) -> Option<Self> {
        Some(Self { topic: topic.parse().ok()?, index: index.try_into().ok()? })
    }

    /// The partition's name in Duramen.
    pub(crate) fn stream(&self) -> StreamName {
        self.topic.partition(self.index)
    }

    pub(crate) const fn number(&self) -> i32 {
        self.index.cast_signed()
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "partition {} of {}", self.index, self.topic)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Leader {
    pub(crate) address: Rc<str>,
    pub(crate) epoch: i32,
}

#[derive(Debug, Clone)]
pub(crate) struct SourceTopic {
    /// Kafka's id of the topic, which is nil before Kafka 2.8.
    pub(crate) id: Uuid,
    pub(crate) replication_factor: usize,
    /// One for each partition, in order.
    pub(crate) leaders: Vec<Option<Leader>>,
}

impl SourceTopic {
    pub(crate) fn partitions(&self) -> u32 {
        self.leaders.len().try_into().unwrap_or(u32::MAX)
    }

    pub(crate) fn leader(&self, partition: &Partition) -> Result<&Leader> {
        let leader = self.leaders.get(partition.index as usize).and_then(Option::as_ref);
        leader.ok_or_else(|| Error::NotReady(format!("{partition} has no leader")))
    }

    fn parse(
        name: &StreamName,
        mut topic: MetadataResponseTopic,
        brokers: &BTreeMap<BrokerId, Rc<str>>,
    ) -> Result<Self> {
        check(topic.error_code, None, format_args!("the description of topic {name}"))?;
        topic.partitions.sort_by_key(|partition| partition.partition_index);
        let is_complete =
            topic.partitions.iter().zip(0..).all(|(partition, index)| partition.partition_index == index);
        let replicas = topic.partitions.iter().map(|partition| partition.replica_nodes.len()).min();
        let leaders = topic.partitions.iter().map(|partition| {
            Some(Leader {
                address: Rc::clone(brokers.get(&partition.leader_id)?),
                epoch: partition.leader_epoch,
            })
        });
        match replicas {
            Some(replication_factor) if is_complete => {
                Ok(Self { id: topic.topic_id, replication_factor, leaders: leaders.collect() })
            }
            _ => Err(omitted(format!("partitions of topic {name}"))),
        }
    }
}

/// Whether two ids may be those of the same topic.
pub(crate) fn is_same_id(one: Uuid, other: Uuid) -> bool {
    one == other || one.is_nil() || other.is_nil()
}

#[derive(Debug, Default)]
pub(crate) struct Metadata {
    /// The broker that has sent it.
    pub(crate) origin: String,
    pub(crate) controller: String,
    pub(crate) brokers: BTreeSet<String>,
    pub(crate) topics: BTreeMap<StreamName, Result<SourceTopic>>,
}

impl Metadata {
    pub(super) fn parse(origin: &str, response: MetadataResponse) -> Result<Self> {
        let brokers: BTreeMap<_, Rc<str>> = response
            .brokers
            .iter()
            .map(|broker| (broker.node_id, address(&broker.host, broker.port).into()))
            .collect();
        // A broker that has just started knows no brokers and no topics.
        if brokers.is_empty() {
            return Err(Error::NotReady(format!("Kafka at {origin} is still starting")));
        }
        let mut topics = BTreeMap::new();
        for topic in response.topics {
            let name = topic
                .name
                .as_ref()
                .and_then(|name| StreamName::parse(name).ok())
                .filter(|name| !name.is_system());
            let name =
                name.ok_or_else(|| Error::Malformed { address: origin.to_owned(), api: "Metadata" })?;
            topics.insert(name.clone(), SourceTopic::parse(&name, topic, &brokers));
        }
        Ok(Self {
            origin: origin.to_owned(),
            controller: brokers.get(&response.controller_id).map_or(origin, |address| address).to_owned(),
            brokers: brokers.values().map(ToString::to_string).collect(),
            topics,
        })
    }

    pub(crate) fn topic(&self, name: &StreamName) -> Result<&SourceTopic> {
        self.topics.get(name).ok_or_else(|| omitted(format!("topic {name}")))?.as_ref().map_err(Clone::clone)
    }

    /// All partitions of these topics.
    pub(crate) fn partitions<'a>(
        &self,
        topics: impl IntoIterator<Item = &'a StreamName>,
    ) -> Result<Vec<Partition>> {
        let mut partitions = Vec::new();
        for name in topics {
            partitions.extend((0..self.topic(name)?.partitions()).map(|index| Partition::new(name, index)));
        }
        Ok(partitions)
    }

    pub(crate) fn leader(&self, partition: &Partition) -> Result<&Leader> {
        self.topic(&partition.topic)?.leader(partition)
    }
}

pub(super) fn address(host: &str, port: i32) -> String {
    if host.contains(':') { format!("[{host:.255}]:{port}") } else { format!("{host:.255}:{port}") }
}

pub(super) fn request(topics: Option<&[StreamName]>) -> MetadataRequest {
    let named = |name| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
    MetadataRequest::default()
        .with_topics(topics.map(|names| names.iter().map(named).collect()))
        .with_allow_auto_topic_creation(false)
}
