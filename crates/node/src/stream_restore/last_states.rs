//! The partitions of a deleted topic, each just before its own deletion.
//!
//! Partition 0 is deleted first. Each of the others accepts appends, cursor commits and trims until the deletion has reached its shard.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_api::{Result, StreamRef};
use duramen_state::{Change, Event};
use duramen_types::{HybridTime, ShardId, StreamName};

use super::StreamRestores;
use super::plan::Source;
use crate::stream_history::just_before;

#[derive(Debug, Default)]
pub(super) struct LastStates(BTreeMap<ShardId, BTreeMap<StreamName, Source>>);

impl LastStates {
    /// The partition before its first deletion after `as_of`, if it has one. `events` are those of the topic in the partition's shard,
    /// newest first.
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
        let id = shard.id();
        if !self.0.contains_key(&id) {
            let deletions = events.iter().filter(|event| {
                event.change == Change::Deleted && event.time > as_of && event.name.as_partition().is_some()
            });
            // The earliest deletion of a name replaces its later ones.
            let times = BTreeMap::from_iter(deletions.map(|event| (&event.name, just_before(event.time))));
            let streams = Vec::from_iter(times.into_iter().map(|(name, time)| {
                (StreamRef { tenant: partition.tenant.clone(), name: name.clone() }, time)
            }));
            let mut states = restores.reads.as_of.streams_at_log_times(shard, &streams).await?;
            restores.reads.as_of.end_all_transactions(&mut states, as_of).await?;
            let sources = streams.into_iter().zip(states);
            let sources =
                sources.map(|((stream, time), state)| (stream.name, Source { time, state: Arc::new(state) }));
            self.0.insert(id, sources.collect());
        }
        Ok(self.0[&id].get(&partition.name).cloned())
    }
}
