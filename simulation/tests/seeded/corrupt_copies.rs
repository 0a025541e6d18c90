//! Bit flips and read errors in the files that a restore put into `hydrated/`: before the first start, before a later start, and while the
//! node runs.
//!
//! The node must never serve wrong data. Either the fault has no effect, or the node names the file and the remedy. After the remedy, all
//! data must be correct and is read from the archive. The hydrated files are real files, because the node doesn't read them through its
//! `Disk`. Everything else is simulated. See docs/internals/testing.md for the settings.

#![expect(clippy::disallowed_methods, reason = "the test corrupts files and restores them")]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use duramen_config::Config;
use duramen_node::Node;
use duramen_restore_core::RepairOptions;
use duramen_simulation::observe::is_failure;
use duramen_simulation::{Player, World, config};
use duramen_types::Acknowledgement;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::{seeds, support};

const ROUNDS: u32 = 30;
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

pub fn run() -> Result<()> {
    let seed = seeds::selected().unwrap_or(1);
    let bits: usize = support::sample("DURAMEN_DAMAGE_BITS", 1, 2);
    let counts = support::seeded(seed, || Harness::new(seed)?.play(bits));
    let counts = counts.with_context(|| format!("again with DURAMEN_SIM_SEED={seed}"))?;
    println!("seed {seed}: {counts:?}");
    for (kind, count) in [("segments", counts.segments), ("snapshots", counts.snapshots)] {
        ensure!(count > 0, "there were no {kind} to corrupt");
    }
    ensure!(counts.recovered > 0, "no corruption was ever detected");
    Ok(())
}

/// The numbers of corrupted files by kind, and of faults by outcome.
#[derive(Debug, Default)]
struct Counts {
    segments: u32,
    snapshots: u32,
    harmless: u32,
    recovered: u32,
}

#[derive(Debug, Clone, Copy)]
enum DiskFault {
    Bit { byte: usize, bit: u8 },
    Unreadable,
}

/// When the fault is injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FaultTiming {
    BeforeTheFirstStart,
    BeforeALaterStart,
    WhileItRuns,
}

struct Harness {
    world: World,
    players: Vec<Player>,
    config: Config,
    random: StdRng,
    _directory: tempfile::TempDir,
}

impl Harness {
    fn new(seed: u64) -> Result<Self> {
        let levels = [None, Some(Acknowledgement::Archived)];
        let directory = tempfile::tempdir()?;
        let mut config = config();
        config.node.data = directory.path().join("node");
        let players = vec![Player::new(&["orders", "a.b_c-d"], &levels), Player::new(&["ci"], &levels)];
        let random = StdRng::seed_from_u64(seed);
        Ok(Self { world: World::new(seed), players, config, random, _directory: directory })
    }

    fn play(mut self, bits: usize) -> Result<Counts> {
        self.operate().context("before any corruption")?;
        let fresh = self.world.fork(1);
        ensure!(self.live(&fresh, None)?.is_none(), "what was restored does not start");
        let started = fresh;
        let fresh = self.world.fork(2);
        let mut counts = Counts::default();
        let mut failed = Vec::new();
        for file in copies(&self.config.node.data.join("hydrated"))? {
            let content = std::fs::read(&file)?;
            let mut faults = vec![DiskFault::Unreadable];
            for at in 0..bits {
                let byte = if at == 0 { 0 } else { self.random.random_range(0..content.len()) };
                faults.push(DiskFault::Bit { byte, bit: self.random.random_range(0..8) });
            }
            for fault in faults {
                for when in [
                    FaultTiming::BeforeTheFirstStart,
                    FaultTiming::BeforeALaterStart,
                    FaultTiming::WhileItRuns,
                ] {
                    let world = if when == FaultTiming::BeforeTheFirstStart { &fresh } else { &started };
                    let recovered = self.run_with_fault(&world.fork(3), &file, fault, when);
                    restore_file(&file, &content)?;
                    match recovered.with_context(|| format!("{fault:?} in {}, {when:?}", file.display())) {
                        Ok(true) => counts.recovered += 1,
                        Ok(false) => counts.harmless += 1,
                        Err(error) => failed.push(format!("{error:#}")),
                    }
                }
            }
            let is_snapshot = file.parent().is_some_and(|folder| folder.ends_with("snapshots"));
            *(if is_snapshot { &mut counts.snapshots } else { &mut counts.segments }) += 1;
        }
        ensure!(failed.is_empty(), "{} fail:\n{}", failed.len(), failed.join("\n"));
        Ok(counts)
    }

    /// Runs a node that appends, archives and takes snapshots. Then restores it and copies the hydrated files to the real file system.
    fn operate(&mut self) -> Result<()> {
        let Self { world, players, config, random, .. } = self;
        world.live(async {
            let node = Node::start_in(world.environment(), config).await?;
            for round in 0..ROUNDS {
                for player in &mut *players {
                    player.play(&node, random).await?;
                }
                if round % 10 == 5 {
                    node.archive_flush().await?;
                    node.snapshot().await?;
                }
            }
            node.archive_flush().await?;
            node.snapshot().await?;
            node.shutdown(SHUTDOWN_TIMEOUT).await?;
            anyhow::Ok(())
        })?;
        world.restore(config, 1)?;
        world.disk.kill();
        let hydrated = config.node.data.join("hydrated");
        for file in world.disk.files().into_iter().filter(|file| file.starts_with(&hydrated)) {
            restore_file(&file, &world.disk.content(&file)?)?;
        }
        Ok(())
    }

    /// Injects one fault, and runs a repair if the node reports it. Returns whether a repair was needed.
    fn run_with_fault(
        &mut self,
        world: &World,
        file: &Path,
        fault: DiskFault,
        when: FaultTiming,
    ) -> Result<bool> {
        if when != FaultTiming::WhileItRuns {
            inject_fault(file, fault)?;
        }
        // If the fault had no effect, restart once more: the node must either still be correct or report the fault then.
        let running = (when == FaultTiming::WhileItRuns).then_some((file, fault));
        let reported = match self.live(world, running)? {
            None => self.live(world, None)?,
            reported => reported,
        };
        let Some(reported) = reported else { return Ok(false) };
        let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let is_helpful = reported.contains(name)
            && reported.contains("hydrated/")
            && reported.contains("duramen-restore repair");
        ensure!(is_helpful, "it does not say which file it is, and what to do: {reported}");
        let options = RepairOptions { disk: Arc::new(world.disk.clone()), ..RepairOptions::default() };
        let data = &self.config.node.data;
        let repaired =
            world.live(duramen_restore_core::repair(&world.store(), data, &options)).context("repairing")?;
        world.disk.kill();
        ensure!(repaired.removed == [file] && repaired.lost_nothing(), "{repaired:?}");
        // The repair removed the file only from the simulated disk.
        remove(file)?;
        let reported = self.live(world, None)?;
        ensure!(reported.is_none(), "after the repair it says {reported:?}");
        Ok(true)
    }

    /// Starts the node and reads all current and some past data. Returns the error that the node reported, if any.
    fn live(&mut self, world: &World, run_with_fault: Option<(&Path, DiskFault)>) -> Result<Option<String>> {
        let Self { players, config, random, .. } = self;
        let life = world.live(async {
            let node = Node::start_in(world.environment(), config).await?;
            if let Some((file, fault)) = run_with_fault {
                inject_fault(file, fault)?;
            }
            for player in &mut *players {
                player.check(&node).await?;
                for _ in 0..3 {
                    if let Some(time) = player.some_instant(random) {
                        player.check_as_of(&node, time).await?;
                    }
                }
            }
            Ok(())
        });
        world.disk.kill();
        match life {
            Ok(()) => Ok(None),
            Err(error) if is_failure(&error) => Ok(Some(format!("{error:#}"))),
            Err(error) => Err(error),
        }
    }
}

fn inject_fault(file: &Path, fault: DiskFault) -> Result<()> {
    match fault {
        DiskFault::Bit { byte, bit } => {
            let mut content = std::fs::read(file)?;
            *content.get_mut(byte).context("it is within the file")? ^= 1 << bit;
            Ok(std::fs::write(file, content)?)
        }
        // A symlink to itself exists but can't be opened.
        DiskFault::Unreadable => {
            std::fs::remove_file(file)?;
            Ok(std::os::unix::fs::symlink(file, file)?)
        }
    }
}

/// Removes a file if there is one.
fn remove(file: &Path) -> Result<()> {
    match std::fs::remove_file(file) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

fn restore_file(file: &Path, content: &[u8]) -> Result<()> {
    remove(file)?;
    std::fs::create_dir_all(file.parent().context("it is in a folder")?)?;
    Ok(std::fs::write(file, content)?)
}

/// Lists the files under a directory recursively, sorted by path.
fn copies(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder)? {
            let path = entry?.path();
            if path.is_dir() { folders.push(path) } else { found.push(path) }
        }
    }
    found.sort();
    Ok(found)
}
