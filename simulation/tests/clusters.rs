//! Cluster simulation: scripted cases, followed by random histories in which processes, disks, clocks, the store and the network fail.
//!
//! Without a seed, this binary runs each case and each seed in a child process, like `histories`.

#![expect(clippy::panic, reason = "a wrong setting ends the test")]

#[path = "clusters/cases.rs"]
mod cases;
#[path = "clusters/clocks.rs"]
mod clocks;
#[path = "clusters/corrupt_disks.rs"]
mod corrupt_disks;
#[path = "clusters/disks.rs"]
mod disks;
#[path = "clusters/faults.rs"]
mod faults;
#[path = "clusters/harness.rs"]
mod harness;
#[path = "clusters/health.rs"]
mod health;
#[path = "clusters/kafka.rs"]
mod kafka;
#[path = "clusters/kafka_clients.rs"]
mod kafka_clients;
#[path = "clusters/local.rs"]
mod local;
#[path = "clusters/operator.rs"]
mod operator;
#[path = "clusters/quiet_shards.rs"]
mod quiet_shards;
#[path = "clusters/restores.rs"]
mod restores;
#[path = "support/runner.rs"]
mod runner;
#[path = "support/seeds.rs"]
mod seeds;
#[path = "clusters/stream_restores.rs"]
mod stream_restores;
mod support;
#[path = "clusters/upgrades.rs"]
mod upgrades;

use anyhow::{Context as _, Result};

fn main() -> Result<()> {
    if !support::is_selected("clusters") {
        return Ok(());
    }
    if let Some(seed) = support::setting::<u64>("DURAMEN_SIM_CLUSTER_SEED") {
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
    ]
    .concat();
    if let Some(number) = support::setting::<usize>("DURAMEN_SIM_CLUSTER_CASE") {
        let (name, case) = cases.get(number).context("there is no such case")?;
        println!("{name}: {}", support::seeded(1, || case()?.finish()).context(*name)?);
        return Ok(());
    }
    if support::setting::<u64>("DURAMEN_SIM_FIRST").is_none() {
        runner::for_each(0..cases.len() as u64, |number| {
            println!("{}", runner::run_child("DURAMEN_SIM_CLUSTER_CASE", number)?);
            Ok(())
        })?;
    }
    seeds::play("DURAMEN_SIM_CLUSTER_SEED", support::setting("DURAMEN_SIM_CLUSTERS").unwrap_or(4))
}
