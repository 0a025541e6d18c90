//! Reads: one iterator over memory, local segments and archive.

mod as_of;
mod chunks;
mod open;
mod permits;

use std::any::Any;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, ReadBatch, Result, StreamRef};
use duramen_archive::Blocking;
use duramen_replication::index::Row;
use duramen_replication::shard::Shard;
use duramen_state::{Change, ShardState};
use duramen_telemetry::ReadSource;
use duramen_types::batch::Batch;
use duramen_types::{Entry, HybridTime, Index, Offset, RestoreMode, StreamId};
use futures::future::BoxFuture;
use tokio::sync::Notify;

use crate::access_control::Throttle;
use crate::archiving::{ColdReader, ReadPurpose};
use crate::call::{Call, attended};
use crate::errors::{corrupt, not_proposed, restoring};
use crate::positions::{self, ReadOrigin};

pub(crate) use as_of::PastStream;
pub(crate) use chunks::{Chunk, ChunkReader, RawBatch};
pub(crate) use open::Reads;

/// Bytes of entries fetched from the log at once by a sequential reader.
const READ_AHEAD: u64 = 1 << 20;
/// The bytes that a cold read serves before it offers its permit to other reads.
const COLD_BYTES_PER_PERMIT: u64 = 16 << 20;

/// What a read may see: the live stream, or the stream at a point in time.
#[derive(Debug, Clone)]
enum Scope {
    Live(Arc<Notify>),
    Past { first: Offset, tail: Offset },
}

/// What a read may see of its stream.
#[derive(Debug, Clone)]
pub struct Extent {
    shard: Arc<Shard>,
    name: StreamRef,
    stream: StreamId,
    scope: Scope,
}

impl Extent {
    /// The stream's first readable offset and its tail, as far as the read may see.
    pub fn bounds(&self) -> Result<(Offset, Offset)> {
        match &self.scope {
            Scope::Past { first, tail } => Ok((*first, *tail)),
            Scope::Live(_) => {
                let state = self.shard.view.state.read();
                let stream = state.stream(self.stream).ok_or_else(|| self.gone(&state))?;
                Ok((stream.trimmed, stream.next))
            }
        }
    }

    pub const fn stream_id(&self) -> StreamId {
        self.stream
    }

    /// The error for a stream that was deleted or replaced during the read. It is retryable after an untrim.
    fn gone(&self, state: &ShardState) -> Error {
        if let Some(successor) = state.restores().successor(self.stream) {
            let old_tail = state.journal().events().find_map(|event| match &event.change {
                Change::Restored(job)
                    if job.spec.live == Some(self.stream) && job.spec.mode == RestoreMode::Untrim =>
                {
                    Some(job.live_tail)
                }
                _ => None,
            });
            return positions::check(
                state,
                &self.name,
                self.stream,
                successor,
                old_tail.unwrap_or(Offset::MAX),
            )
            .err()
            .unwrap_or_else(|| restoring(&self.name));
        }
        Error::new(
            Code::UnknownStream,
            format!(
                "stream {} was deleted; to read its records, set `as_of` to a time before the deletion",
                self.name
            ),
        )
    }
}

/// An open read. It returns batches in order until it reaches its limits or the tail. A tailing read waits at the tail instead.
#[derive(Debug)]
pub struct ReadSession {
    reads: Arc<Reads>,
    extent: Extent,
    next: Offset,
    skipped_records: u64,
    follow: bool,
    records_left: u64,
    bytes_left: u64,
    served: bool,
    /// Rows from the hot index that are not served yet.
    rows: VecDeque<Row>,
    /// Fetched entries that are not fully served yet, in order.
    entries: VecDeque<(Index, Entry)>,
    last_entry: Option<Index>,
    cold: Option<ColdReader>,
    purpose: ReadPurpose,
    is_for_client: bool,
    /// Batches are returned as they are stored, without a copy, so they pin the buffers that they were read into.
    is_raw: bool,
    /// How long opening took. It is cleared when the first records are served.
    opening: Option<Duration>,
    /// The permit for the data that is fetched and not served yet.
    permit: Option<permits::ReadPermit>,
    /// The bytes served since the permit was acquired.
    bytes_since_permit: u64,
    /// Limits the read to its tenant's rate.
    pub(crate) throttle: Option<Throttle>,
    /// Keeps the node running after its last handle was dropped.
    pub(crate) keep_alive: Option<Arc<dyn Any + Send + Sync>>,
}

impl ReadSession {
    /// If the tenant's read rate delays the next batch, returns a function that tells whether it still does.
    pub fn throttle_probe(&self) -> Option<impl Fn() -> bool + Send + Sync + use<>> {
        let throttle = self.throttle.as_ref().filter(|throttle| throttle.is_due())?.clone();
        Some(move || throttle.is_due())
    }

    /// The next batch; `None` at the end. Cancel-safe: a batch is taken only when it is returned.
    ///
    /// Fails with [`Code::OutOfRange`] when a trim overtakes the read, and with [`Code::UnknownStream`] when the
    /// stream is deleted under it.
    pub async fn next(&mut self) -> Option<Result<ReadBatch>> {
        let tail = match self.ready().await {
            Some(Ok(tail)) => tail,
            Some(Err(error)) => return Some(Err(error)),
            None => {
                self.permit = None;
                return None;
            }
        };
        let begun = self.opening.map(|opening| (opening, self.now()));
        match attended(self.fetch(tail)).await {
            Ok(batch)
                if self.served && u64::try_from(batch.batch.len()).unwrap_or(u64::MAX) > self.bytes_left =>
            {
                // The batch is left for another read: this one has reached its limit.
                self.records_left = 0;
                None
            }
            Ok(batch) => {
                if let Some((opening, begun)) = begun {
                    self.opening = None;
                    let took = self.now().saturating_sub(begun).saturating_add(opening);
                    self.reads.local.metrics.read_answered(self.source(), took.as_secs_f64());
                }
                self.pass(&batch);
                Some(Ok(batch))
            }
            Err(error) => Some(Err(error)),
        }
    }

    fn now(&self) -> Duration {
        self.reads.local.clock.wall().monotonic()
    }

    /// The source of the last fetched batch.
    const fn source(&self) -> ReadSource {
        if self.cold.is_some() { ReadSource::Archive } else { ReadSource::Local }
    }

    /// Waits until a batch is available, and returns the current tail. `None` at the end of the read.
    async fn ready(&mut self) -> Option<Result<Offset>> {
        if self.records_left == 0 || (self.served && self.bytes_left == 0) {
            return None;
        }
        loop {
            // Register before reading the state, so that no wake-up is lost in between.
            let scope = self.extent.scope.clone();
            let mut woken = match &scope {
                Scope::Live(notify) => Some(Box::pin(notify.notified())),
                Scope::Past { .. } => None,
            };
            if let Some(woken) = &mut woken {
                woken.as_mut().enable();
            }
            let tail = match self.tail() {
                Ok(tail) => tail,
                Err(error) => return Some(Err(error)),
            };
            if self.next < tail {
                if let Some(throttle) = self.throttle.as_mut().filter(|throttle| throttle.is_due()) {
                    (self.cold, self.permit) = (None, None);
                    self.entries.clear();
                    throttle.wait().await;
                    continue;
                }
                return Some(Ok(tail));
            }
            // The wait at the tail may be long, so release the buffers and the permit.
            (self.cold, self.permit) = (None, None);
            self.entries.clear();
            match woken {
                Some(_) if self.follow && self.extent.shard.is_cut_off() => {
                    let reason = duramen_replication::shard::NotProposed::NoLeader(self.extent.shard.id);
                    return Some(Err(not_proposed(&self.extent.name, &reason)));
                }
                Some(woken) if self.follow => woken.await,
                _ => return None,
            }
        }
    }

    /// The next batch, as [`next`](Self::next) returns it, followed by the batches that are already in memory, up to about `bytes` in
    /// total. It is cancel-safe, and fails in the same cases as `next`.
    pub async fn next_together(&mut self, bytes: usize) -> Option<Result<Vec<ReadBatch>>> {
        let first = match self.next().await? {
            Ok(first) => first,
            Err(error) => return Some(Err(error)),
        };
        let tail = first.tail;
        let mut taken = first.batch.len();
        let mut batches = vec![first];
        while taken < bytes
            && let Some(batch) = self.next_in_memory(tail)
        {
            taken = taken.saturating_add(batch.batch.len());
            batches.push(batch);
        }
        Some(Ok(batches))
    }

    /// The next batch, if its entry is already fetched and it is within the read's limits.
    fn next_in_memory(&mut self, tail: Offset) -> Option<ReadBatch> {
        if self.cold.is_some() || self.records_left == 0 || self.next >= tail {
            return None;
        }
        while self.rows.front().is_some_and(|row| row.end() <= self.next) {
            self.rows.pop_front();
        }
        let row = self.rows.front().copied().filter(|row| row.base <= self.next)?;
        while self.entries.front().is_some_and(|(index, _)| *index < row.index) {
            self.entries.pop_front();
        }
        if self.entries.front().is_none_or(|(index, _)| *index != row.index) {
            return None;
        }
        // An error here recurs in the next call, which reports it.
        let batch = self.batch_of_fetched(row).ok()?;
        let batch = self.serve(batch, row.base, row.records, row.time, tail);
        let is_within = u64::try_from(batch.batch.len()).is_ok_and(|bytes| bytes <= self.bytes_left);
        is_within.then(|| {
            self.pass(&batch);
            batch
        })
    }

    /// The next offset that the read will serve.
    pub const fn position(&self) -> Offset {
        self.next
    }

    /// Fails if this read resumes a read of the stream `previous`, and a restore has made its start position invalid.
    pub fn check_resumes(&self, previous: StreamId) -> Result<()> {
        self.check_origin(ReadOrigin::new(previous, None))
    }

    /// Like [`Self::check_resumes`], and also detects a restore of the whole cluster.
    pub fn check_origin(&self, origin: ReadOrigin) -> Result<()> {
        let Extent { shard, name, stream, .. } = &self.extent;
        origin.check(&shard.view.state.read(), self.reads.local.history.id(), name, *stream, self.next)
    }

    /// An opaque number for the [`ReadOrigin`] of later reads and commits.
    pub fn stream_epoch(&self) -> u64 {
        positions::stream_epoch(
            &self.extent.shard.view.state.read(),
            self.reads.local.history.id(),
            self.extent.stream,
        )
    }

    /// For a read from a cursor: the number of records between the cursor and the start of the read, which were trimmed.
    pub const fn skipped_records(&self) -> u64 {
        self.skipped_records
    }

    /// What the read may see of its stream.
    pub const fn extent(&self) -> &Extent {
        &self.extent
    }

    /// The end of what may be served now.
    fn tail(&self) -> Result<Offset> {
        let (first, tail) = self.extent.bounds()?;
        if self.next < first {
            return Err(below_trim(&self.extent.name, self.next, first));
        }
        Ok(tail)
    }

    fn pass(&mut self, batch: &ReadBatch) {
        let bytes = u64::try_from(batch.batch.len()).unwrap_or(u64::MAX);
        self.reads.local.metrics.read_served(self.source(), batch.end.since(batch.from), bytes);
        self.records_left = self.records_left.saturating_sub(batch.end.since(batch.from));
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        self.bytes_since_permit = self.bytes_since_permit.saturating_add(bytes);
        self.throttle.iter_mut().for_each(|throttle| throttle.charge(bytes));
        self.served = true;
        self.next = batch.end;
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
        let Some(call) = Call::current().filter(|_| self.is_for_client) else { return };
        let mut permit = permits.claim(&call);
        drop(before);
        if !permit.is_granted() {
            self.cold = None;
            self.entries.clear();
            permit.granted().await;
        }
        self.permit = Some(permit);
    }

    async fn fetch(&mut self, tail: Offset) -> Result<ReadBatch> {
        // A cold read continues to the end of the archive, because it has read ahead.
        if self.cold.is_some() && self.bytes_since_permit >= COLD_BYTES_PER_PERMIT {
            self.acquire_permit(ReadSource::Archive).await;
        }
        if let Some(batch) = self.continue_cold(tail).await? {
            return Ok(batch);
        }
        while self.rows.front().is_some_and(|row| row.end() <= self.next) {
            self.rows.pop_front();
        }
        let corruption = match self.fetch_local(tail).await {
            Ok(Some(batch)) => return Ok(batch),
            Ok(None) => None,
            Err(error) if error.code == Code::Corruption => Some(error),
            Err(error) => return Err(error),
        };
        // The hot index may still list purged entries, so discard its rows.
        self.rows.clear();
        self.entries.clear();
        // The batch is older than the WAL, in a lost index file, or corrupt. In each case the archive should have it.
        let found = self.fetch_cold(tail).await;
        let Some(corruption) = corruption else { return found };
        self.reads.corruption.record(&corruption);
        // Log why the archive failed too, but return the corruption, which is what needs a repair.
        found.map_err(|error| {
            tracing::error!(stream = %self.extent.name, error = %error.message, "the fallback read from \
                the archive failed too");
            self.reads.corruption.unservable(&self.extent.shard, corruption)
        })
    }

    /// The next batch from memory or the WAL, or `None` if neither has it.
    async fn fetch_local(&mut self, tail: Offset) -> Result<Option<ReadBatch>> {
        if self.rows.front().is_none_or(|row| row.base > self.next) {
            self.locate().await?;
        }
        let Some(row) = self.rows.front().copied().filter(|row| row.base <= self.next) else {
            return Ok(None);
        };
        let batch = self.read_batch(row).await?;
        Ok(batch.map(|batch| self.serve(batch, row.base, row.records, row.time, tail)))
    }

    fn fetch_cold(&mut self, tail: Offset) -> BoxFuture<'_, Result<ReadBatch>> {
        Box::pin(async move {
            // Cold reads have their own permits, so an unresponsive archive blocks no local reads.
            self.acquire_permit(ReadSource::Archive).await;
            let reader = self
                .reads
                .cold_reader(
                    &self.extent.shard,
                    &self.extent.name,
                    self.extent.stream,
                    self.next,
                    tail,
                    self.purpose,
                )
                .await?;
            let rest = reader.rest().cloned();
            self.cold = Some(reader);
            match (self.continue_cold(tail).await?, rest) {
                (Some(batch), _) => Ok(batch),
                (None, Some(not_open)) => Err(not_open),
                (None, None) => Err(self.missing_offset_error()),
            }
        })
    }

    /// The error for a next offset that neither the WAL nor the archive has.
    fn missing_offset_error(&self) -> Error {
        if *self.extent.shard.archived.borrow() < self.extent.shard.view.progress().user_end {
            return self.not_indexed(self.next);
        }
        Error::new(
            Code::Corruption,
            format!(
                "stream {}: offset {} is neither in the WAL nor in the archive; run `duramen-restore verify`",
                self.extent.name, self.next
            ),
        )
    }

    fn not_indexed(&self, offset: Offset) -> Error {
        let message = format!(
            "stream {}: offset {offset} is in the WAL, but its index file is missing; it can be read as \
             soon as it is archived",
            self.extent.name
        );
        Error::new(Code::Unavailable, message)
    }

    /// Looks up the rows from the next offset onwards. Index files are read on a thread that may block.
    async fn locate(&mut self) -> Result<()> {
        self.rows.clear();
        if self.extent.shard.view.index.locate_in_memory(self.extent.stream, self.next, &mut self.rows) {
            return Ok(());
        }
        let (view, stream, next) = (Arc::clone(&self.extent.shard.view), self.extent.stream, self.next);
        let (hint, mut rows) = (self.last_entry, std::mem::take(&mut self.rows));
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
            Some((base, batch, time)) => {
                let records = batch.count();
                Ok(Some(self.serve(batch, base, records, time, tail)))
            }
            None => {
                self.cold = None;
                Ok(None)
            }
        }
    }

    /// The row's batch from the WAL, or `None` if its entry was purged.
    async fn read_batch(&mut self, row: Row) -> Result<Option<Batch>> {
        while self.entries.front().is_some_and(|(index, _)| *index < row.index) {
            self.entries.pop_front();
        }
        if self.entries.front().is_none_or(|(index, _)| *index != row.index) {
            self.entries.clear();
            self.acquire_permit(ReadSource::Local).await;
            if !self.read_log(row.index).await? {
                return Ok(None);
            }
        }
        self.batch_of_fetched(row).map(Some)
    }

    /// The row's batch. Its entry must be the first of the fetched entries.
    fn batch_of_fetched(&mut self, row: Row) -> Result<Batch> {
        self.last_entry = Some(row.index);
        let permit = usize::try_from(row.item).unwrap_or(usize::MAX);
        let found = self.entries.front().and_then(|(_, entry)| entry.batch(permit));
        let bytes = found.ok_or_else(|| {
            let reason =
                format!("entry {} has no batch {}, although the index refers to it", row.index, row.item);
            corrupt(&self.extent.name, &reason)
        })?;
        Batch::from_trusted(bytes).map_err(|error| corrupt(&self.extent.name, &error))
    }

    /// Fetches the entry at `index`, and the consecutive entries after it that hold the stream's next rows. Returns false if they were
    /// purged.
    async fn read_log(&mut self, index: Index) -> Result<bool> {
        let mut end = index.next();
        let limit = self.rows.front().map_or(0, |row| row.before).saturating_add(self.bytes_left);
        for (at, row) in self.rows.iter().enumerate() {
            // A batch ends where the next one begins. One that exceeds the read's limit won't be served.
            if self.rows.get(at + 1).is_some_and(|next| next.before > limit) {
                break;
            }
            if row.index == end {
                end = end.next();
            } else if row.index > end {
                break;
            }
        }
        let (wal, shard) = (&self.reads.local.wal, self.extent.shard.id);

        let found = match wal.entries_in_memory(shard, index..end, READ_AHEAD) {
            Ok(None) => {
                let wal = wal.clone();
                blocking(self.reads.local.blocking, move || wal.entries(shard, index..end, READ_AHEAD))
                    .await?
            }
            Ok(Some(found)) => Ok(found),
            Err(error) => Err(error),
        };
        let found = match found {
            Err(duramen_wal::Error::Purged { .. }) => return Ok(false),
            found => found.map_err(|error| {
                corrupt(&self.extent.name, &self.reads.corruption.describe_read_error(&error))
            })?,
        };
        for (id, payload) in found {
            let entry = Entry::decode(payload).map_err(|error| corrupt(&self.extent.name, &error))?;
            self.entries.push_back((id.index, entry));
        }
        Ok(true)
    }

    fn serve(&self, batch: Batch, base: Offset, records: u32, time: HybridTime, tail: Offset) -> ReadBatch {
        let from = self.next.max(base);
        let end = base.plus(u64::from(records)).min(from.plus(self.records_left)).min(tail);
        let batch = if self.is_raw { batch.into_bytes() } else { batch.with_base_offset(base) };
        ReadBatch { batch, base, records, from, end, time, tail }
    }
}

/// Runs disk I/O on a thread where it blocks no other task.
async fn blocking<T: Send + 'static>(on: Blocking, work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    let done = on.run(work).await;
    done.map_err(|error| Error::new(Code::Unavailable, format!("the read was interrupted: {error}")))
}

fn below_trim(stream: &StreamRef, at: Offset, first: Offset) -> Error {
    Error::new(
        Code::OutOfRange,
        format!(
            "stream {stream}: offset {at} was trimmed, and the first readable offset is {first}; start \
             there, or set `as_of` to a time before the trim"
        ),
    )
    .with_first_readable(first)
}
