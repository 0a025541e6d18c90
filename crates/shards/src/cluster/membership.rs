//! Membership changes. Shard 0's list of replicas is authoritative. Without a replication factor, each other shard's leader follows it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use duramen_replication::peers::{Peer, Peers, ReplicaId, UNREACHABLE_AFTER};
use duramen_replication::shard::{ReplicaSet, Shard};
use duramen_types::ShardId;
use futures::future::join_all;

use super::controller::Controller;
use super::moves::Moves;
use super::roster::Roster;
use super::self_check::SelfCheck;
use crate::local::LocalNode;
use crate::pin::LevelPin;
use crate::placement::{PlacementMap, meta_voters};

/// A new node at the address of a member replaces that member once it has been unreachable for this long.
pub(super) const REPLACED_AFTER: Duration = Duration::from_secs(15);

/// Adds, promotes and replaces the replicas of the shards that this node leads.
#[derive(Debug)]
pub(super) struct Membership {
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    roster: Arc<Roster>,
    self_check: Arc<SelfCheck>,
    pin: Arc<LevelPin>,
    controller: Arc<Controller>,
    moves: Arc<Moves>,
}

impl Membership {
    pub(super) const fn new(
        local: Arc<LocalNode>,
        peers: Arc<Peers>,
        roster: Arc<Roster>,
        self_check: Arc<SelfCheck>,
        pin: Arc<LevelPin>,
        controller: Arc<Controller>,
        moves: Arc<Moves>,
    ) -> Self {
        Self { local, peers, roster, self_check, pin, controller, moves }
    }

    /// Updates the membership of the shards that this node leads. Shard 0 follows the nodes that are present, and the others follow shard
    /// 0.
    pub(super) async fn reconcile(&self) {
        let meta = self.local.shards.meta();
        self.update_single_node_flag().await;
        if let Some(map) = self.local.shards.placement() {
            if meta.is_leader()
                && let Err(error) = Box::pin(self.reconcile_placed_meta(&map)).await
            {
                tracing::warn!(shard = %meta.id, %error, "failed to change the shard's replicas; retrying");
            }
            return;
        }
        if meta.is_leader()
            && let Some(target) = self.wanted(&meta.replica_set(), &meta.caught_up_replicas())
            && let Err(error) = self.change(meta, &target).await
        {
            tracing::warn!(shard = %meta.id, %error, "failed to change the shard's replicas; retrying");
        }
        // A node that lags in shard 0 would undo the latest change.
        let is_due = self
            .local
            .shards
            .data_replicas()
            .iter()
            .any(|shard| shard.is_leader() && shard.replica_set() != meta.replica_set());
        if !is_due || meta.read_barrier().await.is_err() || self.local.shards.placement().is_some() {
            return;
        }
        let target = meta.replica_set();
        if target.is_changing || target.replicas != meta.committed_replica_ids() {
            return;
        }
        let led = self.local.shards.data_replicas().iter().filter(|shard| shard.is_leader());
        join_all(led.map(async |shard| {
            if shard.replica_set() != target
                && let Err(error) = self.change(shard, &target).await
            {
                tracing::debug!(shard = %shard.id, %error, "failed to change the shard's replicas; retrying");
            }
        }))
        .await;
    }

    /// Updates the members of shard 0 to match the placement map. With a replication factor, every node is a learner of shard 0, and a few
    /// of them vote.
    async fn reconcile_placed_meta(&self, map: &PlacementMap) -> std::io::Result<()> {
        let meta = self.local.shards.meta();
        let mut target = meta.replica_set();
        if !target.is_changing {
            let gone = &self.controller.gone_nodes(map) - &target.voters;
            target.replicas.retain(|node| !gone.contains(node) || map.count_shards_of(*node) > 0);
            target.replicas.extend(&self.new_nodes() - &map.lost);
            self.change(meta, &target).await?;
        }
        let wanted = meta_voters(map, &self.controller.observe(map), &target.voters);
        self.moves.change_voters(map, meta, &wanted).await
    }

    pub(super) fn is_meta_outdated(&self, map: &PlacementMap) -> bool {
        let voters = self.local.shards.members().voters;
        !self.new_nodes().is_empty() || meta_voters(map, &self.controller.observe(map), &voters) != voters
    }

    /// The reachable nodes that ask to join.
    fn new_nodes(&self) -> BTreeSet<ReplicaId> {
        let mut peers = self.peers.table();
        peers.retain(|_, peer| is_new(peer) && self.peers.was_heard_within(peer, UNREACHABLE_AFTER));
        peers.into_keys().collect()
    }

    /// Gives the last node of a shrunk cluster the right to accept appends alone while it grows again. Ends that right once a node
    /// has other voters, or turns out to be a wiped member.
    async fn update_single_node_flag(&self) {
        let target = &self.roster.voter_target;
        let settled_voters = |members: ReplicaSet| if members.is_changing { 0 } else { members.voters.len() };
        let voters = || self.local.shards.serving_replicas().map(|shard| settled_voters(shard.replica_set()));
        let is_single = self.self_check.check_not_missed().is_ok()
            && if target.is_growing() {
                !target.is_reached_with(voters().min().unwrap_or_default())
            } else {
                voters().all(|count| count == 1)
                    && self.local.shards.meta().is_leader()
                    && self.roster.required_voters() == 1
            };
        if is_single == target.is_growing() {
            return;
        }
        let Some(directory) = self.local.directory.lock().clone() else { return };
        match self.local.blocking.run(move || directory.set_single_node_flag(is_single)).await {
            Ok(Ok(())) => target.set_growing(is_single),
            failed => tracing::debug!(?failed, "failed to update the single-node flag; retrying"),
        }
    }

    /// The membership that shard 0 should have, if it differs from the current one.
    ///
    /// New nodes start as learners. Caught-up learners are promoted together, as many as give an odd number of voters, or a number between
    /// a majority of `cluster.join` and all of it. Two voters are worse than one, and four are worse than three.
    fn wanted(&self, now: &ReplicaSet, near: &BTreeSet<ReplicaId>) -> Option<ReplicaSet> {
        let mut target = ReplicaSet { is_changing: false, ..now.clone() };
        if now.is_changing {
            // Finish the change that the previous leader began.
            return Some(target);
        }
        let peers = self.peers.table();
        target.replicas.extend(self.new_nodes());
        let ready: BTreeSet<ReplicaId> = now
            .replicas
            .difference(&now.voters)
            .filter(|replica| near.contains(replica) && peers.get(replica).is_some_and(|peer| !is_new(peer)))
            .copied()
            .collect();
        let mut voters = now.voters.clone();
        let mut replaced = BTreeSet::new();
        let mut further = Vec::new();
        let address = |replica: &ReplicaId| peers.get(replica).map(|peer| &peer.address);
        for replica in ready {
            // A new node at the address of another replaces it, once that node has been unreachable for long enough.
            let before = || {
                now.replicas.iter().filter(|other| **other != replica && address(other) == address(&replica))
            };
            let is_replaced = |other: &ReplicaId| {
                self.peers.is_silent_for(*other, REPLACED_AFTER) && self.roster.is_successor(replica, *other)
            };
            if before().all(is_replaced) {
                replaced.extend(before().copied());
                if before().any(|other| now.voters.contains(other)) {
                    voters.insert(replica);
                } else {
                    further.push(replica);
                }
            }
        }
        let mut voters = &voters - &replaced;
        let is_sound = |count: usize| self.roster.voter_target.allows(now.voters.len(), count);
        if let Some(more) = (0..=further.len()).rfind(|more| is_sound(voters.len() + more)) {
            voters.extend(&further[..more]);
            (target.voters, target.replicas) = (voters, &target.replicas - &replaced);
        }
        (target != *now).then_some(target)
    }

    /// One step towards `target`.
    async fn change(&self, shard: &Shard, target: &ReplicaSet) -> std::io::Result<()> {
        let now = shard.replica_set();
        let gone: BTreeSet<ReplicaId> = now.replicas.difference(&target.replicas).copied().collect();
        let learners: BTreeSet<ReplicaId> = gone.difference(&now.voters).copied().collect();
        if !learners.is_empty() && !now.is_changing {
            shard.remove_learners(learners).await?;
        }
        for replica in target.replicas.difference(&now.replicas) {
            // The pin decides, because this leader may hold a `SetLevel` that it has not applied yet.
            if shard.id == ShardId::META
                && self.peers.levels_of(*replica).unwrap_or_default().pinned < self.pin.pinned()
            {
                tracing::debug!(
                    node = replica.number(),
                    "not adding a node until it is pinned at this node's feature level"
                );
                continue;
            }
            self.become_member().await?;
            tracing::info!(shard = %shard.id, node = replica.number(), "adding a replica as a learner");
            // Shard 0 is small, and its log tells the new node of the others.
            if shard.id != ShardId::META
                && let Err(error) = shard.send_initial_snapshot(*replica).await
            {
                tracing::warn!(shard = %shard.id, %error, "failed to start the new replica from the \
                    archive; replicating the Raft log to it instead");
            }
            shard.add_learner(*replica).await?;
        }
        let near = shard.caught_up_replicas();
        let is_ready = |voter: &ReplicaId| now.voters.contains(voter) || near.contains(voter);
        if (now.voters != target.voters || now.is_changing) && target.voters.iter().all(is_ready) {
            let voters: Vec<_> = target.voters.iter().map(|voter| voter.number()).collect();
            tracing::info!(shard = %shard.id, ?voters, of = self.roster.expected.len(), "changing the shard's voters");
            shard.change_voters(target.voters.clone()).await?;
        }
        Ok(())
    }

    /// Marks the directory as a member's before the first other replica is added. From then on, startup reads the membership from the
    /// checkpoints and the Raft log, and never assumes that this node is the only voter.
    async fn become_member(&self) -> std::io::Result<()> {
        if self.local.directory.lock().as_ref().is_none_or(|directory| directory.is_member().unwrap_or(true))
        {
            return Ok(());
        }
        for shard in self.local.shards.replicas() {
            shard.checkpoint_beyond(shard.view.progress().end).await?;
        }
        match self.local.directory.lock().as_ref() {
            Some(directory) => directory.become_member().map_err(std::io::Error::other),
            None => Ok(()),
        }
    }
}

fn is_new(peer: &Peer) -> bool {
    peer.greeting.as_ref().is_some_and(|status| status.is_new)
}
