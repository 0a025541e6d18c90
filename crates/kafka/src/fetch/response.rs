//! Fills one fetch response with local records, and with the archived records that are ready.

use bytes::{Bytes, BytesMut};
use duramen_state::EpochHistory;
use duramen_streams::read::{
    AbortFilter, Chunk, ChunkEnd, ColdRequest, Prefetched, RawBatch, Room, StreamKey,
};
use duramen_streams::topics::KafkaResult;
use duramen_types::batch::Shape;
use duramen_types::{Offset, batch};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::send_budget::MAX_RESPONSE_BYTES;
use super::{FetchState, Fetched, FetchedPartition, Fetching, READ_TIMEOUT, Source};
use crate::{Isolation, Quirk};

/// The smallest response that starts a prefetch. After a smaller one, the next is read too quickly to gain from it.
const MIN_PREFETCH_BYTES: usize = 256 << 10;

/// What a connection's next response must serve first, so that nothing starves.
#[derive(Debug, Default)]
pub(super) struct Turns {
    /// The first local partition that got nothing. The node sets the order, because the client doesn't know of [`MAX_RESPONSE_BYTES`].
    pub(super) passed_over: Option<StreamKey>,
    /// Whether archived records come first. This alternates while they compete with local ones, because only a response's first batch may be
    /// oversized.
    is_archive_first: bool,
}

/// A partition that has records, with its position in the request.
type Behind<'a> = (usize, &'a Source<'a>);

pub(super) struct Response<'a> {
    fetching: &'a Fetching,
    state: &'a FetchState,
    sources: &'a [KafkaResult<Source<'a>>],
    /// The limit that the client has asked for.
    max_bytes: usize,
    fetched: Fetched,
    /// The size of the batches that were read and dropped. It counts against the limits, which bounds the work of a request.
    hidden_bytes: usize,
}

impl<'a> Response<'a> {
    pub(super) fn new(
        fetching: &'a Fetching,
        state: &'a FetchState,
        sources: &'a [KafkaResult<Source<'a>>],
        max_bytes: usize,
        cold_reservation: Option<OwnedSemaphorePermit>,
    ) -> Self {
        let empty = |source: &KafkaResult<Source<'_>>| {
            let Source { found, requested, read_replica, .. } = source.as_ref().map_err(Clone::clone)?;
            Ok(FetchedPartition {
                records: Vec::new(),
                first: found.first,
                tail: found.tail,
                last_stable: found.stable,
                read_replica: *read_replica,
                preceding_epoch: found.epochs.at(Offset::new(requested.get().saturating_sub(1))),
            })
        };
        let partitions = sources.iter().map(empty).collect();
        let fetched = Fetched { partitions, cold_reservation, ..Fetched::default() };
        Self { fetching, state, sources, max_bytes, fetched, hidden_bytes: 0 }
    }

    /// Reads the records. If the request `is_patient`, the response stays empty while archived records are loading.
    pub(super) async fn fill(mut self, quota_bytes: usize, is_patient: bool) -> Fetched {
        let FetchState { catch_up, turns, .. } = self.state;
        let behind: Vec<Behind<'a>> = (self.sources.iter().enumerate())
            .filter_map(|(position, source)| Some((position, source.as_ref().ok()?)))
            .filter(|(_, source)| source.from < source.limit())
            .collect();
        let cold_keys = catch_up.follow(behind.iter().map(|(_, source)| (source.key(), source.from)));
        let (mut cold, local): (Vec<_>, Vec<_>) =
            behind.into_iter().partition(|(_, source)| cold_keys.contains(&source.key()));
        if is_patient && catch_up.is_loading() {
            catch_up.read_ahead();
            return Fetched { is_cold: true, ..self.fetched };
        }
        let whole = self.max_bytes.min(quota_bytes).min(MAX_RESPONSE_BYTES);
        let is_shared = !local.is_empty() && !cold.is_empty() && catch_up.ready_bytes() > 0;
        let is_archive_first = is_shared && {
            let mut turns = turns.lock();
            turns.is_archive_first ^= true;
            turns.is_archive_first
        };
        if is_archive_first {
            self.take_cold(&cold, whole / 2).await;
            Box::pin(self.read_local(local, whole)).await;
        } else {
            if !local.is_empty() {
                cold.extend(
                    Box::pin(self.read_local(local, if is_shared { whole / 2 } else { whole })).await,
                );
            }
            self.take_cold(&cold, whole).await;
        }
        catch_up.read_ahead();
        self.fetched.is_cold = !cold.is_empty();
        self.fetched.has_more |= self.fetched.is_cold || self.fetched.partitions.iter().any(Result::is_err);
        self.fetched
    }

    /// What may be added before the response has `limit` bytes.
    const fn room(&self, limit: usize) -> Room {
        Room {
            bytes: limit.saturating_sub(self.fetched.bytes + self.hidden_bytes),
            at_least_one: self.fetched.bytes == 0,
        }
    }

    /// Adds local records up to `limit` bytes, and returns the partitions that have turned out to be cold.
    async fn read_local(&mut self, mut local: Vec<Behind<'a>>, limit: usize) -> Vec<Behind<'a>> {
        let passed_over = self.state.turns.lock().passed_over;
        let first = local.iter().position(|(_, source)| Some(source.key()) == passed_over);
        local.rotate_left(first.unwrap_or_default());
        let reservation = self.fetching.budget.reserve_local().await;
        let (share, bulk_reservation) = self.fetching.budget.local_share(self.room(limit).bytes);
        let deadline = Instant::now() + READ_TIMEOUT;
        let before = self.fetched.bytes;
        let limit = limit.min(before + share);
        let mut cold = Vec::new();
        let mut prefetched = self.fetching.prefetches.take(self.state.prefetch, deadline).await;
        // The partitions that still have local records, each with its next offset.
        let mut unfinished = Vec::new();
        let takes_turns = limit < self.max_bytes;
        let mut unread = &local[..];
        while let [(position, source), rest @ ..] = unread {
            let room = self.room(limit);
            match self.read_partition(*position, source, room, deadline, &mut prefetched).await {
                // If the response is full, each further partition would be read in vain. An oversized batch needs the next first turn.
                Ok(Some(end)) if end == source.from && (room.bytes < source.max_bytes || takes_turns) => {
                    break;
                }
                Ok(Some(end)) if end < source.end() => unfinished.push((*source, end)),
                Ok(Some(_)) => {}
                Ok(None) => cold.push((*position, *source)),
                Err(error) => self.fetched.partitions[*position] = Err(error),
            }
            unread = rest;
        }
        self.fetched.has_more |= !(unread.is_empty() && unfinished.is_empty() && cold.is_empty());
        self.fetched.passed_over =
            if takes_turns { unread.first().map(|(_, source)| source.key()) } else { None };
        let bytes = self.fetched.bytes - before;
        self.fetched.reservation = reservation.map(|permit| shrunk(permit, bytes));
        self.fetched.bulk_reservation = bulk_reservation.map(|permit| shrunk(permit, bytes));
        if bytes >= MIN_PREFETCH_BYTES {
            let next = unread.iter().map(|(_, source)| (*source, source.from)).chain(unfinished);
            let chunks = chunks_within(next, limit, deadline);
            self.fetching.prefetches.start(self.state.prefetch, prefetched, &chunks, limit);
        }
        cold
    }

    /// Adds one partition's local records. Returns the offset after the last batch, or `None` if the partition is cold.
    async fn read_partition(
        &mut self,
        position: usize,
        source: &Source<'_>,
        room: Room,
        deadline: Instant,
        prefetched: &mut Prefetched,
    ) -> KafkaResult<Option<Offset>> {
        let Source { found, from, .. } = source;
        let max_bytes = source.max_bytes.min(room.bytes);
        if max_bytes == 0 && !room.at_least_one {
            return Ok(Some(*from));
        }
        let mut records = Records::new(&found.epochs, source.estimate(*from).min(max_bytes));
        let chunk = Chunk { max_bytes, at_least_one: room.at_least_one, ..source.chunk(*from, deadline) };
        let mut unfiltered = Vec::new();
        let sink = |batch| {
            if found.layout.aborted().is_some() { unfiltered.push(batch) } else { records.push(&batch) }
        };
        match self.fetching.reads.read_chunk(chunk, prefetched, sink).await? {
            ChunkEnd::At(end) => {
                self.filter(source, &unfiltered, &mut records).await?;
                self.fetched.local_records += end.since(*from).saturating_sub(records.missing);
                self.add(position, source, records);
                Ok(Some(end))
            }
            ChunkEnd::Cold(miss) => Ok(self.state.catch_up.add(miss, *from..source.end()).map(|()| None)?),
        }
    }

    /// Adds the batches that the consumer may see.
    async fn filter(
        &self,
        source: &Source<'_>,
        batches: &[RawBatch],
        records: &mut Records<'_>,
    ) -> KafkaResult<()> {
        let Source { found, partition, isolation, .. } = source;
        let shard = (&found.shard).into();
        let filter = AbortFilter {
            reads: &self.fetching.reads,
            shard: &shard,
            name: &partition.stream,
            layout: &found.layout,
        };
        for batch in batches {
            let is_hidden = match isolation {
                Isolation::ReadCommitted => filter.hides(batch.base, &batch.bytes).await?,
                Isolation::ReadUncommitted => filter.is_page(batch.base, &batch.bytes),
            };
            if is_hidden { records.skip(batch) } else { records.push(batch) }
        }
        Ok(())
    }

    async fn take_cold(&mut self, cold: &[Behind<'_>], limit: usize) {
        if cold.is_empty() || self.state.catch_up.ready_bytes() == 0 {
            return self.add_cold(cold, limit).await;
        }
        self.fetching.catch_ups.throttle.run(self.add_cold(cold, limit)).await;
    }

    /// Adds the archived records that are ready, as far as the send budget has room now.
    async fn add_cold(&mut self, cold: &[Behind<'_>], limit: usize) {
        let reserved = self.fetched.cold_reservation.take();
        if cold.is_empty() {
            return;
        }
        let catch_up = &self.state.catch_up;
        let room = self.room(limit);
        let budget = &self.fetching.budget;
        let reservation = reserved.or_else(|| budget.try_reserve_cold(catch_up.ready_bytes()));
        let bytes =
            reservation.as_ref().map_or(0, OwnedSemaphorePermit::num_permits).min(budget.cold_share());
        let room = Room { bytes: room.bytes.min(bytes), at_least_one: room.at_least_one && bytes > 0 };
        let request = |(_, source): &Behind<'_>| ColdRequest {
            key: source.key(),
            offsets: source.from..source.end(),
            max_bytes: source.max_bytes,
        };
        let taken = catch_up.take(&Vec::from_iter(cold.iter().map(request)), room);
        let before = self.fetched.bytes;
        for (&(position, source), batches) in cold.iter().zip(taken) {
            match batches {
                Ok(batches) => {
                    let copied = batches
                        .iter()
                        .filter(|batch| !batch.may_be_kept)
                        .map(|batch| batch.bytes.len())
                        .sum();
                    let mut records = Records::new(&source.found.epochs, copied);
                    match self.filter(source, &batches, &mut records).await {
                        Ok(()) => self.add(position, source, records),
                        Err(error) => self.fetched.partitions[position] = Err(error),
                    }
                }
                Err(error) => self.fetched.partitions[position] = Err(error.into()),
            }
        }
        self.fetched.cold_bytes = self.fetched.bytes - before;
        self.fetched.cold_reservation = reservation.map(|permit| shrunk(permit, self.fetched.cold_bytes));
    }

    fn add(&mut self, position: usize, source: &Source<'_>, mut records: Records<'_>) {
        // No later record would take the consumer's position across this gap.
        if let Some(end) = records.gap_end.filter(|end| *end >= source.limit())
            && !self.state.quirks.has(Quirk::WaitAtGaps)
        {
            records.last_hidden = end.previous();
        }
        self.fetched.has_more |= source.end() < source.limit();
        self.hidden_bytes += records.hidden_bytes;
        if let Some(end) = records.gap_end
            && records.is_empty()
        {
            self.state.gaps.insert((source.found.shard.id, source.found.id), source.requested..end);
            self.fetched.has_found_gap = true;
        }
        if let Ok(partition) = &mut self.fetched.partitions[position] {
            partition.records = records.finish();
            self.fetched.bytes += partition.records.iter().map(Bytes::len).sum::<usize>();
        }
    }
}

/// The chunks that a response of `limit` bytes is expected to take from these partitions and offsets.
fn chunks_within<'a>(
    next: impl Iterator<Item = (&'a Source<'a>, Offset)>,
    mut limit: usize,
    deadline: Instant,
) -> Vec<Chunk<'a>> {
    let chunk = |(source, from): (&'a Source<'a>, Offset)| {
        let has_room = limit > 0;
        limit = limit.saturating_sub(source.estimate(from));
        has_room.then(|| source.chunk(from, deadline))
    };
    next.map_while(chunk).collect()
}

/// Returns the part of a reservation that exceeds `bytes` to its budget.
fn shrunk(mut reservation: OwnedSemaphorePermit, bytes: usize) -> OwnedSemaphorePermit {
    drop(reservation.split(reservation.num_permits().saturating_sub(bytes)));
    reservation
}

/// One partition's batches as a consumer receives them. Small batches are copied into one buffer.
struct Records<'a> {
    epochs: &'a EpochHistory,
    parts: Vec<Bytes>,
    copied: BytesMut,
    /// The expected size of the copied batches.
    estimate: usize,
    /// The number of offsets without a record, and the end of the last empty batch.
    missing: u64,
    gap_end: Option<Offset>,
    /// The last offset of a hidden batch that no record follows.
    last_hidden: Option<Offset>,
    hidden_bytes: usize,
}

impl<'a> Records<'a> {
    fn new(epochs: &'a EpochHistory, estimate: usize) -> Self {
        Self {
            epochs,
            parts: Vec::new(),
            copied: BytesMut::new(),
            estimate,
            missing: 0,
            gap_end: None,
            last_hidden: None,
            hidden_bytes: 0,
        }
    }

    fn is_empty(&self) -> bool {
        self.parts.is_empty() && self.copied.is_empty() && self.last_hidden.is_none()
    }

    fn skip(&mut self, RawBatch { bytes, base, .. }: &RawBatch) {
        let Shape { span, .. } = Shape::of(bytes).expect("a stored batch has a valid header");
        self.missing += u64::from(span);
        self.last_hidden = base.plus(span.into()).previous();
        self.hidden_bytes += bytes.len();
    }

    fn push(&mut self, RawBatch { bytes, base, may_be_kept, .. }: &RawBatch) {
        let Shape { count, span } = Shape::of(bytes).expect("a stored batch has a valid header");
        self.missing += u64::from(span - count);
        if count == 0 {
            self.gap_end = Some(base.plus(span.into()));
            return;
        }
        self.last_hidden = None;
        // The batch of an image may span several epochs.
        let epoch = self.epochs.at(base.plus(u64::from(span - 1)));
        if *may_be_kept {
            batch::put_served(&mut self.copied, &bytes[..batch::SERVED_PREFIX_BYTES], *base, epoch);
            return self
                .parts
                .extend([self.copied.split().freeze(), bytes.slice(batch::SERVED_PREFIX_BYTES..)]);
        }
        if self.is_empty() {
            self.copied.reserve(bytes.len().max(self.estimate));
        }
        batch::put_served(&mut self.copied, bytes, *base, epoch);
    }

    fn finish(mut self) -> Vec<Bytes> {
        // Streams, Connect and Spark wait until their position has reached the tail.
        if let Some(last) = self.last_hidden {
            batch::put_served(&mut self.copied, &batch::abort_marker(), last, self.epochs.at(last));
        }
        if !self.copied.is_empty() {
            self.parts.push(self.copied.freeze());
        }
        self.parts
    }
}
