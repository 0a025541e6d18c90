//! The appender's buffer, which groups records into batches and applies backpressure.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use duramen_types::batch::{BatchBuilder, Limits, Record};
use duramen_types::{Clock, Offset};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot, watch};

use crate::{Appended, AppenderOptions, Error};

/// The estimated memory overhead of a record, in bytes: its acknowledgement channel and its entry in the batch.
const RECORD_OVERHEAD: usize = 128;

/// A caller that waits for the acknowledgement of a range of records in a batch.
#[derive(Debug)]
pub(super) struct Waiter {
    /// The index of the range's first record in the batch.
    first: u32,
    count: u32,
    sender: oneshot::Sender<Result<Appended, Error>>,
}

impl Waiter {
    pub(super) const fn new(
        first: u32,
        count: u32,
        sender: oneshot::Sender<Result<Appended, Error>>,
    ) -> Self {
        Self { first, count, sender }
    }

    /// The index of the range's first record in the batch.
    pub(super) const fn first(&self) -> u32 {
        self.first
    }

    /// The index after the range's last record.
    pub(super) const fn end(&self) -> u32 {
        self.first.saturating_add(self.count)
    }

    /// Adjusts the range to a batch that lacks the first `count` records.
    pub(super) const fn shift(&mut self, count: u32) {
        self.first -= count;
    }

    pub(super) fn notify(self, result: &Result<Appended, Error>) {
        let result = result.clone().map(|appended| {
            let first: Offset = appended.offsets.start.plus(self.first.into());
            Appended { offsets: first..first.plus(self.count.into()), ..appended }
        });
        // The caller may have dropped its `AckFuture`.
        let _ = self.sender.send(result);
    }
}

/// A batch that accepts no more records.
#[derive(Debug)]
pub(super) struct SealedBatch {
    /// The batch's number within its appender, starting at 1.
    pub(super) number: u64,
    pub(super) records: BatchBuilder,
    pub(super) waiters: Vec<Waiter>,
    /// The batch's share of the buffer capacity, which is held until the batch is acknowledged or fails.
    pub(super) permit: Option<OwnedSemaphorePermit>,
}

#[derive(Debug)]
struct OpenBatch {
    records: BatchBuilder,
    waiters: Vec<Waiter>,
    permit: Option<OwnedSemaphorePermit>,
    since: Duration,
}

#[derive(Debug, Default)]
struct State {
    /// The number of the last batch that was sealed.
    sealed: u64,
    ready: VecDeque<SealedBatch>,
    open: Option<OpenBatch>,
    closed: bool,
}

/// The queue between callers, which add records, and the appender's task, which takes batches.
#[derive(Debug)]
pub(super) struct Buffer {
    state: Mutex<State>,
    wake: Notify,
    capacity: Arc<Semaphore>,
    /// Every batch up to and including this number has been acknowledged or has failed.
    completed_through: watch::Sender<u64>,
    /// The error that caused the current retries. The next acknowledgement clears it.
    last_error: Mutex<Option<Error>>,
    clock: Arc<dyn Clock>,
    limits: Limits,
    batch_bytes: usize,
    batch_records: u32,
    linger: Duration,
    buffer_bytes: u32,
}

impl Buffer {
    pub(super) fn new(options: &AppenderOptions, clock: Arc<dyn Clock>) -> Self {
        let buffer_bytes = u32::try_from(options.buffer_bytes).unwrap_or(u32::MAX >> 1).max(1);
        Self {
            state: Mutex::default(),
            wake: Notify::new(),
            capacity: Arc::new(Semaphore::new(usize::try_from(buffer_bytes).unwrap_or(usize::MAX >> 4))),
            completed_through: watch::Sender::new(0),
            last_error: Mutex::default(),
            clock,
            limits: options.limits,
            batch_bytes: options.batch_bytes.min(options.limits.max_batch_bytes),
            batch_records: options.batch_records.clamp(1, options.limits.max_records),
            linger: options.linger,
            buffer_bytes,
        }
    }

    /// Returns the buffer capacity that a record uses, in bytes.
    pub(super) fn cost(record: &Record) -> usize {
        let len = |part: &Option<bytes::Bytes>| part.as_ref().map_or(0, bytes::Bytes::len);
        let headers: usize = record.headers.iter().map(|(name, value)| name.len() + len(value)).sum();
        RECORD_OVERHEAD + len(&record.key) + len(&record.value) + headers
    }

    /// Waits until `bytes` of capacity are free, and reserves them. A request that exceeds the whole capacity reserves all of it.
    pub(super) async fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Error> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.buffer_bytes);
        Arc::clone(&self.capacity).acquire_many_owned(bytes).await.map_err(|_| Error::Closed)
    }

    /// Adds a record to the open batch, or to a new batch if it doesn't fit.
    pub(super) fn add(
        &self,
        record: &Record,
        sender: oneshot::Sender<Result<Appended, Error>>,
        permit: OwnedSemaphorePermit,
    ) -> Result<(), Error> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(Error::Closed);
        }
        if state.open.as_ref().is_some_and(|open| open.records.size_with(record) > self.batch_bytes) {
            state.seal();
        }
        let mut open = state.open.take().unwrap_or_else(|| self.open());
        let first = open.records.count();
        let pushed = open.records.push_record(record);
        if pushed.is_ok() {
            open.waiters.push(Waiter::new(first, 1, sender));
            open.add_permit(permit);
        }
        let is_full = open.records.size() >= self.batch_bytes || open.records.count() >= self.batch_records;
        if !open.records.is_empty() {
            state.open = Some(open);
        }
        if is_full {
            state.seal();
        }
        drop(state);
        self.wake.notify_one();
        Ok(pushed?)
    }

    /// Adds the records as a separate batch.
    pub(super) fn add_batch(
        &self,
        records: &[Record],
        sender: oneshot::Sender<Result<Appended, Error>>,
        permit: OwnedSemaphorePermit,
    ) -> Result<(), Error> {
        let mut own = self.open();
        for record in records {
            own.records.push_record(record)?;
        }
        if own.records.is_empty() {
            return Err(duramen_types::batch::Error::Empty.into());
        }
        own.waiters.push(Waiter::new(0, own.records.count(), sender));
        own.add_permit(permit);
        let mut state = self.state.lock();
        if state.closed {
            return Err(Error::Closed);
        }
        state.seal();
        state.open = Some(own);
        state.seal();
        drop(state);
        self.wake.notify_one();
        Ok(())
    }

    fn open(&self) -> OpenBatch {
        OpenBatch {
            records: BatchBuilder::new(self.limits),
            waiters: Vec::new(),
            permit: None,
            since: self.clock.monotonic(),
        }
    }

    /// Waits for the next batch that is sealed or has lingered long enough. Returns `None` once the buffer is closed and empty. This method
    /// is cancel-safe.
    pub(super) async fn next(&self) -> Option<SealedBatch> {
        loop {
            let woken = self.wake.notified();
            let wait = {
                let mut state = self.state.lock();
                if let Some(ready) = state.ready.pop_front() {
                    return Some(ready);
                }
                match &state.open {
                    None if state.closed => return None,
                    None => None,
                    Some(open) => {
                        let age = self.clock.monotonic().saturating_sub(open.since);
                        if age >= self.linger || state.closed {
                            state.seal();
                            continue;
                        }
                        Some(self.linger.saturating_sub(age))
                    }
                }
            };
            match wait {
                None => woken.await,
                Some(linger) => {
                    // Check the state again after a notification or after the linger time.
                    let _ = tokio::time::timeout(linger, woken).await;
                }
            }
        }
    }

    /// Takes all batches, including one that is still lingering.
    pub(super) fn take_all(&self) -> VecDeque<SealedBatch> {
        let mut state = self.state.lock();
        state.seal();
        std::mem::take(&mut state.ready)
    }

    /// Rejects further records.
    pub(super) fn close(&self) {
        self.state.lock().closed = true;
        self.capacity.close();
        self.wake.notify_one();
    }

    /// Seals the open batch without lingering, and waits until all batches so far are acknowledged or have failed.
    pub(super) async fn flush(&self) {
        let target = {
            let mut state = self.state.lock();
            state.seal();
            state.sealed
        };
        self.wake.notify_one();
        let mut completed_through = self.completed_through.subscribe();
        // The sender lives as long as this buffer.
        let _ = completed_through.wait_for(|completed_through| *completed_through >= target).await;
    }

    pub(super) fn set_last_error(&self, last_error: Option<Error>) {
        *self.last_error.lock() = last_error;
    }

    pub(super) fn last_error(&self) -> Option<Error> {
        self.last_error.lock().clone()
    }

    /// Records that every batch before `oldest` is complete. `None` means that every batch that the task has taken is complete.
    pub(super) fn set_oldest_pending(&self, oldest: Option<u64>) {
        let state = self.state.lock();
        let waiting = oldest.or_else(|| state.ready.front().map(|batch| batch.number));
        let through = waiting.map_or(state.sealed, |oldest| oldest.saturating_sub(1));
        self.completed_through.send_if_modified(|completed_through| {
            let is_new = *completed_through != through;
            *completed_through = through;
            is_new
        });
    }
}

impl OpenBatch {
    fn add_permit(&mut self, permit: OwnedSemaphorePermit) {
        match &mut self.permit {
            None => self.permit = Some(permit),
            Some(held) => held.merge(permit),
        }
    }
}

impl State {
    fn seal(&mut self) {
        if let Some(OpenBatch { records, waiters, permit, since: _ }) = self.open.take() {
            self.sealed += 1;
            self.ready.push_back(SealedBatch { number: self.sealed, records, waiters, permit });
        }
    }
}
