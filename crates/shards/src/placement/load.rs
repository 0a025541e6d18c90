//! Swaps the voters of busy and idle shards. Each node keeps its number of shards, so the planner never undoes a swap.

use std::collections::BTreeMap;

use duramen_replication::peers::ReplicaId;
use duramen_types::ShardId;

use super::{Move, PlacementMap};

const MAX_SWAPS: usize = 16;
/// A swap must relieve the busiest node by this fraction of its load.
const MIN_RELIEF: f64 = 0.02;

/// Starts the moves that relieve the busiest nodes. `rates` has the bytes per second of every shard, and no move may be planned.
pub(crate) fn swap_by_load(map: &mut PlacementMap, rates: &BTreeMap<ShardId, f64>) {
    for _ in 0..MAX_SWAPS {
        let Some([busy, idle]) = best_swap(map, rates) else { return };
        let swapped = [(busy, map.shards[&idle].clone()), (idle, map.shards[&busy].clone())];
        for (id, other) in swapped {
            let shard = map.shards.get_mut(&id).expect("the id is from this map");
            shard.next = Some(Move { to: other.voters, wait: None });
            shard.leader = other.leader;
        }
    }
}

fn best_swap(map: &PlacementMap, rates: &BTreeMap<ShardId, f64>) -> Option<[ShardId; 2]> {
    let mut loads = BTreeMap::<ReplicaId, f64>::new();
    for (id, shard) in &map.shards {
        shard.wanted().iter().for_each(|node| *loads.entry(*node).or_default() += rates[id]);
    }
    let (busiest, highest) = loads.iter().max_by(|one, other| one.1.total_cmp(other.1))?;
    let unmoved = map.shards.iter().filter(|(_, shard)| shard.next.is_none());
    let (own, others): (Vec<_>, Vec<_>) = unmoved.partition(|(_, shard)| shard.voters.contains(busiest));
    let mut lowest_peak = highest * (1.0 - MIN_RELIEF);
    let mut best = None;
    for (&busy, source) in own {
        for &(&idle, target) in &others {
            let shifted = rates[&busy] - rates[&idle];
            let raised = target.voters.difference(&source.voters).map(|node| loads[node] + shifted);
            let peak = raised.fold(highest - shifted, f64::max);
            if peak < lowest_peak {
                lowest_peak = peak;
                best = Some([busy, idle]);
            }
        }
    }
    best
}
