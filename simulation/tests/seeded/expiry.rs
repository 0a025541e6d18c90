//! Simulates weeks of archive expiry, with nodes, branches, restore drills, slow restores, and expiry runs that are killed, overlap or get
//! misleading input.
//!
//! The store checks each DELETE against a model of the data that must be retained. See docs/internals/testing.md.

mod deletion;
mod deployment;
mod horizons;
pub mod merging;
mod model;
mod random;
pub mod references;
mod scenarios;

use anyhow::{Context as _, Result};
use duramen_simulation::World;

use self::deployment::Deployment;
pub use self::deployment::{export, stop};
pub use self::model::{DAY, Values};
use crate::{runner, seeds, support};

pub fn run() -> Result<()> {
    let Some(seed) = seeds::selected() else {
        let first: u64 = support::setting("DURAMEN_SIM_FIRST").unwrap_or(0);
        // Regression seed: segments that a branch kept from expiring become eligible a second time.
        seeds::run_child(632)?;
        let count: u64 = seeds::count(1, 16);
        return runner::for_each(first..first + count, |seed| {
            seeds::run_child(seed).map(|output| println!("{output}"))
        });
    };
    support::seeded(seed, || {
        let world = World::new(seed);
        world.live(Box::pin(async {
            let mut deployment = Deployment::new(&world, seed);
            let scenario = Box::pin(scenarios::play(&mut deployment, seed)).await?;
            Box::pin(random::play(&mut deployment, seed % 2 == 1)).await?;
            deployment.verify().await.context("at the end")?;
            println!("seed {seed}: {scenario}; {} segments deleted", deployment.deleted());
            Ok(())
        }))
    })
}
