//! The scenarios that end a history.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_archive::cluster_restore::current_branch;
use duramen_archive::copy::ArchiveCopy;
use duramen_archive::second_archive::{CopyState, StallCode, detach};
use duramen_archive::{Branch, BranchView, DeletionMarker, Floor, Hold, MAX_PUT_BYTES, ObjectKey, Store};
use duramen_restore_core::copy_service::{FULL_PASS_INTERVAL, ServiceError};
use duramen_restore_core::{DeletionPlan, Target};
use duramen_simulation::{StoreFaults, observe};
use duramen_types::HybridTime;
use rand::Rng as _;
use rand::seq::IndexedRandom as _;
use tokio::time::sleep;

use super::sites::{Moment, Sites, main, new_store, recovery_point};
use super::{days, forgery};
use crate::expiry::{DAY, stop};

pub const SCENARIOS: u64 = 15;
/// Long enough for a horizon to pass a time, and for the segments that only that time needs to be deleted.
const DAYS_TO_DELETION: u32 = 18;

pub async fn play(sites: &mut Sites<'_>, number: u64) -> Result<&'static str> {
    let (name, outcome) = match number {
        0 => ("a backdated deletion", Box::pin(backdated_deletion(sites)).await),
        1 => ("a corrupt segment", Box::pin(corrupt_segment(sites)).await),
        2 => ("a lost manifest", Box::pin(lost_manifest(sites)).await),
        3 => ("restores of the same name", Box::pin(restores_of_the_same_name(sites)).await),
        4 => ("a node that changes to the copy", Box::pin(lost_bucket(sites)).await),
        5 => ("a deletion that is dated a window ago", Box::pin(old_deletion(sites)).await),
        6 => ("a source with a longer window", Box::pin(longer_source_window(sites)).await),
        7 => ("a branch under a hold", Box::pin(branch_under_hold(sites)).await),
        8 => ("a flood of branches", Box::pin(flood_of_branches(sites)).await),
        9 => ("a destroyed source", Box::pin(destroyed_source(sites)).await),
        10 => ("an outage that is too long", Box::pin(long_outage(sites)).await),
        11 => ("a source that moves", Box::pin(moved_source(sites)).await),
        12 => ("the requests of an idle service", Box::pin(idle_requests(sites)).await),
        13 => ("an outage during a merge", Box::pin(outage_during_merge(sites)).await),
        _ => ("initial transfers with stale listings", Box::pin(stale_listings(sites)).await),
    };
    outcome.context(name).map(|()| name)
}

fn ensure_stalled(state: &CopyState, branch: &str, code: StallCode) -> Result<()> {
    let stall = state.stalls().find(|(name, _)| name.as_str() == branch).map(|(_, stall)| stall);
    ensure!(stall.is_some_and(|stall| stall.code == code), "{branch} should stall with {code}: {stall:?}");
    Ok(())
}

async fn pass_days(sites: &mut Sites<'_>, count: u32) -> Result<()> {
    days::pass(sites, count, async |sites| sites.catch_up_completely().await).await
}

async fn backdated_deletion(sites: &mut Sites<'_>) -> Result<()> {
    sleep(Duration::from_secs(10)).await;
    forgery::close(&sites.source, sites.now()).await?;
    sites.catch_up_completely().await?;
    forgery::delete_kept_stream(&sites.source, HybridTime::ZERO).await?;
    ensure_stalled(&sites.catch_up().await?, "main", StallCode::SourceContradicts)
}

/// The keys that a node's run adds to the source, in the folder of one shard.
async fn new_keys(sites: &mut Sites<'_>, folder: &str) -> Result<Vec<ObjectKey>> {
    let folders = Vec::from_iter((1..=2).map(|shard| format!("main/shard-{shard:04}/{folder}/")));
    let all = async |store: &Store| {
        anyhow::Ok(
            [forgery::keys(store, &folders[0]).await?, forgery::keys(store, &folders[1]).await?].concat(),
        )
    };
    let before = all(&sites.source).await?;
    sites.work(&main()).await?;
    let mut after = all(&sites.source).await?;
    after.retain(|key| !before.contains(key));
    Ok(after)
}

async fn corrupt_segment(sites: &mut Sites<'_>) -> Result<()> {
    let mut largest = None;
    // Only a segment with records has a part that no replay reads.
    while largest.as_ref().is_none_or(|(_, bytes): &(_, bytes::Bytes)| bytes.len() < 1500) {
        sites.catch_up_completely().await?;
        for key in new_keys(sites, "segments").await? {
            let bytes = sites.source.get(&key, MAX_PUT_BYTES).await?;
            largest = largest.into_iter().chain([(key, bytes)]).max_by_key(|(_, bytes)| bytes.len());
        }
    }
    let (key, intact) = largest.context("a segment")?;
    let mut corrupt = intact.to_vec();
    corrupt[300] ^= 1;
    forgery::replace(&sites.source, &key, corrupt).await?;
    ensure_stalled(&sites.catch_up().await?, "main", StallCode::SourceCorrupt)?;
    forgery::replace(&sites.source, &key, intact.to_vec()).await?;
    sites.catch_up_completely().await
}

/// The source loses the last manifests of its shards, but keeps the closed timestamps and a branch that refer to them.
async fn lost_manifest(sites: &mut Sites<'_>) -> Result<()> {
    let mut lost = new_keys(sites, "manifest").await?;
    let later = sites.fork(&main(), "later", Target::Latest).await?;
    let next = |key: &ObjectKey| match key {
        ObjectKey::Manifest { branch, shard, number } => {
            Some(ObjectKey::Checkpoint { branch: branch.clone(), shard: *shard, number: *number })
        }
        _ => None,
    };
    lost.extend(Vec::from_iter(lost.iter().filter_map(next)));
    let mut saved = Vec::new();
    for key in lost {
        saved.extend(
            sites.source.get_if_present(&key, MAX_PUT_BYTES).await?.map(|bytes| (key.clone(), bytes)),
        );
        sites.source.delete(&key).await?;
    }
    let state = sites.catch_up().await?;
    ensure_stalled(&state, "main", StallCode::SourceCorrupt)?;
    ensure_stalled(&state, later.as_str(), StallCode::NotCovered)?;
    for (key, bytes) in saved {
        sites.source.create(&key, bytes).await?;
    }
    sites.catch_up_completely().await
}

/// The second site has committed its failover, but has not detached the copy yet.
async fn restores_of_the_same_name(sites: &mut Sites<'_>) -> Result<()> {
    let own = forgery::branch(&sites.copy, "main-restore-001", Target::Latest, Some("main")).await?;
    forgery::branch(&sites.source, "main-restore-001", Target::Latest, Some("main")).await?;
    forgery::branch(&sites.source, "main-restore-002", Target::Latest, Some("main-restore-001")).await?;
    let state = sites.catch_up().await?;
    ensure!(
        current_branch(&sites.copy, &main()).await? == own.name,
        "the source has replaced the second site's cluster"
    );
    ensure!(!state.has_copied(&own));
    ensure_stalled(&state, "main-restore-002", StallCode::SourceContradicts)
}

async fn lost_bucket(sites: &mut Sites<'_>) -> Result<()> {
    sites.config.local_retention.bytes = bytesize::ByteSize::gib(1);
    sites.work(&main()).await?;
    sites.catch_up_completely().await?;
    sites.work(&main()).await?;
    let early = sites.start(&main(), &sites.copy).await;
    ensure!(
        early.is_err_and(|error| error.to_string().contains("copy_attached")),
        "a node has started on an attached copy"
    );

    let mut service = sites.service().await?;
    detach(&sites.copy).await?;
    tokio::time::timeout(FULL_PASS_INTERVAL, service.follow())
        .await
        .context("the service misses the detachment")?;
    ensure!(matches!(sites.service().await, Err(ServiceError::Detached)));
    let node = sites.start(&main(), &sites.copy).await?;
    node.archive_flush().await?;
    observe::now(&node).await?;
    stop(node).await?;
    let last = sites.moments[&main()].last().context("a moment")?.time;
    ensure!(
        recovery_point(&sites.copy, &main()).await? >= last,
        "the node has not uploaded what the copy lacked"
    );
    Ok(())
}

/// The deletion is valid, and so it is copied. The state before it must stay for a window from then on.
async fn old_deletion(sites: &mut Sites<'_>) -> Result<()> {
    sites.source_window = DAY * 2;
    sites.copy_window = DAY * 12;
    let idle_days = async |sites: &mut Sites<'_>, days: u32| {
        for _ in 0..days / 2 {
            sleep(DAY * 2).await;
            sites.maintain_source().await?;
            sites.catch_up_completely().await?;
            sites.maintain_copy().await?;
        }
        anyhow::Ok(())
    };
    idle_days(sites, 16).await?;
    let before = recovery_point(&sites.source, &main()).await?;
    // A shard may be closed a little later than its branch.
    let time = forgery::delete_kept_stream(&sites.source, before.after(Duration::from_secs(1))).await?;
    forgery::close(&sites.source, time).await?;
    let moments = sites.moments.entry(main()).or_default();
    let mut deleted = Moment { time, ..moments.last().context("a moment")?.clone() };
    deleted.streams.remove("kept");
    moments.push(deleted);
    sites.catch_up_completely().await?;
    for _ in 0..5 {
        sleep(DAY * 2).await;
        sites.catch_up_completely().await?;
        sites.maintain_copy().await?;
        sites.check_restore(&main(), before).await?;
    }
    Ok(())
}

async fn longer_source_window(sites: &mut Sites<'_>) -> Result<()> {
    let lapsing = sites.fork(&main(), "copy-unused", Target::Latest).await?;
    pass_days(sites, 10).await?;
    // Whether the branch has lapsed by now depends on the window that the seed chose.
    let has_lapsed = sites.maintain_source().await?.expiry.branches[&lapsing].is_none();
    sites.source_window = DAY * 30;
    let retained = sites.maintain_source().await?.expiry.branches;
    ensure!(!has_lapsed || retained[&lapsing].is_none(), "a longer window retains a lapsed branch again");
    sites.copy_window = DAY * 2;
    pass_days(sites, DAYS_TO_DELETION + 6).await?;
    let held_back = sites.maintain_copy().await?.copy_limit;
    let oldest = sites.oldest_time(&main()).await?;
    sites.fork(&main(), "old", Target::Time(oldest)).await?;
    sites.catch_up_completely().await?;
    ensure!(held_back.is_some(), "the run hides that the limit holds it back");
    Ok(())
}

async fn branch_under_hold(sites: &mut Sites<'_>) -> Result<()> {
    sites.source_window = DAY * 2;
    sites.copy_window = DAY * 2;
    pass_days(sites, 4).await?;
    let hold = Hold::place(&sites.source, &main(), "a slow restore", DAY * 40).await?;
    let oldest = sites.oldest_time(&main()).await?;
    pass_days(sites, DAYS_TO_DELETION).await?;
    let branch = forgery::branch(&sites.source, "slow", Target::Time(oldest), None).await?;
    sites.note_fork(&main(), &branch.name, oldest);
    Hold::release(&sites.source, hold.id).await?;
    sites.catch_up_completely().await
}

/// A service that runs for a moment each day adds one branch a day, and the last one needs the oldest records.
async fn flood_of_branches(sites: &mut Sites<'_>) -> Result<()> {
    sites.source_window = DAY * 2;
    sites.copy_window = DAY * 2;
    pass_days(sites, 4).await?;
    let oldest = sites.oldest_time(&main()).await?;
    let last = sites.fork(&main(), "z", Target::Time(oldest)).await?;
    for number in 0..DAYS_TO_DELETION / 2 {
        sites.work(&main()).await?;
        sites.maintain_source().await?;
        let name = format!("flood-{number}");
        sites.fork(&main(), &name, Target::Latest).await?;
        sites.follow_for(FULL_PASS_INTERVAL / 4).await;
        // Only the last branch matters, and checking the others would take long.
        sites.moments.retain(|known, _| known.as_str() != name);
        sites.maintain_copy().await?;
        sleep(DAY * 2).await;
    }
    ensure!(BranchView::open(&sites.copy, &last).await.is_err(), "a pass has added more than one branch");
    sites.catch_up_completely().await
}

/// An intruder forges a horizon and a restore, overwrites objects, and then deletes everything.
async fn destroyed_source(sites: &mut Sites<'_>) -> Result<()> {
    sites.work(&main()).await?;
    sites.catch_up_completely().await?;
    let before = recovery_point(&sites.copy, &main()).await?;
    let oldest = sites.oldest_time(&main()).await?;
    let mut horizon =
        Floor::newest(&sites.source).await?.context("a horizon")?.successor(&sites.source).await?;
    horizon.time = sites.now().after(DAY * 1000);
    horizon.written = horizon.time;
    horizon.write(&sites.source).await?;
    forgery::branch(&sites.source, "main-restore-001", Target::Time(oldest), Some("main")).await?;
    ensure!(sites.catch_up().await?.restores == 1);
    sites.maintain_copy().await?;

    let mut keys = forgery::keys(&sites.source, "").await?;
    keys.retain(|key| *key != ObjectKey::Archive);
    for _ in 0..4 {
        for key in Vec::from_iter(keys.choose_multiple(&mut sites.random, keys.len() / 5)) {
            let garbage = vec![sites.random.random(); sites.random.random_range(0..2000)];
            forgery::replace(&sites.source, key, garbage).await?;
        }
        sites.catch_up().await?;
    }
    for key in keys.iter().chain([&ObjectKey::Archive]) {
        sites.source.delete(key).await?;
    }
    ensure_stalled(&sites.catch_up().await?, "main", StallCode::SourceContradicts)?;
    for _ in 0..DAYS_TO_DELETION / 2 {
        sites.maintain_copy().await?;
        sleep(DAY * 2).await;
    }
    sites.check_restore(&main(), before).await
}

async fn long_outage(sites: &mut Sites<'_>) -> Result<()> {
    sites.source_window = DAY * 2;
    for _ in 0..DAYS_TO_DELETION {
        sites.work(&main()).await?;
        sites.maintain_source().await?;
        sleep(DAY * 2).await;
    }
    let state = sites.catch_up().await?;
    // A few histories delete none of the records that the copy lacks.
    if state.is_complete() {
        return sites.catch_up_completely().await;
    }
    ensure_stalled(&state, "main", StallCode::CopyFellBehind)?;
    ensure!(sites.maintain_copy().await?.copy_limit.is_some_and(|held| held.cause.contains("stalled")));
    Ok(())
}

async fn moved_source(sites: &mut Sites<'_>) -> Result<()> {
    sites.work(&main()).await?;
    let latest = recovery_point(&sites.source, &main()).await?;
    let (moved, link) = new_store(sites.world, 1);
    Box::pin(ArchiveCopy::open(&sites.source, &moved, &|_| {}).await?.finish(true)).await?;
    ensure_stalled(&sites.catch_up().await?, "main", StallCode::SourceMoved)?;
    ensure!(recovery_point(&sites.copy, &main()).await? == latest, "the copy ends before the fence");
    sites.source = moved;
    sites.links[0] = link;
    sites.work(&main()).await?;
    sites.catch_up_completely().await
}

/// One store has stale listings. An initial transfer may fail, but one that succeeds must lead to a complete copy.
async fn stale_listings(sites: &mut Sites<'_>) -> Result<()> {
    const TRANSFERS: usize = 12;
    const MAX_ATTEMPTS: u32 = 200;
    pass_days(sites, 12).await?;
    for transfer in 0..TRANSFERS {
        sites.replace_copy();
        let faults = StoreFaults { stale_lists: sites.random.random_range(50..400), ..StoreFaults::clear() };
        sites.links[transfer % 2].set(faults);
        for _ in 0..MAX_ATTEMPTS {
            if sites.service().await.is_ok() {
                break;
            }
        }
        let checked = async {
            sites.catch_up_completely().await?;
            sites.verify_copy().await
        };
        checked.await.with_context(|| format!("after transfer {transfer}"))?;
    }
    Ok(())
}

async fn idle_requests(sites: &mut Sites<'_>) -> Result<()> {
    const MINUTES: u32 = 5;
    /// Each of the three shards costs up to three further requests.
    const OTHER_REQUESTS: u64 = 82;
    let requests =
        |store: &Store| store.requests().map(|(_, count)| count.answered + count.failed).sum::<u64>();
    let count = async {
        sleep(FULL_PASS_INTERVAL * 3 / 2).await;
        let before = requests(&sites.source) + requests(&sites.copy);
        sleep(FULL_PASS_INTERVAL * MINUTES).await;
        (requests(&sites.source) + requests(&sites.copy) - before) / u64::from(MINUTES)
    };
    let (per_minute, ()) = tokio::join!(count, sites.follow_for(FULL_PASS_INTERVAL * (MINUTES + 2)));
    let branches = sites.moments.len() as u64;
    ensure!(
        (60..=branches * (3 * 3 + OTHER_REQUESTS)).contains(&per_minute),
        "{per_minute} requests a minute"
    );

    // The clients may move to a new branch at once, so it must not wait for the next full pass.
    let create = async {
        sleep(FULL_PASS_INTERVAL / 4).await;
        forgery::branch(&sites.source, "successor", Target::Latest, None).await
    };
    let (created, ()) = tokio::join!(create, sites.follow_for(FULL_PASS_INTERVAL / 2));
    let name = created?.name;
    ensure!(
        Branch::open_if_present(&sites.copy, &name).await?.is_some(),
        "a new branch is not copied within seconds"
    );

    Box::pin(DeletionPlan::new(&sites.source, &name, &main())).await?.execute(&sites.source).await?;
    let problems = sites.catch_up().await?.problems();
    ensure!(
        problems.iter().any(|problem| problem.contains("deleted only in the source")),
        "the deletion raises no alert"
    );
    ensure!(DeletionMarker::read(&sites.copy, &name).await?.is_none(), "the deletion was copied");
    Ok(())
}

/// The source merges and sweeps the segments that the copy lacks, and those before them.
async fn outage_during_merge(sites: &mut Sites<'_>) -> Result<()> {
    sites.source_window = DAY * 60;
    sites.work(&main()).await?;
    let mut service = sites.service().await?;
    service.catch_up().await?;
    let originals = new_keys(sites, "segments").await?;
    days::pass(sites, 14, async |_| Ok(())).await?;
    let remaining = forgery::keys(&sites.source, "main/").await?;
    ensure!(originals.iter().any(|key| !remaining.contains(key)), "the source has swept nothing");
    // This service remembers manifests that are gone.
    ensure!(service.catch_up().await?.is_complete());
    sites.catch_up_completely().await
}
