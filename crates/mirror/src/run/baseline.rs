//! Decides which records a new copy is expected to have. If Kafka has removed one of them, that is a loss.
//!
//! A backup begins with whatever Kafka has at that time. Once it has fetched each partition, it owes every record of every selected topic,
//! including the topics that are created later.

use duramen_types::Offset;
use duramen_types::mirror::{MirrorStatus, TopicCopy};

use crate::config::{Patterns, selects_topic};
use crate::kafka::Partition;
use crate::{retired, settings};

pub(super) struct Baselines<'a> {
    status: &'a MirrorStatus,
    included: Patterns,
    excluded: Patterns,
}

impl<'a> Baselines<'a> {
    pub(super) fn new(status: &'a MirrorStatus) -> Self {
        let covered = status.covered_topics.clone();
        Self { status, included: covered.included.into(), excluded: covered.excluded.into() }
    }

    /// The first offset that the partition's copy must have, or `None` if it may start anywhere.
    pub(super) fn of(&self, partition: &Partition, copy: &TopicCopy) -> Option<Offset> {
        if let Some(earlier) = self.status.retired.get(&partition.topic) {
            return Some(retired::first_uncopied(
                earlier,
                settings::source_id(&copy.topic.config),
                partition.index,
            ));
        }
        let was_selected = selects_topic(&self.included, &self.excluded, partition.topic.as_str());
        (predates_reset(self.status, copy) || was_selected).then_some(Offset::ZERO)
    }
}

/// Whether a sync point that was cleared since may have covered the copy.
pub(super) fn predates_reset(status: &MirrorStatus, copy: &TopicCopy) -> bool {
    copy.partitions.values().any(|stored| stored.created <= status.reset)
}
