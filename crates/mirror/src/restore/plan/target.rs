//! Checks the topic on Kafka, and chooses where the restored records begin there.

use duramen_client::when;
use duramen_types::kafka::TopicConfig;
use duramen_types::{Offset, counted};

use super::Draft;
use crate::kafka::is_same_id;
use crate::restore::progress::Mode;
use crate::restore::target::Bounds;
use crate::restore::truncation;
use crate::{Error, Result, settings};

const DEFAULT_REPLICATION_FACTOR: u64 = 3;

/// Finds the mirror that has a copy under the target's name, and whether that copy follows the very topic on Kafka.
pub(super) async fn find_follower(draft: &mut Draft<'_>) -> Result {
    let catalog = &draft.context.catalog;
    let plan = &mut draft.restore.plan;
    for (name, status) in
        catalog.latest.iter().filter(|(_, status)| status.check_cluster(&plan.cluster_id).is_ok())
    {
        let topics = catalog.topics(name, catalog.latest_time).await?;
        let Some(copy) = topics.get(&plan.topic) else { continue };
        plan.mirror_of_target = Some(name.clone());
        let is_same_topic =
            draft.topic_id.is_some_and(|id| is_same_id(id, settings::source_id(&copy.topic.config)));
        if is_same_topic && status.stored.freeze_of(&plan.topic).is_none() {
            draft.restore.follower = Some((name.clone(), copy.clone()));
        }
    }
    Ok(())
}

pub(super) async fn plan(draft: &mut Draft<'_>) -> Result {
    if draft.context.request.mode == Mode::KeepOffsets && !draft.plan().is_resumed {
        draft.restore.target.check_may_delete().await?;
    }
    if draft.topic_id.is_none() {
        return choose_replication_factor(draft).await;
    }
    let bounds = draft.restore.target.bounds().await?;
    check_shape(draft, &bounds).await?;
    if draft.plan().is_resumed {
        return Ok(());
    }
    let topic = draft.plan().topic.clone();
    if draft.context.request.mode == Mode::KeepOffsets {
        if bounds.values().all(|offsets| offsets.end == Offset::ZERO) {
            return Ok(());
        }
        return Err(Error::rejected(
            format!("topic {topic} has been written on Kafka, so its offsets can't be kept"),
            "restore it under another name or without --keep-offsets, or leave it out with --exclude",
        ));
    }
    draft.plan().truncated_offsets = count(&bounds);
    if count(&bounds) > 0 {
        if !draft.context.request.options.truncate {
            return Err(Error::rejected(
                format!("topic {topic} has records on Kafka"),
                "add the lost records with --append, restore under another name with --as, delete those records with --truncate, or leave the topic out with --exclude",
            ));
        }
        draft.restore.target.check_may_delete().await?;
        check_is_copied(draft).await?;
    }
    set_bases(draft, &bounds)
}

/// Lets the restored records begin at the present ends.
pub(super) fn set_bases(draft: &mut Draft<'_>, bounds: &Bounds) -> Result {
    for (index, partition) in &mut draft.progress().partitions {
        partition.base = bounds[index].end;
        partition.checkpoint.target = partition.base;
    }
    let Some((mirror, copy)) = &draft.restore.follower else { return Ok(()) };
    let is_duplicated = draft.restore.progress.borrow().duplicates_in(copy, None).is_some();
    if !is_duplicated || draft.context.catalog.backup.node().is_some() {
        return Ok(());
    }
    let what = format!(
        "mirror {mirror} copies Kafka's topic {}, and only a node can tell it at once that its copy will have records twice",
        draft.restore.plan.topic
    );
    draft.require_force(what, "use `duramenctl mirror restore`, or add --force if the node is lost")
}

fn count(bounds: &Bounds) -> u64 {
    bounds.values().map(|offsets| offsets.end.since(offsets.start)).sum()
}

async fn choose_replication_factor(draft: &mut Draft<'_>) -> Result {
    let chosen = draft.context.request.options.replication_factor;
    let brokers = draft.restore.target.retry(async |metadata| Ok(metadata.brokers.len() as u64)).await?;
    let stored = settings::limit(&draft.copy.topic.config.settings, TopicConfig::REPLICATION_FACTOR);
    if let Some(stored) = stored.filter(|stored| *stored > brokers && chosen.is_none()) {
        let what = format!(
            "topic {} had {stored} replicas, but Kafka has only {}",
            draft.plan().source,
            counted(brokers, "broker")
        );
        return Err(Error::rejected(what, "start the other brokers, or use --replication-factor"));
    }
    let factor = stored.unwrap_or(DEFAULT_REPLICATION_FACTOR.min(brokers)).try_into().unwrap_or(u16::MAX);
    draft.plan().replication_factor = Some(chosen.unwrap_or(factor));
    Ok(())
}

async fn check_shape(draft: &Draft<'_>, bounds: &Bounds) -> Result {
    let plan = &draft.restore.plan;
    if bounds.len() != plan.partitions as usize {
        let what = format!(
            "topic {} has {} in {} on Kafka, but the restored one has {}",
            plan.topic,
            counted(count(bounds), "offset"),
            counted(bounds.len(), "partition"),
            counted(u64::from(plan.partitions), "partition")
        );
        return Err(Error::rejected(
            what,
            "add the lost records with --append, restore under another name with --as, or leave the topic out with --exclude",
        ));
    }
    let factor = draft
        .restore
        .target
        .retry(async |metadata| Ok(metadata.topic(&plan.topic)?.replication_factor))
        .await?;
    if draft.context.request.options.replication_factor.is_some_and(|wanted| usize::from(wanted) != factor) {
        let what = format!("topic {} exists with {factor} replicas", plan.topic);
        return Err(Error::rejected(what, "omit --replication-factor"));
    }
    Ok(())
}

/// Requires `--force` if a truncation would delete the only copy of a record.
async fn check_is_copied(draft: &mut Draft<'_>) -> Result {
    warn_of_later_records(draft);
    let context = draft.context;
    let restore = &draft.restore;
    let uncopied = match context.catalog.backup.node().zip(restore.follower.as_ref()) {
        Some((client, (_, copy))) => match truncation::count_uncopied(client, &restore.target, copy).await {
            // The records that are being replaced may be unreadable.
            Err(_) if context.request.options.force => restore.plan.truncated_offsets,
            count => count?,
        },
        None => restore.plan.truncated_offsets,
    };
    if uncopied == 0 {
        return Ok(());
    }
    let what =
        format!("--truncate deletes up to {} that the mirror has not copied", counted(uncopied, "offset"));
    draft.require_force(what, "let the mirror catch up, restore under another name with --as, or add --force")
}

/// Counts the copied records that a truncation deletes and doesn't write again.
fn warn_of_later_records(draft: &mut Draft<'_>) {
    let Some((_, present)) = &draft.restore.follower else { return };
    let mut later = 0;
    for (index, partition) in &present.partitions {
        let restored = draft.copy.partitions.get(index);
        let is_same_copy = draft.restore.plan.source == draft.restore.plan.topic;
        let first_later = match restored.filter(|restored| is_same_copy && restored.id == partition.id) {
            Some(restored) => restored.offsets.end.max(partition.offsets.start),
            None => partition.offsets.start,
        };
        later += partition.offsets.end.since(first_later);
    }
    if later > 0 {
        let warning = format!(
            "--truncate discards up to {} of {}; `--as-of {}` still finds them within the recovery window",
            counted(later, "later record"),
            draft.restore.plan.topic,
            when::format(draft.context.catalog.latest_time)
        );
        draft.warn(warning);
    }
}
