//! Turns the offsets of the source's groups into mirrored cursors.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_types::mirror::{CursorUpdate, PartitionSync, TopicCopy};
use duramen_types::{CursorName, HybridTime, Offset, StreamName};

use crate::kafka::groups::{self, Group, GroupOffsets};
use crate::kafka::offsets::Offsets;
use crate::kafka::{Kafka, Metadata, Partition};
use crate::{Config, Result};

/// How long a cursor stays after the source has lost it, which may have been an accident.
const MISSING_CURSOR_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
/// The most cursors that a partition keeps after the source has lost them. Short-lived groups would otherwise use up the stream's cursors.
const MAX_MISSING_CURSORS: usize = 1000;

type Topics = BTreeMap<StreamName, TopicCopy>;

#[derive(Debug, Default)]
pub(crate) struct SourceGroups {
    pub(crate) offsets: BTreeMap<CursorName, GroupOffsets>,
    /// The groups that are not copied, each as "group NAME" with the reason.
    pub(crate) skipped: BTreeMap<String, String>,
}

impl SourceGroups {
    pub(crate) async fn read(
        kafka: &Kafka,
        config: &Config,
        metadata: &Metadata,
        topics: &Topics,
    ) -> Result<Self> {
        let cursors = || {
            topics.values().flat_map(|copy| copy.partitions.values()).flat_map(|partition| &partition.cursors)
        };
        let names = |is_mirrored| {
            BTreeSet::from_iter(
                cursors()
                    .filter(|(_, cursor)| cursor.is_mirrored == is_mirrored)
                    .map(|(name, _)| name.as_str()),
            )
        };
        let mut found = Self::default();
        let mut listed = groups::list(kafka, metadata).await?;
        let known = Vec::from_iter(listed.iter().map(|group| group.name.as_str()).chain(names(true)));
        for pattern in config.unused_group_patterns(&known) {
            found.skip(
                &pattern,
                "Kafka lists no such group; an item of `groups` has only the wildcards * and ?",
            );
        }
        // A release can't be undone, so a mistake in `groups` must not cause one.
        for name in names(true)
            .into_iter()
            .filter(|name| !config.includes_group(name) && !config.excludes_group(name))
        {
            found.skip(
                name,
                "it has copied offsets, but `groups` doesn't match it; correct that, or use exclude_groups",
            );
        }
        listed.retain(|group| config.includes_group(&group.name));

        // The list silently omits a group whose permission was withdrawn, or whose coordinator is moving.
        let mut unlisted = names(true);
        listed.iter().for_each(|group| _ = unlisted.remove(group.name.as_str()));
        for name in unlisted.into_iter().filter(|name| config.includes_group(name)) {
            match Group::find(kafka, metadata, name).await {
                Err(error) if error.is_denied() => found.skip(name, error),
                group => listed.push(group?),
            }
        }

        for group in listed.extract_if(.., |group| group.is_share_group) {
            found.skip(&group.name, "Duramen has no share groups; use exclude_groups");
        }

        let local = names(false);
        for (Group { name, .. }, offsets) in listed.iter().zip(groups::offsets_of(&listed).await) {
            let mut offsets = match offsets {
                Err(error) if !error.is_transient() => {
                    found.skip(name, error);
                    continue;
                }
                offsets => offsets?,
            };
            offsets.retain(|partition, _| config.includes_topic(partition.topic.as_str()));
            match CursorName::parse(name) {
                _ if offsets.is_empty() => {}
                Ok(_) if local.contains(name.as_str()) => {
                    found.skip(name, "Duramen has a local group or cursor of this name; remove it with `duramenctl group delete` or `cursor delete`, or use exclude_groups")
                }
                Ok(name) => _ = found.offsets.insert(name, offsets),
                Err(error) => found.skip(name, error),
            }
        }
        Ok(found)
    }

    fn skip(&mut self, name: &str, reason: impl ToString) {
        self.skipped.insert(group_label(name), format!("{:.500}", reason.to_string()));
    }
}

pub(crate) fn group_label(group: &str) -> String {
    format!("group {group:.300}")
}

/// A restart begins the retention of missing cursors again.
#[derive(Debug, Default)]
pub(super) struct CursorPlanner {
    missing_since: BTreeMap<(Partition, CursorName), HybridTime>,
}

impl CursorPlanner {
    /// The deletions and the other updates for the partitions that have a watermark. The deletions make room, so store them first.
    pub(super) fn plan(
        &mut self,
        config: &Config,
        groups: &SourceGroups,
        topics: &Topics,
        watermarks: &Offsets,
        now: HybridTime,
    ) -> [Vec<PartitionSync>; 2] {
        let mut by_partition = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (name, offsets) in &groups.offsets {
            for (partition, committed) in offsets {
                by_partition.entry(partition).or_default().insert(name, committed);
            }
        }
        let missing_before = std::mem::take(&mut self.missing_since);
        let mut updates = [Vec::new(), Vec::new()];
        for (partition, end) in watermarks {
            let Some(stored) =
                topics.get(&partition.topic).and_then(|copy| copy.partitions.get(&partition.index))
            else {
                continue;
            };
            let mut source = by_partition.remove(partition).unwrap_or_default();
            // Kafka accepts an offset beyond the end, and its consumer then resets. Lowering it to the end could skip every record.
            source.retain(|_, committed| committed.offset <= *end);
            let mut cursors = BTreeMap::new();
            for (&name, committed) in &source {
                if stored.cursors.get(name).is_none_or(|cursor| cursor.committed != **committed) {
                    cursors.insert(name.clone(), CursorUpdate::Set((*committed).clone()));
                }
            }
            let mut missing = Vec::new();
            for (name, _) in stored
                .cursors
                .iter()
                .filter(|(name, cursor)| cursor.is_mirrored && !source.contains_key(name))
            {
                if config.excludes_group(name.as_str()) {
                    cursors.insert(name.clone(), CursorUpdate::Release);
                } else if !groups.skipped.contains_key(&group_label(name.as_str())) {
                    let key = (partition.clone(), name.clone());
                    let since = missing_before.get(&key).copied().unwrap_or(now);
                    self.missing_since.insert(key, since);
                    missing.push((since, name));
                }
            }
            missing.sort_unstable();
            let expired = missing.partition_point(|(since, _)| now.since(*since) >= MISSING_CURSOR_RETENTION);
            missing.truncate(expired.max(missing.len().saturating_sub(MAX_MISSING_CURSORS)));
            let deletions =
                missing.into_iter().map(|(_, name)| (name.clone(), CursorUpdate::Delete)).collect();
            for (list, cursors) in updates.iter_mut().zip([deletions, cursors]) {
                if !cursors.is_empty() {
                    list.push(PartitionSync {
                        stream: partition.stream(),
                        id: stored.id,
                        trim: Offset::ZERO,
                        cursors,
                    });
                }
            }
        }
        updates
    }
}

#[cfg(test)]
mod tests {
    use duramen_types::kafka::{CommittedOffset, Topic};
    use duramen_types::mirror::{CursorCopy, PartitionCopy};

    use super::*;

    #[test]
    fn missing_cursor_is_deleted_after_a_week_unless_it_is_unreadable() {
        let partition = Partition::new(&"t".parse().unwrap(), 0);
        let committed = CommittedOffset { offset: Offset::ZERO, metadata: String::new() };
        let cursors = [("gone", true), ("denied", true), ("local", false)].map(|(name, is_mirrored)| {
            (name.parse().unwrap(), CursorCopy { committed: committed.clone(), is_mirrored })
        });
        let start = HybridTime::ZERO;
        let stored = PartitionCopy {
            id: Default::default(),
            created: start,
            offsets: Default::default(),
            mark: Default::default(),
            cursors: cursors.into(),
        };
        let topics = [(
            partition.topic.clone(),
            TopicCopy { topic: Topic::new(start, Default::default()), partitions: [(0, stored)].into() },
        )]
        .into();
        let watermarks = [(partition, Offset::ZERO)].into();
        let mut groups = SourceGroups::default();
        groups.skip("denied", "no permission");
        let mut planner = CursorPlanner::default();
        let mut plan = |days: u32| {
            planner
                .plan(
                    &Config::default(),
                    &groups,
                    &topics,
                    &watermarks,
                    start.after(Duration::from_secs(86_400) * days),
                )
                .concat()
        };
        assert_eq!([plan(10), plan(16)], [[], []]);
        assert_eq!(plan(17)[0].cursors, [("gone".parse().unwrap(), CursorUpdate::Delete)].into());
    }
}
