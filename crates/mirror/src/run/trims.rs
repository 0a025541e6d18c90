//! Copies the trims that the copy's retention explains, and makes the others pending.

use std::collections::BTreeMap;

use duramen_client::{ReadFrom, ReadOptions};
use duramen_types::mirror::{ChangeKind, PartitionSync, PendingChange};
use duramen_types::{Clock as _, Offset, SystemClock, counted};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::Session;
use super::discovery::View;
use crate::Result;
use crate::coverage::Coverage;
use crate::kafka::Partition;
use crate::kafka::offsets::Offsets;
use crate::settings::{RETENTION_BYTES, RETENTION_MS, limit};
use crate::stored::pending_change;

const CONCURRENT_PARTITIONS: usize = 16;

enum Decision {
    Trim,
    Defer,
}

/// Returns the trims to store. The partitions must be copied up to their watermarks.
pub(super) async fn plan(
    session: &Session<'_>,
    view: &View,
    starts: &Offsets,
    watermarks: &Offsets,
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
        stream::iter(&moved).map(|(partition, _, start)| decide(session, view, partition, *start));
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
        {
            change.has_duplicates = earlier.has_duplicates;
            // Only the earlier offsets show where a restore has begun.
            if change.offsets != earlier.offsets {
                let status = session.mirror.status(None).await?;
                let coverage = Coverage { status: &status, name: topic, copy: &view.topics[topic] };
                change.has_duplicates =
                    Box::pin(coverage.has_restored_records(&session.mirror.client)).await?;
            }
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
    });
    undone.map(|(partition, _)| (format!("topic {}", partition.topic), REASON.to_owned())).collect()
}

async fn decide(
    session: &Session<'_>,
    view: &View,
    partition: &Partition,
    start: Offset,
) -> Result<Decision> {
    let topic = &view.topics[&partition.topic].topic.config;
    let pending = |kind| view.status.pending.get(&(partition.topic.clone(), kind));
    if session.config.accepts_changes_of(partition.topic.as_str()) {
        return Ok(Decision::Trim);
    } else if pending(ChangeKind::Trim).is_some_and(|change| change.offsets.contains_key(&partition.index)) {
        // It waits for the operator even after its records have grown old.
        return Ok(Decision::Defer);
    }
    let has_same_settings = pending(ChangeKind::Settings).is_none();
    if has_same_settings && topic.allows_deletion() && limit(&topic.settings, RETENTION_BYTES).is_some() {
        return Ok(Decision::Trim);
    }
    let reader = |from| {
        session.mirror.client.reader(
            &partition.stream(),
            ReadOptions { from, limit_records: Some(1), ..ReadOptions::default() },
        )
    };
    let Some(first) = reader(ReadFrom::Earliest).next().await?.filter(|first| first.offset < start) else {
        return Ok(Decision::Trim);
    };
    if !topic.allows_deletion() {
        return Ok(Decision::Defer);
    }
    let Some(retention) = limit(&topic.settings, RETENTION_MS) else {
        return Ok(Decision::Defer);
    };
    // The brokers' clocks may be ahead.
    let tolerance = (retention / 100).min(60_000);
    let cutoff = (SystemClock::new().now().as_micros() / 1000 + tolerance).saturating_sub(retention);
    let is_undated_and_young = first.record.timestamp < 0 && first.time.as_micros() / 1000 > cutoff;
    let first_young = reader(ReadFrom::Timestamp(cutoff.cast_signed())).next().await?;
    Ok(if is_undated_and_young || first_young.is_some_and(|young| young.offset < start) {
        Decision::Defer
    } else {
        Decision::Trim
    })
}
