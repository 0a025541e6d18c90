//! Watches Kafka's topics that are not being copied, and counts their records if they are deleted. Either a frozen copy has such a
//! topic's name, or its settings can't be read.

use std::cell::RefCell;
use std::collections::BTreeMap;

use duramen_types::mirror::{ChangeKind, StatusStep};
use duramen_types::{StreamName, counted};
use uuid::Uuid;

use super::Session;
use super::discovery::View;
use crate::kafka::offsets::{self, Bound};
use crate::stored::pending_change;
use crate::{Mirror, Result, baseline};

#[derive(Debug, Default)]
pub(super) struct UncopiedTopics {
    /// The id of Kafka's topic, and the number of its uncopied offsets when this session last saw it.
    seen: RefCell<BTreeMap<StreamName, (Uuid, u64)>>,
}

impl UncopiedTopics {
    /// Forgets the topics that are being copied, and reports those that have disappeared without a copy.
    pub(super) async fn review(&mut self, mirror: &Mirror, view: &View) -> Result {
        let seen = self.seen.get_mut();
        seen.retain(|name, _| {
            let is_copied = view.topics.contains_key(name) && view.status.freeze_of(name).is_none();
            !is_copied && !view.status.promoted.contains(name)
        });
        let is_gone = |name: &&StreamName| {
            !view.topics.contains_key(*name) && !view.metadata.topics.contains_key(*name)
        };
        for name in Vec::from_iter(seen.keys().filter(is_gone).cloned()) {
            self.report_deletion(mirror, view, &name).await?;
        }
        Ok(())
    }

    pub(super) async fn watch(&self, session: &Session<'_>, view: &View, name: &StreamName) -> Result {
        let id = view.metadata.topic(name)?.id;
        let (seen_id, seen_count) = self.seen.borrow().get(name).copied().unwrap_or((id, 0));
        if seen_id != id {
            return self.report_deletion(&session.mirror, view, name).await;
        }
        let partitions = view.metadata.partitions([name])?;
        // The operator must see why it is not copied, and the next refresh tries again.
        let Ok(ends) = offsets::list(session.kafka, &view.metadata, &partitions, Bound::HighWatermark).await
        else {
            return Ok(());
        };
        let start = match view.topics.get(name) {
            Some(copy) => baseline::after_copy(&view.status, name, copy),
            None => view.status.baselines.get(name).cloned().unwrap_or_default(),
        };
        let counts = ends
            .iter()
            .map(|(partition, end)| end.since(baseline::first_uncopied(&start, id, partition.index)));
        let count = counts.fold(0, u64::saturating_add);
        self.seen.borrow_mut().insert(name.clone(), (id, count));
        if count > 0 && seen_count == 0 {
            session.notice(
                "pending",
                format!("topic {name}: Kafka has records that are not being copied; see `duramenctl mirror status`"),
            );
        }
        Ok(())
    }

    pub(super) async fn report_deletion(&self, mirror: &Mirror, view: &View, name: &StreamName) -> Result {
        let count = self.seen.borrow().get(name).map_or(0, |(_, count)| *count);
        let first = view.topics.get(name).and_then(|copy| copy.partitions.get(&0));
        let (id, tail) = first.map(|first| (first.id, first.offsets.end)).unwrap_or_default();
        if count > 0 {
            let detail = format!(
                "Kafka's topic has disappeared with at least {} that had not been copied",
                counted(count, "offset")
            );
            mirror.note(StatusStep::Raise(name.clone(), ChangeKind::Loss, pending_change(detail))).await?;
            // These records have no offsets in the copy, so they are counted after the last loss of its partition 0.
            let start = view.status.losses.get(name).map_or(tail, |loss| loss.end.max(tail));
            mirror
                .note(StatusStep::Lose { stream: name.clone(), id, offsets: start..start.plus(count) })
                .await?;
        }
        self.seen.borrow_mut().remove(name);
        Ok(())
    }
}
