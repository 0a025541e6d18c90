//! Bit flips and read errors in every kind of file in a data directory, before the node starts and while it runs.
//!
//! The node must never serve wrong data. Either the fault has no effect, or the node names the file and the remedy. After a repair from the
//! archive, all data must be back except what the repair reports as lost, which must never include archived data. See
//! docs/internals/testing.md.

mod remedies;
mod replay;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use duramen_config::Config;
use duramen_node::Node;
use duramen_simulation::observe::is_failure;
use duramen_simulation::{Player, World, config};
use duramen_types::{Acknowledgement, HybridTime};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::{seeds, support};

/// How many rounds of operations are archived, and how many unarchived rounds follow them.
const ARCHIVED_ROUNDS: u32 = 24;
const UNARCHIVED_ROUNDS: u32 = 4;
/// Seeds that are multiples of this number run on a hydrated directory.
const RESTORED_SEED_INTERVAL: u64 = 3;
const KINDS: &[&str] = &["log", "checkpoint", "index", "node.json", "archived.json"];
const RESTORED_KINDS: &[&str] = &["log", "node.json", "restore.json", "activated.json", "archived.json"];
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

pub fn run() -> Result<()> {
    support::seeded(1, replay::corrupt_entry_after_the_checkpoint).context("corruption during replay")?;
    let bits: usize = support::sample("DURAMEN_DAMAGE_BITS", 1, 4);
    for seed in seeds::selected_or(1..1 + seeds::count(1, 3)) {
        let counts = support::seeded(seed, || Harness::new(seed).play(bits));
        let counts = counts.with_context(|| {
            format!("seed {seed}; again with DURAMEN_SIM_SEED={seed} DURAMEN_DAMAGE_BITS={bits}")
        })?;
        println!("seed {seed}: {counts:?}");
        let restored = seed.is_multiple_of(RESTORED_SEED_INTERVAL);
        let kinds = if restored { RESTORED_KINDS } else { KINDS };
        for kind in kinds {
            ensure!(counts.contains_key(*kind), "there was no {kind} to corrupt: {counts:?}");
        }
    }
    Ok(())
}

/// Outcome counts for the faults in one kind of file.
#[derive(Debug, Default)]
struct Counts {
    /// The fault had no effect.
    harmless: u32,
    /// The fault was reported, and a repair or a restart recovered all data.
    recovered: u32,
    /// The fault was repaired, and data that only the corrupt file held was reported as lost.
    gone: u32,
    /// The fault was reported but can't be repaired, so the node was rebuilt from the archive.
    rebuilt: u32,
}

impl Counts {
    fn count(&mut self, outcome: &Outcome) {
        *match outcome {
            Outcome::Harmless => &mut self.harmless,
            Outcome::Recovered => &mut self.recovered,
            Outcome::DataLost => &mut self.gone,
            Outcome::Rebuilt => &mut self.rebuilt,
        } += 1;
    }
}

/// A disk fault.
#[derive(Debug, Clone, Copy)]
enum DiskFault {
    Bit { byte: u64, bit: u8 },
    Unreadable,
}

struct Harness {
    seed: u64,
    world: World,
    players: Vec<Player>,
    config: Config,
    /// Everything up to this time is archived.
    archived: HybridTime,
}

impl Harness {
    fn new(seed: u64) -> Self {
        let levels = [None, Some(Acknowledgement::Local), Some(Acknowledgement::Archived)];
        let mut config = config();
        if !seed.is_multiple_of(2) {
            // Odd seeds keep all data local and read it from disk. Even seeds purge archived data, so they depend on the checkpoint.
            config.local_retention.bytes = bytesize::ByteSize::gib(1);
        }
        let players = vec![Player::new(&["orders", "a.b_c-d"], &levels), Player::new(&["ci"], &levels)];
        Self { seed, world: World::new(seed), players, config, archived: HybridTime::ZERO }
    }

    fn fork(&self, seed: u64) -> Self {
        let world = self.world.fork(seed);
        let players = self.players.clone();
        let config = self.config.clone();
        Self { seed, world, players, config, archived: self.archived }
    }

    fn play(mut self, bits: usize) -> Result<BTreeMap<&'static str, Counts>> {
        self.operate().context("before any corruption")?;
        self.world.disk.kill();
        if self.seed.is_multiple_of(RESTORED_SEED_INTERVAL) {
            self.restore().context("before any corruption")?;
        }
        let mut random = StdRng::seed_from_u64(self.seed);
        let mut counts: BTreeMap<&'static str, Counts> = BTreeMap::new();
        let mut failed = Vec::new();
        for file in self.world.disk.files() {
            let Some(kind) = kind(&self.config.node.data, &file) else { continue };
            let content = self.world.disk.content(&file)?;
            // Skip the preallocated zeros at the end, which hold no data.
            let written = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            let mut faults = vec![DiskFault::Unreadable];
            for at in 0..bits {
                let byte = if at == 0 { 0 } else { random.random_range(0..written.max(1)) };
                faults.push(DiskFault::Bit { byte: byte as u64, bit: random.random_range(0..8) });
            }
            for fault in faults {
                for running in [false, true] {
                    let seed = random.random();
                    let harness = self.fork(seed).run_with_fault(&file, kind, fault, running);
                    let what = || format!("{fault:?} in {}, running: {running}", file.display());
                    match harness.with_context(what) {
                        Ok(outcome) => counts.entry(kind).or_default().count(&outcome),
                        Err(error) => failed.push(format!("{error:#}")),
                    }
                }
            }
        }
        for _ in 0..4 * bits {
            let seed = random.random();
            match self.fork(seed).corrupt_open_segment(&mut StdRng::seed_from_u64(seed)) {
                Ok(outcome) => counts.entry("log at work").or_default().count(&outcome),
                Err(error) => failed.push(format!("at work, {seed}: {error:#}")),
            }
        }
        ensure!(failed.is_empty(), "{} fail:\n{}", failed.len(), failed.join("\n"));
        Ok(counts)
    }

    /// Writes data and archives most of it.
    fn operate(&mut self) -> Result<()> {
        let Self { seed, world, players, config, archived } = self;
        world.live(async {
            let mut random = StdRng::seed_from_u64(*seed);
            let node = Node::start_in(world.environment(), config).await?;
            for round in 0..ARCHIVED_ROUNDS + UNARCHIVED_ROUNDS {
                if round == ARCHIVED_ROUNDS {
                    *archived = node.latest_time();
                    node.archive_flush().await?;
                }
                for player in &mut *players {
                    player.play(&node, &mut random).await?;
                }
            }
            Ok(())
        })
    }

    /// Archives everything and continues on a directory that is hydrated from the archive.
    fn restore(&mut self) -> Result<()> {
        let Self { seed, world, config, players, .. } = self;
        world.live(async {
            let node = Node::start_in(world.environment(), config).await?;
            for player in &mut *players {
                player.check(&node).await?;
            }
            node.archive_flush().await?;
            node.shutdown(SHUTDOWN_TIMEOUT).await?;
            anyhow::Ok(())
        })?;
        world.restore(config, *seed)?;
        let reported = self.live(None)?;
        ensure!(reported.is_none(), "what was restored does not start: {reported:?}");
        Ok(())
    }

    fn inject_fault(&self, file: &Path, fault: DiskFault) -> Result<()> {
        match fault {
            DiskFault::Bit { byte, bit } => self.world.disk.flip_bit(file, byte, bit)?,
            DiskFault::Unreadable => self.world.disk.set_unreadable(file, true)?,
        }
        Ok(())
    }

    fn run_with_fault(mut self, file: &Path, kind: &str, fault: DiskFault, running: bool) -> Result<Outcome> {
        let before = self.world.disk.content(file)?;
        let mut flipped = before.clone();
        if let DiskFault::Bit { byte, bit } = fault
            && let Some(byte) = flipped.get_mut(usize::try_from(byte)?)
        {
            *byte ^= 1 << bit;
        }
        if !running {
            self.inject_fault(file, fault)?;
        }
        // If the fault had no effect, restart once more: the node must either still be correct or report the fault then.
        let reported = match self.live(running.then_some((file, fault)))? {
            None => self.live(None)?,
            reported => reported,
        };
        if kind == "archived.json" {
            ensure!(reported.is_none(), "the note means nothing, and it says: {reported:?}");
            // Identifiers are case-insensitive, so a flip that only changes case is harmless.
            let wrong = Some(&*flipped).filter(|flipped| !flipped.eq_ignore_ascii_case(&before));
            self.check_rewritten(file, wrong)?;
        }
        let Some(reported) = reported else { return Ok(Outcome::Harmless) };
        if kind.ends_with(".json") && matches!(fault, DiskFault::Bit { .. }) {
            // A flipped bit in an identifier makes the directory appear to belong to another node or branch.
            ensure!(
                names_file_and_remedy(&reported, file) || names_identity_and_remedy(&reported),
                "it does not say whose it is, and what to do: {reported}"
            );
            return self.rebuilt().with_context(|| format!("it said: {reported}"));
        }
        if kind == "log" && remedies::reports_lost_entries(&reported) {
            // A corrupt last frame looks like a write torn by a power cut, but the checkpoint shows that entries are missing.
            return self.repaired().with_context(|| format!("it said: {reported}"));
        }
        ensure!(
            names_file_and_remedy(&reported, file),
            "it does not say which file it is, and what to do: {reported}"
        );
        self.apply_remedy(file, kind, fault).with_context(|| format!("it said: {reported}"))
    }

    /// Flips a bit in the open WAL segment between two writes.
    fn corrupt_open_segment(mut self, random: &mut StdRng) -> Result<Outcome> {
        let Self { world, players, config, .. } = &mut self;
        let mut file = PathBuf::new();
        let mut fault = DiskFault::Unreadable;
        let life = world.live(async {
            let node = Node::start_in(world.environment(), config).await?;
            for _ in 0..UNARCHIVED_ROUNDS {
                for player in &mut *players {
                    player.play(&node, random).await?;
                }
            }
            // Wait until the WAL records that its last frame was synced. Before that, corruption in it looks like a torn write.
            tokio::time::sleep(Duration::from_secs(1)).await;
            let log = config.node.data.join("wal");
            let is_segment =
                |file: &PathBuf| file.starts_with(&log) && file.extension().is_some_and(|e| e == "wal");
            file = world.disk.files().into_iter().rfind(is_segment).context("the node has a log")?;
            let written = world.disk.content(&file)?.iter().rposition(|byte| *byte != 0).unwrap_or(0);
            let byte = random.random_range(0..=written as u64);
            let bit = random.random_range(0..8);
            fault = DiskFault::Bit { byte, bit };
            world.disk.flip_bit(&file, byte, bit)?;
            for player in &mut *players {
                player.check(&node).await?;
            }
            node.archive_flush().await?;
            anyhow::Ok(())
        });
        world.disk.kill();
        let reported = match life {
            Ok(()) => self.live(None)?,
            Err(error) if is_failure(&error) => Some(format!("{error:#}")),
            Err(error) => return Err(error),
        };
        let Some(reported) = reported else { return Ok(Outcome::Harmless) };
        let what = format!("{fault:?} in {}, it said: {reported}", file.display());
        if remedies::reports_lost_entries(&reported) {
            return self.repaired().context(what);
        }
        ensure!(
            names_file_and_remedy(&reported, &file),
            "it does not say which file it is, and what to do: {what}"
        );
        self.apply_remedy(&file, "log", fault).context(what)
    }

    /// Starts the node, optionally corrupts a file, and reads everything. Returns the error that the node reported, if any.
    fn live(&mut self, injection: Option<(&Path, DiskFault)>) -> Result<Option<String>> {
        let Self { world, players, config, .. } = self;
        let life = world.live(async {
            let node = Node::start_in(world.environment(), config).await?;
            if let Some((file, fault)) = injection {
                let done = match fault {
                    DiskFault::Bit { byte, bit } => world.disk.flip_bit(file, byte, bit),
                    DiskFault::Unreadable => world.disk.set_unreadable(file, true),
                };
                match done {
                    // The start has replaced the open segment.
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                    done => done?,
                }
            }
            for player in &mut *players {
                player.check(&node).await?;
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

#[derive(Debug)]
enum Outcome {
    Harmless,
    Recovered,
    DataLost,
    Rebuilt,
}

/// Classifies a file of the data directory. Returns `None` for a file that holds no data.
fn kind(data: &Path, file: &Path) -> Option<&'static str> {
    let below: PathBuf = file.strip_prefix(data).ok()?.to_owned();
    match below.to_str()? {
        "node.json" => Some("node.json"),
        "archived.json" => Some("archived.json"),
        "restore.json" => Some("restore.json"),
        "activated.json" => Some("activated.json"),
        path if path.starts_with("wal/") => Some("log"),
        path if path.starts_with("checkpoint/") => Some("checkpoint"),
        path if path.starts_with("index/") => Some("index"),
        _ => None,
    }
}

/// Whether an error message names the file and a remedy.
fn names_file_and_remedy(report: &str, file: &Path) -> bool {
    let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    // A spare file may have become a segment by now.
    let named = report.contains(name) || name.starts_with("spare-") && report.contains(".wal");
    named && ["duramen-restore", "delete", "disk"].iter().any(|todo| report.contains(todo))
}

/// Whether an error message names an identity mismatch and a remedy.
fn names_identity_and_remedy(report: &str) -> bool {
    let whose = ["node", "cluster", "archive", "branch", "format version"];
    let todo = [
        "matching data directory",
        "archive.url",
        "archive.branch",
        "cluster.shards",
        "newer release",
        "duramen-restore",
    ];
    whose.iter().any(|whose| report.contains(whose)) && todo.iter().any(|todo| report.contains(todo))
}
