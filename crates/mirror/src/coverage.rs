//! How complete the copy of one topic is. The mirror's sync point doesn't cover every topic.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_client::when;
use duramen_types::kafka::CommittedOffset;
use duramen_types::mirror::{ChangeKind, TopicCopy};
use duramen_types::{CursorName, HybridTime, StreamName, listed};

use crate::Status;

/// The most topics that a message names.
pub(crate) const MAX_LISTED_TOPICS: usize = 5;
/// A sync point of a running mirror is late after this many intervals.
const INTERVALS_UNTIL_LATE: u32 = 3;

/// `status` must not be older than `copy`.
pub(crate) struct Coverage<'a> {
    pub(crate) status: &'a Status,
    pub(crate) name: &'a StreamName,
    pub(crate) copy: &'a TopicCopy,
}

impl Coverage<'_> {
    /// The time up to which the copy is complete, or the reason why there is none.
    pub(crate) fn sync_point(&self) -> std::result::Result<HybridTime, String> {
        let Status { stored, history_start, time, .. } = self.status;
        let reason = match (stored.skip_of(self.name), stored.sync_point_of(self.name)) {
            (Some(reason), _) => format!("it is skipped ({reason})"),
            (_, None) if stored.freeze_of(self.name).is_some() => {
                "no sync point covered it when it was frozen".to_owned()
            }
            (_, None) if stored.cycles.behind.contains_key(self.name) => {
                "it has not caught up since the mirror began to copy it".to_owned()
            }
            (_, None) => format!(
                "it has had no sync point since the mirror was created or changed at {}",
                when::format(stored.reset)
            ),
            (_, Some(point)) if self.copy.partitions.values().all(|partition| partition.created > point) => {
                "its first copy has not reached a sync point".to_owned()
            }
            // Some shards may have been taken further back than the one that stores the sync point.
            (_, Some(point)) if (point..*time).contains(history_start) => {
                format!(
                    "it has had no sync point since Duramen was restored or repaired; if Duramen's data is complete up to that time, use `--as-of {}`",
                    when::format(*history_start)
                )
            }
            (_, Some(point)) => return Ok(point),
        };
        Err(format!("the copy of {} may be incomplete, because {reason}", self.name))
    }

    /// The partitions in which Kafka has removed records before they were copied.
    pub(crate) fn lossy_partitions(&self) -> impl Iterator<Item = u32> {
        let lossy = self.copy.partitions.iter().filter(|(index, partition)| {
            let loss = self.status.stored.losses.get(&self.name.partition(**index));
            loss.is_some_and(|loss| loss.stream == partition.id && loss.end > partition.offsets.start)
        });
        lossy.map(|(index, _)| *index)
    }

    /// Starts the topic's groups in the partitions where they have no offset. Their consumers might otherwise skip to the end.
    ///
    /// librdkafka commits a partition's offset only after it has read a record there, so old partitions need this too.
    pub(crate) fn missing_cursors(&self) -> BTreeMap<(u32, CursorName), CommittedOffset> {
        let cursors = self.copy.partitions.values().flat_map(|partition| &partition.cursors);
        let groups =
            BTreeSet::from_iter(cursors.filter(|(_, cursor)| cursor.is_mirrored).map(|(name, _)| name));
        let point = self.sync_point().unwrap_or_default();
        let mut missing = BTreeMap::new();
        for (index, partition) in self
            .copy
            .partitions
            .iter()
            .filter(|(_, partition)| partition.created > point || !partition.offsets.is_empty())
        {
            for &group in groups.iter().filter(|group| !partition.cursors.contains_key(**group)) {
                missing.insert(
                    (*index, group.clone()),
                    CommittedOffset { offset: partition.offsets.start, metadata: String::new() },
                );
            }
        }
        missing
    }

    /// Why the copy is not a usable state of the topic, if it isn't.
    pub(crate) fn defect(&self) -> Option<String> {
        let trim = self.status.stored.pending.get(&(self.name.clone(), ChangeKind::Trim));
        if trim.is_some_and(|change| change.has_duplicates) {
            return Some(format!(
                "the copy of {} has records twice, because they were restored into Kafka and their trim still needs `duramenctl mirror accept --only trim`",
                self.name
            ));
        }
        self.sync_point().err()
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        let name = self.name;
        let pending = self.status.stored.pending_of(name);
        let mut warnings = Vec::from_iter(
            pending.map(|(_, change)| format!("topic {name} has a pending change: {}", change.detail)),
        );
        if let Some(behind) = self.status.stored.cycles.behind.get(name)
            && self.status.stored.freeze_of(name).is_none()
        {
            warnings.push(format!(
                "topic {name} has been behind since {}, so its later records may be missing ({})",
                when::format(behind.since),
                behind.reason
            ));
        }
        if self.lossy_partitions().next().is_some() {
            warnings
                .push(format!("the copy of {name} lacks records that Kafka removed before they were copied, which may include deletions of keys"));
        }
        warnings
    }
}

/// Says why group offsets are taken from the safe time.
pub(crate) fn describe_delay(status: &Status, safe_time: HybridTime) -> String {
    let behind = status.stored.cycles.behind.iter().filter(|(_, topic)| topic.since >= safe_time);
    let names = Vec::from_iter(behind.map(|(name, _)| name));
    format!(
        "group offsets are from {}, so groups may repeat records, because the output in these topics may be missing since then: {}",
        when::format(safe_time),
        listed(&names, MAX_LISTED_TOPICS).unwrap_or_else(|| "those that have been accepted since".to_owned())
    )
}

/// The time since the mirror's last cycle, whether or not that has covered every topic.
fn cycle_age(status: &Status) -> Duration {
    status.time.since(status.stored.last_cycle().unwrap_or(status.stored.reset))
}

/// Whether the mirror has stopped, or its next cycle is overdue.
fn is_late(status: &Status) -> bool {
    let interval = Duration::from_millis(status.stored.registration.interval_ms.into());
    !status.is_running() || cycle_age(status) > interval * INTERVALS_UNTIL_LATE
}

/// For how long the mirror has not followed a topic, unless it is up to date.
pub(crate) fn stalled_for(status: &Status, topic: &StreamName) -> Option<Duration> {
    match status.stored.cycles.behind.get(topic) {
        Some(behind) => Some(status.time.since(behind.sync_point.unwrap_or(behind.since))),
        None => is_late(status).then(|| cycle_age(status)),
    }
}

/// The warnings that concern every topic of a mirror.
pub(crate) fn mirror_warnings(status: &Status) -> Vec<String> {
    let stored = &status.stored;
    let groups = stored.skipped.iter().filter(|(what, _)| what.starts_with("group "));
    let mut warnings =
        Vec::from_iter(groups.map(|(what, reason)| format!("{what} is not mirrored: {reason}")));
    let age = cycle_age(status);
    if is_late(status) {
        let state = if status.is_running() { "late" } else { status.state };
        let age = when::format_duration(Duration::from_secs(age.as_secs() + 1));
        let cause = if stored.delay.is_empty() { String::new() } else { format!(" ({})", stored.delay) };
        warnings
            .push(format!("the mirror is {state}, so the records of the last {age} may be missing{cause}"));
    }
    warnings
}
