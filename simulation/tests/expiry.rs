//! Simulates weeks of archive expiry, with nodes, branches, restore drills, slow restores, and expiry runs that are killed, overlap or get
//! misleading input.
//!
//! The store checks each DELETE against a model of the data that must be retained. See docs/TESTING.md.

#![expect(clippy::panic, reason = "a wrong setting ends the test")]

#[path = "expiry/estate.rs"]
mod estate;
#[path = "expiry/mishaps.rs"]
mod mishaps;
#[path = "expiry/model.rs"]
mod model;
#[path = "expiry/random.rs"]
mod random;
#[path = "support/runner.rs"]
mod runner;
mod support;

use anyhow::{Context as _, Result};
use duramen_simulation::World;

use self::estate::Estate;

const SEED: &str = "DURAMEN_EXPIRY_SEED";

fn main() -> Result<()> {
    if !support::begins("expiry") {
        return Ok(());
    }
    let Some(seed) = support::setting(SEED) else {
        let first: u64 = support::setting("DURAMEN_SIM_FIRST").unwrap_or(0);
        // Regression seed: segments that a branch kept from expiring become eligible a second time.
        runner::again(SEED, 632)?;
        let count: u64 = support::setting("DURAMEN_EXPIRY_SEEDS").unwrap_or(24);
        return runner::for_each(first..first + count, |seed| {
            runner::again(SEED, seed).map(|said| println!("{said}"))
        });
    };
    support::seeded(seed, || {
        let world = World::new(seed);
        world.live(Box::pin(async {
            let mut estate = Estate::new(&world, seed);
            let mishap = Box::pin(mishaps::play(&mut estate, seed)).await?;
            Box::pin(random::play(&mut estate)).await?;
            estate.verify().await.context("at the end")?;
            println!("seed {seed}: {mishap}; {} segments deleted", estate.deleted());
            Ok(())
        }))
    })
}
