//! The operator's commands. Each is repeated until its outcome is known.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_api::{Code, RestoreRequest, StreamRef, StreamRestore};
use duramen_node::Node;
use duramen_node::kafka::{ErrorCode, NewTopic, TopicChange};
use duramen_simulation::stream_ref;
use duramen_types::{HybridTime, Offset, Partitioner, RestoreMode, RestoreState, StreamEventKind, StreamId};
use rand::Rng as _;

use super::clients::Pace;
use super::contents::{BOOKMARK, Contents, TOPIC, partition_of};
use super::group_member::Member;
use super::kafka;
use super::ledger::Moment;
use super::site::Site;

/// A restore with a rate, in bytes a second, copies its records.
pub const COPY_RATE: u64 = 10_000;

/// The topics' retention by age. No cluster runs for this long, so it must never trim a record.
pub const RETENTION: Duration = Duration::from_secs(300);

/// A log time that includes the records acknowledged before `requested`, and none that was sent after `created`.
#[derive(Debug, Clone, Copy)]
pub struct RestorePoint {
    pub time: HybridTime,
    pub requested: Moment,
    pub created: Moment,
}

pub fn restore_point(site: &mut Site) -> Result<RestorePoint> {
    let requested = site.now();
    let time = site.retry("creating a restore point", |node| async move {
        let name = format!("point-{}", node.wall_time().as_micros());
        Ok(node.create_restore_point(name.parse()?).await?.time)
    })?;
    Ok(RestorePoint { time, requested, created: site.now() })
}

pub fn flush(site: &mut Site) -> Result<()> {
    site.retry("flushing", |node| async move { Ok(node.archive_flush().await.map(drop)?) })
}

pub fn read(site: &mut Site, topic: &'static str, as_of: Option<HybridTime>) -> Result<Contents> {
    site.retry("reading the topic", |node| async move { Contents::read(&node, topic, as_of).await })
}

/// Waits until all partitions exist, and returns their number.
fn await_partitions(site: &mut Site, topic: &'static str) -> Result<u32> {
    site.retry("finding the partitions", |node| async move {
        let count = kafka::partition_count(&node, topic).await?;
        for index in 0..count {
            node.describe_stream(&partition_of(topic, index)).await?;
        }
        Ok(count)
    })
}

/// Tells the clients the topic's partition count.
pub fn announce_partitions(site: &mut Site) -> Result<()> {
    let count = await_partitions(site, TOPIC)?;
    site.ledger.lock().partitions = count;
    Ok(())
}

/// Creates the topic unless it exists.
pub fn create(site: &mut Site, topic: &'static str, partitions: u32) -> Result<()> {
    site.cluster.log(format_args!("  create {topic} with {partitions} partitions"));
    site.retry("creating the topic", |node| async move {
        let mut new = NewTopic { partitions: Some(partitions), ..NewTopic::default() };
        new.config.retention.age_seconds = Some(RETENTION.as_secs());
        match kafka::connect(&node).await?.client("").create_topic(topic, &new).await {
            Err(error) if error.code != ErrorCode::TopicAlreadyExists => Err(error.into()),
            _ => Ok(()),
        }
    })?;
    await_partitions(site, topic).map(drop)
}

/// Creates the deleted topic again, usually with one partition as clients do, and lets the clients use it.
pub fn recreate(site: &mut Site) -> Result<()> {
    let partitions = if site.random.random_ratio(2, 3) { 1 } else { site.partitions() };
    create(site, TOPIC, partitions)?;
    announce_partitions(site)?;
    site.at_pace(Pace::Burst, |site| site.work(0..60))?;
    site.work(100..500)
}

pub fn add_partition(site: &mut Site) -> Result<()> {
    let partitions = Some(site.partitions() + 1);
    site.cluster.log("  add a partition");
    site.retry("adding a partition", |node| async move {
        let change = TopicChange { partitions, ..TopicChange::default() };
        match kafka::connect(&node).await?.client("").alter_topic(TOPIC, &change).await {
            Err(error) if error.code != ErrorCode::InvalidPartitions => Err(error.into()),
            _ => Ok(()),
        }
    })?;
    announce_partitions(site)
}

/// Deletes the topic under load, so that some partitions acknowledge records after partition 0 is gone.
pub fn delete(site: &mut Site, topic: &'static str) -> Result<()> {
    site.cluster.log(format_args!("  delete {topic}"));
    site.at_pace(Pace::Burst, |site| {
        site.retry("deleting the topic", |node| async move {
            found(node.delete_stream(&stream_ref(topic)).await).map(drop)
        })
    })
}

/// The time that the topic's history offers for undoing its last deletion.
pub fn just_before_deletion(site: &mut Site) -> Result<HybridTime> {
    site.retry("finding the deletion", |node| async move {
        let history = node.stream_history(&stream_ref(TOPIC), None, usize::MAX).await?;
        let deletion = history.events.iter().find(|event| event.kind == StreamEventKind::Deleted);
        Ok(deletion.context("the history has no deletion")?.just_before)
    })
}

/// Trims at least one record of each partition that has any.
pub fn trim(site: &mut Site) -> Result<()> {
    let contents = read(site, TOPIC, None)?;
    for (index, partition) in (0..).zip(&contents.0) {
        let Some(first) = partition.records.keys().next() else { continue };
        let to = site.random.random_range(first + 1..=partition.tail);
        site.cluster.log(format_args!("  trim partition {index} to {to}"));
        site.ledger.lock().note_trim(index, &partition.records, to);
        site.retry("trimming", |node| async move {
            Ok(node.trim_stream(&partition_of(TOPIC, index), Offset::new(to)).await?)
        })?;
    }
    Ok(())
}

/// Moves the bookmark of each partition to its tail.
pub fn move_bookmarks(site: &mut Site) -> Result<()> {
    let count = site.partitions();
    site.retry("moving the bookmarks", |node| async move {
        for stream in (0..count).map(|index| partition_of(TOPIC, index)) {
            let tail = node.describe_stream(&stream).await?.next;
            node.commit_cursor(&stream, &BOOKMARK.parse()?, tail).await?;
        }
        Ok(())
    })
}

pub fn request(mode: RestoreMode, as_of: Option<HybridTime>) -> RestoreRequest {
    let mut request = RestoreRequest::new(stream_ref(TOPIC));
    request.mode = Some(mode);
    request.as_of = as_of;
    request
}

/// Starts a restore exactly once, and returns the id of the restore before it.
pub fn start_restore(site: &mut Site, request: RestoreRequest) -> Result<Option<StreamId>> {
    let previous = site.retry("finding the last restore", |node| last_restore(node, request.target()))?;
    start_restore_after(site, request, previous).map(|()| previous)
}

/// Starts a restore unless one has followed `previous`. If the group must stop for that, its member joins again during the copy.
pub fn start_restore_after(
    site: &mut Site,
    mut request: RestoreRequest,
    previous: Option<StreamId>,
) -> Result<()> {
    request.rate = request.rate.or(site.random.random_ratio(1, 3).then_some(COPY_RATE));
    site.cluster.log(format_args!("  restore: {} as of {:?}", request.effective_mode(), request.as_of));
    if request.mode == Some(RestoreMode::Replace) {
        site.change_member(Member::stop)?;
    }
    site.retry("starting the restore", |node| {
        let mut request = request.clone();
        async move {
            if last_restore(node.clone(), request.target()).await? != previous {
                return Ok(());
            }
            match node.restore_stream(&request).await {
                // The restored keys don't show the partitioner.
                Err(error) if request.keep_new && error.code == Code::InvalidArgument => {
                    request.partitioner = Some(Partitioner::Librdkafka);
                    node.restore_stream(&request).await?
                }
                plan => plan?,
            };
            Ok(())
        }
    })?;
    site.change_member(Member::start)
}

/// Runs a restore to its end, and returns its status.
pub fn restore(site: &mut Site, request: RestoreRequest) -> Result<StreamRestore> {
    let target = request.target();
    start_restore(site, request)?;
    await_restore(site, &target)
}

pub fn await_restore(site: &mut Site, target: &StreamRef) -> Result<StreamRestore> {
    let status = site.retry("finishing the restore", |node| {
        let target = target.clone();
        async move {
            let status = node.stream_restore(&target, None).await?;
            let needs_partitioner =
                status.error.as_ref().is_some_and(|error| error.contains("--partitioner"));
            ensure!(status.state == RestoreState::Finished || needs_partitioner, "{status:?}");
            Ok(status)
        }
    })?;
    if status.state != RestoreState::Finished {
        return repeat_with_partitioner(site, status.id);
    }
    site.cluster.log("  the restore has finished");
    announce_partitions(site)?;
    Ok(status)
}

/// Follows the advice of an undelete that has found keyed records only after its plan.
fn repeat_with_partitioner(site: &mut Site, stalled: Option<StreamId>) -> Result<StreamRestore> {
    site.retry("cancelling the restore", |node| async move {
        let topic = stream_ref(TOPIC);
        if node.stream_restore(&topic, stalled).await?.state != RestoreState::Cancelled {
            node.cancel_stream_restore(&topic, stalled).await?;
        }
        Ok(())
    })?;
    let mut request = request(RestoreMode::Undelete, None);
    request.keep_new = true;
    request.partitioner = Some(Partitioner::Librdkafka);
    restore(site, request)
}

async fn last_restore(node: Node, target: StreamRef) -> Result<Option<StreamId>> {
    Ok(found(node.stream_restore(&target, None).await)?.and_then(|restore| restore.id))
}

/// Turns `unknown_stream` into `None`.
pub fn found<T>(result: duramen_api::Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.code == Code::UnknownStream => Ok(None),
        result => Ok(Some(result?)),
    }
}
