//! Compaction simulation: three nodes compact a topic, while they fail and an operator trims, restores, salvages, merges and erases.

mod maintenance;
mod model;
mod readers;
mod site;
mod steps;

use anyhow::{Context as _, Result};
use duramen_failpoint::Tuning;

pub use self::readers::decode;
use crate::{seeds, support};

const TOPIC: &str = "state";
const PARTITIONS: u32 = 2;

pub fn run() -> Result<()> {
    let Some(seed) = seeds::selected() else {
        return seeds::play(seeds::count(1, 4));
    };
    Tuning::SmallImages.turn_on();
    if seed.is_multiple_of(2) {
        Tuning::SmallMerges.turn_on();
        Tuning::SmallCheckpoints.turn_on();
    }
    println!(
        "seed {seed}: {}",
        support::seeded(seed, || steps::play(seed)).with_context(|| format!("seed {seed}"))?
    );
    Ok(())
}
