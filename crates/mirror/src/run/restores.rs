//! Follows the restores that write into the source, by their progress groups. Such a topic has temporary settings, and may have padding.

use std::collections::BTreeMap;

use duramen_types::StreamName;
use duramen_types::mirror::{Baseline, ChangeKind, StatusStep, TopicCopy};

use super::Session;
use super::discovery::View;
use crate::Result;
use crate::kafka::{Kafka, Metadata, groups};
use crate::restore::{PROGRESS_GROUP_PREFIX, Progress};

/// The last restore into each of the source's present topics.
#[derive(Debug, Clone, Default)]
pub(super) struct Restores(BTreeMap<StreamName, Progress>);

impl Restores {
    /// Reads the progress again, and returns the topics whose restore has ended since the last call. After an error, the last progress stays,
    /// because no failure of the groups may keep records from being copied.
    pub(super) async fn reload(&mut self, kafka: &Kafka, metadata: &Metadata) -> Vec<StreamName> {
        let mut ended = Vec::new();
        if let Ok(mut listed) = groups::list(kafka, metadata).await {
            let topic_of =
                |group: &str| group.strip_prefix(PROGRESS_GROUP_PREFIX)?.parse::<StreamName>().ok();
            listed.retain(|group| topic_of(&group.name).is_some_and(|name| metadata.topic(&name).is_ok()));
            let mut earlier = std::mem::take(&mut self.0);
            for (group, offsets) in listed.iter().zip(groups::offsets_of(&listed).await) {
                let Some(name) = topic_of(&group.name) else { continue };
                let known = earlier.remove(&name);
                let Some(progress) =
                    offsets.map_or_else(|_| known.clone(), |all| Progress::parse(&name, all))
                else {
                    continue;
                };
                if !progress.is_unfinished() && known.as_ref() != Some(&progress) {
                    ended.push(name.clone());
                }
                self.0.insert(name, progress);
            }
        }
        self.0.retain(|name, progress| metadata.topic(name).is_ok_and(|topic| progress.is_for(topic.id)));
        ended.retain(|name| self.0.contains_key(name));
        ended
    }

    pub(super) fn get(&self, topic: &StreamName) -> Option<&Progress> {
        self.0.get(topic)
    }

    pub(super) fn is_unfinished(&self, topic: &StreamName) -> bool {
        self.get(topic).is_some_and(Progress::is_unfinished)
    }
}

/// Stores what a restore means for the topic's copy, before any of its records is copied.
pub(super) async fn prepare_copy(
    session: &Session<'_>,
    view: &View,
    name: &StreamName,
    copy: Option<&TopicCopy>,
    progress: &Progress,
) -> Result<Option<Baseline>> {
    let mirror = &session.mirror;
    if let Some(copy) = copy {
        let stored = view.status.pending.get(&(name.clone(), ChangeKind::Trim));
        if let Some(change) = progress.duplicates_in(copy, stored) {
            mirror.set_pending(&view.status, name, ChangeKind::Trim, Some(change)).await?;
        }
        return Ok(None);
    }
    // The deleted padding is no loss.
    let Some(offsets) = progress.padding() else { return Ok(None) };
    let baseline = Baseline { source: view.metadata.topic(name)?.id.to_string(), offsets };
    mirror.note(StatusStep::SetBaseline(name.clone(), baseline.clone())).await?;
    Ok(Some(baseline))
}
