//! Checks the behaviour of a node whose disk fills up while it starts or runs.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use duramen_api::Code;
use duramen_api::status::Condition;
use duramen_node::{Node, StartError};
use duramen_simulation::{FaultyStore, Player, StoreFaults};
use futures::future::join_all;
use rand::rngs::StdRng;
use tokio::time::timeout;

use super::harness::{End, Harness, ROUNDS, SHUTDOWN_TIMEOUT};
use super::probe::{Probe, TailingReader, is_disk_full_rejection, read};

/// How many rounds run after space is available again.
const ROUNDS_AFTER_RECOVERY: u64 = 3;
/// Maximum number of appends that a full disk may still accept into preallocated space.
const MAX_APPENDS_WHEN_FULL: u32 = 200;
/// How long the node is given to recycle archived segments.
const RECYCLE_DELAY: Duration = Duration::from_secs(1);
/// Time limits for resuming once space is available, and for a start, a flush or a shutdown.
const RESUME_TIMEOUT: Duration = Duration::from_secs(30);
const OPERATION_TIMEOUT: Duration = Duration::from_secs(120);

/// What happens to the node while its disk is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextEvent {
    SpaceFreed,
    Stopped,
    Killed,
    PowerFails,
}

impl NextEvent {
    pub const ALL: [Self; 4] = [Self::SpaceFreed, Self::Stopped, Self::Killed, Self::PowerFails];
}

impl Harness {
    pub fn play_on_full_disk(mut self, at: u64, then: NextEvent, thoroughly: bool) -> Result<()> {
        let mut probe = Probe::default();
        self.world.disk.fail_space_at(at);
        while !self.world.disk.is_full() && self.round < ROUNDS {
            self.live_on_full_disk(then, &mut probe)?;
        }
        if thoroughly {
            self.fill_next_start(&probe)?;
        }
        self.world.disk.give_space();
        self.round = self.round.max(ROUNDS - ROUNDS_AFTER_RECOVERY);
        while self.round < ROUNDS {
            ensure!(self.live()? == End::Stopped, "nobody cut the power");
        }
        self.finish()?;
        let Self { world, config, .. } = &self;
        world.live(async { probe.check(&Node::start_in(world.environment(), config).await?).await })
    }

    /// Runs the node's process once, until the disk has filled up or the workload reaches its restart or its end.
    fn live_on_full_disk(&mut self, then: NextEvent, probe: &mut Probe) -> Result<()> {
        let seed = self.world.disk.operations();
        let store = Arc::new(FaultyStore::new(Arc::clone(&self.world.objects) as _, seed));
        self.world.reach_store_through(Arc::clone(&store) as _);
        let Self { world, players, config, round, .. } = self;
        let disk = &world.disk;
        let life = world.live(async {
            let started = timeout(OPERATION_TIMEOUT, Node::start_in(world.environment(), config)).await;
            let node = match started.context("the start does not end")? {
                Ok(node) => node,
                Err(error) if disk.is_full() => {
                    return check_disk_full_error(&error, &config.node.data.to_string_lossy());
                }
                Err(error) => return Err(error.into()),
            };
            for (player, _) in &mut *players {
                match player.check(&node).await {
                    // The check sends requests that write, and the full disk may reject them.
                    Err(error)
                        if disk.is_full() && error.downcast_ref().is_some_and(is_expected_when_full) => {}
                    checked => checked?,
                }
            }
            // The first append creates the stream.
            let reader = match probe.append(&node).await {
                Ok(()) => Some(TailingReader::start(&node).await?),
                Err(error) if disk.is_full() && is_expected_when_full(&error) => None,
                Err(error) => return Err(error.into()),
            };
            while *round < ROUNDS && !disk.is_full() {
                *round += 1;
                play(&node, players).await?;
                match *round % 8 {
                    _ if disk.is_full() => break,
                    3 => match node.archive_flush().await {
                        // The disk has just filled up, so the entry that closes the archive doesn't fit.
                        Err(error) if disk.is_full() => {
                            ensure!(
                                is_disk_full_rejection(&error) || error.message.contains("full"),
                                "{error}"
                            );
                        }
                        flushed => drop(flushed?),
                    },
                    7 => drop(node.snapshot().await?),
                    _ => tokio::time::sleep(Duration::from_millis(300)).await,
                }
                if *round == ROUNDS / 2 {
                    break;
                }
            }
            if disk.is_full() {
                // Archived segments are recycled without needing new space. Take the store down so that the node really runs out.
                store.set(StoreFaults { down: true, ..StoreFaults::clear() });
                check_writes_rejected(&node, players, probe).await.context("appending on the full disk")?;
                store.set(StoreFaults::clear());
                check_reads_continue(&node, players, probe, reader.as_ref())
                    .await
                    .context("on the full disk")?;
                if then == NextEvent::SpaceFreed {
                    disk.give_space();
                    check_resumes(&node, players, probe, reader.as_ref())
                        .await
                        .context("with space again")?;
                }
            }
            if matches!(then, NextEvent::SpaceFreed | NextEvent::Stopped) || !disk.is_full() {
                let stopped = timeout(OPERATION_TIMEOUT, node.shutdown(SHUTDOWN_TIMEOUT)).await;
                stopped.context("the shutdown does not end")?.context("shutting down")?;
            }
            Ok(())
        });
        if disk.is_full() {
            match then {
                NextEvent::PowerFails => disk.power_cut(),
                NextEvent::Killed => disk.kill(),
                NextEvent::SpaceFreed | NextEvent::Stopped => {}
            }
        }
        life.with_context(|| format!("round {round}"))
    }

    /// Fills the disk at each operation of the next start, each time on a copy of the world, and then restarts with free space.
    fn fill_next_start(&self, probe: &Probe) -> Result<()> {
        for at in 1.. {
            let mut harness = self.fork(at);
            let what = || format!("full from operation {at} of the start on");
            let disk = &harness.world.disk;
            disk.give_space();
            disk.fail_space_at(disk.operations() + at);
            harness.round = ROUNDS;
            let then = NextEvent::ALL[usize::try_from(at)? % NextEvent::ALL.len()];
            harness.live_on_full_disk(then, &mut probe.clone()).with_context(what)?;
            let done = !harness.world.disk.is_full();
            harness.world.disk.give_space();
            harness.round = ROUNDS - 1;
            ensure!(harness.live().with_context(what)? == End::Stopped, "nobody cut the power");
            if done || at.is_multiple_of(16) {
                harness.finish().with_context(what)?;
            }
            if done {
                break;
            }
        }
        Ok(())
    }
}

/// Lets each player apply one operation.
async fn play(node: &Node, players: &mut [(Player, StdRng)]) -> Result<()> {
    for played in join_all(players.iter_mut().map(|(player, random)| player.play(node, random))).await {
        played?;
    }
    Ok(())
}

/// Checks that writes are rejected once the preallocated space is used up, and that the node reports the full disk.
async fn check_writes_rejected(
    node: &Node,
    players: &mut [(Player, StdRng)],
    probe: &mut Probe,
) -> Result<()> {
    let mut rejected = false;
    for _ in 0..MAX_APPENDS_WHEN_FULL {
        play(node, players).await?;
        match probe.append(node).await {
            Ok(()) => {}
            Err(error) if is_disk_full_rejection(&error) => {
                // A rejection makes the node recycle its archived segments, after which it may accept appends again.
                tokio::time::sleep(RECYCLE_DELAY).await;
                rejected = node.status().await.disk.full;
                if rejected {
                    break;
                }
            }
            Err(error) if error.code == Code::UnknownOutcome => {}
            Err(error) => bail!("an append failed with {:?}: {error}", error.code),
        }
    }
    ensure!(rejected, "{MAX_APPENDS_WHEN_FULL} appends found space on a full disk");
    for _ in 0..3 {
        let error = probe.append(node).await.err().context("an append found space again")?;
        ensure!(
            is_disk_full_rejection(&error),
            "an append that was rejected at first then failed with {error:?}"
        );
        play(node, players).await?;
    }
    // Concurrent appends must not wait for the earlier ones to be rejected.
    for response in probe.append_at_once(node, 60).await {
        let error = response.err().context("one of many appends found space again")?;
        ensure!(is_disk_full_rejection(&error), "one of many appends failed with {error:?}");
    }
    ensure!(node.status().await.disk.full, "the status does not say that the disk is full");
    let health = node.health().await;
    ensure!(health.condition == Condition::Degraded, "{health:?}");
    Ok(())
}

/// Checks that reads, tailing readers and archiving continue on a full disk.
async fn check_reads_continue(
    node: &Node,
    players: &[(Player, StdRng)],
    probe: &Probe,
    reader: Option<&TailingReader>,
) -> Result<()> {
    check_contents(node, players, probe).await?;
    if let Some(reader) = reader {
        reader.check(probe).await?;
    }
    let archived = async {
        // The closed timestamp can't advance without a new entry, but existing entries must still be archived.
        while node.archive_flush().await.is_err() && node.archive_status().await?.lag_entries > 0 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        anyhow::Ok(())
    };
    timeout(OPERATION_TIMEOUT, archived).await.context("archiving")??;
    check_contents(node, players, probe).await?;
    check_not_failed(node).await
}

/// Reads and checks every stream that has no change pending.
async fn check_contents(node: &Node, players: &[(Player, StdRng)], probe: &Probe) -> Result<()> {
    for (player, _) in players {
        for (name, stream) in player.streams() {
            let values =
                timeout(OPERATION_TIMEOUT, read(node, name)).await.context("reading does not end")??;
            let found = values.len();
            let expected = stream.seen().values.len();
            ensure!(values == stream.seen().values, "stream {name} has {found} values, not these {expected}");
        }
    }
    probe.check(node).await
}

/// Checks that the node resumes once space is available.
async fn check_resumes(
    node: &Node,
    players: &mut [(Player, StdRng)],
    probe: &mut Probe,
    reader: Option<&TailingReader>,
) -> Result<()> {
    let again = async {
        while let Err(error) = probe.append(node).await {
            ensure!(is_expected_when_full(&error), "an append failed with {error:?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    };
    timeout(RESUME_TIMEOUT, again).await.context("appends do not resume")??;
    // Wait for in-flight operations to complete.
    tokio::time::sleep(RESUME_TIMEOUT).await;
    for (player, _) in &mut *players {
        player.check(node).await?;
    }
    for _ in 0..ROUNDS_AFTER_RECOVERY {
        play(node, players).await?;
        if let Some(response) = players.iter().find_map(|(player, _)| player.uncertain()) {
            bail!("an operation had no outcome: {response}");
        }
        probe.append(node).await?;
    }
    timeout(OPERATION_TIMEOUT, node.archive_flush()).await.context("archiving")??;
    probe.check(node).await?;
    if let Some(reader) = reader {
        reader.check(probe).await?;
    }
    ensure!(!node.status().await.disk.full, "the status says that the disk is full");
    let health = node.health().await;
    ensure!(health.condition == Condition::Ok, "{health:?}");
    check_not_failed(node).await
}

/// Checks that the node has had no fatal failure.
async fn check_not_failed(node: &Node) -> Result<()> {
    match timeout(Duration::from_secs(1), node.failed()).await {
        Ok(failure) => bail!("the node has failed: {failure}"),
        Err(_) => Ok(()),
    }
}

fn is_expected_when_full(error: &duramen_api::Error) -> bool {
    is_disk_full_rejection(error) || error.code == Code::UnknownOutcome
}

/// Checks that a failed start reports the full disk, and names the file that didn't fit or the setting to change.
fn check_disk_full_error(error: &StartError, data: &str) -> Result<()> {
    let message = format!("{error:#}");
    let names = message.matches(data).count() >= 2 || message.contains("wal.reserve");
    let explains = matches!(error, StartError::DiskFull { .. } | StartError::NoRoom { .. });
    ensure!(explains && names, "the start failed with {error:?}: {message}");
    Ok(())
}
