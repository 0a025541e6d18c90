//! The partitions of a deleted topic, each just before its own deletion.
//!
//! Partition 0 is deleted first. Each of the others accepts appends and cursor commits until the deletion has reached its shard.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use duramen_api::{Result, StreamRef};
use duramen_shards::cluster::select_topic;
use duramen_shards::shard_map::ShardRef;
use duramen_state::{Change, Event};
use duramen_types::{HybridTime, ShardId, StreamName};

use super::plan::Source;
use super::sources::Sources;
use crate::stream_history::just_before;

/// The topic whose partitions are loaded.
#[derive(Debug)]
pub(super) struct DeletedTopic<'a> {
    pub(super) name: &'a StreamRef,
    pub(super) partitions: u32,
    /// Just before the deletion of partition 0.
    pub(super) as_of: HybridTime,
}

#[derive(Debug, Default)]
pub(super) struct LastStates(BTreeMap<ShardId, Loaded>);

#[derive(Debug)]
struct Loaded {
    partitions: BTreeMap<StreamName, Source>,
    /// Some of them were not deleted yet.
    has_leftovers: bool,
}

impl LastStates {
    /// The partition before its first deletion after the topic's, or its present if it has had none. `events` are those of the topic in
    /// the partition's shard.
    ///
    /// `None` if a restore comes first. A cluster restore has then lost the partition's deletion, and any later one is unrelated.
    ///
    /// Transactions that were undecided at the topic's deletion count as aborted. The swap of an undelete adds those that have committed.
    pub(super) async fn get(
        &mut self,
        sources: &Sources,
        topic: DeletedTopic<'_>,
        partition: &StreamRef,
        events: &[Event],
    ) -> Result<Option<Source>> {
        let shard = sources.directory.local.shards.route_stream(partition);
        let loaded = match self.0.entry(shard.id()) {
            Entry::Occupied(loaded) => loaded.into_mut(),
            Entry::Vacant(missing) => missing.insert(load(sources, &topic, shard, events).await?),
        };
        Ok(loaded.partitions.get(&partition.name).cloned())
    }

    /// Discards the states that may have changed since they were loaded.
    pub(super) fn forget_leftovers(&mut self) {
        self.0.retain(|_, loaded| !loaded.has_leftovers);
    }
}

async fn load(
    sources: &Sources,
    topic: &DeletedTopic<'_>,
    shard: ShardRef,
    events: &[Event],
) -> Result<Loaded> {
    let selection = select_topic(topic.name);
    let present = sources.states().known(shard.clone(), selection.clone()).await?.get().excerpt(&selection);
    // A partition may have been deleted since `events` were read.
    let ends = first_ends(events.iter().chain(present.journal().events()), topic.as_of);
    let mut streams = Vec::new();
    for name in (1..topic.partitions).map(|index| topic.name.name.partition(index)) {
        let time = match ends.get(&name) {
            Some(end) => (end.change == Change::Deleted).then(|| just_before(end.time)),
            None => present.stream_id(&topic.name.tenant, &name).map(|_| present.time().max(topic.as_of)),
        };
        streams.extend(time.map(|time| (StreamRef { tenant: topic.name.tenant.clone(), name }, time)));
    }
    let mut states = sources.reads.as_of.streams_at_log_times(shard, &streams).await?;
    sources.reads.as_of.end_all_transactions(&mut states, topic.as_of).await?;
    let has_leftovers = streams.iter().any(|(stream, _)| !ends.contains_key(&stream.name));
    let sources = streams.into_iter().zip(states);
    let sources =
        sources.map(|((stream, time), state)| (stream.name, Source { time, state: Arc::new(state) }));
    Ok(Loaded { partitions: sources.collect(), has_leftovers })
}

/// Each name's first deletion or restore after `time`.
fn first_ends<'a>(
    events: impl Iterator<Item = &'a Event>,
    time: HybridTime,
) -> BTreeMap<&'a StreamName, &'a Event> {
    let mut ends = BTreeMap::<_, &Event>::new();
    for event in events.filter(|event| event.time > time) {
        if matches!(event.change, Change::Deleted | Change::Restored(_)) {
            let first = ends.entry(&event.name).or_insert(event);
            *first = std::cmp::min_by_key(*first, event, |event| event.time);
        }
    }
    ends
}
