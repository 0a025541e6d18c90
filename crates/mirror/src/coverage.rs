//! How complete the copy of one topic is. The mirror's sync point doesn't cover every topic.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_client::{Client, ReadFrom, ReadOptions, when};
use duramen_types::kafka::CommittedOffset;
use duramen_types::mirror::{ChangeKind, TopicCopy};
use duramen_types::{CursorName, HybridTime, StreamName};

use crate::settings::{DELETE_RETENTION_MS, limit};
use crate::{Result, Status};

/// How many records of one millisecond are searched for the original of a restored one.
const MAX_SEARCHED_RECORDS: u64 = 10_000;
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
        let freeze = stored.pending_of(self.name).find(|(kind, _)| kind.freezes());
        let point = freeze.map_or(stored.sync_point, |(_, change)| change.sync_point);
        let reason = match (stored.skip_of(self.name), point) {
            (Some(reason), _) => format!("it is skipped ({reason})"),
            (_, None) if freeze.is_some() => "no sync point covered it when it was frozen".to_owned(),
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
                    "it has had no sync point since Duramen was restored or repaired at {}; its last one was {}",
                    when::format(*history_start),
                    when::format(point)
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

    /// Whether compaction has continued in the copy while the groups on Kafka may have been unable to read its tombstones.
    pub(crate) fn may_lack_tombstones(&self) -> bool {
        let Status { stored, time, .. } = self.status;
        let config = &self.copy.topic.config;
        let retention =
            Duration::from_millis(limit(&config.settings, DELETE_RETENTION_MS).unwrap_or_default());
        let is_stalled = is_late(self.status) && stored.sync_age(*time) > retention / 10;
        config.is_compacted() && (is_stalled || stored.freeze_of(self.name).is_some())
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
    pub(crate) async fn defect(&self, client: &Client) -> Result<Option<String>> {
        if self.has_restored_records(client).await? {
            return Ok(Some(format!(
                "the copy of {} has records twice, because they were restored into Kafka and their trim still needs `duramenctl mirror accept --only trim`",
                self.name
            )));
        }
        Ok(self.sync_point().err())
    }

    /// Whether the first record after a pending trim repeats an earlier one, or is older than all of them.
    pub(crate) async fn has_restored_records(&self, client: &Client) -> Result<bool> {
        let pending = self.status.stored.pending.get(&(self.name.clone(), ChangeKind::Trim));
        if pending.is_some_and(|change| change.has_duplicates) {
            return Ok(true);
        }
        for (&index, &start) in pending.into_iter().flat_map(|change| &change.offsets) {
            if self.copy.partitions.get(&index).is_none_or(|partition| !partition.offsets.contains(&start)) {
                continue;
            }
            let read = |from, limit| {
                let options = ReadOptions {
                    from,
                    as_of: Some(self.status.time),
                    limit_records: Some(limit),
                    ..ReadOptions::default()
                };
                client.reader(&self.name.partition(index), options)
            };
            let Some(next) = read(ReadFrom::Offset(start), 1).next().await?.map(|next| next.record) else {
                continue;
            };
            if read(ReadFrom::Earliest, 1)
                .next()
                .await?
                .is_some_and(|first| first.record.timestamp > next.timestamp)
            {
                return Ok(true);
            }
            let mut earlier = read(ReadFrom::Timestamp(next.timestamp.max(0)), MAX_SEARCHED_RECORDS);
            while let Some(found) = earlier.next().await?.filter(|found| found.offset < start) {
                if found.record == next {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        let name = self.name;
        let pending = self.status.stored.pending_of(name);
        let mut warnings = Vec::from_iter(
            pending.map(|(_, change)| format!("topic {name} has a pending change: {}", change.detail)),
        );
        if let Some(change) = self.status.stored.pending.get(&(name.clone(), ChangeKind::Settings)) {
            warnings.push(format!(
                "the settings of {name} combine Kafka's old and new ones, so check its cleanup.policy and retention; `duramenctl stream describe {name} --as-of {}` shows the old ones",
                when::format(change.since)
            ));
        }
        if self.lossy_partitions().next().is_some() {
            warnings
                .push(format!("the copy of {name} lacks records that Kafka removed before they were copied, which may include deletions of keys"));
        }
        warnings
    }
}

pub(crate) fn missed_tombstones(topic: &StreamName) -> String {
    format!(
        "compaction has continued since the mirror last followed {topic}, so lagging groups may miss deletions of keys"
    )
}

/// Whether the mirror has stopped, or its sync point is overdue.
pub(crate) fn is_late(status: &Status) -> bool {
    let interval = Duration::from_millis(status.stored.registration.interval_ms.into());
    !status.is_running() || status.stored.sync_age(status.time) > interval * INTERVALS_UNTIL_LATE
}

/// The warnings that concern every topic of a mirror.
pub(crate) fn mirror_warnings(status: &Status) -> Vec<String> {
    let stored = &status.stored;
    let groups = stored.skipped.iter().filter(|(what, _)| what.starts_with("group "));
    let mut warnings =
        Vec::from_iter(groups.map(|(what, reason)| format!("{what} is not mirrored: {reason}")));
    let age = stored.sync_age(status.time);
    if is_late(status) {
        let state = if status.is_running() { "late" } else { status.state };
        let age = when::format_duration(Duration::from_secs(age.as_secs() + 1));
        let cause = if stored.delay.is_empty() { String::new() } else { format!(" ({})", stored.delay) };
        warnings
            .push(format!("the mirror is {state}, so the records of the last {age} may be missing{cause}"));
    }
    warnings
}
