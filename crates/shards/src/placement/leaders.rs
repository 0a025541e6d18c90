//! Chooses the preferred leaders: equally many on each node, and far apart, so that each topic's leaders are spread too.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use duramen_replication::peers::ReplicaId;

use super::Nodes;
use super::layout::{ADJACENT, Layout, closeness};

/// A swap costs two elections, so it must lower the crowding by this much.
const MIN_GAIN: i64 = ADJACENT / 10;

pub(super) struct Leaders {
    /// The nodes that could lead each shard.
    candidates: Vec<Nodes>,
    /// Each set has at most one node.
    layout: Layout,
}

impl Leaders {
    /// Keeps as many of the `current` leaders as an even distribution allows.
    pub(super) fn balanced(candidates: Vec<Nodes>, current: impl Iterator<Item = Option<ReplicaId>>) -> Self {
        let kept = current.zip(&candidates).map(|(leader, able)| &Nodes::from_iter(leader) & able);
        let mut layout = Layout::new(&Vec::from_iter(kept));
        for (shard, able) in candidates.iter().enumerate() {
            let best = able.iter().min_by_key(|node| (layout.count(**node), layout.crowding(shard, **node)));
            if let Some(best) = best
                && layout.sets[shard].is_empty()
            {
                layout.add(shard, *best);
            }
        }
        let mut nodes = Vec::from_iter(Nodes::from_iter(candidates.iter().flatten().copied()));
        let mut leaders = Self { candidates, layout };
        loop {
            nodes.sort_by_key(|node| Reverse(leaders.layout.count(*node)));
            if !nodes.iter().any(|node| leaders.shed(*node)) {
                return leaders;
            }
        }
    }

    pub(super) fn of(&self, shard: usize) -> Option<ReplicaId> {
        self.layout.sets[shard].first().copied()
    }

    /// Passes one leadership along the shortest chain of shards to a node that has at least two fewer. Returns whether there is one.
    fn shed(&mut self, start: ReplicaId) -> bool {
        let mut reached_by = BTreeMap::new();
        let mut queue = VecDeque::from([start]);
        while let Some(node) = queue.pop_front() {
            for (shard, mut next) in self.hand_overs(node) {
                if next == start || reached_by.contains_key(&next) {
                    continue;
                }
                reached_by.insert(next, (shard, node));
                queue.push_back(next);
                if self.layout.count(next) + 2 <= self.layout.count(start) {
                    while let Some(&(shard, previous)) = reached_by.get(&next) {
                        self.layout.replace(shard, previous, next);
                        next = previous;
                    }
                    return true;
                }
            }
        }
        false
    }

    /// The node's shards, each with a candidate. The best choice is first.
    fn hand_overs(&self, node: ReplicaId) -> Vec<(usize, ReplicaId)> {
        let of_shard = |shard: usize| self.candidates[shard].iter().map(move |next| (shard, *next));
        let mut choices = Vec::from_iter(self.layout.shards_of(node).flat_map(of_shard));
        choices.sort_by_cached_key(|&(shard, next)| {
            (self.layout.count(next), self.layout.cost(shard, Some(node), next))
        });
        choices
    }

    /// Swaps pairs of leaders while that moves each node's shards further apart.
    pub(super) fn space_out(&mut self) {
        while (0..self.candidates.len()).filter(|shard| self.swap(*shard)).count() > 0 {}
    }

    fn swap(&mut self, shard: usize) -> bool {
        let Some(leader) = self.of(shard) else { return false };
        let relief = |shard, from, to| self.layout.crowding(shard, from) - self.layout.crowding(shard, to);
        let mut best = None;
        for &partner in self.candidates[shard].iter().filter(|node| **node != leader) {
            for other in
                self.layout.shards_of(partner).filter(|other| self.candidates[*other].contains(&leader))
            {
                let mutual = 2 * closeness(shard, other, self.candidates.len());
                let gain = relief(shard, leader, partner) + relief(other, partner, leader) + mutual;
                best = best.max(Some((gain, other, partner)));
            }
        }
        let Some((MIN_GAIN.., other, partner)) = best else { return false };
        self.layout.replace(shard, leader, partner);
        self.layout.replace(other, partner, leader);
        true
    }
}
