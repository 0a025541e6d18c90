//! Fills the disk at each disk operation of a node: appends, seals, checkpoints, index files, purges, metadata files, creating and binding
//! the data directory, startup, restore and repair.
//!
//! In every case, writes that don't fit are rejected with `disk_full` and have no effect, while reads, tailing readers and archiving
//! continue. Once space is available the node resumes, whether it kept running, was stopped, was killed or lost power in the meantime. No
//! acknowledged record is lost or duplicated. An operation that fails on a full disk names the file that it could not write, and succeeds
//! when it is run again. See docs/internals/testing.md for the settings.

mod node;
mod probe;
mod restores;

use anyhow::{Context, Result, ensure};

use self::harness::Harness;
use self::node::NextEvent;
use crate::{harness, runner, seeds, support};

pub fn run() -> Result<()> {
    if let Some(full) = support::setting::<String>("DURAMEN_FULL_DISK") {
        let (seed, at) = full.split_once(':').context("DURAMEN_FULL_DISK is SEED:OPERATION")?;
        let seed = seed.parse()?;
        let at = at.parse()?;
        return NextEvent::ALL.into_iter().try_for_each(|then| full_at(seed, at, then, true));
    }
    let tried: u64 = support::sample("DURAMEN_FULL_DISKS", 3, 20);
    if let Some(seed) = seeds::selected() {
        return play(seed, tried);
    }
    runner::for_each(support::seed_range(seeds::count(1, 2)), |seed| {
        println!("{}", seeds::run_child(seed)?);
        Ok(())
    })?;
    restores::hydrating(tried)?;
    restores::repairing(tried)?;
    restores::repairing_with_little_space()
}

/// Runs one seed's workload repeatedly, filling the disk at about `tried` different operations.
fn play(seed: u64, tried: u64) -> Result<()> {
    let total = support::seeded(seed, || Harness::new(seed).play_undisturbed())?;
    let step = (total / tried.max(1)).max(1);
    let mut runs = 0;
    let mut failed = Vec::new();
    // Each seed starts at a different offset, so that the seeds cover different operations.
    for at in (1 + seed % step..=total).step_by(usize::try_from(step)?) {
        let turn = usize::try_from(at / step + seed)?;
        let played = full_at(seed, at, NextEvent::ALL[turn % NextEvent::ALL.len()], turn.is_multiple_of(7));
        failed.extend(played.err().map(|error| format!("{error:#}")));
        runs += 1;
    }
    ensure!(failed.is_empty(), "{} of {runs} fail:\n{}", failed.len(), failed.join("\n"));
    println!("seed {seed}: {total} operations, the disk was full from every {step}th on, {runs} times");
    Ok(())
}

fn full_at(seed: u64, at: u64, then: NextEvent, thoroughly: bool) -> Result<()> {
    support::seeded(seed, || Harness::new(seed).play_on_full_disk(at, then, thoroughly)).with_context(|| {
        format!(
            "the disk was full from operation {at} on, {then:?}; again with DURAMEN_FULL_DISK={seed}:{at}"
        )
    })
}
