//! Cluster restore simulation: commands race and die, while nodes are killed, wiped, partitioned and cut off from the store.
//!
//! Production has one node, three nodes, or four with a replication factor. A staging node shares its archive.

mod bucket;
mod clients;
mod jobs;
mod model;
mod site;
mod steps;

use anyhow::{Context as _, Result};

use crate::{seeds, support};

pub fn run() -> Result<()> {
    let Some(seed) = seeds::selected() else {
        return seeds::play(seeds::count(1, 3));
    };
    let report = support::seeded(seed, || steps::play(seed)).with_context(|| format!("seed {seed}"))?;
    println!("seed {seed}: {report}");
    Ok(())
}
