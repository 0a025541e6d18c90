//! Placement simulation: four to nine nodes join, drain, fail and are lost, while clients append to every shard through any node.

mod cases;
mod faulty_nodes;
pub mod site;
mod spanning;
pub mod steps;
mod workload;

use anyhow::{Context as _, Result};

use crate::{runner, seeds, support};

const CASE_VARIABLE: &str = "DURAMEN_PLACEMENT_CASE";

pub fn run() -> Result<()> {
    if let Some(seed) = seeds::selected() {
        println!(
            "seed {seed}: {}",
            support::seeded(seed, || steps::play(seed)).with_context(|| format!("seed {seed}"))?
        );
        return Ok(());
    }
    if let Some(number) = support::setting::<usize>(CASE_VARIABLE) {
        let (name, case) = cases::ALL.get(number).context("there is no such case")?;
        println!("{name}: {}", support::seeded(1, case).context(*name)?);
        return Ok(());
    }
    // The last case has 50 nodes, and needs the optimised build of `just placement`.
    let count = support::sample("DURAMEN_PLACEMENT_CASES", 2, cases::ALL.len() as u64 - 1);
    runner::for_each(0..count, |number| {
        runner::run_child(CASE_VARIABLE, number).map(|report| println!("{report}"))
    })?;
    seeds::play(seeds::count(1, 2))
}
