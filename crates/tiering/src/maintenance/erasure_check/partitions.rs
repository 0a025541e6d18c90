//! Finds the topics in which a tombstone may have missed a value, because that is in another partition. That happens after a topic has grown,
//! and if producers use different partitioners.
//!
//! The tombstone has usually expired by the time of the check, so the value itself can't be identified.

use std::collections::BTreeMap;

use duramen_archive::{History, ShardView};
use duramen_state::ShardState;
use duramen_types::compaction::KeyPlacement;
use duramen_types::{HybridTime, StreamName, TenantName};

use super::deletions::deletes_keys;
use super::records::Records;
use super::{ErasureCause, ErasureRequest, topic_of};
use crate::maintenance::Result;

/// The topics that delete keys and have several partitions.
#[derive(Default)]
pub(super) struct KeyedTopics(BTreeMap<(TenantName, StreamName), KeyPlacement>);

impl KeyedTopics {
    /// Adds the key placement of one shard's partitions, for the topics that delete keys. `state` is the one at the checked time. It may
    /// precede `retained`, which is at the retention horizon.
    pub(super) async fn add_shard(
        &mut self,
        history: &History,
        rows: &ShardView,
        request: &ErasureRequest,
        state: &ShardState,
        retained: &ShardState,
    ) -> Result<()> {
        let readable = if state.end() < retained.end() { retained } else { state };
        for (id, stream) in state
            .streams()
            .filter(|(id, stream)| !stream.name.is_hidden() && deletes_keys(request, state, *id))
        {
            let count = state.kafka().topics.get(id).map_or(1, |topic| topic.config.partitions);
            let topic = topic_of(stream);
            if count == 1 || request.ignores(stream) || request.ignored_partitioning.contains(&topic) {
                continue;
            }
            let keys = self.0.entry(topic).or_default();
            keys.merge(state.compaction().key_placement(id, stream));
            // The name also finds the copy that a restore has made since.
            let Some((id, later)) = readable.find(&stream.tenant, &stream.name) else { continue };
            keys.merge(readable.compaction().key_placement(id, later));
            let dirty = Records {
                rows: rows.clone(),
                layout: readable.layout(id),
                offsets: readable.compaction().first_needed(id, later)..later.next.min(stream.next),
                until: HybridTime::MAX,
            };
            let index = stream.name.partition_index();
            dirty.for_each(history, |record| keys.add(record, index, count)).await?;
        }
        Ok(())
    }

    pub(super) fn causes(&self) -> impl Iterator<Item = ErasureCause> {
        self.0.iter().filter_map(|((tenant, name), keys)| {
            let topic = format!("{tenant}/{name}");
            match keys.may_have_missed_values() {
                true => Some(ErasureCause::Partitioning { topic }),
                false => keys.lacks_records().then_some(ErasureCause::UnknownPartitioning { topic }),
            }
        })
    }
}
