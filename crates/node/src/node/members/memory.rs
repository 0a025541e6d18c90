//! `peers.json`: what a node remembers of its cluster across a restart. Without the file it learns all of that again from the others.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use duramen_replication::peers::{Known, Me, Peers};
use duramen_types::{ClusterId, ShardId};
use duramen_wal::datadir::DataDir;
use duramen_wal::durable;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::{Membership, Node};

/// How often the file is written while nothing changes except how far the others are.
const EVERY: Duration = Duration::from_secs(60);
const LARGEST: u64 = 1 << 20;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct File {
    cluster: ClusterId,
    replica: u64,
    /// The node has been in a committed list of replicas: if it is in none now, it was taken off.
    joined: bool,
    barred: Option<String>,
    /// The other members, followed by removed ones that `cluster.join` may still name. The latter have no positions.
    peers: Vec<Known>,
}

impl File {
    fn read(directory: &DataDir) -> Option<Self> {
        serde_json::from_slice(&durable::read_file(&**directory.disk(), &directory.peers(), LARGEST).ok()?)
            .ok()
    }

    /// The stored file if it belongs to `me`, and otherwise an empty one.
    fn of(directory: &DataDir, me: &Me) -> Self {
        let (cluster, replica) = (me.cluster, me.replica);
        let stored = Self::read(directory).filter(|file| (file.cluster, file.replica) == (cluster, replica));
        stored.unwrap_or(Self { cluster, replica, joined: false, barred: None, peers: Vec::new() })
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
pub(in crate::node) fn stored_identity(directory: &DataDir) -> Option<(ClusterId, u64)> {
    File::read(directory).filter(|file| !file.peers.is_empty()).map(|file| (file.cluster, file.replica))
}

/// Whether the directory remembers other nodes. That shows a cluster member even if its `node.json` is corrupt.
pub fn has_had_peers(directory: &DataDir) -> bool {
    stored_identity(directory).is_some()
}

pub(super) fn known_peers(directory: &DataDir, me: &Me) -> Vec<Known> {
    File::of(directory, me).peers
}

/// Makes every release refuse to start this member again; durable when it returns.
pub(super) fn store_fence(directory: &DataDir, me: &Me, reason: String) -> io::Result<()> {
    File { barred: Some(reason), ..File::of(directory, me) }.write(directory)
}

#[derive(Debug)]
pub(in crate::node) struct Memory {
    joined: AtomicBool,
    /// The addresses of the nodes that were members at some time, until the cluster has as many as `cluster.join` names.
    former_members: parking_lot::Mutex<BTreeMap<u64, String>>,
    /// The file, and the node's uptime when it was written.
    written: Mutex<Option<(File, Duration)>>,
}

impl Memory {
    /// Tells `peers` what the file says; the error is why the directory was barred.
    pub(in crate::node) fn recall(directory: &DataDir, peers: &Peers) -> Result<Self, String> {
        let file = File::of(directory, &peers.me);
        if let Some(reason) = file.barred {
            return Err(reason);
        }
        file.peers.iter().for_each(|known| peers.heard_of(known));
        // The file must exist before the first checkpoint does, or a founder would look like a former single node after a crash. A
        // disk that can't take it takes no checkpoint either.
        let is_stored = File::read(directory).as_ref() == Some(&file) || file.write(directory).is_ok();
        Ok(Self {
            joined: AtomicBool::new(file.joined),
            former_members: parking_lot::Mutex::new(
                file.peers.iter().map(|known| (known.replica, known.address.clone())).collect(),
            ),
            written: Mutex::new(is_stored.then_some((file, Duration::ZERO))),
        })
    }

    /// The nodes that were removed and not replaced at their address. `current` has the other members, and `is_complete` says that
    /// the cluster has as many as `cluster.join` names.
    pub(super) fn departed(
        &self,
        current: &BTreeMap<u64, String>,
        is_complete: bool,
    ) -> BTreeMap<u64, String> {
        let mut former = self.former_members.lock();
        former.retain(|_, address| !is_complete && !current.values().any(|other| other == address));
        former.retain(|node, _| !current.contains_key(node));
        let departed = former.clone();
        former.extend(current.clone());
        departed
    }
}

impl Node {
    pub(super) fn has_joined(&self, membership: &Membership) -> bool {
        let is_in = self.shard(ShardId::META).committed_replicas().contains(&membership.peers.me.replica);
        membership.memory.joined.fetch_or(is_in, Ordering::Relaxed) || is_in
    }

    /// See [`Memory::departed`].
    pub(super) fn departed(&self, membership: &Membership) -> BTreeMap<u64, String> {
        let (members, peers) = (self.shard(ShardId::META).members().replicas, membership.peers.all());
        let others = peers.into_iter().filter(|(node, _)| members.contains(node));
        let current = others.map(|(node, peer)| (node, peer.address)).collect();
        membership.memory.departed(&current, members.len() >= membership.expected.len())
    }

    /// Writes the file if that is due; a power cut leaves the old one or the new one.
    pub(in crate::node) async fn remember(&self, membership: &Membership) {
        let mut written = membership.memory.written.lock().await;
        let Some(directory) = self.0.directory.lock().clone() else { return };
        let (mut peers, mut departed) = (self.known(membership), self.departed(membership));
        departed.retain(|node, _| peers.iter().all(|known| known.replica != *node));
        peers.extend(departed.into_iter().map(|(replica, address)| Known {
            replica,
            address,
            kept: Vec::new(),
        }));
        let file = File {
            cluster: membership.peers.me.cluster,
            replica: membership.peers.me.replica,
            joined: self.has_joined(membership),
            barred: membership.peers.barred.get().cloned(),
            peers,
        };
        let is_due = written.as_ref().is_none_or(|(before, at)| {
            let is_time = self.uptime() >= *at + EVERY || self.0.closing.is_cancelled();
            (is_time && *before != file) || before.without_positions() != file.without_positions()
        });
        if !is_due {
            return;
        }
        let (copy, node) = (file.clone(), self.description().node);
        let loss = membership.peers.fenced().filter(|fence| fence.allows_rejoin()).map(ToString::to_string);
        let write = move || {
            // First, because a crash that left only the fence would make the node wait for an operator.
            loss.map_or(Ok(()), |reason| directory.require_rejoin(node, &reason))
                .map_err(io::Error::other)?;
            copy.write(&directory)
        };
        match self.blocking().run(write).await {
            Ok(Ok(())) => *written = Some((file, self.uptime())),
            failed => tracing::debug!(?failed, "peers.json can't be written; it is tried again"),
        }
    }
}

#[cfg(test)]
mod golden;
