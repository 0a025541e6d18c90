//! The first half of a start: from a locked data directory to a recovered WAL that the node may use.
//!
//! A member whose files are corrupt gets no further. It waits in [`Quarantine`], and then starts again as a new node.

use std::io;
use std::sync::Arc;

use duramen_archive::{Blocking, Random, Store};
use duramen_config::Config;
use duramen_replication::peers::{
    LocalIdentity, Network, Peers, REPLACE_ADVICE, ReplicaId, SALVAGE_ADVICE, Transport,
};
use duramen_replication::shard::{ArchivedEntries, EntryReader, check_member_replica};
use duramen_replication::time::HybridClock;
use duramen_shards::archiving;
use duramen_shards::cluster::{StoredRoster, VoterTarget, has_had_peers, join_addresses, stored_identity};
use duramen_telemetry::Metrics;
use duramen_types::{Clock, ClusterId, FeatureLevel, Index, SegmentId, ShardId};
use duramen_wal::datadir::{self, DataDir, NODE, NodeDescription};
use duramen_wal::{SyncMarkPolicy, Wal};

use super::binding::{Binding, bind};
use super::rejoin::Quarantine;
use super::{StartError, StartupStatus, joining, wal_options};

/// What a start needs to open the node's storage.
pub(super) struct Opener<'a> {
    pub(super) config: &'a Config,
    pub(super) directory: &'a DataDir,
    pub(super) clock: &'a Arc<HybridClock>,
    pub(super) random: &'a Random,
    pub(super) store: Option<Store>,
    pub(super) blocking: Blocking,
    pub(super) metrics: &'a Arc<Metrics>,
    pub(super) status: &'a StartupStatus,
    /// `None` for a node without a peer port.
    pub(super) peer_port: Option<PeerPort>,
    /// The newest feature level of this release.
    pub(super) supported: FeatureLevel,
}

/// How this process appears to its peers.
pub(super) struct PeerPort {
    pub(super) network: Arc<dyn Network>,
    pub(super) address: String,
    pub(super) process: u64,
}

impl PeerPort {
    fn me(&self, cluster: ClusterId, replica: ReplicaId) -> LocalIdentity {
        LocalIdentity {
            cluster,
            replica: replica.get(),
            address: self.address.clone(),
            process: self.process,
        }
    }

    fn transport(&self) -> Arc<dyn Transport> {
        Arc::clone(&self.network) as Arc<dyn Transport>
    }
}

/// A data directory that is bound to its cluster and archive, with its recovered WAL. Nothing drives the WAL yet.
pub(super) struct Storage {
    pub(super) description: NodeDescription,
    pub(super) binding: Option<Binding>,
    pub(super) is_member: bool,
    pub(super) wal: Wal,
    pub(super) voter_target: VoterTarget,
    pub(super) peers: Option<(Arc<Peers>, StoredRoster)>,
    /// Stands in for corrupt entries, on a node with a peer port.
    pub(super) archived_entries: Option<Arc<ArchivedEntries>>,
}

enum Attempt {
    Opened(Box<Storage>),
    Corrupt { cluster: ClusterId, replica: ReplicaId, reason: String },
}

impl Opener<'_> {
    pub(super) async fn open(&self) -> Result<Storage, StartError> {
        if let Some(pinned) = self.directory.pinned_level().ok().filter(|pinned| *pinned > self.supported) {
            let dir = self.directory.root().to_owned();
            let found = pinned.get().into();
            let newest = self.supported.get().into();
            return Err(datadir::Error::Newer { dir, found, newest }.into());
        }
        self.directory.finish_leaving_branch()?;
        let has_peers = has_had_peers(self.directory);
        loop {
            let attempt = self.attempt().await.inspect_err(|error| {
                if has_peers && error.is_mismatch() {
                    tracing::error!(
                        "this data directory belongs to a cluster member, so do not rebuild it with \
                         `hydrate`. If the other nodes run with the same settings, its node.json may be \
                         corrupt. {REPLACE_ADVICE}. {SALVAGE_ADVICE}"
                    );
                }
            });
            let (cluster, replica, reason) = match attempt? {
                Attempt::Opened(storage) => match self.unless_replaced(*storage).await? {
                    Some(storage) => return Ok(storage),
                    None => continue,
                },
                Attempt::Corrupt { cluster, replica, reason } => (cluster, replica, reason),
            };
            self.metrics.observed().local_damage();
            let Some(port) = &self.peer_port else { return Err(StartError::Other(reason)) };
            let me = port.me(cluster, replica);
            let clock = Arc::clone(self.clock);
            let quarantine =
                Quarantine::new(self.config, self.directory, me, port.transport(), clock, reason);
            tokio::select! {
                biased;
                released = quarantine.run(self.status, self.supported) => released?,
                files = self.wait_until_replaced() => self.leave(&files)?,
            }
        }
    }

    /// The configured store, or `None` for a node without an archive.
    pub(super) async fn open_store(&self) -> Result<Option<Store>, StartError> {
        let (None, Some(url)) = (&self.store, &self.config.archive.url) else {
            return Ok(self.store.clone());
        };
        let options = archiving::store_options(&self.config.archive);
        Ok(Some(Store::open(url, &options, Arc::clone(self.clock.wall()), self.random.clone()).await?))
    }

    async fn attempt(&self) -> Result<Attempt, StartError> {
        let directory = self.directory;
        if let Some(corrupt) = self.check_identity()? {
            return Ok(corrupt);
        }
        let (description, binding) = self.join_and_bind().await?;
        let cluster = description.cluster;
        let replica = description.node.into();
        let is_member = directory.is_member()?;
        let voter_target =
            VoterTarget::load(directory, join_addresses(self.config).len(), self.peer_port.is_some())?;
        let peers = self.peer_port.as_ref().map(|port| {
            let peers = Peers::new(port.me(cluster, replica), port.transport(), Arc::clone(self.clock));
            StoredRoster::load(directory, &peers)
                .map(|stored| (Arc::new(peers), stored))
                .map_err(|fenced| StartError::Other(fenced.to_string()))
        });
        let peers = peers.transpose()?;
        let archived_entries = match &binding {
            Some(binding) if peers.is_some() => Some(Arc::new(ArchivedEntries::new(
                binding.store.clone(),
                binding.branch.clone(),
                self.blocking,
            ))),
            _ => None,
        };
        let wal = match self.open_wal(&description, is_member, archived_entries.as_ref()).await {
            Ok(wal) => wal,
            Err(error) if !is_member => return Err(error),
            Err(error) => {
                let reason = error.corruption().ok_or(error)?;
                return Ok(Attempt::Corrupt { cluster, replica, reason });
            }
        };
        let storage = Storage { description, binding, is_member, wal, voter_target, peers, archived_entries };
        Ok(Attempt::Opened(Box::new(storage)))
    }

    /// Finds a member that must not use its files whatever they hold, and completes a move to `.lost` that a crash interrupted.
    fn check_identity(&self) -> Result<Option<Attempt>, StartError> {
        let directory = self.directory;
        let marker = directory.rejoin_marker()?;
        if let Some(marker) = marker.as_ref().filter(|marker| marker.is_released) {
            directory.set_aside(marker.node, &marker.reason)?;
            return Ok(None);
        }
        let has_wal = || {
            directory
                .disk()
                .list(&directory.wal())
                .is_ok_and(|files| files.iter().any(|name| name.ends_with(".wal")))
        };
        let (identity, reason) = match (directory.node(), marker) {
            (Ok(Some(node)), Some(marker)) => (Some((node.cluster, node.node.into())), marker.reason),
            (Ok(None), _) if self.peer_port.is_some() && has_wal() => {
                (stored_identity(directory), "node.json is missing".to_owned())
            }
            (Ok(_), _) => return Ok(None),
            (Err(error), _) => match error.node_corruption().zip(stored_identity(directory)) {
                Some((reason, identity)) => (Some(identity), format!("cannot read node.json: {reason}")),
                None => return Err(error.into()),
            },
        };
        Ok(identity.map(|(cluster, replica)| Attempt::Corrupt { cluster, replica, reason }))
    }

    async fn join_and_bind(&self) -> Result<(NodeDescription, Option<Binding>), StartError> {
        let Self { config, directory, random, supported, .. } = *self;
        let clock: &Arc<dyn Clock> = self.clock.wall();
        Box::pin(self.wait_for_failover()).await?;
        let Some(port) = &self.peer_port else {
            return bind(config, directory, self.store.clone(), clock, random, supported).await;
        };
        loop {
            joining::join(self, &*port.network).await?;
            match bind(config, directory, self.store.clone(), clock, random, supported).await {
                // Another node bootstraps the cluster.
                Err(error) if joining::lost_bootstrap_race(&error, config, directory) => {
                    directory.forget()?
                }
                bound => return bound,
            }
        }
    }

    /// Recovers the WAL. For a member it also checks that every replica can be recovered from it.
    async fn open_wal(
        &self,
        description: &NodeDescription,
        is_member: bool,
        archive: Option<&Arc<ArchivedEntries>>,
    ) -> Result<Wal, StartError> {
        let disk = self.directory.disk();
        let random = self.random.clone();
        let policy = match self.peer_port {
            _ if is_member => SyncMarkPolicy::Verify,
            Some(_) => SyncMarkPolicy::Keep,
            None => SyncMarkPolicy::Off,
        };
        let (wal, report) = Wal::open_with_mark(
            Arc::clone(disk),
            &self.directory.wal(),
            wal_options(&self.config.wal, description.node, Arc::clone(self.metrics)),
            policy,
            Arc::clone(self.clock.wall()),
            Box::new(move || SegmentId::from_random(random.bytes16())),
        )?;
        if self.config.local_retention.age.is_some() {
            wal.limit_age()?;
        }
        if let Some(cut) = &report.cut {
            tracing::warn!(
                file = %cut.file.display(), offset = cut.offset, reason = cut.reason,
                "truncated the unsynced tail of the WAL"
            );
        }
        // The streams of the further shards would seem not to exist.
        if wal.log_state(ShardId::new(description.shards.saturating_add(1))).end > Index::ZERO {
            let file = self.directory.root().join(NODE);
            let shards = description.shards;
            let reason =
                format!("{} is corrupt: it specifies {shards} shards, but the WAL has more", file.display());
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("{reason}. Correct the shard count in that file"),
            )
            .into());
        }
        if !is_member {
            return Ok(wal);
        }
        for shard in (0..=description.shards).map(ShardId::new) {
            let reader =
                EntryReader { shard, wal: wal.clone(), blocking: self.blocking, archive: archive.cloned() };
            check_member_replica(&reader, &**disk, &self.directory.checkpoint()).await?;
        }
        Ok(wal)
    }
}
