//! A disk that turns bits and fails to read, in every kind of file that a node has, while it runs and before it starts.
//!
//! Whatever is damaged: nothing wrong is ever served. Either everything is right all the same, or the node says which file it is
//! and what to do; and after a repair from the archive everything is there again, but for what is reported as gone, which is
//! never anything that was archived. See docs/TESTING.md.

#![expect(clippy::panic, reason = "a wrong setting ends the test")]

#[path = "damaged_disk/mending.rs"]
mod mending;
mod support;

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

/// How many rounds of operations are archived, and how many follow that are not.
const ARCHIVED: u32 = 24;
const NOT_ARCHIVED: u32 = 4;
/// Of so many games, one is on a directory that `hydrate` filled.
const RESTORED: u64 = 3;
const KINDS: &[&str] = &["log", "checkpoint", "index", "node.json", "archived.json"];
const RESTORED_KINDS: &[&str] = &["log", "node.json", "restore.json", "activated.json", "archived.json"];
const SHUTDOWN: Duration = Duration::from_secs(20);

fn main() -> Result<()> {
    if !support::begins("damaged_disk") {
        return Ok(());
    }
    let first: u64 = support::setting("DURAMEN_DAMAGE_SEED").unwrap_or(1);
    let count: u64 = support::setting("DURAMEN_DAMAGE_SEEDS").unwrap_or(3);
    let bits: usize = support::setting("DURAMEN_DAMAGE_BITS").unwrap_or(4);
    for seed in first..first.saturating_add(count) {
        let counts = support::seeded(seed, || Game::new(seed).play(bits));
        let counts = counts.with_context(|| {
            format!(
                "seed {seed}; again with DURAMEN_DAMAGE_SEED={seed} DURAMEN_DAMAGE_SEEDS=1 \
                 DURAMEN_DAMAGE_BITS={bits}"
            )
        })?;
        println!("seed {seed}: {counts:?}");
        let restored = seed.is_multiple_of(RESTORED);
        let kinds = if restored { RESTORED_KINDS } else { KINDS };
        for kind in kinds {
            ensure!(counts.contains_key(*kind), "there was no {kind} to damage: {counts:?}");
        }
    }
    Ok(())
}

/// What came of the damage to one kind of file.
#[derive(Debug, Default)]
struct Counts {
    /// It made no difference.
    harmless: u32,
    /// It was reported, and what was wrong is right after a repair or a restart.
    mended: u32,
    /// The same, and what only the damaged file had is reported as gone.
    gone: u32,
    /// It was reported, and no repair mends it: the node was rebuilt from the archive.
    rebuilt: u32,
}

impl Counts {
    fn count(&mut self, outcome: &Outcome) {
        *match outcome {
            Outcome::Harmless => &mut self.harmless,
            Outcome::Mended => &mut self.mended,
            Outcome::Gone => &mut self.gone,
            Outcome::Rebuilt => &mut self.rebuilt,
        } += 1;
    }
}

/// How the disk does it.
#[derive(Debug, Clone, Copy)]
enum Damage {
    Bit { byte: u64, bit: u8 },
    Unreadable,
}

struct Game {
    seed: u64,
    world: World,
    players: Vec<Player>,
    config: Config,
    /// All that was done by then is archived.
    archived: HybridTime,
}

impl Game {
    fn new(seed: u64) -> Self {
        let levels = [None, Some(Acknowledgement::Local), Some(Acknowledgement::Archived)];
        let mut config = config();
        if !seed.is_multiple_of(2) {
            // Everything stays local, and is read from the disk; else what is archived goes, and the checkpoint counts.
            config.local_retention.bytes = bytesize::ByteSize::gib(1);
        }
        let players = vec![Player::new(&["orders", "a.b_c-d"], &levels), Player::new(&["ci"], &levels)];
        Self { seed, world: World::new(seed), players, config, archived: HybridTime::ZERO }
    }

    fn fork(&self, seed: u64) -> Self {
        let (world, players, config) = (self.world.fork(seed), self.players.clone(), self.config.clone());
        Self { seed, world, players, config, archived: self.archived }
    }

    fn play(mut self, bits: usize) -> Result<BTreeMap<&'static str, Counts>> {
        self.operate().context("before any damage")?;
        self.world.disk.kill();
        if self.seed.is_multiple_of(RESTORED) {
            self.restore().context("before any damage")?;
        }
        let mut random = StdRng::seed_from_u64(self.seed);
        let mut counts: BTreeMap<&'static str, Counts> = BTreeMap::new();
        let mut failed = Vec::new();
        for file in self.world.disk.files() {
            let Some(kind) = kind(&self.config.node.data, &file) else { continue };
            let content = self.world.disk.content(&file)?;
            // What was written ahead is all zeros, and nobody's.
            let written = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            let mut damages = vec![Damage::Unreadable];
            for at in 0..bits {
                let byte = if at == 0 { 0 } else { random.random_range(0..written.max(1)) };
                damages.push(Damage::Bit { byte: byte as u64, bit: random.random_range(0..8) });
            }
            for damage in damages {
                for running in [false, true] {
                    let seed = random.random();
                    let game = self.fork(seed).damaged(&file, kind, damage, running);
                    let what = || format!("{damage:?} in {}, running: {running}", file.display());
                    match game.with_context(what) {
                        Ok(outcome) => counts.entry(kind).or_default().count(&outcome),
                        Err(error) => failed.push(format!("{error:#}")),
                    }
                }
            }
        }
        for _ in 0..4 * bits {
            let seed = random.random();
            match self.fork(seed).damaged_at_work(&mut StdRng::seed_from_u64(seed)) {
                Ok(outcome) => counts.entry("log at work").or_default().count(&outcome),
                Err(error) => failed.push(format!("at work, {seed}: {error:#}")),
            }
        }
        ensure!(failed.is_empty(), "{} fail:\n{}", failed.len(), failed.join("\n"));
        Ok(counts)
    }

    /// Fills the disk, and archives most of it.
    fn operate(&mut self) -> Result<()> {
        let Self { seed, world, players, config, archived } = self;
        world.live(async {
            let mut random = StdRng::seed_from_u64(*seed);
            let node = Node::start_in(world.environment(), config).await?;
            for round in 0..ARCHIVED + NOT_ARCHIVED {
                if round == ARCHIVED {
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

    /// Goes on in another directory, to which everything is restored.
    fn restore(&mut self) -> Result<()> {
        let Self { seed, world, config, players, .. } = self;
        world.live(async {
            let node = Node::start_in(world.environment(), config).await?;
            for player in &mut *players {
                player.check(&node).await?;
            }
            node.archive_flush().await?;
            node.shutdown(SHUTDOWN).await?;
            anyhow::Ok(())
        })?;
        world.restore(config, *seed)?;
        let said = self.live(None)?;
        ensure!(said.is_none(), "what was restored does not start: {said:?}");
        Ok(())
    }

    fn damage(&self, file: &Path, damage: Damage) -> Result<()> {
        match damage {
            Damage::Bit { byte, bit } => self.world.disk.flip_bit(file, byte, bit)?,
            Damage::Unreadable => self.world.disk.set_unreadable(file, true)?,
        }
        Ok(())
    }

    fn damaged(mut self, file: &Path, kind: &str, damage: Damage, running: bool) -> Result<Outcome> {
        let before = self.world.disk.content(file)?;
        let mut turned = before.clone();
        if let Damage::Bit { byte, bit } = damage
            && let Some(byte) = turned.get_mut(usize::try_from(byte)?)
        {
            *byte ^= 1 << bit;
        }
        if !running {
            self.damage(file, damage)?;
        }
        // Where everything is right although it is damaged, it is so when it starts again, or it says so then.
        let said = match self.live(running.then_some((file, damage)))? {
            None => self.live(None)?,
            said => said,
        };
        if kind == "archived.json" {
            ensure!(said.is_none(), "the note means nothing, and it says: {said:?}");
            // An identity in capital letters is the same one.
            let wrong = Some(&*turned).filter(|turned| !turned.eq_ignore_ascii_case(&before));
            self.written_anew(file, wrong)?;
        }
        let Some(said) = said else { return Ok(Outcome::Harmless) };
        if kind.ends_with(".json") && matches!(damage, Damage::Bit { .. }) {
            // An identity of which a bit turned is another's, and so is the branch then.
            ensure!(
                says(&said, file) || says_whose(&said),
                "it does not say whose it is, and what to do: {said}"
            );
            return self.rebuilt().with_context(|| format!("it said: {said}"));
        }
        if kind == "log" && said.contains(mending::LOST) {
            // Damage in the last frame looks like the end that a power cut leaves. The checkpoint knows better.
            return self.repaired().with_context(|| format!("it said: {said}"));
        }
        ensure!(says(&said, file), "it does not say which file it is, and what to do: {said}");
        self.mended(file, kind, damage).with_context(|| format!("it said: {said}"))
    }

    /// Turns a bit of the segment that the node writes, between two of its writes.
    fn damaged_at_work(mut self, random: &mut StdRng) -> Result<Outcome> {
        let Self { world, players, config, .. } = &mut self;
        let (mut file, mut damage) = (PathBuf::new(), Damage::Unreadable);
        let life = world.live(async {
            let node = Node::start_in(world.environment(), config).await?;
            for _ in 0..NOT_ARCHIVED {
                for player in &mut *players {
                    player.play(&node, random).await?;
                }
            }
            // Until the log says that its last frame was synced: before, that one looks like a write that a power cut tore.
            tokio::time::sleep(Duration::from_secs(1)).await;
            let log = config.node.data.join("wal");
            let is_segment =
                |file: &PathBuf| file.starts_with(&log) && file.extension().is_some_and(|e| e == "wal");
            file = world.disk.files().into_iter().rfind(is_segment).context("the node has a log")?;
            let written = world.disk.content(&file)?.iter().rposition(|byte| *byte != 0).unwrap_or(0);
            let (byte, bit) = (random.random_range(0..=written as u64), random.random_range(0..8));
            damage = Damage::Bit { byte, bit };
            world.disk.flip_bit(&file, byte, bit)?;
            for player in &mut *players {
                player.check(&node).await?;
            }
            node.archive_flush().await?;
            anyhow::Ok(())
        });
        world.disk.kill();
        let said = match life {
            Ok(()) => self.live(None)?,
            Err(error) if is_failure(&error) => Some(format!("{error:#}")),
            Err(error) => return Err(error),
        };
        let Some(said) = said else { return Ok(Outcome::Harmless) };
        let what = format!("{damage:?} in {}, it said: {said}", file.display());
        if said.contains(mending::LOST) {
            return self.repaired().context(what);
        }
        ensure!(says(&said, &file), "it does not say which file it is, and what to do: {what}");
        self.mended(&file, "log", damage).context(what)
    }

    /// One life of the node: starts it, damages a file then, and reads everything; what it said of the damage.
    fn live(&mut self, damaged: Option<(&Path, Damage)>) -> Result<Option<String>> {
        let Self { world, players, config, .. } = self;
        let life = world.live(async {
            let node = Node::start_in(world.environment(), config).await?;
            if let Some((file, damage)) = damaged {
                let done = match damage {
                    Damage::Bit { byte, bit } => world.disk.flip_bit(file, byte, bit),
                    Damage::Unreadable => world.disk.set_unreadable(file, true),
                };
                match done {
                    // The start has written the open segment anew.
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
    Mended,
    Gone,
    Rebuilt,
}

/// What kind of file it is; `None` for one that holds nothing.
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

/// Whether a report names the file and something to do.
fn says(report: &str, file: &Path) -> bool {
    let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    // What waited to become a segment may be one by then.
    let named = report.contains(name) || name.starts_with("spare-") && report.contains(".wal");
    named && ["duramen-restore", "delete", "restore it", "disk"].iter().any(|todo| report.contains(todo))
}

/// Whether a report names an identity that is not the expected one, and something to do.
fn says_whose(report: &str) -> bool {
    let whose = ["node", "cluster", "archive", "branch", "format version"];
    let todo = [
        "use that one's",
        "set archive.url",
        "leave archive.branch out",
        "leave cluster.shards out",
        "use a newer release",
        "duramen-restore",
    ];
    whose.iter().any(|whose| report.contains(whose)) && todo.iter().any(|todo| report.contains(todo))
}
