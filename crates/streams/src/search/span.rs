//! Turns the bounds of a search into the offsets of each partition.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, Result, SearchQuery, StreamInfo, TopicPosition};
use duramen_replication::time::rfc3339;
use duramen_shards::catalog::PartitionInfo;
use duramen_shards::positions::check_settled;
use duramen_state::{Layout, ShardState};
use duramen_types::{HybridTime, Offset, StreamId};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};

use crate::read::{Reads, RestoreTime};

/// A lookup in the archive takes several round trips, so those of one request overlap.
pub(super) const CONCURRENT_PARTITIONS: usize = 16;

/// The part of one partition that a search covers.
#[derive(Debug)]
pub(super) struct Span {
    pub(super) stream: StreamInfo,
    pub(super) layout: Layout,
    pub(super) partition: u32,
    pub(super) offsets: Range<Offset>,
    /// The number of records before the search's end that open transactions hold back.
    pub(super) held_records: u64,
    /// A lower bound for their log times. It is zero if those transactions have just ended.
    pub(super) held_since: HybridTime,
    /// A restore may have given the records up to this time their log times. It is zero if no restore is known.
    pub(super) restored: HybridTime,
}

impl Span {
    /// Rejects an end that would leave out records only because a restore or compaction has given them later times.
    pub(super) fn check_has_times(&self, before: HybridTime) -> Result<()> {
        let first = self.layout.piece_at(self.offsets.start);
        if let Some(time) =
            first.time.filter(|time| before <= *time && *time > self.restored && !first.is_gap())
        {
            let message = format!(
                "the compacted records of {} all have the log time {}; choose a later `before`",
                self.stream.stream,
                rfc3339(time)
            );
            return Err(Error::new(Code::InvalidArgument, message));
        }
        if before > self.restored {
            return Ok(());
        }
        let message = format!(
            "a restore gave the records of {} new log times, up to {}; choose a later `before`, or search with `as_of` before that restore",
            self.stream.stream,
            rfc3339(self.restored)
        );
        Err(Error::new(Code::InvalidArgument, message))
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Bounds<'a> {
    pub(super) start: TopicPosition,
    pub(super) end: Option<TopicPosition>,
    pub(super) from_offsets: &'a [Offset],
    pub(super) partition: Option<u32>,
    pub(super) is_compacted: bool,
}

impl<'a> Bounds<'a> {
    pub(super) fn of(query: &'a SearchQuery) -> Result<Self> {
        if query.before.is_some() && query.before < query.since {
            return Err(Error::new(
                Code::InvalidArgument,
                "the time `since` is later than `before`; swap them",
            ));
        }
        let start = query.since.map(start_of).max(query.from).unwrap_or_default();
        Ok(Self {
            start,
            end: query.before.map(start_of),
            from_offsets: &query.from_offsets,
            partition: query.partition,
            is_compacted: query.compacted,
        })
    }

    pub(super) async fn select(
        self,
        reads: &Reads,
        mut partitions: Vec<PartitionInfo>,
    ) -> Result<Vec<Arc<Span>>> {
        let StreamInfo { stream: topic, id, created, .. } = partitions[0].stream.clone();
        let state = reads.cluster.states().known_of(&topic).await?;
        let restored = reads.restore_times.get(&reads.as_of, &state, &topic, id, created).await;
        if let Some(index) = self.partition {
            partitions.retain(|found| index_of(&found.stream) == index);
            if partitions.is_empty() {
                return Err(Error::new(
                    Code::UnknownStream,
                    format!("topic {topic} has no partition {index}"),
                ));
            }
        }
        // A record with a replaced time may be older than any earlier match, even one in another partition.
        let replaced = partitions.iter().filter_map(last_replaced_time).max().unwrap_or_default();
        let spans = Vec::from_iter(
            partitions.into_iter().map(|stream| self.span(reads, stream, restored, replaced).boxed()),
        );
        stream::iter(spans).buffered(CONCURRENT_PARTITIONS).try_collect().await
    }

    /// Returns the span of one partition that the search covers. `topic_restored` is the time of partition 0, which a restore swaps in
    /// last. `replaced` is the latest [`last_replaced_time`] of the searched partitions.
    async fn span(
        self,
        reads: &Reads,
        found: PartitionInfo,
        topic_restored: HybridTime,
        replaced: HybridTime,
    ) -> Result<Arc<Span>> {
        let PartitionInfo { stream, mut layout, stable, .. } = found;
        if !self.is_compacted {
            layout = reads.uncompacted(stream.shard, &layout).await?;
        }
        let partition = index_of(&stream);
        let from = self.from_offsets.get(partition as usize).copied().unwrap_or(stream.first);
        if !(stream.first..=stream.next).contains(&from) {
            let StreamInfo { stream, first, next, .. } = stream;
            let message = format!(
                "stream {stream}: offset {from} is not between its first readable offset {first} and its tail {next}"
            );
            return Err(Error::new(Code::OutOfRange, message).with_first_readable(first).with_tail(next));
        }
        let start = offset_at(reads, &stream, &layout, partition, self.start).await?.min(stable).max(from);
        let end = match self.end {
            Some(end) => offset_at(reads, &stream, &layout, partition, end).await?,
            None => stream.next,
        };
        let state = reads.cluster.states().known_of(&stream.stream).await?;
        if stable < stream.next {
            check_settled(&state.get(), reads.local.history.id(), &stream.stream, stream.id)?;
        }
        let restored = match RestoreTime::of(&state.get(), stream.id, stream.created) {
            RestoreTime::Known(time) => time,
            RestoreTime::AtMost(bound) => bound.min(topic_restored),
        };
        let restored = restored.max(replaced);
        let held_records = layout.count(stable..end.max(stable));
        let held_since = opening_time(&state.get(), stream.id, stable).unwrap_or_default();
        let offsets = start..end.min(stable).max(start);
        Ok(Arc::new(Span { stream, layout, partition, offsets, held_records, held_since, restored }))
    }
}

/// When the transaction that holds a stream back at `stable` first wrote to the shard, if it is still open.
fn opening_time(state: &ShardState, stream: StreamId, stable: Offset) -> Option<HybridTime> {
    let open = &state.transactions().open;
    let (first, key) = open.of_stream(stream).next()?;
    (first <= stable).then(|| open.all()[&key].opened)
}

/// The latest log time that a restore has given to a readable record. Even a revert does that, if it takes compacted records.
fn last_replaced_time(found: &PartitionInfo) -> Option<HybridTime> {
    let pieces = found.layout.pieces().iter();
    let readable = pieces.filter(|piece| !piece.is_gap() && piece.end > found.stream.first);
    readable.filter_map(|piece| piece.time).max()
}

pub(super) fn index_of(stream: &StreamInfo) -> u32 {
    stream.stream.name.partition_index()
}

/// An upper bound for the log times of the partition's records. An instant restore appends nothing, but gives its records a later time.
pub(super) fn last_time(stream: &StreamInfo, layout: &Layout) -> HybridTime {
    stream.last_append.max(layout.last_assigned_time())
}

/// The position before all records of a time.
pub(super) fn start_of(time: HybridTime) -> TopicPosition {
    TopicPosition { time, ..TopicPosition::default() }
}

/// The offset of the partition's first record at or after `position`.
async fn offset_at(
    reads: &Reads,
    stream: &StreamInfo,
    layout: &Layout,
    partition: u32,
    position: TopicPosition,
) -> Result<Offset> {
    let offsets = stream.first..stream.next;
    let after = |time| {
        let offsets = offsets.clone();
        async move {
            match time {
                HybridTime::ZERO => Ok(offsets.start),
                _ if time >= last_time(stream, layout) || offsets.is_empty() => Ok(offsets.end),
                _ => {
                    reads
                        .first_after(
                            &reads.local.shards.route(stream.shard),
                            &stream.stream,
                            layout,
                            offsets,
                            time,
                        )
                        .await
                }
            }
        }
    };
    let earlier = position.time.before(Duration::from_micros(1));
    match partition.cmp(&position.partition) {
        Ordering::Less => after(position.time).await,
        Ordering::Greater => after(earlier).await,
        Ordering::Equal => Ok(position.offset.min(after(position.time).await?).max(after(earlier).await?)),
    }
}
