//! The leader's lease: whether it holds, and the heartbeats that renew it.

use std::sync::Arc;
use std::time::Duration;

use duramen_types::EntryId;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{Instant as _, RaftMetrics};
use openraft_rt_tokio::TokioInstant as Instant;

use super::Machine;
use super::quiescence::{Beat, Observation, Quiescence};
use super::raft::{ShardRaft, entry_id};
use crate::peers::{Peers, ReplicaId};

#[derive(Clone)]
pub(super) struct LeaderLease {
    pub raft: openraft::Raft<ShardRaft, Machine>,
    pub duration: Duration,
    pub quiescence: Arc<Quiescence>,
}

/// When the last request that a majority has acknowledged was sent.
fn acknowledged(metrics: &RaftMetrics<ShardRaft>) -> Option<Instant> {
    metrics.last_quorum_acked.map(|at| at.into_inner())
}

impl LeaderLease {
    /// Whether this replica leads and a majority has acknowledged it within a lease. A sole voter is its own majority.
    pub fn is_held(&self) -> bool {
        self.is_acknowledged_within(self.duration)
    }

    fn is_acknowledged_within(&self, age: Duration) -> bool {
        self.raft.as_leader().is_ok_and(|leader| {
            leader.last_quorum_acked().is_some_and(|at| at.elapsed() < age)
                || self.raft.voter_ids().eq([*self.raft.node_id()])
        })
    }

    /// Whether this replica leads, and has heard from a majority within `age`. Unlike a lease, this includes a quiet shard's confirmations.
    pub fn has_contact_within(&self, age: Duration) -> bool {
        self.is_acknowledged_within(age) || self.is_confirmed_within(age)
    }

    /// Whether a majority has confirmed this replica as the leader of a quiet shard within `age`.
    pub fn is_confirmed_within(&self, age: Duration) -> bool {
        let confirmed = self.quiescence.confirmed_within(age);
        let agrees =
            |voter: &u64| voter == self.raft.node_id() || confirmed.contains(&ReplicaId::new(*voter));
        !confirmed.is_empty()
            && self.raft.is_leader()
            && self.raft.voter_ids().filter(agrees).count() > self.raft.voter_ids().count() / 2
    }

    /// Keeps the shard active. If it was quiet, waits at most one lease for a majority to acknowledge a new heartbeat.
    pub async fn renew(&self) {
        self.wake().await;
        let Some(woken) = self.quiescence.woken().filter(|at| at.elapsed() < self.duration) else { return };
        // What is left of the old lease doesn't count, because it may expire before the caller's request reaches the Raft library.
        let is_settled = |metrics: &RaftMetrics<ShardRaft>| {
            !metrics.state.is_leader() || acknowledged(metrics) >= Some(woken)
        };
        let mut metrics = self.raft.metrics();
        let renewed =
            async { while !is_settled(&metrics.borrow_watched()) && metrics.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(self.duration.saturating_sub(woken.elapsed()), renewed).await;
    }

    /// Keeps the shard active, and sends a heartbeat at once if it was quiet.
    pub async fn wake(&self) {
        if self.quiescence.wake() {
            self.send_heartbeat().await;
        }
    }

    /// Sends a heartbeat if one is due. For a quiet shard, returns its last entry instead. It is never quiet without `peers`.
    pub async fn beat(&self, peers: Option<&Peers>) -> Option<EntryId> {
        match self.quiescence.beat(self.observe(peers)) {
            Beat::Quiet(last) => return Some(last),
            Beat::Heartbeat => self.send_heartbeat().await,
            Beat::Silent => {}
        }
        None
    }

    async fn send_heartbeat(&self) {
        // If the group has stopped, the node exits anyway.
        let _ = self.raft.trigger().heartbeat().await;
    }

    fn observe(&self, peers: Option<&Peers>) -> Option<Observation> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if !metrics.state.is_leader() {
            return None;
        }
        let (matched, heard) = metrics.replication.as_ref().zip(metrics.heartbeat.as_ref())?;
        let is_supported =
            |node| peers.is_some_and(|peers| peers.capabilities_of(ReplicaId::new(node)).quiet_shards);
        let is_sole_voter = metrics.membership_config.voter_ids().eq([metrics.id]);
        let replicated = metrics.last_applied.filter(|last| {
            metrics.running_state.is_ok()
                && !is_sole_voter
                && metrics.last_log_index == Some(last.index())
                && matched
                    .iter()
                    .all(|(node, at)| *at == Some(*last) && (*node == metrics.id || is_supported(*node)))
        });
        let voters = || metrics.membership_config.voter_ids();
        let is_reachable = |node: &u64| {
            let response = peers.and_then(|peers| peers.last_heartbeat_response(ReplicaId::new(*node)));
            *node == metrics.id || response.is_some_and(|at| at.elapsed() < self.duration)
        };
        Some(Observation {
            reaches_majority: voters().filter(is_reachable).count() > voters().count() / 2,
            term: metrics.current_term,
            replicated: replicated.as_ref().map(entry_id),
            all_respond: heard.iter().all(|(node, at)| {
                *node == metrics.id || at.is_some_and(|at| at.into_inner().elapsed() < self.duration)
            }),
            acknowledged: if is_sole_voter { Some(Instant::now()) } else { acknowledged(&metrics) },
        })
    }
}
