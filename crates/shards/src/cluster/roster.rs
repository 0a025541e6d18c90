//! The cluster's nodes as this node knows them, and `peers.json`, which keeps that across a restart.
//!
//! Without the file, a node learns it again from its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use duramen_config::{Config, Replicas};
use duramen_replication::peers::{KnownPeer, LocalIdentity, Peers, ReplicaId, UNREACHABLE_AFTER};
use duramen_replication::shard::Shard;
use duramen_types::ClusterId;
use duramen_wal::datadir::DataDir;
use duramen_wal::durable;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::bootstrap::{VoterTarget, join_addresses};
use crate::local::LocalNode;

/// How often the file is written if only the peers' positions have changed.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
const MAX_FILE_BYTES: u64 = 1 << 20;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct PeersFile {
    cluster: ClusterId,
    replica: u64,
    /// The node has been in a committed membership. If it is in none now, it was removed.
    joined: bool,
    barred: Option<String>,
    /// The other members, followed by removed ones that `cluster.join` may still name. The latter have no positions.
    peers: Vec<KnownPeer>,
    /// See [`Roster::predecessors`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    predecessors: Vec<u64>,
}

impl PeersFile {
    fn read(directory: &DataDir) -> Option<Self> {
        serde_json::from_slice(
            &durable::read_file(&**directory.disk(), &directory.peers(), MAX_FILE_BYTES).ok()?,
        )
        .ok()
    }

    /// The stored file if it belongs to `me`, and otherwise an empty one.
    fn of(directory: &DataDir, me: &LocalIdentity) -> Self {
        let cluster = me.cluster;
        let replica = me.replica;
        let stored = Self::read(directory).filter(|file| (file.cluster, file.replica) == (cluster, replica));
        stored.unwrap_or(Self {
            cluster,
            replica,
            joined: false,
            barred: None,
            peers: Vec::new(),
            predecessors: Vec::new(),
        })
    }

    /// A power cut leaves the old file or the new one.
    fn write(&self, directory: &DataDir) -> io::Result<()> {
        let bytes = serde_json::to_vec(self).expect("numbers and texts are JSON");
        durable::write_file(&**directory.disk(), &directory.peers(), &bytes)
    }

    fn without_positions(&self) -> Self {
        let mut file = self.clone();
        // An exclusion is stored as a position, and must not wait.
        file.peers.iter_mut().for_each(|known| known.kept.truncate(usize::from(known.is_excluded())));
        file
    }
}

/// The cluster and the replica number that `peers.json` names, if the node had peers.
pub fn stored_identity(directory: &DataDir) -> Option<(ClusterId, ReplicaId)> {
    PeersFile::read(directory)
        .filter(|file| !file.peers.is_empty())
        .map(|file| (file.cluster, ReplicaId::new(file.replica)))
}

/// Whether the directory remembers other nodes. That shows a cluster member even if its `node.json` is corrupt.
pub fn has_had_peers(directory: &DataDir) -> bool {
    stored_identity(directory).is_some()
}

pub fn known_peers(directory: &DataDir, me: &LocalIdentity) -> Vec<KnownPeer> {
    PeersFile::of(directory, me).peers
}

/// Prevents every release from starting this member again. The change is durable when this returns.
pub fn store_fence(directory: &DataDir, me: &LocalIdentity, reason: String) -> io::Result<()> {
    PeersFile { barred: Some(reason), ..PeersFile::of(directory, me) }.write(directory)
}

/// The directory was fenced in an earlier run, for the stored reason.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Fenced(String);

/// The state of `peers.json`. It is loaded before the shards start.
#[derive(Debug)]
pub struct StoredRoster {
    joined: AtomicBool,
    /// This process has started before the node joined, so it has the address at which the node joins.
    started_as_new: bool,
    predecessors: parking_lot::Mutex<BTreeSet<ReplicaId>>,
    /// The addresses of the nodes that were members at some time, until the cluster has as many as `cluster.join` names.
    former_members: parking_lot::Mutex<BTreeMap<ReplicaId, String>>,
    /// The file, and the node's uptime when it was written.
    written: Mutex<Option<(PeersFile, Duration)>>,
}

impl StoredRoster {
    /// Reads the file, and tells `peers` what it says.
    pub fn load(directory: &DataDir, peers: &Peers) -> Result<Self, Fenced> {
        let file = PeersFile::of(directory, &peers.me);
        if let Some(reason) = file.barred {
            return Err(Fenced(reason));
        }
        file.peers.iter().for_each(|known| peers.merge(known));
        // The file must exist before the first checkpoint does. Otherwise, after a crash, a bootstrapping node would look like a former
        // single node. A disk that can't store this file can't store a checkpoint either.
        let is_stored = PeersFile::read(directory).as_ref() == Some(&file) || file.write(directory).is_ok();
        Ok(Self {
            joined: AtomicBool::new(file.joined),
            started_as_new: !file.joined,
            predecessors: parking_lot::Mutex::new(
                file.predecessors.iter().copied().map(ReplicaId::new).collect(),
            ),
            former_members: parking_lot::Mutex::new(
                file.peers.iter().map(|known| (known.id(), known.address.clone())).collect(),
            ),
            written: Mutex::new(is_stored.then_some((file, Duration::ZERO))),
        })
    }

    /// The nodes that were removed and not replaced at their address. `current` has the other members, and `is_complete` says that
    /// the cluster has as many as `cluster.join` names.
    pub(super) fn departed(
        &self,
        current: &BTreeMap<ReplicaId, String>,
        is_complete: bool,
    ) -> BTreeMap<ReplicaId, String> {
        let mut former = self.former_members.lock();
        former.retain(|_, address| !is_complete && !current.values().any(|other| other == address));
        former.retain(|node, _| !current.contains_key(node));
        let departed = former.clone();
        former.extend(current.clone());
        departed
    }
}

/// Who belongs to the cluster.
#[derive(Debug)]
pub(super) struct Roster {
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    /// The addresses in `cluster.join`.
    pub(super) expected: Vec<String>,
    /// `cluster.replicas`.
    pub(super) configured_replicas: Option<Replicas>,
    /// `cluster.lease`.
    pub(super) lease: Duration,
    pub(super) voter_target: VoterTarget,
    stored: StoredRoster,
}

impl Roster {
    pub(super) fn new(
        local: Arc<LocalNode>,
        peers: Arc<Peers>,
        stored: StoredRoster,
        voter_target: VoterTarget,
        config: &Config,
    ) -> Self {
        Self {
            local,
            peers,
            expected: join_addresses(config),
            configured_replicas: config.cluster.replicas,
            lease: config.cluster.lease,
            voter_target,
            stored,
        }
    }

    /// The voters without which this node accepts no appends.
    pub(super) fn required_voters(&self) -> usize {
        self.voter_target.required(self.departed().len())
    }

    /// The addresses and log positions of the nodes that have a replica.
    pub(super) fn known(&self) -> Vec<KnownPeer> {
        for shard in self.local.shards.replicas() {
            for (replica, end) in shard.acknowledged_ends() {
                self.peers.record_committed_end(replica, shard.id, end);
            }
        }
        let holders = self.local.shards.replica_holders();
        let peers = self.peers.table().into_iter().filter(|(replica, _)| holders.contains(replica));
        peers
            .map(|(replica, peer)| KnownPeer {
                replica: replica.get(),
                address: peer.address,
                kept: peer.kept,
            })
            .collect()
    }

    /// The node that leads the shard with a majority, as far as this node can tell.
    ///
    /// After the loss of a majority, the Raft group still names its last leader.
    pub(super) fn leader_of(&self, shard: &Shard) -> Option<ReplicaId> {
        let leader = shard.leader_id()?;
        // Among more than three voters, a follower may hear from a leader that has no majority. A leader that has just started has not
        // reached any peer yet.
        let lacks_majority = shard.voters() > 3
            && self.peers.status_of(leader).is_some_and(|status| {
                let voters = shard.replica_set().voters;
                let reached = voters
                    .iter()
                    .filter(|voter| **voter == leader || status.reachable().any(|node| node == **voter));
                status.uptime >= UNREACHABLE_AFTER && reached.count() <= voters.len() / 2
            });
        let leads = shard.has_recent_contact() && !lacks_majority;
        leads.then_some(leader)
    }

    /// Whether `cluster recover` has excluded the node.
    pub(super) fn is_lost(&self, node: ReplicaId) -> bool {
        self.local.shards.placement().is_some_and(|map| map.lost.contains(&node))
    }

    pub(super) fn has_joined(&self) -> bool {
        let is_in = self.local.shards.meta().committed_replica_ids().contains(&self.peers.id());
        self.stored.joined.fetch_or(is_in, Ordering::Relaxed) || is_in
    }

    /// The members that had this node's address when it joined, and that it therefore replaces (ADR 56).
    pub(super) fn predecessors(&self) -> BTreeSet<ReplicaId> {
        let mut predecessors = self.stored.predecessors.lock();
        if self.stored.started_as_new {
            let address = self.peers.address();
            let same = self.peers.table().into_iter().filter(|(_, peer)| peer.address == address);
            predecessors.extend(same.map(|(node, _)| node));
        }
        predecessors.clone()
    }

    /// Whether `node`, which may be this one, has joined at the address of `former`. A member that has only moved there replaces nobody.
    pub(super) fn is_successor(&self, node: ReplicaId, former: ReplicaId) -> bool {
        if node == self.peers.id() {
            self.predecessors().contains(&former)
        } else {
            self.peers.is_successor(node, former)
        }
    }

    /// See [`StoredRoster::departed`].
    pub(super) fn departed(&self) -> BTreeMap<ReplicaId, String> {
        let members = self.local.shards.members().replicas;
        let peers = self.peers.table();
        let others = peers.into_iter().filter(|(node, _)| members.contains(node));
        let current = others.map(|(node, peer)| (node, peer.address)).collect();
        self.stored.departed(&current, members.len() >= self.expected.len())
    }

    /// Writes the file if that is due; a power cut leaves the old one or the new one.
    pub(super) async fn save(&self) {
        let mut written = self.stored.written.lock().await;
        let Some(directory) = self.local.directory.lock().clone() else { return };
        let mut peers = self.known();
        let mut departed = self.departed();
        departed.retain(|node, _| peers.iter().all(|known| known.id() != *node));
        peers.extend(departed.into_iter().map(|(replica, address)| KnownPeer {
            replica: replica.get(),
            address,
            kept: Vec::new(),
        }));
        let file = PeersFile {
            cluster: self.peers.me.cluster,
            replica: self.peers.id().get(),
            joined: self.has_joined(),
            barred: self.peers.barred.get().cloned(),
            peers,
            predecessors: self.predecessors().into_iter().map(ReplicaId::get).collect(),
        };
        let is_due = written.as_ref().is_none_or(|(before, at)| {
            let is_time = self.local.uptime() >= *at + SAVE_INTERVAL || self.local.closing.is_cancelled();
            (is_time && *before != file) || before.without_positions() != file.without_positions()
        });
        if !is_due {
            return;
        }
        let copy = file.clone();
        let node = self.local.description.node;
        let loss = self.peers.fenced().filter(|fence| fence.allows_rejoin()).map(ToString::to_string);
        let write = move || {
            // First, because a crash that left only the fence would make the node wait for an operator.
            loss.map_or(Ok(()), |reason| directory.require_rejoin(node, &reason))
                .map_err(io::Error::other)?;
            copy.write(&directory)
        };
        match self.local.blocking.run(write).await {
            Ok(Ok(())) => *written = Some((file, self.local.uptime())),
            failed => tracing::debug!(?failed, "failed to write peers.json; retrying"),
        }
    }
}

#[cfg(test)]
mod golden;
