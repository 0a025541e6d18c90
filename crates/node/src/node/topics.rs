//! The operations on whole topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_api::{Code, Error, Result, StreamRef, TopicDescription};
use duramen_types::HybridTime;
use futures::future::{BoxFuture, try_join_all};

use super::Node;
use crate::catalog::{DescribePartition, PartitionInfo};
use crate::errors::{missing_at, unknown_stream};
use crate::query::topic::TopicSummary;
use crate::topics::lookup::Partition;
use crate::topics::past::View;
use crate::topics::{NewTopic, TopicChange};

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

    /// An error must not claim that the change had no effect.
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
            if name.name.is_system() {
                return Err(Error::new(
                    Code::InvalidArgument,
                    format!("stream {name} is not a topic; use the name before the '~'"),
                ));
            }
            let (view, first) = self.first_partition(name, as_of).await?;
            let partitions = first.topic.map_or(1, |topic| topic.partitions);
            let mut settings = BTreeMap::new();
            if first.topic.is_some() {
                let topics = &self.0.topics;
                let all = topics.describe(&mut topics.directory.lookup(&view), name).await?.settings;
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
    ) -> Result<(View, PartitionInfo)> {
        let view = match as_of {
            None => self.0.catalog.describe_stream(name).await.map(|_| View::Live)?,
            Some(_) => self.view_of(std::slice::from_ref(name), as_of).await?,
        };
        let missing = || as_of.map_or_else(|| unknown_stream(name), |time| missing_at(name, time));
        let first = self.find_partition(&view, name).ok_or_else(missing)?;
        Ok((view, first))
    }

    async fn with_other_partitions(
        &self,
        first: PartitionInfo,
        as_of: Option<HybridTime>,
    ) -> Result<Vec<PartitionInfo>> {
        let Some(TopicSummary { id, partitions, .. }) = first.topic else { return Ok(vec![first]) };
        let names: Vec<_> =
            (1..partitions).map(|index| Partition::new(&first.stream.stream, index).stream).collect();
        let view = self.view_of(&names, as_of).await?;
        // A stream of that name may be the leftover of an earlier topic.
        let others = names
            .iter()
            .filter_map(|name| self.find_partition(&view, name))
            .filter(|found| found.topic.is_some_and(|owner| owner.id == id));
        Ok([first].into_iter().chain(others).collect())
    }

    fn find_partition(&self, view: &View, name: &StreamRef) -> Option<PartitionInfo> {
        view.query(&self.0.local.shards, name, DescribePartition(&self.0.local.settings))
    }

    /// A view that is valid only for the shards of `streams`.
    async fn view_of(&self, streams: &[StreamRef], as_of: Option<HybridTime>) -> Result<View> {
        let directory = &self.0.topics.directory;
        let shards: BTreeMap<_, _> =
            streams.iter().map(|stream| directory.shard(stream)).map(|shard| (shard.id, shard)).collect();
        let Some(time) = as_of else {
            let barriers: Vec<_> =
                shards.values().map(|shard| directory.cluster.read_barrier(shard)).collect();
            return try_join_all(barriers).await.map(|_| View::Live);
        };
        let replays: Vec<_> =
            shards.values().map(|shard| self.0.reads.as_of.state_as_of(shard, time)).collect();
        let states = try_join_all(replays).await?;
        Ok(View::Past(Arc::new(shards.into_keys().zip(states).collect())))
    }
}
