//! Runs a node, its archiver, its reads and every restore operation against an object store with injected faults.
//!
//! A fault may force a retry but must never change a result. Every operation that succeeds must be correct. Once the faults are cleared,
//! all data must be archived, verify and be restorable. Each seed is an independent run. See docs/internals/testing.md.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use duramen_api::Code;
use duramen_archive::{BranchView, Depth, ObjectKey};
use duramen_config::Config;
use duramen_node::Node;
use duramen_restore_core::{BranchOptions, HydrateOptions, RepairOptions, Target, VerifyOptions};
use duramen_simulation::{FaultyStore, Player, StoreFaults, World, config, observe};
use duramen_tiering::collect_orphans;
use duramen_types::{Acknowledgement, BranchName, HybridTime, Index, ManifestNumber, NodeId};
use duramen_wal::sim::SimDisk;
use object_store::ObjectStoreExt as _;
use object_store::path::Path;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng, SeedableRng};

use crate::{seeds, support};

/// How many times the fault settings change while the clients run.
const ROUNDS: u32 = 8;
/// Maximum number of attempts under fault injection. Operations normally need far fewer.
const MAX_ATTEMPTS: u32 = 200;
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

pub fn run() -> Result<()> {
    let seeds = seeds::selected_or(support::seed_range(seeds::count(4, 24)));
    let mut faults = 0;
    for seed in seeds.clone() {
        let harness = support::seeded(seed, || Harness::new(seed).play());
        faults += harness.with_context(|| format!("seed {seed}; again with DURAMEN_SIM_SEED={seed}"))?;
    }
    println!("seeds {seeds:?}: {faults} requests met with a fault");
    ensure!(faults > 20 * (seeds.end - seeds.start), "too few faults were injected");
    Ok(())
}

struct Harness {
    seed: u64,
    world: World,
    store: Arc<FaultyStore>,
    players: Vec<(Player, StdRng)>,
    random: StdRng,
    config: Config,
}

/// The results of the restores, and the point in time that they restored.
struct Restored {
    time: HybridTime,
    branch: BranchName,
    disk: SimDisk,
}

impl Harness {
    fn new(seed: u64) -> Self {
        // These levels are acknowledged regardless of the store.
        let levels = [None, Some(Acknowledgement::Local), Some(Acknowledgement::Quorum)];
        let player =
            |n: u64, names: &[&str]| (Player::new(names, &levels), StdRng::seed_from_u64(seed * 10 + n));
        let mut world = World::new(seed);
        let store = Arc::new(FaultyStore::new(Arc::clone(&world.objects) as _, seed));
        world.reach_store_through(Arc::clone(&store) as _);
        Self {
            seed,
            world,
            store,
            players: vec![player(0, &["orders", "a.b_c-d"]), player(1, &["payments", "ci"])],
            random: StdRng::seed_from_u64(seed),
            config: config(),
        }
    }

    /// Runs all phases and returns the number of injected faults.
    fn play(mut self) -> Result<u64> {
        self.operate().context("operations under store faults")?;
        let restored = self.restore().context("restoring under store faults")?;
        self.finish(&restored).context("after the faults were cleared")?;
        self.repair().context("repairing under store faults")?;
        self.corrupt_object().context("corruption under store faults")?;
        Ok(self.store.faults())
    }

    /// Runs a node that serves clients, archives and reads archived data under random store faults.
    fn operate(&mut self) -> Result<()> {
        let Self { world, store, players, random, config, .. } = self;
        world.live(async {
            let node = Node::start_in(world.environment(), config).await?;
            for _ in 0..ROUNDS {
                store.set(StoreFaults::random(random));
                for (player, own) in &mut *players {
                    for _ in 0..own.random_range(1..8) {
                        let acknowledged = player.play(&node, own).await?;
                        ensure!(acknowledged, "the store is of no concern to an operation on the log");
                        tokio::time::sleep(Duration::from_millis(own.random_range(0..300))).await;
                    }
                    ensure!(player.uncertain().is_none(), "{:?}", player.uncertain());
                }
                // These may fail, as long as they return.
                let _ = node.archive_flush().await;
                let _ = node.snapshot().await;
                for (player, _) in &*players {
                    if let Some(time) = player.some_instant(random)
                        && let Err(error) = player.check_as_of(&node, time).await
                    {
                        ensure!(may_fail(&error), "{error:?}");
                    }
                }
            }
            node.shutdown(SHUTDOWN_TIMEOUT).await?;
            Ok(())
        })
    }

    /// Restores to a branch and to a disk, retrying each step until it succeeds.
    fn restore(&mut self) -> Result<Restored> {
        let Self { world, store, players, random, config, seed } = self;
        world.live(async {
            store.set(StoreFaults::clear());
            let node = Node::start_in(world.environment(), config).await?;
            for (player, _) in &mut *players {
                player.check(&node).await?;
            }
            flush(&node).await?;
            node.shutdown(SHUTDOWN_TIMEOUT).await?;
            let time = players.iter().find_map(|(player, _)| player.some_instant(random));
            let time = time.context("something was done")?;
            let archive = world.store();
            let parent = &config.archive.branch.clone().unwrap_or_default();
            let mut change_faults = || store.set(limit_fault_rates(StoreFaults::random(random)));

            let full = VerifyOptions::new(Depth::Full);
            let verified = until_it_succeeds(&mut change_faults, || {
                duramen_restore_core::verify(&archive, parent, &full)
            })
            .await;
            let verified = verified.context("verifying")?;
            ensure!(
                verified.is_clean(),
                "corruption in transit is reported as corruption in the store: {:?}",
                verified.verdict
            );

            let branch = BranchName::parse("there")?;
            let target = Target::Time(time);
            let options = BranchOptions::default();
            let made = until_it_succeeds(&mut change_faults, || {
                duramen_restore_core::branch(&archive, parent, Some(&branch), &target, &options)
            });
            made.await.context("branching")?;

            let disk = SimDisk::new(*seed + 1);
            let name = BranchName::parse("here")?;
            let options = HydrateOptions {
                branch: Some(name.clone()),
                disk: Arc::new(disk.clone()),
                ..HydrateOptions::new(NodeId::new(1))
            };
            let made = until_it_succeeds(&mut change_faults, || {
                duramen_restore_core::hydrate(&archive, parent, &target, &config.node.data, &options)
            });
            made.await.context("hydrating")?;

            let collected = until_it_succeeds(&mut change_faults, || async {
                let view = BranchView::open(&archive, parent).await.map_err(anyhow::Error::from)?;
                for shard in view.shard_ids() {
                    collect_orphans(&view, shard, false).await?;
                }
                anyhow::Ok(())
            });
            collected.await.context("collecting orphans")?;
            Ok(Restored { time, branch, disk })
        })
    }

    /// Checks without faults that the node and both restores have the right data, and that all branches verify.
    fn finish(&mut self, restored: &Restored) -> Result<()> {
        let Self { world, store, players, random, config, .. } = self;
        store.set(StoreFaults::clear());
        world.live(async {
            let node = Node::start_in(world.environment(), config).await?;
            for (player, _) in &mut *players {
                player.check(&node).await?;
                if let Some(time) = player.some_instant(random) {
                    player.check_as_of(&node, time).await?;
                }
            }
            node.shutdown(SHUTDOWN_TIMEOUT).await?;
            let full = VerifyOptions { record: false, ..VerifyOptions::new(Depth::Full) };
            for (branch, disk) in [
                (config.archive.branch.clone().unwrap_or_default(), None),
                (restored.branch.clone(), Some(SimDisk::new(0))),
                (BranchName::parse("here")?, Some(restored.disk.clone())),
            ] {
                let what = || format!("branch {branch}");
                let verified = duramen_restore_core::verify(&world.store(), &branch, &full).await?;
                ensure!(verified.is_clean(), "{}: {:?}", what(), verified.verdict);
                let Some(disk) = disk else { continue };
                let mut config = config.clone();
                config.archive.branch = Some(branch.clone());
                let node = Node::start_in(world.beside(disk), &config).await.with_context(what)?;
                let log = observe::now(&node).await.with_context(what)?;
                for (player, _) in &*players {
                    player.check_restored(&log, restored.time).with_context(what)?;
                }
                node.shutdown(SHUTDOWN_TIMEOUT).await?;
            }
            Ok(())
        })
    }
}

impl Harness {
    /// Corrupts the WAL and repairs it from the archive.
    fn repair(&mut self) -> Result<()> {
        let Self { world, store, players, random, config, .. } = self;
        let log = config.node.data.join("wal");
        let mut segments = world.disk.files();
        segments.retain(|file| file.starts_with(&log) && file.extension().is_some_and(|kind| kind == "wal"));
        let file = segments.choose(random).context("the node has a log")?;
        let written = world.disk.content(file)?.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        let byte = random.random_range(0..=written as u64);
        let bit = random.random_range(0..8);
        world.disk.flip_bit(file, byte, bit)?;
        let what = || format!("bit {bit} of byte {byte} in {}", file.display());
        world.live(async {
            let archive = world.store();
            let data = &config.node.data;
            let options = RepairOptions { disk: Arc::new(world.disk.clone()), ..RepairOptions::default() };
            let change_faults = || store.set(limit_fault_rates(StoreFaults::random(random)));
            let repaired =
                until_it_succeeds(change_faults, || duramen_restore_core::repair(&archive, data, &options))
                    .await;
            let repaired = repaired.with_context(what)?;
            // Only ticks may be lost, because they don't trigger archiving by themselves.
            let is_idle = repaired.gone.iter().all(|gone| gone.records == 0 && gone.changes == 0);
            ensure!(is_idle, "{}: all was archived: {repaired:?}", what());
            store.set(StoreFaults::clear());
            let node = Node::start_in(world.environment(), config).await.with_context(what)?;
            for (player, _) in &mut *players {
                player.check(&node).await.with_context(what)?;
            }
            node.shutdown(SHUTDOWN_TIMEOUT).await?;
            Ok(())
        })
    }

    /// Checks that corruption in transit doesn't hide corruption of a stored object.
    fn corrupt_object(&mut self) -> Result<()> {
        let Self { world, store, random, config, .. } = self;
        world.live(async {
            let branch = config.archive.branch.clone().unwrap_or_default();
            let view = BranchView::open(&world.store(), &branch).await?;
            let mut objects = Vec::new();
            for shard in view.shard_ids() {
                let mut rows = view.shard(shard).await?.cursor(Index::ZERO, None);
                while let Some(row) = rows.next().await? {
                    objects.push(row.key().to_string());
                }
                let next = view.log(shard).await?.next_number();
                objects.extend((0..next.get()).map(|number| {
                    let number = ManifestNumber::new(number);
                    ObjectKey::Manifest { branch: branch.clone(), shard, number }.to_string()
                }));
            }
            let path = &Path::from(objects.choose(random).context("something is archived")?.as_str());
            let mut bytes = world.objects.get(path).await?.bytes().await?.to_vec();
            let at = random.random_range(0..bytes.len());
            bytes[at] ^= 1 << random.random_range(0..8);
            world.objects.put(path, bytes.into()).await?;

            let full = VerifyOptions::new(Depth::Full);
            let archive = world.store();
            let change_faults = || store.set(limit_fault_rates(StoreFaults::random(random)));
            let verified =
                until_it_succeeds(change_faults, || duramen_restore_core::verify(&archive, &branch, &full))
                    .await?;
            let found = verified.verdict.findings.iter().any(|finding| finding.key == path.as_ref());
            ensure!(found, "byte {at} of {path} is corrupt: {:?}", verified.verdict);
            Ok(())
        })
    }
}

/// Limits the fault rates so that an operation eventually succeeds.
fn limit_fault_rates(settings: StoreFaults) -> StoreFaults {
    let most = |rate: u32| rate.min(60);
    StoreFaults {
        errors: most(settings.errors),
        throttled: most(settings.throttled),
        denied: settings.denied.min(5),
        refused: settings.refused.min(5),
        lost_answers: most(settings.lost_answers),
        lies: most(settings.lies),
        hangs: settings.hangs.min(10),
        damaged_bodies: settings.damaged_bodies.min(5),
        stale_lists: most(settings.stale_lists),
        latency: settings.latency.min(Duration::from_millis(200)),
        down: false,
    }
}

/// Retries `work` until it succeeds, with new fault settings for each attempt.
async fn until_it_succeeds<T, E: Into<anyhow::Error>, F: Future<Output = Result<T, E>>>(
    mut change_faults: impl FnMut(),
    mut work: impl FnMut() -> F,
) -> Result<T> {
    let mut last = None;
    for _ in 0..MAX_ATTEMPTS {
        change_faults();
        match work().await {
            Ok(done) => return Ok(done),
            Err(error) => last = Some(error.into()),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Err(last.context("it was tried")?)
}

/// Archives everything. Retries, because requests from before the faults were cleared may still hang and backoffs may be long.
async fn flush(node: &Node) -> Result<()> {
    let mut attempts = 0;
    while let Err(error) = node.archive_flush().await {
        attempts += 1;
        ensure!(attempts < 6 && error.code.is_retryable(), "the archive can't be flushed: {error}");
        tokio::time::sleep(Duration::from_secs(20)).await;
    }
    Ok(())
}

/// Whether an `as_of` read failed with an error that store faults can cause, rather than with a mismatch.
fn may_fail(error: &anyhow::Error) -> bool {
    let error = error.downcast_ref::<duramen_api::Error>();
    error.is_some_and(|error| matches!(error.code, Code::Unavailable | Code::FutureTime | Code::Corruption))
}
