//! Fails one sync of a file or directory. The next sync succeeds, although the data of the failed one may be lost.
//!
//! If acknowledged data could be lost, the process exits. Otherwise, as with a checkpoint or an index file, clients don't notice. In both
//! cases a kill or a power cut follows soon, and recovery must not trust any partly written file.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use duramen_archive::Blocking;
use duramen_restore_core::{Error, HydrateOptions, Target};
use duramen_simulation::World;
use duramen_types::{BranchName, NodeId};
use duramen_wal::sim::SimDisk;

use super::harness::{End, Harness, ROUNDS};
use super::{ROUNDS_AFTER_RECOVERY, support};

/// How the process is terminated if it doesn't exit by itself.
#[derive(Debug, Clone, Copy)]
enum Termination {
    PowerFails,
    Killed,
    /// After the kill, unsynced data stays in the page cache. A later power cut loses it.
    KilledThenPowerFails,
}

impl Termination {
    const ALL: [Self; 3] = [Self::PowerFails, Self::Killed, Self::KilledThenPowerFails];
}

/// Fails about `tried` evenly spaced syncs of the workload, each in a separate run.
pub(super) fn play(seed: u64, total: u64, tried: u64) -> Result<()> {
    let step = (total / tried.max(1)).max(1);
    let mut runs = 0;
    let mut at = 1 + seed % step;
    while let Some(failed) = fail_at(seed, at, Termination::ALL[runs % Termination::ALL.len()], false)? {
        runs += 1;
        at = (at + step).max(failed + 1);
    }
    println!("seed {seed}: a sync failed in {runs} games");
    Ok(())
}

/// Repeats one failed sync with every kind of termination, and with a power cut at each operation of the following start.
pub(super) fn again(seed: u64, at: u64) -> Result<()> {
    Termination::ALL.into_iter().try_for_each(|then| fail_at(seed, at, then, true).map(drop))
}

/// Fails the first sync at or after operation `at`. Returns that sync's operation number, if there was one.
fn fail_at(seed: u64, at: u64, then: Termination, thoroughly: bool) -> Result<Option<u64>> {
    support::seeded(seed, || Harness::new(seed).play_with_failed_sync(at, then, thoroughly)).with_context(
        || format!("a sync failed at operation {at}, {then:?}; again with DURAMEN_FAILED_SYNC={seed}:{at}"),
    )
}

impl Harness {
    fn play_with_failed_sync(mut self, at: u64, then: Termination, thoroughly: bool) -> Result<Option<u64>> {
        self.world.disk.fail_sync_at(at);
        // Kill the process either at once or some rounds later.
        self.killed_after = at * 7 % 200;
        while self.world.disk.failed_sync().is_none() && self.round < ROUNDS {
            self.live()?;
        }
        let Some(failed) = self.world.disk.failed_sync() else { return Ok(None) };
        match then {
            Termination::PowerFails => self.world.disk.power_cut(),
            Termination::Killed => self.world.disk.kill(),
            Termination::KilledThenPowerFails => {
                self.world.disk.kill();
                // The files of a first start determine the node's identity.
                if thoroughly || self.round == 0 {
                    self.cut_next_start().context("after a failed sync")?;
                }
                self.round = self.round.min(ROUNDS - ROUNDS_AFTER_RECOVERY);
                self.world.disk.fail_power_at(self.world.disk.operations() + 1 + at % 150);
                while !self.world.disk.is_off() && self.round < ROUNDS {
                    self.live()?;
                }
                self.world.disk.power_cut();
            }
        }
        self.round = self.round.max(ROUNDS - ROUNDS_AFTER_RECOVERY);
        while self.round < ROUNDS {
            ensure!(self.live()? == End::Stopped, "nobody cut the power");
        }
        self.finish()?;
        Ok(Some(failed))
    }
}

/// Fails each sync of `hydrate` and then reruns it. The rerun reuses the files that it finds, and they must survive a power cut.
pub(super) fn hydrating() -> Result<()> {
    support::seeded(8, || {
        let mut harness = Harness::new(8);
        harness.play_undisturbed()?;
        let branch = BranchName::parse("restored")?;
        let hydrate = |world: &World, disk: &SimDisk| {
            let options = HydrateOptions {
                branch: Some(branch.clone()),
                parallelism: 1,
                disk: Arc::new(disk.clone()),
                blocking: Blocking::Inline,
                ..HydrateOptions::new(NodeId::new(harness.config.node.id))
            };
            let store = world.store();
            let parent = harness.config.archive.branch.clone().unwrap_or_default();
            let target = Target::LatestPerShard;
            let data = &harness.config.node.data;
            world.live(duramen_restore_core::hydrate(&store, &parent, &target, data, &options))
        };
        let whole = SimDisk::new(8);
        hydrate(&harness.world.fork(8), &whole)?;
        let mut at = 1;
        let mut failed = 0;
        loop {
            let world = harness.world.fork(8);
            let disk = SimDisk::new(at);
            disk.fail_sync_at(at);
            let first = hydrate(&world, &disk);
            let Some(operation) = disk.failed_sync() else { break };
            ensure!(first.is_err(), "a sync failed at operation {operation}, and nobody was told");
            disk.kill();
            match hydrate(&world, &disk) {
                Ok(_) | Err(Error::AlreadyRestored { .. }) => {}
                Err(error) => {
                    return Err(error).with_context(|| format!("again after operation {operation}"));
                }
            }
            disk.power_cut();
            let found = disk.files();
            let gone: Vec<_> = whole.files().into_iter().filter(|file| !found.contains(file)).collect();
            ensure!(gone.is_empty(), "a sync failed at operation {operation}, and {gone:?} are gone");
            at = operation + 1;
            failed += 1;
        }
        println!("hydrate: each of {failed} syncs failed");
        Ok(())
    })
}
