//! Applies a topic's pending changes to its copy. It needs neither the source nor a running mirror.

use std::collections::{BTreeMap, BTreeSet};

use duramen_client::{ReadFrom, ReadOptions};
use duramen_types::mirror::{
    Baseline, ChangeKind, PartitionSync, PendingChange, StatusStep, Step, TopicCopy, TopicStep,
};
use duramen_types::{HybridTime, StreamName};

use crate::config::is_purged_by_streams;
use crate::{Error, Mirror, Result, TopicPattern, baseline};

/// The changes that were pending when it was planned. Later ones stay pending, or are raised again.
#[derive(Debug)]
pub struct Acceptance {
    pub topic: StreamName,
    pub changes: BTreeMap<ChangeKind, PendingChange>,
    /// A time at which the copy is still unchanged.
    pub undo_as_of: HybridTime,
    /// An interrupted acceptance may have deleted it already.
    copy: Option<TopicCopy>,
    baseline: Baseline,
    has_topic_sync_points: bool,
}

impl Acceptance {
    /// Plans the acceptance of a topic's pending changes. With `only`, the other kinds of changes stay pending.
    pub async fn plan(mirror: &Mirror, topic: &StreamName, only: Option<ChangeKind>) -> Result<Self> {
        // The copy is read first, so that it can't be the successor of the one that the changes concern.
        let copy = mirror
            .client
            .topic_copy(topic, None)
            .await?
            .filter(|copy| copy.topic.config.mirror() == Some(mirror.name.as_str()));
        let status = mirror.status(None).await?;
        // All changes of a copy end with its deletion.
        let only = only.filter(|only| Some(*only) != status.stored.freeze_of(topic));
        let selected =
            status.stored.pending_of(topic).filter(|(kind, _)| only.is_none_or(|only| only == *kind));
        let changes = BTreeMap::from_iter(selected.map(|(kind, change)| (kind, change.clone())));
        if changes.is_empty() {
            let kind = only.map(|kind| format!(" of the kind {kind}")).unwrap_or_default();
            return Err(Error::rejected(
                format!("mirror {} has no pending change{kind} for topic {topic}", mirror.name),
                "see `duramenctl mirror status`",
            ));
        }
        let baseline =
            copy.as_ref().map(|copy| baseline::after_copy(&status.stored, topic, copy)).unwrap_or_default();
        Ok(Self {
            topic: topic.clone(),
            changes,
            undo_as_of: status.time,
            copy,
            baseline,
            has_topic_sync_points: status.has_topic_sync_points,
        })
    }

    /// The named topics, and those with such a pending change that a wildcard matches.
    #[doc(hidden)]
    pub async fn select(
        mirror: &Mirror,
        patterns: &[TopicPattern],
        only: Option<ChangeKind>,
    ) -> Result<BTreeSet<StreamName>> {
        let pending = mirror.status(None).await?.stored.pending.into_keys();
        let pending = Vec::from_iter(pending.filter(|(_, kind)| only.is_none_or(|only| only == *kind)));
        let mut topics = BTreeSet::new();
        for pattern in patterns {
            let names = pending.iter().map(|(name, _)| name).filter(|name| pattern.matches(name));
            let mut names = names.chain(pattern.name()).peekable();
            if names.peek().is_none() {
                return Err(Error::rejected(
                    format!("mirror {} has no such pending change for a topic {pattern}", mirror.name),
                    "see `duramenctl mirror status`",
                ));
            }
            topics.extend(names.cloned());
        }
        Ok(topics)
    }

    /// Whether it deletes a record that a group has not read. The inputs of Kafka Streams have already passed such a record.
    pub(crate) async fn deletes_unread_records(&self, mirror: &Mirror) -> Result<bool> {
        if !self.deletes_copy() {
            return Ok(false);
        }
        let Some(copy) = &self.copy else { return Ok(false) };
        for (index, partition) in &copy.partitions {
            let cursors = partition.cursors.values().filter(|cursor| cursor.is_mirrored);
            let first_unread = match cursors.map(|cursor| cursor.committed.offset).min() {
                Some(offset) => offset.max(partition.offsets.start),
                None if is_purged_by_streams(self.topic.as_str()) => partition.offsets.start,
                None => continue,
            };
            // The remaining offsets may all be transaction markers.
            let options = ReadOptions { from: ReadFrom::Offset(first_unread), ..ReadOptions::default() };
            if first_unread < partition.offsets.end
                && mirror.client.reader(&self.topic.partition(*index), options).next().await?.is_some()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub fn deletes_copy(&self) -> bool {
        self.changes.keys().any(|kind| kind.freezes())
    }

    /// The number of offsets that it removes from the copy at once.
    pub fn removed_offsets(&self) -> u64 {
        let trims = self.changes.get(&ChangeKind::Trim).map(|change| &change.offsets);
        let partitions = self.copy.iter().flat_map(|copy| &copy.partitions);
        let removed = partitions.filter_map(|(index, partition)| {
            let end = if self.deletes_copy() { partition.offsets.end } else { *trims?.get(index)? };
            Some(end.since(partition.offsets.start))
        });
        removed.sum()
    }

    pub async fn apply(&self, mirror: &Mirror) -> Result {
        mirror.client.note_seen(self.undo_as_of);
        if let Some(copy) = &self.copy {
            self.change_copy(mirror, copy).await?;
        }
        // The freeze is cleared last, so that no change of the old copy is pending for the new one.
        for (kind, change) in self.changes.iter().rev() {
            // Nothing would raise a further loss again that has happened since the plan.
            if *kind == ChangeKind::Loss {
                let pending = mirror.status(None).await?.stored.pending;
                if pending.get(&(self.topic.clone(), *kind)) != Some(change) {
                    continue;
                }
            }
            mirror.note(StatusStep::Clear(self.topic.clone(), *kind)).await?;
        }
        Ok(())
    }

    async fn change_copy(&self, mirror: &Mirror, copy: &TopicCopy) -> Result {
        let id = copy.partitions.get(&0).map(|first| first.id).unwrap_or_default();
        if self.deletes_copy() {
            if !self.has_topic_sync_points {
                mirror.note(StatusStep::Reset).await?;
            }
            mirror.note(StatusStep::SetBaseline(self.topic.clone(), self.baseline.clone())).await?;
            return mirror.change(Step::Topic(self.topic.clone(), TopicStep::Delete(id))).await.map(drop);
        }
        if let Some(change) = self.changes.get(&ChangeKind::Settings) {
            let mut topic = copy.topic.config.clone();
            topic.settings.extend(change.settings.clone());
            let step = TopicStep::Define { existing: Some(id), config: Default::default(), topic };
            mirror.change(Step::Topic(self.topic.clone(), step)).await?;
        }
        if let Some(change) = self.changes.get(&ChangeKind::Trim) {
            let trims = copy.partitions.iter().filter_map(|(index, partition)| {
                let trim = partition.offsets.end.min(*change.offsets.get(index)?);
                Some(PartitionSync {
                    stream: self.topic.partition(*index),
                    id: partition.id,
                    trim,
                    cursors: BTreeMap::new(),
                })
            });
            mirror.change(Step::Sync(trims.collect())).await?;
        }
        Ok(())
    }
}
