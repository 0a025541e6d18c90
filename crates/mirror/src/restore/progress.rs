//! The state of a restore, which is stored on Kafka as the offsets of one group for each topic. There is no I/O here.
//!
//! The offsets are the bases. The rest is JSON in their metadata, which release 0.4.0 can't parse. The group stays after the end, so that
//! mirrors and later appends know what was restored.

use std::collections::BTreeMap;

use duramen_types::kafka::CommittedOffset;
use duramen_types::mirror::{PendingChange, TopicCopy};
use duramen_types::{HybridTime, Offset, StreamId, StreamName};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::topic_settings::{SUSPENDED, TIMESTAMP_LIMITS};
use crate::kafka::Partition;
use crate::kafka::groups::GroupOffsets;
use crate::settings::{Changes, Settings};
use crate::stored::pending_change;

pub(crate) const PROGRESS_GROUP_PREFIX: &str = "duramen-restore-";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Mode {
    /// The restored records become the topic's only ones.
    #[default]
    Replace,
    /// Like `Replace`, behind padding that makes each partition end at its original offset.
    KeepOffsets,
    /// They are added to a topic that is in use.
    Append,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Phase {
    /// Nothing is written yet.
    #[default]
    Preparing,
    Padding,
    Records,
    /// From here on, Kafka may remove restored records.
    Verified,
    /// Only the ACLs are left. They may lock the restore out, so it counts as finished.
    Acls,
    Done,
    Cancelled,
}

/// A place among the records that a restore reads from a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SourcePosition {
    pub(super) offset: Offset,
    /// The number of records from that offset on which precede the place.
    pub(super) skip: u64,
}

/// A place up to which a partition is written. Kafka may have later batches of the restore.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    pub(super) source: SourcePosition,
    /// The offset on Kafka after the last of these batches.
    pub(super) target: Offset,
    pub(super) epoch: u16,
    /// The sequence number of the next record.
    pub(super) sequence: u32,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PartitionProgress {
    #[serde(skip)]
    pub(super) base: Offset,
    /// The source, and the part of it that is restored.
    pub(super) stream: StreamId,
    pub(super) first: SourcePosition,
    pub(super) end: Offset,
    /// The overwritten records are restored too from this offset on.
    pub(super) uncompacted_from: Option<Offset>,
    pub(super) checkpoint: Checkpoint,
    /// The first foreign record that the verification has found. Kafka may remove it later.
    pub(super) first_foreign: Option<Offset>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TopicProgress {
    /// All topics of one command have the same request, time and producer.
    pub(super) request: String,
    pub(super) as_of: HybridTime,
    pub(super) producer_id: u64,
    pub(super) mode: Mode,
    pub(super) phase: Phase,
    pub(super) topic_id: Uuid,
    pub(super) is_created: bool,
    /// The settings that the topic gets at the end.
    pub(super) settings: Settings,
    /// The changes that undo those of the restore.
    pub(super) original: Changes,
    /// Kafka has not allowed compaction to be switched off.
    pub(super) keeps_compaction: bool,
    /// The time of the group offsets, unless the groups are skipped.
    pub(super) groups_as_of: Option<HybridTime>,
    /// A transaction of the source was open at the first attempt.
    pub(super) omits_transaction: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(super) topic: TopicProgress,
    pub(super) partitions: BTreeMap<u32, PartitionProgress>,
}

/// The metadata of one offset. Only partition 0 describes the topic.
#[derive(Serialize, Deserialize)]
struct Stored {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    topic: Option<TopicProgress>,
    partition: PartitionProgress,
}

/// The metadata of partition 0 in release 0.4.0.
#[derive(Deserialize)]
struct Released {
    request: String,
    as_of: HybridTime,
    topic_id: Uuid,
    producer_id: u64,
    producer_epoch: u16,
    settings: Settings,
    skips_groups: bool,
    omits_transaction: bool,
    phase: String,
}

impl Progress {
    pub(crate) fn parse(topic: &StreamName, mut offsets: GroupOffsets) -> Option<Self> {
        offsets.retain(|partition, _| partition.topic == *topic);
        let first = &offsets.get(&Partition::new(topic, 0))?.metadata;
        if let Ok(released) = serde_json::from_str(first) {
            return Some(Self::from_released(released, &offsets));
        }
        let topic = serde_json::from_str::<Stored>(first).ok()?.topic?;
        // An earlier restore may have written more partitions.
        let partitions = offsets.iter().filter_map(|(partition, committed)| {
            let stored: Stored = serde_json::from_str(&committed.metadata).ok()?;
            Some((partition.index, PartitionProgress { base: committed.offset, ..stored.partition }))
        });
        Some(Self { topic, partitions: partitions.collect() })
    }

    /// The result has no source, which the plan adds.
    fn from_released(released: Released, offsets: &GroupOffsets) -> Self {
        let phase = match released.phase.as_str() {
            "records" => Phase::Records,
            "settings" => Phase::Verified,
            _ => Phase::Done,
        };
        let temporary = SUSPENDED.iter().map(|(name, _)| *name).chain(TIMESTAMP_LIMITS);
        let original = temporary.map(|name| (name.to_owned(), released.settings.get(name).cloned()));
        // That release has committed the groups before its last phase.
        let restores_groups = !released.skips_groups && phase == Phase::Records;
        let topic = TopicProgress {
            request: released.request,
            as_of: released.as_of,
            producer_id: released.producer_id,
            phase,
            topic_id: released.topic_id,
            original: original.collect(),
            settings: released.settings,
            groups_as_of: restores_groups.then_some(released.as_of),
            omits_transaction: released.omits_transaction,
            ..TopicProgress::default()
        };
        let partitions = offsets.iter().map(|(partition, committed)| {
            let base = committed.offset;
            let checkpoint =
                Checkpoint { target: base, epoch: released.producer_epoch, ..Checkpoint::default() };
            (partition.index, PartitionProgress { base, checkpoint, ..PartitionProgress::default() })
        });
        Self { topic, partitions: partitions.collect() }
    }

    pub(super) fn to_offsets(&self, topic: &StreamName) -> GroupOffsets {
        let offsets = self.partitions.iter().map(|(&index, partition)| {
            let stored =
                Stored { topic: (index == 0).then(|| self.topic.clone()), partition: partition.clone() };
            let metadata = serde_json::to_string(&stored).expect("its maps have text keys");
            (Partition::new(topic, index), CommittedOffset { offset: partition.base, metadata })
        });
        offsets.collect()
    }

    pub(crate) fn is_for(&self, topic_id: Uuid) -> bool {
        self.topic.topic_id == topic_id
    }

    pub(crate) fn is_unfinished(&self) -> bool {
        self.topic.phase < Phase::Acls
    }

    pub(crate) fn is_padding(&self) -> bool {
        self.topic.mode == Mode::KeepOffsets && self.topic.phase <= Phase::Padding
    }

    /// The end of the deleted padding in each partition.
    pub(crate) fn padding(&self) -> Option<BTreeMap<u32, Offset>> {
        let bases = self.partitions.iter().map(|(index, partition)| (*index, partition.base));
        (self.topic.mode == Mode::KeepOffsets).then(|| bases.collect())
    }

    /// Gives the settings that Kafka has now the values that they will have after the restore.
    pub(crate) fn replace_temporary_settings(&self, settings: &mut Settings) {
        if !self.is_unfinished() || self.topic.mode == Mode::Append {
            return;
        }
        settings.retain(|name, _| !TIMESTAMP_LIMITS.contains(&name.as_str()));
        for name in SUSPENDED.iter().map(|(name, _)| *name).chain(TIMESTAMP_LIMITS) {
            settings.extend(self.topic.settings.get(name).map(|value| (name.to_owned(), value.clone())));
        }
    }

    /// The pending trim of the copy that follows the restored topic, if the restore gives that copy records twice. `stored` is its present
    /// pending trim.
    pub(crate) fn duplicates_in(
        &self,
        copy: &TopicCopy,
        stored: Option<&PendingChange>,
    ) -> Option<PendingChange> {
        let mut offsets = BTreeMap::new();
        for (index, partition) in &self.partitions {
            let Some(copied) = copy.partitions.get(index) else { continue };
            let replaced_end = match self.topic.mode {
                Mode::Replace => partition.base,
                Mode::Append if partition.stream == copied.id => partition.end,
                Mode::Append | Mode::KeepOffsets => continue,
            };
            if copied.offsets.start < replaced_end {
                offsets.insert(*index, replaced_end);
            }
        }
        let is_unwritten =
            self.partitions.values().all(|partition| partition.checkpoint.target == partition.base);
        if offsets.is_empty() || (self.topic.phase == Phase::Cancelled && is_unwritten) {
            return None;
        }
        for (index, earlier) in stored.into_iter().flat_map(|change| &change.offsets) {
            let offset = offsets.entry(*index).or_default();
            *offset = (*offset).max(*earlier);
        }
        let detail = "a restore has written its records into Kafka again, so the copy has them twice";
        Some(PendingChange { offsets, has_duplicates: true, ..pending_change(detail) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_round_trips_and_release_0_4_0_rejects_it() {
        let topic = "t".parse().unwrap();
        let partition = |base| PartitionProgress { base: Offset::new(base), ..PartitionProgress::default() };
        let progress = Progress {
            topic: TopicProgress { request: "default/t".to_owned(), ..TopicProgress::default() },
            partitions: [(0, partition(7)), (1, partition(9))].into(),
        };
        let offsets = progress.to_offsets(&topic);
        assert!(serde_json::from_str::<Released>(&offsets[&Partition::new(&topic, 0)].metadata).is_err());
        assert_eq!(Progress::parse(&topic, offsets), Some(progress));
    }
}
