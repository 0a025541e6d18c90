//! The operations on whole topics.

use std::collections::{BTreeMap, BTreeSet};

use duramen_api::{Code, Error, Result, StreamRef, TopicDescription};
use duramen_shards::catalog::{DescribePartition, PartitionInfo};
use duramen_shards::cluster::{StateRef, TopicStates, select_stream, select_topic};
use duramen_shards::errors::{missing_at, require_topic_name, unknown_stream};
use duramen_shards::query::StreamQuery as _;
use duramen_shards::query::topic::{DefinitionOf, TopicSummary};
use duramen_state::ShardState;
use duramen_streams::topics::lookup::Partition;
use duramen_streams::topics::{NewTopic, TopicChange};
use duramen_types::HybridTime;
use futures::TryFutureExt as _;
use futures::future::{BoxFuture, try_join_all};

use super::Node;

impl Node {
    pub(crate) fn create_topic<'a>(
        &'a self,
        name: &'a StreamRef,
        new: &'a NewTopic,
    ) -> BoxFuture<'a, Result<TopicDescription>> {
        Box::pin(async move {
            self.0.topics.create(name, new).await?;
            self.describe_changed_topic(name).await
        })
    }

    pub(crate) fn configure_topic<'a>(
        &'a self,
        name: &'a StreamRef,
        change: &'a TopicChange,
    ) -> BoxFuture<'a, Result<TopicDescription>> {
        Box::pin(async move {
            self.0.catalog.check_tenant(&name.tenant).await?;
            self.0.topics.alter(name, change).await?;
            self.describe_changed_topic(name).await
        })
    }

    /// Describes a topic after a change. Any error becomes an unknown outcome, because it must not claim that the change had no effect.
    async fn describe_changed_topic(&self, name: &StreamRef) -> Result<TopicDescription> {
        self.describe_topic(name, None).await.map_err(|error| {
            let message = format!(
                "topic {name}: the change was made, but describing the topic failed with {}",
                error.code
            );
            Error::new(Code::UnknownOutcome, message)
        })
    }

    /// Describes a topic, or an ordinary stream as a topic with one partition. Only the shards of its partitions must be available.
    pub(crate) fn describe_topic<'a>(
        &'a self,
        name: &'a StreamRef,
        as_of: Option<HybridTime>,
    ) -> BoxFuture<'a, Result<TopicDescription>> {
        Box::pin(async move {
            require_topic_name(name)?;
            let (state, first) = self.first_partition(name, as_of).await?;
            let partitions = first.topic.map_or(1, |topic| topic.partitions);
            let mut settings = BTreeMap::new();
            if first.topic.is_some() {
                let definition = state.query(name, DefinitionOf).map_err(|_| unknown_stream(name))?;
                let all = self.0.topics.describe_definition(name, &definition).settings;
                let explicit = all.into_iter().filter(|setting| !setting.is_default);
                settings.extend(explicit.map(|setting| (setting.name.to_owned(), setting.value)));
            }
            let streams =
                self.with_other_partitions(first, as_of).await?.into_iter().map(|found| found.stream);
            Ok(TopicDescription { partitions, settings, streams: streams.collect() })
        })
    }

    /// The partitions of a topic. A system stream, such as a single partition, stands for itself.
    pub(crate) fn partitions<'a>(
        &'a self,
        name: &'a StreamRef,
        as_of: Option<HybridTime>,
    ) -> BoxFuture<'a, Result<Vec<PartitionInfo>>> {
        Box::pin(async move {
            let (_, first) = self.first_partition(name, as_of).await?;
            if name.name.is_system() {
                Ok(vec![first])
            } else {
                self.with_other_partitions(first, as_of).await
            }
        })
    }

    async fn first_partition(
        &self,
        name: &StreamRef,
        as_of: Option<HybridTime>,
    ) -> Result<(StateRef, PartitionInfo)> {
        let local = &self.0.local;
        let describe = |state: &ShardState| DescribePartition(&local.settings).evaluate(state, name);
        let Some(time) = as_of else { return self.0.catalog.find(name, describe).await };
        let state = self
            .0
            .reads
            .as_of
            .state_as_of(local.shards.route_stream(name), select_stream(name), time)
            .await?;
        let first = describe(&state).ok_or_else(|| missing_at(name, time))?;
        Ok((StateRef::Excerpt(state), first))
    }

    async fn with_other_partitions(
        &self,
        first: PartitionInfo,
        as_of: Option<HybridTime>,
    ) -> Result<Vec<PartitionInfo>> {
        self.0.local.shards.check_recovered(&first.stream.stream)?;
        let Some(TopicSummary { id, partitions, .. }) = first.topic else { return Ok(vec![first]) };
        let names: Vec<_> =
            (1..partitions).map(|index| Partition::new(&first.stream.stream, index).stream).collect();
        names.iter().try_for_each(|name| self.0.local.shards.check_recovered(name))?;
        let states = self.states_of(&first.stream.stream, &names, as_of).await?;
        // A stream of that name may be the leftover of an earlier topic.
        let others = names
            .iter()
            .filter_map(|name| states.query(name, DescribePartition(&self.0.local.settings)))
            .filter(|found| found.topic.is_some_and(|owner| owner.id == id));
        Ok([first].into_iter().chain(others).collect())
    }

    async fn states_of(
        &self,
        topic: &StreamRef,
        partitions: &[StreamRef],
        as_of: Option<HybridTime>,
    ) -> Result<TopicStates<'_>> {
        let shards = &self.0.local.shards;
        let ids = BTreeSet::from_iter(partitions.iter().map(|partition| shards.id_of_stream(partition)));
        let load = |id| match as_of {
            None => self.0.cluster.states().latest(shards.route(id), select_topic(topic)),
            Some(time) => Box::pin(
                self.0
                    .reads
                    .as_of
                    .state_as_of(shards.route(id), select_topic(topic), time)
                    .map_ok(StateRef::Excerpt),
            ),
        };
        let states = try_join_all(ids.iter().copied().map(load)).await?;
        Ok(TopicStates { shards, by_shard: ids.into_iter().zip(states).collect() })
    }
}
