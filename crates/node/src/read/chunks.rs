//! Reads for clients that ask for one chunk of a stream at a time, and keep no read open in between.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_api::{ReadBatch, Result, StreamRef};
use duramen_types::{Offset, StreamId};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::Reads;
use crate::archiving::ColdReader;
use crate::call::attended;

/// The number of cold reads that are kept open between two chunks. Each one holds a few MiB.
const MAX_PARKED: usize = 32;
const PARKED_TIMEOUT: Duration = Duration::from_secs(30);

/// A batch of this size need not be copied, unless its entry is more than [`MAX_RETENTION_FACTOR`] times as large.
const MIN_SHARED_BYTES: usize = 64 << 10;
const MAX_RETENTION_FACTOR: usize = 4;

/// A normalised batch, as a slice of the buffer that it was read into.
#[derive(Debug)]
pub(crate) struct RawBatch<'a> {
    pub(crate) bytes: &'a Bytes,
    pub(crate) base: Offset,
    /// Keeping the slice is cheaper than copying it, and retains little other memory.
    pub(crate) may_be_kept: bool,
}

/// The request for one chunk.
#[derive(Debug)]
pub(crate) struct Chunk<'a> {
    pub(crate) name: &'a StreamRef,
    pub(crate) stream: StreamId,
    pub(crate) offsets: Range<Offset>,
    pub(crate) max_bytes: usize,
    /// The first batch is returned even if it exceeds `max_bytes`.
    pub(crate) at_least_one: bool,
    pub(crate) deadline: Instant,
}

/// A cold read whose read-ahead the next chunk can use.
#[derive(Debug)]
struct Parked {
    position: (StreamRef, StreamId, Offset),
    /// The batch that didn't fit into the last chunk.
    batch: Option<ReadBatch>,
    reader: ColdReader,
    since: Instant,
}

#[derive(Debug)]
pub(crate) struct ChunkReader {
    reads: Arc<Reads>,
    parked: Mutex<VecDeque<Parked>>,
}

impl ChunkReader {
    pub(crate) fn new(reads: Arc<Reads>) -> Self {
        Self { reads, parked: Mutex::default() }
    }

    /// Passes each batch to `sink`, and returns the offset after the last one. An error is returned only if
    /// it comes before the first batch.
    pub(crate) async fn read(&self, chunk: Chunk<'_>, mut sink: impl FnMut(RawBatch<'_>)) -> Result<Offset> {
        let Range { start, end } = chunk.offsets;
        let mut source = self.reads.range_source(chunk.name, chunk.stream, start..end).raw();
        source.use_permits();
        source.set_limits(u64::MAX, chunk.max_bytes as u64);
        let begun = self.reads.now();
        let mut held = None;
        if let Some(parked) = self.unpark(&chunk) {
            held = parked.batch;
            source.resume_cold(parked.reader);
        }
        self.reads.local.metrics.read_begun();
        while source.position() < end {
            if source.has_served() && source.is_next_too_large() {
                break;
            }
            let batch = match held.take() {
                Some(batch) => batch,
                None => match timeout_at(chunk.deadline, attended(source.fetch(end))).await {
                    Ok(Ok(batch)) => batch,
                    Ok(Err(_)) if source.has_served() => return Ok(source.position()),
                    Ok(Err(error)) => return Err(error),
                    Err(_) => break,
                },
            };
            if !source.has_served() {
                source.record_latency(self.reads.now().saturating_sub(begun));
            }
            if !source.has_room_for(&batch) && (source.has_served() || !chunk.at_least_one) {
                held = Some(batch);
                break;
            }
            let size = batch.batch.len();
            let may_be_kept = size >= MIN_SHARED_BYTES
                && source.entry_bytes().is_some_and(|bytes| bytes <= MAX_RETENTION_FACTOR * size);
            sink(RawBatch { bytes: &batch.batch, base: batch.base, may_be_kept });
            source.advance(&batch);
        }
        let next = source.position();
        if let Some(reader) = source.into_cold().filter(|_| next < end) {
            let mut parked = self.parked.lock();
            parked.push_front(Parked {
                position: (chunk.name.clone(), chunk.stream, next),
                batch: held,
                reader,
                since: Instant::now(),
            });
            parked.truncate(MAX_PARKED);
        }
        Ok(next)
    }

    fn unpark(&self, chunk: &Chunk<'_>) -> Option<Parked> {
        let mut parked = self.parked.lock();
        let found = parked.iter().position(|Parked { position: (name, stream, offset), .. }| {
            (name, *stream, *offset) == (chunk.name, chunk.stream, chunk.offsets.start)
        })?;
        parked.remove(found)
    }

    /// Closes the cold reads that nobody has continued.
    pub(crate) fn sweep(&self) {
        self.parked.lock().retain(|parked| parked.since.elapsed() < PARKED_TIMEOUT);
    }
}
