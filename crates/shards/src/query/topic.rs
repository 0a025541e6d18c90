//! The queries with which a request finds a topic and its partitions.

use duramen_api::StreamRef;
use duramen_state::{EpochHistory, Layout, ShardState};
use duramen_types::kafka::{Topic, TopicId};
use duramen_types::{HybridTime, Offset, StreamConfig, StreamId, StreamName, TenantName};

use super::{ShardQuery, StreamQuery};

/// The names of a tenant's topics.
#[derive(Debug)]
pub struct TopicNames<'a>(pub &'a TenantName);

impl ShardQuery for TopicNames<'_> {
    type Response = Vec<StreamName>;

    fn evaluate(&self, state: &ShardState) -> Self::Response {
        let names = state.list(self.0, "", None).map(|(_, stream)| &stream.name);
        names.filter(|name| !name.is_system()).cloned().collect()
    }
}

/// Why partition 0 of a topic was not found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Absence {
    Unknown,
    Restoring,
}

impl Absence {
    fn of(state: &ShardState, topic: &StreamRef) -> Self {
        state.restores().of_name(&topic.tenant, &topic.name).map_or(Self::Unknown, |_| Self::Restoring)
    }
}

/// The part of a topic's description that every request needs. It is cheap to copy.
#[derive(Debug, Clone, Copy)]
pub struct TopicSummary {
    pub id: TopicId,
    pub version: HybridTime,
    pub partitions: u32,
}

impl From<&Topic> for TopicSummary {
    fn from(topic: &Topic) -> Self {
        Self { id: topic.id, version: topic.version, partitions: topic.config.partitions }
    }
}

#[derive(Debug)]
pub struct SummaryOf;

impl StreamQuery for SummaryOf {
    type Response = Result<TopicSummary, Absence>;

    fn evaluate(&self, state: &ShardState, topic: &StreamRef) -> Self::Response {
        let (id, stream) = state.find(&topic.tenant, &topic.name).ok_or_else(|| Absence::of(state, topic))?;
        Ok(state.kafka().topics.of(id, stream).as_ref().into())
    }
}

/// A topic's whole description, with the id and settings of partition 0.
#[derive(Debug, Clone)]
pub struct TopicDefinition {
    pub stream: StreamId,
    pub config: StreamConfig,
    pub topic: Topic,
}

#[derive(Debug)]
pub struct DefinitionOf;

impl StreamQuery for DefinitionOf {
    type Response = Result<TopicDefinition, Absence>;

    fn evaluate(&self, state: &ShardState, topic: &StreamRef) -> Self::Response {
        let (id, stream) = state.find(&topic.tenant, &topic.name).ok_or_else(|| Absence::of(state, topic))?;
        let topic = state.kafka().topics.of(id, stream).into_owned();
        Ok(TopicDefinition { stream: id, config: stream.config.clone(), topic })
    }
}

#[derive(Debug, Clone, Default)]
pub struct PartitionState {
    /// Zero if the topic has no stream of this name.
    pub id: StreamId,
    pub first: Offset,
    pub tail: Offset,
    pub stable: Offset,
    pub appended_bytes: u64,
    pub epochs: EpochHistory,
    pub layout: Layout,
}

/// The stream as a partition of this topic. A leftover of an earlier topic doesn't count.
#[derive(Debug)]
pub struct PartitionOf(pub TopicId);

impl StreamQuery for PartitionOf {
    type Response = PartitionState;

    fn evaluate(&self, state: &ShardState, name: &StreamRef) -> Self::Response {
        let kafka = state.kafka();
        match state.find(&name.tenant, &name.name) {
            Some((id, stream)) if kafka.topics.of(id, stream).id == self.0 => PartitionState {
                id,
                first: stream.trimmed,
                tail: stream.next,
                stable: state.stable_offset(id, stream),
                appended_bytes: stream.appended_bytes,
                epochs: kafka.epochs.of(id),
                layout: state.layout(id),
            },
            _ => PartitionState { epochs: kafka.epochs.of(StreamId::ZERO), ..PartitionState::default() },
        }
    }
}

/// The topics that ask for compaction, but don't get it until someone opts in.
#[derive(Debug)]
pub struct UncompactedTopics;

impl ShardQuery for UncompactedTopics {
    type Response = Vec<StreamRef>;

    fn evaluate(&self, state: &ShardState) -> Self::Response {
        let topics = state.kafka().topics.stored().iter();
        let waiting =
            topics.filter(|(_, topic)| topic.config.is_compacted() && !topic.config.has_compaction());
        let streams =
            waiting.filter_map(|(id, _)| state.stream(*id)).filter(|stream| !stream.name.is_system());
        streams.map(|stream| StreamRef { tenant: stream.tenant.clone(), name: stream.name.clone() }).collect()
    }
}
