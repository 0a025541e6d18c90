//! About two weeks of random operations and faults.

use std::time::Duration;

use anyhow::{Context as _, Result};
use duramen_archive::Branch;
use duramen_restore_core::{BranchOptions, Target};
use duramen_simulation::StoreFaults;
use duramen_tiering::expiry::Error;
use duramen_types::BranchName;
use rand::Rng as _;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use tokio::time::{sleep, timeout};

use super::deletion;
use super::deployment::{DELETE, Deployment, stop};
use super::model::{DAY, RETENTION_WINDOW};

/// If `deletes` is set, branches are also deleted and undeleted.
pub async fn play(deployment: &mut Deployment<'_>, deletes: bool) -> Result<()> {
    for day in 0..15 {
        Box::pin(one_day(deployment, day, deletes)).await.with_context(|| format!("on day {day}"))?;
        sleep(DAY.mul_f64(deployment.random.random_range(0.5..2.0))).await;
    }
    Ok(())
}

async fn one_day(deployment: &mut Deployment<'_>, day: u32, deletes: bool) -> Result<()> {
    let now = deployment.now();
    let branch = {
        let model = deployment.model.lock();
        let names =
            model.promised(now).map(|(name, _)| name).filter(|name| model.lines[*name].deleted.is_none());
        names.choose(&mut deployment.random).context("a branch")?.clone()
    };
    let node = deployment.start(&branch).await?;
    deployment.work(&node, &branch, 0.6).await?;
    deployment.expiry_store.set(StoreFaults { latency: Duration::from_millis(2), ..StoreFaults::clear() });
    let pause = Duration::from_millis(deployment.random.random_range(0..1500));
    match deployment.random.random_range(0..10) {
        0 => _ = timeout(pause, deployment.expire(DELETE)).await.ok().transpose()?,
        1 => {
            deployment.expiry_store.set(StoreFaults::random(&mut deployment.random));
            let _ = deployment.expire(DELETE).await;
        }
        2 => {
            let late = async {
                sleep(pause).await;
                deployment.expire(DELETE).await
            };
            match tokio::join!(deployment.expire(DELETE), late) {
                (Err(Error::Overtaken(_)), other) | (other, Err(Error::Overtaken(_))) => _ = other?,
                (one, other) => _ = one.and(other)?,
            }
        }
        3 => {
            let restores = async {
                sleep(pause).await;
                deployment.check_restores().await
            };
            let (run, restored) = tokio::join!(deployment.expire(DELETE), restores);
            restored?;
            run?;
        }
        4 | 5 => Box::pin(branch_during_a_run(deployment, &branch, day, pause)).await?,
        6..9 if deletes => Box::pin(deletion::toggle_during_a_run(deployment, &branch, pause)).await?,
        _ => _ = deployment.expire(DELETE).await?,
    }
    deployment.check_node(&node, &branch).await?;
    stop(node).await
}

/// Creates a branch while expiry runs, often at a time that this run's retention horizon passes.
async fn branch_during_a_run(
    deployment: &mut Deployment<'_>,
    parent: &BranchName,
    day: u32,
    pause: Duration,
) -> Result<()> {
    let kind = if deployment.random.random_bool(0.4) { Branch::COPY } else { "" };
    let name = BranchName::parse(&format!("{kind}day-{day}"))?;
    let floor = deployment.floor().await?.time;
    let mut moments = deployment.model.lock().lines[parent].moments.clone();
    moments.retain(|moment| moment.time >= floor);
    let moment =
        if deployment.random.random() { moments.first() } else { moments.choose(&mut deployment.random) };
    let time = moment.context("a moment")?.time;
    let target = Target::Time(time);
    let options = deployment.hydrating(&name);
    let hydrates = deployment.random.random();
    let make = async {
        sleep(pause).await;
        if hydrates {
            duramen_restore_core::hydrate(
                &deployment.store,
                parent,
                &target,
                &deployment.config.node.data,
                &options,
            )
            .await
            .map(drop)
        } else {
            duramen_restore_core::branch(
                &deployment.store,
                parent,
                Some(&name),
                &target,
                &BranchOptions::default(),
            )
            .await
            .map(drop)
        }
    };
    let (run, made) = tokio::join!(deployment.expire(DELETE), make);
    match made {
        Err(duramen_restore_core::Error::Expired { .. })
            if time < deployment.now().before(RETENTION_WINDOW) => {}
        made => made.map(|()| deployment.branched(parent, time, &name))?,
    }
    Ok(run.map(drop)?)
}
