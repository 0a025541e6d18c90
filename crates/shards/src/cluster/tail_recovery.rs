//! Clears the suspicion of a cut WAL tail, and keeps the sync mark exact while that would be impossible.
//!
//! Each shard's `TailGuard` has the rules. This module asks the peers for what the guards need.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use duramen_archive::Blocking;
use duramen_replication::peers::{KnownPeer, Peers, ReplicaId, UNREACHABLE_AFTER};
use duramen_replication::shard::{Probes, Shard};
use duramen_types::{EntryId, FeatureLevel, ShardId, Term};
use duramen_wal::Wal;
use futures::future::join_all;
use parking_lot::Mutex;

use crate::shard_map::ShardMap;

/// The pause between two rounds of probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a leader may take to commit a tick, in addition to a lease.
const TICK_TIMEOUT: Duration = Duration::from_secs(1);

/// Why an operator's override was rejected. The node stays suspect.
#[derive(Debug, thiserror::Error)]
pub(super) enum OverrideError {
    #[error(
        "this node's WAL is not suspect, so there is no loss to accept: send the command to the node that `cluster status` names"
    )]
    NotSuspect,
    #[error(
        "this node and the nodes that respond are no majority of shard {0}, so accepting the loss would not help: start more nodes"
    )]
    NoMajority(ShardId),
    #[error(
        "the archive has entries of shard {0} that neither this node nor a node that responds has, so continuing would discard \
         them: run `duramen-restore salvage` (runbook, \"Cluster majority lost\")"
    )]
    ArchiveIsAhead(ShardId),
    #[error("node {0} has not confirmed that offsets will be reused; try again")]
    Unconfirmed(ReplicaId),
    #[error(transparent)]
    Failed(#[from] duramen_api::Error),
}

#[derive(Debug)]
pub(super) struct TailRecovery {
    peers: Arc<Peers>,
    wal: Wal,
    shards: ShardMap,
    blocking: Blocking,
    lease: Duration,
    /// The nodes whose responses were missing in the last round of probes.
    awaited: Mutex<BTreeSet<ReplicaId>>,
    /// When each node last responded in a status exchange, as this node's uptime.
    responded: Mutex<BTreeMap<ReplicaId, Duration>>,
    /// What the sync mark was last set to.
    is_exact: Mutex<Option<bool>>,
    has_accepted_loss: AtomicBool,
}

impl TailRecovery {
    pub(super) fn new(
        peers: Arc<Peers>,
        wal: Wal,
        shards: ShardMap,
        blocking: Blocking,
        lease: Duration,
    ) -> Self {
        Self {
            peers,
            wal,
            shards,
            blocking,
            lease,
            awaited: Mutex::default(),
            responded: Mutex::default(),
            is_exact: Mutex::default(),
            has_accepted_loss: AtomicBool::new(false),
        }
    }

    /// Runs until the WAL is no longer suspect.
    pub(super) async fn run(&self) {
        if !self.wal.is_suspect() {
            return;
        }
        tracing::warn!(
            "the WAL tail was cut: this node stays out of elections until its peers rule out a loss"
        );
        // An election that the previous process voted in has ended by then.
        tokio::time::sleep(self.lease).await;
        loop {
            let awaited = join_all(self.untrusted().map(|shard| self.advance(shard))).await;
            *self.awaited.lock() = awaited.into_iter().flatten().collect();
            if self.untrusted().next().is_none() {
                let wal = self.wal.clone();
                // A term that this process leads began after the cut.
                let last_term =
                    |shard: &Shard| Term::new(shard.term().saturating_sub(shard.is_leader().into()));
                let terms: Vec<_> =
                    self.shards.replicas().iter().map(|shard| (shard.id, last_term(shard))).collect();
                let clear = move || wal.record_incomplete(&terms).and_then(|()| wal.clear_suspect());
                match self.blocking.run(clear).await {
                    Ok(Ok(())) => {
                        return tracing::info!(
                            "this node has everything that it may have acknowledged, and votes again"
                        );
                    }
                    failed => tracing::debug!(?failed, "the suspect flag can't be removed; retrying"),
                }
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    /// Why this node takes no part in elections, if it doesn't.
    pub(super) fn problem(&self) -> Option<String> {
        self.untrusted_and_assigned().next()?;
        let awaited: Vec<String> = self.awaited.lock().iter().map(|node| node.to_string()).collect();
        if awaited.is_empty() {
            return Some(
                "its WAL tail was cut, and it stays out of elections until it has caught up".to_owned(),
            );
        }
        Some(format!(
            "its WAL tail was cut, and only node {} can rule out a loss: start it. If it is gone, see the runbook, \"WAL tail cut\"",
            awaited.join(", ")
        ))
    }

    /// Takes the bound from the voters that respond, and excludes the others, whose disks may hold lost entries. Returns those.
    ///
    /// `archived` has each shard's last archived entry. A leader without it could never archive again. `announce` stores the
    /// exclusions and tells the peers, before any of them can be elected. `begin_history` returns the peers that have received
    /// the new history. See also [`Self::outdated_nodes`].
    pub(super) async fn accept_loss(
        &self,
        archived: &BTreeMap<ShardId, EntryId>,
        begin_history: impl Future<Output = duramen_api::Result<Vec<ReplicaId>>>,
        announce: impl Future<Output = ()>,
    ) -> Result<BTreeSet<ReplicaId>, OverrideError> {
        let probed =
            join_all(self.untrusted_and_assigned().map(async |shard| (shard, self.probe(shard).await))).await;
        if probed.is_empty() {
            return Err(OverrideError::NotSuspect);
        }
        for (shard, (probes, _)) in &probed {
            let voters = shard.replica_set().voters;
            let present = voters.iter().filter(|voter| **voter == self.peers.id() || probes.has(**voter));
            if present.count() <= voters.len() / 2 {
                return Err(OverrideError::NoMajority(shard.id));
            }
            if archived.get(&shard.id).is_some_and(|id| !shard.tail_guard.any_log_reaches(probes, *id)) {
                return Err(OverrideError::ArchiveIsAhead(shard.id));
            }
        }
        // A leader that didn't know of the loss would reuse offsets without telling the consumers.
        let confirmed = begin_history.await?;
        for (shard, (probes, _)) in &probed {
            let mut voters = shard.replica_set().voters.into_iter();
            if let Some(node) = voters.find(|node| probes.has(*node) && !confirmed.contains(node)) {
                return Err(OverrideError::Unconfirmed(node));
            }
        }
        self.has_accepted_loss.store(true, Ordering::Relaxed);
        let ignored: BTreeSet<ReplicaId> =
            probed.iter().flat_map(|(_, (_, missing))| missing).copied().collect();
        ignored.iter().for_each(|node| self.peers.exclude(*node));
        announce.await;
        for (shard, (probes, _)) in probed {
            shard.tail_guard.limit_to(probes.bound()).await;
            // Storing the term fails only while the vote from before the restart still has its lease.
            while shard.tail_guard.is_suspect() && shard.failure().is_none() {
                tokio::time::sleep(PROBE_INTERVAL).await;
                shard.tail_guard.limit_to(probes.bound()).await;
            }
        }
        Ok(ignored)
    }

    /// The numbers of the peers, except the `ignored` ones, whose release responds to a new history without storing it.
    pub(super) fn outdated_nodes(&self, ignored: &BTreeSet<ReplicaId>) -> Vec<u64> {
        let is_outdated = |node: &ReplicaId| {
            self.peers.levels_of(*node).is_some_and(|levels| levels.supported < FeatureLevel::TOPIC_RECOVERY)
        };
        let remaining = self.peers.table().into_keys().filter(|node| !ignored.contains(node));
        remaining.filter(is_outdated).map(ReplicaId::number).collect()
    }

    /// Whether an operator has told this process to continue without entries that it may have had.
    pub(super) fn has_accepted_loss(&self) -> bool {
        self.has_accepted_loss.load(Ordering::Relaxed)
    }

    /// After a status exchange: syncs the mark before every acknowledgement while another replica is unreachable.
    ///
    /// A write that tears then leaves no suspicion, which only that replica could have cleared.
    pub(super) async fn update_sync_mark(&self, responded_now: &[ReplicaId], uptime: Duration) {
        let wanted = {
            let mut responded = self.responded.lock();
            responded.extend(responded_now.iter().map(|node| (*node, uptime)));
            let others: BTreeSet<ReplicaId> =
                self.shards.serving_replicas().flat_map(|shard| self.witnesses(shard)).collect();
            responded.retain(|node, _| others.contains(node) || responded_now.contains(node));
            let silence =
                |node: &ReplicaId| uptime.saturating_sub(responded.get(node).copied().unwrap_or_default());
            if others.iter().all(|node| responded_now.contains(node)) {
                false
            } else if others.iter().any(|node| silence(node) >= UNREACHABLE_AFTER) {
                true
            } else {
                return;
            }
        };
        if self.is_exact.lock().replace(wanted) != Some(wanted) {
            let wal = self.wal.clone();
            // A failure has stopped the WAL, and the node exits.
            let _ = self.blocking.run(move || wal.set_exact_mark(wanted)).await;
        }
    }

    fn untrusted(&self) -> impl Iterator<Item = &Arc<Shard>> {
        self.shards.replicas().iter().filter(|shard| !shard.tail_guard.is_trusted())
    }

    /// The other untrusted replicas only wait for their leader to make them dormant.
    fn untrusted_and_assigned(&self) -> impl Iterator<Item = &Arc<Shard>> {
        self.untrusted().filter(|shard| self.shards.is_assigned(shard.id))
    }

    /// One round for one shard; returns the nodes that it still waits for.
    async fn advance(&self, shard: &Shard) -> BTreeSet<ReplicaId> {
        let guard = &shard.tail_guard;
        let (probes, missing) = self.probe(shard).await;
        let bound = if missing.is_empty() {
            Some(probes.bound())
        } else {
            guard.bound_by_commit(&self.peers, &probes, TICK_TIMEOUT + self.lease).await
        };
        if let Some(bound) = bound {
            guard.limit_to(bound).await;
        }
        guard.trust_if_caught_up();
        if guard.is_trusted() { BTreeSet::new() } else { missing }
    }

    /// The responses of the shard's witnesses, and the witnesses that gave none.
    async fn probe(&self, shard: &Shard) -> (Probes, BTreeSet<ReplicaId>) {
        let probes = shard.tail_guard.probe(&self.peers, self.witnesses(shard)).await;
        // Asked again, because a peer that responded for the first time may have named further nodes.
        let missing = self.witnesses(shard).into_iter().filter(|node| !probes.has(*node)).collect();
        (probes, missing)
    }

    /// The other nodes that may have formed a majority with this one.
    ///
    /// The cut tail may have held a membership change. So learners count too, and so do replicas that only the peers know.
    fn witnesses(&self, shard: &Shard) -> BTreeSet<ReplicaId> {
        let mut nodes = shard.replica_set().replicas;
        if self.shards.placement().is_some() {
            // The shard may have moved to any member, and every member responds to probes.
            nodes.extend(self.shards.members().replicas);
        }
        if self.wal.is_suspect() {
            let peers = self.peers.table();
            if nodes.is_empty() {
                nodes.extend(peers.keys());
            }
            let statuses: Vec<_> =
                nodes.iter().filter_map(|node| peers.get(node)?.greeting.as_ref()).collect();
            nodes.extend(statuses.iter().flat_map(|status| &status.known).map(KnownPeer::id));
        }
        nodes.remove(&self.peers.id());
        nodes
    }
}
