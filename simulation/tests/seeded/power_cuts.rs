//! Cuts the power at each disk operation of a node: appends, seals, checkpoints, index files, purges, creating and binding the data
//! directory, entering a branch, and recovery from an earlier power cut. It also fails each sync once, followed by a kill or a power cut.
//!
//! In every case, all acknowledged records must be back at their offsets together with cursors and trims, the archive must verify, and the
//! node must resume. See docs/internals/testing.md for the settings.

mod failed_syncs;

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use duramen_node::Node;
use duramen_restore_core::{BranchOptions, Target};
use duramen_simulation::{FaultyStore, StoreFaults};
use duramen_testing::is_full_tier;
use duramen_types::BranchName;
use duramen_wal::sim::SimDisk;

use self::harness::{End, Harness, ROUNDS};
use crate::{harness, runner, seeds, support};

/// How many rounds follow a recovery.
const ROUNDS_AFTER_RECOVERY: u64 = 4;

pub fn run() -> Result<()> {
    if let Some(cut) = support::setting::<String>("DURAMEN_POWER_CUT") {
        let (seed, at) = cut.split_once(':').context("DURAMEN_POWER_CUT is SEED:OPERATION")?;
        return cut_at(seed.parse()?, at.parse()?, true);
    }
    if let Some(failed) = support::setting::<String>("DURAMEN_FAILED_SYNC") {
        let (seed, at) = failed.split_once(':').context("DURAMEN_FAILED_SYNC is SEED:OPERATION")?;
        return failed_syncs::again(seed.parse()?, at.parse()?);
    }
    if let Some(seed) = seeds::selected() {
        return play(seed);
    }
    runner::for_each(support::seed_range(seeds::count(1, 1)), |seed| {
        println!("{}", seeds::run_child(seed)?);
        Ok(())
    })?;
    if !is_full_tier() {
        return Ok(());
    }
    failed_syncs::hydrating()?;
    entering_a_branch()
}

/// Runs one seed's workload repeatedly, each time with a power cut or a failed sync at a different operation.
fn play(seed: u64) -> Result<()> {
    let cuts: u64 = support::sample("DURAMEN_POWER_CUTS", 6, 40);
    let total = support::seeded(seed, || Harness::new(seed).play_undisturbed())?;
    let step = (total / cuts.max(1)).max(1);
    // Each seed starts at a different offset, so that the seeds cover different operations.
    for at in (1 + seed % step..=total).step_by(usize::try_from(step)?) {
        cut_at(seed, at, is_full_tier() && (at / step).is_multiple_of(10))?;
    }
    println!("seed {seed}: {total} operations, the power failed at every {step}th");
    failed_syncs::play(seed, total, cuts)
}

fn cut_at(seed: u64, at: u64, thoroughly: bool) -> Result<()> {
    support::seeded(seed, || Harness::new(seed).play_with_power_cut(at, thoroughly)).with_context(|| {
        format!("the power failed at operation {at}; again with DURAMEN_POWER_CUT={seed}:{at}")
    })
}

impl Harness {
    fn play_with_power_cut(mut self, at: u64, thoroughly: bool) -> Result<()> {
        self.world.disk.fail_power_at(at);
        while !self.world.disk.is_off() && self.round < ROUNDS {
            self.live()?;
        }
        self.world.disk.power_cut();
        if self.round > 0 {
            self.start_without_store(at).context("starting while the store is away")?;
        }
        if thoroughly {
            self.cut_next_start()?;
        }
        self.round = self.round.max(ROUNDS - ROUNDS_AFTER_RECOVERY);
        while self.round < ROUNDS {
            ensure!(self.live()? == End::Stopped, "nobody cut the power");
        }
        self.finish()
    }

    /// Cuts the power at each operation of the next start, each time on a copy of the world, and then restarts. Returns the number of
    /// operations tried.
    fn cut_next_start(&self) -> Result<u64> {
        for at in 1.. {
            let mut harness = self.fork(at);
            let what = || format!("operation {at} of the start");
            harness.round = ROUNDS;
            harness.world.disk.fail_power_at(harness.world.disk.operations() + at);
            let end = harness.live().with_context(what)?;
            let done = !harness.world.disk.is_off();
            ensure!(done == (end == End::Stopped), "{}: {end:?}", what());
            harness.world.disk.power_cut();
            harness.round = ROUNDS - 1;
            ensure!(harness.live().with_context(what)? == End::Stopped, "nobody cut the power");
            if done || at.is_multiple_of(16) {
                harness.finish().with_context(what)?;
            }
            if done {
                return Ok(at);
            }
        }
        Ok(0)
    }

    /// Checks that a node that has run before can start while the store is down, using only its local state.
    fn start_without_store(&self, seed: u64) -> Result<()> {
        let mut world = self.world.fork(seed);
        let store = FaultyStore::new(Arc::clone(&world.objects) as _, seed);
        store.set(StoreFaults { down: true, ..StoreFaults::clear() });
        world.reach_store_through(Arc::new(store));
        world.live(async {
            Node::start_in(world.environment(), &self.config).await?;
            Ok(())
        })
    }
}

/// Cuts the power while a node with an empty disk starts on a branch of another node's archive.
fn entering_a_branch() -> Result<()> {
    let name = BranchName::parse("experiment")?;
    let mut harness = Harness::new(7);
    support::seeded(7, || {
        harness.play_undisturbed()?;
        let world = &harness.world;
        world.live(async {
            let parent = harness.config.archive.branch.clone().unwrap_or_default();
            let options = BranchOptions::default();
            duramen_restore_core::branch(&world.store(), &parent, Some(&name), &Target::Latest, &options)
                .await
        })?;
        harness.config.archive.branch = Some(name.clone());
        harness.world.disk = SimDisk::new(7);
        let operations = harness.cut_next_start().context("the power failed while a branch was entered")?;
        println!("entering a branch: the power failed at each of {operations} operations");
        Ok(())
    })
}
