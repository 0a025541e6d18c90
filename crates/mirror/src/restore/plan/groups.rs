//! Chooses the group offsets that a restore commits.

use std::collections::{BTreeMap, BTreeSet};

use duramen_client::when;
use duramen_types::kafka::CommittedOffset;
use duramen_types::mirror::{ChangeKind, CursorCopy, TopicCopy};
use duramen_types::{HybridTime, Offset, listed};
use tokio::sync::OnceCell;

use super::Draft;
use crate::coverage::{Coverage, MAX_LISTED_TOPICS, describe_delay};
use crate::error::retry;
use crate::kafka::Kafka;
use crate::kafka::groups::{self, Group, GroupOffsets};
use crate::restore::progress::{Mode, PROGRESS_GROUP_PREFIX, Phase};
use crate::restore::{RestorePlan, preflight};
use crate::{Error, Result};

/// The groups that Kafka has now. Their offsets are read at most once.
pub(super) struct KafkaGroups<'a> {
    listed: Vec<Group<'a>>,
    offsets: OnceCell<Vec<Result<GroupOffsets>>>,
}

impl<'a> KafkaGroups<'a> {
    pub(super) async fn list(kafka: &'a Kafka) -> Result<Self> {
        let mut listed = retry(async || groups::list(kafka, &kafka.metadata(Some(&[])).await?).await).await?;
        listed.retain(|group| !group.name.starts_with(PROGRESS_GROUP_PREFIX) && !group.is_share_group);
        Ok(Self { listed, offsets: OnceCell::new() })
    }

    async fn offsets(&self) -> Result<impl Iterator<Item = (&str, &Result<GroupOffsets>)>> {
        let listed = &self.listed;
        let read = async || {
            let all = groups::offsets_of(listed).await;
            match all.iter().find_map(|one| one.as_ref().err().filter(|error| error.is_transient())) {
                Some(error) => Err(error.clone()),
                None => Ok(all),
            }
        };
        let offsets = self.offsets.get_or_try_init(|| retry(read)).await?;
        Ok(listed.iter().map(|group| group.name.as_str()).zip(offsets))
    }

    async fn check_no_members(&self, names: &BTreeMap<String, GroupOffsets>) -> Result {
        for group in self.listed.iter().filter(|group| names.contains_key(&group.name)) {
            if retry(async || group.has_members().await).await? {
                let what =
                    format!("group {:?} has members on Kafka, so its offsets can't be restored", group.name);
                return Err(Error::rejected(what, "stop its consumers, or use --as with --no-groups"));
            }
        }
        Ok(())
    }
}

/// Gives the copy the cursors that are restored: for a mirrored topic, those of Kafka's groups at the safe time.
pub(super) async fn choose_cursors(draft: &mut Draft<'_>) -> Result {
    let request = draft.context.request;
    let name = draft.plan().source.clone();
    let as_of = draft.plan().as_of;
    let safe_time =
        draft.mirror.as_ref().map_or(as_of, |(_, status)| status.stored.cycles.safe_time_of(&name, as_of));
    let stored = if draft.plan().is_resumed { draft.progress().topic.groups_as_of } else { Some(safe_time) };
    let time = if request.options.skips_groups {
        None
    } else {
        stored.map(|stored| request.groups_as_of.unwrap_or(stored))
    };
    draft.progress().topic.groups_as_of = time;
    let Some(time) = time else {
        draft.copy.partitions.values_mut().for_each(|partition| partition.cursors.clear());
        return Ok(());
    };
    if time > as_of {
        let what = format!("--groups-as-of is after the restored time, {}", when::format(as_of));
        return Err(Error::rejected(what, "choose an earlier time"));
    }
    let Some((_, status)) = draft.mirror.clone() else { return rewind_ordinary_topic(draft, time).await };
    for partition in draft.copy.partitions.values_mut() {
        partition.cursors.retain(|_, cursor| cursor.is_mirrored);
    }
    let has_groups = draft.copy.partitions.values().any(|partition| !partition.cursors.is_empty());
    if time < as_of && (has_groups || request.groups_as_of.is_some()) {
        rewind(draft, time, time == safe_time).await?;
    }
    if time > safe_time && has_groups {
        let warning = format!(
            "groups may skip records, because the output of a topic that was behind is complete only up to {}",
            when::format(safe_time)
        );
        draft.warn(warning);
    }
    for ((index, group), committed) in (Coverage { status, name: &name, copy: &draft.copy }).missing_cursors()
    {
        let cursor = CursorCopy { committed, is_mirrored: true };
        draft
            .copy
            .partitions
            .entry(index)
            .and_modify(|partition| _ = partition.cursors.insert(group, cursor));
    }
    Ok(())
}

async fn rewind(draft: &mut Draft<'_>, time: HybridTime, is_safe_time: bool) -> Result {
    let (mirror, status) = draft.mirror.clone().expect("the caller has checked it");
    let name = draft.plan().source.clone();
    match draft.context.catalog.topics(&mirror, time).await {
        Err(error) if error.is_not_covered() && is_safe_time => {
            let what = format!(
                "the safe group offsets of {name} are those of {}, which has left the recovery window",
                when::format(time)
            );
            if status.stored.freeze_of(&name).is_none() {
                return Err(Error::rejected(
                    what,
                    "choose a later time with --groups-as-of, at which groups may skip records, or use `duramen-restore kafka`, which reads the whole archive",
                ));
            }
            draft.warn(format!("{what}, so it keeps the offsets that it had when it was frozen"));
        }
        earlier => {
            let present = draft.copy.clone();
            draft.copy.rewind_cursors(earlier?.get(&name));
            if is_safe_time && draft.copy != present {
                draft.warn(describe_delay(status, time));
            }
        }
    }
    Ok(())
}

async fn rewind_ordinary_topic(draft: &mut Draft<'_>, time: HybridTime) -> Result {
    let plan = &draft.restore.plan;
    if time >= plan.as_of {
        return Ok(());
    }
    let Some(client) = draft.context.catalog.backup.node() else { return Ok(()) };
    let mut earlier = client.topic_copy(&plan.source, Some(time)).await?;
    for copy in earlier.iter_mut().chain([&mut draft.copy]) {
        let cursors = copy.partitions.values_mut().flat_map(|partition| partition.cursors.values_mut());
        cursors.for_each(|cursor| cursor.is_mirrored = true);
    }
    draft.copy.rewind_cursors(earlier.as_ref());
    Ok(())
}

/// The copy's cursors of the groups for which `is_restored` is true.
fn offsets_of_copy(draft: &Draft<'_>, is_restored: impl Fn(&str) -> bool) -> BTreeMap<String, GroupOffsets> {
    let mut groups = BTreeMap::<_, GroupOffsets>::new();
    for (index, partition) in &draft.copy.partitions {
        for (name, cursor) in partition.cursors.iter().filter(|(name, _)| is_restored(name.as_str())) {
            let offsets = groups.entry(name.to_string()).or_default();
            offsets.insert(draft.restore.target.partition(*index), cursor.committed.clone());
        }
    }
    groups
}

pub(super) async fn plan(draft: &mut Draft<'_>) -> Result {
    let context = draft.context;
    let restores_groups = draft.progress().topic.groups_as_of.is_some();
    let is_restored = |name: &str| restores_groups && context.config.includes_group(name);
    let mut restored = offsets_of_copy(draft, is_restored);
    let mut stranded = None;
    if draft.topic_id.is_some() && draft.restore.phase() <= Phase::Verified {
        let progress = draft.restore.progress.borrow().clone();
        let has_bases = progress.partitions.values().any(|partition| partition.base > Offset::ZERO);
        for (name, offsets) in
            context.groups.offsets().await?.filter(|(name, _)| has_bases || is_restored(name))
        {
            for (partition, committed) in offsets.as_ref().map_err(Clone::clone)? {
                if partition.topic != draft.restore.plan.topic {
                    continue;
                }
                let Some(own) = progress.partitions.get(&partition.index) else { continue };
                // Its offset would be out of range, and most consumers then skip to the end.
                if is_restored(name) {
                    let start = CommittedOffset { offset: Offset::ZERO, metadata: String::new() };
                    restored.entry(name.to_owned()).or_default().entry(partition.clone()).or_insert(start);
                } else if committed.offset < own.base && progress.topic.mode == Mode::Replace {
                    stranded = Some(name);
                }
            }
        }
    }
    if let Some(name) = stranded {
        let what = format!(
            "group {name:?} is not restored, so its offsets in {} will be out of range, and it may skip records",
            draft.plan().topic
        );
        draft.require_force(what, "omit --no-groups and the file's group filters, or add --force")?;
    }
    if draft.restore.phase() <= Phase::Verified {
        context.groups.check_no_members(&restored).await?;
    }
    draft.plan().groups = restored.keys().cloned().collect();
    draft.restore.groups = restored;
    warn_of_overtaken_groups(draft);
    warn_of_groups_that_were_reset(draft).await
}

fn warn_of_overtaken_groups(draft: &mut Draft<'_>) {
    let mut cursors = draft.copy.partitions.values().flat_map(|partition| {
        partition.cursors.iter().filter(|(_, cursor)| cursor.committed.offset < partition.offsets.start)
    });
    let Some((name, _)) = cursors.find(|(name, _)| draft.restore.groups.contains_key(name.as_str())) else {
        return;
    };
    let warning = format!(
        "records of {} were removed before group {name} had read them; an earlier --as-of may find them",
        draft.restore.plan.source
    );
    draft.warn(warning);
}

/// A running consumer resets its offset when Kafka removes its next record, so it would never read the restored ones.
async fn warn_of_groups_that_were_reset(draft: &mut Draft<'_>) -> Result {
    let Some((mirror, status)) = &draft.mirror else { return Ok(()) };
    let name = &draft.restore.plan.source;
    let Some(trim) = status.stored.pending.get(&(name.clone(), ChangeKind::Trim)) else { return Ok(()) };
    let Some(time) = trim.sync_point else { return Ok(()) };
    if draft.restore.groups.is_empty() {
        return Ok(());
    }
    let mut then = draft.copy.clone();
    match draft.context.catalog.topics(mirror, time).await {
        Err(error) if error.is_not_covered() => then.rewind_cursors(None),
        topics => then.rewind_cursors(topics?.get(name)),
    }
    let mut groups = BTreeSet::new();
    for (index, start) in &trim.offsets {
        let Some((earlier, chosen)) = then.partitions.get(index).zip(draft.copy.partitions.get(index)) else {
            continue;
        };
        for (group, cursor) in &chosen.cursors {
            let offset = earlier.cursors[group].committed.offset;
            if offset < *start
                && offset < cursor.committed.offset
                && draft.restore.groups.contains_key(group.as_str())
            {
                groups.insert(group);
            }
        }
    }
    if let Some(groups) = listed(groups, MAX_LISTED_TOPICS) {
        let warning = format!(
            "these groups may have skipped the records that Kafka removed from {name}: {groups}; to let them read those, add `--groups-as-of {}`",
            when::format(time)
        );
        draft.warn(warning);
    }
    Ok(())
}

/// Plans `--groups-only`, which commits the copy's offsets as they are.
pub(super) async fn plan_only_groups(draft: &mut Draft<'_>) -> Result {
    let context = draft.context;
    choose_cursors(draft).await?;
    let pattern = context.request.only_groups.as_ref().expect("the caller has checked it");
    let restored = offsets_of_copy(draft, |name| pattern.matches(name));
    if restored.is_empty() {
        return Ok(());
    }
    let restore = &draft.restore;
    let RestorePlan { source, topic, .. } = &restore.plan;
    let first_id = |copy: &TopicCopy| copy.partitions.get(&0).map(|first| first.id);
    if source != topic
        || restore.follower.as_ref().is_none_or(|(_, copy)| first_id(copy) != first_id(&draft.copy))
    {
        return Err(Error::rejected(
            format!("the copy of {source} doesn't follow Kafka's present topic, so their offsets may differ"),
            "restore the records too, or choose a later time",
        ));
    }
    let bounds = restore.target.bounds().await?;
    for (group, offsets) in &restored {
        for (partition, CommittedOffset { offset, .. }) in offsets {
            if bounds.get(&partition.index).is_none_or(|bounds| !(bounds.start..=bounds.end).contains(offset))
            {
                let what = format!(
                    "group {group:?} was at offset {offset} of {partition}, which Kafka no longer has"
                );
                return Err(Error::rejected(what, "choose another time, or restore the records too"));
            }
        }
        preflight::check_may_commit(&restore.target, group).await?;
    }
    context.groups.check_no_members(&restored).await?;
    draft.plan().groups = restored.keys().cloned().collect();
    draft.plan().mirror_of_target = None;
    draft.restore.groups = restored;
    Ok(())
}

/// Fails if groups would get offsets from a time at which one of the restored topics had already stopped being copied.
pub(super) fn check_no_output_is_missing(drafts: &[Draft<'_>]) -> Result {
    if drafts
        .iter()
        .any(|draft| draft.restore.plan.is_resumed || draft.context.request.groups_as_of.is_some())
    {
        return Ok(());
    }
    let behind = drafts.iter().filter_map(|draft| {
        let name = &draft.restore.plan.source;
        Some((draft.mirror.as_ref()?.1.stored.cycles.behind.get(name)?, name))
    });
    let Some((first, output)) = behind.min_by_key(|(topic, _)| topic.since) else { return Ok(()) };
    let Some(input) = drafts.iter().find(|draft| {
        !draft.restore.groups.is_empty()
            && draft.restore.progress.borrow().topic.groups_as_of > Some(first.since)
    }) else {
        return Ok(());
    };
    Err(Error::rejected(
        format!(
            "the copy of {output} ends at {}, but the groups of {} have later offsets, so they would skip any input whose output was there; `--groups-as-of {}` is safe",
            when::format(first.since),
            input.restore.plan.source,
            when::format(first.safe_time)
        ),
        "choose the time with --groups-as-of, or leave the first topic out with --exclude",
    ))
}
