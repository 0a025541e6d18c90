//! Reads for clients that ask for one chunk of a stream at a time, and keep no read open in between.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{ReadBatch, Result, StreamRef};
use duramen_types::{Offset, StreamId};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::Reads;
use crate::archiving::{ColdReader, ReadPurpose};
use crate::call::attended;

/// The number of cold reads that are kept open between two chunks. Each one holds a few MiB.
const MAX_PARKED: usize = 32;
const PARKED_TIMEOUT: Duration = Duration::from_secs(30);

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

    /// Passes each normalised batch and its base offset to `sink`, and returns the offset after the last one. An error is returned only if
    /// it comes before the first batch.
    pub(crate) async fn read(&self, chunk: Chunk<'_>, mut sink: impl FnMut(&[u8], Offset)) -> Result<Offset> {
        let Range { start, end } = chunk.offsets;
        let mut session = self.reads.range(chunk.name, chunk.stream, start..end);
        (session.purpose, session.is_for_client, session.is_raw) = (ReadPurpose::Ordinary, true, true);
        session.bytes_left = chunk.max_bytes as u64;
        let (mut held, begun) = (None, session.now());
        if let Some(parked) = self.unpark(&chunk) {
            (held, session.cold) = (parked.batch, Some(parked.reader));
        }
        self.reads.local.metrics.read_begun();
        while session.next < end {
            let batch = match held.take() {
                Some(batch) => batch,
                None => match timeout_at(chunk.deadline, attended(session.fetch(end))).await {
                    Ok(Ok(batch)) => batch,
                    Ok(Err(_)) if session.served => return Ok(session.next),
                    Ok(Err(error)) => return Err(error),
                    Err(_) => break,
                },
            };
            if !session.served {
                self.reads
                    .local
                    .metrics
                    .read_answered(session.source(), session.now().saturating_sub(begun).as_secs_f64());
            }
            if batch.batch.len() as u64 > session.bytes_left && (session.served || !chunk.at_least_one) {
                held = Some(batch);
                break;
            }
            sink(&batch.batch, batch.base);
            session.pass(&batch);
        }
        if let Some(reader) = session.cold.take().filter(|_| session.next < end) {
            let mut parked = self.parked.lock();
            parked.push_front(Parked {
                position: (chunk.name.clone(), chunk.stream, session.next),
                batch: held,
                reader,
                since: Instant::now(),
            });
            parked.truncate(MAX_PARKED);
        }
        Ok(session.next)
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
