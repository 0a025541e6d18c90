//! Plans `--append`, which adds the records that Kafka has lost to a topic that is in use.
//!
//! An append is identified by its source, and not by its arguments. It writes only what no earlier restore into the topic has reached.

use std::time::Duration;

use duramen_types::Offset;
use duramen_types::mirror::ChangeKind;

use super::{Draft, settings, source, target};
use crate::kafka::is_same_id;
use crate::restore::RestorePlan;
use crate::restore::progress::{Checkpoint, PartitionProgress, SourcePosition};
use crate::restore::survey::{Retention, Survey, now_ms};
use crate::restore::topic_settings::{Current, DIFFERENCE_LIMIT, FUTURE_LIMIT, PAST_LIMIT, TopicSettings};
use crate::settings::{
    CLEANUP_POLICY, MAX_MESSAGE_BYTES, RETENTION_BYTES, RETENTION_MS, Settings, TIMESTAMP_TYPE, has_policy,
    limit, source_id,
};
use crate::{Error, Result};

/// How long Kafka keeps the progress of a restore by default.
const PROGRESS_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

pub(super) async fn plan(draft: &mut Draft<'_>) -> Result {
    if draft.topic_id.is_none() {
        let what = format!("Kafka has no topic {} to append to", draft.plan().topic);
        return Err(Error::rejected(what, "omit --append"));
    }
    if draft.plan().is_resumed {
        source::count_offsets(draft);
        let stored = draft.progress().topic.settings.clone();
        return settings::add_chosen(draft, stored, None);
    }
    choose_records(draft)?;
    source::count_offsets(draft);
    let bounds = draft.restore.target.bounds().await?;
    let partitions = &mut draft.restore.progress.get_mut().partitions;
    let is_missing = |index: &u32, partition: &PartitionProgress| {
        !bounds.contains_key(index) && partition.first.offset < partition.end
    };
    if let Some((index, _)) = partitions.iter().rfind(|(index, partition)| is_missing(index, partition)) {
        let what = format!(
            "Kafka lacks {}, and each record must keep its partition",
            draft.restore.target.partition(*index)
        );
        return Err(Error::rejected(
            what,
            "add the partitions on Kafka, or restore under another name with --as",
        ));
    }
    partitions.retain(|index, _| bounds.contains_key(index));
    target::set_bases(draft, &bounds)?;

    let current = TopicSettings(&draft.restore.target).read().await?;
    check_settings(draft, &current)?;
    // The restore needs to know these. It sends only the changed ones.
    let mut kept = current.effective.clone();
    let needed = [CLEANUP_POLICY, MAX_MESSAGE_BYTES, RETENTION_BYTES, RETENTION_MS, "segment.bytes"];
    kept.retain(|name, _| needed.contains(&name.as_str()));
    settings::add_chosen(draft, kept, None)?;

    let surveys = Vec::from_iter(source::survey(draft).await?.into_values().map(|(survey, _)| survey));
    check_timestamps(draft, &current.effective, &surveys)?;
    let chosen = &draft.context.request.options.settings;
    let RestorePlan { topic, settings, warnings, .. } = draft.plan();
    Retention { topic, settings, chosen, warnings }.fit(surveys.iter(), true);
    let settings = settings.clone();
    draft.progress().topic.settings = settings;
    Ok(())
}

/// Chooses the lost records: a whole copy, or those that a pending trim keeps in the copy of this very topic.
fn choose_records(draft: &mut Draft<'_>) -> Result {
    let name = draft.plan().source.clone();
    let pending = |kind| draft.mirror.as_ref()?.1.stored.pending.get(&(name.clone(), kind));
    if pending(ChangeKind::Diverged).is_some() {
        let what = format!("the copy of {name} has diverged, and Kafka still has most of its records");
        return Err(Error::rejected(what, "restore it under another name with --as"));
    }
    let replacement = pending(ChangeKind::Recreated).or_else(|| pending(ChangeKind::Deleted));
    let is_same_topic = draft.mirror.is_some()
        && replacement.is_none()
        && draft.restore.plan.topic == name
        && draft.topic_id.is_some_and(|id| is_same_id(id, source_id(&draft.copy.topic.config)));
    let trim = if is_same_topic { pending(ChangeKind::Trim) } else { None };
    if is_same_topic && trim.is_none() {
        let what = format!("Kafka's topic {name} has lost no records that the copy keeps");
        return Err(Error::rejected(
            what,
            "see `duramenctl mirror status`; after `mirror accept`, use the --as-of that it has printed",
        ));
    }
    let change = trim.or(replacement).cloned();

    let epoch = draft.first_epoch();
    let mut is_continued = false;
    for (index, copy) in &draft.copy.partitions {
        let earlier = draft.earlier.as_ref().and_then(|earlier| earlier.partitions.get(index));
        let reached =
            earlier.filter(|earlier| earlier.stream == copy.id).map(|earlier| earlier.checkpoint.source);
        let start = SourcePosition { offset: copy.offsets.start, skip: 0 };
        let first = reached.filter(|reached| reached.offset >= start.offset).unwrap_or(start);
        is_continued |= first != start;
        let end = match &change {
            Some(trim) if is_same_topic => {
                trim.offsets.get(index).map_or(Offset::ZERO, |start| copy.offsets.end.min(*start))
            }
            _ => copy.offsets.end,
        };
        let partition = PartitionProgress {
            stream: copy.id,
            first,
            end,
            // The count in a position must mean the same records for a later append.
            uncompacted_from: Some(Offset::ZERO),
            checkpoint: Checkpoint { source: first, epoch, ..Checkpoint::default() },
            ..PartitionProgress::default()
        };
        draft.restore.progress.get_mut().partitions.insert(*index, partition);
    }
    if is_continued {
        draft.warn(format!(
            "an earlier restore has written records of {name}, so this one writes only the later ones"
        ));
    }
    let lost = change.map_or(draft.restore.plan.as_of, |change| change.since);
    if draft.earlier.is_none()
        && Duration::from_millis(now_ms().saturating_sub(lost.as_micros() / 1000)) > PROGRESS_RETENTION
    {
        let what = format!(
            "the records of {name} were lost over a week ago, so Kafka may have forgotten that they were appended before"
        );
        draft.require_force(what, "check that the topic lacks them, and add --force")?;
    }
    Ok(())
}

fn check_settings(draft: &mut Draft<'_>, current: &Current) -> Result {
    const ADVICE: &str = "restore under another name with --as, or add --force";
    let topic = draft.plan().topic.clone();
    if has_policy(&current.effective, "compact") {
        draft.require_force(
            format!("topic {topic} is compacted, so the appended values would replace newer ones"),
            ADVICE,
        )?;
    }
    if current.effective.get(TIMESTAMP_TYPE).is_some_and(|kind| kind == "LogAppendTime") {
        draft.require_force(
            format!("topic {topic} has LogAppendTime, so the appended records would lose their timestamps"),
            ADVICE,
        )?;
    }
    Ok(())
}

/// An append changes no limit on timestamps, so it must not begin if one would stop it.
fn check_timestamps(draft: &Draft<'_>, settings: &Settings, surveys: &[Survey]) -> Result {
    let mut settings = settings.clone();
    settings.extend(draft.context.request.options.settings.clone());
    let now = now_ms();
    for (oldest, newest) in surveys.iter().filter_map(|survey| survey.timestamps) {
        let age = now.saturating_sub(oldest);
        let lead = newest.saturating_sub(now);
        for (name, distance) in [(PAST_LIMIT, age), (FUTURE_LIMIT, lead), (DIFFERENCE_LIMIT, age.max(lead))] {
            if limit(&settings, name).is_some_and(|limit| distance > limit) {
                let what = format!(
                    "topic {} would reject the records' timestamps, because of {name}",
                    draft.restore.plan.topic
                );
                return Err(Error::rejected(
                    what,
                    "raise that setting with --set, and lower it again afterwards",
                ));
            }
        }
    }
    Ok(())
}
