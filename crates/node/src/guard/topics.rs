//! Topics in the native interfaces. They are audited under the same actions as streams.

use std::collections::BTreeMap;

use duramen_api::{PartitionCompaction, Result, StreamRef, TopicDescription};
use duramen_streams::topics::{NewTopic, SettingChange, TopicChange};
use duramen_types::{HybridTime, StreamConfig};

use super::Right::{Admin, Append, Read};
use super::{Entry, Guard, Token};

impl Guard {
    /// Without `partitions`, the topic gets `kafka.default_partitions`. The Kafka settings take precedence over `config`.
    pub async fn create_topic(
        &self,
        topic: &StreamRef,
        partitions: Option<u32>,
        settings: BTreeMap<String, String>,
        config: StreamConfig,
    ) -> Result<TopicDescription> {
        let detail = detail(partitions, settings.iter().map(|(name, value)| (name, value.as_str())));
        let entry = Entry { detail, ..Entry::on("create_stream", topic) };
        let new = NewTopic { partitions, settings, config, ..NewTopic::default() };
        self.act(
            entry,
            Some(&topic.tenant),
            self.check_stream(&[Admin], topic),
            self.node().create_topic(topic, &new),
        )
        .await
    }

    pub async fn describe_topic(
        &self,
        topic: &StreamRef,
        as_of: Option<HybridTime>,
    ) -> Result<TopicDescription> {
        self.check_read(&[Read, Append, Admin], topic, as_of)?;
        self.node().describe_topic(topic, as_of).await
    }

    /// The compaction status of a topic's partitions, or of a single partition.
    pub async fn describe_compaction(
        &self,
        topic: &StreamRef,
        as_of: Option<HybridTime>,
    ) -> Result<Vec<PartitionCompaction>> {
        self.check_read(&[Read, Append, Admin], topic, as_of)?;
        let partitions = self.node().partitions(topic, as_of).await?;
        let mut statuses = Vec::from_iter(partitions.into_iter().map(|partition| partition.compaction));
        if !self.is(Token::is_full_admin) {
            // An error may name files and objects.
            for error in statuses.iter_mut().filter_map(|status| status.error.as_mut()) {
                *error = "the details are in the server log; contact an operator".to_owned();
            }
        }
        Ok(statuses)
    }

    /// Raises the partition count or changes Kafka settings. A setting without a value is reset.
    pub async fn configure_topic(
        &self,
        topic: &StreamRef,
        partitions: Option<u32>,
        settings: BTreeMap<String, Option<String>>,
    ) -> Result<TopicDescription> {
        let detail = detail(
            partitions,
            settings.iter().map(|(name, value)| (name, value.as_deref().unwrap_or("null"))),
        );
        let entry = Entry { detail, ..Entry::on("configure_stream", topic) };
        let settings = settings
            .into_iter()
            .map(|(name, value)| (name, value.map_or(SettingChange::Delete, SettingChange::Set)));
        let change = TopicChange { partitions, settings: settings.collect(), ..TopicChange::default() };
        self.act(
            entry,
            Some(&topic.tenant),
            self.check_stream(&[Admin], topic),
            self.node().configure_topic(topic, &change),
        )
        .await
    }
}

/// The detail of an audit entry. Its length is limited, because the request is not validated yet.
fn detail<'a>(
    partitions: Option<u32>,
    settings: impl Iterator<Item = (&'a String, &'a str)>,
) -> Option<String> {
    let settings = settings.take(50).map(|(name, value)| format!("{name:.100}={value:.100}"));
    let parts: Vec<_> =
        partitions.map(|count| format!("partitions={count}")).into_iter().chain(settings).collect();
    (!parts.is_empty()).then(|| format!("{:.1000}", parts.join(" ")))
}
