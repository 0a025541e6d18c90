//! The random days of an honest source.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, Result};
use duramen_archive::Branch;
use duramen_restore_core::Target;
use rand::Rng as _;
use rand::seq::IteratorRandom as _;
use tokio::time::sleep;

use super::sites::{Sites, main};
use crate::expiry::DAY;

/// A round is two days on average, and the seed and the scenario add about three weeks.
const ROUNDS: Range<u32> = 8..25;
const MAX_BRANCHES: usize = 4;

/// Gives the source a history that may already be merged and swept, and seeds the copy while a node and the maintenance run.
pub async fn begin(sites: &mut Sites<'_>) -> Result<()> {
    for _ in 0..sites.random.random_range(1..8) {
        sites.work(&main()).await?;
        sites.maintain_source().await?;
        sleep(DAY * 2).await;
    }
    for _ in 0..sites.random.random_range(0..4) {
        let is_faulty = sites.random.random();
        sites.set_faults(is_faulty);
        let [first, second, delay] =
            [(); 3].map(|()| Duration::from_millis(sites.random.random_range(0..8000)));
        let seed = sites.random.random();
        let late = async {
            sleep(delay / 2).await;
            tokio::join!(sites.follow_for(second), sites.maintain_source()).1
        };
        let branch = main();
        let (moments, (), maintained) =
            tokio::join!(sites.node_run(&branch, seed), sites.follow_for(first), late);
        maintained?;
        sites.moments.entry(main()).or_default().extend(moments?);
        sites.check_copy().await?;
    }
    sites.catch_up_completely().await
}

pub async fn play(sites: &mut Sites<'_>) -> Result<()> {
    let mut last_complete = sites.now();
    let mut outage_end = sites.now();
    for round in 0..sites.random.random_range(ROUNDS) {
        // The source keeps deleted records for its window and a week.
        let longest_outage = sites.source_window + DAY * 4;
        if outage_end < sites.now() && sites.random.random_bool(0.15) {
            outage_end = last_complete.after(longest_outage);
        }
        let is_due = sites.now().since(last_complete) >= longest_outage || sites.random.random_bool(0.4);
        let runs_service = outage_end <= sites.now();
        Box::pin(one_round(sites, round, runs_service)).await.with_context(|| format!("in round {round}"))?;
        if runs_service && is_due {
            sites.catch_up_completely().await.with_context(|| format!("after round {round}"))?;
            last_complete = sites.now();
        }
        sites.maintain_source().await?;
        sites.maintain_copy().await.with_context(|| format!("after round {round}"))?;
        sleep(DAY.mul_f64(sites.random.random_range(1.5..3.0))).await;
    }
    sites.catch_up_completely().await
}

async fn one_round(sites: &mut Sites<'_>, round: u32, runs_service: bool) -> Result<()> {
    let permanent = sites.moments.keys().filter(|name| !Branch::is_copy(name));
    let mut branch = permanent.choose(&mut sites.random).context("a branch")?.clone();
    if sites.moments.len() < MAX_BRANCHES && sites.random.random_bool(0.15) {
        if sites.random.random_bool(0.3) {
            // The service skips this branch until the next one needs it.
            branch = sites.fork(&branch, &format!("copy-{round}"), Target::Latest).await?;
            sites.work(&branch).await?;
        }
        let target = match sites.random.random() && !Branch::is_copy(&branch) {
            true => Target::Time(sites.oldest_time(&branch).await?),
            false => Target::Latest,
        };
        branch = sites.fork(&branch, &format!("round-{round}"), target).await?;
    }
    if !runs_service {
        return sites.work(&branch).await;
    }
    let is_faulty = sites.random.random_bool(0.4);
    sites.set_faults(is_faulty);
    let first = Duration::from_millis(sites.random.random_range(0..12_000));
    let second = if sites.random.random_bool(0.3) { first } else { Duration::ZERO };
    let seed = sites.random.random();
    let (moments, (), ()) =
        tokio::join!(sites.node_run(&branch, seed), sites.follow_for(first), sites.follow_for(second));
    sites.moments.entry(branch).or_default().extend(moments?);
    sites.check_copy().await
}

/// Days on which `main` is written, both sides are maintained, and `service` runs.
pub async fn pass(
    sites: &mut Sites<'_>,
    days: u32,
    service: impl AsyncFn(&mut Sites<'_>) -> Result<()>,
) -> Result<()> {
    for _ in 0..days.div_ceil(2) {
        sites.work(&main()).await?;
        sites.maintain_source().await?;
        service(sites).await?;
        sites.maintain_copy().await?;
        sleep(DAY * 2).await;
    }
    Ok(())
}
