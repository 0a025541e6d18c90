//! Counts the records of a topic from some log time on that a group has consumed, even if they were trimmed or rolled back since.
//!
//! Each restore or new creation begins a *version* of the topic. A record counts once, in the version to which it was appended, if the
//! group has passed it there or in a later version that kept it.

use std::ops::Range;

use duramen_api::{Result, StreamRef};
use duramen_state::{Origin, ShardState, Swap};
use duramen_streams::read::RestoreTime;
use duramen_streams::topics::lookup::Directory;
use duramen_streams::topics::past::{PastViews, View};
use duramen_types::kafka::GroupId;
use duramen_types::{HybridTime, Offset, RestoreMode, StreamId, StreamName};

use super::positions::{GroupPosition, JUST_BEFORE, Positions, partitions_before};

/// Each view holds the state of every shard.
const MAX_VIEWS: usize = 8;

pub(super) struct Consumption<'a> {
    directory: &'a Directory,
    topic: StreamName,
    /// The last moment of each version, newest first. It is `None` if they are too many, or if a restore's details are forgotten.
    versions: Option<Vec<(View, Vec<Appended>)>>,
}

/// What one partition of a version has got since that time.
struct Appended {
    start: Offset,
    /// For each newer version and this one, the offset up to which it has this one's records.
    shared_ends: Vec<Offset>,
    /// The records that `--keep-new` or `--as` has brought here. Their original times are lost.
    moved: Range<Offset>,
}

impl<'a> Consumption<'a> {
    pub(super) async fn since(
        directory: &'a Directory,
        past: &PastViews,
        present: &View,
        topic: &StreamRef,
        time: HybridTime,
    ) -> Result<Self> {
        let earlier = partitions_before(directory, past, topic, time).await?;
        let mut versions = Vec::new();
        let mut view = present.clone();
        for _ in 0..MAX_VIEWS {
            let previous = view.read_replica(directory.shard(topic), |state| previous_moment(state, topic));
            let partitions = Positions::new(directory, &view).partitions(topic)?;
            versions.push((view, partitions));
            let Some(previous) = previous.filter(|previous| *previous >= time) else {
                let describe =
                    |at: usize| Some((versions[at].0.clone(), appended(&versions[..=at], &earlier)?));
                return Ok(Self {
                    directory,
                    topic: topic.name.clone(),
                    versions: (0..versions.len()).map(describe).collect(),
                });
            };
            view = past.at(previous, async {}).await?;
        }
        Ok(Self { directory, topic: topic.name.clone(), versions: None })
    }

    /// The number of records that the group has consumed, or `None` if that is unknown, which includes a group that has committed nothing.
    pub(super) fn of(&self, group: &GroupId) -> Result<Option<u64>> {
        let mut count = None;
        let mut newer = Vec::new();
        for (view, partitions) in self.versions.iter().flatten() {
            newer.push(Positions::new(self.directory, view).of_group(group, &[self.topic.clone()].into())?);
            for (index, Appended { start, shared_ends, moved }) in partitions.iter().enumerate() {
                let offsets = newer.iter().zip(shared_ends);
                let Some(reached) = offsets
                    .filter_map(|(positions, end)| Some(positions.get(index)?.offset()?.min(*end)))
                    .max()
                else {
                    continue;
                };
                if !moved.is_empty() && reached > moved.start {
                    return Ok(None);
                }
                *count.get_or_insert(0) += reached.since(*start);
            }
        }
        Ok(count)
    }
}

/// The latest time at which the topic may have had an earlier version.
fn previous_moment(state: &ShardState, topic: &StreamRef) -> Option<HybridTime> {
    let created = state.find(&topic.tenant, &topic.name).map(|(_, stream)| stream.created);
    let change = created.or_else(|| Some(state.journal().last_deletion(&topic.tenant, &topic.name)?.time));
    change.map(|time| time.before(JUST_BEFORE)).or(state.journal().evicted())
}

/// Describes the last of `versions`. `earlier` has the partitions at the time from which records count.
fn appended(versions: &[(View, Vec<GroupPosition>)], earlier: &[GroupPosition]) -> Option<Vec<Appended>> {
    let (view, partitions) = versions.last()?;
    let then = |index: usize| earlier.get(index).filter(|then| then.found.id == partitions[index].found.id);
    let may_be_restored = partitions.first().is_some_and(|first| {
        let created = first.created().unwrap_or_default();
        let restored =
            view.read_replica(&first.found.shard, |state| RestoreTime::of(state, first.found.id, created));
        then(0).is_none() && !matches!(restored, RestoreTime::Known(HybridTime::ZERO))
    });
    let describe = |(index, GroupPosition { found, .. }): (usize, &GroupPosition)| {
        // A revert keeps the records' log times, so it doesn't count as a restore above.
        let has_gap =
            || view.read_replica(&found.shard, |state| !state.layout(found.id).reverted().is_empty());
        let moved = match then(index) {
            Some(then) => then.found.tail..then.found.tail,
            None if may_be_restored || has_gap() => {
                view.read_replica(&found.shard, |state| end_of_copy(state, found.id))?
            }
            None => Range::default(),
        };
        let shared = |(view, newer): &(View, Vec<GroupPosition>)| {
            view.read_replica(&found.shard, |state| {
                state.lineage().shared_end(found.id, newer.get(index)?.found.id)
            })
            .unwrap_or_default()
        };
        Some(Appended { start: moved.end, shared_ends: versions.iter().map(shared).collect(), moved })
    };
    partitions.iter().enumerate().map(describe).collect()
}

/// The offsets between the records that a restore has put back into a stream and its first append.
fn end_of_copy(state: &ShardState, stream: StreamId) -> Option<Range<Offset>> {
    match state.lineage().origin(stream) {
        Origin::Restored(Swap { mode: RestoreMode::Copy, first, tail, .. }) => Some(first..tail),
        Origin::Restored(Swap { mode: RestoreMode::Revert, tail, .. }) => Some(tail..tail),
        Origin::Restored(Swap { end, tail, .. }) => Some(end..tail),
        Origin::Created if state.stream(stream).is_some() => Some(Range::default()),
        Origin::Created | Origin::Unknown(_) => None,
    }
}
