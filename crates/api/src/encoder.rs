//! The records of an append, encoded as they come.

use duramen_types::Producer;
use duramen_types::batch::{self, Batch, BatchBuilder, Limits, Record};

use crate::requests::record_bytes;
use crate::{Result, StreamRef, invalid_batch};

/// A record that names no time: Kafka's NO_TIMESTAMP. It gets the time at which it arrived.
pub const NO_TIMESTAMP: i64 = -1;

/// Makes a batch of an append's records, one after the other.
///
/// A record of two bytes takes a hundred while it is one by itself: of a request with many there should be one at a time.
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

    /// Adds a record; fails where an append can't have it, or not so many.
    pub fn push(&mut self, mut record: Record) -> Result<()> {
        if record.timestamp == NO_TIMESTAMP {
            record.timestamp = self.now;
        }
        self.bytes += record_bytes(&record);
        self.builder.push_record(&record).map_err(|error| invalid_batch(&self.stream, &error))
    }

    /// Fails where the next record, which came as `size` bytes and takes `least` in a batch, is too large: before it is decoded, which
    /// may take far more.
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
