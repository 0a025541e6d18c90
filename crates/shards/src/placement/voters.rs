//! The steps of one move, and the voters of shard 0.

use super::{Nodes, Observation, PlacementMap};

/// The next voters on the way from `current` to `wanted`. `None` until enough of them are `ready`, which means responsive and caught up.
///
/// One step swaps at most one voter. The others are then a majority of both sets, so the shard survives the loss of the new voter.
pub(crate) fn next_voters(
    map: &PlacementMap,
    current: &Nodes,
    wanted: &Nodes,
    ready: &Nodes,
) -> Option<Nodes> {
    let best = |choices: Vec<Nodes>| {
        choices.into_iter().min_by_key(|voters| (map.largest_zone(voters), voters.difference(ready).count()))
    };
    let additions =
        |voters: &Nodes| Vec::from_iter(wanted.difference(voters).map(|node| voters | &[*node].into()));
    let removals =
        |voters: &Nodes| Vec::from_iter(voters.difference(wanted).map(|node| voters - &[*node].into()));
    let mut next = current.clone();
    if current.len() == wanted.len() {
        next = best(additions(current).iter().flat_map(removals).collect())?;
    }
    while next.len() != wanted.len() {
        next = best(if next.len() < wanted.len() { additions(&next) } else { removals(&next) })?;
    }
    let is_safe = (&next - current).is_subset(ready) && 2 * next.intersection(ready).count() > next.len();
    is_safe.then_some(next)
}

/// Five voters for shard 0, or three if the cluster or its zones are too small. They are spread over the zones.
pub(crate) fn meta_voters(map: &PlacementMap, seen: &Observation, current: &Nodes) -> Nodes {
    let mut candidates = seen.receivers(map);
    candidates.extend(current.iter().filter(|node| !seen.health(**node).has_failed() && map.admits(**node)));
    let choose = |count| {
        let mut chosen = Nodes::new();
        for _ in 0..count {
            let others = candidates.difference(&chosen).copied();
            let best =
                others.min_by_key(|node| (map.count_in_zone_of(*node, &chosen), !current.contains(node)))?;
            chosen.insert(best);
        }
        Some(chosen)
    };
    let must_survive_a_zone = 2 * map.zone_limit < map.factor;
    let five = choose(5).filter(|voters| !must_survive_a_zone || map.largest_zone(voters) <= 2);
    // A new cluster accepts changes as soon as it has two nodes.
    let two = || if current.len() <= 2 { choose(2) } else { None };
    five.or_else(|| choose(3)).or_else(two).unwrap_or_else(|| current.clone())
}
