//! Reads for clients that ask for one chunk of a stream at a time, and keep no read open in between.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use duramen_api::{Result, StreamRef};
use duramen_shards::call::attended;
use duramen_shards::shard_map::ShardRef;
use duramen_types::{HybridTime, Index, Offset};
use tokio::time::{Instant, timeout_at};
use tracing::Instrument as _;

use super::miss::Miss;
use super::trace::ReadTrace;
use super::{Prefetched, Reads, StreamKey};

/// A batch of this size need not be copied, unless its buffer is more than [`MAX_RETENTION_FACTOR`] times as large.
const MIN_SHARED_BYTES: usize = 4 << 10;
const MAX_RETENTION_FACTOR: usize = 4;

/// A normalised batch, as a slice of the buffer that it was read into.
#[derive(Debug)]
pub struct RawBatch {
    pub bytes: Bytes,
    pub base: Offset,
    pub(crate) time: HybridTime,
    /// Keeping the slice is cheaper than copying it, and retains little other memory.
    pub may_be_kept: bool,
}

impl RawBatch {
    pub(super) const fn new(bytes: Bytes, base: Offset, time: HybridTime, buffer_bytes: usize) -> Self {
        let may_be_kept =
            bytes.len() >= MIN_SHARED_BYTES && buffer_bytes <= MAX_RETENTION_FACTOR * bytes.len();
        Self { bytes, base, time, may_be_kept }
    }

    /// Lets batches of one buffer be kept if they fill at least half of it together.
    pub(super) fn keep_together(batches: &mut [Self], buffer_bytes: usize) {
        if batches.iter().map(|batch| batch.bytes.len()).sum::<usize>() >= buffer_bytes / 2 {
            batches.iter_mut().for_each(|batch| batch.may_be_kept = batch.bytes.len() >= MIN_SHARED_BYTES);
        }
    }
}

/// The request for one chunk.
#[derive(Debug)]
pub struct Chunk<'a> {
    pub shard: ShardRef,
    pub name: &'a StreamRef,
    pub key: StreamKey,
    /// The log index at which the search for these offsets stops, which comes from their piece.
    pub until: Option<Index>,
    pub offsets: Range<Offset>,
    pub max_bytes: usize,
    /// The first batch is returned even if it exceeds `max_bytes`.
    pub at_least_one: bool,
    pub deadline: Instant,
}

#[derive(Debug)]
pub enum ChunkEnd {
    /// The offset after the last batch.
    At(Offset),
    /// The first batch must be read from the archive.
    Cold(Miss),
}

impl Reads {
    /// Passes each batch to `sink`, and waits for the archive only at a remote shard. An error is returned only if it comes before
    /// the first batch. The caller counts the records that it serves.
    pub async fn read_chunk(
        self: &Arc<Self>,
        chunk: Chunk<'_>,
        prefetched: &mut Prefetched,
        mut sink: impl FnMut(RawBatch),
    ) -> Result<ChunkEnd> {
        let end = chunk.offsets.end;
        let mut source = prefetched.source(self, &chunk);
        source.use_permits();
        let mut trace = ReadTrace::start(chunk.name);
        let begun = self.now();
        self.local.metrics.read_begun();
        while source.position() < end {
            let batch = match source.fetch_in_memory(end) {
                Some(batch) => batch,
                None if source.has_served() && source.is_next_too_large() => break,
                None => match timeout_at(chunk.deadline, attended(source.fetch_if_local(end)))
                    .instrument(trace.span.clone())
                    .await
                {
                    Ok(Ok(Ok(batch))) => batch,
                    Ok(Ok(Err(miss))) if !source.has_served() => return Ok(ChunkEnd::Cold(miss)),
                    Ok(Err(error)) if !source.has_served() => return Err(error),
                    _ => break,
                },
            };
            if !source.has_served() {
                source.record_latency(self.now().saturating_sub(begun));
            }
            if !source.has_room_for(&batch) && (source.has_served() || !chunk.at_least_one) {
                break;
            }
            source.advance(&batch);
            trace.count(&batch);
            sink(RawBatch::new(
                batch.batch,
                batch.base,
                batch.time,
                source.buffer_bytes().unwrap_or(usize::MAX),
            ));
        }
        Ok(ChunkEnd::At(source.position()))
    }
}
