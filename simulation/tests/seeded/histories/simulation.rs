//! One seed's history.

mod restores;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use duramen_api::{Code, ReadFrom, ReadRequest};
use duramen_archive::Depth;
use duramen_config::Config;
use duramen_node::{Node, StartError};
use duramen_restore_core::VerifyOptions;
use duramen_simulation::observe::is_failure;
use duramen_simulation::{FaultyStore, Player, StoreFaults, World, config, observe, stream_ref};
use duramen_types::batch::{Batch, normalise};
use duramen_types::{Acknowledgement, Clock, HybridTime, ShardId};
use futures::future::{Either, join, join_all, select};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);
const STREAMS: [&[&str]; 3] = [&["orders", "payments", "ci"], &["us", "a.b_c-d"], &["events", "audit"]];

/// How a process is terminated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Termination {
    /// A graceful shutdown.
    Stop,
    /// Killed after some time.
    Kill,
    /// The power fails after some disk operations.
    PowerCut,
    /// A sync fails after some disk operations. The process then exits by itself or is killed after some time.
    FailedSync,
}

/// Statistics of one history.
#[derive(Debug, Default)]
pub struct Report {
    history: u64,
    operations: u64,
    lives: BTreeMap<String, u64>,
    faults: u64,
    restores: u64,
    /// How many of the restores hydrated a disk, and how many attempts were interrupted.
    hydrated: u64,
    interrupted: u64,
    as_of_reads: u64,
    followed: u64,
    disk_operations: u64,
    /// Counts of append outcomes. See [`Player::outcomes`].
    appends: BTreeMap<String, u64>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            history,
            operations,
            lives,
            faults,
            restores,
            hydrated,
            interrupted,
            as_of_reads,
            followed,
            disk_operations,
            appends,
        } = self;
        write!(
            f,
            "history {history:016x}: {operations} operations, {disk_operations} of the disk, lives {lives:?}, \
             {faults} faults of the store, {restores} restores, {hydrated} of them to a disk and {interrupted} times broken off, {as_of_reads} reads of the past, \
             {followed} records followed, appends {appends:?}"
        )
    }
}

/// The values delivered to tailing readers, by shard, stream id and offset. A delivered record must never change.
type Followed = Arc<Mutex<BTreeMap<(ShardId, u64, u64), String>>>;

pub struct Simulation {
    random: StdRng,
    world: World,
    store: Arc<FaultyStore>,
    players: Vec<(Player, StdRng)>,
    followed: Followed,
    config: Config,
    report: Report,
    hash: DefaultHasher,
}

impl Simulation {
    pub fn new(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let mut config = config();
        let kib = |random: &mut StdRng, from, to| bytesize::ByteSize::kib(random.random_range(from..to));
        config.cluster.shards = Some(random.random_range(1..4));
        config.wal.segment_size = bytesize::ByteSize::kib(random.random_range(5..20) * 4);
        config.wal.checkpoint_bytes = kib(&mut random, 2, 60);
        config.wal.cache = kib(&mut random, 4, 100);
        config.archive.segment_age = Duration::from_millis(random.random_range(1000..4000));
        config.archive.segment_size = kib(&mut random, 16, 200);
        config.local_retention.bytes = kib(&mut random, 0, 200);
        config.local_retention.age =
            random.random_bool(0.3).then(|| Duration::from_secs(random.random_range(1..30)));
        let levels = [None, Some(Acknowledgement::Quorum), Some(Acknowledgement::Archived)];
        let mut world = World::new(seed);
        let store = Arc::new(FaultyStore::new(Arc::clone(&world.objects) as _, seed));
        world.reach_store_through(Arc::clone(&store) as _);
        let slowest = random.random_range(200..4000);
        let stalls = random.random_bool(0.3);
        world.set_disk_latency(slowest, stalls, seed);
        let players = STREAMS.iter().zip(1..).map(|(names, n)| {
            (Player::new(names, &levels), StdRng::seed_from_u64(seed.wrapping_mul(31).wrapping_add(n)))
        });
        Self {
            players: players.collect(),
            random,
            world,
            store,
            followed: Followed::default(),
            config,
            report: Report::default(),
            hash: DefaultHasher::new(),
        }
    }

    pub fn run(mut self) -> Result<Report> {
        for life in 0..self.random.random_range(4..12) {
            let termination = *[
                Termination::Stop,
                Termination::Kill,
                Termination::Kill,
                Termination::PowerCut,
                Termination::PowerCut,
                Termination::FailedSync,
            ]
            .choose(&mut self.random)
            .unwrap_or(&Termination::Stop);
            self.live(termination).with_context(|| format!("life {life}, to end by {termination:?}"))?;
        }
        self.finish().context("the last life")?;
        self.report.history = self.hash.finish();
        for (outcome, count) in self.players.iter().flat_map(|(player, _)| player.outcomes()) {
            *self.report.appends.entry(outcome.to_owned()).or_default() += count;
        }
        self.report.faults = self.store.faults();
        self.report.disk_operations = self.world.disk.operations();
        Ok(self.report)
    }

    fn live(&mut self, termination: Termination) -> Result<()> {
        let has_store_faults = self.random.random_bool(0.25);
        self.store.set(if has_store_faults {
            StoreFaults::random(&mut self.random)
        } else {
            StoreFaults::clear()
        });
        if self.random.random_bool(0.2) {
            self.world.clock.jump(self.random.random_range(-600_000_000..600_000_000));
        }
        let disk = self.world.disk.clone();
        let at = disk.operations() + self.random.random_range(1..800);
        match termination {
            Termination::PowerCut => disk.fail_power_at(at),
            Termination::FailedSync => disk.fail_sync_at(at),
            Termination::Stop | Termination::Kill => {}
        }
        let disk_fails_at =
            matches!(termination, Termination::PowerCut | Termination::FailedSync).then_some(at);
        let life = ProcessRun {
            termination,
            disk_fails_at,
            has_store_faults,
            span: Duration::from_millis(self.random.random_range(500..40_000)),
            world: &self.world,
            store: &self.store,
            config: &self.config,
            followed: &self.followed,
        };
        let players = &mut self.players;
        let random = &mut self.random;
        let report = &mut self.report;
        let lived = self.world.live(life.run(players, random, report));
        match lived {
            Ok(()) => {}
            Err(error) if disk.is_off() && is_failure(&error) => {}
            Err(error) => return Err(error),
        }
        *self.report.lives.entry(format!("{termination:?}")).or_default() += 1;
        match termination {
            Termination::PowerCut => disk.power_cut(),
            // The machine stays up, so unsynced writes remain visible.
            Termination::Kill | Termination::FailedSync => disk.kill(),
            Termination::Stop => {}
        }
        for (player, _) in &self.players {
            player.history().hash(&mut self.hash);
        }
        (disk.operations(), self.world.clock.now()).hash(&mut self.hash);
        Ok(())
    }

    /// Clears all faults, and checks that all data is present, is archived, verifies and can be restored.
    fn finish(&mut self) -> Result<()> {
        self.store.set(StoreFaults::clear());
        let life = ProcessRun {
            termination: Termination::Stop,
            disk_fails_at: None,
            has_store_faults: false,
            span: Duration::ZERO,
            world: &self.world,
            store: &self.store,
            config: &self.config,
            followed: &self.followed,
        };
        let players = &mut self.players;
        let random = &mut self.random;
        let report = &mut self.report;
        self.world.live(async {
            let node = Node::start_in(life.world.environment(), life.config).await?;
            life.check(&node, players).await?;
            let mut given = BTreeSet::new();
            let ids = players.iter().flat_map(|(player, _)| player.producers());
            ensure!(ids.into_iter().all(|id| given.insert(id)), "two clients were given one producer id");
            node.archive_flush().await?;
            for _ in 0..5 {
                life.check_as_of_reads(&node, players, random, report).await?;
                life.restore(&node, players, random, report).await?;
            }
            let options = VerifyOptions { record: false, ..VerifyOptions::new(Depth::Full) };
            let branch = life.config.archive.branch.clone().unwrap_or_default();
            let verified = duramen_restore_core::verify(&life.world.store(), &branch, &options).await?;
            ensure!(verified.is_clean(), "the archive: {:?}", verified.verdict);
            node.shutdown(SHUTDOWN_TIMEOUT).await?;
            Ok(())
        })
    }
}

/// One run of the node's process, from start to exit.
struct ProcessRun<'a> {
    termination: Termination,
    /// The number of the disk operation that fails.
    disk_fails_at: Option<u64>,
    /// Whether store faults are active when the process starts.
    has_store_faults: bool,
    span: Duration,
    world: &'a World,
    store: &'a FaultyStore,
    config: &'a Config,
    followed: &'a Followed,
}

impl ProcessRun<'_> {
    async fn run(
        &self,
        players: &mut [(Player, StdRng)],
        random: &mut StdRng,
        report: &mut Report,
    ) -> Result<()> {
        let node = match Node::start_in(self.world.environment(), self.config).await {
            Ok(node) => node,
            // A first start needs the store, and so does a start after the node has lost its state.
            Err(error) if self.has_store_faults && is_about_the_archive(&error) => return Ok(()),
            Err(_) if self.has_disk_failed() => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        match self.check(&node, players).await {
            Err(error) if (self.has_store_faults || self.has_disk_failed()) && is_failure(&error) => {
                return Ok(());
            }
            checked => checked?,
        }
        let before: u64 = players.iter().map(|(player, _)| player.played()).sum();
        let directed = self.run_clients(&node, players, random, report);
        let died = std::pin::pin!(async {
            node.failed().await;
        });
        let end = match select(std::pin::pin!(directed), died).await {
            Either::Left((directed, _)) => directed,
            Either::Right(_) => Ok(()),
        };
        report.operations += players.iter().map(|(player, _)| player.played()).sum::<u64>() - before;
        match end {
            Err(error) if self.has_disk_failed() && is_failure(&error) => return Ok(()),
            end => end?,
        }
        if self.termination == Termination::Stop {
            node.shutdown(SHUTDOWN_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Whether the disk has failed, so that any request to the node may fail.
    fn has_disk_failed(&self) -> bool {
        self.disk_fails_at.is_some_and(|at| self.world.disk.operations() >= at)
    }

    /// Runs the clients for the process's lifetime, interleaved with faults, flushes, snapshots, `as_of` reads and restores.
    async fn run_clients(
        &self,
        node: &Node,
        players: &mut [(Player, StdRng)],
        random: &mut StdRng,
        report: &mut Report,
    ) -> Result<()> {
        let mut left = self.span;
        while !left.is_zero() {
            let stretch = Duration::from_millis(random.random_range(200..6000)).min(left);
            left -= stretch;
            if random.random_bool(0.3) {
                self.store.set(if random.random_bool(0.5) {
                    StoreFaults::clear()
                } else {
                    StoreFaults::random(random)
                });
            }
            if random.random_bool(0.1) {
                self.world.clock.jump(random.random_range(-60_000_000..60_000_000));
            }
            let followers = join_all((0..2).map(|_| {
                let name = STREAMS.iter().flat_map(|names| names.iter()).collect::<Vec<_>>();
                let name = name.choose(random).map_or("orders", |name| name);
                self.follow(node, name)
            }));
            let clients = join_all(players.iter_mut().map(|(player, random)| client(node, player, random)));
            let all = join(clients, followers);
            // The timeout cancels the clients mid-operation, which leaves those operations without a response.
            if let Ok((clients, _)) = tokio::time::timeout(stretch, all).await {
                clients.into_iter().collect::<Result<Vec<()>>>()?;
            }
            report.followed = self.followed.lock().len() as u64;
            match random.random_range(0..10) {
                0..2 => self.tolerate(node.archive_flush().await.map(drop))?,
                2..4 => self.tolerate(node.snapshot().await.map(drop))?,
                4..7 => self.check_as_of_reads(node, players, random, report).await?,
                7 => self.restore(node, players, random, report).await?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Ignores a retryable error, and any error while the store or the disk is failing.
    fn tolerate(&self, result: duramen_api::Result<()>) -> Result<()> {
        match result {
            Err(error) if error.code.is_retryable() || !self.store.is_clear() || self.has_disk_failed() => {
                Ok(())
            }
            result => Ok(result?),
        }
    }

    async fn check(&self, node: &Node, players: &mut [(Player, StdRng)]) -> Result<()> {
        let log = observe::now(node).await?;
        for (player, _) in players.iter_mut() {
            player.learn(&log, node.latest_time())?;
            for (name, stream) in player.streams() {
                let Ok(info) = node.describe_stream(&stream_ref(name)).await else { continue };
                let shard = info.shard;
                let id = info.id.get();
                for ((.., offset), value) in self.followed.lock().range((shard, id, 0)..(shard, id, u64::MAX))
                {
                    let held = usize::try_from(*offset).ok().and_then(|offset| stream.values.get(offset));
                    ensure!(
                        held == Some(value),
                        "stream {name}: a follower was given {value:?} at {offset}, now {held:?} is there"
                    );
                }
            }
            player.check_remembered(node).await?;
        }
        Ok(())
    }

    /// Tails a stream from its start until the task is cancelled, the stream is deleted or the store fails.
    async fn follow(&self, node: &Node, name: &str) {
        let Ok(info) = node.describe_stream(&stream_ref(name)).await else { return };
        let request = ReadRequest {
            stream: stream_ref(name),
            from: ReadFrom::Earliest,
            max_records: None,
            max_bytes: None,
            follow: true,
            as_of: None,
            seen: HybridTime::ZERO,
        };
        let Ok(mut session) = node.read(request).await else { return };
        while let Some(Ok(served)) = session.next().await {
            let records = normalise(served.batch.clone())
                .and_then(|(_, bytes)| Batch::from_trusted(bytes))
                .and_then(|batch| {
                    batch
                        .records(served.base)?
                        .iter()
                        .map(|record| {
                            record.map(|record| (record.offset, record.value.map(|value| value.to_vec())))
                        })
                        .collect::<Result<Vec<_>, _>>()
                })
                .expect("what a node serves is a valid batch");
            let mut followed = self.followed.lock();
            for (offset, value) in records {
                if offset >= served.from && offset < served.end {
                    let value = String::from_utf8(value.unwrap_or_default()).expect("values are text");
                    followed.insert((info.shard, info.id.get(), offset.get()), value);
                }
            }
        }
    }

    async fn check_as_of_reads(
        &self,
        node: &Node,
        players: &[(Player, StdRng)],
        random: &mut StdRng,
        report: &mut Report,
    ) -> Result<()> {
        let Some((player, _)) = players.choose(random) else { return Ok(()) };
        let Some(time) = player.some_instant(random) else { return Ok(()) };
        let clear = self.store.is_clear();
        for (player, _) in players {
            match player.check_as_of(node, time).await {
                Ok(()) => report.as_of_reads += 1,
                Err(error) if has_code(&error, Code::FutureTime) && time > self.world.clock.now() => {}
                // An archive that was unreachable a moment ago may not be open yet.
                Err(error) if has_code(&error, Code::Unavailable) => {}
                Err(error)
                    if (!clear || !self.store.is_clear() || self.has_disk_failed()) && is_failure(&error) => {
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Runs one client's operations, with random pauses.
async fn client(node: &Node, player: &mut Player, random: &mut StdRng) -> Result<()> {
    for _ in 0..random.random_range(1..30) {
        player.play(node, random).await?;
        if random.random_bool(0.5) {
            tokio::time::sleep(Duration::from_millis(random.random_range(0..400))).await;
        }
    }
    Ok(())
}

fn has_code(error: &anyhow::Error, code: Code) -> bool {
    error.downcast_ref::<duramen_api::Error>().is_some_and(|error| error.code == code)
}

fn is_about_the_archive(error: &StartError) -> bool {
    matches!(
        error,
        StartError::Archive(_) | StartError::History(_) | StartError::Claim(_) | StartError::Other(_)
    )
}
