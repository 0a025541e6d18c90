//! Runs a range of seeds, each in its own process.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use parking_lot::Mutex;

use crate::{runner, support};

/// Runs `count` seeds, starting at `DURAMEN_SIM_FIRST`. Each runs in a child process with `variable` set to the seed.
///
/// Every 25th seed runs twice and must give the same history. A failure doesn't stop the run: the error lists all failed seeds.
pub fn play(variable: &str, count: u64) -> Result<()> {
    let seeds = support::seed_range(count);
    let first = seeds.start;
    let failed = Mutex::new(BTreeSet::new());
    runner::for_each(seeds, |seed| {
        if let Err(error) = play_one(variable, seed, (seed - first).is_multiple_of(25)) {
            eprintln!("{error:#}");
            failed.lock().insert(seed);
        }
        Ok(())
    })?;
    let failed = failed.into_inner();
    ensure!(failed.is_empty(), "{} of {count} seeds failed: {failed:?}", failed.len());
    Ok(())
}

fn play_one(variable: &str, seed: u64, is_repeated: bool) -> Result<()> {
    let report = runner::run_child(variable, seed)?;
    println!("{report}");
    if is_repeated {
        let again = runner::run_child(variable, seed)?;
        ensure!(report == again, "the same seed had another history:\n{report}\n{again}");
    }
    Ok(())
}
