//! Which nodes have replicas. Shard 0's list is the truth; the leader of each other shard brings its own in line.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use duramen_api::status::{ClusterStatus, WindowFate};
use duramen_api::{Code, Error, Result};
use duramen_replication::peers::{AWAY_AFTER, Failed, Kind, Peer, shown};
use duramen_replication::shard::{Members, Shard};
use duramen_types::ShardId;
use futures::future::join_all;

use super::{AT_FIRST, Membership, Node};

/// The place of a node that is away for so long is given to a new one at its address.
const REPLACED_AFTER: Duration = Duration::from_secs(15);
/// How long it may take to take a node off.
const REMOVED: Duration = Duration::from_secs(20);

impl Node {
    /// Brings the replicas of each shard that is led here in line: of shard 0 with who is there, of the others with shard 0.
    pub(super) async fn keep_replicas(&self, membership: &Membership) {
        let meta = self.shard(ShardId::META);
        self.update_single_node_flag(membership).await;
        if meta.is_leader()
            && let Some(target) = self.wanted(membership, &meta.members(), &meta.near())
            && let Err(error) = self.change(membership, meta, &target).await
        {
            tracing::warn!(shard = %meta.id, %error, "its replicas can't be changed now; it is tried again");
        }
        // A node that lags in shard 0 would undo the latest change.
        let is_due =
            self.data_shards().iter().any(|shard| shard.is_leader() && shard.members() != meta.members());
        if !is_due || meta.settle().await.is_err() {
            return;
        }
        let target = meta.members();
        if target.is_changing || target.replicas != meta.committed_replicas() {
            return;
        }
        let led = self.data_shards().iter().filter(|shard| shard.is_leader());
        join_all(led.map(async |shard| {
            if shard.members() != target
                && let Err(error) = self.change(membership, shard, &target).await
            {
                tracing::debug!(shard = %shard.id, %error, "its replicas can't be changed now");
            }
        }))
        .await;
    }

    /// Gives the last node of a shrunk cluster the right to accept appends alone while it grows again. Ends that right once a node
    /// has other voters, or turns out to be a wiped member.
    async fn update_single_node_flag(&self, membership: &Membership) {
        let target = &membership.voter_target;
        let settled_voters = |members: Members| if members.is_changing { 0 } else { members.voters.len() };
        let voters = || self.shards().iter().map(|shard| settled_voters(shard.members()));
        let is_single = self.check_not_missed(membership).is_ok()
            && if target.is_growing() {
                !target.is_reached_with(voters().min().unwrap_or_default())
            } else {
                voters().all(|count| count == 1)
                    && self.shard(ShardId::META).is_leader()
                    && self.required_voters(membership) == 1
            };
        if is_single == target.is_growing() {
            return;
        }
        let Some(directory) = self.0.directory.lock().clone() else { return };
        match self.blocking().run(move || directory.set_single_node_flag(is_single)).await {
            Ok(Ok(())) => target.set_growing(is_single),
            failed => tracing::debug!(?failed, "the single-node flag can't be changed; retrying"),
        }
    }

    /// The replicas that shard 0 should have, where they are others than now.
    ///
    /// New nodes learn the log first. Of those that have it, as many become voters in one change as leave an odd number, or a majority
    /// of those that are to be and no more than all of them: two voters are worse than one, and four than three.
    fn wanted(&self, membership: &Membership, now: &Members, near: &BTreeSet<u64>) -> Option<Members> {
        let mut target = Members { is_changing: false, ..now.clone() };
        if now.is_changing {
            // The leader before began it.
            return Some(target);
        }
        let peers = membership.peers.all();
        let is_new = |peer: &Peer| peer.greeting.as_ref().is_some_and(|greeting| greeting.is_new);
        let is_here = |peer: &Peer| membership.peers.is_near(peer, AWAY_AFTER);
        target
            .replicas
            .extend(peers.iter().filter(|(_, peer)| is_here(peer) && is_new(peer)).map(|(id, _)| *id));
        let ready: BTreeSet<u64> = now
            .replicas
            .difference(&now.voters)
            .filter(|replica| near.contains(replica) && peers.get(replica).is_some_and(|peer| !is_new(peer)))
            .copied()
            .collect();
        let (mut voters, mut replaced, mut further) = (now.voters.clone(), BTreeSet::new(), Vec::new());
        let address = |replica: &u64| peers.get(replica).map(|peer| &peer.address);
        for replica in ready {
            // A new node at the address of another takes its place, once that is away for long.
            let before = || {
                now.replicas.iter().filter(|other| **other != replica && address(other) == address(&replica))
            };
            if before().all(|other| membership.peers.is_silent(*other, REPLACED_AFTER)) {
                replaced.extend(before().copied());
                if before().any(|other| now.voters.contains(other)) {
                    voters.insert(replica);
                } else {
                    further.push(replica);
                }
            }
        }
        let mut voters = &voters - &replaced;
        let is_sound = |count: usize| membership.voter_target.allows(now.voters.len(), count);
        if let Some(more) = (0..=further.len()).rfind(|more| is_sound(voters.len() + more)) {
            voters.extend(&further[..more]);
            (target.voters, target.replicas) = (voters, &target.replicas - &replaced);
        }
        (target != *now).then_some(target)
    }

    /// One step towards `target`.
    async fn change(&self, membership: &Membership, shard: &Shard, target: &Members) -> std::io::Result<()> {
        let now = shard.members();
        let gone: BTreeSet<u64> = now.replicas.difference(&target.replicas).copied().collect();
        let learners: BTreeSet<u64> = gone.difference(&now.voters).copied().collect();
        if !learners.is_empty() && !now.is_changing {
            shard.drop_learners(learners).await?;
        }
        for replica in target.replicas.difference(&now.replicas) {
            self.become_member().await?;
            tracing::info!(shard = %shard.id, node = shown(*replica), "a new replica learns the log");
            // Shard 0 is small, and its log tells the new node of the others.
            if shard.id != ShardId::META
                && let Err(error) = shard.refer(*replica).await
            {
                tracing::warn!(shard = %shard.id, %error, "the new replica can't begin with the archive, and gets the log");
            }
            shard.add(*replica).await?;
        }
        let near = shard.near();
        let is_ready = |voter: &u64| now.voters.contains(voter) || near.contains(voter);
        if (now.voters != target.voters || now.is_changing) && target.voters.iter().all(is_ready) {
            let voters: Vec<_> = target.voters.iter().map(|voter| shown(*voter)).collect();
            tracing::info!(shard = %shard.id, ?voters, of = membership.expected.len(), "its voters change");
            shard.vote_by(target.voters.clone()).await?;
        }
        Ok(())
    }

    /// Before the first other replica is added: from now on a start takes the replicas from the checkpoints and the log, and never takes
    /// this node for the only one.
    async fn become_member(&self) -> std::io::Result<()> {
        if self.0.directory.lock().as_ref().is_none_or(|directory| directory.is_member().unwrap_or(true)) {
            return Ok(());
        }
        for shard in self.shards() {
            shard.checkpoint_beyond(shard.view.progress().end).await?;
        }
        match self.0.directory.lock().as_ref() {
            Some(directory) => directory.become_member().map_err(std::io::Error::other),
            None => Ok(()),
        }
    }

    /// Removes a node that doesn't come back from the cluster; its number is never used again.
    ///
    /// Once the removal may have begun, a failure is [`Code::UnknownOutcome`]: the cluster may still complete it.
    pub async fn remove_node(&self, number: u64) -> Result<ClusterStatus> {
        let meta = self.shard(ShardId::META);
        let rejected = |reason: String| Error::new(Code::InvalidArgument, reason);
        let unknown = |reason: String| {
            let advice =
                "it may still be removed, so leave it running and look at `duramenctl cluster status`";
            Error::new(
                Code::UnknownOutcome,
                format!("the removal of node {number} has not completed: {reason}; {advice}"),
            )
        };
        let Some(membership) = &self.0.membership else {
            return Err(rejected("this node is alone: there is nobody to take off".to_owned()));
        };
        // A follower makes every check itself, because the leader's rejections look like its failures on the wire.
        self.settle(meta).await?;
        let (members, is_leader) = (meta.members(), meta.is_leader());
        let Some(replica) = members.replicas.iter().copied().find(|replica| shown(*replica) == number) else {
            let all: Vec<_> = members.replicas.iter().map(|replica| shown(*replica).to_string()).collect();
            return Err(rejected(format!("there is no node {number}: the cluster has {}", all.join(", "))));
        };
        let mut voters = members.voters.clone();
        voters.remove(&replica);
        if voters.is_empty() {
            return Err(rejected(format!("node {number} is the last one: nobody else has the log")));
        }
        let responding = if is_leader {
            meta.answering(2 * membership.lease)
        } else {
            self.greet(membership).await;
            membership.reach.lock().answered.iter().copied().chain([membership.peers.me.replica]).collect()
        };
        let up = &voters & &responding;
        if up.len() <= voters.len() / 2 {
            let away: Vec<_> = voters.difference(&up).map(|voter| shown(*voter).to_string()).collect();
            let advice = format!("start node {}, or take that off first", away.join(", "));
            return Err(rejected(format!("without node {number} no majority would be up: {advice}")));
        }
        // If it died a moment ago, this waits for the next leaders, which report what it may have.
        let windows = self.rescued().await?;
        if windows.iter().any(|window| window.node == number && window.fate == WindowFate::PossiblyLost) {
            return Err(rejected(format!(
                "node {number} may have records that nobody else has: let it run until it has rescued them, or \
                 drop them with `duramenctl rescued --give-up {number}`"
            )));
        }
        if !is_leader {
            let leader =
                meta.leader().filter(|leader| *leader != membership.peers.me.replica).ok_or_else(|| {
                    Error::new(Code::Unavailable, "the leader of shard 0 is changing: try again")
                })?;
            let request = Bytes::copy_from_slice(&number.to_le_bytes());
            membership.peers.ask(leader, Kind::Leave, request, 2 * REMOVED).await.map_err(
                |error| match error {
                    Failed::Unsent(reason) => Error::new(Code::Unavailable, format!("{reason}: try again")),
                    Failed::Refused(reason) => {
                        Error::new(Code::UnknownOutcome, format!("the leader of shard 0 reports: {reason}"))
                    }
                    Failed::Lost(reason) => unknown(reason),
                },
            )?;
            // If this node is the one that left, it learns so before the command returns.
            self.greet(membership).await;
            return Ok(self.cluster());
        }
        let change = async {
            if members.voters.contains(&replica) || members.is_changing {
                meta.vote_by(voters).await?;
            } else {
                meta.drop_learners([replica].into()).await?;
            }
            // Until the other shards have followed, they may need it for their majority.
            let counts_on_it = |node: &u64| match membership.peers.greeting(*node) {
                Some(greeting) => greeting.known.iter().any(|known| known.replica == replica),
                None => self.replica_holders().contains(&replica),
            };
            while up.iter().all(counts_on_it) {
                tokio::time::sleep(AT_FIRST).await;
            }
            Ok(())
        };
        let changed: std::io::Result<()> = tokio::time::timeout(REMOVED, change)
            .await
            .map_err(|_| unknown("not every shard has committed it yet".to_owned()))?;
        changed.map_err(|error| {
            unknown(if meta.is_leader() {
                error.to_string()
            } else {
                "shard 0 changed its leader".to_owned()
            })
        })?;
        tracing::info!(node = number, "a node was taken off the cluster");
        Ok(self.cluster())
    }
}
