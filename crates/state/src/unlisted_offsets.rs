//! Finds the offsets that a group doesn't know of, because its shard has lost entries that their partitions have kept.

use std::collections::BTreeMap;

use duramen_types::kafka::GroupId;
use duramen_types::{HybridTime, ShardId, StreamName};

use crate::ShardState;

/// The partitions with a cursor of a group's name, by group and by the topic that the group doesn't list. A reset or a deletion of the
/// group would miss those cursors.
///
/// `is_lost` tells whether a group's shard may have lost its entries of a time. A cursor that was committed at any other time belongs to a
/// native consumer of the same name.
pub fn find_unlisted_offsets(
    states: &[&ShardState],
    is_lost: impl Fn(ShardId, HybridTime) -> bool,
) -> BTreeMap<(GroupId, StreamName), Vec<u32>> {
    let mut groups = BTreeMap::new();
    for state in states {
        groups.extend(state.kafka.groups.iter().map(|(id, group)| (id, (state.shard, &group.topics))));
    }
    let mut unlisted = BTreeMap::<_, Vec<_>>::new();
    for (_, stream) in states.iter().flat_map(|state| state.streams()) {
        let (topic, index) = stream.name.as_partition().unwrap_or_else(|| (stream.name.clone(), 0));
        if topic.is_system() {
            continue;
        }
        for (name, cursor) in &stream.cursors {
            let id = GroupId { tenant: stream.tenant.clone(), name: name.clone() };
            if let Some((shard, topics)) = groups.get(&id)
                && !topics.contains(&topic)
                && is_lost(*shard, cursor.committed)
            {
                unlisted.entry((id, topic.clone())).or_default().push(index);
            }
        }
    }
    unlisted.values_mut().for_each(|partitions| partitions.sort_unstable());
    unlisted
}
