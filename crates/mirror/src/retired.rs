//! Where a copy has ended that the mirror no longer follows, because it is frozen, deleted or promoted.

use std::collections::BTreeMap;

use duramen_types::mirror::{ChangeKind, MirrorStatus, RetiredCopy, TopicCopy};
use duramen_types::{Offset, StreamName};
use uuid::Uuid;

use crate::kafka::is_same_id;
use crate::settings;

pub(crate) fn describe(status: &MirrorStatus, name: &StreamName, copy: &TopicCopy) -> RetiredCopy {
    let tails = copy.partitions.iter().map(|(index, partition)| (*index, partition.offsets.end));
    let ends = match status.pending_of(name).find(|(kind, _)| kind.freezes()) {
        // Without topic ids, nothing else tells the next topic from this one.
        Some((ChangeKind::Deleted | ChangeKind::Recreated, _)) => BTreeMap::new(),
        Some((_, change)) => tails.chain(change.offsets.clone()).collect(),
        None => tails.collect(),
    };
    RetiredCopy { source: settings::source_id(&copy.topic.config).to_string(), ends }
}

/// The first offset that the copy lacks, in a partition of Kafka's topic with this id.
pub(crate) fn first_uncopied(copy: &RetiredCopy, topic: Uuid, index: u32) -> Offset {
    let is_same_topic = is_same_id(copy.source.parse().unwrap_or_default(), topic);
    copy.ends.get(&index).filter(|_| is_same_topic).copied().unwrap_or_default()
}
