//! The operations on whole topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_api::{Code, Error, Result, StreamInfo, StreamRef, TopicDescription};
use duramen_types::HybridTime;
use futures::future::{BoxFuture, try_join_all};

use super::Node;
use crate::catalog::DescribePartition;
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
            let directory = &self.0.topics.directory;
            let catalog = &self.0.catalog;
            let local = &self.0.local;
            let find = |view: &View, stream: &StreamRef| {
                view.query(&local.shards, stream, DescribePartition(&local.settings))
            };
            let view = match as_of {
                None => catalog.describe_stream(name).await.map(|_| View::Live)?,
                Some(_) => self.view_of(std::slice::from_ref(name), as_of).await?,
            };
            let missing = || as_of.map_or_else(|| unknown_stream(name), |time| missing_at(name, time));
            let (first, topic) = find(&view, name).ok_or_else(missing)?;
            let mut streams = vec![first];
            let Some(TopicSummary { id, partitions, .. }) = topic else {
                return Ok(TopicDescription { partitions: 1, settings: BTreeMap::new(), streams });
            };
            let settings = self.0.topics.describe(&mut directory.lookup(&view), name).await?.settings;
            let others: Vec<_> = (1..partitions).map(|index| Partition::new(name, index).stream).collect();
            let view = self.view_of(&others, as_of).await?;
            for (stream, topic) in others.iter().filter_map(|stream| find(&view, stream)) {
                // A stream of that name may be the leftover of an earlier topic.
                if topic.is_some_and(|owner| owner.id == id) {
                    streams.push(stream);
                }
            }
            let explicit = settings.into_iter().filter(|setting| !setting.is_default);
            let settings = explicit.map(|setting| (setting.name.to_owned(), setting.value)).collect();
            Ok(TopicDescription { partitions, settings, streams })
        })
    }

    /// The partitions of a topic. A system stream, such as a single partition, stands for itself.
    pub(crate) fn partitions<'a>(
        &'a self,
        name: &'a StreamRef,
        as_of: Option<HybridTime>,
    ) -> BoxFuture<'a, Result<Vec<StreamInfo>>> {
        Box::pin(async move {
            Ok(match as_of {
                _ if !name.name.is_system() => self.describe_topic(name, as_of).await?.streams,
                Some(time) => vec![self.0.reads.as_of.describe_stream_as_of(name, time).await?],
                None => vec![self.0.catalog.describe_stream(name).await?],
            })
        })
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
