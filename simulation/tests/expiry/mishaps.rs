//! Scenarios in which other backup systems have lost data or stopped expiring. Each history starts with one of them.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_archive::{BranchView, Depth, History, Hold, ObjectKey, SegmentCache, Store};
use duramen_restore::{BranchOptions, Observer, Target, VerifyOptions};
use duramen_simulation::{FaultyStore, Weather, stream_ref};
use duramen_tiering::expiry::{Error, Options, Reason, Report};
use duramen_types::{BranchName, ShardId};
use duramen_wal::Disk as _;
use futures::TryStreamExt as _;
use object_store::ObjectStoreExt as _;
use rand::Rng as _;
use rand::seq::IndexedRandom as _;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::estate::{DELETE, Estate, export, has_expired, main, stop};
use crate::model::{DAY, WINDOW};

const DRY: Options<'_> = Options { delete: false, ..DELETE };
const SLOW: Weather = Weather { latency: Duration::from_millis(20), ..Weather::clear() };

pub async fn play(estate: &mut Estate<'_>, seed: u64) -> Result<&'static str> {
    estate.days(4).await?;
    estate.verify().await?;
    let (name, outcome) = match seed % 12 {
        0 => ("a week's wait, a dry run, a second run", Box::pin(the_wait(estate)).await),
        1 => ("a kill at each step", Box::pin(kills(estate)).await),
        2 => ("a clock 60 days ahead", Box::pin(clock_ahead(estate)).await),
        3 => ("a shard stuck for 31 days", Box::pin(stuck_shard(estate)).await),
        4 => ("a half-copied bucket", Box::pin(half_copied(estate)).await),
        5 => ("an export that takes weeks", Box::pin(slow_export(estate)).await),
        6 => ("a restore resumed behind the floor", Box::pin(resumed(estate)).await),
        7 => ("a nightly drill", Box::pin(drills(estate)).await),
        8 => ("a branch behind the floor's back", Box::pin(late_branch(estate)).await),
        9 => ("a local log older than the floor", Box::pin(old_local_log(estate)).await),
        10 => ("a floor that passes a new branch", Box::pin(passed_meanwhile(estate)).await),
        _ => ("a longer retention", Box::pin(longer_retention(estate)).await),
    };
    outcome.context(name).map(|()| name)
}

/// Simulates days until the report of a dry run satisfies `says`.
async fn until(estate: &mut Estate<'_>, says: impl Fn(&Report) -> bool) -> Result<Report> {
    for _ in 0..60 {
        let report = estate.expire(DRY).await?;
        if says(&report) {
            return Ok(report);
        }
        estate.days(1).await?;
    }
    anyhow::bail!("nothing expires")
}

const fn is_due(report: &Report) -> bool {
    report.deleted.segments > 0
}

async fn the_wait(estate: &mut Estate<'_>) -> Result<()> {
    let promised =
        until(estate, |report| report.waiting.segments > 0).await?.waiting_until.context("a day")?;
    ensure!(promised > estate.now().after(DAY * 5));
    let dry = until(estate, is_due).await?;
    ensure!(estate.deleted() == 0 && estate.now() >= promised.before(Duration::from_secs(60)));
    let writes = estate.model.lock().writes;
    estate.expire(DRY).await?;
    ensure!(estate.model.lock().writes == writes, "a dry run wrote");
    ensure!(estate.expire(DELETE).await?.deleted == dry.deleted && estate.deleted() == dry.deleted.segments);
    ensure!(!is_due(&estate.expire(DELETE).await?) && estate.deleted() == dry.deleted.segments);
    Ok(())
}

async fn kills(estate: &mut Estate<'_>) -> Result<()> {
    until(estate, is_due).await?;
    estate.way.set(SLOW);
    // Kill the run after the probe, then after it writes the retention horizon, and then one note or delete further each time.
    for writes in [1, 2].into_iter().chain([3; 50]) {
        let last = estate.model.lock().writes + writes;
        let kill = async {
            while estate.model.lock().writes < last {
                sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            run = estate.expire(DELETE) => return Ok(run.map(drop)?),
            () = kill => {}
        }
        estate.check_restores().await?;
    }
    anyhow::bail!("killed runs get nowhere")
}

async fn clock_ahead(estate: &mut Estate<'_>) -> Result<()> {
    // A restore drill on the same machine must not count as evidence that its clock is right.
    estate.ahead = DAY * 60;
    let (store, drill) = (estate.store_ahead(), BranchName::parse("copy-ahead")?);
    duramen_restore::branch(&store, &main(), Some(&drill), &Target::Latest, &BranchOptions::default())
        .await?;
    for _ in 0..7 {
        // A second machine has the right time.
        for days in [60, 0, 60] {
            estate.ahead = DAY * days;
            ensure!(estate.expire(DELETE).await?.floor <= estate.now().before(WINDOW));
        }
        ensure!(estate.deleted() == 0 || estate.floor().await?.number > 20, "the week's wait was cut short");
        estate.days(1).await?;
    }
    estate.ahead = Duration::ZERO;
    let floor = estate.floor().await?.time;
    until(estate, |report| report.floor > floor && report.later_clock.is_some()).await?;
    Ok(())
}

async fn keys(store: &Store, part: &str) -> Result<Vec<ObjectKey>> {
    let listed: Vec<_> = store.list("", None).try_collect().await?;
    Ok(listed
        .into_iter()
        .filter(|object| object.path.contains(part))
        .filter_map(|object| object.key)
        .collect())
}

/// Shard 1 is stuck for 31 days while the others continue. Its uploads are deleted afterwards, as if the store had rejected them.
async fn stuck_shard(estate: &mut Estate<'_>) -> Result<()> {
    let archived = keys(&estate.store, "shard-0001").await?;
    for _ in 0..31 {
        estate.shift().await?;
        sleep(DAY).await;
    }
    for key in keys(&estate.store, "shard-0001").await?.iter().filter(|key| !archived.contains(key)) {
        estate.store.delete(key).await?;
    }
    let latest = duramen_restore::list(&estate.store).await?.branches[0].latest;
    estate.branched(&main(), latest, &main());
    for _ in 0..9 {
        estate.expire(Options { floor: Some(estate.now().before(WINDOW)), ..DELETE }).await?;
        sleep(DAY).await;
    }
    let name = BranchName::parse("recovered")?;
    let options = estate.hydrating(&name);
    duramen_restore::hydrate(&estate.store, &main(), &Target::Latest, &estate.config.node.data, &options)
        .await?;
    estate.branched(&main(), latest, &name);
    // The node of `main` is lost.
    estate.model.lock().lines.remove(&main());
    Ok(())
}

async fn half_copied(estate: &mut Estate<'_>) -> Result<()> {
    until(estate, is_due).await?;
    let side = BranchName::parse("side")?;
    duramen_restore::branch(&estate.store, &main(), Some(&side), &Target::Latest, &BranchOptions::default())
        .await?;
    duramen_restore::verify(&estate.store, &main(), &VerifyOptions::new(Depth::Quick)).await?;
    let hold = Hold::place(&estate.store, &main(), "to be damaged", DAY).await?;
    let (objects, writes) = (&estate.world.objects, estate.model.lock().writes);
    let missing = ["/segments/", "/snapshots/", "/manifest/", "branches/side", "branches/main"]
        .map(|part| (part, true));
    let damaged =
        ["/segments/", "branches/side", "holds/", "_floors/", "/expired/"].map(|part| (part, false));
    for (part, is_missing) in missing.into_iter().chain(damaged) {
        let path = keys(&estate.store, part).await?.pop().context(part)?.to_string().into();
        let bytes = objects.get(&path).await?.bytes().await?;
        objects.delete(&path).await?;
        if !is_missing {
            objects.put(&path, bytes.slice(1..).into()).await?;
        }
        let run = estate.expire(DELETE).await;
        ensure!(
            matches!(&run, Err(Error::NotWhole(said)) if said.contains(path.as_ref())),
            "{path}: {run:?}"
        );
        if ["/segments/", "/snapshots/", "branches/side"].contains(&part) && is_missing {
            estate.expire(Options { lost: &[path.to_string()], ..DRY }).await?;
        }
        objects.put(&path, bytes.into()).await?;
    }
    ensure!(estate.model.lock().writes == writes, "it wrote to an archive that is not whole");
    Hold::release(&estate.store, hold.id).await?;
    // Without the snapshot at its retention horizon, a shard keeps all remaining data until the horizon has passed two other snapshots.
    let rows = BranchView::open(&estate.store, &main()).await?.shard(ShardId::new(1)).await?;
    let snapshots = rows.snapshots().await?;
    let floor = estate.expire(DRY).await?.floor;
    let key = snapshots.iter().rfind(|snapshot| snapshot.row.time <= floor).context("a snapshot")?.key();
    let bytes = estate.store.get(&key, 1 << 20).await?;
    estate.store.delete(&key).await?;
    ensure!(estate.expire(DELETE).await.is_err());
    estate.expire(Options { lost: &[key.to_string()], ..DELETE }).await?;
    estate.days(2).await?;
    estate.store.create(&key, bytes).await?;
    // Without the expiry notes, deleted segments look lost.
    until(estate, is_due).await?;
    estate.expire(DELETE).await?;
    for key in keys(&estate.store, "/expired/").await? {
        estate.store.delete(&key).await?;
    }
    ensure!(estate.expire(DELETE).await.is_err());
    estate
        .expire(Options {
            lost: &[0, 1, 2].map(|shard| format!("main/shard-000{shard}/segments/")),
            ..DELETE
        })
        .await?;
    Ok(())
}

/// Returns a slow store, an observer, and a notification that fires when the observer first sees progress.
fn watched(estate: &Estate<'_>) -> (Store, Observer, Arc<Notify>) {
    let (slow, begun) =
        (FaultyStore::new(Arc::clone(&estate.world.objects) as _, 1), Arc::new(Notify::new()));
    slow.set(SLOW);
    let tell = Arc::clone(&begun);
    (estate.store.wrapped(|_| Arc::new(slow)), Observer::new(move |_| tell.notify_one()), begun)
}

async fn slow_export(estate: &mut Estate<'_>) -> Result<()> {
    while estate.last(&main()).streams.len() < 3 {
        estate.days(1).await?;
    }
    let (moment, (store, observer, begun)) = (estate.last(&main()), watched(estate));
    let mut export = Box::pin(export(store, main(), moment.time, observer));
    tokio::select! {
        () = begun.notified() => estate.model.lock().reading.push(moment.clone()),
        _ = &mut export => anyhow::bail!("it was too fast"),
    }
    until(estate, |report| report.stays.iter().any(|stays| matches!(stays.reason, Reason::Hold { .. })))
        .await?;
    estate.days(16).await?;
    ensure!(export.await? == moment.values() && Hold::list(&estate.store).await?.is_empty());
    estate.model.lock().reading.clear();
    Ok(())
}

async fn resumed(estate: &mut Estate<'_>) -> Result<()> {
    let (name, time, (store, observer, begun)) =
        (BranchName::parse("resumed")?, estate.last(&main()).time, watched(estate));
    let options = duramen_restore::HydrateOptions { observer, ..estate.hydrating(&name) };
    let (parent, target, to) = (main(), Target::Time(time), estate.config.node.data.clone());
    let mut download = Box::pin(duramen_restore::hydrate(&store, &parent, &target, &to, &options));
    tokio::select! {
        () = begun.notified() => estate.branched(&parent, time, &name),
        _ = &mut download => anyhow::bail!("it was too fast"),
    }
    estate.days(3).await?;
    let holds = Hold::list(&estate.store).await?;
    ensure!(holds.iter().any(|hold| !hold.has_lapsed(estate.now())), "the download has no hold: {holds:?}");
    drop(download);
    estate.days(15).await?;
    duramen_restore::hydrate(&estate.store, &parent, &target, &to, &options).await?;
    let node = estate.start(&name).await?;
    estate.check_node(&node, &name).await?;
    stop(node).await
}

async fn drills(estate: &mut Estate<'_>) -> Result<()> {
    for night in 0..8 {
        let name = BranchName::parse(&format!("copy-{night}"))?;
        let options = estate.hydrating(&name);
        let report = duramen_restore::hydrate(
            &estate.store,
            &main(),
            &Target::Latest,
            &estate.config.node.data,
            &options,
        )
        .await?;
        ensure!(report.note.is_some_and(|note| note.contains("keeps this copy until")));
        estate.branched(&main(), report.plan.time, &name);
        let node = estate.start(&name).await?;
        estate.check_node(&node, &name).await?;
        stop(node).await?;
        estate.days(1).await?;
        let stays = estate.expire(DRY).await?.stays;
        ensure!(!stays.iter().any(|stays| matches!(stays.reason, Reason::Branch { .. })), "{stays:?}");
    }
    let listed = duramen_restore::list(&estate.store).await?.branches;
    ensure!(listed[0].has_lapsed && listed[7].kept_until > Some(estate.now()));
    let node = estate.start(&listed[0].name).await?;
    sleep(Duration::from_secs(1)).await;
    ensure!(node.health().await.checks.iter().any(|check| check.detail.contains("has lapsed")));
    stop(node).await
}

/// Creates a branch before the retention horizon, as release 0.1.0 or `--ignore-floor` can. Within the week's wait, this cancels the expiry
/// notes.
async fn late_branch(estate: &mut Estate<'_>) -> Result<()> {
    until(estate, is_due).await?;
    let moments = estate.model.lock().lines[&main()].moments.clone();
    let (name, time) = (
        BranchName::parse("late")?,
        moments[..moments.len() / 4].choose(&mut estate.random).context("a moment")?.time,
    );
    ensure!(
        export(estate.store.clone(), main(), time, Observer::default())
            .await
            .is_err_and(|error| has_expired(&error))
    );
    let (store, options) = (estate.store.ignoring_floor(), estate.hydrating(&name));
    duramen_restore::hydrate(&store, &main(), &Target::Time(time), &estate.config.node.data, &options)
        .await?;
    estate.branched(&main(), time, &name);
    Ok(())
}

/// A node without checkpoints loads its state from the archive.
async fn old_local_log(estate: &mut Estate<'_>) -> Result<()> {
    estate.days(4).await?;
    // Local segments are deleted after an archive cycle, so the node must run long enough for one.
    estate.config.archive.segment_age = Duration::from_secs(1);
    let node = estate.start(&main()).await?;
    while node.status().await.shards[1..].iter().any(|shard| shard.local_first == 0) {
        estate.work(&node, &main(), 0.0).await?;
        sleep(Duration::from_secs(3)).await;
    }
    stop(node).await?;
    estate.config.local_retention.bytes = bytesize::ByteSize::gib(1);
    estate.config.local_retention.age = None;
    estate.days(18).await?;
    let (disk, folder) = (&estate.world.disk, estate.config.node.data.join("checkpoint"));
    disk.list(&folder)?.iter().try_for_each(|file| disk.remove(&folder.join(file)))?;
    let node = estate.start(&main()).await?;
    estate.check_node(&node, &main()).await?;
    stop(node).await
}

/// Pauses the creation of a branch after its planning, until the retention horizon has passed its restore position.
async fn passed_meanwhile(estate: &mut Estate<'_>) -> Result<()> {
    let (name, parent, target) =
        (BranchName::parse("passed")?, main(), Target::Time(estate.last(&main()).time));
    let (way, written) =
        (FaultyStore::new(Arc::clone(&estate.world.objects) as _, 1), Arc::new(Notify::new()));
    let tell = Arc::clone(&written);
    way.set(Weather { latency: Duration::from_secs(1), ..SLOW });
    way.watch(move |_, path| _ = path.as_ref().starts_with("branches/").then(|| tell.notify_one()));
    let store = estate.store.wrapped(|_| Arc::new(way));
    let (options, to, hydrates) =
        (estate.hydrating(&name), estate.config.node.data.clone(), estate.random.random());
    let mut make = Box::pin(async {
        if hydrates {
            duramen_restore::hydrate(&store, &parent, &target, &to, &options).await.map(drop)
        } else {
            duramen_restore::branch(&store, &parent, Some(&name), &target, &BranchOptions::default())
                .await
                .map(drop)
        }
    });
    tokio::select! {
        () = written.notified() => estate.days(6).await?,
        _ = &mut make => anyhow::bail!("it was too fast"),
    }
    ensure!(
        make.await
            .is_err_and(|error| error.is_not_covered() && error.to_string().contains("the earliest is"))
    );
    Ok(())
}

/// Stream retention searches for the oldest record to keep, starting from a time whose segments have expired.
async fn longer_retention(estate: &mut Estate<'_>) -> Result<()> {
    estate.days(20).await?;
    let node = estate.start(&main()).await?;
    let view = BranchView::open(&estate.store, &main()).await?;
    let history = History::new(
        estate.store.clone(),
        view.identity().archive,
        SegmentCache::new(1 << 20),
        Default::default(),
    );
    for name in estate.last(&main()).streams.keys() {
        let info = node.describe_stream(&stream_ref(name)).await?;
        let (rows, long_ago) = (view.shard(info.shard).await?, estate.now().before(DAY * 1000));
        let found = history.first_later(&rows, info.id, info.first..info.next, long_ago).await?;
        ensure!(found == Some(info.first), "{name}: {found:?}");
    }
    stop(node).await
}
