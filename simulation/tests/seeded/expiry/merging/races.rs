//! Maintenance runs beside writers, readers and commands, where one side stalls at the worst moment.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use duramen_archive::copy::ArchiveCopy;
use duramen_archive::{
    BranchView, Committer, Edit, History, Hold, ManifestLog, Operation, SegmentCache, SnapshotRow, Store,
};
use duramen_restore_core::{BranchOptions, Target};
use duramen_simulation::{FaultyStore, World, stream_ref};
use duramen_types::{BranchName, ClusterId, NodeId, Offset, ShardId};
use futures::future::{Either, ready};
use rand::Rng as _;
use tokio::time::sleep;

use crate::expiry::deletion;
use crate::expiry::deployment::{DELETE, Deployment, main, stop};
use crate::expiry::model::{DAY, ModelState};
use crate::expiry::scenarios::keys;

/// Runs `work` until it is about to send a request to `store` for which `is_next` holds. It continues when the result is awaited.
async fn stall<F: Future>(
    store: &FaultyStore,
    work: F,
    is_next: impl FnMut(Operation, &str) -> bool + Send + 'static,
) -> impl Future<Output = F::Output> {
    let reached = store.notify_before(is_next);
    let mut work = Box::pin(work);
    tokio::select! {
        biased;
        _ = reached => Either::Left(work),
        done = &mut work => Either::Right(ready(done)),
    }
}

/// Matches the `count`th request of this kind for a key with this prefix.
fn nth(
    mut count: u32,
    wanted: Operation,
    prefix: &'static str,
) -> impl FnMut(Operation, &str) -> bool + Send {
    move |operation, key| {
        count -= u32::from(operation == wanted && key.starts_with(prefix));
        count == 0
    }
}

/// The moments before a run lists the holds for its commit, and before it writes that commit.
fn before_listing() -> impl FnMut(Operation, &str) -> bool + Send {
    let mut is_horizon_written = false;
    let mut second_listing = nth(2, Operation::List, "holds");
    move |operation, key| {
        is_horizon_written |= operation == Operation::Create && key.starts_with("_floors/");
        is_horizon_written && second_listing(operation, key)
    }
}

fn before_commit() -> impl FnMut(Operation, &str) -> bool + Send {
    nth(2, Operation::Create, "_floors/")
}

/// Another machine's connection to the archive.
fn connection(deployment: &Deployment<'_>) -> (Arc<FaultyStore>, Store) {
    let objects = Arc::new(FaultyStore::new(Arc::clone(&deployment.world.objects) as _, 1));
    (Arc::clone(&objects), deployment.store.wrapped(|_| objects))
}

pub async fn kills(deployment: &mut Deployment<'_>) -> Result<()> {
    deployment.days(9).await?;
    for _ in 0..6 {
        let mut writes = deployment.random.random_range(2..25);
        let is_last = move |operation, _: &str| {
            writes -= u32::from(matches!(operation, Operation::Create | Operation::Delete));
            writes == 0
        };
        drop(stall(&deployment.expiry_store, deployment.expire(DELETE), is_last).await);
        deployment.check_restores().await?;
        deployment.run_main_node().await?;
        sleep(DAY).await;
    }

    // A run that takes hours commits in between, and a pause stops its deletes.
    let first = deployment.floor().await?.number + 1;
    let run = stall(&deployment.expiry_store, deployment.expire(DELETE), |operation, key| {
        operation == Operation::Create && key.contains("/merged/")
    })
    .await;
    sleep(DAY / 12).await;
    run.await?;
    ensure!(deployment.floor().await?.number == first + 3);
    sleep(DAY * 2).await;
    let mut has_committed = false;
    let mut commit = before_commit();
    let before_sweep = move |operation, key: &str| {
        has_committed = has_committed || commit(operation, key);
        has_committed && operation == Operation::List
    };
    let run = stall(&deployment.expiry_store, deployment.expire(DELETE), before_sweep).await;
    duramen_tiering::maintenance::pause(&deployment.store).await?;
    let swept = deployment.model.lock().swept;
    ensure!(run.await.is_err() && deployment.model.lock().swept == swept, "the sweep ignores the pause");
    Ok(())
}

/// Simulates days until a sweep has deleted the manifest that follows those which `log` has read.
async fn until_next_is_swept(deployment: &mut Deployment<'_>, log: &ManifestLog) -> Result<ManifestLog> {
    for _ in 0..60 {
        deployment.days(1).await?;
        let current = open_log(deployment).await?;
        if current.next_number() > log.next_number() && log.read(log.next_number()).await?.is_none() {
            return Ok(current);
        }
    }
    bail!("no manifest is swept")
}

async fn open_log(deployment: &Deployment<'_>) -> Result<ManifestLog> {
    Ok(BranchView::open(&deployment.store, &main()).await?.log(ShardId::new(1)).await?.clone())
}

pub async fn paused_writer(deployment: &mut Deployment<'_>) -> Result<()> {
    let writer = open_log(deployment).await?;
    let follower = open_log(deployment).await?;
    let current = until_next_is_swept(deployment, &writer).await?;
    let tip = writer.tip();
    let snapshot =
        SnapshotRow { index: tip.end, time: tip.time, chain: tip.chain, bytes: 1, hash: tip.chain };
    let committer = Committer { cluster: ClusterId::from_random([1; 16]), node: NodeId::new(1) };
    let committed = writer.commit(committer, Edit { rows: Vec::new(), snapshots: vec![snapshot] }).await;
    ensure!(
        matches!(committed, Err(duramen_archive::Error::Lost { .. })),
        "a manifest that no reader sees is acknowledged: {committed:?}"
    );
    for log in [writer, follower] {
        log.refresh().await?;
        ensure!(
            log.tip() == current.tip() && log.rows().snapshots().await? == current.rows().snapshots().await?
        );
    }
    deployment.verify().await
}

pub async fn paused_reader(deployment: &mut Deployment<'_>) -> Result<()> {
    let view = BranchView::open(&deployment.store, &main()).await?;
    let rows = view.shard(ShardId::new(1)).await?;
    let read = async || {
        let history = History::new(
            view.store().clone(),
            view.identity().archive,
            SegmentCache::new(0),
            Default::default(),
        );
        let state = history.state_at(&rows, rows.tip().end).await?;
        let mut batches = Vec::new();
        for (id, stream) in state.streams() {
            let mut reader = history.stream(&rows, id, Offset::ZERO..stream.next);
            while let Some(batch) = reader.next().await? {
                batches.push(batch);
            }
        }
        anyhow::Ok((state, batches))
    };
    let before = read().await?;
    let idle = open_log(deployment).await?;
    // The reader distrusts the first rewrites, as after a corrupt response.
    for key in keys(&deployment.store, "/merged/").await? {
        view.store().suspect(&key);
    }
    ensure!(read().await? == before);
    let current = until_next_is_swept(deployment, &idle).await?;
    idle.check_end().await?;
    ensure!(duramen_tiering::confirm(&idle).await? == idle.tip().end);
    idle.refresh_own().await?;
    ensure!(idle.tip() == current.tip(), "a reader takes a swept manifest for the end");
    ensure!(read().await? == before);
    // Without a window, that is every point in time.
    deployment.check_restores().await
}

pub async fn stalled_run(deployment: &mut Deployment<'_>) -> Result<()> {
    let store = Arc::clone(&deployment.expiry_store);
    let run = stall(&store, deployment.expire(DELETE), before_listing()).await;
    deployment.days(11).await?;
    let _ = run.await;
    deployment.verify().await
}

pub async fn hold_before_commit(deployment: &mut Deployment<'_>) -> Result<()> {
    let run = stall(&deployment.expiry_store, deployment.expire(DELETE), before_listing()).await;
    let hold = Hold::place(&deployment.store, &main(), "a slow reader", DAY * 30).await?;
    let number = deployment.floor().await?.number;
    deployment.horizons.lock().held = Some(number);
    let moment = deployment.last(&main());
    deployment.model.lock().reading.push(moment);
    run.await?;
    deployment.days(13).await?;
    deployment.horizons.lock().held = None;
    deployment.model.lock().reading.clear();
    Hold::release(&deployment.store, hold.id).await?;
    Ok(())
}

/// Deletes all streams, and simulates days until the next run may drop their batches. Returns the state before the deletion.
async fn until_thinning(deployment: &mut Deployment<'_>) -> Result<ModelState> {
    let before = deployment.last(&main());
    let node = deployment.start(&main()).await?;
    let mut moment = before.clone();
    while let Some((name, _)) = moment.streams.pop_first() {
        moment.time = node.delete_stream(&stream_ref(&name)).await?;
        deployment.model.lock().lines.get_mut(&main()).context("its line")?.moments.push(moment.clone());
        sleep(Duration::from_millis(2)).await;
    }
    stop(node).await?;
    // No horizon falls between the deletions.
    sleep(DAY / 4).await;
    while deployment.floor().await?.time < moment.time {
        deployment.days(1).await?;
    }
    deployment.days(6).await?;
    Ok(before)
}

/// Creates a branch before the horizon. Returns `None` if whole segments have expired already.
async fn branch_at(deployment: &mut Deployment<'_>, moment: &ModelState) -> Result<Option<BranchName>> {
    let name = BranchName::parse("saved")?;
    let store = deployment.world.store().ignoring_floor();
    deployment.hydrating(&name);
    match duramen_restore_core::branch(
        &store,
        &main(),
        Some(&name),
        &Target::Time(moment.time),
        &BranchOptions::default(),
    )
    .await
    {
        Err(error) if error.is_damage() && deployment.deleted() > 0 => Ok(None),
        created => Ok(created.map(|_| Some(name))?),
    }
}

fn promise(deployment: &Deployment<'_>, name: &BranchName, moment: ModelState) -> Result<()> {
    deployment.branched(&main(), moment.time, name);
    deployment.model.lock().lines.get_mut(name).context("its line")?.moments = vec![moment];
    Ok(())
}

pub async fn branch_before_thinning(deployment: &mut Deployment<'_>) -> Result<()> {
    let moment = until_thinning(deployment).await?;
    let store = Arc::clone(&deployment.expiry_store);
    let run = stall(&store, deployment.expire(DELETE), nth(1, Operation::Create, "_floors/")).await;
    if let Some(name) = branch_at(deployment, &moment).await? {
        promise(deployment, &name, moment)?;
    }
    run.await?;
    deployment.verify().await
}

/// The inputs of a thinned segment still exist, and the next run puts them back.
pub async fn branch_after_thinning(deployment: &mut Deployment<'_>) -> Result<()> {
    let moment = until_thinning(deployment).await?;
    deployment.days(3).await?;
    let Some(name) = branch_at(deployment, &moment).await? else { return Ok(()) };
    deployment.days(1).await?;
    promise(deployment, &name, moment)?;
    deployment.verify().await
}

pub async fn undelete_before_thinning(deployment: &mut Deployment<'_>) -> Result<()> {
    let side = deletion::fork(deployment, &main(), "side").await?;
    deletion::delete(deployment, &side).await?;
    until_thinning(deployment).await?;
    let (objects, store) = connection(deployment);
    let direct = std::mem::replace(&mut deployment.store, store);
    let run = stall(&deployment.expiry_store, deployment.expire(DELETE), before_commit()).await;
    let undelete = stall(
        &objects,
        deletion::undelete(deployment, &side),
        nth(1, Operation::Delete, "side/deleted.json"),
    )
    .await;
    let _ = run.await;
    undelete.await?;
    deployment.store = direct;
    deployment.verify().await
}

/// The branch sorts before `_floors/`, so a pass lists its objects before the horizon that names them.
pub async fn commit_during_move(deployment: &mut Deployment<'_>) -> Result<()> {
    deployment.days(7).await?;
    let fix = deletion::fork(deployment, &main(), "2026-fix").await?;
    let node = deployment.start(&fix).await?;
    deployment.work(&node, &fix, 0.5).await?;
    stop(node).await?;
    sleep(DAY).await;

    let run =
        stall(&deployment.expiry_store, deployment.expire(DELETE), nth(1, Operation::Create, "2026-fix/"))
            .await;
    let (objects, source) = connection(deployment);
    let mut elsewhere = World::new(1);
    elsewhere.clock = Arc::clone(&deployment.world.clock);
    let destination = elsewhere.store();
    let copy = ArchiveCopy::open(&source, &destination, &|_| {}).await?;
    // The store in memory takes a listing when it is requested.
    let mut steps = vec![(Operation::List, "2026-fix"), (Operation::Create, "moved.json")];
    let after_the_branch = move |operation, key: &str| {
        steps.pop_if(|step| *step == (operation, key));
        steps.is_empty()
    };
    let finish = stall(&objects, copy.finish(false), after_the_branch).await;
    run.await?;
    finish.await?;
    copy.check().await?;
    deployment.store = destination.clone();
    deployment.verify().await
}
