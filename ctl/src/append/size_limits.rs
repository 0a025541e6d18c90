//! Warns when an import has exceeded the size limit of a topic. It compresses differently, so it can need more space than the original.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_client::{Client, TopicInfo};
use duramen_types::kafka::TopicConfig;

use super::targets::QualifiedStream;

/// The appended bytes of a topic's partitions, by their names.
type Sizes = BTreeMap<String, u64>;

/// The exported topics that have a size limit, with their sizes before the import.
#[derive(Debug, Default)]
pub struct SizeLimits(BTreeMap<QualifiedStream, Sizes>);

impl SizeLimits {
    /// Registers a topic before its first record is appended.
    pub fn add(&mut self, topic: &QualifiedStream, found: &TopicInfo) {
        if size_limit(found).is_some() && !self.0.contains_key(topic) {
            let sizes = found.streams.iter().map(|stream| (stream.name.clone(), stream.appended_bytes));
            self.0.insert(topic.clone(), sizes.collect());
        }
    }

    /// Prints a warning for each topic whose limit doesn't cover the imported records. It stops at the first failed request.
    pub async fn print(&self, client: &Client, timeout: Duration) {
        for ((tenant, name), before) in &self.0 {
            let client = client.with_tenant(tenant.clone());
            let Ok(Ok(found)) = tokio::time::timeout(timeout, client.describe_topic(name)).await else {
                eprintln!(
                    "warning: failed to check whether the imported records fit the size limits of their topics"
                );
                return;
            };
            let needed = largest_growth(before, &found);
            if let Some(limit) = size_limit(&found).filter(|limit| *limit < needed) {
                eprintln!(
                    "warning: a partition of topic {tenant}/{name} has got {needed} bytes, so its size limit of {limit} bytes may trim the \
                     oldest imported records. To keep them, raise the limit with `duramenctl stream set`, and untrim the topic as of the \
                     start of the import"
                );
            }
        }
    }
}

fn size_limit(found: &TopicInfo) -> Option<u64> {
    let topic = TopicConfig { settings: found.settings.clone(), ..TopicConfig::default() };
    if topic.allows_deletion() { found.streams.first()?.effective_config.retention.bytes } else { None }
}

fn largest_growth(before: &Sizes, found: &TopicInfo) -> u64 {
    let mut largest = 0;
    for stream in &found.streams {
        let earlier = before.get(&stream.name).copied().unwrap_or_default();
        largest = stream.appended_bytes.saturating_sub(earlier).max(largest);
    }
    largest
}
