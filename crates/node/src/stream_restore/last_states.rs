//! The partitions of a deleted topic, each just before its own deletion.
//!
//! Partition 0 is deleted first. Each of the others accepts appends and cursor commits until the deletion has reached its shard.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use duramen_api::{Result, StreamRef};
use duramen_state::{Change, Event};
use duramen_types::{HybridTime, ShardId, StreamName};

use super::StreamRestores;
use super::plan::Source;
use crate::shard_map::ShardRef;
use crate::stream_history::just_before;

#[derive(Debug, Default)]
pub(super) struct LastStates(BTreeMap<ShardId, BTreeMap<StreamName, Source>>);

impl LastStates {
    /// The partition before its first deletion after `as_of`. `events` are those of the topic in the partition's shard, newest first.
    ///
    /// `None` if a restore comes first. A cluster restore has then lost the partition's deletion, and any later one is unrelated.
    ///
    /// Transactions that were undecided at `as_of` count as aborted. The swap of an undelete adds those that have committed since.
    pub(super) async fn get(
        &mut self,
        restores: &StreamRestores,
        partition: &StreamRef,
        events: &[Event],
        as_of: HybridTime,
    ) -> Result<Option<Source>> {
        let shard = restores.local.shards.route_stream(partition);
        let loaded = match self.0.entry(shard.id()) {
            Entry::Occupied(loaded) => loaded.into_mut(),
            Entry::Vacant(missing) => missing.insert(load(restores, shard, events, as_of).await?),
        };
        Ok(loaded.get(&partition.name).cloned())
    }
}

async fn load(
    restores: &StreamRestores,
    shard: ShardRef,
    events: &[Event],
    as_of: HybridTime,
) -> Result<BTreeMap<StreamName, Source>> {
    let stream = |event: &Event| StreamRef { tenant: event.tenant.clone(), name: event.name.clone() };
    let streams =
        Vec::from_iter(first_deletions(events, as_of).map(|event| (stream(event), just_before(event.time))));
    let mut states = restores.reads.as_of.streams_at_log_times(shard, &streams).await?;
    restores.reads.as_of.end_all_transactions(&mut states, as_of).await?;
    let sources = streams.into_iter().zip(states);
    Ok(sources
        .map(|((stream, time), state)| (stream.name, Source { time, state: Arc::new(state) }))
        .collect())
}

/// The deletions that end the further partitions of the time `as_of`.
fn first_deletions(events: &[Event], as_of: HybridTime) -> impl Iterator<Item = &Event> {
    let mut ends = BTreeMap::new();
    for event in events.iter().rev().filter(|event| event.time > as_of && event.name.as_partition().is_some())
    {
        if matches!(event.change, Change::Deleted | Change::Restored(_)) {
            ends.entry(&event.name).or_insert(event);
        }
    }
    ends.into_values().filter(|event| event.change == Change::Deleted)
}
