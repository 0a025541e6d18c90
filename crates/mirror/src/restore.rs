//! Restores a topic into Kafka. Kafka can't store gaps, so an offset maps to its partition's base plus the number of earlier records.
//!
//! The only progress is in Kafka: the topic's records, and a group that has the bases and the request. A repeated command continues there.

mod plan;
mod preflight;
mod source;
mod target;
mod truncation;
mod writer;

use std::collections::BTreeMap;
use std::ops::Range;

use duramen_client::Client;
use duramen_types::mirror::{MirrorName, TopicCopy};
use duramen_types::{Clock as _, HybridTime, Offset, StreamName, SystemClock};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;

pub(crate) use self::target::PROGRESS_GROUP_PREFIX;
use self::target::{Phase, Progress, Target};
use self::writer::PartitionWriter;
use crate::kafka::Partition;
use crate::kafka::groups::GroupOffsets;
use crate::settings::{RETENTION_BYTES, RETENTION_MS, Settings, has_policy, limit};
use crate::{Config, Error, Result};

const CONCURRENT_PARTITIONS: usize = 16;
/// How long Kafka keeps the oldest restored record at least.
const GRACE_MS: u64 = 24 * 3600 * 1000;

#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The point in time, and the text that has given it. The same text continues an interrupted restore, even if it is relative.
    pub as_of: Option<(HybridTime, String)>,
    pub new_name: Option<StreamName>,
    /// Ends each partition at its first record with this timestamp or a later one.
    pub before_timestamp: Option<i64>,
    /// Deletes the records that the topic has on Kafka.
    pub truncate: bool,
    pub skips_groups: bool,
    /// Allows an incomplete copy, and the deletion of records that were not copied.
    pub force: bool,
    pub replication_factor: Option<u16>,
    /// These replace the topic's settings. An empty value removes one.
    pub settings: Settings,
}

#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct RestorePlan {
    pub source: StreamName,
    pub topic: StreamName,
    pub cluster_id: String,
    #[serde(skip)]
    pub as_of: HybridTime,
    #[serde(skip)]
    pub sync_point: Option<HybridTime>,
    pub partitions: u32,
    /// The source's offsets, which include its gaps.
    pub offsets: u64,
    /// The replication factor of the topic to create, or `None` if the topic exists.
    pub replication_factor: Option<u16>,
    /// The offsets that the restore deletes on Kafka.
    pub truncated_offsets: u64,
    pub is_resumed: bool,
    pub settings: Settings,
    pub groups: Vec<String>,
    /// The restore may add to these, and may raise the retention in the settings.
    pub warnings: Vec<String>,
    /// The mirror for which the restore becomes a pending change.
    pub mirror_of_target: Option<MirrorName>,
}

/// Records with consecutive offsets. A partition's last range is empty, and maps its end.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct MappedRange {
    pub partition: u32,
    pub source: Range<Offset>,
    /// The offset of the first one on Kafka.
    pub target: Offset,
}

/// A restore whose conditions are checked.
#[derive(Debug)]
pub struct Restore {
    client: Client,
    target: Target,
    copy: TopicCopy,
    /// The copy had the same offsets at this time, but compaction may have removed fewer of its records.
    records_as_of: HybridTime,
    before_timestamp: Option<i64>,
    /// The operator's own settings, which the restore never raises.
    chosen_settings: Settings,
    /// The offsets to commit, as offsets of the source.
    groups: BTreeMap<String, GroupOffsets>,
    progress: Progress,
    pub plan: RestorePlan,
}

impl Restore {
    /// Changes nothing.
    pub async fn prepare(
        client: &Client,
        config: &Config,
        topic: &StreamName,
        options: &RestoreOptions,
    ) -> Result<Self> {
        Box::pin(plan::prepare(client, config, topic, options)).await
    }

    /// Returns the number of records. `restored` gets all of them once they are on Kafka, including those of an earlier attempt.
    pub async fn run(&mut self, restored: &dyn Fn(MappedRange) -> Result) -> Result<u64> {
        if !self.plan.is_resumed {
            self.target.begin(&self.plan, &mut self.progress).await?;
        }
        if self.progress.phase == Phase::Records {
            self.target.suspend_settings(&self.plan.settings).await?;
        }
        let partitions = Vec::from_iter(self.progress.bases.keys().cloned());
        let write = async |partition: &Partition| {
            Ok::<_, Error>((partition.clone(), PartitionWriter::new(self, partition, restored).run().await?))
        };
        let written: BTreeMap<_, _> = stream::iter(&partitions)
            .map(write)
            .buffer_unordered(CONCURRENT_PARTITIONS)
            .try_collect()
            .await?;

        if self.progress.phase == Phase::Records {
            // A restore that can't write must not have deleted anything.
            self.target.delete_before(&self.progress.bases).await?;
            for (partition, offsets) in self.target.bounds().await? {
                if Some(&offsets) != written.get(&partition).map(|written| &written.offsets) {
                    return Err(writer::mismatch(&partition, offsets.end));
                }
            }
            for (group, offsets) in &mut self.groups {
                offsets.iter_mut().for_each(|(partition, committed)| {
                    committed.offset = written[partition].translate(committed.offset)
                });
                self.target.commit(group, offsets).await?;
            }
            // From here on, Kafka may compact the records, so a repeated command must not compare them.
            self.progress.phase = Phase::Settings;
            self.target.save(&self.progress).await?;
        }
        self.fit_retention(written.values().filter_map(|written| written.oldest_timestamp).min());
        self.fit_size_limit(written.values().map(|written| written.bytes).max().unwrap_or_default());
        self.target.configure(&self.plan.settings).await?;
        self.target.finish(&mut self.progress).await?;
        Ok(written.values().map(|written| written.offsets.end.since(written.offsets.start)).sum())
    }

    /// The offset from which a partition is restored with its overwritten records too. Every attempt gets the same result.
    fn uncompacted_from(&self, index: u32) -> Option<Offset> {
        let partition = &self.copy.partitions[&index];
        // Records behind the cut-off may have overwritten the values that it must keep.
        if self.before_timestamp.is_some() {
            return Some(partition.offsets.start);
        }
        if !self.progress.keeps_unread_records || !self.copy.topic.config.is_or_was_compacted() {
            return None;
        }
        // Kafka compacts later than the copy does, so these groups would have got every update and tombstone.
        let mirrored = partition.cursors.values().filter(|cursor| cursor.is_mirrored);
        let oldest = mirrored.map(|cursor| cursor.committed.offset).min()?;
        Some(oldest.max(partition.offsets.start)).filter(|unread| *unread < partition.offsets.end)
    }

    /// Raises `retention.bytes` if the largest partition exceeds it, or only warns if the operator chose the value. A copy with a pending
    /// trim can exceed its size limit, and Kafka would then delete the oldest records at once.
    fn fit_size_limit(&mut self, largest_partition: u64) {
        let RestorePlan { settings, warnings, .. } = &mut self.plan;
        if !has_policy(settings, "delete") {
            return;
        }
        let size_limit = limit(settings, RETENTION_BYTES);
        let Some(size_limit) = size_limit.filter(|size_limit| *size_limit < largest_partition) else {
            return;
        };
        if self.chosen_settings.contains_key(RETENTION_BYTES) {
            warnings
                .push("Kafka may delete the oldest restored records, because of retention.bytes".to_owned());
        } else {
            let needed = largest_partition + size_limit;
            settings.insert(RETENTION_BYTES.to_owned(), needed.to_string());
            warnings.push(format!("retention.bytes is raised to {needed}, so that all restored records stay; set it back to {size_limit} later"));
        }
    }

    /// Kafka's retention goes by record timestamps, so it could delete the restored records at once.
    fn fit_retention(&mut self, oldest_timestamp: Option<u64>) {
        let RestorePlan { settings, warnings, .. } = &mut self.plan;
        if !has_policy(settings, "delete") {
            return;
        }
        let retention = limit(settings, RETENTION_MS);
        let Some((retention, oldest)) = retention.zip(oldest_timestamp) else { return };
        let age = (SystemClock::new().now().as_micros() / 1000).saturating_sub(oldest);
        let needed = age + GRACE_MS;
        if self.chosen_settings.contains_key(RETENTION_MS) {
            if age > retention {
                warnings.push(
                    "Kafka will delete the restored records that are older than retention.ms".to_owned(),
                );
            }
        } else if needed > retention {
            settings.insert(RETENTION_MS.to_owned(), needed.to_string());
            warnings.push(format!("retention.ms is raised to {needed}, so that the oldest records stay for a day; set it back to {retention} later"));
        }
    }
}
