//! Describes the deletion of a topic on Kafka, and counts the records that it has taken before they were copied.

use std::cell::RefCell;
use std::collections::BTreeMap;

use duramen_types::mirror::StatusStep;
use duramen_types::{Offset, StreamId, StreamName, counted};

use super::discovery::View;
use crate::kafka::Partition;
use crate::kafka::offsets::Offsets;
use crate::{Mirror, Result};

#[derive(Debug, Default)]
pub(super) struct Deletions {
    /// The last high watermark that this session has read for each copy. It is kept only if the copy was shorter.
    uncopied_ends: RefCell<BTreeMap<Partition, (StreamId, Offset)>>,
}

impl Deletions {
    pub(super) fn note_watermarks(&self, view: &View, watermarks: &Offsets) {
        let mut ends = self.uncopied_ends.borrow_mut();
        for (partition, &end) in watermarks {
            let stored =
                view.topics.get(&partition.topic).and_then(|copy| copy.partitions.get(&partition.index));
            match stored.filter(|stored| stored.offsets.end < end) {
                Some(stored) => ends.insert(partition.clone(), (stored.id, end)),
                None => ends.remove(partition),
            };
        }
    }

    /// Stores the topic's losses, and returns the detail of its pending change. Repeating it counts no offset twice.
    pub(super) async fn report(&self, mirror: &Mirror, view: &View, name: &StreamName) -> Result<String> {
        let mut lost = 0_u64;
        for (&index, stored) in view.topics.get(name).into_iter().flat_map(|copy| &copy.partitions) {
            let partition = Partition::new(name, index);
            let known = self.uncopied_ends.borrow().get(&partition).copied();
            if let Some((id, end)) = known.filter(|(id, end)| *id == stored.id && *end > stored.offsets.end) {
                let offsets = stored.offsets.end..end;
                lost = lost.saturating_add(end.since(offsets.start));
                mirror.note(StatusStep::Lose { stream: partition.stream(), id, offsets }).await?;
            }
        }
        // Later sync points don't cover a frozen topic.
        let completeness = match view.status.sync_point_of(name) {
            Some(time) => format!("the copy is complete up to {}", duramen_client::when::format(time)),
            None => "the copy may be incomplete".to_owned(),
        };
        Ok(match lost {
            0 => format!("it was deleted on Kafka; {completeness}"),
            _ => format!(
                "it was deleted on Kafka; {completeness}, and lacks at least {}",
                counted(lost, "offset")
            ),
        })
    }
}
