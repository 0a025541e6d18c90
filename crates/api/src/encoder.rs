//! Encodes the records of an append as they arrive.

use duramen_types::Producer;
use duramen_types::batch::{self, Batch, BatchBuilder, Limits, Record};

use crate::requests::record_bytes;
use crate::{Result, StreamRef, invalid_batch};

/// Kafka's `NO_TIMESTAMP`. A record with this timestamp gets its arrival time.
pub const NO_TIMESTAMP: i64 = -1;

/// Builds a batch from an append's records, one record at a time.
///
/// A decoded record takes about a hundred bytes even if its payload has two, so a large request should not be decoded all at once.
#[derive(Debug, Clone)]
pub struct Encoder {
    stream: StreamRef,
    limits: Limits,
    builder: BatchBuilder,
    /// The timestamp of records that have none, milliseconds since 1970.
    now: i64,
    bytes: usize,
}

impl Encoder {
    pub fn new(stream: StreamRef, limits: Limits, now: i64) -> Self {
        Self { stream, limits, builder: BatchBuilder::new(limits), now, bytes: 0 }
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a record. Fails if the record is invalid, or if the batch would exceed a limit.
    pub fn push(&mut self, mut record: Record) -> Result<()> {
        if record.timestamp == NO_TIMESTAMP {
            record.timestamp = self.now;
        }
        self.bytes += record_bytes(&record);
        self.builder.push_record(&record).map_err(|error| invalid_batch(&self.stream, &error))
    }

    /// Rejects an oversized record before it is decoded, which could take much more memory. `size` is its size in the request, and `least`
    /// is the minimum that it takes in a batch.
    pub fn check_size(&self, size: usize, least: usize) -> Result<()> {
        let limit = self.limits.max_record_bytes;
        if least <= limit {
            return Ok(());
        }
        Err(invalid_batch(
            &self.stream,
            &batch::Error::RecordTooLarge { index: self.builder.count(), size, limit },
        ))
    }

    /// Returns the batch. Fails if it is empty or too large.
    pub fn finish(self, producer: Option<Producer>) -> Result<Batch> {
        let options = batch::Options { producer, ..batch::Options::default() };
        self.builder.finish(options).map_err(|error| invalid_batch(&self.stream, &error))
    }
}
