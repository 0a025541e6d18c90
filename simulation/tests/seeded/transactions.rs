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

pub fn run() -> Result<()> {
    let Some(seed) = seeds::selected() else {
        return seeds::play(seeds::count(2, 5));
    };
    Tuning::SmallTransactionLimits.turn_on();
    println!(
        "seed {seed}: {}",
        support::seeded(seed, || steps::play(seed)).with_context(|| format!("seed {seed}"))?
    );
    Ok(())
}
