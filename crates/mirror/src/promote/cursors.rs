//! The group offsets of a forced promotion.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use duramen_client::{ErrorCode, when};
use duramen_types::mirror::{CursorCopy, TopicCopy};
use duramen_types::{HybridTime, StreamName};

use crate::coverage::{Coverage, describe_delay};
use crate::{Mirror, Result, Status};

type Topics = BTreeMap<StreamName, TopicCopy>;

/// The copies with the offsets of their safe time, and with the offsets that they may have missed. It also returns warnings.
pub(super) async fn of_safe_time(
    mirror: &Mirror,
    status: &Status,
    copies: &Topics,
) -> Result<(Topics, Vec<String>)> {
    let mut safe = copies.clone();
    safe.retain(|name, _| !status.stored.promoted.contains(name));
    let mut earlier = BTreeMap::<HybridTime, Option<Topics>>::new();
    let mut warnings = Vec::new();
    for (name, copy) in &mut safe {
        let time = status.stored.cycles.safe_time_of(name, status.time);
        if time < status.time && has_groups(copy) {
            if let Entry::Vacant(entry) = earlier.entry(time) {
                let (topics, warning) = topics_at(mirror, status, time).await?;
                entry.insert(topics);
                warnings.push(warning);
            }
            if let Some(topics) = &earlier[&time] {
                copy.rewind_cursors(topics.get(name));
            }
        }
        for ((index, group), committed) in (Coverage { status, name, copy }).missing_cursors() {
            let cursor = CursorCopy { committed, is_mirrored: true };
            copy.partitions.entry(index).and_modify(|partition| _ = partition.cursors.insert(group, cursor));
        }
        if may_miss_tombstones(mirror, name, copy).await {
            warnings.push(format!(
                "the copy of {name} is compacted beyond a group's offset, so that group may miss deletions of keys"
            ));
        }
    }
    Ok((safe, warnings))
}

fn has_groups(copy: &TopicCopy) -> bool {
    copy.partitions.values().flat_map(|partition| partition.cursors.values()).any(|cursor| cursor.is_mirrored)
}

async fn topics_at(mirror: &Mirror, status: &Status, time: HybridTime) -> Result<(Option<Topics>, String)> {
    match mirror.topics(Some(time)).await {
        Err(error) if error.has_code(ErrorCode::NotCovered) => {
            let warning = format!(
                "the group offsets of {} have left the recovery window, so groups may skip records whose output is in a topic that is behind",
                when::format(time)
            );
            Ok((None, warning))
        }
        topics => Ok((Some(topics?), describe_delay(status, time))),
    }
}

/// A forced promotion must not fail for a warning, so an error counts as yes.
async fn may_miss_tombstones(mirror: &Mirror, name: &StreamName, copy: &TopicCopy) -> bool {
    if !copy.topic.config.is_or_was_compacted() || !has_groups(copy) {
        return false;
    }
    let Ok(passes) = mirror.client.describe_compaction(name, None).await else { return true };
    passes.iter().any(|pass| {
        let cursors =
            copy.partitions.get(&pass.partition).into_iter().flat_map(|stored| stored.cursors.values());
        cursors.filter(|cursor| cursor.is_mirrored).any(|cursor| cursor.committed.offset < pass.end)
    })
}
