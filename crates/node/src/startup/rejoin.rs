//! A member whose files are corrupt waits outside Raft until its cluster proves that it doesn't need them. Then it sets them aside.
//!
//! The proof is a tick that each shard commits without this node: a majority of the other voters then has every committed entry.
//! Until then nothing in the directory changes, because it may hold the only copy of a record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use duramen_config::Config;
use duramen_replication::peers::{
    Hello, Levels, LocalIdentity, PeerStatus, Peers, REPLACE_ADVICE, ReplicaId, RpcError, SALVAGE_ADVICE,
    Transport,
};
use duramen_replication::shard::commit_tick_at;
use duramen_replication::time::HybridClock;
use duramen_shards::cluster::{STATUS_TIMEOUT, is_removal, join_addresses, known_peers, store_fence};
use duramen_types::{FeatureLevel, ShardId};
use duramen_wal::datadir::{DataDir, LOST};
use futures::future::join_all;

use super::rejection::Rejection;
use super::{StartError, StartupStatus};

const EXCHANGE_INTERVAL: Duration = Duration::from_millis(250);
/// How long a leader may take to commit a tick, in addition to a lease.
const TICK_TIMEOUT: Duration = Duration::from_secs(2);
/// After this time the files are examined again: an operator may have mounted a volume, or the archive may be back.
const RECHECK_AFTER: Duration = Duration::from_secs(30);

/// Why a corrupt member has not rejoined yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum Obstacle {
    #[error(
        "It will rejoin as a new member once the other nodes have committed without it, so start them. {SALVAGE_ADVICE}"
    )]
    NoProof,
    #[error(
        "It can't rejoin, because `{LOST}` in its data directory still has the files from an earlier \
         corruption; check the disk, and move that folder elsewhere"
    )]
    LostFolderInUse,
    #[error("It can't rejoin without cluster.join (--join); set it and restart the node")]
    NoJoinList,
    #[error(
        "It needs {needed} free bytes to rejoin, but has {available}; free some space outside the data directory"
    )]
    NoSpace { needed: u64, available: u64 },
    #[error("It was removed from the cluster, and will not rejoin; stop it")]
    Removed,
    #[error(
        "It will not rejoin, because the node at {0} has the same node number, so this data directory is a \
         copy; stop this node"
    )]
    Duplicate(String),
}

/// A member that is up, unready and out of Raft.
pub(super) struct Quarantine<'a> {
    config: &'a Config,
    directory: &'a DataDir,
    peers: Peers,
    clock: Arc<HybridClock>,
    /// What is wrong with the files.
    corruption: String,
    started: Duration,
    /// The shards that have committed a tick without this node.
    proven: BTreeSet<ShardId>,
}

/// The result of one status exchange.
#[derive(Default)]
struct Exchange {
    /// The nodes that accept this one as their member, each with its number of data shards.
    members: BTreeMap<ReplicaId, u16>,
    objection: Option<Obstacle>,
}

impl<'a> Quarantine<'a> {
    pub(super) fn new(
        config: &'a Config,
        directory: &'a DataDir,
        me: LocalIdentity,
        transport: Arc<dyn Transport>,
        clock: Arc<HybridClock>,
        corruption: String,
    ) -> Self {
        let peers = Peers::new(me, transport, Arc::clone(&clock));
        known_peers(directory, &peers.me).iter().for_each(|known| peers.merge(known));
        let started = clock.wall().monotonic();
        Self { config, directory, peers, clock, corruption, started, proven: BTreeSet::new() }
    }

    /// Returns once the files are set aside, or are due to be examined again. Fails if the node has no peer to rejoin.
    pub(super) async fn run(
        mut self,
        status: &StartupStatus,
        supported: FeatureLevel,
    ) -> Result<(), StartError> {
        if self.addresses().is_empty() {
            return Err(Rejection::CorruptWithoutPeers { corruption: self.corruption }.into());
        }
        let pinned = self.directory.pinned_level().unwrap_or(FeatureLevel::BASE);
        let levels = Levels::new(supported, pinned, FeatureLevel::BASE);
        let mut obstacle = self.local_obstacle().unwrap_or(Obstacle::NoProof);
        while self.uptime() < RECHECK_AFTER {
            let problem = format!("its data directory is corrupt: {}. {obstacle}", self.corruption);
            if status.report(&problem) {
                tracing::error!(
                    reason = problem,
                    "this node cannot take part in its cluster; its files are unchanged"
                );
            }
            let exchange = self.exchange_status(problem, levels).await;
            obstacle = match exchange.objection.or_else(|| self.local_obstacle()) {
                Some(obstacle) => obstacle,
                None if self.verify_replaceable(&exchange.members).await => return self.set_aside(),
                None => Obstacle::NoProof,
            };
            tokio::time::sleep(EXCHANGE_INTERVAL).await;
        }
        Ok(())
    }

    fn uptime(&self) -> Duration {
        self.clock.wall().monotonic().saturating_sub(self.started)
    }

    fn addresses(&self) -> BTreeSet<String> {
        let known = self.peers.table().into_values().map(|peer| peer.address);
        let reported = self.peers.reported_addresses().into_iter().map(|(_, address)| address);
        let all = join_addresses(self.config).into_iter().chain(known).chain(reported);
        all.filter(|address| !address.is_empty() && *address != self.peers.address()).collect()
    }

    fn available(&self) -> u64 {
        self.directory.disk().available(&self.directory.wal()).unwrap_or(0)
    }

    fn local_obstacle(&self) -> Option<Obstacle> {
        let disk = self.directory.disk();
        let wal = self.directory.wal();
        let mut needed = self.config.wal.reserve.as_u64() + 2 * self.config.wal.segment_size.as_u64();
        if self.config.archive.url.is_none() {
            // Without an archive, the new member receives the whole log.
            let files = disk.list(&wal).unwrap_or_default();
            needed +=
                files.iter().filter_map(|name| disk.open_read(&wal.join(name)).ok()?.len().ok()).sum::<u64>();
        }
        let available = self.available();
        if self.directory.has_lost_files() {
            Some(Obstacle::LostFolderInUse)
        } else if join_addresses(self.config).is_empty() {
            Some(Obstacle::NoJoinList)
        } else {
            (available < needed).then_some(Obstacle::NoSpace { needed, available })
        }
    }

    /// Sends this node's status to the others, so that their `cluster status` shows `problem` and their leaders accept a tick from this
    /// node.
    async fn exchange_status(&self, problem: String, levels: Levels) -> Exchange {
        let peers = &self.peers;
        let me = &self.peers.me;
        let status = PeerStatus {
            cluster: Some(me.cluster),
            replica: me.replica,
            address: peers.address(),
            process: me.process,
            uptime: self.uptime(),
            wall: self.clock.wall().now(),
            version: duramen_telemetry::VERSION.to_owned(),
            zone: self.config.node.zone.clone().unwrap_or_default(),
            available: self.available(),
            unfit: Some(problem),
            lease: self.config.cluster.lease,
            majority: join_addresses(self.config).len() as u64 / 2 + 1,
            ..PeerStatus::default()
        };
        let own = Hello::new(status, levels);
        let responses = self
            .addresses()
            .into_iter()
            .map(async |address| (peers.exchange_status(&address, &own, STATUS_TIMEOUT).await, address));
        let mut exchange = Exchange::default();
        for (response, address) in join_all(responses).await {
            match response {
                Ok(other) if other.status.id() == me.id() => {
                    exchange.objection = Some(Obstacle::Duplicate(address))
                }
                Ok(Hello { status: other, levels, .. }) => {
                    let node = other.id();
                    let shards = other.shards;
                    exchange.members.extend(
                        peers
                            .record_status(Arc::new(other), levels, Some(&address))
                            .ok()
                            .map(|()| (node, shards)),
                    );
                }
                Err(RpcError::Refused(reason)) if is_removal(&reason, me.id()) => {
                    exchange.objection = Some(Obstacle::Removed)
                }
                Err(error) => tracing::debug!(%address, %error, "the status exchange with a peer failed"),
            }
        }
        exchange
    }

    /// Whether every shard has committed a tick by now. Each member is asked, and only a shard's leader complies.
    async fn verify_replaceable(&mut self, members: &BTreeMap<ReplicaId, u16>) -> bool {
        let Some(data_shards) = members.values().copied().max() else { return false };
        let peers = &self.peers;
        let timeout = TICK_TIMEOUT + self.config.cluster.lease;
        let all = || (0..=data_shards).map(ShardId::new);
        let unproven = all().filter(|shard| !self.proven.contains(shard));
        let requests = unproven.flat_map(|shard| members.keys().map(move |node| (shard, *node)));
        let requests: Vec<_> = requests.collect();
        let ticks = requests
            .into_iter()
            .map(async |(shard, node)| commit_tick_at(peers, node, shard, timeout).await.map(|_| shard));
        let committed = join_all(ticks).await;
        self.proven.extend(committed.into_iter().flatten());
        all().all(|shard| self.proven.contains(&shard))
    }

    fn set_aside(&self) -> Result<(), StartError> {
        let me = &self.peers.me;
        let reason = format!(
            "node {} can't stay in its cluster: {}. {REPLACE_ADVICE}",
            me.id().number(),
            self.corruption
        );
        // Before anything moves: no release may start the old member on a part of its files.
        self.directory.require_rejoin(me.id().into(), &self.corruption)?;
        store_fence(self.directory, me, reason)?;
        self.directory.set_aside(me.id().into(), &self.corruption)?;
        tracing::warn!(
            node = me.id().number(),
            folder = %self.directory.root().join(LOST).display(),
            "the cluster has committed without this node; moved the node's files aside, and rejoining as a new member"
        );
        Ok(())
    }
}
