use std::collections::BTreeMap;

use duramen_archive::Random;
use duramen_replication::peers::ReplicaId;
use duramen_replication::shard::ReplicaSet;
use duramen_types::placement::StoredPlacement;
use duramen_types::{ClusterId, HybridTime, ShardId, Term};

use super::*;
use crate::golden::GOLDEN;

/// Carries the plans out, and checks every change of voters.
struct Model {
    map: PlacementMap,
    seen: Observation,
    /// The number of replicas that were created.
    copies: usize,
}

fn nodes(ids: impl IntoIterator<Item = u64>) -> Nodes {
    ids.into_iter().map(ReplicaId::new).collect()
}

impl Model {
    fn new(factor: u8, shards: u16, zones: &str) -> Self {
        let map = PlacementMap::new(
            ClusterId::from_bytes([7; 16]),
            factor,
            (1..=shards).map(ShardId::new),
            &nodes([0]),
        );
        let first = ReplicaSet { voters: nodes([0]), replicas: nodes([0]), is_changing: false };
        let memberships = map.shards.keys().map(|id| (*id, first.clone())).collect();
        let mut model = Self { map, seen: Observation { memberships, ..Observation::default() }, copies: 0 };
        model.join(zones);
        model.settle();
        model
    }

    /// Adds a node for each letter. A dash stands for no zone.
    fn join(&mut self, zones: &str) {
        for zone in zones.chars() {
            let node = ReplicaId::new(self.seen.nodes.len() as u64);
            self.seen.nodes.insert(node, NodeHealth::Up);
            self.seen.zones.insert(node, zone.to_string().replace('-', ""));
        }
    }

    fn set(&mut self, node: u64, health: NodeHealth) {
        self.seen.nodes.insert(ReplicaId::new(node), health);
    }

    /// Returns whether anything has changed.
    fn step(&mut self) -> bool {
        let before = (self.map.clone(), self.seen.clone());
        let ready = Nodes::from_iter(
            self.seen.nodes.keys().copied().filter(|node| self.seen.health(*node) < NodeHealth::Unreachable),
        );
        for (id, actual) in &mut self.seen.memberships {
            let Some(next) = next_voters(&self.map, &actual.voters, self.map.shards[id].wanted(), &ready)
            else {
                continue;
            };
            assert!(next.len() >= actual.voters.len().min(self.map.factor.into()));
            assert!(
                self.map.largest_zone(&next)
                    <= self.map.largest_zone(&actual.voters).max(self.map.zone_limit.into())
            );
            assert!(next.len() != actual.voters.len() || next.difference(&actual.voters).count() <= 1);
            assert!(!next.is_disjoint(&actual.voters), "no voter could take over the leadership");
            self.copies += next.difference(&actual.voters).count();
            actual.replicas.clone_from(&next);
            actual.voters = next;
        }
        advance(&mut self.map, &self.seen);
        before != (self.map.clone(), self.seen.clone())
    }

    /// Returns the number of copies that it has taken.
    fn settle(&mut self) -> usize {
        assert!((0..500).any(|_| !self.step()), "the planner never ends");
        std::mem::take(&mut self.copies)
    }

    fn counts(&self) -> Vec<usize> {
        self.map.nodes.keys().map(|node| self.map.count_shards_of(*node)).collect()
    }

    fn count_waiting(&self, wait: Wait) -> usize {
        self.map
            .shards
            .values()
            .filter(|shard| shard.next.as_ref().is_some_and(|next| next.wait == Some(wait)))
            .count()
    }
}

#[test]
fn broken_node_loses_its_shards_and_an_ineligible_one_keeps_them() {
    let mut model = Model::new(3, 4, "----");
    model.set(3, NodeHealth::Ineligible);
    model.settle();
    assert_eq!(model.counts(), [3; 4]);
    model.set(3, NodeHealth::Broken);
    model.settle();
    assert_eq!(model.counts(), [4, 4, 4, 0]);
    assert_eq!(meta_voters(&model.map, &model.seen, &nodes([0, 1, 3])), nodes([0, 1, 2]));
}

#[test]
fn growth_takes_the_fewest_moves_and_spreads_each_topic() {
    for zones in ["abc", "---"] {
        let mut model = Model::new(3, 48, zones);
        model.join(zones);
        model.step();
        assert!(model.counts()[3..].iter().all(|count| *count <= 2));
        assert_eq!(model.settle(), 72);
        assert_eq!(model.counts(), [24; 6]);
        let leaders = Vec::from_iter(model.map.shards.values().map(|shard| shard.leader.unwrap()));
        for node in nodes(0..6) {
            let count = |shards: &[ReplicaId]| shards.iter().filter(|leader| **leader == node).count();
            assert_eq!(count(&leaders), 8);
            assert!(leaders.repeat(2).windows(12).all(|topic| count(topic) <= 3), "{leaders:?}");
        }
    }
}

#[test]
fn sole_voter_stays_while_only_its_own_zone_is_ready() {
    let mut model = Model::new(3, 8, "a");
    model.join("abc");
    for (health, expected) in [(NodeHealth::Ineligible, [8, 0, 0, 0]), (NodeHealth::Up, [4, 4, 8, 8])] {
        model.set(2, health);
        model.set(3, health);
        model.settle();
        assert_eq!(model.counts(), expected);
    }
}

#[test]
fn only_a_dead_node_is_replaced_and_only_within_the_zone_limit() {
    let mut model = Model::new(3, 48, "abcabc");
    model.set(0, NodeHealth::Unreachable);
    assert_eq!(model.settle(), 0);
    model.set(0, NodeHealth::Dead);
    assert_eq!(model.settle(), 24);
    assert_eq!(model.counts(), [0, 24, 24, 48, 24, 24]);
    model.set(3, NodeHealth::Dead);
    assert_eq!(model.settle(), 0);
    assert_eq!(model.count_waiting(Wait::NoTarget), 48);
}

#[test]
fn first_node_of_a_new_zone_gets_only_its_share() {
    let mut model = Model::new(3, 49, "ababab");
    model.join("c");
    model.settle();
    assert_eq!((model.map.zone_limit, model.counts()), (2, vec![21; 7]));
    model.join("cc");
    model.settle();
    assert!(model.map.shards.values().all(|shard| model.map.largest_zone(&shard.voters) == 1));
}

#[test]
fn moves_wait_for_a_pause_and_are_cancelled_with_their_target() {
    let mut model = Model::new(3, 8, "---");
    model.join("-");
    model.set(3, NodeHealth::Starting);
    assert_eq!((model.settle(), model.count_waiting(Wait::WarmUp)), (0, 6));
    model.seen.is_paused = true;
    model.set(3, NodeHealth::Up);
    assert_eq!((model.settle(), model.count_waiting(Wait::Paused)), (0, 6));
    model.seen.is_paused = false;
    model.step();
    assert_eq!(model.counts()[3], 2);
    model.set(3, NodeHealth::Unreachable);
    model.settle();
    assert_eq!(model.counts(), [8, 8, 8, 0]);
}

#[test]
fn random_histories_end_balanced() {
    for seed in 0..60 {
        let random = Random::from_seed(seed);
        let zones = if seed % 2 == 0 { "abc" } else { "---" };
        let mut model = Model::new(if seed % 3 == 0 { 5 } else { 3 }, 24, &zones.repeat(2));
        for _ in 0..25 {
            let node = random.u64() % model.map.nodes.len() as u64;
            match random.u64() % 12 {
                0 => model.join(zones),
                1 => model.set(node, NodeHealth::Dead),
                2 => model.set(node, NodeHealth::Unreachable),
                3 => model.map.nodes.get_mut(&ReplicaId::new(node)).unwrap().is_draining = true,
                _ => model.set(node, NodeHealth::Up),
            }
            model.step();
        }
        model.seen.nodes.values_mut().for_each(|health| *health = NodeHealth::Up);
        model.map.nodes.values_mut().for_each(|node| node.is_draining = false);
        model.settle();
        let counts = model.counts();
        assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1, "seed {seed}: {counts:?}");
        assert!(model.map.shards.values().all(|shard| shard.next.is_none()));
    }
}

#[test]
fn shard_0_survives_the_loss_of_any_zone() {
    for (zones, count) in [("abc", 3), ("aabc", 3), ("aaabc", 3), ("aaabbc", 5), ("aaaabbbbcccc", 5)] {
        let model = Model::new(3, 4, zones);
        let voters = meta_voters(&model.map, &model.seen, &nodes([0, 1]));
        assert_eq!((voters.len(), model.map.largest_zone(&voters)), (count, count / 2), "{zones}");
        assert_eq!(meta_voters(&model.map, &model.seen, &voters), voters);
    }
}

#[test]
fn load_swaps_relieve_the_busiest_node_and_stay() {
    let mut model = Model::new(3, 12, "abcabc");
    let rate = |shard: &Assignment| if shard.names(ReplicaId::new(0)) { 100.0 } else { 0.0 };
    let rates = BTreeMap::from_iter(model.map.shards.iter().map(|(id, shard)| (*id, rate(shard))));
    swap_by_load(&mut model.map, &rates);
    model.settle();
    for node in nodes(0..6) {
        assert_eq!(
            model.map.shards.iter().filter(|(id, shard)| shard.names(node) && rates[id] > 0.0).count(),
            3
        );
    }
    swap_by_load(&mut model.map, &rates);
    assert_eq!((model.settle(), model.counts()), (0, vec![6; 6]));
}

#[test]
fn map_round_trips_and_rejects_truncation() {
    let mut map = Model::new(3, 1, "a").map;
    let survivor = Survivor {
        node: ReplicaId::new(2),
        term: Term::new(3),
        complete_through: HybridTime::from_micros(4),
    };
    map.recoveries.insert(ShardId::new(1), Some(survivor));
    map.unrepaired.insert(ShardId::new(2), survivor);
    map.losses.record(ShardId::new(2), survivor.complete_through, survivor.complete_through.next());
    map.lost = nodes([5, 6]);
    map.paused_until = HybridTime::from_micros(8);
    let stored = map.encode();
    GOLDEN.assert_golden("placement-map.bin", &stored.map);
    assert_eq!(PlacementMap::decode(&stored), Ok(map));
    for length in 0..stored.map.len() {
        assert!(
            PlacementMap::decode(&StoredPlacement { version: 1, map: stored.map.slice(..length) }).is_err()
        );
    }
}
