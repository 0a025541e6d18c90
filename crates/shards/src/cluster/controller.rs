//! Keeps the placement map up to date, on the leader of shard 0. The rules are in [`crate::placement`].

use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, Result};
use duramen_replication::peers::{Peer, Peers, ReplicaId, UNREACHABLE_AFTER};
use duramen_replication::shard::{Job, Waiter};
use duramen_types::ControlOp;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::INTERVAL;
use super::exchange::ineligibility;
use super::membership::REPLACED_AFTER;
use super::roster::Roster;
use super::self_check::SelfCheck;
use crate::errors::not_proposed;
use crate::local::LocalNode;
use crate::placement::{self, NodeHealth, Nodes, Observation, PlacementMap};
use crate::router::Router;

/// The pause between two plans while a move is in flight.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
/// Shards are balanced only once every node has this uptime, or a tenth of `cluster.replace_after` if that is less.
const WARM_UP: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Controller {
    pub local: Arc<LocalNode>,
    pub peers: Arc<Peers>,
    pub roster: Arc<Roster>,
    pub router: Arc<Router>,
    pub self_check: Arc<SelfCheck>,
    /// `cluster.replace_after`.
    pub replace_after: Duration,
}

impl Controller {
    /// Keeps the placement map up to date while this node leads shard 0. Never returns.
    pub(super) async fn run(&self) {
        self.local.shards.wait_for_placement().await;
        // The map version and the observation for which nothing was left to do.
        let mut settled = None;
        let mut pause = INTERVAL;
        loop {
            sleep(std::mem::replace(&mut pause, INTERVAL)).await;
            let Some(map) = self.local.shards.placement() else { continue };
            if !self.local.shards.meta().is_leader() {
                continue;
            }
            let input = (map.version, self.observe(&map));
            if map.shards.values().any(|shard| shard.moving_to().is_some()) {
                pause = BUSY_INTERVAL;
            }
            if settled.as_ref() == Some(&input) {
                continue;
            }
            let mut next = PlacementMap::clone(&map);
            placement::advance(&mut next, &input.1);
            if next == *map {
                settled = Some(input);
            } else if let Err(error) = self.store(next, false).await {
                tracing::debug!(%error, "failed to change the placement map; retrying");
            } else {
                pause = BUSY_INTERVAL;
            }
        }
    }

    pub(super) fn observe(&self, map: &PlacementMap) -> Observation {
        let table = self.peers.table();
        let gone = self.gone_nodes(map);
        let mut seen = Observation {
            is_paused: self.local.clock.cluster_time() < map.paused_until,
            ..Observation::default()
        };
        for node in self.local.shards.members().replicas {
            let peer = table.get(&node);
            let zone = match node == self.peers.id() {
                true => Some(&self.router.zone),
                false => peer.and_then(|peer| Some(&peer.greeting.as_ref()?.zone)),
            };
            seen.zones.extend(zone.map(|zone| (node, zone.clone())));
            seen.nodes
                .insert(node, if gone.contains(&node) { NodeHealth::Dead } else { self.health(node, peer) });
        }
        seen.memberships.extend(
            map.shards.keys().filter_map(|id| Some((*id, self.router.report_of(*id)?.replica_set()))),
        );
        seen
    }

    fn health(&self, node: ReplicaId, peer: Option<&Peer>) -> NodeHealth {
        let (is_eligible, uptime) = match peer.and_then(|peer| peer.greeting.as_ref()) {
            _ if node == self.peers.id() => (self.self_check.ineligibility().is_none(), self.local.uptime()),
            _ if self.peers.is_silent_for(node, self.replace_after) => return NodeHealth::Dead,
            Some(status) if !self.peers.is_silent_for(node, UNREACHABLE_AFTER) => {
                (ineligibility(status).is_none() && !status.is_new, status.uptime)
            }
            _ => return NodeHealth::Unreachable,
        };
        match is_eligible {
            false if self.peers.is_broken_for(node, self.replace_after) => NodeHealth::Broken,
            false => NodeHealth::Ineligible,
            true if uptime < WARM_UP.min(self.replace_after / 10) => NodeHealth::Starting,
            true => NodeHealth::Up,
        }
    }

    /// The members that will never return: the lost ones, and those at whose address a new member has joined.
    pub(super) fn gone_nodes(&self, map: &PlacementMap) -> Nodes {
        let members = self.local.shards.members().replicas;
        let mut table = self.peers.table();
        table.retain(|node, _| members.contains(node));
        let node_at = |address: &String| {
            if *address == self.peers.address() {
                return Some(self.peers.id());
            }
            let mut there = table.iter().filter(|(_, peer)| peer.address == *address).map(|(node, _)| *node);
            there.find(|node| self.router.routes.knows(*node) && self.router.is_reachable(*node))
        };
        let replaced = table.iter().filter(|(former, peer)| {
            self.peers.is_silent_for(**former, REPLACED_AFTER)
                && node_at(&peer.address).is_some_and(|node| self.roster.is_successor(node, **former))
        });
        replaced.map(|(node, _)| *node).chain(&map.lost & &members).collect()
    }

    /// Commits a changed map, from any node. Fails with [`Code::ConfigChanged`] unless its version is still the current one.
    pub(super) async fn store(&self, mut map: PlacementMap, changes_factor: bool) -> Result<()> {
        map.version += 1;
        let (sender, outcome) = oneshot::channel();
        let op = ControlOp::SetPlacement { placement: map.encode(), changes_factor };
        self.local.shards.meta().submit(Job::Control(op, Waiter::for_outcome(sender)));
        let Ok(Ok(outcome)) = timeout(self.local.settings.append_timeout, outcome).await else {
            return Err(Error::new(
                Code::UnknownOutcome,
                "shard 0 has not confirmed the change; check `duramenctl cluster status`",
            ));
        };
        match outcome.map_err(|reason| not_proposed("cannot change the placement", &reason))?.applied.control
        {
            Some(Ok(_)) => Ok(()),
            _ => Err(Error::new(Code::ConfigChanged, "the placement has changed meanwhile; try again")),
        }
    }
}
