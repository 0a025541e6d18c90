//! Months of a source and its second archive, with kills, overlapping services, merging, expiry, branches and long outages.
//!
//! Each history has one scenario, in which the source is often hostile. After every step, the copy alone must restore its recovery point,
//! and every state that it has had within its retention window.

mod days;
mod forgery;
mod scenarios;
mod sites;

use anyhow::{Context as _, Result};
use duramen_failpoint::{Rule, Tuning};
use duramen_simulation::World;

use self::scenarios::SCENARIOS;
use self::sites::Sites;
use crate::{rules, seeds, support};

/// The rules of docs/internals/second-archive.md that have a switch, each with a seed that fails without it.
const RULES: [(Rule, u64); 12] = [
    (Rule::CopyBackdated, 0),
    (Rule::CopyVerifies, 1),
    (Rule::CopyClosedLast, 2),
    (Rule::CopyParentFirst, 2),
    (Rule::CopyOwnTarget, 3),
    (Rule::CopyAttached, 4),
    (Rule::CopyArrival, 5),
    (Rule::CopyLimit, 6),
    (Rule::CopyLimitHolds, 7),
    (Rule::CopyLimitComplete, 8),
    (Rule::CopyDeletionDiffers, 12),
    (Rule::CopyDetached, 4),
];

pub fn run() -> Result<()> {
    let without = rules::selected().map(|number| RULES[number]);
    if let Some((rule, _)) = without {
        rule.remove();
    }
    if let Some(seed) = seeds::selected().or(without.map(|(_, seed)| seed)) {
        // Only small checkpoints let manifests be swept, and only small merges leave segments that expire as a whole.
        Tuning::SmallCheckpoints.turn_on();
        if seed / SCENARIOS % 3 != 2 {
            Tuning::SmallMerges.turn_on();
        }
        return support::seeded(seed, || play(seed)).with_context(|| format!("seed {seed}"));
    }
    seeds::play(seeds::count(1, SCENARIOS))?;
    rules::check(&RULES)
}

fn play(seed: u64) -> Result<()> {
    let world = World::new(seed);
    world.live(Box::pin(async {
        let mut sites = Sites::new(&world, seed);
        Box::pin(days::begin(&mut sites)).await.context("in the seed")?;
        // The first seeds are short, because each rule's test plays one twice.
        if seed >= SCENARIOS {
            Box::pin(days::play(&mut sites)).await?;
        }
        let name = Box::pin(scenarios::play(&mut sites, seed % SCENARIOS)).await?;
        Box::pin(sites.verify_copy()).await.context("at the end")?;
        println!("seed {seed}: {name}; {}", sites.summary().await?);
        Ok(())
    }))
}
