//! The gRPC methods for topics.

use duramen_api::{Result, TopicDescription};
use duramen_node::access::Guard;
use duramen_proto::v1;
use duramen_types::HybridTime;

use super::calls::traced_stream;
use super::convert;

pub(super) async fn create_topic(guard: Guard, message: v1::CreateTopicRequest) -> Result<v1::TopicInfo> {
    let topic = traced_stream(&message.tenant, &message.stream)?;
    let config = convert::stream_config(message.config.unwrap_or_default())?;
    let settings = message.settings.into_iter().collect();
    guard.create_topic(&topic, message.partitions, settings, config).await.map(info)
}

pub(super) async fn describe_topic(
    guard: Guard,
    message: v1::DescribeStreamRequest,
) -> Result<v1::TopicInfo> {
    let topic = traced_stream(&message.tenant, &message.stream)?;
    guard.describe_topic(&topic, message.as_of.map(HybridTime::from_micros)).await.map(info)
}

pub(super) async fn describe_compaction(
    guard: Guard,
    message: v1::DescribeStreamRequest,
) -> Result<v1::CompactionInfo> {
    let topic = traced_stream(&message.tenant, &message.stream)?;
    let statuses = guard.describe_compaction(&topic, message.as_of.map(HybridTime::from_micros)).await?;
    let partitions = statuses.into_iter().map(|status| v1::PartitionCompaction {
        partition: status.partition,
        enabled: status.enabled,
        running: status.running,
        last_pass: status.last_pass,
        end: status.end,
        kept_records: status.kept_records,
        removed_records: status.removed_records,
        kept_bytes: status.kept_bytes,
        postponed_until: status.postponed_until,
        error: status.error,
        reverted_offsets: status.reverted_offsets,
        reverted_ranges: status
            .reverted_ranges
            .iter()
            .map(|&[start, end]| v1::RevertedRange { start, end })
            .collect(),
    });
    Ok(v1::CompactionInfo { partitions: partitions.collect() })
}

pub(super) async fn configure_topic(
    guard: Guard,
    message: v1::ConfigureTopicRequest,
) -> Result<v1::TopicInfo> {
    let topic = traced_stream(&message.tenant, &message.stream)?;
    let settings = message.settings.into_iter().map(|(name, value)| (name, value.value)).collect();
    guard.configure_topic(&topic, message.partitions, settings).await.map(info)
}

fn info(topic: TopicDescription) -> v1::TopicInfo {
    v1::TopicInfo {
        partitions: topic.partitions,
        settings: topic.settings.into_iter().collect(),
        streams: topic.streams.iter().map(convert::stream_info).collect(),
    }
}
