//! Branches that are deleted and undeleted while expiry runs.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use duramen_archive::{Branch, DeletionMarker, Hold, ObjectKey, Owner};
use duramen_node::Node;
use duramen_restore_core::{BranchOptions, DeletionError, DeletionPlan, Target, undelete_branch};
use duramen_simulation::FaultyStore;
use duramen_tiering::expiry::{Error, Options};
use duramen_types::{BranchName, HybridTime};
use rand::seq::IteratorRandom as _;
use tokio::time::sleep;

use super::deployment::{DELETE, Deployment, main, stop};
use super::model::DAY;
use super::scenarios::{SLOW, keys};

pub async fn fork(deployment: &mut Deployment<'_>, parent: &BranchName, name: &str) -> Result<BranchName> {
    let name = BranchName::parse(name)?;
    let options = BranchOptions::default();
    let report =
        duramen_restore_core::branch(&deployment.store, parent, Some(&name), &Target::Latest, &options)
            .await?;
    deployment.branched(parent, report.plan.time, &name);
    deployment.hydrating(&name);
    Ok(name)
}

/// Creates the branch `side` with segments of its own, and deletes it.
async fn deleted_side_branch(deployment: &mut Deployment<'_>) -> Result<BranchName> {
    let side = fork(deployment, &main(), "side").await?;
    let node = deployment.start(&side).await?;
    deployment.work(&node, &side, 0.0).await?;
    stop(node).await?;
    // The window counts from the deletion, and not from the last write.
    idle_days(deployment, 4).await?;
    delete(deployment, &side).await?;
    Ok(side)
}

async fn side_segments(deployment: &Deployment<'_>) -> Result<usize> {
    let keys = keys(&deployment.store, "side/").await?;
    Ok(keys.iter().filter(|key| matches!(key, ObjectKey::Segment { .. })).count())
}

pub async fn delete(deployment: &Deployment<'_>, name: &BranchName) -> Result<()> {
    let time = Owner::read(&deployment.store, name).await?.map_or(HybridTime::ZERO, |_| deployment.now());
    Box::pin(DeletionPlan::new(&deployment.store, name, &main())).await?.execute(&deployment.store).await?;
    deployment.model.lock().lines.get_mut(name).context("its history")?.deleted = Some(time);
    Ok(())
}

/// Returns false if the branch has expired.
pub async fn undelete(deployment: &Deployment<'_>, name: &BranchName) -> Result<bool> {
    let is_promised = || deployment.model.lock().lines[name].is_promised(name, deployment.now());
    match undelete_branch(&deployment.store, name, false).await {
        Err(DeletionError::Expired { .. }) if !is_promised() => return Ok(false),
        undeleted => ensure!(undeleted?),
    }
    let may_have_lapsed = !is_promised();
    let kept = kept_from(deployment, name).await?.context("it is still lapsed")?;
    let mut model = deployment.model.lock();
    let line = model.lines.get_mut(name).context("its history")?;
    line.deleted = None;
    if may_have_lapsed {
        let mut last = line.moments.pop().context("a moment")?;
        last.time = last.time.max(kept);
        line.moments = vec![last];
        line.was_revived = true;
    }
    Ok(true)
}

async fn kept_from(deployment: &Deployment<'_>, name: &BranchName) -> Result<Option<HybridTime>> {
    Ok(deployment.floor().await?.kept(&Branch::open(&deployment.store, name).await?).map(|kept| kept.time))
}

async fn idle_days(deployment: &Deployment<'_>, days: u32) -> Result<()> {
    for _ in 0..days {
        deployment.expire(DELETE).await?;
        sleep(DAY + Duration::from_secs(1)).await;
    }
    Ok(())
}

/// Simulates days until the next run would delete the segments that only `name` needs.
async fn until_due(deployment: &Deployment<'_>, name: &BranchName) -> Result<()> {
    for _ in 0..6 {
        idle_days(deployment, 1).await?;
        if kept_from(deployment, name).await?.is_none() {
            let written = deployment.floor().await?.written;
            ensure!(!deployment.model.lock().lines[name].is_promised(name, written), "{name} lapsed early");
            return idle_days(deployment, 6).await;
        }
    }
    bail!("{name} never lapses")
}

/// Starts an expiry run, and stalls it after `writes` writes. The first is the probe for the permission to delete, and the second is the
/// retention horizon. The run continues when the result is awaited.
async fn stalled_run(deployment: &Deployment<'_>, writes: u64) -> Result<impl Future<Output = Result<()>>> {
    deployment.expiry_store.set(SLOW);
    let last = deployment.model.lock().writes + writes;
    let mut run = Box::pin(async { Ok(deployment.expire(DELETE).await.map(drop)?) });
    while deployment.model.lock().writes < last {
        ensure!(futures::poll!(&mut run).is_pending(), "it was too fast");
        sleep(Duration::from_millis(1)).await;
    }
    Ok(run)
}

pub async fn parent_and_child(deployment: &mut Deployment<'_>) -> Result<()> {
    let side = deleted_side_branch(deployment).await?;
    let child = fork(deployment, &side, "child").await?;
    until_due(deployment, &side).await?;
    idle_days(deployment, 2).await?;
    ensure!(side_segments(deployment).await? > 0, "the child needs them");
    deployment.check_restores().await?;

    delete(deployment, &child).await?;
    ensure!(deployment.start(&child).await.is_err(), "a new node started on a deleted branch");
    ensure!(deployment.expire(DELETE).await?.lapsing == std::slice::from_ref(&child));
    ensure!(undelete(deployment, &child).await?);
    deployment.check_restores().await?;

    delete(deployment, &child).await?;
    let hold = Hold::place(&deployment.store, &child, "a slow export", DAY * 30).await?;
    idle_days(deployment, 9).await?;
    ensure!(side_segments(deployment).await? > 0, "the hold needs them");
    Hold::release(&deployment.store, hold.id).await?;
    idle_days(deployment, 8).await?;
    ensure!(side_segments(deployment).await? == 0);
    ensure!(!undelete(deployment, &child).await? && !undelete(deployment, &side).await?);
    Ok(())
}

pub async fn live_node(deployment: &mut Deployment<'_>) -> Result<()> {
    let wal_starts = async |node: &Node| {
        node.status().await.shards.iter().map(|shard| shard.local_first).collect::<Vec<_>>()
    };
    let is_alerting = async |node: &Node| {
        node.archive_status()
            .await
            .is_ok_and(|archive| archive.troubles.iter().any(|error| error.part == "branch"))
    };
    let side = fork(deployment, &main(), "side").await?;
    let segment_age = std::mem::replace(&mut deployment.config.archive.segment_age, Duration::from_secs(1));
    let node = deployment.start(&side).await?;
    DeletionPlan::new(&deployment.store, &side, &main()).await?.execute(&deployment.store).await?;
    let before = wal_starts(&node).await;
    // The node checks for the marker as soon as it has a WAL segment to purge.
    for round in 0.. {
        deployment.work(&node, &side, 0.0).await?;
        sleep(Duration::from_secs(3)).await;
        ensure!(wal_starts(&node).await == before && round < 200, "it purged, or never noticed");
        if round > 10 && is_alerting(&node).await {
            break;
        }
    }
    stop(node).await?;
    idle_days(deployment, 13).await?;
    ensure!(kept_from(deployment, &side).await?.is_some(), "its manifests suspend the deletion");
    let again = DeletionPlan::new(&deployment.store, &side, &main()).await;
    ensure!(matches!(again, Err(DeletionError::Suspended(_))));

    let node = deployment.start(&side).await?;
    sleep(Duration::from_secs(3)).await;
    ensure!(is_alerting(&node).await && undelete(deployment, &side).await?);
    sleep(Duration::from_secs(400)).await;
    ensure!(!is_alerting(&node).await && wal_starts(&node).await != before, "it still doesn't purge");
    deployment.config.archive.segment_age = segment_age;
    stop(node).await
}

/// The run has found the segments due, but has not written its horizon. `undelete` is killed before it can overtake the run.
pub async fn undelete_in_time(deployment: &mut Deployment<'_>) -> Result<()> {
    let side = deleted_side_branch(deployment).await?;
    let segments = side_segments(deployment).await?;
    until_due(deployment, &side).await?;
    let run = stalled_run(deployment, 1).await?;
    let slow = FaultyStore::new(Arc::clone(&deployment.world.objects) as _, 1);
    slow.set(SLOW);
    let store = deployment.store.wrapped(|_| Arc::new(slow));
    let mut undeleting = Box::pin(undelete_branch(&store, &side, false));
    while DeletionMarker::read(&deployment.store, &side).await?.is_some() {
        ensure!(futures::poll!(&mut undeleting).is_pending(), "it was rejected");
        sleep(Duration::from_millis(1)).await;
    }
    drop(undeleting);
    let hold = Hold::list(&deployment.store).await?.pop().context("undelete has no hold")?;
    Hold::release(&deployment.store, hold.id).await?;
    deployment.model.lock().lines.get_mut(&side).context("its history")?.deleted = None;
    run.await?;
    idle_days(deployment, 1).await?;
    ensure!(side_segments(deployment).await? == segments);
    deployment.check_restores().await
}

/// The run has written its horizon, and may be past its last check. All segments still exist.
pub async fn undelete_too_late(deployment: &mut Deployment<'_>) -> Result<()> {
    let side = deleted_side_branch(deployment).await?;
    let segments = side_segments(deployment).await?;
    until_due(deployment, &side).await?;
    let run = stalled_run(deployment, 2).await?;
    ensure!(side_segments(deployment).await? == segments && !undelete(deployment, &side).await?);
    // A second run restarts the segments' week, which the stalled run doesn't learn.
    let hold = Hold::place(&deployment.store, &side, "an export", DAY).await?;
    deployment.expire(DELETE).await?;
    Hold::release(&deployment.store, hold.id).await?;
    ensure!(!undelete(deployment, &side).await?);
    match run.await {
        Err(error) if matches!(error.downcast_ref(), Some(Error::Overtaken(_))) => {}
        run => run?,
    }
    // The second run's note says that the deleted segments must exist, so an operator has to accept their loss.
    let lost: Vec<_> = ["main", "side"]
        .iter()
        .flat_map(|name| (0..3).map(move |shard| format!("{name}/shard-000{shard}/segments/")))
        .collect();
    deployment.expire(Options { lost: &lost, ..DELETE }).await?;
    ensure!(DeletionMarker::read(&deployment.store, &side).await?.is_some());
    Ok(())
}

/// Deletes or undeletes a random branch other than `running`, `pause` after an expiry run has started.
pub async fn toggle_during_a_run(
    deployment: &mut Deployment<'_>,
    running: &BranchName,
    pause: Duration,
) -> Result<()> {
    let lines = deployment.model.lock().lines.clone();
    let others =
        lines.iter().filter(|(name, _)| *name != running && **name != main() && lines.contains_key(&main()));
    let chosen = others.choose(&mut deployment.random);
    let toggle = async {
        sleep(pause).await;
        match chosen {
            Some((name, line)) if line.deleted.is_some() => undelete(deployment, name).await.map(drop),
            Some((name, _)) => delete(deployment, name).await,
            None => Ok(()),
        }
    };
    match tokio::join!(deployment.expire(DELETE), toggle) {
        (Ok(_) | Err(Error::Overtaken(_)), toggled) => toggled,
        (Err(error), _) => Err(error.into()),
    }
}
