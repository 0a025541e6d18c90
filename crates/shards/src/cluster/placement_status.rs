//! Describes the placement map for operators.

use std::collections::BTreeMap;

use duramen_api::placement::{NodeShards, PlacementStatus, ShardMove};
use duramen_api::status::{ClusterStatus, Finding};
use duramen_types::{HybridTime, counted};

use crate::placement::{Nodes, PlacementMap, Wait, Zones};
use crate::router::Router;

pub(super) fn numbers(nodes: &Nodes) -> Vec<u64> {
    nodes.iter().map(|node| node.number()).collect()
}

/// The state of a waiting move, and its explanation.
const fn explain(wait: Wait) -> (&'static str, &'static str) {
    match wait {
        Wait::Queued => ("queued", "earlier moves must finish first"),
        Wait::WarmUp => ("warming_up", "a node has only just started"),
        Wait::Paused => ("paused", "moves are paused; `duramenctl cluster resume-moves` ends that"),
        Wait::NoTarget => (
            "no_target",
            "there are too few healthy nodes for the replication factor and the zone limit; start or add one",
        ),
        Wait::NoMajority => (
            "no_majority",
            "most voters are unreachable; start them, or see `duramenctl cluster recover --help`",
        ),
    }
}

pub(super) fn describe(map: &PlacementMap, router: &Router, now: HybridTime) -> PlacementStatus {
    let mut status = PlacementStatus::default();
    status.replicas = map.factor;
    status.zone_limit = (map.zone_limit < map.factor).then_some(map.zone_limit);
    status.paused_until = (now < map.paused_until).then(|| map.paused_until.as_micros());
    status.streams = map.shards.keys().map(|id| Some(router.report_of(*id)?.streams)).sum();
    for (id, node) in &map.nodes {
        let mut described = NodeShards::default();
        described.node = id.number();
        described.shards =
            map.shards.iter().filter(|(_, shard)| shard.names(*id)).map(|(shard, _)| shard.get()).collect();
        described.draining = node.is_draining;
        status.nodes.push(described);
    }
    for (id, shard) in &map.shards {
        let Some(next) = &shard.next else { continue };
        let report = router.report_of(*id);
        let is_stuck = report.is_none() && !shard.has_majority(|node| router.is_reachable(*node));
        let wait = next.wait.or(is_stuck.then_some(Wait::NoMajority));
        let mut described = ShardMove::default();
        described.shard = id.get();
        described.from = numbers(&shard.voters);
        described.to = numbers(&next.to);
        (described.state, described.reason) =
            match (wait.map(explain), report.and_then(|report| report.move_error)) {
                (Some((state, reason)), _) => (state, Some(reason.to_owned())),
                (None, Some(error)) => ("failing", Some(error)),
                (None, None) => ("running", None),
            };
        status.moves.push(described);
    }
    status
}

/// Whether the planner has yet to notice a new or removed node, or a shard without a move has other voters than the map says.
pub(super) fn is_outdated(map: &PlacementMap, status: &ClusterStatus) -> bool {
    let is_planned = |number| map.nodes.iter().any(|(id, node)| id.number() == number && node.is_healthy);
    let has_new_node = status
        .nodes
        .iter()
        .any(|node| node.state == "up" && node.trouble.is_none() && !is_planned(node.node));
    let mut data_shards = map.shards.values().zip(&status.shards[1..]);
    has_new_node
        || map.nodes.len() > status.nodes.len()
        || data_shards.any(|(shard, actual)| {
            shard.next.is_none()
                && actual.replicas.iter().map(|replica| replica.node).ne(numbers(&shard.voters))
        })
}

pub(super) fn problems(map: &PlacementMap, placement: &PlacementStatus) -> Vec<Finding> {
    let mut found = Vec::new();
    if map.has_unfinished_recovery() {
        let lost = Vec::from_iter(map.lost.iter().map(ToString::to_string)).join(",");
        let message = format!(
            "a recovery has not finished; if it was interrupted, run `duramenctl cluster recover --lost {lost}`"
        );
        found.push(Finding::new("recovery_unfinished", None, message));
    }
    let mut by_state = BTreeMap::<_, Vec<_>>::new();
    for one in placement.moves.iter().filter(|one| one.state != explain(Wait::Paused).0) {
        by_state.entry(one.state).or_default().push(one);
    }
    for moves in by_state.into_values() {
        let shards = counted(moves.len() as u64, "shard");
        found.push(match &moves[0].reason {
            Some(reason) => {
                Finding::new("moves_waiting", None, format!("waiting to move {shards}: {reason}"))
            }
            None => Finding::new("moving", None, format!("moving {shards}")),
        });
    }
    found
}

pub(super) fn warnings(map: &PlacementMap, placement: &PlacementStatus) -> Vec<Finding> {
    let mut found = Vec::new();
    if placement.paused_until.is_some() {
        let message =
            "moves are paused, so no dead node is replaced; `duramenctl cluster resume-moves` ends that";
        found.push(Finding::new("moves_paused", None, message.to_owned()));
    }
    let usable = map.nodes.iter().filter(|(_, node)| node.is_healthy && !node.is_draining);
    let zones = Zones::of(map, usable.map(|(id, _)| *id));
    if zones.are_mixed() {
        let effect =
            if placement.zone_limit.is_some() { "the others get no shards" } else { "zones are ignored" };
        found.push(Finding::new(
            "zones_mixed",
            None,
            format!("only some nodes have a node.zone, so {effect}"),
        ));
    } else if zones.strictest_limit(map.factor) < map.zone_limit {
        let message = format!(
            "shards are not spread over all zones, because one is much smaller; add nodes there, or run `duramenctl cluster set-replicas {}`",
            map.factor
        );
        found.push(Finding::new("zones_uneven", None, message));
    } else if zones.count() > 1 && map.zone_limit > map.factor / 2 {
        let message = "one zone may have a majority of a shard, which would stop if that zone failed; spread the nodes evenly over three zones";
        found.push(Finding::new("zones_uneven", None, message.to_owned()));
    }
    found
}
