//! Transaction simulation: an exactly-once application runs through faults, moves and skewed clocks, and every view of it must be atomic.
//!
//! Pages have four aborted ranges, and a producer id lasts for four epochs.

mod application;
mod network;
mod steps;
mod views;

use anyhow::{Context as _, Result};
use duramen_failpoint::Tuning;

use crate::{seeds, support};

const SEED_VARIABLE: &str = "DURAMEN_TRANSACTION_SEED";

pub fn run() -> Result<()> {
    let Some(seed) = support::setting::<u64>(SEED_VARIABLE) else {
        return seeds::play(SEED_VARIABLE, support::sample("DURAMEN_TRANSACTION_SEEDS", 2, 20));
    };
    Tuning::SmallTransactionLimits.turn_on();
    println!(
        "seed {seed}: {}",
        support::seeded(seed, || steps::play(seed)).with_context(|| format!("seed {seed}"))?
    );
    Ok(())
}
