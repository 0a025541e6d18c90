//! About two weeks of random operations and faults.

use std::time::Duration;

use anyhow::{Context as _, Result};
use duramen_archive::Branch;
use duramen_restore::{BranchOptions, Target};
use duramen_simulation::Weather;
use duramen_tiering::expiry::Error;
use duramen_types::BranchName;
use rand::Rng as _;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use tokio::time::{sleep, timeout};

use crate::estate::{DELETE, Estate, stop};
use crate::model::{DAY, WINDOW};

pub async fn play(estate: &mut Estate<'_>) -> Result<()> {
    for day in 0..15 {
        Box::pin(one_day(estate, day)).await.with_context(|| format!("on day {day}"))?;
        sleep(DAY.mul_f64(estate.random.random_range(0.5..2.0))).await;
    }
    Ok(())
}

async fn one_day(estate: &mut Estate<'_>, day: u32) -> Result<()> {
    let now = estate.now();
    let branch = estate
        .model
        .lock()
        .promised(now)
        .map(|(name, _)| name.clone())
        .choose(&mut estate.random)
        .context("a branch")?;
    let node = estate.start(&branch).await?;
    estate.work(&node, &branch, 0.6).await?;
    estate.way.set(Weather { latency: Duration::from_millis(2), ..Weather::clear() });
    let pause = Duration::from_millis(estate.random.random_range(0..1500));
    match estate.random.random_range(0..10) {
        0 => _ = timeout(pause, estate.expire(DELETE)).await.ok().transpose()?,
        1 => {
            estate.way.set(Weather::random(&mut estate.random));
            let _ = estate.expire(DELETE).await;
        }
        2 => {
            let late = async {
                sleep(pause).await;
                estate.expire(DELETE).await
            };
            match tokio::join!(estate.expire(DELETE), late) {
                (Err(Error::Overtaken(_)), other) | (other, Err(Error::Overtaken(_))) => _ = other?,
                (one, other) => _ = one.and(other)?,
            }
        }
        3 => {
            let restores = async {
                sleep(pause).await;
                estate.check_restores().await
            };
            let (run, restored) = tokio::join!(estate.expire(DELETE), restores);
            restored?;
            run?;
        }
        4 | 5 => Box::pin(branch_during_a_run(estate, &branch, day, pause)).await?,
        _ => _ = estate.expire(DELETE).await?,
    }
    estate.check_node(&node, &branch).await?;
    stop(node).await
}

/// Creates a branch while expiry runs, often at a time that this run's retention horizon passes.
async fn branch_during_a_run(
    estate: &mut Estate<'_>,
    parent: &BranchName,
    day: u32,
    pause: Duration,
) -> Result<()> {
    let kind = if estate.random.random_bool(0.4) { Branch::COPY } else { "" };
    let (name, floor) = (BranchName::parse(&format!("{kind}day-{day}"))?, estate.floor().await?.time);
    let mut moments = estate.model.lock().lines[parent].moments.clone();
    moments.retain(|moment| moment.time >= floor);
    let moment = if estate.random.random() { moments.first() } else { moments.choose(&mut estate.random) };
    let time = moment.context("a moment")?.time;
    let (target, options, hydrates) = (Target::Time(time), estate.hydrating(&name), estate.random.random());
    let make = async {
        sleep(pause).await;
        if hydrates {
            duramen_restore::hydrate(&estate.store, parent, &target, &estate.config.node.data, &options)
                .await
                .map(drop)
        } else {
            duramen_restore::branch(&estate.store, parent, Some(&name), &target, &BranchOptions::default())
                .await
                .map(drop)
        }
    };
    let (run, made) = tokio::join!(estate.expire(DELETE), make);
    match made {
        Err(duramen_restore::Error::Expired { .. }) if time < estate.now().before(WINDOW) => {}
        made => made.map(|()| estate.branched(parent, time, &name))?,
    }
    Ok(run.map(drop)?)
}
