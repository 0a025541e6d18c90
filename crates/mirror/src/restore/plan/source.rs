//! Checks that a copy is fit to be restored, and chooses its records.

use std::collections::BTreeMap;

use duramen_client::{Client, ReadFrom, ReadOptions, when};
use duramen_types::{Offset, counted};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::Draft;
use crate::coverage::{Coverage, mirror_warnings};
use crate::restore::job::CONCURRENT_PARTITIONS;
use crate::restore::progress::{Checkpoint, Mode, PartitionProgress, SourcePosition};
use crate::restore::source::SourceTopic;
use crate::restore::survey::{Survey, batch_bytes};
use crate::{Error, Result, settings};

const TRANSACTIONS_PER_PAGE: u32 = 1000;

pub(super) async fn check(draft: &mut Draft<'_>) -> Result {
    let source = draft.plan().source.clone();
    if let Some(client) = draft.context.catalog.backup.node() {
        // The rest of the plan may need only the description of the records.
        let options =
            ReadOptions { from: ReadFrom::Tail, as_of: Some(draft.plan().as_of), ..ReadOptions::default() };
        client.reader(&source, options).start().await?;
        if draft.mirror.is_none() {
            warn_of_open_transactions(draft, client).await?;
            check_ordinary_source(draft)?;
        }
    }
    if source.as_str() == "_schemas" {
        draft.warn("a schema registry reuses the ids of the schemas that are not restored, and Redpanda's ignores records whose offsets have changed");
    }
    if source.as_str().ends_with("-changelog") && draft.context.request.mode != Mode::Append {
        draft.warn("delete the local state (state.dir) of every Kafka Streams instance before it starts, because its checkpoints refer to the old changelogs");
    }
    check_mirror(draft)
}

/// Checks that a mirrored topic is complete.
fn check_mirror(draft: &mut Draft<'_>) -> Result {
    let Some((owner, status)) = draft.mirror.clone() else { return Ok(()) };
    let catalog = &draft.context.catalog;
    let plan = &mut draft.restore.plan;
    let coverage = Coverage { status, name: &plan.source, copy: &draft.copy };
    // An append knows by its progress which records were restored before.
    let is_repeated_append = draft.context.request.mode == Mode::Append && draft.earlier.is_some();
    let defect = if is_repeated_append { coverage.sync_point().err() } else { coverage.defect() };
    plan.sync_point = coverage.sync_point().ok();
    plan.warnings.extend(coverage.warnings().into_iter().chain(mirror_warnings(status)));
    // Some shards may have lost more than the one that stores the sync point.
    if plan.as_of <= catalog.history_start {
        plan.warnings.push(format!(
            "Duramen was restored or repaired at {}; if that lost records from before --as-of, the copy lacks them despite its sync point",
            when::format(catalog.history_start)
        ));
    }

    // Another cluster's copy may have kept the file's mirror from copying the topic of the same name.
    let cluster_id = &status.stored.registration.cluster_id;
    if let Some(name) = draft.context.config.named_mirror().filter(|name| **name != owner)
        && catalog.latest.get(name).is_some_and(|own| own.check_cluster(cluster_id).is_err())
    {
        let what = format!(
            "{} is mirror {owner}'s copy from the Kafka cluster {cluster_id}, and not a copy that mirror {name} has made",
            plan.source
        );
        draft.require_force(what, "choose another time with --as-of, or add --force")?;
    }
    defect.map_or(Ok(()), |what| {
        draft.require_force(what, "choose an earlier time with --as-of, or add --force")
    })
}

/// The restored state lacks the records of a transaction that may still commit. A mirrored topic has no transactions.
async fn warn_of_open_transactions(draft: &mut Draft<'_>, client: &Client) -> Result {
    let plan = &mut draft.restore.plan;
    let progress = &mut draft.restore.progress.get_mut().topic;
    let mut token = None;
    while !progress.omits_transaction {
        let page = client.list_transactions(TRANSACTIONS_PER_PAGE, token.as_deref()).await?;
        let earlier = page.items.iter().filter(|transaction| transaction.started <= plan.as_of);
        let mut partitions = earlier.flat_map(|transaction| &transaction.partitions);
        progress.omits_transaction = partitions.any(|partition| partition.topic == plan.source.as_str());
        let Some(next) = page.next else { break };
        token = Some(next);
    }
    if progress.omits_transaction {
        plan.warnings.push(format!(
            "a transaction in {} was still open at the restored time, so its records may be missing; see `duramenctl transaction list`",
            plan.source
        ));
    }
    Ok(())
}

/// Requires `--force` for an ordinary stream as the source, if the file's mirror exists and has not promoted it. The stream may have
/// kept the mirror from copying Kafka's topic of the same name.
fn check_ordinary_source(draft: &mut Draft<'_>) -> Result {
    let context = draft.context;
    let source = &draft.restore.plan.source;
    let Some(name) = context.config.named_mirror() else { return Ok(()) };
    if context.catalog.latest.get(name).is_none_or(|status| status.stored.promoted.contains(source)) {
        return Ok(());
    }
    let what = format!("{source} is an ordinary stream, and not a copy that mirror {name} has made");
    draft.require_force(what, "choose another time with --as-of, or add --force")
}

/// Chooses the records of each partition, unless an earlier attempt has done so. The cursors must be final.
pub(super) async fn choose_records(draft: &mut Draft<'_>) -> Result {
    let has_cut_off = draft.context.request.options.before_timestamp.is_some();
    let epoch = draft.first_epoch();
    let is_resumed = draft.restore.plan.is_resumed;
    let is_compacted = draft.copy.topic.config.is_or_was_compacted();
    let progress = draft.restore.progress.get_mut();
    let keeps_unread_records = is_compacted && progress.topic.groups_as_of.is_some() && !is_resumed;
    for (index, copy) in &draft.copy.partitions {
        let checkpoint = Checkpoint { epoch, ..Checkpoint::default() };
        let partition = progress
            .partitions
            .entry(*index)
            .or_insert(PartitionProgress { checkpoint, ..PartitionProgress::default() });
        // A progress of release 0.4.0 has no source.
        if partition.stream == copy.id && is_resumed {
            continue;
        }
        partition.stream = copy.id;
        partition.first = SourcePosition { offset: copy.offsets.start, skip: 0 };
        partition.checkpoint.source.offset = copy.offsets.start;
        partition.end = copy.offsets.end;
        if has_cut_off {
            // Records behind the cut-off may have overwritten the values that it must keep.
            partition.uncompacted_from = Some(copy.offsets.start);
        } else if keeps_unread_records {
            // Kafka compacts later than the copy does, so these groups would have got every update and tombstone.
            let mirrored = copy.cursors.values().filter(|cursor| cursor.is_mirrored);
            partition.uncompacted_from = mirrored.map(|cursor| cursor.committed.offset).min();
        }
    }
    count_offsets(draft);
    if is_resumed {
        return Ok(());
    }
    check_has_records(draft).await?;
    if draft.context.request.mode == Mode::KeepOffsets {
        choose_padding(draft).await?;
    }
    Ok(())
}

pub(super) fn count_offsets(draft: &mut Draft<'_>) {
    let partitions = draft.progress().partitions.values();
    let offsets = partitions
        .map(|partition| partition.end.since(partition.first.offset.plus(partition.first.skip)))
        .sum();
    draft.plan().offsets = offsets;
}

/// Reads all records to restore. Each partition's result has the offset at which they end.
pub(super) async fn survey(draft: &Draft<'_>) -> Result<BTreeMap<u32, (Survey, Offset)>> {
    let partitions = draft.restore.progress.borrow().partitions.clone();
    let batch_bytes = batch_bytes(&draft.restore.plan.settings);
    let read = async |(index, partition): (u32, PartitionProgress)| {
        let mut source = draft.source().open(index, &partition, partition.first);
        Ok::<_, Error>((index, (Survey::of(&mut source, batch_bytes).await?, source.end())))
    };
    stream::iter(partitions).map(read).buffer_unordered(CONCURRENT_PARTITIONS).try_collect().await
}

/// Gives each partition the base from which its records reach its original end.
async fn choose_padding(draft: &mut Draft<'_>) -> Result {
    for (index, (survey, end)) in survey(draft).await? {
        let base = Offset::new(end.get() - survey.records);
        let partition = draft.progress().partitions.get_mut(&index).expect("it was surveyed");
        partition.base = base;
        partition.checkpoint.target = base;
        let exact_from = if survey.last_run.end == end { survey.last_run.start } else { end };
        draft.restore.exact_from.insert(index, exact_from);
    }
    draft.warn("a reader whose checkpoint is below a partition's new start is out of range, and must reset to the earliest offset");
    draft.warn(
        "a checkpoint from after the restored time is invalid, because its reader would skip new records",
    );
    Ok(())
}

/// Checks that the restore has records, because one without any is usually a mistake.
async fn check_has_records(draft: &mut Draft<'_>) -> Result {
    let options = &draft.context.request.options;
    let source = draft.plan().source.clone();
    if draft.plan().offsets == 0 {
        // The operator may have accepted the empty topic that a failed restore has left.
        if options.as_of.is_none() && draft.topic_id == Some(settings::source_id(&draft.copy.topic.config)) {
            let what = format!("the copy of {source} is empty, and is that of Kafka's present topic");
            return draft.require_force(
                what,
                "find its records with `duramenctl stream history` and --as-of, or add --force",
            );
        }
        if draft.context.request.single_topic().is_some() {
            draft.warn("the topic is empty at that time; an earlier --as-of may find its records");
        }
        return Ok(());
    }
    let Some(before) = options.before_timestamp else { return Ok(()) };
    if draft.copy.topic.config.is_or_was_compacted() {
        draft.warn("a key that was overwritten after --before-timestamp is missing if Kafka had compacted it before it was copied, or if the archive has expired it");
    }
    let (kept, omitted) = count_older(draft, before).await?;
    if omitted > 0 {
        let records = counted(omitted, "record");
        draft.warn(format!("--before-timestamp also omits {records} of {source} with an earlier timestamp, behind a later one"));
    }
    if kept > 0 {
        return Ok(());
    }
    let what = format!(
        "no partition of {source} starts before {}, so no record is restored",
        when::format_millis(before)
    );
    draft.require_force(what, "correct --before-timestamp, where a number is in milliseconds, or add --force")
}

/// Counts the records that are older than `before`: those before the first later one of their partition, and those behind it.
async fn count_older(draft: &Draft<'_>, before: i64) -> Result<(u64, u64)> {
    let topic = SourceTopic { before_timestamp: None, ..draft.source() };
    let partitions = draft.restore.progress.borrow().partitions.clone();
    let mut kept = 0;
    let mut omitted = 0;
    for (index, partition) in partitions {
        let mut source = topic.open(index, &partition, partition.first);
        let mut count = &mut kept;
        while let Some(next) = source.next().await? {
            if next.record.timestamp < before {
                *count += 1;
            } else {
                count = &mut omitted;
            }
        }
    }
    Ok((kept, omitted))
}
