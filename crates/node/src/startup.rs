//! Starts a node: opens its storage, recovers its shards, and hands them to [`wiring`].

mod attached_copy;
mod binding;
mod error;
mod founding;
mod history;
mod joining;
mod leaving;
mod rejection;
mod rejoin;
mod restart;
mod status;
mod storage;
mod wiring;

use std::sync::Arc;
use std::time::Duration;

use duramen_config::tls::Certificate;
use duramen_config::{self as config, Config};
use duramen_kafka::restart_watch;
use duramen_replication::index::page_cache;
use duramen_replication::peers::{Network, Port, Tcp};
use duramen_replication::shard::{ArchivedEntries, DiskSpace, Shard, ShardContext, blocked};
use duramen_replication::time::{Age, HybridClock};
use duramen_shards::archiving::{self, ArchiveTask};
use duramen_shards::environment::Environment;
use duramen_shards::errors::is_full;
use duramen_shards::history::CurrentHistory;
use duramen_shards::local::{LocalNode, Settings};
use duramen_shards::pin::LevelPin;
use duramen_shards::shard_map::ShardMap;
use duramen_shards::tasks::Tasks;
use duramen_streams::access_control::TokenStore;
use duramen_telemetry::Metrics;
use duramen_types::batch::Limits;
use duramen_types::{
    Acknowledgement, Compression, FeatureLevel, NodeId, ShardId, TimestampPolicy, WindowScope,
};
use duramen_wal::datadir::DataDir;
use duramen_wal::{Disk, Fsync, Wal, WalOptions};
use futures::future::{BoxFuture, try_join_all};
use tokio_util::sync::CancellationToken;

use self::binding::seed_from_archive;
pub use self::error::StartError;
use self::founding::Founder;
use self::rejection::Rejection;
pub use self::status::StartupStatus;
use self::storage::{Opener, PeerPort, Storage};
use crate::node::Node;

/// The size of the cache for index files.
const INDEX_CACHE_BYTES: usize = 32 << 20;

impl Node {
    /// Recovers the node in its data directory, or creates a new one there. A single node leads all of its shards on return.
    ///
    /// The first start with an archive needs a reachable store. Later starts succeed without it, and archiving resumes when it is back.
    pub async fn start(config: &Config) -> Result<Self, StartError> {
        Self::start_in(Environment::machine(), config).await
    }

    /// Like [`Node::start`]. `status` says what the node waits for while it can't join its cluster, or while its files are corrupt.
    pub async fn start_with_status(config: &Config, status: &StartupStatus) -> Result<Self, StartError> {
        Self::start_over_tcp(Environment::machine(), config, status).await
    }

    /// Like [`Node::start`], in another environment than this machine.
    pub async fn start_in(environment: Environment, config: &Config) -> Result<Self, StartError> {
        Self::start_over_tcp(environment, config, &StartupStatus::default()).await
    }

    /// Combines [`Node::start_in`] and [`Node::start_with_status`].
    #[doc(hidden)]
    pub async fn start_over_tcp(
        environment: Environment,
        config: &Config,
        status: &StartupStatus,
    ) -> Result<Self, StartError> {
        let certificate = Certificate::of_peers(&config.peers).map_err(StartError::Other)?;
        let node = Self::start_explained(
            environment,
            Arc::new(Tcp::new(certificate.clone())),
            config,
            status,
            FeatureLevel::NEWEST,
        )
        .await?;
        certificate.into_iter().for_each(|certificate| node.watch_certificate(certificate));
        Ok(node)
    }

    /// Like [`Node::start_in`], with another network to the peers.
    pub async fn start_among(
        environment: Environment,
        network: Arc<dyn Network>,
        config: &Config,
    ) -> Result<Self, StartError> {
        Self::start_supporting(FeatureLevel::NEWEST, environment, network, config).await
    }

    /// Like [`Node::start_among`], but the node acts as a release whose newest feature level is `supported`. Simulations use it to mix
    /// releases.
    pub async fn start_supporting(
        supported: FeatureLevel,
        environment: Environment,
        network: Arc<dyn Network>,
        config: &Config,
    ) -> Result<Self, StartError> {
        let supported = supported.clamp(FeatureLevel::BASE, FeatureLevel::NEWEST);
        Self::start_explained(environment, network, config, &StartupStatus::default(), supported).await
    }

    async fn start_explained(
        environment: Environment,
        network: Arc<dyn Network>,
        config: &Config,
        status: &StartupStatus,
        supported: FeatureLevel,
    ) -> Result<Self, StartError> {
        let disk = Arc::clone(&environment.disk);
        let started = start(environment, network, config, status, supported).await;
        started.map_err(|error| error.explained(&*disk, config))
    }
}

/// Boxed, so that it is compiled in this crate and not in each caller's.
fn start<'a>(
    environment: Environment,
    network: Arc<dyn Network>,
    config: &'a Config,
    status: &'a StartupStatus,
    supported: FeatureLevel,
) -> BoxFuture<'a, Result<Node, StartError>> {
    Box::pin(async move {
        let blocking = environment.blocking();
        let Environment { disk, clock, random, store, driver } = environment;
        let (directory, port) = open_directory(&disk, &*network, config).await?;
        let hybrid = Arc::new(HybridClock::new(Arc::clone(&clock)));
        let metrics = Arc::new(Metrics::new());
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
            supported,
        };
        let Storage { mut description, binding, is_member, wal, voter_target, peers, archived_entries } =
            opener.open().await?;
        let founder = Founder::of(&opener, binding.as_ref()).await?;
        let advised = |error: StartError| if is_member { error.of_member() } else { error };
        // A member's peers detect an outdated copy of its directory, and its archive has the downtime of its restores.
        let noted = match binding {
            Some(_) if is_member => None,
            _ => Some(history::note_start(&directory, &mut description, &wal, clock.now(), &random)?),
        };
        // Even if the clock was set back, no entry may get a time before the restore position, which may be later than the last entry.
        if let Some(cut) = description.cut {
            hybrid.recover(cut);
        }
        let tokens = TokenStore::open(config, &directory, &description, &random)
            .map_err(|error| StartError::Other(error.to_string()))?;
        let closing = CancellationToken::new();
        let tasks = Tasks::new(closing.clone());
        match driver {
            None => {
                let runtime = tokio::runtime::Handle::current();
                wal.spawn_writer_with(move |write| duramen_handoff::run_woken(&runtime, write))?;
            }
            // It returns when the WAL fails, which the WAL reports itself.
            Some(drive) => tasks.spawn_finite("WAL driver", drive(wal.clone())),
        }
        for folder in [directory.index(), directory.checkpoint()] {
            disk.create_dir(&folder).map_err(|error| {
                std::io::Error::new(error.kind(), format!("cannot create {}: {error}", folder.display()))
            })?;
        }
        let disk_space = Arc::new(DiskSpace::default());
        let context = ShardContext {
            node: description.node,
            disk: Arc::clone(&disk),
            wal: wal.clone(),
            clock: Arc::clone(&hybrid),
            checkpoints: directory.checkpoint(),
            index: directory.index(),
            pages: page_cache(INDEX_CACHE_BYTES),
            metrics: Arc::clone(&metrics),
            checkpoint_bytes: config.wal.checkpoint_bytes.as_u64(),
            blocking,
            room: Arc::clone(&disk_space),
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
        let entered = match &binding {
            Some(binding) if !is_member => {
                let seeding = unless_full(&wal, seed_from_archive(binding, &context, &directory, config));
                match &founder {
                    Some(founder) => Box::pin(founder.prepare(&opener, seeding)).await?,
                    None => seeding.await?,
                }
            }
            _ => None,
        };
        if !is_member {
            restart_watch::count_start(&*disk, directory.root());
        }
        let shards =
            unless_full(&wal, start_shards(&context, description.shards, is_member, archived_entries))
                .await
                .map_err(advised)?;
        let age = Age::new(Arc::clone(&clock), hybrid.latest());
        let archive = binding.map(|binding| {
            let settings = archiving::Settings {
                node: description.node,
                cluster: description.cluster,
                id: binding.description.archive,
                branch: binding.branch,
                restored: archiving::Folders::of(&directory),
                away: binding.away,
                note: directory.archived(),
                disk: Arc::clone(&disk),
                archive: config.archive.clone(),
                local_retention: config.local_retention.clone(),
                blocking,
                room: Arc::clone(&disk_space),
            };
            ArchiveTask::spawn_restored(
                (binding.store, description.cut),
                entered,
                settings,
                wal.clone(),
                shards.clone(),
                Arc::clone(&hybrid),
                Arc::clone(&metrics),
            )
        });
        let pinned = directory.pinned_level()?;
        let shards = ShardMap::new(description.cluster, description.node.into(), description.shards, shards);
        let local = Arc::new(LocalNode {
            settings: settings(config, is_member),
            history: CurrentHistory::new(&description, shards.data_replicas()),
            shards,
            description,
            root: directory.root().to_owned(),
            checkpoints: directory.checkpoint(),
            directory: parking_lot::Mutex::new(Some(directory)),
            disk,
            wal,
            disk_space,
            blocking,
            clock: hybrid,
            started: clock.monotonic(),
            first_start: noted.map(|noted| noted.first_start),
            archive,
            metrics,
            closing,
            random,
        });
        let pin = LevelPin::new(Arc::clone(&local), supported, pinned);
        let node = wiring::assemble(local, pin, peers, voter_target, tokens, tasks, config);
        let is_restart = noted.is_some_and(|noted| noted.is_restart);
        wiring::activate(&node, port, is_member, is_restart, founder, age, config).await?;
        Ok(node)
    })
}

/// Locks the data directory, and binds the peer port if the node has or may get peers.
async fn open_directory(
    disk: &Arc<dyn Disk>,
    network: &dyn Network,
    config: &Config,
) -> Result<(DataDir, Option<Box<dyn Port>>), StartError> {
    // Bind first, so that a second node at this address fails before it touches any file.
    let mut port = None;
    if config.is_for_cluster() {
        port = Some(network.bind(config.peers_address()).await?);
    }
    let directory = match DataDir::open(Arc::clone(disk), &config.node.data) {
        // A member rejoins. Any other node gets the same error again when the directory is bound.
        Err(error) if port.is_some() && error.node_corruption().is_some() => {
            DataDir::open_unchecked(Arc::clone(disk), &config.node.data)?
        }
        opened => opened?,
    };
    if port.is_none() && directory.is_member()? {
        if config.wal.fsync == config::Fsync::Interval {
            return Err(Rejection::MemberWithoutFsync.into());
        }
        port = Some(network.bind(config.peers_address()).await?);
    }
    Ok((directory, port))
}

/// Starts shard 0 and all data shards. A single node leads them when this returns.
async fn start_shards(
    context: &ShardContext,
    data_shards: u16,
    is_member: bool,
    archive: Option<Arc<ArchivedEntries>>,
) -> Result<Vec<Arc<Shard>>, StartError> {
    let shards = try_join_all((0..=data_shards).map(ShardId::new).map(async |id| {
        if is_member {
            return Ok(Shard::join_with(id, context, archive.clone()).await?);
        }
        // Raft reports a failed read only as text. The WAL's own error has the hint for a repair.
        Shard::start_with(id, context, archive.clone()).await.map_err(|error| {
            match context.wal.unreadable(id) {
                Some(entry) if !is_full(&error) => StartError::Log(entry.error),
                _ => StartError::Io(error),
            }
        })
    }));
    Ok(shards.await?.into_iter().map(Arc::new).collect())
}

/// Fails a startup step if the disk is full. A running node would wait for free space instead.
async fn unless_full<T>(
    wal: &Wal,
    step: impl Future<Output = Result<T, StartError>>,
) -> Result<T, StartError> {
    tokio::select! {
        result = step => result,
        full = blocked(wal) => Err(full.into()),
    }
}

fn settings(config: &Config, is_member: bool) -> Settings {
    let bytes = |size: bytesize::ByteSize| usize::try_from(size.as_u64()).unwrap_or(usize::MAX);
    Settings {
        limits: Limits {
            max_batch_bytes: bytes(config.log.batch_limit),
            max_record_bytes: bytes(config.log.record_limit),
            ..Limits::default()
        },
        acknowledgement: match config.log.default_acknowledgement {
            // Only the directory shows that this is a member. The configuration is a single node's, for which `local` means committed.
            Acknowledgement::Local if is_member && !config.is_for_cluster() => Acknowledgement::Quorum,
            level => level,
        },
        compression: Compression::Zstd,
        timestamps: TimestampPolicy::ClientPreferred,
        auto_create_streams: config.log.auto_create_streams,
        append_timeout: config.log.append_timeout,
        byte_budget: bytes(config.log.byte_budget),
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
        on_frame: Some(Arc::new(move |frame| match frame.sync {
            Some(sync) => metrics.wal_synced(sync.as_secs_f64(), frame.records, frame.bytes),
            None => metrics.wal_written(frame.bytes),
        })),
        ..WalOptions::new(node)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use duramen_shards::failure::Failure;
    use duramen_wal::sim::SimDisk;

    use super::*;

    async fn node() -> Node {
        node_on(&SimDisk::new(1)).await
    }

    async fn node_on(disk: &SimDisk) -> Node {
        node_at_level(disk, None).await
    }

    async fn node_at_level(disk: &SimDisk, level: Option<u16>) -> Node {
        let mut config = Config::default();
        config.cluster.level = level;
        config.node.data = "/data".into();
        config.cluster.shards = Some(1);
        config.wal.segment_size = bytesize::ByteSize::mib(1);
        let environment = Environment { disk: Arc::new(disk.clone()), ..Environment::machine() };
        Node::start_in(environment, &config).await.unwrap()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn purge_stops_at_the_requested_entry() {
        let node = node().await;
        let meta = node.0.local.shards.meta();
        for _ in 0..20 {
            node.tick(meta).await.unwrap();
        }
        let through = duramen_types::Index::new(5);
        let term = node.0.local.wal.term_of(ShardId::META, through).unwrap();
        meta.purge(duramen_types::EntryId { index: through, term }).await.unwrap();
        let purged = || node.0.local.wal.log_state(ShardId::META).purged.map(|id| id.index);
        let wait = async {
            while purged().is_none_or(|purged| purged < through) {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), wait).await.unwrap();
        assert_eq!(purged(), Some(through), "what follows is not archived yet");
        // After another commit, the library has done any purge that it would do by itself after a snapshot.
        node.tick(meta).await.unwrap();
        assert_eq!(purged(), Some(through));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn slow_checkpoint_of_a_purge_blocks_no_entry() {
        let disk = SimDisk::new(1);
        let node = node_on(&disk).await;
        let meta = node.0.local.shards.meta();
        // Move past the checkpoint that the start wrote.
        node.tick(meta).await.unwrap();
        let last = meta.local_state().applied().unwrap();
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

    #[tokio::test(flavor = "multi_thread")]
    async fn operation_above_the_active_level_is_rejected() {
        use duramen_replication::shard::{Job, NotProposed, Waiter};
        use duramen_types::{ControlOp, Entry, EntryBody, EntryHead, HybridTime};

        let op = ControlOp::SetLevel(FeatureLevel::NEWEST);
        let stream =
            duramen_api::StreamRef { tenant: "default".parse().unwrap(), name: "s".parse().unwrap() };
        let request =
            async |node: &Node| node.catalog().control(node.0.local.shards.meta(), op.clone(), &stream).await;
        request(&node().await).await.expect("a new node starts at the newest level");

        let node = node_at_level(&SimDisk::new(1), Some(1)).await;
        let error = request(&node).await.unwrap_err();
        assert!(
            error.code == duramen_api::Code::InvalidArgument && error.message.contains("finalize"),
            "{error}"
        );
        let (sender, outcome) = tokio::sync::oneshot::channel();
        let entry =
            Entry::new(EntryHead { time: HybridTime::from_micros(1), body: EntryBody::Control(op.clone()) });
        node.0.local.shards.meta().submit(Job::Foreign(
            entry,
            duramen_wal::Keep::All,
            Waiter::for_outcome(sender),
        ));
        assert!(matches!(outcome.await, Ok(Err(NotProposed::Refused(_)))), "a forwarded entry was accepted");
        assert_eq!(node.feature_levels().active, FeatureLevel::BASE);

        assert_eq!(node.finalize().await.unwrap().restore_point, None);
        request(&node).await.unwrap();
    }

    #[test]
    fn segment_size_is_rounded_to_whole_blocks() {
        let wal = config::Wal { segment_size: "100MB".parse().unwrap(), ..Config::default().wal };
        let options = wal_options(&wal, NodeId::new(1), Arc::new(Metrics::new()));
        assert_eq!(options.segment_bytes, 99_999_744);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn stopped_shard_fails_the_node() {
        let node = node().await;
        let quiet = tokio::time::timeout(Duration::from_millis(300), node.failed()).await;
        assert!(quiet.is_err(), "a node that is well does not end");

        let meta = node.0.local.shards.meta();
        let last = meta.local_state().applied().unwrap();
        // The library stops a shard whose WAL rejects a write. Only a bug could cause that.
        node.0.local.wal.shutdown().unwrap();
        // The purge is written asynchronously, so only the Raft group sees the error.
        let _ = meta.purge(last).await;
        let failure = tokio::time::timeout(Duration::from_secs(60), node.failed()).await.unwrap();
        assert!(matches!(failure, Failure::Shard { shard: ShardId::META, .. }), "{failure}");
    }
}
