//! The expiry simulation on an archive that is merged, thinned and swept. Each history starts with one scenario.

mod damage;
mod races;
mod year;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_archive::{Hold, Rewritten};
use duramen_failpoint::{Rule, Tuning};
use duramen_simulation::World;
use duramen_tiering::maintenance::{Trigger, pause, reset_clock};
use tokio::time::sleep;

use super::deployment::{DELETE, Deployment, main, stop};
use super::model::DAY;
use super::{deletion, random, scenarios};
use crate::{rules, runner, seeds, support};

const SCENARIOS: u64 = 18;
/// The safety rules of docs/internals/merging.md that have a switch, each with a seed that fails without it.
/// `tests/planted-bugs` removes the others.
const RULES: [(Rule, u64); 5] = [
    (Rule::LaterUploads, 0),
    (Rule::WriterCheck, 1),
    (Rule::ReaderCheck, 2),
    (Rule::SweepHolds, 4),
    (Rule::ListAfter, 5),
];

pub fn run() -> Result<()> {
    if let Some(days) = support::setting("DURAMEN_MERGING_DAYS") {
        return support::seeded(1, || year::measure(days));
    }
    if let Some(number) = rules::selected() {
        let (rule, seed) = RULES[number];
        rule.remove();
        return play(seeds::selected().unwrap_or(seed));
    }
    if let Some(seed) = seeds::selected() {
        return play(seed);
    }
    let first: u64 = support::setting("DURAMEN_SIM_FIRST").unwrap_or(0);
    // Regression seed: a branch leaves a thinned segment before a dropped run, and then reuses that run's offsets.
    seeds::run_child(1957)?;
    let count: u64 = seeds::count(2, SCENARIOS);
    runner::for_each(first..first + count, |seed| seeds::run_child(seed).map(|output| println!("{output}")))?;
    rules::check(&RULES)
}

fn play(seed: u64) -> Result<()> {
    let scenario = seed % SCENARIOS;
    let round = seed / SCENARIOS;
    // Only small checkpoints let manifests be swept, and only small merges leave segments that expire as a whole.
    if round % 5 != 4 || matches!(scenario, 1 | 2) {
        Tuning::SmallCheckpoints.turn_on();
    }
    if !round.is_multiple_of(3) {
        Tuning::SmallMerges.turn_on();
    }
    support::seeded(seed, || {
        let world = World::new(seed);
        world.live(Box::pin(async {
            let mut deployment = Deployment::new(&world, seed);
            deployment.is_compressible = false;
            // Some archives start without a window, and some are merged only after expiry has noted segments.
            deployment.options.window = DELETE.window.filter(|_| !matches!(scenario, 2 | 10 | 11 | 16));
            if deployment.options.window.is_some() && round % 4 == 3 {
                deployment.days(6).await?;
            }
            deployment.trigger = Trigger::EnableMerging;
            let name = Box::pin(play_scenario(&mut deployment, scenario)).await?;
            // After a move, the archive is fenced.
            if scenario != 7 {
                deployment.trigger = Trigger::Job;
                Box::pin(random::play(&mut deployment, round % 2 == 1)).await?;
                deployment.verify().await.context("at the end")?;
            }
            let swept = deployment.model.lock().swept;
            let thinned = deployment.horizons.lock().thinned_segments();
            println!(
                "seed {seed}: {name}; {swept} objects swept, {thinned} segments thinned, {} expired",
                deployment.deleted()
            );
            Ok(())
        }))
    })
}

async fn play_scenario(deployment: &mut Deployment<'_>, number: u64) -> Result<&'static str> {
    if number != 10 {
        deployment.days(3).await?;
        // Its report names objects that are swept later.
        deployment.verify().await?;
    }
    let (name, outcome) = match number {
        0 => ("a kill at any step", Box::pin(races::kills(deployment)).await),
        1 => ("a writer that pauses for weeks", Box::pin(races::paused_writer(deployment)).await),
        2 => ("a reader that pauses for weeks", Box::pin(races::paused_reader(deployment)).await),
        3 => ("a run that stalls for weeks", Box::pin(races::stalled_run(deployment)).await),
        4 => ("a hold just before a commit", Box::pin(races::hold_before_commit(deployment)).await),
        5 => ("a branch just before thinning", Box::pin(races::branch_before_thinning(deployment)).await),
        6 => {
            ("an undelete just before thinning", Box::pin(races::undelete_before_thinning(deployment)).await)
        }
        7 => ("a commit during a move", Box::pin(races::commit_during_move(deployment)).await),
        8 => ("missing and corrupt replacements", Box::pin(damage::unusable_replacements(deployment)).await),
        9 => ("lost bases", Box::pin(damage::lost_bases(deployment)).await),
        10 => ("hosted runs and a pause", Box::pin(hosted(deployment)).await),
        11 => ("a corrupt input", Box::pin(damage::corrupt_input(deployment)).await),
        12 => ("a corrupt horizon", Box::pin(damage::corrupt_horizon(deployment)).await),
        13 => ("a branch just after thinning", Box::pin(races::branch_after_thinning(deployment)).await),
        14 => (
            "a replacement that is corrupt before its sweep",
            Box::pin(damage::corrupt_before_sweep(deployment)).await,
        ),
        16 => ("a host whose clock was a year ahead", Box::pin(clock_ahead(deployment)).await),
        17 => ("a lapsed hold and a lagging horizon", Box::pin(lapsed_hold(deployment)).await),
        _ => ("a deleted branch without children", Box::pin(deleted_branch(deployment)).await),
    };
    outcome.context(name).map(|()| name)
}

async fn hosted(deployment: &mut Deployment<'_>) -> Result<()> {
    deployment.config.archive.maintenance = true;
    let day = async |deployment: &mut Deployment<'_>| {
        let node = deployment.start(&main()).await?;
        deployment.work(&node, &main(), 0.8).await?;
        sleep(Duration::from_secs(30)).await;
        deployment.check_node(&node, &main()).await?;
        let is_stalled = node.health().await.checks.iter().any(|check| check.name == "maintenance");
        stop(node).await?;
        sleep(DAY).await;
        anyhow::Ok(is_stalled)
    };
    for _ in 0..10 {
        ensure!(!day(deployment).await?, "the health check fails");
    }
    let floor = deployment.floor().await?;
    ensure!(
        !floor.has_window()
            && floor.merging.and_then(|merging| merging.last_run).is_some_and(|run| run.freed.objects > 0)
    );
    deployment.check_restores().await?;

    ensure!(pause(&deployment.store).await?);
    let paused = deployment.floor().await?.number;
    sleep(DAY * 3).await;
    ensure!(day(deployment).await?, "the health check misses the pause");
    ensure!(deployment.floor().await?.number == paused, "a node has run despite the pause");
    deployment.config.archive.maintenance = false;
    Ok(())
}

async fn clock_ahead(deployment: &mut Deployment<'_>) -> Result<()> {
    let mut floor = deployment.floor().await?.successor(&deployment.store).await?;
    floor.runs.latest = deployment.now().after(DAY * 365);
    floor.writers.latest = floor.runs.latest;
    floor.write(&deployment.store).await?;
    ensure!(
        deployment.days(1).await.is_err_and(|error| error.to_string().contains("--reset-clock")),
        "a run hides that nothing ages"
    );
    ensure!(reset_clock(&deployment.store).await? == Some(floor.runs.latest));
    deployment.days(9).await?;
    ensure!(deployment.model.lock().swept > 0);
    Ok(())
}

/// A hosted run never makes up for a downtime, so the horizon alone would not show that the hold has lapsed.
async fn lapsed_hold(deployment: &mut Deployment<'_>) -> Result<()> {
    sleep(DAY * 100).await;
    Hold::place(&deployment.store, &main(), "a killed command", DAY / 4).await?;
    deployment.trigger = Trigger::EnableHosting;
    deployment.days(1).await?;
    let before = deployment.floor().await?;
    deployment.trigger = Trigger::Node;
    deployment.days(10).await?;
    let after = deployment.floor().await?;
    ensure!(after.time.since(before.time) <= after.written.since(before.written), "a hosted run catches up");
    ensure!(after.holds.is_empty() && after.swept() >= before.number);
    Ok(())
}

/// Its merged segments expire like any others.
async fn deleted_branch(deployment: &mut Deployment<'_>) -> Result<()> {
    let side = deletion::fork(deployment, &main(), "side").await?;
    let node = deployment.start(&side).await?;
    for _ in 0..4 {
        deployment.work(&node, &side, 0.5).await?;
    }
    stop(node).await?;
    deployment.days(2).await?;
    deletion::delete(deployment, &side).await?;
    deployment.days(13).await?;
    let mut left = scenarios::keys(&deployment.store, "side/").await?;
    left.retain(|key| key.is_segment());
    ensure!(left.is_empty(), "{left:?}");
    ensure!(
        scenarios::keys(&deployment.store, "side/").await?.iter().any(|key| Rewritten::at(key).is_some()),
        "it had no base"
    );
    Ok(())
}
