//! The loss of all disks while the archive lags unevenly, and the restore of the cluster.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_api::RestoreRequest;
use duramen_archive::BranchView;
use duramen_restore_core::{Plan, Target};
use duramen_simulation::cluster::{End, RestoreMethod};
use duramen_simulation::stream_ref;
use duramen_types::{HybridTime, RestoreMode, shard_of};
use rand::Rng as _;

use super::clients::Pace;
use super::contents::{TOPIC, partition_of};
use super::operator::{self, RETENTION, RestorePoint, request};
use super::site::{NODES, Site};

/// The shortest time from the loss to the new cluster's start. Leader epochs have a resolution of one second.
const DOWNTIME: Duration = Duration::from_secs(5);
/// A node enforces retention within this time after its start.
const RETENTION_DELAY: Duration = Duration::from_secs(11);
/// About how long the restore of the topic takes.
const RESTORE_MILLIS: u32 = 1000;
/// A healthy shard archives an entry within this time.
const ARCHIVE_LAG_MILLIS: u32 = 1500;

pub fn at_rest(site: &mut Site) -> Result<()> {
    let archived = archive(site)?;
    stall_archiving(site);
    lose_disks(site, archived)?;
    operator::announce_partitions(site)
}

pub fn during_creation(site: &mut Site) -> Result<()> {
    let archived = archive(site)?;
    stall_archiving(site);
    operator::create(site, TOPIC, site.partitions())?;
    lose_disks(site, archived)?;
    operator::create(site, TOPIC, site.partitions())
}

/// The disks are lost during or soon after a change that involves several shards.
pub fn during_change(site: &mut Site) -> Result<()> {
    let archived = archive(site)?;
    match site.random.random_range(0..4) {
        0 => {
            stall_archiving(site);
            operator::add_partition(site)?;
        }
        1 => {
            site.work(100..400)?;
            operator::start_restore(site, request(RestoreMode::Replace, Some(archived.time)))?;
            site.ledger.lock().keep_only(|promise| promise.precedes(archived.requested));
            site.work(0..RESTORE_MILLIS)?;
            stall_archiving(site);
        }
        2 => {
            operator::delete(site, TOPIC)?;
            return during_restore(site, request(RestoreMode::Undelete, None));
        }
        _ => {
            stall_archiving(site);
            operator::delete(site, TOPIC)?;
            site.work(ARCHIVE_LAG_MILLIS / 2..ARCHIVE_LAG_MILLIS)?;
        }
    }
    lose_disks(site, archived)?;
    bring_back(site)
}

/// Waits for any restore that the new cluster has resumed, and undeletes the topic if it is missing.
fn bring_back(site: &mut Site) -> Result<()> {
    let exists = site.retry("finishing the interrupted restore", |node| async move {
        let topic = stream_ref(TOPIC);
        let running = node.stream_restores(&topic.tenant).await?;
        ensure!(running.is_empty(), "{running:?}");
        Ok(operator::found(node.describe_stream(&topic).await)?.is_some())
    })?;
    if !exists {
        operator::restore(site, request(RestoreMode::Undelete, None))?;
    }
    operator::announce_partitions(site)
}

/// The disks are lost in any phase of a restore, or soon after it. The operator repeats the restore if the new cluster lacks it.
pub fn during_restore(site: &mut Site, request: RestoreRequest) -> Result<()> {
    let archived = archive(site)?;
    let previous = operator::start_restore(site, request.clone())?;
    site.work(0..RESTORE_MILLIS)?;
    stall_archiving(site);
    lose_disks(site, archived)?;
    operator::start_restore_after(site, request, previous)?;
    operator::await_restore(site, &stream_ref(TOPIC)).map(drop)
}

/// The archive has the start of a rollback in partition 0, but not in partition 1.
pub fn torn_rollback(site: &mut Site) -> Result<()> {
    let archived = archive(site)?;
    let mut rollback = request(RestoreMode::Replace, Some(archived.time));
    // Only a rollback that copies can start while the archive lags.
    if site.random.random() {
        rollback.rate = Some(operator::COPY_RATE);
        stall_partition(site, 1);
    }
    operator::start_restore(site, rollback)?;
    stall_partition(site, 1);
    site.ledger.lock().keep_only(|promise| promise.precedes(archived.requested));
    site.work(ARCHIVE_LAG_MILLIS..ARCHIVE_LAG_MILLIS + 100)?;
    rebuild(site, archived, Target::LatestPerShard)?;
    bring_back(site)
}

/// The archive lacks the newest partition of a topic that was restored earlier.
pub fn torn_growth(site: &mut Site) -> Result<()> {
    operator::delete(site, TOPIC)?;
    operator::restore(site, request(RestoreMode::Undelete, None))?;
    if site.partitions().is_multiple_of(site.shards.into()) {
        // This one shares its shard with partition 0.
        operator::add_partition(site)?;
    }
    site.work(200..400)?;
    let archived = archive(site)?;
    stall_partition(site, site.partitions());
    operator::add_partition(site)?;
    site.work(ARCHIVE_LAG_MILLIS..ARCHIVE_LAG_MILLIS + 100)?;
    rebuild(site, archived, Target::LatestPerShard)?;
    operator::announce_partitions(site)
}

fn archive(site: &mut Site) -> Result<RestorePoint> {
    let point = operator::restore_point(site)?;
    operator::flush(site)?;
    Ok(point)
}

/// Usually makes the uploads of one data shard fail from now on.
fn stall_archiving(site: &mut Site) {
    if site.random.random_ratio(3, 4) {
        let index = site.random.random_range(0..site.shards);
        stall_partition(site, index.into());
    }
}

fn stall_partition(site: &Site, index: u32) {
    let stream = partition_of(TOPIC, index);
    let shard = shard_of(&stream.tenant, &stream.name, site.shards);
    site.cluster.log(format_args!("  the archive lags in the shard of partition {index}"));
    site.cluster.machines.iter().for_each(|machine| machine.store.reject_writes_of(Some(shard)));
}

/// Destroys the cluster after a while, and restores it to `archived` or later.
fn lose_disks(site: &mut Site, archived: RestorePoint) -> Result<()> {
    site.work(0..1200)?;
    site.at_pace(Pace::Burst, |site| site.work(0..150))?;
    let target = match site.random.random_range(0..4) {
        0 => Target::Time(archived.time),
        1 => Target::Latest,
        _ => Target::LatestPerShard,
    };
    rebuild(site, archived, target)
}

fn rebuild(site: &mut Site, archived: RestorePoint, target: Target) -> Result<()> {
    for at in 0..NODES {
        site.cluster.end(at, End::Wiped);
        site.cluster.machines[at].store.reject_writes_of(None);
    }
    let outlasts_retention = site.random.random_ratio(1, 16);
    site.cluster.wait(if outlasts_retention { RETENTION } else { DOWNTIME })?;
    let method = match site.random.random() {
        true => RestoreMethod::Branch,
        false => RestoreMethod::Hydrate(site.random.random_range(0..NODES)),
    };
    site.cluster.log(format_args!("  all disks are lost; restore {target:?} by {method:?}"));
    let plan = site.cluster.restore(&target, method).context("restoring the cluster")?;
    let keeps_archived = matches!(target, Target::LatestPerShard);
    site.ledger
        .lock()
        .keep_only(|promise| promise.precedes(archived.requested) || (keeps_archived && promise.is_archived));
    if let Some(time) = prescribed_rollback(site, &plan)? {
        site.at_pace(Pace::Disconnected, |site| {
            site.start_nodes()?;
            operator::restore(site, request(RestoreMode::Replace, Some(time)))
        })?;
    }
    if outlasts_retention || site.random.random_ratio(1, 3) {
        // The consumers then first meet the new history while its shards have no leader.
        site.at_pace(Pace::ProducersOnly, Site::start_nodes)?;
        site.cluster.log("  all nodes restart");
        (0..NODES).for_each(|at| site.cluster.end(at, End::Killed));
    }
    site.start_nodes()?;
    if outlasts_retention {
        site.cluster.wait(RETENTION_DELAY)?;
    }
    Ok(())
}

/// The time in the command that the restore's warnings tell the operator to run before clients connect, if there is one.
fn prescribed_rollback(site: &Site, plan: &Plan) -> Result<Option<HybridTime>> {
    let store = site.cluster.operator_store();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
    let view = runtime.block_on(BranchView::open(&store, &plan.branch))?;
    let warnings = runtime.block_on(duramen_restore_core::topic_disagreements(&view, plan))?;
    warnings.iter().for_each(|warning| site.cluster.log(format_args!("  {}", warning.message)));
    let mut about_topic = warnings.iter().filter(|warning| warning.topic.as_str() == TOPIC);
    let time =
        about_topic.find_map(|warning| warning.message.split_once("--replace --as-of ")?.1.split('`').next());
    Ok(time.map(|time| duramen_text::when::parse(time, site.cluster.true_time())).transpose()?)
}
