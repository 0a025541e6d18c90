//! Where the uncopied records of a topic begin. If Kafka removes one of them, that is a loss.

use std::collections::BTreeMap;

use duramen_types::mirror::{Baseline, ChangeKind, MirrorStatus, TopicCopy};
use duramen_types::{Offset, StreamName};
use uuid::Uuid;

use crate::kafka::is_same_id;
use crate::settings;

/// The baseline after a copy that the mirror no longer follows, because it is frozen or promoted.
pub(crate) fn after_copy(status: &MirrorStatus, name: &StreamName, copy: &TopicCopy) -> Baseline {
    let tails = copy.partitions.iter().map(|(index, partition)| (*index, partition.offsets.end));
    let offsets = match status.pending_of(name).find(|(kind, _)| kind.freezes()) {
        // Without topic ids, nothing else tells the next topic from this one.
        Some((ChangeKind::Deleted | ChangeKind::Recreated, _)) => BTreeMap::new(),
        Some((_, change)) => tails.chain(change.offsets.clone()).collect(),
        None => tails.collect(),
    };
    Baseline { source: settings::source_id(&copy.topic.config).to_string(), offsets }
}

/// The baseline of one partition of Kafka's topic with this id.
pub(crate) fn first_uncopied(baseline: &Baseline, topic: Uuid, index: u32) -> Offset {
    let is_same_topic = is_same_id(baseline.source.parse().unwrap_or_default(), topic);
    if is_same_topic { baseline.offsets.get(&index).copied().unwrap_or_default() } else { Offset::default() }
}
