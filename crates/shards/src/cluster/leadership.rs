//! Moves leadership away from a node that is ineligible or stopping, and spreads it evenly over the others.
//!
//! A topic's partitions lie in consecutive shards. So while every voter can lead, the voters take the shards in turn, which spreads each
//! topic too. Otherwise only the numbers are balanced, so that the loss of a node moves no more than that node's shards.
//! With a replication factor, the placement map names each shard's preferred leader instead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use duramen_api::status::GroupStatus;
use duramen_replication::peers::{PeerStatus, Peers, ReplicaId};
use duramen_replication::shard::Shard;
use futures::future::join_all;

use super::STATUS_OVERDUE_AFTER;
use super::exchange::{StatusExchange, ineligibility};
use super::self_check::SelfCheck;
use crate::local::LocalNode;

/// A node with less uptime gets no shards from rebalancing, because it may be in a crash loop.
const MIN_UPTIME: Duration = Duration::from_secs(3);
/// The number of shards that rebalancing hands over at once. Each needs an election, and hundreds of those would time out.
const MAX_MOVES: usize = 16;

/// How many data shards each node leads.
type Loads = BTreeMap<ReplicaId, usize>;

/// Gives one more shard to the node with the fewest, if it has fewer than `limit`.
fn take_one(loads: &mut Loads, limit: usize) -> Option<ReplicaId> {
    let (node, load) = loads.iter_mut().filter(|(_, load)| **load < limit).min_by_key(|(_, load)| **load)?;
    *load += 1;
    Some(*node)
}

/// Hands over the shards that this node should not lead.
#[derive(Debug)]
pub(super) struct Leadership {
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    self_check: Arc<SelfCheck>,
    exchange: Arc<StatusExchange>,
    /// `cluster.spread_leaders`.
    spreads: bool,
    was_ineligible: AtomicBool,
}

impl Leadership {
    pub(super) fn new(
        local: Arc<LocalNode>,
        peers: Arc<Peers>,
        self_check: Arc<SelfCheck>,
        exchange: Arc<StatusExchange>,
        spreads: bool,
    ) -> Self {
        Self { local, peers, self_check, exchange, spreads, was_ineligible: AtomicBool::new(false) }
    }

    fn load(&self, node: ReplicaId) -> usize {
        self.local.shards.data_replicas().iter().filter(|shard| shard.leader_id() == Some(node)).count()
    }

    /// The other voters that are eligible, could win an election, and have at least this uptime.
    fn candidates(&self, uptime: Duration) -> Loads {
        let peers = &self.peers;
        let voters = self.local.shards.voting_members();
        let is_able = |status: Arc<PeerStatus>| {
            // A node that has just started has not reached any peer yet.
            let is_heard = status.uptime < MIN_UPTIME || status.reaches.len() >= voters.len() / 2;
            ineligibility(&status).is_none() && status.uptime >= uptime && is_heard
        };
        let able = voters.iter().filter(|voter| {
            !peers.is_silent_for(**voter, STATUS_OVERDUE_AFTER)
                && peers.status_of(**voter).is_some_and(is_able)
        });
        able.map(|voter| (*voter, self.load(*voter))).collect()
    }

    /// Each data shard with the voter whose turn it is. `None` unless this node and the `others` are all the voters, and all space leaders.
    fn spaced_leaders(&self, others: &Loads) -> Option<impl Iterator<Item = (&Shard, ReplicaId)> + use<'_>> {
        let voters = Vec::from_iter(self.local.shards.members().voters);
        let shards = self.local.shards.data_replicas();
        let takes_turns = |voter: &ReplicaId| {
            *voter == self.peers.id()
                || (others.contains_key(voter) && self.peers.capabilities_of(*voter).spaced_leaders)
        };
        // With no more shards than voters, balanced leaders are all different anyway.
        let is_possible = (1..shards.len()).contains(&voters.len())
            && voters.contains(&self.peers.id())
            && voters.iter().all(takes_turns);
        is_possible.then(|| shards.iter().map(|shard| &**shard).zip(voters.into_iter().cycle()))
    }

    /// Whether leadership is balanced, so that no shard is about to be handed over.
    pub(super) fn is_spread(&self, shards: &[GroupStatus]) -> bool {
        if !self.spreads {
            return true;
        }
        if let Some(map) = self.local.shards.placement() {
            let mut data_shards = map.shards.values().zip(&shards[1..]);
            return data_shards.all(|(shard, actual)| {
                shard.leader.zip(actual.leader).is_none_or(|(preferred, leader)| preferred.number() == leader)
            });
        }
        let own = self.self_check.ineligibility().is_none().then(|| self.load(self.peers.id()));
        let others = self.candidates(Duration::ZERO);
        if let Some(mut leaders) = own.and_then(|_| self.spaced_leaders(&others)) {
            return leaders.all(|(shard, leader)| shard.leader_id() == Some(leader));
        }
        let loads: Vec<usize> = others.into_values().chain(own).collect();
        loads.iter().all(|one| loads.iter().all(|other| *one <= other + 1))
    }

    /// The shards to hand over, each with its next leader.
    fn surplus(&self) -> Vec<(&Shard, ReplicaId)> {
        if !self.spreads {
            return Vec::new();
        }
        let me = self.peers.id();
        let mut others = self.candidates(MIN_UPTIME);
        // The last status of a node that has just exited may still call it eligible. A hand-over to it would stall the shard for a lease.
        let responded = self.self_check.responded();
        others.retain(|node, _| responded.contains(node));
        if let Some(map) = self.local.shards.placement() {
            let led = self.local.shards.data_replicas().iter().filter(|shard| shard.is_leader());
            let preferred = led.filter_map(|shard| Some((&**shard, map.shards.get(&shard.id)?.leader?)));
            let possible = preferred.filter(|(shard, next)| {
                others.contains_key(next) && shard.replica_set().voters.contains(next)
            });
            return possible.take(MAX_MOVES / 2).collect();
        }
        let mut own = self.load(me);
        if let Some(leaders) = self.spaced_leaders(&others) {
            // All nodes may hand over at once, so they share the limit.
            let limit = (MAX_MOVES * own).div_ceil(self.local.shards.data_replicas().len());
            return leaders
                .filter(|(shard, leader)| shard.is_leader() && *leader != me)
                .take(limit)
                .collect();
        }
        // Only the node that leads the most hands any over, because two nodes would pick the same target.
        if others.iter().any(|(node, load)| (*load, *node) > (own, me)) {
            return Vec::new();
        }
        let share = self.local.shards.data_replicas().len() / (others.len() + 1);
        let moves =
            self.local.shards.data_replicas().iter().filter(|shard| shard.is_leader()).map_while(|shard| {
                own = own.checked_sub(1).filter(|left| *left >= share)?;
                Some((&**shard, take_one(&mut others, own)?))
            });
        moves.take(MAX_MOVES).collect()
    }

    /// Hands shard 0 to a voter that reaches more members, if this leader has a broken link. Every node needs that leader, even one that
    /// shares no other shard with it.
    async fn reconnect_meta(&self) {
        let meta = self.local.shards.meta();
        let cut_off = self.self_check.broken_links();
        if cut_off.is_empty() || !meta.is_leader() {
            return;
        }
        let needed =
            &(&cut_off | &self.self_check.responded().into_iter().collect()) & &meta.replica_set().replicas;
        let reaches_all = |voter: ReplicaId| {
            let Some(status) = self.peers.status_of(voter) else { return false };
            needed.iter().all(|node| *node == voter || status.reaches.contains(&node.get()))
        };
        let eligible = self.candidates(MIN_UPTIME);
        meta.transfer_leadership(|voter| eligible.contains_key(&voter) && reaches_all(voter)).await;
    }

    pub(super) async fn rebalance(&self) {
        if self.self_check.is_stopping() {
            return;
        }
        let problem = self.self_check.ineligibility();
        let was_ineligible = self.was_ineligible.swap(problem.is_some(), Ordering::Relaxed);
        if let Some(reason) = problem {
            if !was_ineligible {
                tracing::warn!(
                    reason,
                    "this node is ineligible to lead shards, and is transferring leadership to other nodes"
                );
            }
            let fit = self.candidates(Duration::ZERO);
            join_all(
                self.local
                    .shards
                    .replicas()
                    .iter()
                    .map(|shard| shard.transfer_leadership(|node| fit.contains_key(&node))),
            )
            .await;
            // For a shard that this node can neither archive nor replicate, even an ineligible voter is the better leader.
            let corrupt = self
                .local
                .shards
                .replicas()
                .iter()
                .filter(|shard| self.self_check.unarchived_corruption(shard).is_some());
            join_all(corrupt.map(|shard| shard.transfer_leadership(|_| true))).await;
            return;
        }
        self.reconnect_meta().await;
        if !self.surplus().is_empty() {
            // A target may have begun to shut down since its last status.
            self.exchange.run_once().await;
            let moves = self.surplus().into_iter();
            join_all(moves.map(|(shard, next)| shard.transfer_leadership(move |node| node == next))).await;
        }
    }

    /// Tells peers to hand this node no more shards, and closes its provisional windows. The last upload then includes the closing entries.
    pub(super) async fn begin_to_stop(&self) {
        self.self_check.set_stopping();
        join_all(self.local.shards.replicas().iter().map(|shard| shard.close_window_permanently())).await;
    }

    /// Transfers the leadership of all shards, and stops proposing entries permanently.
    pub(super) async fn hand_over(&self) {
        let mut others = self.candidates(Duration::ZERO);
        // Shard 0 comes last, because it doesn't count towards a node's load.
        join_all(self.local.shards.replicas().iter().rev().filter(|shard| !shard.is_dormant()).map(
            |shard| shard.resign(shard.is_leader().then(|| take_one(&mut others, usize::MAX)).flatten()),
        ))
        .await;
    }
}
