//! Cluster simulation: scripted cases, followed by random histories in which processes, disks, clocks, the store and the network fail.
//!
//! Without a seed, this binary runs each case and each seed in a child process, like `histories`.

mod cases;
mod clocks;
mod corrupt_disks;
mod disks;
mod faults;
mod harness;
mod health;
mod kafka;
mod kafka_clients;
mod local;
mod operator;
mod overload;
mod quiet_shards;
mod restores;
mod stream_restores;
mod upgrades;

use anyhow::{Context as _, Result};

use crate::{runner, seeds, support};

pub fn run() -> Result<()> {
    if let Some(seed) = seeds::selected() {
        let report = support::seeded(seed, || faults::play(seed));
        let report =
            report.with_context(|| format!("seed {seed}; run it again with `just sim-cluster {seed}`"))?;
        println!("seed {seed}: {report}");
        return Ok(());
    }
    let cases = [
        cases::ALL.as_slice(),
        &local::ALL,
        &corrupt_disks::ALL,
        &health::ALL,
        &upgrades::ALL,
        &stream_restores::ALL,
        &quiet_shards::ALL,
        &kafka::ALL,
        &overload::ALL,
    ]
    .concat();
    if let Some(number) = support::setting::<usize>("DURAMEN_SIM_CLUSTER_CASE") {
        let (name, case) = cases.get(number).context("there is no such case")?;
        println!("{name}: {}", support::seeded(1, || case()?.finish()).context(*name)?);
        return Ok(());
    }
    let step = duramen_testing::sample(24, 1);
    let count = (cases.len() as u64).div_ceil(step);
    runner::for_each(0..count, |number| {
        println!("{}", runner::run_child("DURAMEN_SIM_CLUSTER_CASE", number * step)?);
        Ok(())
    })?;
    println!("{count} of {} scripted cluster scenarios passed", cases.len());
    seeds::play(seeds::count(1, 4))
}
