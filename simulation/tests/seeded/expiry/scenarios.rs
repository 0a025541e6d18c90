//! Scenarios in which other backup systems have lost data or stopped expiring. Each history starts with one of them.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_archive::{BranchView, Closed, Depth, History, Hold, ObjectKey, SegmentCache, Store};
use duramen_restore_core::{BranchOptions, Observer, Target, VerifyOptions};
use duramen_simulation::{FaultyStore, StoreFaults, stream_ref};
use duramen_tiering::expiry::{Error, Options, Reason, Report};
use duramen_types::{BranchName, ShardId};
use duramen_wal::Disk as _;
use futures::TryStreamExt as _;
use object_store::ObjectStoreExt as _;
use rand::Rng as _;
use rand::seq::IndexedRandom as _;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::deletion;
use super::deployment::{DELETE, Deployment, export, has_expired, main, stop};
use super::model::{DAY, RETENTION_WINDOW};

const DRY: Options<'_> = Options { delete: false, ..DELETE };
pub const SLOW: StoreFaults = StoreFaults { latency: Duration::from_millis(20), ..StoreFaults::clear() };

pub async fn play(deployment: &mut Deployment<'_>, seed: u64) -> Result<&'static str> {
    deployment.days(4).await?;
    deployment.verify().await?;
    let (name, outcome) = match seed % 16 {
        0 => ("the deletion delay, a dry run and a second run", Box::pin(deletion_delay(deployment)).await),
        1 => ("a kill at each step", Box::pin(kills(deployment)).await),
        2 => ("a clock 60 days ahead", Box::pin(clock_ahead(deployment)).await),
        3 => ("a shard stuck for 31 days", Box::pin(stuck_shard(deployment)).await),
        4 => ("a half-copied bucket", Box::pin(half_copied(deployment)).await),
        5 => ("an export that takes weeks", Box::pin(slow_export(deployment)).await),
        6 => ("a restore resumed after the retention horizon passed it", Box::pin(resumed(deployment)).await),
        7 => ("a nightly drill", Box::pin(drills(deployment)).await),
        8 => ("a branch created before the retention horizon", Box::pin(late_branch(deployment)).await),
        9 => ("a WAL older than the retention horizon", Box::pin(old_local_log(deployment)).await),
        10 => (
            "a retention horizon that passes a new branch",
            Box::pin(horizon_passes_new_branch(deployment)).await,
        ),
        11 => ("a longer retention", Box::pin(longer_retention(deployment)).await),
        12 => {
            ("a deleted parent and its unowned child", Box::pin(deletion::parent_and_child(deployment)).await)
        }
        13 => ("a deleted branch with a live node", Box::pin(deletion::live_node(deployment)).await),
        14 => (
            "an undelete just before its segments are due",
            Box::pin(deletion::undelete_in_time(deployment)).await,
        ),
        _ => (
            "an undelete while a run is about to delete",
            Box::pin(deletion::undelete_too_late(deployment)).await,
        ),
    };
    outcome.context(name).map(|()| name)
}

/// Simulates days until the report of a dry run satisfies `says`.
async fn until(deployment: &mut Deployment<'_>, condition: impl Fn(&Report) -> bool) -> Result<Report> {
    for _ in 0..60 {
        let report = deployment.expire(DRY).await?;
        if condition(&report) {
            return Ok(report);
        }
        deployment.days(1).await?;
    }
    anyhow::bail!("nothing expires")
}

const fn is_due(report: &Report) -> bool {
    report.deleted.segments > 0
}

async fn deletion_delay(deployment: &mut Deployment<'_>) -> Result<()> {
    let promised =
        until(deployment, |report| report.waiting.segments > 0).await?.waiting_until.context("a day")?;
    ensure!(promised > deployment.now().after(DAY * 5));
    let dry = until(deployment, is_due).await?;
    ensure!(deployment.deleted() == 0 && deployment.now() >= promised.before(Duration::from_secs(60)));
    let writes = deployment.model.lock().writes;
    deployment.expire(DRY).await?;
    ensure!(deployment.model.lock().writes == writes, "a dry run wrote");
    ensure!(
        deployment.expire(DELETE).await?.deleted == dry.deleted
            && deployment.deleted() == dry.deleted.segments
    );
    ensure!(!is_due(&deployment.expire(DELETE).await?) && deployment.deleted() == dry.deleted.segments);
    Ok(())
}

async fn kills(deployment: &mut Deployment<'_>) -> Result<()> {
    until(deployment, is_due).await?;
    deployment.expiry_store.set(SLOW);
    // Kill the run after the probe, then after it writes the retention horizon, and then one note or delete further each time.
    for writes in [1, 2].into_iter().chain([3; 50]) {
        let last = deployment.model.lock().writes + writes;
        let kill = async {
            while deployment.model.lock().writes < last {
                sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            run = deployment.expire(DELETE) => return Ok(run.map(drop)?),
            () = kill => {}
        }
        deployment.check_restores().await?;
    }
    anyhow::bail!("killed runs get nowhere")
}

async fn clock_ahead(deployment: &mut Deployment<'_>) -> Result<()> {
    // A restore drill on the same machine must not count as evidence that its clock is right.
    deployment.ahead = DAY * 60;
    let store = deployment.store_ahead();
    let drill = BranchName::parse("copy-ahead")?;
    duramen_restore_core::branch(&store, &main(), Some(&drill), &Target::Latest, &BranchOptions::default())
        .await?;
    for _ in 0..7 {
        // A second machine has the right time.
        for days in [60, 0, 60] {
            deployment.ahead = DAY * days;
            ensure!(deployment.expire(DELETE).await?.floor <= deployment.now().before(RETENTION_WINDOW));
        }
        ensure!(
            deployment.deleted() == 0 || deployment.floor().await?.number > 20,
            "the week's wait was cut short"
        );
        deployment.days(1).await?;
    }
    deployment.ahead = Duration::ZERO;
    let floor = deployment.floor().await?.time;
    until(deployment, |report| report.floor > floor && report.later_clock.is_some()).await?;
    Ok(())
}

pub async fn keys(store: &Store, part: &str) -> Result<Vec<ObjectKey>> {
    let listed: Vec<_> = store.list("", None).try_collect().await?;
    Ok(listed
        .into_iter()
        .filter(|object| object.path.contains(part))
        .filter_map(|object| object.key)
        .collect())
}

/// Shard 1 is stuck for 31 days while the others continue. Its uploads are deleted afterwards, as if the store had rejected them.
async fn stuck_shard(deployment: &mut Deployment<'_>) -> Result<()> {
    let archived = keys(&deployment.store, "shard-0001").await?;
    let closed_before = keys(&deployment.store, "main/closed/").await?.len();
    for _ in 0..31 {
        deployment.run_main_node().await?;
        sleep(DAY).await;
    }
    for key in keys(&deployment.store, "shard-0001").await?.iter().filter(|key| !archived.contains(key)) {
        deployment.store.delete(key).await?;
    }
    freeze_closed_timestamp(&deployment.store, ShardId::new(1), closed_before).await?;
    let latest = duramen_restore_core::list(&deployment.store).await?.branches[0].latest;
    deployment.branched(&main(), latest, &main());
    for _ in 0..9 {
        deployment
            .expire(Options { floor: Some(deployment.now().before(RETENTION_WINDOW)), ..DELETE })
            .await?;
        sleep(DAY).await;
    }
    let name = BranchName::parse("recovered")?;
    let options = deployment.hydrating(&name);
    duramen_restore_core::hydrate(
        &deployment.store,
        &main(),
        &Target::Latest,
        &deployment.config.node.data,
        &options,
    )
    .await?;
    deployment.branched(&main(), latest, &name);
    // The node of `main` is lost.
    deployment.model.lock().lines.remove(&main());
    Ok(())
}

/// Makes the closed-timestamp objects after the first `count` repeat a shard's old timestamp, as a node does if it can't upload that shard.
async fn freeze_closed_timestamp(store: &Store, shard: ShardId, count: usize) -> Result<()> {
    let all = keys(store, "main/closed/").await?;
    let (earlier, later) = all.split_at(count);
    let mut last = Closed::read(store, &main(), earlier.last().context("nothing is closed")?).await?;
    let frozen = *last.shards.iter().find(|item| item.shard == shard).context("the shard is not closed")?;
    for key in later {
        let Closed { node, mut shards, .. } = Closed::read(store, &main(), key).await?;
        shards.iter_mut().filter(|item| item.shard == shard).for_each(|item| *item = frozen);
        store.delete(key).await?;
        last = Closed::new(node, shards, Some(last.time));
        last.write(store, &main()).await?;
    }
    Ok(())
}

async fn half_copied(deployment: &mut Deployment<'_>) -> Result<()> {
    until(deployment, is_due).await?;
    let side = BranchName::parse("side")?;
    duramen_restore_core::branch(
        &deployment.store,
        &main(),
        Some(&side),
        &Target::Latest,
        &BranchOptions::default(),
    )
    .await?;
    duramen_restore_core::verify(&deployment.store, &main(), &VerifyOptions::new(Depth::Quick)).await?;
    let hold = Hold::place(&deployment.store, &main(), "to be corrupted", DAY).await?;
    let objects = &deployment.world.objects;
    let writes = deployment.model.lock().writes;
    let missing = ["/segments/", "/snapshots/", "/manifest/", "branches/side", "branches/main"]
        .map(|part| (part, true));
    let corrupt =
        ["/segments/", "branches/side", "holds/", "_floors/", "/expired/"].map(|part| (part, false));
    for (part, is_missing) in missing.into_iter().chain(corrupt) {
        let path = keys(&deployment.store, part).await?.pop().context(part)?.to_string().into();
        let bytes = objects.get(&path).await?.bytes().await?;
        objects.delete(&path).await?;
        if !is_missing {
            objects.put(&path, bytes.slice(1..).into()).await?;
        }
        let run = deployment.expire(DELETE).await;
        ensure!(
            matches!(&run, Err(Error::NotWhole(reason)) if reason.contains(path.as_ref())),
            "{path}: {run:?}"
        );
        if ["/segments/", "/snapshots/", "branches/side"].contains(&part) && is_missing {
            deployment.expire(Options { lost: &[path.to_string()], ..DRY }).await?;
        }
        objects.put(&path, bytes.into()).await?;
    }
    ensure!(deployment.model.lock().writes == writes, "it wrote to an archive that is not whole");
    Hold::release(&deployment.store, hold.id).await?;
    // Without the snapshot at its retention horizon, a shard keeps all remaining data until the horizon has passed two other snapshots.
    let rows = BranchView::open(&deployment.store, &main()).await?.shard(ShardId::new(1)).await?;
    let snapshots = rows.snapshots().await?;
    let floor = deployment.expire(DRY).await?.floor;
    let key = snapshots.iter().rfind(|snapshot| snapshot.row.time <= floor).context("a snapshot")?.key();
    let bytes = deployment.store.get(&key, 1 << 20).await?;
    deployment.store.delete(&key).await?;
    ensure!(deployment.expire(DELETE).await.is_err());
    deployment.expire(Options { lost: &[key.to_string()], ..DELETE }).await?;
    deployment.days(2).await?;
    deployment.store.create(&key, bytes).await?;
    // Without the expiry notes, deleted segments look lost.
    until(deployment, is_due).await?;
    deployment.expire(DELETE).await?;
    for key in keys(&deployment.store, "/expired/").await? {
        deployment.store.delete(&key).await?;
    }
    ensure!(deployment.expire(DELETE).await.is_err());
    deployment
        .expire(Options {
            lost: &[0, 1, 2].map(|shard| format!("main/shard-000{shard}/segments/")),
            ..DELETE
        })
        .await?;
    Ok(())
}

/// Returns a slow store, an observer, and a notification that fires when the observer first sees progress.
fn watched(deployment: &Deployment<'_>) -> (Store, Observer, Arc<Notify>) {
    let slow = FaultyStore::new(Arc::clone(&deployment.world.objects) as _, 1);
    let begun = Arc::new(Notify::new());
    slow.set(SLOW);
    let notifier = Arc::clone(&begun);
    (deployment.store.wrapped(|_| Arc::new(slow)), Observer::new(move |_| notifier.notify_one()), begun)
}

async fn slow_export(deployment: &mut Deployment<'_>) -> Result<()> {
    while deployment.last(&main()).streams.len() < 3 {
        deployment.days(1).await?;
    }
    let moment = deployment.last(&main());
    let (store, observer, begun) = watched(deployment);
    let mut export = Box::pin(export(store, main(), moment.time, observer));
    tokio::select! {
        () = begun.notified() => deployment.model.lock().reading.push(moment.clone()),
        _ = &mut export => anyhow::bail!("it was too fast"),
    }
    until(deployment, |report| report.stays.iter().any(|stays| matches!(stays.reason, Reason::Hold { .. })))
        .await?;
    deployment.days(16).await?;
    ensure!(export.await? == moment.values() && Hold::list(&deployment.store).await?.is_empty());
    deployment.model.lock().reading.clear();
    Ok(())
}

async fn resumed(deployment: &mut Deployment<'_>) -> Result<()> {
    let name = BranchName::parse("resumed")?;
    let time = deployment.last(&main()).time;
    let (store, observer, begun) = watched(deployment);
    let options = duramen_restore_core::HydrateOptions { observer, ..deployment.hydrating(&name) };
    let parent = main();
    let target = Target::Time(time);
    let to = deployment.config.node.data.clone();
    let mut download = Box::pin(duramen_restore_core::hydrate(&store, &parent, &target, &to, &options));
    tokio::select! {
        () = begun.notified() => deployment.branched(&parent, time, &name),
        _ = &mut download => anyhow::bail!("it was too fast"),
    }
    deployment.days(3).await?;
    let holds = Hold::list(&deployment.store).await?;
    ensure!(
        holds.iter().any(|hold| !hold.has_lapsed(deployment.now())),
        "the download has no hold: {holds:?}"
    );
    drop(download);
    deployment.days(15).await?;
    duramen_restore_core::hydrate(&deployment.store, &parent, &target, &to, &options).await?;
    let node = deployment.start(&name).await?;
    deployment.check_node(&node, &name).await?;
    stop(node).await
}

async fn drills(deployment: &mut Deployment<'_>) -> Result<()> {
    for night in 0..8 {
        let name = BranchName::parse(&format!("copy-{night}"))?;
        let options = deployment.hydrating(&name);
        let report = duramen_restore_core::hydrate(
            &deployment.store,
            &main(),
            &Target::Latest,
            &deployment.config.node.data,
            &options,
        )
        .await?;
        ensure!(report.note.is_some_and(|note| note.contains("copy") && note.contains("until")));
        deployment.branched(&main(), report.plan.time, &name);
        let node = deployment.start(&name).await?;
        deployment.check_node(&node, &name).await?;
        stop(node).await?;
        deployment.days(1).await?;
        let stays = deployment.expire(DRY).await?.stays;
        ensure!(!stays.iter().any(|stays| matches!(stays.reason, Reason::Branch { .. })), "{stays:?}");
    }
    let listed = duramen_restore_core::list(&deployment.store).await?.branches;
    ensure!(listed[0].has_lapsed && listed[7].kept_until > Some(deployment.now()));
    let node = deployment.start(&listed[0].name).await?;
    sleep(Duration::from_secs(1)).await;
    // The same check also reports a recovery window that is longer than the retention window.
    let checks = node.health().await.checks;
    ensure!(checks.iter().any(|check| check.name == "expiry" && check.detail.contains("lapsed")));
    stop(node).await
}

/// Creates a branch before the retention horizon, as release 0.1.0 or `--ignore-floor` can. Within the week's wait, this cancels the expiry
/// notes.
async fn late_branch(deployment: &mut Deployment<'_>) -> Result<()> {
    until(deployment, is_due).await?;
    let moments = deployment.model.lock().lines[&main()].moments.clone();
    let name = BranchName::parse("late")?;
    let time = moments[..moments.len() / 4].choose(&mut deployment.random).context("a moment")?.time;
    ensure!(
        export(deployment.store.clone(), main(), time, Observer::default())
            .await
            .is_err_and(|error| has_expired(&error))
    );
    let store = deployment.store.ignoring_floor();
    let options = deployment.hydrating(&name);
    duramen_restore_core::hydrate(
        &store,
        &main(),
        &Target::Time(time),
        &deployment.config.node.data,
        &options,
    )
    .await?;
    deployment.branched(&main(), time, &name);
    Ok(())
}

/// A node without checkpoints loads its state from the archive.
async fn old_local_log(deployment: &mut Deployment<'_>) -> Result<()> {
    deployment.days(4).await?;
    // Local segments are deleted after an archive cycle, so the node must run long enough for one.
    deployment.config.archive.segment_age = Duration::from_secs(1);
    let node = deployment.start(&main()).await?;
    while node.status().await.shards[1..].iter().any(|shard| shard.local_first == 0) {
        deployment.work(&node, &main(), 0.0).await?;
        sleep(Duration::from_secs(3)).await;
    }
    stop(node).await?;
    deployment.config.local_retention.bytes = bytesize::ByteSize::gib(1);
    deployment.config.local_retention.age = None;
    deployment.days(18).await?;
    let disk = &deployment.world.disk;
    let folder = deployment.config.node.data.join("checkpoint");
    disk.list(&folder)?.iter().try_for_each(|file| disk.remove(&folder.join(file)))?;
    let node = deployment.start(&main()).await?;
    deployment.check_node(&node, &main()).await?;
    stop(node).await
}

/// Pauses the creation of a branch after its planning, until the retention horizon has passed its restore position.
async fn horizon_passes_new_branch(deployment: &mut Deployment<'_>) -> Result<()> {
    let name = BranchName::parse("passed")?;
    let parent = main();
    let target = Target::Time(deployment.last(&main()).time);
    let expiry_store = FaultyStore::new(Arc::clone(&deployment.world.objects) as _, 1);
    let written = Arc::new(Notify::new());
    let notifier = Arc::clone(&written);
    expiry_store.set(StoreFaults { latency: Duration::from_secs(1), ..SLOW });
    expiry_store
        .watch(move |_, path| _ = path.as_ref().starts_with("branches/").then(|| notifier.notify_one()));
    let store = deployment.store.wrapped(|_| Arc::new(expiry_store));
    let options = deployment.hydrating(&name);
    let to = deployment.config.node.data.clone();
    let hydrates = deployment.random.random();
    let mut make = Box::pin(async {
        if hydrates {
            duramen_restore_core::hydrate(&store, &parent, &target, &to, &options).await.map(drop)
        } else {
            duramen_restore_core::branch(&store, &parent, Some(&name), &target, &BranchOptions::default())
                .await
                .map(drop)
        }
    });
    tokio::select! {
        () = written.notified() => deployment.days(6).await?,
        _ = &mut make => anyhow::bail!("it was too fast"),
    }
    ensure!(matches!(make.await, Err(duramen_restore_core::Error::Expired { earliest: Some(_), .. })));
    Ok(())
}

/// Stream retention searches for the oldest record to keep, starting from a time whose segments have expired.
async fn longer_retention(deployment: &mut Deployment<'_>) -> Result<()> {
    deployment.days(20).await?;
    let node = deployment.start(&main()).await?;
    let view = BranchView::open(&deployment.store, &main()).await?;
    let history = History::new(
        deployment.store.clone(),
        view.identity().archive,
        SegmentCache::new(1 << 20),
        Default::default(),
    );
    for name in deployment.last(&main()).streams.keys() {
        let info = node.describe_stream(&stream_ref(name)).await?;
        let rows = view.shard(info.shard).await?;
        let long_ago = deployment.now().before(DAY * 1000);
        let found = history.first_later(&rows, info.id, info.first..info.next, long_ago).await?;
        ensure!(found == Some(info.first), "{name}: {found:?}");
    }
    stop(node).await
}
