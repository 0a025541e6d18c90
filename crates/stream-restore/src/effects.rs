//! Describes the effects of a restore on all partitions of its topic. There is no I/O here.

use std::collections::BTreeSet;

use duramen_api::{CursorChange, RestorePlan, TopicRestorePlan};
use duramen_replication::time::rfc3339;
use duramen_shards::placement::LostPeriod;
use duramen_state::{Change, Event};
use duramen_types::{CursorName, HybridTime, Offset, RestoreMode, StreamName, counted, listed};

use super::plan::Plan;
use super::planner::Detail;
use super::topic::add_partition;
use crate::stream_history::{as_totals, just_before};

/// This limit keeps a plan below the default size limit of a gRPC message.
const MAX_LISTED_CURSORS: usize = 10_000;
/// The number of cursors or streams that a warning names.
const MAX_NAMES: usize = 5;
const UNDECIDED_WARNING: &str = "Transactions that were undecided at that time count as aborted here. If one has committed since, its parts \
                                 in other topics, and in any kept records, stay.";
const OPEN_WARNING: &str = "Transactions were undecided at the deletion. Those that have committed since keep their records and offsets, and \
                            those that are still open are aborted.";
const MAY_OMIT_WARNING: &str = "The restore may omit records that were appended between that time and the deletion, and reuse their offsets. \
                                They can't be counted, because the recent history doesn't reach back that far.";
const LOST_DELETION_WARNING: &str = "A recovery of the cluster has lost the deletion of some partitions, so the restore omits any records \
                                     that they accepted after that time. To find such records, read the partitions as of a later time.";

/// What a restore would do.
pub(super) struct Effects<'a> {
    /// One plan for each partition, in order.
    pub(super) plans: &'a [Plan],
    /// The number of records that the source had at its deletion, and that the restore doesn't bring back.
    pub(super) omitted: u64,
    /// The history lacks events after the restored time, so `omitted` may be too low.
    pub(super) may_omit: bool,
    /// The history lacks the deletion of a partition, which therefore ends at the restored time.
    pub(super) lacks_deletions: bool,
    /// An upper bound for the displaced `local` records of the source that were dropped because it was deleted.
    pub(super) dropped: u64,
    /// The cursors that get the first offset of a partition in which they had none.
    pub(super) rewound: &'a BTreeSet<CursorName>,
    /// The `~rescued` streams that have received records after the restored time.
    pub(super) rescued: Vec<StreamName>,
    /// The `~rescued` streams of further partitions that existed at the restored time, and that the restored topic lacks.
    pub(super) omitted_rescued: Vec<StreamName>,
    pub(super) loss: Option<LostPeriod>,
}

impl Effects<'_> {
    pub(super) fn describe(&self, detail: Detail) -> TopicRestorePlan {
        let first = &self.plans[0];
        let mut restore = first.describe();
        for plan in &self.plans[1..] {
            add_partition(&mut restore, &as_totals(&plan.spec, plan.describe()));
        }
        restore.bytes = restore.bytes.saturating_add(self.kept_bytes());
        let mut warnings = Vec::from_iter(self.loss.map(|period| period.warning()));
        if self.may_omit && self.omitted == 0 && first.spec.mode == RestoreMode::Undelete {
            warnings.push(MAY_OMIT_WARNING.to_owned());
        }
        if self.lacks_deletions {
            warnings.push(LOST_DELETION_WARNING.to_owned());
        }
        if detail == Detail::Full {
            self.warn_about_records(&mut warnings);
            self.warn_about_consumers(&mut warnings);
            self.warn_about_overwritten_keys(&mut warnings);
            self.warn_about_settings(&mut warnings);
        } else {
            self.warn_briefly(&mut warnings);
        }
        let mut changes = (0..)
            .zip(self.plans)
            .flat_map(|(index, plan)| cursor_changes(plan).map(move |change| (index, change)));
        let listed = changes.by_ref().take(MAX_LISTED_CURSORS).collect();
        let unlisted = changes.count();
        if unlisted > 0 {
            warnings.push(format!("The plan doesn't list {}.", counted(unlisted, "further cursor change")));
        }
        let cursors = cursor_changes(first).collect();
        let mut described = TopicRestorePlan::from(RestorePlan { restore, rescued: None, cursors, warnings });
        described.partition_cursors = listed;
        if described.plan.restore.partitions == 1 {
            described.reverted_offsets =
                first.spec.extension.reverted.count_within(first.spec.first..first.spec.end);
        }
        described.instant = !self.any(|plan| !plan.spec.extension.is_instant);
        if let Some(keep) = first.spec.extension.keep_new {
            described.kept_records =
                self.plans.iter().map(|plan| plan.live_layout.count(plan.replaced_offsets())).sum();
            described.partitioner = keep.partitioner;
        }
        described
    }

    fn kept_bytes(&self) -> u64 {
        let keeping = self.plans.iter().filter(|plan| plan.spec.extension.keep_new.is_some());
        keeping.filter_map(|plan| plan.live.as_ref()).map(|live| live.appended_bytes).sum()
    }

    fn any(&self, test: impl Fn(&Plan) -> bool) -> bool {
        self.plans.iter().any(test)
    }

    fn warn_briefly(&self, warnings: &mut Vec<String>) {
        if self.omitted > 0 {
            warnings.push("The restore omits the records that were appended between that time and the deletion, which may be parts of \
                 transactions. Their offsets will be reused.".to_owned());
        }
        self.warn_about_transactions(warnings);
        if self.dropped > 0 {
            warnings.push(
                "The restore may lack displaced `local` records. See `duramenctl cluster rescued`."
                    .to_owned(),
            );
        }
    }

    fn warn_about_transactions(&self, warnings: &mut Vec<String>) {
        let has_undecided = |plan: &Plan| plan.spec.extension.first_undecided.is_some();
        if self.any(|plan| has_undecided(plan) && !(plan.spec.undoes_deletion() && plan.has_late_commits)) {
            warnings.push(UNDECIDED_WARNING.to_owned());
        } else if self.any(has_undecided) {
            warnings.push(OPEN_WARNING.to_owned());
        }
    }

    /// The records of undecided transactions precede the restored tail, so the plan's counts treat them as restored.
    fn warn_about_undecided_records(&self, warnings: &mut Vec<String>) {
        let mut starts = Vec::new();
        let mut offsets = 0;
        for Plan { spec, .. } in self.plans {
            if let Some(first) = spec.extension.first_undecided.filter(|first| *first < spec.end) {
                starts.push(format!("offset {first} of {}", spec.name));
                offsets += spec.end.since(first);
            }
        }
        if let Some(starts) = listed(&starts, MAX_NAMES) {
            warnings.push(format!(
                "Those transactions lose up to {} from before that time too, which the counts and `search --since` omit. To see them \
                 afterwards, read as of a time before this restore, from {starts}.",
                counted(offsets, "record")
            ));
        }
    }

    fn warn_about_records(&self, warnings: &mut Vec<String>) {
        let Plan { spec, events, .. } = &self.plans[0];
        if self.omitted > 0 {
            warnings.push(format!(
                "The restore omits {} appended between that time and the deletion.",
                counted(self.omitted, "record")
            ));
        }
        if spec.mode == RestoreMode::Replace
            && spec.live.is_some()
            && !spec.continues_live
            && self.any(|plan| !plan.replaced_offsets().is_empty())
        {
            warnings.push(describe_other_version(events, spec.as_of));
        }
        self.warn_about_transactions(warnings);
        if spec.mode == RestoreMode::Replace && spec.live.is_some() {
            self.warn_about_undecided_records(warnings);
        }
        if self.any(|plan| plan.spec.extension.gaps_end > Offset::ZERO) {
            warnings.push("The records were compacted at that time, so the restored offsets have gaps, and the counts include them.".to_owned());
        }
        if spec.topic.as_ref().is_some_and(|restored| restored.topic.config.mirror_source().is_some()) {
            warnings.push("The records were mirrored from Kafka, so the offsets may have gaps, and the counts include them.".to_owned());
        }
        if self.any(|plan| plan.keeps_later_trim) {
            warnings.push("Records that were trimmed since that time stay trimmed. To bring them back, untrim the stream as of \
                 the same time after the revert.".to_owned());
        }
        let continued = self.plans.iter().filter(|plan| plan.spec.continues_live);
        let trimmed: u64 = continued
            .filter_map(|plan| {
                plan.live
                    .as_ref()
                    .map(|live| plan.live_layout.count(live.trimmed..plan.spec.first.min(live.next)))
            })
            .sum();
        if trimmed > 0 {
            warnings.push(format!("The restore trims {} that can be read now.", counted(trimmed, "record")));
        }
        if spec.mode == RestoreMode::Untrim
            && let Some(trim) = self.plans.iter().flat_map(remaining_trims).max_by_key(|trim| trim.time)
        {
            warnings.push(format!(
                "The trim of {} at {} is not undone. To undo it too, untrim again as of the time that the \
                 history shows just before it.",
                trim.name,
                rfc3339(trim.began())
            ));
        }
        let own = deletion_after(events, spec.as_of).map(|deletion| deletion.time);
        let other = events.iter().find(|event| event.change == Change::Deleted && Some(event.time) != own);
        if let Some(other) = other
            && spec.mode == RestoreMode::Undelete
        {
            let deletions = self.plans.iter().filter_map(|plan| {
                Some((&plan.events, deletion_after(&plan.events, just_before(other.time))?))
            });
            let records: u64 =
                deletions.map(|(events, deletion)| count_deleted(events, deletion, deletion.first)).sum();
            let is_later = Some(other.time) > own;
            let is_kept = events
                .iter()
                .filter_map(Event::restored)
                .any(|job| job.spec.source == other.stream && spec.extension.keep_new.is_some());
            let advice = if is_later && !is_kept && records > 0 {
                format!(
                    ", with at least {} that this restore omits. To keep those too, undelete that stream \
                     first, and then this one with --keep-new.",
                    counted(records, "record")
                )
            } else {
                ". Check the stream's history.".to_owned()
            };
            warnings
                .push(format!("A stream of this name was also deleted at {}{advice}", rfc3339(other.time)));
        }
        if self.dropped > 0 {
            warnings.push(format!(
                "The restore may lack up to {}, dropped while the stream was deleted. See `duramenctl \
                 cluster rescued`.",
                counted(self.dropped, "displaced `local` record")
            ));
        }
        if let Some(streams) = listed(&self.rescued, MAX_NAMES) {
            warnings.push(format!(
                "Records that were rescued after that time are not restored. They are in {streams}."
            ));
        }
        if let Some(streams) = listed(&self.omitted_rescued, MAX_NAMES) {
            warnings.push(format!(
                "The rescued records in {streams} are not restored. Restore each such stream separately."
            ));
        }
    }

    fn warn_about_consumers(&self, warnings: &mut Vec<String>) {
        let spec = &self.plans[0].spec;
        if spec.extension.keep_new.is_some() && spec.live.is_some() {
            warnings.push("The kept records get new offsets, and consumers read them again. Restart Kafka consumers that have no group, \
                 and reset any offsets that consumers keep themselves.".to_owned());
        } else if let Some(revert) = spec.extension.revert {
            // Only a linked revert undoes trims.
            let clients = match revert.undoes_trims {
                true => "Kafka consumers outside the linked groups",
                false => "Kafka producers and consumers",
            };
            warnings.push(format!("The discarded offsets become a gap, so {clients} can keep running. Consumers are not told, \
                 so reset any state that they have built from the discarded records, and rebuild the stream's tables."));
            warnings.push(
                "A producer with an open transaction on this topic is fenced, and must be restarted."
                    .to_owned(),
            );
            warnings.push("The Rust client, `duramenctl` and the tables of release 0.3.0 or earlier can't read across a gap, so upgrade \
                 them first. Other native readers must continue at `next_offset`, instead of counting records.".to_owned());
        } else if spec.mode == RestoreMode::Replace
            || (spec.mode == RestoreMode::Undelete && self.omitted > 0)
        {
            let offsets = match self.plans {
                [_] if spec.live.is_some() && !spec.continues_live => {
                    format!("Offsets from {} on", spec.first)
                }
                [_] => format!("Offsets from {} on", spec.end),
                _ => "The offsets of the later records".to_owned(),
            };
            warnings.push(format!("{offsets} will be reused. Stop any consumers that don't check the stream's id or leader epoch, \
                 reset any offsets that consumers keep themselves, and restart idempotent producers."));
        }
        if let Some(cursors) = list_cursors(self.rewound.iter().collect()) {
            warnings.push(format!(
                "These cursors had no offset in some restored partitions, so their consumers read those from \
                 the start: {cursors}."
            ));
        }
        let mut before_start = BTreeSet::new();
        let mut after_untrimmed = BTreeSet::new();
        let mut in_gaps = BTreeSet::new();
        for plan in self.plans {
            let undoes_trim = plan.spec.continues_live && plan.untrims();
            let live_first = if undoes_trim { plan.live.as_ref().map(|live| live.trimmed) } else { None };
            for (name, offset) in &plan.cursors {
                if *offset < plan.spec.first {
                    before_start.insert(name);
                } else if (plan.spec.first.next()..plan.spec.extension.gaps_end).contains(offset) {
                    in_gaps.insert(name);
                }
                if plan.spec.keeps_live_cursors() && live_first.is_some_and(|first| *offset >= first) {
                    after_untrimmed.insert(name);
                }
            }
        }
        if let Some(cursors) = list_cursors(before_start) {
            warnings.push(format!("The restored records start after these cursors, so their consumers will skip records: {cursors}."));
        }
        if let Some(cursors) = list_cursors(in_gaps) {
            warnings.push(format!("These cursors are within the compacted records, so their consumers may miss deletions: {cursors}."));
        }
        if let Some(cursors) = list_cursors(after_untrimmed) {
            warnings.push(format!(
                "These cursors are past the records that come back: {cursors}. Move a cursor back if its \
                 consumer has skipped them."
            ));
        }
    }

    /// Even a consumer that has not reached the discarded records has missed the values that compaction removed because of them.
    fn warn_about_overwritten_keys(&self, warnings: &mut Vec<String>) {
        if self.any(|plan| {
            plan.spec.mode == RestoreMode::Replace
                && plan.spec.continues_live
                && plan.live_layout.gaps_end() > plan.spec.end
        }) {
            warnings.push("Compaction has removed values that the discarded records had overwritten. They come back at their old offsets, \
                 so consumers that need every key must read the stream again from its start.".to_owned());
        }
    }

    fn warn_about_settings(&self, warnings: &mut Vec<String>) {
        let Plan { spec, live, .. } = &self.plans[0];
        if live.as_ref().is_some_and(|live| live.config != spec.config) {
            warnings.push(
                "The restore undoes later changes to the stream's settings, as the plan shows.".to_owned(),
            );
        }
        if let Some(policy) = self.plans[0].changed_policy() {
            warnings.push(format!("The topic gets the cleanup.policy of that time, which is {policy}."));
        }
        if let Some(topic) = spec.topic.as_ref().filter(|topic| topic.topic.config.partitions < topic.jobs) {
            warnings.push(format!(
                "The partition count returns from {} to {}, which deletes the later partitions. \
                 Restart the topic's clients afterwards.",
                topic.jobs, topic.topic.config.partitions
            ));
        }
        if spec.config.retention.age_seconds.is_some() && spec.extension.revert.is_none() {
            warnings.push("Retention by age starts again for the restored records.".to_owned());
        }
        // All kept records may go to one partition.
        let largest = self.plans.iter().map(|plan| plan.spec.bytes).max().unwrap_or_default();
        if spec.config.retention.bytes.is_some_and(|limit| limit < largest.saturating_add(self.kept_bytes()))
        {
            warnings.push(
                "The records may exceed the stream's retention by size, which would trim the oldest ones again."
                    .to_owned(),
            );
        }
        let gets_token = |plan: &&Plan| {
            plan.spec.was_fenced
                && !plan.spec.continues_live
                && plan.live.as_ref().is_none_or(|live| live.fencing_token.is_none())
        };
        if let Some(streams) =
            listed(self.plans.iter().filter(gets_token).map(|plan| &plan.spec.name), MAX_NAMES)
        {
            warnings.push(format!("The restore sets a new fencing token for {streams}, which the status of the finished restore shows."));
        }
    }
}

/// The warning for a rollback to `time`, if the live stream doesn't continue the version of that time.
fn describe_other_version(events: &[Event], time: HybridTime) -> String {
    let mut later_restores = events.iter().filter(|event| event.time > time).filter_map(Event::restored);
    let (cause, remedy) = if deletion_after(events, time).is_some() {
        ("recreated", "undelete it with --keep-new instead, or copy it")
    } else if later_restores.any(|job| job.spec.extension.keep_new.is_some()) {
        return "The stream was undeleted with --keep-new after that time, so the undeleted records are discarded too. The count \
                includes all kept records, although those from before that time return at their former offsets. To keep every \
                record, copy the stream to another name first."
            .to_owned();
    } else {
        ("rolled back", "copy it")
    };
    format!(
        "The stream was {cause} after that time, so the records that it has received since are discarded. To keep them, \
         {remedy} to another name first."
    )
}

/// The first deletion after `time`. The events are those of one name, newest first.
pub(super) fn deletion_after(events: &[Event], time: HybridTime) -> Option<&Event> {
    events.iter().rfind(|event| event.change == Change::Deleted && event.time > time)
}

/// The number of records that a deletion has removed from an offset on. The events are those of its name.
pub(super) fn count_deleted(events: &[Event], deletion: &Event, from: Offset) -> u64 {
    let restore = events.iter().filter(|event| event.stream == deletion.stream).find_map(Event::restored);
    restore.map_or(deletion.tail.since(from), |job| {
        job.spec.extension.reverted.count_outside(from..deletion.tail)
    })
}

/// The trims by clients whose records an untrim doesn't bring back.
fn remaining_trims(plan: &Plan) -> impl Iterator<Item = &Event> {
    let own = plan
        .events
        .iter()
        .take_while(|event| event.change != Change::Deleted || event.time > plan.spec.as_of);
    own.filter(|event| matches!(event.change, Change::Trimmed { from, .. } if from < plan.spec.first))
}

fn cursor_changes(plan: &Plan) -> impl Iterator<Item = CursorChange> {
    let names: BTreeSet<_> =
        plan.live.iter().flat_map(|live| live.cursors.keys()).chain(plan.cursors.keys()).collect();
    let changes = names.into_iter().map(|name| CursorChange {
        cursor: name.clone(),
        before: plan.live.as_ref().and_then(|live| Some(live.cursors.get(name)?.offset)),
        after: plan.cursors.get(name).copied(),
    });
    changes.filter(|change| change.before != change.after)
}

fn list_cursors(names: BTreeSet<&CursorName>) -> Option<String> {
    listed(names.into_iter().map(|name| format!("{:?}", name.as_str())), MAX_NAMES)
}
