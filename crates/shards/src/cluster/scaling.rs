//! An operator's changes to the placement. Any node makes them, by replacing the version of the map that it has read.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_api::placement::PlacementStatus;
use duramen_api::{Code, Error, Result};
use duramen_replication::peers::ReplicaId;
use duramen_types::{FeatureLevel, ShardId};
use tokio::time::sleep;

use super::{Cluster, Member, placement_status};
use crate::placement::{self, NodeHealth, Nodes, Observation, PlacementMap, Zones};

/// The most attempts at a change that conflicts with another change of the map. The planner may change the map ten times a second.
const MAX_ATTEMPTS: usize = 50;
const MAX_PAUSE: Duration = Duration::from_secs(7 * 24 * 3600);
const LOAD_SAMPLE_TIME: Duration = Duration::from_secs(10);
/// Less than this many bytes a second may be only ticks.
const MIN_LOAD: f64 = 1024.0;

/// A change to the placement of the shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum PlacementChange {
    /// Sets the replication factor, and derives the zone limit from the running nodes.
    SetReplicas(u8),
    /// Moves all shards away from the node with this number.
    Drain(u64),
    CancelDrain(u64),
    /// Starts no move for this long. Zero ends a pause.
    PauseMoves(Duration),
    /// Measures the load for ten seconds, and swaps busy shards with idle ones.
    RebalanceByLoad,
    /// Drains every node in the zone of the node with this number, and derives the zone limit from the other nodes.
    #[doc(hidden)]
    DrainZone(u64),
}

impl PlacementChange {
    /// The action and its number in the audit log.
    #[doc(hidden)]
    pub fn audited_action(self) -> (&'static str, Option<u64>) {
        match self {
            Self::SetReplicas(factor) => ("set_replicas", Some(factor.into())),
            Self::Drain(node) => ("drain_node", Some(node)),
            Self::DrainZone(node) => ("drain_zone", Some(node)),
            Self::CancelDrain(node) => ("cancel_drain", Some(node)),
            Self::PauseMoves(time) => ("pause_moves", Some(time.as_secs())),
            Self::RebalanceByLoad => ("rebalance", None),
        }
    }
}

pub(super) fn invalid(message: impl Into<String>) -> Error {
    Error::new(Code::InvalidArgument, message)
}

pub(super) fn find_node(nodes: &Nodes, number: u64) -> Result<ReplicaId> {
    nodes.iter().copied().find(|node| node.number() == number).ok_or_else(|| {
        let all = Vec::from_iter(nodes.iter().map(ToString::to_string));
        invalid(format!("there is no node {number}; the cluster's nodes are {}", all.join(", ")))
    })
}

#[derive(Debug, Clone, Copy)]
pub struct Scaling<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) member: &'a Member,
}

impl Scaling<'_> {
    /// Gives a new or restored cluster its first map, before any peer has joined.
    pub async fn bootstrap(self, factor: u8) -> Result<()> {
        let mut map = self.first_map(factor).await?;
        let seen = self.member.controller.observe(&map);
        placement::advance(&mut map, &seen);
        // A restored branch must not look written to (ADR 15). A new one archives the map with its first tenant.
        self.member.controller.store(map, false).await
    }

    pub async fn change(self, change: PlacementChange, dry_run: bool) -> Result<PlacementStatus> {
        let local = &self.cluster.local;
        let rates = if change == PlacementChange::RebalanceByLoad {
            self.measure_load().await?
        } else {
            BTreeMap::new()
        };
        let factor = if let PlacementChange::SetReplicas(factor) = change { Some(factor) } else { None };
        let edit = |map: &mut PlacementMap| {
            let mut seen = self.member.controller.observe(map);
            seen.update_nodes(map);
            match change {
                PlacementChange::SetReplicas(factor) => set_factor(map, &seen, factor)?,
                PlacementChange::Drain(number) => set_draining(map, &seen, number, true)?,
                PlacementChange::CancelDrain(number) => set_draining(map, &seen, number, false)?,
                PlacementChange::DrainZone(number) => drain_zone(map, &seen, number)?,
                PlacementChange::PauseMoves(time) if time > MAX_PAUSE => {
                    return Err(invalid("moves can be paused for at most 7 days"));
                }
                PlacementChange::PauseMoves(time) => {
                    seen.is_paused = !time.is_zero();
                    map.paused_until = if seen.is_paused {
                        local.clock.cluster_time().after(time)
                    } else {
                        Default::default()
                    };
                }
                PlacementChange::RebalanceByLoad => {
                    check_settled(map, &seen)?;
                    placement::swap_by_load(map, &rates);
                }
            }
            placement::advance(map, &seen);
            Ok(())
        };
        let map = if dry_run {
            let mut map = self.latest_map(factor).await?;
            edit(&mut map).map(|()| map)?
        } else {
            self.update_or_create(factor, &edit).await?
        };
        Ok(placement_status::describe(&map, &self.cluster.router, local.clock.cluster_time()))
    }

    /// Commits a change to the latest map, and returns the result.
    pub(super) async fn update(self, edit: impl Fn(&mut PlacementMap) + Sync) -> Result<PlacementMap> {
        let infallible = |map: &mut PlacementMap| {
            edit(map);
            Ok(())
        };
        self.update_or_create(None, &infallible).await
    }

    async fn update_or_create(
        self,
        factor: Option<u8>,
        edit: &(dyn Fn(&mut PlacementMap) -> Result<()> + Sync),
    ) -> Result<PlacementMap> {
        let mut attempt = 1;
        loop {
            let mut map = self.latest_map(factor).await?;
            edit(&mut map)?;
            match self.member.controller.store(map.clone(), factor.is_some()).await {
                Err(error) if error.code == Code::ConfigChanged && attempt < MAX_ATTEMPTS => attempt += 1,
                stored => return stored.map(|()| map),
            }
        }
    }

    /// Returns the placement map after a read barrier. With a `factor`, a cluster that has no map gets its first one.
    pub(super) async fn latest_map(self, factor: Option<u8>) -> Result<PlacementMap> {
        let shards = &self.cluster.local.shards;
        self.cluster.read_barrier(shards.meta()).await?;
        match (shards.placement(), factor) {
            (Some(map), _) => Ok(PlacementMap::clone(&map)),
            (None, Some(factor)) => self.first_map(factor).await,
            (None, None) => Err(invalid(
                "this requires a replication factor, but every node has every shard; see `duramenctl cluster set-replicas --help`",
            )),
        }
    }

    async fn first_map(self, factor: u8) -> Result<PlacementMap> {
        let local = &self.cluster.local;
        if !local.has_archive() {
            return Err(invalid(
                "a replication factor requires an archive, because shards move through it; set archive.url",
            ));
        }
        for shard in local.shards.replicas() {
            self.cluster.require_level(shard, FeatureLevel::PLACEMENT).await?;
        }
        let mut map = PlacementMap::new(
            local.description.cluster,
            factor,
            local.shards.data_shard_ids(),
            &local.shards.members().voters,
        );
        if let Some(inherited) = local.shards.stored_placement().filter(|old| old.cluster != map.cluster) {
            map.version = inherited.version;
            map.losses = inherited.losses.clone();
        }
        Ok(map)
    }

    /// The bytes per second that each shard commits.
    async fn measure_load(self) -> Result<BTreeMap<ShardId, f64>> {
        let map = self.latest_map(None).await?;
        check_settled(&map, &self.member.controller.observe(&map))?;
        let router = &self.cluster.router;
        let sample = |id: &ShardId| Some((router.routes.leader(*id)?, router.report_of(*id)?.applied_bytes));
        self.member.exchange.run_once().await;
        let first = Vec::from_iter(map.shards.keys().map(sample));
        sleep(LOAD_SAMPLE_TIME).await;
        self.member.exchange.run_once().await;
        let rate = |(id, first): (&ShardId, Option<_>)| match first.zip(sample(id)) {
            Some(((leader, before), (same, after))) if leader == same => {
                let rate = after.saturating_sub(before) as f64 / LOAD_SAMPLE_TIME.as_secs_f64();
                Ok((*id, if rate < MIN_LOAD { 0.0 } else { rate }))
            }
            _ => Err(Error::new(
                Code::Unavailable,
                format!("the leader of shard {id} changed during the measurement; try again"),
            )),
        };
        map.shards.keys().zip(first).map(rate).collect()
    }
}

fn set_factor(map: &mut PlacementMap, seen: &Observation, factor: u8) -> Result<()> {
    if ![3, 5].contains(&factor) {
        return Err(invalid("the replication factor must be 3 or 5"));
    }
    // A node that is only restarting must not relax the limit.
    if let Some((node, _)) = seen.nodes.iter().find(|(_, health)| **health == NodeHealth::Unreachable) {
        let message = format!(
            "node {node} is unreachable; start it, or wait until it has been silent for cluster.replace_after"
        );
        return Err(Error::new(Code::Unavailable, message));
    }
    let running =
        seen.nodes.keys().copied().filter(|node| !seen.health(*node).has_failed() && !map.is_draining(*node));
    let zones = Zones::of(map, running);
    if !zones.can_hold(factor, factor) {
        return Err(invalid(format!(
            "a replication factor of {factor} needs {factor} running nodes; add nodes first"
        )));
    }
    if zones.are_mixed() {
        return Err(invalid("only some nodes have a zone; set node.zone on all nodes or on none"));
    }
    let zone_limit = zones.strictest_limit(factor);
    if zones.count() >= 3 && zone_limit > factor / 2 {
        return Err(invalid(format!(
            "one zone would have {zone_limit} of each shard's {factor} replicas; first add a node in a smaller zone"
        )));
    }
    map.factor = factor;
    map.zone_limit = zone_limit;
    Ok(())
}

fn set_draining(map: &mut PlacementMap, seen: &Observation, number: u64, is_draining: bool) -> Result<()> {
    let node = find_node(&seen.nodes.keys().copied().collect(), number)?;
    map.nodes.entry(node).or_default().is_draining = is_draining;
    let remaining = Zones::of(map, seen.receivers(map).into_iter());
    if !is_draining || map.count_shards_of(node) == 0 || remaining.can_hold(map.factor, map.zone_limit) {
        return Ok(());
    }
    let need = match remaining.can_hold(map.factor, map.factor) {
        true => format!(
            "a zone may have only {} of a shard's {} replicas; first start or add a node in the zone that lacks one, or give \
             up this node's zone with `duramenctl cluster drain {number} --whole-zone`",
            map.zone_limit, map.factor
        ),
        false => format!("each shard needs {} healthy nodes; first start or add one", map.factor),
    };
    Err(invalid(format!("the other nodes can't take the shards of node {number}, because {need}")))
}

fn drain_zone(map: &mut PlacementMap, seen: &Observation, number: u64) -> Result<()> {
    let node = find_node(&seen.nodes.keys().copied().collect(), number)?;
    let zone = map.zone_of(node).to_owned();
    if zone.is_empty() {
        return Err(invalid(format!("node {number} has no node.zone")));
    }
    for member in map.nodes.values_mut().filter(|member| member.zone == zone) {
        member.is_draining = true;
    }
    set_factor(map, seen, map.factor)?;
    set_draining(map, seen, number, true)
}

fn check_settled(map: &PlacementMap, seen: &Observation) -> Result<()> {
    let receivers = seen.receivers(map);
    if !seen.is_paused
        && map.shards.values().all(|shard| shard.next.is_none() && shard.voters.is_subset(&receivers))
    {
        return Ok(());
    }
    Err(Error::new(
        Code::Unavailable,
        "a node is unhealthy, or moves are running or paused; see `duramenctl cluster status`",
    ))
}
