//! The simulations that a seed determines. The arguments select suites by a part of their name.

#![expect(clippy::panic, reason = "a wrong setting ends the test")]

mod cluster_restores;
mod clusters;
mod compaction;
mod corrupt_copies;
mod corrupt_disk;
mod expiry;
mod full_disk;
mod harness;
mod histories;
mod placement;
mod power_cuts;
mod rules;
mod runner;
mod second_archive;
mod seeds;
mod store_faults;
mod support;
mod topics;
mod transactions;

use std::process::Command;

use anyhow::{Result, ensure};
use duramen_types::{Clock as _, SystemClock};

type Suite = (&'static str, fn() -> Result<()>);

/// The suites that use one core come first, so that none of them runs alone at the end.
const SUITES: [Suite; 16] = [
    ("corrupt_copies", corrupt_copies::run),
    ("corrupt_disk", corrupt_disk::run),
    ("store_faults", store_faults::run),
    ("topics", topics::run),
    ("compaction", compaction::run),
    ("placement", placement::run),
    ("transactions", transactions::run),
    ("cluster_restores", cluster_restores::run),
    ("full_disk", full_disk::run),
    ("power_cuts", power_cuts::run),
    ("expiry", expiry::run),
    ("merging", expiry::merging::run),
    ("references", expiry::references::run),
    ("second_archive", second_archive::run),
    ("histories", histories::run),
    ("clusters", clusters::run),
];

fn main() -> Result<()> {
    let filters = duramen_testing::name_filters();
    let is_selected =
        |(name, _): &Suite| filters.is_empty() || filters.iter().any(|filter| name.contains(filter));
    let suites: Vec<Suite> = SUITES.into_iter().filter(is_selected).collect();
    if std::env::args().any(|argument| argument == "--list") {
        suites.iter().for_each(|(name, _)| println!("{name}: test"));
        return Ok(());
    }
    if let [(_, run)] = suites[..] {
        support::log();
        return run();
    }
    // Each suite needs its own process, because all threads share the random bytes.
    let total = SystemClock::new();
    runner::for_each(0..suites.len() as u64, |number| {
        let (name, _) = suites[number as usize];
        if !duramen_testing::is_full_tier() {
            duramen_testing::record_skip_of(
                name,
                "most scenarios and seeds of a simulation are only in the full tier",
            );
        }
        let clock = SystemClock::new();
        let status = Command::new(std::env::current_exe()?).arg(name).status()?;
        ensure!(
            status.success(),
            "the suite {name} failed; run it with `cargo test --workspace --test seeded {name}`"
        );
        println!("test {name} ... ok <{:.3}s>", clock.monotonic().as_secs_f64());
        Ok(())
    })?;
    println!(
        "\ntest result: ok. {} passed; finished in {:.2}s\n",
        suites.len(),
        total.monotonic().as_secs_f64()
    );
    Ok(())
}
