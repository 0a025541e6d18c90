//! Copies the trims that the copy's retention explains, and makes the others pending.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_client::{Client, ErrorCode, ReadFrom, ReadOptions, ReadRecord};
use duramen_types::kafka::TopicConfig;
use duramen_types::mirror::{ChangeKind, PartitionSync, PendingChange};
use duramen_types::{Clock as _, Offset, StreamName, SystemClock, counted};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::Session;
use super::discovery::View;
use crate::Result;
use crate::kafka::Partition;
use crate::kafka::offsets::Offsets;
use crate::settings::{RETENTION_BYTES, RETENTION_MS, limit};
use crate::stored::pending_change;

const CONCURRENT_PARTITIONS: usize = 16;

enum Decision {
    Trim,
    Defer,
}

/// Whether the partitions have everything that Kafka had when their start offsets were read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Copies {
    CaughtUp,
    /// Their sizes then say nothing about Kafka's, so the returned trims must not be stored.
    MayLag,
}

/// Returns the trims to store. The partitions must be copied up to their watermarks.
pub(super) async fn plan(
    session: &Session<'_>,
    view: &View,
    starts: &Offsets,
    watermarks: &Offsets,
    copies: Copies,
) -> Result<Vec<PartitionSync>> {
    let moved = starts.iter().filter_map(|(partition, start)| {
        let stored = view.topics.get(&partition.topic)?.partitions.get(&partition.index)?;
        // A long cycle has older start offsets than a pending change may have.
        let pending = view.status.pending.get(&(partition.topic.clone(), ChangeKind::Trim));
        let deferred = pending.and_then(|change| change.offsets.get(&partition.index));
        let start = *start.min(watermarks.get(partition)?).max(deferred.unwrap_or(&Offset::ZERO));
        (start > stored.offsets.start).then_some((partition, stored, start))
    });
    let moved = Vec::from_iter(moved);
    let decisions =
        stream::iter(&moved).map(|(partition, _, start)| decide(session, view, partition, *start, copies));
    let decisions: Vec<_> = decisions.buffered(CONCURRENT_PARTITIONS).try_collect().await?;

    let mut trims = Vec::new();
    let mut deferred = BTreeMap::<_, (u64, BTreeMap<_, _>)>::new();
    for ((partition, stored, start), decision) in moved.into_iter().zip(decisions) {
        match decision {
            Decision::Trim => trims.push(PartitionSync {
                stream: partition.stream(),
                id: stored.id,
                trim: start,
                cursors: BTreeMap::new(),
            }),
            Decision::Defer => {
                let (offsets, starts) = deferred.entry(&partition.topic).or_default();
                *offsets += start.since(stored.offsets.start);
                starts.insert(partition.index, start);
            }
        }
    }
    for Partition { topic, .. } in starts.keys().filter(|partition| partition.index == 0) {
        let mut change = deferred.remove(topic).map(|(offsets, trims)| {
            let detail = format!(
                "Kafka has removed {} from {} before their retention ended",
                counted(offsets, "offset"),
                counted(trims.len(), "partition")
            );
            PendingChange { offsets: trims, ..pending_change(detail) }
        });
        if let Some(change) = &mut change
            && let Some(earlier) = view.status.pending.get(&(topic.clone(), ChangeKind::Trim))
            && earlier.has_duplicates
        {
            change.has_duplicates = true;
            change.detail.clone_from(&earlier.detail);
        }
        session.mirror.set_pending(&view.status, topic, ChangeKind::Trim, change).await?;
    }
    Ok(trims)
}

/// The topics that start earlier than their copies, as after an untrim on a Duramen source. `starts` must be newer than `view`.
pub(super) fn find_undone(session: &Session<'_>, view: &View, starts: &Offsets) -> BTreeMap<String, String> {
    const REASON: &str = "Kafka has records before the start of its copy; to copy it again, exclude it, accept that, and include it again";
    let undone = starts.iter().filter(|(Partition { topic, index }, start)| {
        let stored = view.topics.get(topic).and_then(|copy| copy.partitions.get(index));
        stored.is_some_and(|stored| **start < stored.offsets.start)
            && !session.config.accepts_changes_of(topic.as_str())
            && !view.restores.is_unfinished(topic)
    });
    undone.map(|(partition, _)| (format!("topic {}", partition.topic), REASON.to_owned())).collect()
}

async fn decide(
    session: &Session<'_>,
    view: &View,
    partition: &Partition,
    start: Offset,
    copies: Copies,
) -> Result<Decision> {
    let topic = &view.topics[&partition.topic].topic.config;
    let pending = |kind| view.status.pending.get(&(partition.topic.clone(), kind));
    if pending(ChangeKind::Trim).is_some_and(|change| change.offsets.contains_key(&partition.index)) {
        // It waits for its acceptance even after its records have grown old.
        return Ok(Decision::Defer);
    } else if session.config.accepts_changes_of(partition.topic.as_str()) {
        return Ok(Decision::Trim);
    }
    let has_same_settings = pending(ChangeKind::Settings).is_none();
    let size_limit = if has_same_settings && topic.allows_deletion() {
        limit(&topic.settings, RETENTION_BYTES)
    } else {
        None
    };
    // The two sides compact at different times, so the size of a compacted copy says nothing either.
    if size_limit.is_some() && (topic.is_compacted() || copies == Copies::MayLag) {
        return Ok(Decision::Trim);
    }
    let trim = Trim { client: &session.mirror.client, stream: partition.stream(), start };
    let is_retention = trim.removes_only_expired_records(topic).await?
        || match size_limit {
            Some(size_limit) => trim.keeps_at_least(size_limit / 2).await?,
            None => false,
        };
    Ok(if is_retention { Decision::Trim } else { Decision::Defer })
}

/// A trim of one copy to Kafka's start offset.
struct Trim<'a> {
    client: &'a Client,
    stream: StreamName,
    start: Offset,
}

impl Trim<'_> {
    async fn first_record(&self, from: ReadFrom) -> Result<Option<ReadRecord>> {
        let options = ReadOptions { from, limit_records: Some(1), ..ReadOptions::default() };
        Ok(self.client.reader(&self.stream, options).next().await?)
    }

    async fn removes_only_expired_records(&self, topic: &TopicConfig) -> Result<bool> {
        let first = self.first_record(ReadFrom::Earliest).await?;
        let Some(first) = first.filter(|first| first.offset < self.start) else { return Ok(true) };
        if !topic.allows_deletion() {
            return Ok(false);
        }
        let Some(retention) = limit(&topic.settings, RETENTION_MS) else { return Ok(false) };
        // The brokers' clocks may be ahead.
        let tolerance = (retention / 100).min(60_000);
        let cutoff = (SystemClock::new().now().as_micros() / 1000 + tolerance).saturating_sub(retention);
        let is_undated_and_young = first.record.timestamp < 0 && first.time.as_micros() / 1000 > cutoff;
        let first_young = self.first_record(ReadFrom::Timestamp(cutoff.cast_signed())).await?;
        Ok(!is_undated_and_young && first_young.is_none_or(|young| young.offset >= self.start))
    }

    /// Retention by size leaves `retention.bytes` on Kafka, but that includes aborted records and markers, which the copy lacks.
    async fn keeps_at_least(&self, bytes: u64) -> Result<bool> {
        let total = self.client.describe_stream(&self.stream).await?.appended_bytes;
        if total < bytes {
            return Ok(false);
        }
        let Some(first_kept) = self.first_record(ReadFrom::Offset(self.start)).await? else {
            return Ok(bytes == 0);
        };
        // The whole append of that record counts as kept.
        let before = first_kept.time.before(Duration::from_micros(1));
        match self.client.as_of(before).describe_stream(&self.stream).await {
            Ok(earlier) => Ok(total.saturating_sub(earlier.appended_bytes) >= bytes),
            // The trim keeps every record of the recovery window, which no purge would.
            Err(error) if error.code() == ErrorCode::NotCovered => Ok(true),
            Err(error) => Err(error.into()),
        }
    }
}
