//! Topics: streams with partitions and Kafka settings.

use std::collections::BTreeMap;

use duramen_proto::v1;
use duramen_types::{HybridTime, StreamConfig, StreamName};

use crate::retry::Effect;
use crate::{Client, Error, StreamInfo};

/// The options of [`Client::create_topic`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NewTopic {
    /// From 1 to 1,024. `None` selects the node's `kafka.default_partitions`.
    pub partitions: Option<u32>,
    /// Topic settings of Apache Kafka, such as `cleanup.policy`. They take precedence over `config`.
    pub settings: BTreeMap<String, String>,
    /// The configuration of every partition.
    pub config: StreamConfig,
}

/// The options of [`Client::configure_topic`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicChange {
    /// The new number of partitions, which must be higher than the current number.
    pub partitions: Option<u32>,
    /// The Kafka settings to change. `None` resets a setting to its default.
    pub settings: BTreeMap<String, Option<String>>,
}

/// The description of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicInfo {
    pub partitions: u32,
    /// The Kafka settings that were set explicitly. It is empty for a stream that was never created or changed as a topic.
    pub settings: BTreeMap<String, String>,
    /// The streams of the partitions, in order. Partition 0 is always present, and a partition that is still being created is omitted.
    pub streams: Vec<StreamInfo>,
}

impl Client {
    /// Creates a topic. Fails with `stream_exists` if the name is taken.
    ///
    /// Appends, reads, trims and cursors address one partition, whose stream [`StreamName::partition`] names. Configuring, deleting or
    /// restoring the stream `topic` affects all partitions.
    pub async fn create_topic(&self, topic: &StreamName, new: &NewTopic) -> Result<TopicInfo, Error> {
        const CALL: &str = "creating a topic";
        let request = v1::CreateTopicRequest {
            tenant: self.tenant().to_string(),
            stream: topic.to_string(),
            partitions: new.partitions,
            settings: new.settings.clone().into_iter().collect(),
            config: Some((&new.config).into()),
        };
        let info = self.call(CALL, Effect::Once, request, |mut log, request| async move {
            log.create_topic(request).await
        });
        TopicInfo::from_proto(CALL, Effect::Once, info.await?)
    }

    /// Describes a topic. An ordinary stream is a topic with one partition.
    pub async fn describe_topic(&self, topic: &StreamName) -> Result<TopicInfo, Error> {
        self.describe_topic_at("describing a topic", None, topic).await
    }

    pub(crate) async fn describe_topic_at(
        &self,
        name: &'static str,
        as_of: Option<HybridTime>,
        topic: &StreamName,
    ) -> Result<TopicInfo, Error> {
        let request = v1::DescribeStreamRequest {
            tenant: self.tenant().to_string(),
            stream: topic.to_string(),
            as_of: as_of.map(HybridTime::as_micros),
        };
        let info = self.call(name, Effect::None, request, |mut log, request| async move {
            log.describe_topic(request).await
        });
        TopicInfo::from_proto(name, Effect::None, info.await?)
    }

    /// Adds partitions to a topic or to an ordinary stream, or changes its Kafka settings. Returns the updated description.
    pub async fn configure_topic(
        &self,
        topic: &StreamName,
        change: &TopicChange,
    ) -> Result<TopicInfo, Error> {
        const CALL: &str = "configuring a topic";
        let request = v1::ConfigureTopicRequest {
            tenant: self.tenant().to_string(),
            stream: topic.to_string(),
            partitions: change.partitions,
            settings: change
                .settings
                .clone()
                .into_iter()
                .map(|(name, value)| (name, v1::SettingChange { value }))
                .collect(),
        };
        // The node rejects a partition count that the topic has already.
        let effect = if change.partitions.is_some() { Effect::Once } else { Effect::Idempotent };
        let info =
            self.call(
                CALL,
                effect,
                request,
                |mut log, request| async move { log.configure_topic(request).await },
            );
        TopicInfo::from_proto(CALL, effect, info.await?)
    }
}

impl TopicInfo {
    fn from_proto(call: &'static str, effect: Effect, info: v1::TopicInfo) -> Result<Self, Error> {
        if info.streams.is_empty() {
            return Err(Error::protocol(call, effect, "the topic has no partition 0"));
        }
        let streams = info.streams.into_iter().map(|stream| StreamInfo::from_proto(call, effect, stream));
        Ok(Self {
            partitions: info.partitions,
            settings: info.settings.into_iter().collect(),
            streams: streams.collect::<Result<_, _>>()?,
        })
    }
}

/// Treats a stream as a topic with one partition.
impl From<StreamInfo> for TopicInfo {
    fn from(stream: StreamInfo) -> Self {
        Self { partitions: 1, settings: BTreeMap::new(), streams: vec![stream] }
    }
}
