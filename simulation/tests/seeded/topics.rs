//! Topic simulation: random histories in which a topic is damaged and restored, while its producers and consumers keep running.
//!
//! Without a seed, this binary runs each seed in a child process, like `clusters`.

mod clients;
mod contents;
mod disk_loss;
mod epoch_consumer;
mod group_member;
mod incidents;
pub mod kafka;
mod keep_new;
mod ledger;
mod native_consumer;
mod operator;
mod processor;
mod producer;
mod site;

use anyhow::{Context as _, Result};

use crate::{seeds, support};

/// This history loses all disks while the archive lags unevenly, which a small sample may omit.
const DISK_LOSS_SEED: u64 = 8;

pub fn run() -> Result<()> {
    let Some(seed) = seeds::selected() else {
        println!("{}", seeds::run_child(DISK_LOSS_SEED)?);
        return seeds::play(seeds::count(1, 6));
    };
    let report = support::seeded(seed, || incidents::play(seed));
    let report = report.with_context(|| format!("seed {seed}; run it again with `just sim-topic {seed}`"))?;
    println!("seed {seed}: {report}");
    Ok(())
}
