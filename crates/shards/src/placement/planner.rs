//! Derives the next placement map from the current one, and from what a node sees of the cluster.

use std::collections::BTreeMap;

use duramen_replication::peers::ReplicaId;
use duramen_replication::shard::ReplicaSet;
use duramen_types::ShardId;

use super::leaders::Leaders;
use super::target::{must_leave, plan};
use super::{Move, Nodes, PlacementMap, Wait, Zones};

/// The number of shards that one node receives at once.
const MOVES_PER_NODE: usize = 2;
/// The number of shards with too few voters that one node receives at once, and the total for shards that only lose voters. More elections
/// at once would time out.
const RESIZES_AT_ONCE: usize = 16;

/// A node's health, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NodeHealth {
    Up,
    /// The node has started only recently, and may be in a crash loop.
    Starting,
    /// The node votes, but should get no further shard or leadership.
    Ineligible,
    /// The node responds, but has been unable to store entries for `cluster.replace_after`.
    Broken,
    Unreachable,
    /// The node has been unreachable for that long, or will never return.
    Dead,
}

impl NodeHealth {
    /// Whether the node's shards must move.
    pub(crate) const fn has_failed(self) -> bool {
        matches!(self, Self::Broken | Self::Dead)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Observation {
    /// The cluster's members.
    pub nodes: BTreeMap<ReplicaId, NodeHealth>,
    /// The zones of those that have reported their status.
    pub zones: BTreeMap<ReplicaId, String>,
    /// What the leaders of the data shards report.
    pub memberships: BTreeMap<ShardId, ReplicaSet>,
    pub is_paused: bool,
}

/// Moves start in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Purpose {
    Growth,
    Repair,
    /// A drain, the zone limit or a lower factor requires it.
    Eviction,
    Balance,
}

impl Observation {
    pub(crate) fn health(&self, node: ReplicaId) -> NodeHealth {
        self.nodes.get(&node).copied().unwrap_or(NodeHealth::Dead)
    }

    /// The nodes that may get shards.
    pub(crate) fn receivers(&self, map: &PlacementMap) -> Nodes {
        self.nodes
            .keys()
            .copied()
            .filter(|node| self.health(*node) <= NodeHealth::Starting && map.admits(*node))
            .collect()
    }

    pub(super) fn can_move(&self, map: &PlacementMap, shard: ShardId) -> bool {
        !map.recoveries.contains_key(&shard)
            && map.shards[&shard].has_majority(|node| self.health(*node) < NodeHealth::Unreachable)
    }

    pub(crate) fn update_nodes(&self, map: &mut PlacementMap) {
        map.nodes.retain(|node, _| self.nodes.contains_key(node));
        for (id, health) in &self.nodes {
            let node = map.nodes.entry(*id).or_default();
            node.is_healthy = *health <= NodeHealth::Starting;
            if let Some(zone) = self.zones.get(id) {
                node.zone.clone_from(zone);
            }
        }
    }
}

/// Takes the next planning step: updates the nodes, ends and starts moves, and chooses leaders. The map doesn't change if the cluster is as
/// it should be.
pub(crate) fn advance(map: &mut PlacementMap, seen: &Observation) {
    seen.update_nodes(map);
    tighten_zone_limit(map, seen);
    end_moves(map, seen);
    let target = plan(map, seen);
    start_moves(map, seen, target);
    choose_leaders(map, seen);
}

fn tighten_zone_limit(map: &mut PlacementMap, seen: &Observation) {
    let staying =
        map.nodes.keys().copied().filter(|node| !seen.health(*node).has_failed() && map.admits(*node));
    let staying = Nodes::from_iter(staying);
    // An operator may have relaxed the limit for a dead zone. A node that has restarted doesn't know yet that it is dead.
    if staying.iter().any(|node| seen.health(*node) == NodeHealth::Unreachable) {
        return;
    }
    let mut zones = Zones::of(map, staying.into_iter());
    if map.shards.values().any(|shard| shard.voters.len() >= map.factor.into()) {
        zones = zones.established();
    }
    map.zone_limit = map.zone_limit.min(zones.strictest_limit(map.factor));
}

/// Clears the finished moves, and cancels those whose target can't take the shard. Waiting moves are planned again.
fn end_moves(map: &mut PlacementMap, seen: &Observation) {
    let receivers = seen.receivers(map);
    for (id, shard) in &mut map.shards {
        shard.next.take_if(|next| next.wait.is_some());
        let Some(actual) = seen.memberships.get(id) else { continue };
        if actual.is_changing || map.recoveries.contains_key(id) {
            continue;
        }
        if !(shard.wanted() - &actual.voters).is_subset(&receivers) {
            shard.next = Some(Move { to: actual.voters.clone(), wait: None });
        } else if actual.replicas == actual.voters
            && let Some(finished) = shard.next.take_if(|next| next.to == actual.voters)
        {
            shard.voters = finished.to;
        }
    }
}

fn purpose(map: &PlacementMap, seen: &Observation, voters: &Nodes) -> Purpose {
    if voters.len() < map.factor.into() {
        Purpose::Growth
    } else if voters.iter().any(|node| seen.health(*node).has_failed()) {
        Purpose::Repair
    } else if voters.len() > map.factor.into()
        || voters.iter().any(|node| must_leave(map, seen, voters, *node))
    {
        Purpose::Eviction
    } else {
        Purpose::Balance
    }
}

fn start_moves(map: &mut PlacementMap, seen: &Observation, target: Vec<Nodes>) {
    let mut slots = Slots::default();
    let mut due = Vec::new();
    for ((id, shard), to) in map.shards.iter().zip(target) {
        let purpose = purpose(map, seen, &shard.voters);
        if let Some(moving_to) = shard.moving_to() {
            slots.take(&(moving_to - &shard.voters), usize::MAX);
        } else if to != shard.voters || purpose != Purpose::Balance {
            due.push((purpose, *id, to));
        }
    }
    due.sort();
    // Nodes are usually added together, and one plan for all of them needs the fewest moves.
    let is_warming_up = seen.nodes.values().any(|health| *health == NodeHealth::Starting);
    for (purpose, id, to) in due {
        let can_move = seen.can_move(map, id);
        let shard = map.shards.get_mut(&id).expect("the id is from this map");
        let incoming = &to - &shard.voters;
        let limit =
            if purpose == Purpose::Growth || incoming.is_empty() { RESIZES_AT_ONCE } else { MOVES_PER_NODE };
        let wait = match purpose {
            _ if !can_move => Some(Wait::NoMajority),
            _ if to == shard.voters => Some(Wait::NoTarget),
            Purpose::Repair | Purpose::Eviction | Purpose::Balance if seen.is_paused => Some(Wait::Paused),
            Purpose::Balance if is_warming_up => Some(Wait::WarmUp),
            _ if slots.take(&incoming, limit) => None,
            _ => Some(Wait::Queued),
        };
        shard.next = Some(Move { to, wait });
    }
}

/// The number of moves in flight to each node. `None` counts those that add no voter.
#[derive(Default)]
struct Slots(BTreeMap<Option<ReplicaId>, usize>);

impl Slots {
    fn take(&mut self, incoming: &Nodes, limit: usize) -> bool {
        let keys = || incoming.iter().copied().map(Some).chain(incoming.is_empty().then_some(None));
        let is_free = keys().all(|key| self.0.get(&key).is_none_or(|used| *used < limit));
        if is_free {
            keys().for_each(|key| *self.0.entry(key).or_default() += 1);
        }
        is_free
    }
}

fn choose_leaders(map: &mut PlacementMap, seen: &Observation) {
    let receivers = seen.receivers(map);
    let candidates = map.shards.values().map(|shard| match &shard.next {
        Some(Move { to, wait: None | Some(Wait::Queued) }) => to & &receivers,
        _ => &shard.voters & &receivers,
    });
    let mut leaders = Leaders::balanced(candidates.collect(), map.shards.values().map(|shard| shard.leader));
    // During an outage or a move, the spacing would soon be outdated.
    if map.shards.values().all(|shard| shard.moving_to().is_none() && shard.voters.is_subset(&receivers)) {
        leaders.space_out();
    }
    for (position, shard) in map.shards.values_mut().enumerate() {
        shard.leader = leaders.of(position);
    }
}
