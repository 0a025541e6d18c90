//! Starting and stopping a node.

mod error;
mod status;
mod storage;

use std::sync::Arc;
use std::time::Duration;

use duramen_types::batch::Limits;
use duramen_types::{
    Acknowledgement, Compression, ControlOp, NodeId, ShardId, TenantName, TimestampPolicy, WindowScope,
};
use duramen_wal::datadir::DataDir;
use duramen_wal::{Fsync, WalOptions};
use futures::future::{BoxFuture, try_join_all};
use tokio::sync::{Semaphore, oneshot};
use tokio_util::sync::CancellationToken;

pub(super) use self::error::is_full;
pub use self::error::{Failure, StartError};
pub use self::status::StartupStatus;
use duramen_config::tls::Certificate;
use duramen_config::{self as config, Config, Patterns};
use duramen_replication::index::page_cache;
use duramen_replication::peers::{Network, Tcp};
use duramen_replication::shard::{Job, NotProposed, Room, Shard, Surroundings, Waiting, blocked};
use duramen_replication::time::{Age, HybridClock};
use duramen_telemetry::{Metrics, ShownCursors};

use self::storage::{Opener, PeerPort, Storage};
use super::binding::enter_history;
use super::damage::Damages;
use super::members::{self, Membership};
use super::probe::Probe;
use super::read::Places;
use super::{Environment, Inner, Node, Settings};
use crate::access::Access;
use crate::archive::{self, ArchiveTask};

/// How long a start waits for what the archive says: it must not be ahead of the log.
const FIRST_LOOK: Duration = Duration::from_secs(2);
/// How often a failure of the log is looked for.
const FAILURE_CHECK: Duration = Duration::from_millis(100);
/// How long the last answers to other nodes may take at a stop.
const LAST_ANSWERS: Duration = Duration::from_secs(1);
/// Memory for loaded index files of sealed ranges.
const INDEX_CACHE: usize = 32 << 20;

impl Node {
    /// Recovers the node in its data directory, or makes a new one there, and leads all its shards.
    ///
    /// A node that is new to its archive needs the store to be reachable; one that has been there before starts
    /// without it and archives once it is back.
    pub async fn start(config: &Config) -> Result<Self, StartError> {
        Self::start_in(Environment::machine(), config).await
    }

    /// Like [`Node::start`]. `status` says what the node waits for while it can't join its cluster, or while its files are corrupt.
    pub async fn start_with_status(config: &Config, status: &StartupStatus) -> Result<Self, StartError> {
        Self::start_over_tcp(Environment::machine(), config, status).await
    }

    /// Like [`Node::start`], on something else than this machine.
    pub async fn start_in(environment: Environment, config: &Config) -> Result<Self, StartError> {
        Self::start_over_tcp(environment, config, &StartupStatus::default()).await
    }

    async fn start_over_tcp(
        environment: Environment,
        config: &Config,
        status: &StartupStatus,
    ) -> Result<Self, StartError> {
        let certificate = Certificate::of_peers(&config.peers).map_err(StartError::Other)?;
        let node =
            Self::start_explained(environment, Arc::new(Tcp::new(certificate.clone())), config, status)
                .await?;
        certificate.into_iter().for_each(|certificate| node.watch_certificate(certificate));
        Ok(node)
    }

    /// Like [`Node::start_in`], with another way to the other nodes of its cluster.
    pub async fn start_among(
        environment: Environment,
        network: Arc<dyn Network>,
        config: &Config,
    ) -> Result<Self, StartError> {
        Self::start_explained(environment, network, config, &StartupStatus::default()).await
    }

    async fn start_explained(
        environment: Environment,
        network: Arc<dyn Network>,
        config: &Config,
        status: &StartupStatus,
    ) -> Result<Self, StartError> {
        let disk = Arc::clone(&environment.disk);
        let started = Self::start_on(environment, network, config, status).await;
        started.map_err(|error| error.explained(&*disk, config))
    }

    fn start_on<'a>(
        environment: Environment,
        network: Arc<dyn Network>,
        config: &'a Config,
        status: &'a StartupStatus,
    ) -> BoxFuture<'a, Result<Self, StartError>> {
        Box::pin(async move {
            let blocking = environment.blocking();
            let Environment { disk, clock, random, store, driver } = environment;
            // Taken first: a second node there fails before it touches anything.
            let mut port = None;
            if config.is_for_cluster() {
                port = Some(network.bind(config.peers_address()).await?);
            }
            let directory = match DataDir::open(Arc::clone(&disk), &config.node.data) {
                // A member rejoins. For any other node, the error comes again when the directory is bound.
                Err(error) if port.is_some() && error.node_corruption().is_some() => {
                    DataDir::open_unchecked(Arc::clone(&disk), &config.node.data)?
                }
                opened => opened?,
            };
            if port.is_none() && directory.is_member()? {
                if config.wal.fsync == config::Fsync::Interval {
                    let reason = "this data directory belongs to a cluster: set wal.fsync to \"always\"";
                    return Err(StartError::Other(reason.to_owned()));
                }
                port = Some(network.bind(config.peers_address()).await?);
            }
            let (hybrid, metrics) =
                (Arc::new(HybridClock::new(Arc::clone(&clock))), Arc::new(Metrics::new()));
            let peer_port = port.as_ref().map(|port| PeerPort {
                network,
                address: config.listen.advertise_peers.clone().unwrap_or_else(|| port.address()),
                process: u64::from_le_bytes(random.bytes16()[..8].try_into().expect("it has 16 bytes")),
            });
            let opener = Opener {
                config,
                directory: &directory,
                clock: &hybrid,
                random: &random,
                store,
                blocking,
                metrics: &metrics,
                status,
                peer_port,
            };
            let Storage { description, binding, is_member, wal, voter_target, peers, archived_entries } =
                opener.open().await?;
            let advised = |error: StartError| if is_member { error.of_member() } else { error };
            // A clock that was set back must not write before the cut. Its time may be later than its last entry.
            if let Some(cut) = description.cut {
                hybrid.recover(cut);
            }
            let access = Access::open(config, &directory, &description, &random, &metrics)
                .map_err(StartError::Other)?;
            match driver {
                None => wal.spawn_writer()?,
                Some(drive) => drop(tokio::spawn(drive(wal.clone()))),
            }
            for folder in [directory.index(), directory.checkpoint()] {
                disk.create_dir(&folder).map_err(|error| {
                    std::io::Error::new(error.kind(), format!("cannot create {}: {error}", folder.display()))
                })?;
            }
            let room = Arc::new(Room::default());
            let around = Surroundings {
                node: description.node,
                disk: Arc::clone(&disk),
                wal: wal.clone(),
                clock: Arc::clone(&hybrid),
                checkpoints: directory.checkpoint(),
                index: directory.index(),
                pages: page_cache(INDEX_CACHE),
                metrics: Arc::clone(&metrics),
                checkpoint_bytes: config.wal.checkpoint_bytes.as_u64(),
                blocking,
                room: Arc::clone(&room),
                peers: peers.as_ref().map(|(peers, _)| Arc::clone(peers)),
                lease: config.cluster.lease,
                window: peers.as_ref().map(|_| WindowScope {
                    cluster: description.cluster,
                    node: description.node,
                    bytes: config.cluster.window_bytes.as_u64(),
                    age: Duration::from_millis(
                        u64::try_from(config.cluster.window_age.as_millis()).unwrap_or(u64::MAX),
                    ),
                }),
            };
            let lead = async {
                let entered = match &binding {
                    Some(binding) if !is_member => {
                        enter_history(binding, &around, &directory, config).await?
                    }
                    _ => None,
                };
                let ids = (0..=description.shards).map(ShardId::new);
                let shards = try_join_all(ids.map(async |id| {
                    let archive = archived_entries.clone();
                    if is_member {
                        Shard::join_with(id, &around, archive).await
                    } else {
                        Shard::start_with(id, &around, archive).await
                    }
                }));
                Ok::<_, StartError>((shards.await?, entered))
            };
            let (shards, entered) = tokio::select! {
                shards = lead => shards.map_err(advised)?,
                // A running node waits for space. One that can't even be elected had better say so.
                full = blocked(&wal) => return Err(full.into()),
            };
            let shards: Vec<Arc<Shard>> = shards.into_iter().map(Arc::new).collect();
            let membership = peers.map(|(peers, memory)| {
                Membership::new(peers, memory, voter_target, config, &around, &shards)
            });
            let damages = Damages::new(&directory);
            let age = Age::new(Arc::clone(&clock), hybrid.latest());
            let archive = binding.map(|binding| {
                let settings = archive::Settings {
                    node: description.node,
                    cluster: description.cluster,
                    id: binding.description.archive,
                    branch: binding.branch,
                    restored: archive::Folders::of(&directory),
                    away: binding.away,
                    note: directory.archived(),
                    disk: Arc::clone(&disk),
                    archive: config.archive.clone(),
                    local_retention: config.local_retention.clone(),
                    blocking,
                    room: Arc::clone(&room),
                };
                ArchiveTask::spawn(
                    binding.store,
                    entered,
                    settings,
                    wal.clone(),
                    shards.clone(),
                    Arc::clone(&hybrid),
                    Arc::clone(&metrics),
                )
            });
            let byte_budget = usize::try_from(config.log.byte_budget.as_u64()).unwrap_or(usize::MAX);
            let mut settings = settings(config, byte_budget);
            // Only its directory says that it has a cluster: its configuration is a lone node's, where `local` is committed.
            if is_member && !config.is_for_cluster() && settings.acknowledgement == Acknowledgement::Local {
                settings.acknowledgement = Acknowledgement::Quorum;
            }
            let node = Self(Arc::new(Inner {
                settings,
                description,
                root: directory.root().to_owned(),
                checkpoints: directory.checkpoint(),
                directory: parking_lot::Mutex::new(Some(directory)),
                disk,
                wal,
                room,
                blocking,
                clock: hybrid,
                started: clock.monotonic(),
                shards,
                budget: Arc::new(Semaphore::new(byte_budget.min(Semaphore::MAX_PERMITS))),
                places: [(); 2].map(|()| Places::new(config.listen.readers, config.listen.header_timeout)),
                archive,
                metrics,
                damages,
                probe: Probe::default(),
                access,
                membership,
                closing: CancellationToken::new(),
            }));
            if node.shard(ShardId::META).is_leader() {
                node.create_default_tenant().await?;
            }
            if let Some((port, membership)) = port.zip(node.0.membership.as_ref()) {
                let door = Arc::new(members::Door(Arc::downgrade(&node.0)));
                let answering = tokio::spawn(port.serve(door, node.0.closing.clone()));
                *membership.door.lock() = Some(answering);
                tokio::spawn(members::run(Arc::downgrade(&node.0)));
                node.check_growth_with_peers(membership).await;
                if !is_member && node.0.archive.is_none() {
                    tokio::time::sleep(members::GREETED_WITHIN).await;
                }
            }
            // From now on a start finds out that the log is gone, as where its disk isn't mounted.
            let noted = async move |node: Node| members::note_log(&node).await;
            if is_member {
                tokio::spawn(noted(node.clone()));
            } else {
                noted(node.clone()).await;
            }
            if let Some(archive) = &node.0.archive {
                // A node that finds out later ends then, as far as the store lets it find out.
                archive.attempted(FIRST_LOOK).await;
                if let Some(reason) = archive.outdated() {
                    return Err(StartError::Other(reason));
                }
            }
            tokio::spawn(super::retention::run(Arc::downgrade(&node.0), age));
            crate::access::start(&node);
            let patterns = Patterns::parse(&config.telemetry.cursors).unwrap_or_default();
            let cursors = ShownCursors::new(config.telemetry.cursor_series, patterns);
            tokio::spawn(super::operator::keep_gauges(Arc::downgrade(&node.0), cursors));
            Ok(node)
        })
    }

    /// Waits for a failure after which nothing can be acknowledged any more: an fsync that failed, a shard whose group
    /// has stopped, or an archive or a cluster that is ahead of the log. The process must end then.
    pub async fn failed(&self) -> Failure {
        loop {
            if let Some(error) = self.wal().failure() {
                return Failure::Log(error);
            }
            if let Some(failure) = self.dead_shard() {
                return failure;
            }
            if let Some(reason) = self.outdated() {
                return Failure::Outdated(reason);
            }
            if let Some(membership) = &self.0.membership
                && let Some(reason) = membership.peers.barred.get()
            {
                self.remember(membership).await;
                return Failure::Outdated(reason.clone());
            }
            tokio::time::sleep(FAILURE_CHECK).await;
        }
    }

    /// After [`Node::failed`]: whether the failure is corruption from which a cluster member recovers by itself when it starts again.
    pub fn rejoins_after_restart(&self) -> bool {
        let Some(directory) = self.0.directory.lock().clone() else { return false };
        let has_corrupt_shard = self
            .shards()
            .iter()
            .any(|shard| shard.failure().is_some() && self.wal().unreadable(shard.id).is_some());
        directory.rejoin_marker().is_ok_and(|marker| marker.is_some())
            || (has_corrupt_shard && directory.is_member().unwrap_or(false))
    }

    fn outdated(&self) -> Option<String> {
        self.0.archive.as_ref()?.outdated()
    }

    /// The first shard whose group has stopped for good.
    pub(super) fn dead_shard(&self) -> Option<Failure> {
        let dead = self.shards().iter().find_map(|shard| Some((shard.id, shard.failure()?)));
        dead.map(|(shard, reason)| Failure::Shard { shard, reason })
    }

    async fn create_default_tenant(&self) -> Result<(), StartError> {
        let tenant = TenantName::parse("default").expect("the default tenant keeps the rule of names");
        let meta = self.shard(ShardId::META);
        if meta.view.state.read().has_tenant(&tenant) {
            return Ok(());
        }
        let (sender, outcome) = oneshot::channel();
        meta.submit(Job::Control(ControlOp::CreateTenant { tenant }, Waiting::for_outcome(sender)));
        match outcome.await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(NotProposed::Log(error))) => Err(match &*error {
                duramen_wal::Error::DiskFull { dir, available, reserve } => {
                    StartError::NoRoom { dir: dir.clone(), available: *available, reserve: *reserve }
                }
                error => StartError::Other(format!("creating tenant `default`: {error}")),
            }),
            Ok(Err(reason)) => Err(StartError::Other(format!("creating tenant `default`: {reason}"))),
            Err(_) => Err(StartError::Other("creating tenant `default`: the meta shard stopped".to_owned())),
        }
    }

    /// Stops the node: archives what is committed within `timeout`, saves checkpoints, seals the log.
    ///
    /// What is not archived by then stays on the local disk and is archived after the next start. New operations fail
    /// from the moment of the call.
    pub async fn shutdown(&self, timeout: Duration) -> Result<(), StartError> {
        self.stop(timeout).await
    }

    fn stop(&self, timeout: Duration) -> BoxFuture<'_, Result<(), StartError>> {
        Box::pin(async move {
            self.finish_audit().await;
            self.begin_to_stop().await;
            if let Some(archive) = &self.0.archive {
                archive.stop(timeout).await;
            }
            // Others go on without an election.
            self.hand_over().await;
            self.0.closing.cancel();
            if let Some(membership) = &self.0.membership {
                self.remember(membership).await;
            }
            let wal = self.wal().clone();
            let stops = try_join_all(self.shards().iter().map(|shard| shard.stop()));
            // A group does not stop before what it writes is written, for which there may never be space.
            let full = async {
                tokio::time::sleep(FAILURE_CHECK).await;
                blocked(&wal).await
            };
            tokio::select! {
                stopped = stops => drop(stopped?),
                error = full => {
                    tracing::warn!(%error, "what was not acknowledged is given up; the next start has what was");
                }
            }
            // Another node whose question is cut off can't know what was done.
            let answering = self.0.membership.as_ref().and_then(|membership| membership.door.lock().take());
            if let Some(answering) = answering {
                let _ = tokio::time::timeout(LAST_ANSWERS, answering).await;
            }
            let blocking = self.blocking();
            let sealed = blocking
                .run(move || wal.shutdown())
                .await
                .map_err(|error| StartError::Other(format!("sealing the log: {error}")))?;
            match sealed {
                Err(error) if error.is_disk_full() => {
                    tracing::warn!(%error, "the log could not be sealed; the next start reads its last segment");
                }
                sealed => sealed?,
            }
            self.0.directory.lock().take();
            Ok(())
        })
    }
}

fn settings(config: &Config, byte_budget: usize) -> Settings {
    let bytes = |size: bytesize::ByteSize| usize::try_from(size.as_u64()).unwrap_or(usize::MAX);
    Settings {
        limits: Limits {
            max_batch_bytes: bytes(config.log.batch_limit),
            max_record_bytes: bytes(config.log.record_limit),
            ..Limits::default()
        },
        acknowledgement: config.log.default_acknowledgement,
        compression: Compression::Zstd,
        timestamps: TimestampPolicy::ClientPreferred,
        auto_create_streams: config.log.auto_create_streams,
        append_timeout: config.log.append_timeout,
        byte_budget,
        recovery_window: config.archive.recovery_window,
        segment_age: config.archive.segment_age,
    }
}

fn wal_options(config: &config::Wal, node: NodeId, metrics: Arc<Metrics>) -> WalOptions {
    // Files consist of blocks of 4 KiB.
    let segment_bytes = config.segment_size.as_u64() / 4096 * 4096;
    WalOptions {
        segment_bytes,
        max_frame_bytes: WalOptions::new(node).max_frame_bytes.min(segment_bytes / 2),
        cache_bytes: config.cache.as_u64(),
        reserve_bytes: config.reserve.as_u64(),
        fsync: match config.fsync {
            config::Fsync::Always => Fsync::Always,
            config::Fsync::Interval => Fsync::Interval(config.fsync_interval),
        },
        spin: config.spin,
        on_frame: Some(Arc::new(move |frame| {
            if let Some(sync) = frame.sync {
                metrics.wal_synced(sync.as_secs_f64(), frame.records, frame.bytes);
            }
        })),
        ..WalOptions::new(node)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use duramen_wal::sim::SimDisk;

    use super::*;

    async fn node() -> Node {
        node_on(&SimDisk::new(1)).await
    }

    async fn node_on(disk: &SimDisk) -> Node {
        let mut config = Config::default();
        config.node.data = "/data".into();
        config.cluster.shards = Some(1);
        config.wal.segment_size = bytesize::ByteSize::mib(1);
        let environment = Environment { disk: Arc::new(disk.clone()), ..Environment::machine() };
        Node::start_in(environment, &config).await.unwrap()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_purge_takes_what_it_was_told_and_nothing_of_what_follows() {
        let node = node().await;
        let meta = node.shard(ShardId::META);
        for _ in 0..20 {
            node.tick(meta).await.unwrap();
        }
        let through = duramen_types::Index::new(5);
        let term = node.wal().term_of(ShardId::META, through).unwrap();
        meta.purge(duramen_types::EntryId { index: through, term }).await.unwrap();
        let purged = || node.wal().log_state(ShardId::META).purged.map(|id| id.index);
        let wait = async {
            while purged().is_none_or(|purged| purged < through) {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), wait).await.unwrap();
        assert_eq!(purged(), Some(through), "what follows is not archived yet");
        // Whatever the library does of its own accord when it takes a reference, it has done by then.
        node.tick(meta).await.unwrap();
        assert_eq!(purged(), Some(through));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_purge_whose_checkpoint_takes_long_to_fsync_holds_up_no_entry() {
        let disk = SimDisk::new(1);
        let node = node_on(&disk).await;
        let meta = node.shard(ShardId::META);
        // Behind the checkpoint of the start.
        node.tick(meta).await.unwrap();
        let last = meta.view.state.read().applied().unwrap();
        disk.hold_syncs(Path::new("/data/checkpoint"));
        let appending = async {
            while disk.held_syncs() == 0 {
                tokio::task::yield_now().await;
            }
            for _ in 0..20 {
                node.tick(meta).await.unwrap();
            }
        };
        let appended = async {
            let appended = tokio::time::timeout(Duration::from_secs(60), appending).await;
            disk.release_syncs();
            appended.expect("entries are held up");
        };
        let (purged, ()) = tokio::join!(meta.purge(last), appended);
        purged.unwrap();
    }

    #[test]
    fn segment_files_hold_whole_blocks_whatever_size_is_configured() {
        let wal = config::Wal { segment_size: "100MB".parse().unwrap(), ..Config::default().wal };
        let options = wal_options(&wal, NodeId::new(1), Arc::new(Metrics::new()));
        assert_eq!(options.segment_bytes, 99_999_744);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_shard_that_stops_ends_the_node() {
        let node = node().await;
        let quiet = tokio::time::timeout(FAILURE_CHECK * 3, node.failed()).await;
        assert!(quiet.is_err(), "a node that is well does not end");

        let meta = node.shard(ShardId::META);
        let last = meta.view.state.read().applied().unwrap();
        // The library takes no refusal of its log. No user can bring one about; a bug could.
        node.wal().shutdown().unwrap();
        // The purge is asked for, and done later: only the group learns of the refusal.
        let _ = meta.purge(last).await;
        let failure = tokio::time::timeout(Duration::from_secs(60), node.failed()).await.unwrap();
        assert!(matches!(failure, Failure::Shard { shard: ShardId::META, .. }), "{failure}");
    }
}
