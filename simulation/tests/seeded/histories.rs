//! Random histories of a single node with a faulty object store, checked against a model. They combine several clients, tailing readers,
//! crashes, power cuts, failed and slow syncs, clock jumps, `as_of` reads and restores.
//!
//! Without a seed, this binary runs each seed in a child process. Every 25th seed runs twice and must produce the same history. See
//! docs/internals/testing.md.

use anyhow::{Context, Result};

mod simulation;

use simulation::Simulation;

use crate::{seeds, support};

pub fn run() -> Result<()> {
    match seeds::selected() {
        Some(seed) => one(seed),
        None => many(),
    }
}

fn one(seed: u64) -> Result<()> {
    let report = support::seeded(seed, || Simulation::new(seed).run())
        .with_context(|| format!("seed {seed}; run it again with `just sim {seed}`"))?;
    println!("seed {seed}: {report}");
    Ok(())
}

fn many() -> Result<()> {
    seeds::play(seeds::count(1, 12))
}
