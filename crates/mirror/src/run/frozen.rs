//! Watches Kafka's topics that are not copied because a frozen copy has their name, and counts their records if they are deleted too.

use std::cell::RefCell;
use std::collections::BTreeMap;

use duramen_types::mirror::{ChangeKind, StatusStep};
use duramen_types::{StreamName, counted};
use uuid::Uuid;

use super::Session;
use super::discovery::View;
use crate::kafka::offsets::{self, Bound};
use crate::stored::pending_change;
use crate::{Mirror, Result, retired};

#[derive(Debug, Default)]
pub(super) struct FrozenTopics {
    /// The id of Kafka's topic, and the number of its uncopied offsets when this session last saw it.
    uncopied: RefCell<BTreeMap<StreamName, (Uuid, u64)>>,
}

impl FrozenTopics {
    /// A replacement counts its own losses.
    pub(super) fn forget_accepted(&mut self, view: &View) {
        self.uncopied.get_mut().retain(|name, _| view.status.freeze_of(name).is_some());
    }

    pub(super) async fn watch(&self, session: &Session<'_>, view: &View, name: &StreamName) -> Result {
        let Some(copy) = view.topics.get(name) else { return Ok(()) };
        let id = view.metadata.topic(name)?.id;
        let (seen_id, seen_count) = self.uncopied.borrow().get(name).copied().unwrap_or((id, 0));
        if seen_id != id {
            return self.report_deletion(&session.mirror, view, name).await;
        }
        let partitions = view.metadata.partitions([name])?;
        // The freeze is what the operator must see, and the next refresh tries again.
        let Ok(ends) = offsets::list(session.kafka, &view.metadata, &partitions, Bound::HighWatermark).await
        else {
            return Ok(());
        };
        let copy = retired::describe(&view.status, name, copy);
        let counts = ends
            .iter()
            .map(|(partition, end)| end.since(retired::first_uncopied(&copy, id, partition.index)));
        let count = counts.fold(0, u64::saturating_add);
        self.uncopied.borrow_mut().insert(name.clone(), (id, count));
        if count > 0 && seen_count == 0 {
            session.notice(
                "pending",
                format!("topic {name}: Kafka has records that are not copied until you accept its change"),
            );
        }
        Ok(())
    }

    pub(super) async fn report_deletion(&self, mirror: &Mirror, view: &View, name: &StreamName) -> Result {
        let count = self.uncopied.borrow().get(name).map_or(0, |(_, count)| *count);
        let first = view.topics.get(name).and_then(|copy| copy.partitions.get(&0));
        if let Some(first) = first.filter(|_| count > 0) {
            let detail = format!(
                "Kafka's topic was deleted while the copy was frozen, with at least {} that had not been copied",
                counted(count, "offset")
            );
            mirror.note(StatusStep::Raise(name.clone(), ChangeKind::Loss, pending_change(detail))).await?;
            // These records have no offsets in the copy, so they are counted after the last loss of its partition 0.
            let start = view
                .status
                .losses
                .get(name)
                .map_or(first.offsets.end, |loss| loss.end.max(first.offsets.end));
            mirror
                .note(StatusStep::Lose {
                    stream: name.clone(),
                    id: first.id,
                    offsets: start..start.plus(count),
                })
                .await?;
        }
        self.uncopied.borrow_mut().remove(name);
        Ok(())
    }
}
