//! A set of nodes for each shard, with the sums by which moves are compared. Shards are numbered from 0 here.

use std::collections::{BTreeMap, BTreeSet};

use duramen_replication::peers::ReplicaId;

use super::Nodes;

/// The closeness of two consecutive shards.
pub(super) const ADJACENT: i64 = 1_000_000;

#[derive(Debug, Default)]
struct Holdings {
    shards: BTreeSet<usize>,
    /// The number of shards that the node shares with each other node.
    partners: BTreeMap<ReplicaId, i64>,
    /// For each shard, the sum of its closeness to the node's shards.
    crowding: Vec<i64>,
}

#[derive(Debug)]
pub(super) struct Layout {
    pub sets: Vec<Nodes>,
    nodes: BTreeMap<ReplicaId, Holdings>,
}

/// A topic's partitions lie in consecutive shards, so a node should not have many close ones.
pub(super) fn closeness(one: usize, other: usize, shards: usize) -> i64 {
    let gap = one.abs_diff(other);
    ADJACENT.checked_div(gap.min(shards - gap) as i64).unwrap_or(0)
}

impl Layout {
    pub(super) fn new(sets: &[Nodes]) -> Self {
        let mut layout = Self { sets: vec![Nodes::new(); sets.len()], nodes: BTreeMap::new() };
        for (shard, nodes) in sets.iter().enumerate() {
            nodes.iter().for_each(|node| layout.add(shard, *node));
        }
        layout
    }

    pub(super) fn add(&mut self, shard: usize, node: ReplicaId) {
        self.update_sums(shard, node, 1).shards.insert(shard);
        assert!(self.sets[shard].insert(node), "a node gets a shard twice");
    }

    pub(super) fn remove(&mut self, shard: usize, node: ReplicaId) {
        assert!(self.sets[shard].remove(&node), "a node loses a shard that it lacks");
        self.update_sums(shard, node, -1).shards.remove(&shard);
    }

    pub(super) fn replace(&mut self, shard: usize, source: ReplicaId, target: ReplicaId) {
        self.remove(shard, source);
        self.add(shard, target);
    }

    fn update_sums(&mut self, shard: usize, node: ReplicaId, sign: i64) -> &mut Holdings {
        for partner in &self.sets[shard] {
            *self.nodes.entry(node).or_default().partners.entry(*partner).or_default() += sign;
            *self.nodes.entry(*partner).or_default().partners.entry(node).or_default() += sign;
        }
        let shards = self.sets.len();
        let holdings = self.nodes.entry(node).or_default();
        holdings.crowding.resize(shards, 0);
        for (other, sum) in holdings.crowding.iter_mut().enumerate() {
            *sum += sign * closeness(shard, other, shards);
        }
        holdings
    }

    pub(super) fn shards_of(&self, node: ReplicaId) -> impl Iterator<Item = usize> {
        self.nodes.get(&node).into_iter().flat_map(|holdings| holdings.shards.iter().copied())
    }

    pub(super) fn count(&self, node: ReplicaId) -> usize {
        self.nodes.get(&node).map_or(0, |holdings| holdings.shards.len())
    }

    pub(super) fn crowding(&self, shard: usize, node: ReplicaId) -> i64 {
        self.nodes.get(&node).map_or(0, |holdings| holdings.crowding[shard])
    }

    fn count_shared(&self, node: ReplicaId, partner: ReplicaId) -> i64 {
        self.nodes.get(&node).and_then(|holdings| holdings.partners.get(&partner)).copied().unwrap_or(0)
    }

    /// How a move changes the number of node pairs that share a shard, and the crowding. Losing such a pair stops a shard.
    pub(super) fn cost(&self, shard: usize, source: Option<ReplicaId>, target: ReplicaId) -> (i64, i64) {
        let mut pairs = 0;
        for &staying in self.sets[shard].iter().filter(|node| Some(**node) != source) {
            pairs += i64::from(self.count_shared(target, staying) == 0);
            pairs -= i64::from(source.is_some_and(|source| self.count_shared(source, staying) == 1));
        }
        (pairs, self.crowding(shard, target) - source.map_or(0, |source| self.crowding(shard, source)))
    }
}
