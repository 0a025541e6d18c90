//! Runs a range of seeds, each in its own process.

use std::collections::BTreeSet;
use std::ops::Range;

use anyhow::{Result, ensure};
use parking_lot::Mutex;

use crate::{runner, support};

const SEED_VARIABLE: &str = "DURAMEN_SIM_SEED";

/// The only seed that this process must play, if one is set.
pub fn selected() -> Option<u64> {
    support::setting(SEED_VARIABLE)
}

/// The number of seeds to play: `DURAMEN_SIM_SEEDS`, or else that of the tier.
pub fn count(default: u64, full: u64) -> u64 {
    support::sample("DURAMEN_SIM_SEEDS", default, full)
}

/// The selected seed, or else `all`. This is for the suites that play their seeds in one process.
pub fn selected_or(all: Range<u64>) -> Range<u64> {
    selected().map_or(all, |seed| seed..seed.saturating_add(1))
}

/// Plays one seed of this suite in a child process, and returns its report.
pub fn run_child(seed: u64) -> Result<String> {
    runner::run_child(SEED_VARIABLE, seed)
}

/// Runs `count` seeds, starting at `DURAMEN_SIM_FIRST`, each in a child process.
///
/// Every 25th seed runs twice and must give the same history. A failure doesn't stop the run: the error lists all failed seeds.
pub fn play(count: u64) -> Result<()> {
    let seeds = support::seed_range(count);
    let first = seeds.start;
    let failed = Mutex::new(BTreeSet::new());
    runner::for_each(seeds, |seed| {
        if let Err(error) = play_one(seed, (seed - first).is_multiple_of(25)) {
            eprintln!("{error:#}");
            failed.lock().insert(seed);
        }
        Ok(())
    })?;
    let failed = failed.into_inner();
    ensure!(failed.is_empty(), "{} of {count} seeds failed: {failed:?}", failed.len());
    Ok(())
}

fn play_one(seed: u64, is_repeated: bool) -> Result<()> {
    let report = run_child(seed)?;
    println!("{report}");
    if is_repeated {
        let again = run_child(seed)?;
        ensure!(report == again, "the same seed had another history:\n{report}\n{again}");
    }
    Ok(())
}
