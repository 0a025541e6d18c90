//! The batches of one stream, in order, from memory, the WAL, the archive or another node. Native and Kafka reads both use it.

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, ReadBatch, Result};
use duramen_archive::Blocking;
use duramen_replication::index::Row;
use duramen_shards::archiving::{ColdReader, ReadPurpose};
use duramen_shards::call::{Call, attended};
use duramen_shards::errors::corrupt;
use duramen_shards::shard_map::ShardRef;
use duramen_state::Layout;
use duramen_telemetry::{ReadSource, traced_step};
use duramen_types::batch::Batch;
use duramen_types::transaction::Aborted;
use duramen_types::{HybridTime, Index, Offset, Piece};
use futures::future::BoxFuture;
use tracing::Instrument as _;

use super::extent::Scope;
use super::miss::{Miss, missing_offset, not_indexed};
use super::permits::ReadPermit;
use super::remote::{self, RemoteBatches, RemoteTail, Target};
use super::wal_batches::{ReadError, WalBatch, WalRead};
use super::{AbortFilter, Extent, Reads};

/// The bytes that a cold read serves before it offers its permit to other reads.
const COLD_BYTES_PER_PERMIT: u64 = 16 << 20;

/// A position in a stream, with its read-ahead and limits. It never waits for new records.
#[derive(Debug)]
pub(super) struct BatchSource {
    reads: Arc<Reads>,
    extent: Extent,
    layout: Layout,
    /// The piece that holds `next`. The read-ahead belongs to it.
    piece: Piece,
    next: Offset,
    /// The number of requested records in the last fetched batch.
    fetched_records: u64,
    /// The stored size of the batches that were replaced with gaps.
    hidden_bytes: u64,
    records_left: u64,
    bytes_left: u64,
    served: bool,
    /// Rows from the hot index that are not served yet.
    rows: VecDeque<Row>,
    /// The batches of the first rows, as far as they are fetched.
    batches: VecDeque<WalBatch>,
    last_entry: Option<Index>,
    cold: Option<ColdReader>,
    remote: RemoteBatches,
    purpose: ReadPurpose,
    is_for_client: bool,
    is_raw: bool,
    /// The permit for the data that is fetched and not served yet.
    permit: Option<ReadPermit>,
    /// The bytes served since the permit was acquired.
    bytes_since_permit: u64,
}

impl BatchSource {
    pub(super) fn new(reads: Arc<Reads>, extent: Extent, layout: Layout, next: Offset) -> Self {
        Self {
            reads,
            extent,
            piece: layout.piece_at(next),
            layout,
            fetched_records: 0,
            hidden_bytes: 0,
            next,
            records_left: u64::MAX,
            bytes_left: u64::MAX,
            served: false,
            rows: VecDeque::new(),
            batches: VecDeque::new(),
            last_entry: None,
            cold: None,
            remote: RemoteBatches::default(),
            purpose: ReadPurpose::Ordinary,
            is_for_client: false,
            is_raw: false,
            permit: None,
            bytes_since_permit: 0,
        }
    }

    pub(super) fn for_bulk_copy(self) -> Self {
        Self { purpose: ReadPurpose::BulkCopy, ..self }
    }

    /// Returns batches as they are stored, without a copy, so they pin the buffers that they were read into.
    pub(super) fn raw(self) -> Self {
        Self { is_raw: true, ..self }
    }

    /// Makes fetches wait for a permit, as the reads of clients must.
    pub(super) const fn use_permits(&mut self) {
        self.is_for_client = true;
    }

    pub(super) const fn set_limits(&mut self, records: u64, bytes: u64) {
        self.records_left = records;
        self.bytes_left = bytes;
    }

    pub(super) const fn extent(&self) -> &Extent {
        &self.extent
    }

    pub(super) const fn position(&self) -> Offset {
        self.next
    }

    pub(super) const fn hidden_bytes(&self) -> u64 {
        self.hidden_bytes
    }

    pub(super) const fn layout(&self) -> &Layout {
        &self.layout
    }

    pub(super) const fn piece(&self) -> &Piece {
        &self.piece
    }

    pub(super) fn set_layout(&mut self, layout: Layout) {
        self.layout = layout;
        self.seek(self.next);
    }

    pub(super) fn seek(&mut self, offset: Offset) {
        self.next = offset;
        let piece = self.layout.piece_at(offset);
        if piece != self.piece {
            self.piece = piece;
            self.rows.clear();
            self.batches.clear();
            self.last_entry = None;
            self.remote.clear();
            self.cold = None;
        }
    }

    /// Like [`Self::seek`], for the start of a client's read, which may be beyond the last stable offset.
    pub(super) fn start_at(&mut self, offset: Offset) {
        self.extent.start = offset;
        self.seek(offset);
    }

    fn set_aborted(&mut self, aborted: Option<Arc<Aborted>>) {
        self.layout = std::mem::take(&mut self.layout).with_aborted(aborted);
    }

    /// The bounds of the extent. A live read also learns the aborts up to their end, unless a remote replica filters for it.
    pub(super) fn refresh_bounds(&mut self) -> Result<(Offset, Offset)> {
        let bounds = self.extent.bounds()?;
        if let Scope::Live(..) = self.extent.scope {
            self.set_aborted(self.extent.live_layout()?.aborted().cloned());
        }
        Ok(bounds)
    }

    /// Like [`Self::fetch`], with a gap in place of an aborted batch or a page.
    pub(super) async fn fetch_committed(&mut self, tail: Offset) -> Result<ReadBatch> {
        let batch = self.fetch(tail).await?;
        self.hide_aborted(batch).await
    }

    /// Replaces the last fetched batch with a gap, unless it is committed.
    pub(super) async fn hide_aborted(&mut self, read: ReadBatch) -> Result<ReadBatch> {
        self.hide_aborted_in(None, read).await
    }

    /// Like [`Self::hide_aborted`], for a source that reads only one piece of `whole`. A page of aborted ranges may be in a later piece.
    pub(super) async fn hide_aborted_in(
        &mut self,
        whole: Option<&Layout>,
        read: ReadBatch,
    ) -> Result<ReadBatch> {
        let filter = AbortFilter {
            reads: &self.reads,
            shard: &self.extent.shard,
            name: &self.extent.name,
            layout: whole.unwrap_or(&self.layout),
        };
        if filter.hides(read.base, &read.batch).await? {
            self.hidden_bytes = self.hidden_bytes.saturating_add(read.batch.len() as u64);
            return Ok(self.serve(Batch::gap_for(&read.batch), read.base, read.time, read.tail));
        }
        Ok(read)
    }

    /// Continues a tailing read on another node if the local replica is leaving its shard, and will get no further records.
    pub(super) fn follow_moved_shard(&mut self) {
        let Scope::Live(shard, _) = &self.extent.scope else { return };
        if self.reads.local.shards.serving(shard.id).is_some() || self.extent.bounds().is_err() {
            return;
        }
        let tail = RemoteTail::new(&shard.local_state(), &self.extent.name, self.extent.stream);
        self.reads.tails.watch(shard.id, &tail);
        self.extent.shard = ShardRef::Remote(shard.id);
        self.extent.scope = Scope::RemoteLive(tail);
        self.rows.clear();
        self.release();
    }

    pub(super) const fn has_served(&self) -> bool {
        self.served
    }

    /// Whether a limit is reached. The byte limit doesn't apply to the first batch.
    pub(super) const fn is_exhausted(&self) -> bool {
        self.records_left == 0 || (self.served && self.bytes_left == 0)
    }

    pub(super) const fn has_room_for(&self, batch: &ReadBatch) -> bool {
        batch.batch.len() as u64 <= self.bytes_left
    }

    /// Whether the hot index shows, without a read, that the next batch exceeds the byte limit.
    pub(super) fn is_next_too_large(&self) -> bool {
        let mut rows = self.rows.iter().skip_while(|row| row.end() <= self.next);
        rows.next()
            .zip(rows.next())
            .is_some_and(|(next, after)| after.before.saturating_sub(next.before) > self.bytes_left)
    }

    /// The memory that the last fetched batch keeps allocated, if it is from the WAL.
    pub(super) fn buffer_bytes(&self) -> Option<usize> {
        self.batches.front().map(|found| found.buffer_bytes)
    }

    /// Moves the position past a fetched batch, and counts the batch as served.
    pub(super) fn deliver(&mut self, batch: &ReadBatch) {
        self.reads.local.metrics.read_served(self.tier(), self.fetched_records, batch.batch.len() as u64);
        self.advance(batch);
    }

    /// Moves the position past a fetched batch, which the caller may still discard.
    pub(super) fn advance(&mut self, batch: &ReadBatch) {
        debug_assert_eq!(batch.from, self.next, "a read of {} skips or repeats records", self.extent.name);
        let bytes = batch.batch.len() as u64;
        self.records_left = self.records_left.saturating_sub(self.fetched_records);
        // A batch without records must not use up the limit that guarantees one batch.
        if self.fetched_records > 0 {
            self.bytes_left = self.bytes_left.saturating_sub(bytes);
            self.served = true;
        }
        self.bytes_since_permit = self.bytes_since_permit.saturating_add(bytes);
        self.seek(batch.end);
    }

    /// Records how long the client has waited for its first batch.
    pub(super) fn record_latency(&self, latency: Duration) {
        self.reads.local.metrics.read_answered(self.tier(), latency.as_secs_f64());
    }

    /// Frees the read-ahead and the permit.
    pub(super) fn release(&mut self) {
        self.cold = None;
        self.permit = None;
        self.remote.clear();
        self.batches.clear();
    }

    /// Where the last fetched batch came from.
    pub(super) const fn tier(&self) -> ReadSource {
        if self.cold.is_some() || self.remote.is_archived { ReadSource::Archive } else { ReadSource::Local }
    }

    /// The next batch, if it is already fetched and it is within the read's limits.
    pub(super) fn fetch_in_memory(&mut self, tail: Offset) -> Option<ReadBatch> {
        if self.cold.is_some() || self.records_left == 0 || self.next >= tail {
            return None;
        }
        let batch = self.next_fetched(tail)?;
        self.has_room_for(&batch).then_some(batch)
    }

    /// The offset and timestamp of the first record that has a timestamp of at least `timestamp` (milliseconds).
    pub(super) async fn seek_timestamp(
        &mut self,
        timestamp: i64,
        first: Offset,
        tail: Offset,
    ) -> Result<Option<(Offset, i64)>> {
        for (piece, part) in self.layout.split(first..tail) {
            if piece.is_gap() {
                continue;
            }
            self.seek(part.start);
            let found = match self.extent.shard {
                ShardRef::Local(_) => self.seek_timestamp_in_piece(timestamp, part.start, part.end).await?,
                ShardRef::Remote(_) => {
                    remote::find_offset(
                        &self.reads,
                        &self.extent.name,
                        piece,
                        part,
                        Target::Timestamp(timestamp),
                    )
                    .await?
                }
            };
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    fn seek_timestamp_in_piece(
        &mut self,
        timestamp: i64,
        first: Offset,
        tail: Offset,
    ) -> BoxFuture<'_, Result<Option<(Offset, i64)>>> {
        Box::pin(async move {
            let view = Arc::clone(&self.extent.replica().view);
            let stream = self.piece.stream;
            let hit = blocking(self.reads.local.blocking, move || {
                view.index.locate_timestamp(stream, first, timestamp)
            })
            .await?;
            let hit = hit.map_err(|error| corrupt(&self.extent.name, &error))?;
            let local = hit.first.map_or(tail, |row| row.base).clamp(first, tail);
            let mut candidate = hit.found.map(|row| row.base.max(first));
            if local > first {
                let shard = self.extent.replica();
                loop {
                    let had_gap = shard.has_gap();
                    match self.reads.cold_timestamp(shard, self.piece, first, local, timestamp).await? {
                        Some(cold) => candidate = Some(cold),
                        None if shard.has_gap() => return Err(not_indexed(&self.extent, first)),
                        // The unindexed entries were archived during the search, which may not have seen them.
                        None if had_gap => continue,
                        None => {}
                    }
                    break;
                }
            }
            let Some(candidate) = candidate else { return Ok(None) };
            // Some record of this batch has the timestamp or a later one. Find the first.
            self.next = candidate;
            while self.next < tail {
                let found = attended(self.fetch(tail)).await?;
                let batch = Batch::from_trusted(found.batch.clone())
                    .or_else(|_| {
                        duramen_types::batch::normalise(found.batch.clone())
                            .and_then(|(_, bytes)| Batch::from_trusted(bytes))
                    })
                    .map_err(|error| corrupt(&self.extent.name, &error))?;
                let records =
                    batch.records(found.base).map_err(|error| corrupt(&self.extent.name, &error))?;
                for record in records.iter() {
                    let record = record.map_err(|error| corrupt(&self.extent.name, &error))?;
                    if record.offset >= found.from && record.timestamp >= timestamp {
                        return Ok((record.offset < tail).then_some((record.offset, record.timestamp)));
                    }
                }
                self.next = found.end;
            }
            Ok(None)
        })
    }

    /// Acquires a permit for the next fetch of a client's read, and releases the current one. The read gets the same permit back unless
    /// another read has priority. An unused permit is kept.
    async fn acquire_permit(&mut self, source: ReadSource) {
        let permits = self.reads.permits(source);
        if self.bytes_since_permit == 0 && self.permit.as_ref().is_some_and(|permit| permit.is_of(permits)) {
            return;
        }
        self.bytes_since_permit = 0;
        let before = self.permit.take();
        if !self.is_for_client {
            return;
        }
        let Some(call) = Call::current() else { return };
        let mut permit = permits.claim(&call);
        drop(before);
        if !permit.is_granted() {
            self.cold = None;
            self.batches.clear();
            permit.granted().instrument(traced_step!("queue")).await;
        }
        self.permit = Some(permit);
    }

    /// The batch at the position, which must be before `tail`. The position stays until [`Self::advance`].
    pub(super) async fn fetch(&mut self, tail: Offset) -> Result<ReadBatch> {
        // A cold read continues to the end of the archive, because it has read ahead.
        if self.cold.is_some() && self.bytes_since_permit >= COLD_BYTES_PER_PERMIT {
            self.acquire_permit(ReadSource::Archive).await;
        }
        let failure = match self.continue_cold(tail).await {
            Ok(Some(batch)) => return Ok(batch),
            Ok(None) => None,
            // The read may have reached records that are still local.
            Err(error) => {
                self.cold = None;
                Some(error)
            }
        };
        match (self.fetch_if_local(tail).await?, failure) {
            (Ok(batch), _) => Ok(batch),
            (Err(miss), Some(error)) => Err(miss.error(&self.reads, error)),
            (Err(miss), None) => self
                .fetch_cold(tail)
                .instrument(traced_step!("archive"))
                .await
                .map_err(|error| miss.error(&self.reads, error)),
        }
    }

    /// Like [`Self::fetch`], without this node reading the archive.
    pub(super) async fn fetch_if_local(
        &mut self,
        tail: Offset,
    ) -> Result<std::result::Result<ReadBatch, Miss>> {
        if let ShardRef::Remote(_) = self.extent.shard {
            return self.fetch_remote(tail).await.map(Ok);
        }
        let corruption = match self.fetch_local(tail).await {
            Ok(Some(batch)) => return Ok(Ok(batch)),
            Ok(None) => None,
            Err(error) if error.code == Code::Corruption => Some(error),
            Err(error) => return Err(error),
        };
        // The hot index may still list purged entries, so discard its rows.
        self.rows.clear();
        self.batches.clear();
        corruption.iter().for_each(|corruption| self.reads.corruption.record(corruption));
        Ok(Err(Miss { extent: self.extent.clone(), until: self.piece.until, corruption }))
    }

    fn fetch_remote(&mut self, tail: Offset) -> BoxFuture<'_, Result<ReadBatch>> {
        Box::pin(async move {
            if let Some(batch) = self.next_fetched(tail) {
                return Ok(batch);
            }
            // Only the replica knows where the records are, so a fetch from its archive may have to be repeated with the other permit.
            loop {
                self.acquire_permit(self.tier()).await;
                let wanted = remote::Wanted {
                    piece: self.piece,
                    offsets: self.next..tail.min(self.piece.end),
                    max_records: self.records_left,
                    max_bytes: self.bytes_left,
                    is_bulk_copy: matches!(self.purpose, ReadPurpose::BulkCopy),
                };
                self.remote
                    .fetch(&self.reads, &self.extent, wanted)
                    .instrument(traced_step!("remote"))
                    .await?;
                if let Some(batch) = self.next_fetched(tail) {
                    return Ok(batch);
                }
            }
        })
    }

    /// The next batch from memory or the WAL, or `None` if neither has it.
    async fn fetch_local(&mut self, tail: Offset) -> Result<Option<ReadBatch>> {
        if let Some(batch) = self.next_fetched(tail) {
            return Ok(Some(batch));
        }
        self.batches.clear();
        if !self.is_located() {
            self.locate().await?;
        }
        if self.is_located() {
            self.acquire_permit(ReadSource::Local).await;
            self.batches = self.read_wal(tail).await?;
        }
        Ok(self.next_fetched(tail))
    }

    /// Fetches the next local batches, and returns the size of their buffers. It blocks, and leaves any error for a later fetch to report.
    pub(super) fn prefetch(&mut self, tail: Offset) -> usize {
        let shard = self.extent.replica();
        if self.rows.is_empty()
            && shard.view.index.locate(self.piece.stream, self.next, None, &mut self.rows).is_err()
        {
            self.rows.clear();
        }
        if self.batches.is_empty() && self.is_located() {
            self.batches = self.plan_read(tail).on_disk(&self.reads.local.wal).unwrap_or_default();
        }
        self.batches.iter().map(|found| found.buffer_bytes).sum()
    }

    fn is_located(&self) -> bool {
        self.rows.front().is_some_and(|row| row.base <= self.next)
    }

    /// Discards what is before the position, and returns the batch at the position if it is fetched.
    fn next_fetched(&mut self, tail: Offset) -> Option<ReadBatch> {
        if self.piece.is_gap() {
            let gap = Batch::gap(NonZeroU64::new(tail.min(self.piece.end).since(self.next))?);
            return Some(self.serve(gap, self.next, HybridTime::ZERO, tail));
        }
        if let Some((base, batch, time)) = self.remote.at(self.next) {
            return Some(self.serve(batch, base, time, tail));
        }
        while self.rows.pop_front_if(|row| row.end() <= self.next).is_some() {}
        while self.batches.pop_front_if(|found| found.row.end() <= self.next).is_some() {}
        let WalBatch { row, batch, .. } = self.batches.front().filter(|found| found.row.base <= self.next)?;
        self.last_entry = Some(row.index);
        Some(self.serve(batch.clone(), row.base, row.time, tail))
    }

    fn fetch_cold(&mut self, tail: Offset) -> BoxFuture<'_, Result<ReadBatch>> {
        Box::pin(async move {
            // Cold reads have their own permits, so an unresponsive archive blocks no local reads.
            self.acquire_permit(ReadSource::Archive).await;
            let reader = self
                .reads
                .cold_reader(
                    self.extent.replica(),
                    &self.extent.name,
                    self.piece,
                    self.next,
                    tail.min(self.piece.end),
                    self.purpose,
                )
                .await?;
            let rest = reader.rest().cloned();
            self.cold = Some(reader);
            match (self.continue_cold(tail).await?, rest) {
                (Some(batch), _) => Ok(batch),
                (None, Some(not_open)) => Err(not_open),
                (None, None) => Err(missing_offset(&self.extent, self.next)),
            }
        })
    }

    /// Looks up the rows from the next offset onwards. Index files are read on a thread that may block.
    async fn locate(&mut self) -> Result<()> {
        self.rows.clear();
        if self.extent.replica().view.index.locate_in_memory(self.piece.stream, self.next, &mut self.rows) {
            return Ok(());
        }
        let view = Arc::clone(&self.extent.replica().view);
        let stream = self.piece.stream;
        let next = self.next;
        let hint = self.last_entry;
        let mut rows = std::mem::take(&mut self.rows);
        let found = blocking(self.reads.local.blocking, move || {
            let found = view.index.locate(stream, next, hint, &mut rows);
            (found, rows)
        });
        let (found, rows) = found.await?;
        self.rows = rows;
        found.map(drop).map_err(|error| corrupt(&self.extent.name, &error))
    }

    /// The next batch of the open cold read. `None` if there is no such read, or at its end.
    async fn continue_cold(&mut self, tail: Offset) -> Result<Option<ReadBatch>> {
        let Some(cold) = self.cold.as_mut().filter(|cold| cold.position() == self.next) else {
            return Ok(None);
        };
        match cold.next().await? {
            Some((base, batch, time)) => Ok(Some(self.serve(batch, base, time, tail))),
            None => {
                self.cold = None;
                Ok(None)
            }
        }
    }

    fn plan_read(&self, tail: Offset) -> WalRead {
        let end = tail.min(self.piece.end).min(self.next.plus(self.records_left));
        WalRead::new(self.extent.replica().id, self.piece.stream, &self.rows, end, self.bytes_left)
    }

    /// The batches of the first rows. The result is empty if their entries were purged.
    async fn read_wal(&mut self, tail: Offset) -> Result<VecDeque<WalBatch>> {
        let mut read = self.plan_read(tail);
        if let Some(batches) = read.in_memory(&self.reads.local.wal) {
            return Ok(batches);
        }
        let wal = self.reads.local.wal.clone();
        match blocking(self.reads.local.blocking, move || read.on_disk(&wal))
            .instrument(traced_step!("wal"))
            .await?
        {
            Err(ReadError::Wal(duramen_wal::Error::Purged { .. })) => Ok(VecDeque::new()),
            Err(ReadError::Wal(error)) => {
                Err(corrupt(&self.extent.name, &self.reads.corruption.describe_read_error(&error)))
            }
            found => found.map_err(|error| corrupt(&self.extent.name, &error)),
        }
    }

    fn serve(&mut self, batch: Batch, base: Offset, time: HybridTime, tail: Offset) -> ReadBatch {
        let from = self.next.max(base);
        let records = batch.span();
        let time = self.piece.time.unwrap_or(time);
        // The reader reports an undecodable batch, as it does for one without gaps.
        let whole = (base.plus(records.into()).min(tail), batch.count().into());
        let (end, count) = batch.select(base, from..tail, self.records_left).unwrap_or(whole);
        self.fetched_records = count;
        let batch = if self.is_raw { batch.into_bytes() } else { batch.with_base_offset(base) };
        ReadBatch { batch, base, records, from, end, time, tail }
    }
}

/// Runs disk I/O on a thread where it blocks no other task.
async fn blocking<T: Send + 'static>(on: Blocking, work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    let done = on.run(work).await;
    done.map_err(|error| Error::new(Code::Unavailable, format!("the read was interrupted: {error}")))
}
