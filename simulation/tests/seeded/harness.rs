//! A fixed workload in which two clients use one node. The node's files are so small that every code path runs. The harness can be stopped,
//! copied and resumed at any point.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use duramen_archive::Depth;
use duramen_config::Config;
use duramen_node::Node;
use duramen_restore_core::VerifyOptions;
use duramen_simulation::observe::is_failure;
use duramen_simulation::{Player, World, config};
use duramen_types::Acknowledgement;
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::timeout;

/// How many rounds of operations the players run.
pub const ROUNDS: u64 = 40;
/// The round after which the node is gracefully restarted.
const RESTART_ROUND: u64 = 22;
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// Two clients, the state of their workload, and the machine that they use.
pub struct Harness {
    pub world: World,
    pub players: Vec<(Player, StdRng)>,
    pub random: StdRng,
    pub config: Config,
    pub round: u64,
    /// How many disk operations after a failed sync the process is killed.
    pub killed_after: u64,
}

/// How a process exited.
#[derive(Debug, PartialEq, Eq)]
pub enum End {
    /// The power failed, or a sync failed and the process exited or was killed.
    Cut,
    Stopped,
}

impl Harness {
    pub fn new(seed: u64) -> Self {
        let levels = [
            None,
            Some(Acknowledgement::Local),
            Some(Acknowledgement::Quorum),
            Some(Acknowledgement::Archived),
        ];
        let player =
            |n: u64, names: &[&str]| (Player::new(names, &levels), StdRng::seed_from_u64(seed * 10 + n));
        let mut config = config();
        if seed.is_multiple_of(2) {
            // Disable size-triggered checkpoints, so that checkpoints are only taken to delete local segments.
            config.wal.checkpoint_bytes = bytesize::ByteSize::mib(64);
        }
        Self {
            world: World::new(seed),
            players: vec![player(0, &["orders", "a.b_c-d"]), player(1, &["payments", "ci"])],
            random: StdRng::seed_from_u64(seed),
            config,
            round: 0,
            killed_after: u64::MAX,
        }
    }

    /// Runs the whole workload without faults and returns the number of disk operations.
    pub fn play_undisturbed(&mut self) -> Result<u64> {
        while self.round < ROUNDS {
            ensure!(self.live()? == End::Stopped, "nobody cut the power");
        }
        self.finish()?;
        let purged = self.world.live(async {
            let node = Node::start_in(self.world.environment(), &self.config).await?;
            let status = node.status().await;
            anyhow::Ok(status.shards.iter().filter(|shard| shard.local_first > 0).count())
        })?;
        ensure!(purged >= 2, "local segments of {purged} shards were purged: the workload is too short");
        Ok(self.world.disk.operations())
    }

    pub fn fork(&self, seed: u64) -> Self {
        Self {
            world: self.world.fork(seed),
            players: self.players.clone(),
            random: self.random.clone(),
            config: self.config.clone(),
            ..*self
        }
    }

    /// Runs the node's process once: starts it, compares its contents with the model, and runs rounds of operations.
    pub fn live(&mut self) -> Result<End> {
        let Self { world, players, random, config, round, killed_after } = self;
        let disk = &world.disk;
        let is_killed = || {
            let failed = disk.failed_sync();
            failed.is_some_and(|at| disk.operations() >= at.saturating_add(*killed_after))
        };
        let life = world.live(async {
            let node = match Node::start_in(world.environment(), config).await {
                Err(_) if disk.failed_sync().is_some() => return Ok(End::Cut),
                started => started?,
            };
            let played = async {
                for (player, _) in &mut *players {
                    player.check(&node).await?;
                }
                while *round < ROUNDS {
                    *round += 1;
                    for played in
                        join_all(players.iter_mut().map(|(player, random)| player.play(&node, random))).await
                    {
                        played?;
                    }
                    if disk.is_off() || is_killed() {
                        return Ok(End::Cut);
                    }
                    if let Some(response) = players.iter().find_map(|(player, _)| player.uncertain()) {
                        return Err(response.clone()).context("an operation had no outcome");
                    }
                    match *round % 8 {
                        3 => drop(node.archive_flush().await?),
                        7 => drop(node.snapshot().await?),
                        // Let time pass, so that archive cycles run and local segments are deleted.
                        _ => tokio::time::sleep(Duration::from_millis(random.random_range(0..600))).await,
                    }
                    if *round == RESTART_ROUND {
                        break;
                    }
                }
                node.shutdown(SHUTDOWN_TIMEOUT).await?;
                Ok(End::Stopped)
            };
            match played.await {
                // If a request fails because of a failed sync, the process must exit.
                Err(error) if disk.failed_sync().is_some() && is_failure(&error) => {
                    timeout(SHUTDOWN_TIMEOUT, node.failed()).await.map(|_| End::Cut).map_err(|_| error)
                }
                played => played,
            }
        });
        match life {
            // No client would see a failure after the power is off. A mismatch with the model is still an error.
            Err(error) if disk.is_off() && is_failure(&error) => Ok(End::Cut),
            Err(error) => Err(error.context(format!("round {round}"))),
            Ok(_) if disk.is_off() => Ok(End::Cut),
            Ok(end) => Ok(end),
        }
    }

    /// Starts the node a last time and checks its current data, its past data and the archive.
    pub fn finish(&mut self) -> Result<()> {
        let Self { world, players, random, config, .. } = self;
        world.live(async {
            let node = Node::start_in(world.environment(), config).await.context("the last start")?;
            node.archive_flush().await?;
            for (player, _) in &mut *players {
                player.check(&node).await.context("at the end")?;
                for _ in 0..4 {
                    if let Some(time) = player.some_instant(random) {
                        player.check_as_of(&node, time).await?;
                    }
                }
            }
            let options = VerifyOptions { record: false, ..VerifyOptions::new(Depth::Full) };
            let branch = config.archive.branch.clone().unwrap_or_default();
            let report = duramen_restore_core::verify(&world.store(), &branch, &options).await?;
            ensure!(report.is_clean(), "the archive: {:?}", report.verdict);
            node.shutdown(SHUTDOWN_TIMEOUT).await?;
            Ok(())
        })
    }
}
