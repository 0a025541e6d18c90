//! Point-in-time restores to a branch or to a disk, some of them interrupted, followed by operations on the restored node.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use duramen_archive::Blocking;
use duramen_config::Config;
use duramen_node::Node;
use duramen_restore_core::{BranchOptions, Error, HydrateOptions, Target};
use duramen_simulation::{Player, StoreFaults, observe};
use duramen_types::{BranchName, Clock, HybridTime, NodeId};
use duramen_wal::Disk;
use duramen_wal::sim::SimDisk;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::{ProcessRun, Report, SHUTDOWN_TIMEOUT};

impl ProcessRun<'_> {
    /// Restores a random point in time and starts a node on it on another machine. The node must have that time's data, and the clients
    /// must be able to continue from there.
    pub(super) async fn restore(
        &self,
        node: &Node,
        players: &[(Player, StdRng)],
        random: &mut StdRng,
        report: &mut Report,
    ) -> Result<()> {
        let Some(player) = players.get(random.random_range(0..players.len())) else { return Ok(()) };
        let Some(time) = player.0.some_instant(random) else { return Ok(()) };
        self.store.set(StoreFaults::clear());
        // The closed timestamp must reach the restore time.
        let mut attempts = 0;
        while let Err(error) = node.archive_flush().await {
            attempts += 1;
            if self.has_disk_failed() {
                return Ok(());
            }
            ensure!(attempts < 6 && error.code.is_retryable(), "the archive can't be flushed: {error}");
            // Requests from before the faults were cleared may still hang, and backoffs may be long.
            tokio::time::sleep(Duration::from_secs(20)).await;
        }
        let mut config = self.config.clone();
        config.archive.branch = Some(BranchName::parse(&format!("at-{}-{}", time, report.restores))?);
        let disk = SimDisk::new(random.random());
        let (to_disk, what) = match random.random_bool(0.5) {
            true => (true, "hydrating"),
            false => (false, "branching"),
        };
        let made = match to_disk {
            true => self.hydrate(&config, time, &disk, random, report).await,
            false => self.branch(&config, time).await,
        };
        match made {
            Ok(()) => {}
            // The clock was set back, so the restore time is in its future.
            Err(_) if time > self.world.clock.now() => return Ok(()),
            Err(error) => return Err(error.context(format!("{what} at {time}"))),
        }
        self.continue_on_restored(&config, time, &disk, players, random)
            .await
            .with_context(|| format!("after {what} at {time}"))?;
        report.restores += 1;
        report.hydrated += u64::from(to_disk);
        Ok(())
    }

    async fn branch(&self, config: &Config, time: HybridTime) -> Result<()> {
        let parent = &self.config.archive.branch.clone().unwrap_or_default();
        let name = config.archive.branch.as_ref();
        let options = BranchOptions::default();
        duramen_restore_core::branch(&self.world.store(), parent, name, &Target::Time(time), &options)
            .await?;
        Ok(())
    }

    /// Hydrates the disk. Up to two earlier attempts are interrupted by a kill or a power cut.
    async fn hydrate(
        &self,
        config: &Config,
        time: HybridTime,
        disk: &SimDisk,
        random: &mut StdRng,
        report: &mut Report,
    ) -> Result<()> {
        let store = self.world.store();
        let parent = &self.config.archive.branch.clone().unwrap_or_default();
        let target = Target::Time(time);
        let data = &config.node.data;
        let options = HydrateOptions {
            branch: config.archive.branch.clone(),
            parallelism: random.random_range(1..5),
            disk: Arc::new(disk.clone()),
            blocking: Blocking::Inline,
            ..HydrateOptions::new(NodeId::new(config.node.id))
        };
        for _ in 0..random.random_range(0..3) {
            let attempt = duramen_restore_core::hydrate(&store, parent, &target, data, &options);
            let finished = if random.random_bool(0.5) {
                disk.fail_power_at(disk.operations() + random.random_range(1..150));
                let done = attempt.await;
                disk.power_cut();
                done.is_ok()
            } else {
                let kill_after = Duration::from_millis(random.random_range(0..3000));
                let done = tokio::time::timeout(kill_after, attempt).await;
                disk.kill();
                matches!(done, Ok(Ok(_)))
            };
            if finished {
                return Ok(());
            }
            report.interrupted += 1;
            self.check_partial_restore_rejected(config, disk).await?;
        }
        match duramen_restore_core::hydrate(&store, parent, &target, data, &options).await {
            Ok(_) => Ok(()),
            // The previous attempt finished its work but was killed before it could return.
            Err(Error::AlreadyRestored { .. }) if has_file(disk, config, "activated.json") => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Checks that a node won't start on an unfinished restore.
    async fn check_partial_restore_rejected(&self, config: &Config, disk: &SimDisk) -> Result<()> {
        if has_file(disk, config, "restore.json") && !has_file(disk, config, "activated.json") {
            let started = Node::start_in(self.world.beside(disk.fork(0)), config).await;
            ensure!(started.is_err(), "a node starts on a half of a restore");
        }
        Ok(())
    }

    /// Checks that the restored node has the data of `time`, and continues the clients' operations on it.
    async fn continue_on_restored(
        &self,
        config: &Config,
        time: HybridTime,
        disk: &SimDisk,
        players: &[(Player, StdRng)],
        random: &mut StdRng,
    ) -> Result<()> {
        let start = async || Node::start_in(self.world.beside(disk.clone()), config).await;
        let mut restored = start().await.context("starting")?;
        let log = observe::now(&restored).await?;
        let mut clients = Vec::new();
        for (player, _) in players {
            player.check_restored(&log, time)?;
            let mut client = player.at(time, &log);
            client.check_remembered(&restored).await?;
            let mut own = StdRng::seed_from_u64(random.random());
            for _ in 0..own.random_range(0..6) {
                client.play(&restored, &mut own).await?;
            }
            clients.push(client);
        }
        if random.random_bool(0.5) || clients.iter().any(|client| client.uncertain().is_some()) {
            restored.shutdown(SHUTDOWN_TIMEOUT).await?;
            restored = start().await.context("starting again")?;
        }
        for client in &mut clients {
            client.check(&restored).await?;
        }
        restored.shutdown(SHUTDOWN_TIMEOUT).await?;
        Ok(())
    }
}

fn has_file(disk: &SimDisk, config: &Config, file: &str) -> bool {
    disk.open_read(&config.node.data.join(file)).is_ok()
}
