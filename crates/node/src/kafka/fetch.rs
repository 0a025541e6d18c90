//! Fetch requests: waiting for records in many partitions, and reading them within the request's limits.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use duramen_types::{Offset, batch};
use futures::future::select_all;
use tokio::sync::futures::OwnedNotified;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{ErrorCode, KafkaResult};
use crate::read::{Chunk, ChunkReader, RawBatch, Reads};
use crate::topics::lookup::{Directory, Items, Located, Lookup, Partition};
use crate::topics::past::View;

/// The most bytes of records in a response, unless its first batch is larger.
const MAX_RESPONSE_BYTES: usize = 8 << 20;
/// The total size of the responses that are being read or sent.
const SEND_BUDGET_BYTES: usize = 128 << 20;
const MAX_WAIT: Duration = Duration::from_secs(300);
/// How long a request waits for slow partitions in total. After that, each further partition gets [`MIN_READ_TIME`], so that an
/// unresponsive archive doesn't starve the partitions that are local.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_READ_TIME: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Copy)]
pub struct FetchPosition {
    pub offset: i64,
    /// The leader epoch that the client assumes, or -1.
    pub leader_epoch: i32,
    pub max_bytes: usize,
}

#[derive(Debug, Clone, Copy)]
pub struct FetchLimits {
    pub max_wait: Duration,
    pub min_bytes: usize,
    pub max_bytes: usize,
}

#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct FetchedPartition {
    /// Whole batches when the parts are concatenated. The first batch may start before the requested offset.
    pub records: Vec<Bytes>,
    pub first: Offset,
    pub tail: Offset,
    /// The end of what a `read_committed` consumer may read. Without transactions it is the tail.
    pub last_stable: Offset,
    /// The leader epoch of the record before the requested offset.
    pub(super) preceding_epoch: i32,
}

#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Fetched {
    /// In the order of the request.
    pub partitions: Vec<KafkaResult<FetchedPartition>>,
    /// The total size of the records.
    pub bytes: usize,
    /// The records' share of the send budget. Keep it until they are sent.
    pub reservation: Option<OwnedSemaphorePermit>,
    /// A partition has records that are not in this response.
    has_more: bool,
}

/// A partition with a valid position.
struct Source<'a> {
    partition: &'a Partition,
    found: Located,
    from: Offset,
    max_bytes: usize,
}

#[derive(Debug)]
pub(crate) struct Fetching {
    directory: Arc<Directory>,
    pub(super) chunks: ChunkReader,
    budget: Arc<Semaphore>,
}

impl Fetching {
    pub(super) fn new(directory: Arc<Directory>, reads: Arc<Reads>) -> Self {
        Self {
            directory,
            chunks: ChunkReader::new(reads),
            budget: Arc::new(Semaphore::new(SEND_BUDGET_BYTES)),
        }
    }

    /// Whether unsent responses may be delaying other fetches.
    pub(crate) fn is_short_of_memory(&self) -> bool {
        self.budget.available_permits() < MAX_RESPONSE_BYTES
    }

    /// Responds when there are `min_bytes` of records, when a partition has an error, or after `max_wait`. No memory is held meanwhile.
    pub(crate) async fn fetch(
        &self,
        view: &View,
        items: &Items<(FetchPosition, i32)>,
        limits: FetchLimits,
    ) -> Fetched {
        let deadline = Instant::now() + limits.max_wait.min(MAX_WAIT);
        // The total of the partitions' appended bytes at which the response has `min_bytes`.
        let mut enough = 0;
        loop {
            let mut lookup = self.directory.lookup(view);
            let mut sources = Vec::with_capacity(items.len());
            for item in items {
                sources.push(locate(&mut lookup, item).await);
            }
            let is_due =
                sources.is_empty() || sources.iter().any(Result::is_err) || Instant::now() >= deadline;
            let appended: u64 = sources.iter().flatten().map(|source| source.found.appended_bytes).sum();
            if is_due || appended >= enough {
                let fetched = self.read(&sources, limits.max_bytes.min(MAX_RESPONSE_BYTES)).await;
                if is_due || fetched.has_more || fetched.bytes >= limits.min_bytes {
                    return fetched;
                }
                enough = appended + (limits.min_bytes - fetched.bytes) as u64;
            }
            if !view.is_live() {
                sleep_until(deadline).await;
            } else if let Some(changes) = subscribe(&sources) {
                let _ = timeout_at(deadline, select_all(changes)).await;
            }
        }
    }

    async fn read(&self, sources: &[KafkaResult<Source<'_>>], max_bytes: usize) -> Fetched {
        let mut fetched = Fetched::default();
        if sources.iter().flatten().any(|source| source.from < source.found.tail) {
            // The client's limits don't bound the first batch, so the reservation can't depend on them.
            fetched.reservation =
                Arc::clone(&self.budget).acquire_many_owned(MAX_RESPONSE_BYTES as u32).await.ok();
        }
        let deadline = Instant::now() + READ_TIMEOUT;
        for source in sources {
            let read = match source {
                Ok(source) => self.read_partition(source, max_bytes, deadline, &mut fetched).await,
                Err(error) => Err(error.clone()),
            };
            fetched.has_more |= read.is_err();
            fetched.partitions.push(read);
        }
        if let Some(reservation) = &mut fetched.reservation {
            drop(reservation.split(MAX_RESPONSE_BYTES.saturating_sub(fetched.bytes)));
        }
        fetched
    }

    async fn read_partition(
        &self,
        source: &Source<'_>,
        max_total: usize,
        deadline: Instant,
        fetched: &mut Fetched,
    ) -> KafkaResult<FetchedPartition> {
        let Located { id, first, tail, appended_bytes, ref epochs, .. } = source.found;
        let max_bytes = source.max_bytes.min(max_total.saturating_sub(fetched.bytes));
        let at_least_one = fetched.bytes == 0;
        let mut records = Vec::new();
        let mut copied = BytesMut::new();
        let mut end = source.from;
        if source.from < tail && (max_bytes > 0 || at_least_one) {
            let estimate = appended_bytes
                .div_ceil(tail.get())
                .saturating_mul(tail.since(source.from))
                .min(max_bytes as u64);
            let deadline = deadline.max(Instant::now() + MIN_READ_TIME);
            let chunk = Chunk {
                name: &source.partition.stream,
                stream: id,
                offsets: source.from..tail,
                max_bytes,
                at_least_one,
                deadline,
            };
            let sink = |RawBatch { bytes, base, may_be_kept }: RawBatch<'_>| {
                fetched.bytes += bytes.len();
                if may_be_kept {
                    batch::put_served(
                        &mut copied,
                        &bytes[..batch::SERVED_PREFIX_BYTES],
                        base,
                        epochs.at(base),
                    );
                    return records
                        .extend([copied.split().freeze(), bytes.slice(batch::SERVED_PREFIX_BYTES..)]);
                }
                if records.is_empty() && copied.is_empty() {
                    copied.reserve(bytes.len().max(estimate as usize));
                }
                batch::put_served(&mut copied, bytes, base, epochs.at(base));
            };
            end = Box::pin(self.chunks.read(chunk, sink)).await?;
        }
        records.extend((!copied.is_empty()).then(|| copied.freeze()));
        fetched.has_more |= end < tail;
        let preceding_epoch = epochs.at(Offset::new(source.from.get().saturating_sub(1)));
        Ok(FetchedPartition { records, first, tail, last_stable: tail, preceding_epoch })
    }
}

async fn locate<'a>(
    lookup: &mut Lookup<'_>,
    item: &'a KafkaResult<(Partition, (FetchPosition, i32))>,
) -> KafkaResult<Source<'a>> {
    let (partition, (position, last_epoch)) = item.as_ref().map_err(Clone::clone)?;
    let from = u64::try_from(position.offset).map_or(Offset::MAX, Offset::new);
    let mut found = lookup.led(partition).await?;
    // A deposed leader must not make a consumer reset its position.
    if !(found.first..=found.tail).contains(&from) {
        found = lookup.latest(partition).await?;
    }
    let found = found.in_epoch(position.leader_epoch)?;
    // The client has learned the new epoch, but has not checked its position. This error makes it do so.
    if *last_epoch >= 1
        && *last_epoch != found.epochs.current()
        && from > found.restored_end_of_epoch(*last_epoch).1
    {
        return Err(ErrorCode::FencedLeaderEpoch.into());
    }
    if !(found.first..=found.tail).contains(&from) {
        return Err(ErrorCode::OffsetOutOfRange.into());
    }
    Ok(Source { partition, found, from, max_bytes: position.max_bytes })
}

/// Subscribes to the changes of the partitions. Returns `None` if one has changed since it was found.
fn subscribe(sources: &[KafkaResult<Source<'_>>]) -> Option<Vec<Pin<Box<OwnedNotified>>>> {
    let subscribe = |Source { found, .. }: &Source<'_>| {
        let change = Box::pin(found.shard.view.follow(found.id).notified_owned());
        (found.current_tail()? == found.tail).then_some(change)
    };
    sources.iter().flatten().map(subscribe).collect()
}
