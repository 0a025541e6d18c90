//! The compaction status of a topic.

use duramen_proto::v1;
use duramen_types::{Gaps, HybridTime, Offset, StreamName};

use crate::retry::Effect;
use crate::{Client, Error};

/// The compaction status of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionCompaction {
    pub partition: u32,
    pub is_enabled: bool,
    /// Whether a pass is writing its result.
    pub is_running: bool,
    /// When the last pass has finished. It is `None` if no readable record has been through one.
    pub last_pass: Option<HybridTime>,
    /// The offset before which compaction may have removed records.
    pub end: Offset,
    /// The result of the last pass.
    pub kept_records: u64,
    pub removed_records: u64,
    pub kept_bytes: u64,
    /// If a pass would remove too little: the latest time of the next attempt.
    pub postponed_until: Option<HybridTime>,
    /// The error that has stalled compaction.
    pub error: Option<String>,
    /// The number of readable offsets that are in the gaps of reverts.
    pub reverted_offsets: u64,
    /// The gaps that reverts have left, including the trimmed ones.
    pub reverted: Gaps,
}

impl Client {
    /// Describes the compaction of a topic's partitions or of a single partition, now or at a point in time. It needs release 0.4.0.
    pub async fn describe_compaction(
        &self,
        topic: &StreamName,
        as_of: Option<HybridTime>,
    ) -> Result<Vec<PartitionCompaction>, Error> {
        let request = v1::DescribeStreamRequest {
            tenant: self.tenant().to_string(),
            stream: topic.to_string(),
            as_of: as_of.map(HybridTime::as_micros),
        };
        let info = self.call("describing compaction", Effect::None, request, |mut log, request| async move {
            log.describe_compaction(request).await
        });
        let partitions = info.await?.partitions.into_iter().map(|status| PartitionCompaction {
            partition: status.partition,
            is_enabled: status.enabled,
            is_running: status.running,
            last_pass: status.last_pass.map(HybridTime::from_micros),
            end: Offset::new(status.end),
            kept_records: status.kept_records,
            removed_records: status.removed_records,
            kept_bytes: status.kept_bytes,
            postponed_until: status.postponed_until.map(HybridTime::from_micros),
            error: status.error,
            reverted_offsets: status.reverted_offsets,
            reverted: status
                .reverted_ranges
                .iter()
                .map(|gap| Offset::new(gap.start)..Offset::new(gap.end))
                .collect(),
        });
        Ok(partitions.collect())
    }
}
