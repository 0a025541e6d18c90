//! Finds the copies from which retention would remove needed records just because they were promoted.
//!
//! Kafka deletes only whole segments, so a copy may be far beyond its limits. Duramen enforces them within seconds.

use std::time::Duration;

use duramen_client::{Client, ReadFrom, ReadOptions};
use duramen_types::kafka::TopicConfig;
use duramen_types::mirror::{ChangeKind, PartitionCopy, TopicCopy};
use duramen_types::{HybridTime, Offset, ReadView, StreamName};
use tokio::time::timeout;

use crate::coverage::stalled_for;
use crate::settings::{RETENTION_BYTES, RETENTION_MS, limit};
use crate::{Result, Status};

/// The most bytes to read of one partition. A forced promotion must be quick, even without the archive. A partition that needs a longer
/// read counts as beyond its limits.
const MAX_READ_BYTES: u64 = 4 << 20;
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether the copy has records that Kafka has lost, that have aged while nobody could consume them, or that are still needed although
/// they are beyond its limits.
pub(super) async fn needs_unlimited_retention(
    client: &Client,
    status: &Status,
    topic: &StreamName,
    copy: &TopicCopy,
) -> bool {
    if status.stored.pending_of(topic).any(|(kind, _)| kind.freezes() || kind == ChangeKind::Trim) {
        return true;
    }
    let config = &copy.topic.config;
    if !config.allows_deletion() {
        return false;
    }
    if stalled_for(status, topic).zip(age_limit(config)).is_some_and(|(age, retention)| age > retention / 10)
    {
        return true;
    }
    for (index, stored) in &copy.partitions {
        let partition = LimitedPartition { client, stream: topic.partition(*index), config, stored };
        let found = timeout(READ_TIMEOUT, partition.would_lose_records(status.time)).await;
        if !matches!(found, Ok(Ok(false))) {
            return true;
        }
    }
    false
}

fn age_limit(config: &TopicConfig) -> Option<Duration> {
    limit(&config.settings, RETENTION_MS).map(Duration::from_millis)
}

struct LimitedPartition<'a> {
    client: &'a Client,
    stream: StreamName,
    config: &'a TopicConfig,
    stored: &'a PartitionCopy,
}

impl LimitedPartition<'_> {
    /// Whether the limits would remove an unread record, or the size limit would remove the latest value of a key.
    async fn would_lose_records(&self, now: HybridTime) -> Result<bool> {
        let offsets = &self.stored.offsets;
        // A cursor before the start was overtaken on Kafka already, and its group is usually abandoned.
        let cursors = self.stored.cursors.values().map(|cursor| cursor.committed.offset);
        let unread = cursors.filter(|offset| offsets.contains(offset)).min();
        if let Some((from, retention)) = unread.zip(age_limit(self.config))
            && self.append_time(from).await?.is_some_and(|time| now.since(time) > retention)
        {
            return Ok(true);
        }
        // Kafka may have compacted more than the copy.
        let needed = if self.config.is_compacted() { Some(offsets.start) } else { unread };
        match needed.zip(limit(&self.config.settings, RETENTION_BYTES)) {
            Some((from, size_limit)) => self.may_exceed(from, size_limit).await,
            None => Ok(false),
        }
    }

    /// The log time of the first record from this offset on.
    async fn append_time(&self, from: Offset) -> Result<Option<HybridTime>> {
        let options =
            ReadOptions { from: ReadFrom::Offset(from), limit_records: Some(1), ..ReadOptions::default() };
        let first = self.client.reader(&self.stream, options).next().await?;
        Ok(first.map(|first| first.time))
    }

    /// Whether the batches from this offset on may be larger than the limit.
    async fn may_exceed(&self, from: Offset, size_limit: u64) -> Result<bool> {
        if self.client.describe_stream(&self.stream).await?.appended_bytes <= size_limit {
            return Ok(false);
        }
        let options = ReadOptions { from: ReadFrom::Offset(from), ..ReadOptions::default() };
        let mut reader = self.client.reader(&self.stream, options).with_view(ReadView::Compacted);
        let mut bytes = 0_u64;
        while let Some(read) = reader.next_batch().await? {
            bytes += read.batch().bytes().len() as u64;
            if bytes > size_limit.min(MAX_READ_BYTES) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
