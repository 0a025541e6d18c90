//! Computes the voters that each shard should end with. Moves in flight count as finished.

use std::cmp::Reverse;

use duramen_replication::peers::ReplicaId;

use super::layout::Layout;
use super::{Nodes, Observation, PlacementMap};

struct Target<'a> {
    map: &'a PlacementMap,
    seen: &'a Observation,
    receivers: Nodes,
    before: Vec<Nodes>,
    layout: Layout,
}

/// The voters of each data shard, in order.
pub(super) fn plan(map: &PlacementMap, seen: &Observation) -> Vec<Nodes> {
    let before = Vec::from_iter(map.shards.values().map(|shard| shard.wanted().clone()));
    let mut target =
        Target { map, seen, receivers: seen.receivers(map), layout: Layout::new(&before), before };
    let mut may_balance = Vec::new();
    for (shard, id) in map.shards.keys().enumerate() {
        let can_move = seen.can_move(map, *id);
        if can_move {
            target.repair(shard);
        }
        // A shard that lacks voters must stay free to grow.
        let voters = &target.layout.sets[shard];
        may_balance
            .push(can_move && voters.len() >= map.factor.into() && voters.is_subset(&target.receivers));
    }
    // Each move lowers the sum of the squared counts, so this ends.
    while let Some((shard, source, receiver)) = target.balancing_move(&may_balance) {
        target.layout.replace(shard, source, receiver);
    }
    target.layout.sets
}

/// Whether a voter must be replaced, regardless of the balance.
pub(super) fn must_leave(map: &PlacementMap, seen: &Observation, voters: &Nodes, node: ReplicaId) -> bool {
    seen.health(node).has_failed()
        || !map.admits(node)
        || map.count_in_zone_of(node, voters) > map.zone_limit.into()
}

impl Target<'_> {
    fn repair(&mut self, shard: usize) {
        let factor = usize::from(self.map.factor);
        while self.layout.sets[shard].len() > factor {
            let worst = self.worst_first(shard)[0];
            self.layout.remove(shard, worst);
        }
        // A voter leaves only in exchange for another one. A sole voter can't, because only another voter can take over its leadership.
        for source in self.worst_first(shard) {
            if self.layout.sets[shard].len() > 1
                && must_leave(self.map, self.seen, &self.layout.sets[shard], source)
                && let Some(receiver) = self.best_receiver(shard, Some(source))
            {
                self.layout.replace(shard, source, receiver);
            }
        }
        while self.layout.sets[shard].len() < factor
            && let Some(receiver) = self.best_receiver(shard, None)
        {
            self.layout.add(shard, receiver);
        }
    }

    fn worst_first(&self, shard: usize) -> Vec<ReplicaId> {
        let voters = &self.layout.sets[shard];
        let mut sorted = Vec::from_iter(voters.iter().copied());
        sorted.sort_by_cached_key(|&node| {
            let is_crowded = self.map.count_in_zone_of(node, voters) > self.map.zone_limit.into();
            Reverse((is_crowded, !self.receivers.contains(&node), self.layout.count(node)))
        });
        sorted
    }

    fn fits(&self, shard: usize, source: Option<ReplicaId>, receiver: ReplicaId) -> bool {
        let voters = &self.layout.sets[shard];
        let frees_a_place =
            source.is_some_and(|source| self.map.zone_of(source) == self.map.zone_of(receiver));
        let others = self.map.count_in_zone_of(receiver, voters) - usize::from(frees_a_place);
        !voters.contains(&receiver) && others < self.map.zone_limit.into()
    }

    fn best_receiver(&self, shard: usize, source: Option<ReplicaId>) -> Option<ReplicaId> {
        let fitting = self.receivers.iter().copied().filter(|node| self.fits(shard, source, *node));
        fitting.min_by_key(|node| (self.layout.count(*node), self.layout.cost(shard, source, *node)))
    }

    /// A move from one of the fullest nodes to the emptiest node that can take any.
    fn balancing_move(&self, may_balance: &[bool]) -> Option<(usize, ReplicaId, ReplicaId)> {
        let count = |node: &ReplicaId| self.layout.count(*node);
        let mut nodes = Vec::from_iter(self.receivers.iter().copied());
        nodes.sort_by_key(count);
        nodes.iter().find_map(|receiver| {
            let levels = nodes.chunk_by(|one, other| count(one) == count(other)).rev();
            let mut fuller = levels.take_while(|sources| count(&sources[0]) >= count(receiver) + 2);
            fuller.find_map(|sources| self.cheapest_move(sources, *receiver, may_balance))
        })
    }

    fn cheapest_move(
        &self,
        sources: &[ReplicaId],
        receiver: ReplicaId,
        may_balance: &[bool],
    ) -> Option<(usize, ReplicaId, ReplicaId)> {
        let moves = sources
            .iter()
            .flat_map(|&source| self.layout.shards_of(source).map(move |shard| (shard, source, receiver)));
        let allowed = moves
            .filter(|&(shard, source, _)| may_balance[shard] && self.fits(shard, Some(source), receiver));
        allowed.min_by_key(|&(shard, source, _)| {
            // Redirecting a replica that only this plan has placed costs nothing.
            let before = &self.before[shard];
            let copies = i8::from(before.contains(&source)) - i8::from(before.contains(&receiver));
            (copies, self.layout.cost(shard, Some(source), receiver))
        })
    }
}
