//! The eviction of producers from streams that Kafka clients write to.
//!
//! A forgotten Kafka producer may continue at any sequence, so its retry would be appended twice. Such a stream therefore exceeds
//! [`MAX_PRODUCERS_PER_STREAM`] rather than evict a producer that may still retry.

use std::collections::{BTreeMap, BTreeSet};

use duramen_types::{BatchHeader, DecodeError, HybridTime, Reader, StreamId, Writer};

use super::stream_id;
use crate::{
    KAFKA_PRODUCER_GRACE, MAX_KAFKA_PRODUCERS_PER_SHARD, MAX_PRODUCERS_PER_STREAM,
    PRODUCERS_FORGOTTEN_AT_ONCE, Stream,
};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KafkaProducers {
    /// The streams that have had an idempotent Kafka producer.
    pub(super) streams: BTreeSet<StreamId>,
    early_evictions: u64,
}

impl KafkaProducers {
    /// The number of producers that were evicted within [`KAFKA_PRODUCER_GRACE`] of their last batch.
    pub const fn early_evictions(&self) -> u64 {
        self.early_evictions
    }

    /// Evicts producers after `batch` has added one to its stream. Returns false if no Kafka producer has written to that stream.
    pub(crate) fn evict(
        &mut self,
        streams: &mut BTreeMap<StreamId, Stream>,
        batch: &BatchHeader,
        time: HybridTime,
    ) -> bool {
        if batch.any_sequence {
            self.streams.insert(batch.stream);
        } else if !self.streams.contains(&batch.stream) {
            return false;
        }
        let count = streams.get(&batch.stream).map_or(0, |stream| stream.producers.len());
        // The search is too slow to run for every new producer.
        if count <= MAX_PRODUCERS_PER_STREAM || !count.is_multiple_of(PRODUCERS_FORGOTTEN_AT_ONCE) {
            return true;
        }
        let mut total = 0;
        for id in &self.streams {
            let Some(stream) = streams.get_mut(id) else { continue };
            let excess = stream.producers.len().saturating_sub(MAX_PRODUCERS_PER_STREAM);
            stream.evict_producers(excess, |_, producer| {
                time.since(producer.last_seen) >= KAFKA_PRODUCER_GRACE
            });
            total += stream.producers.len();
        }
        if let Some(stream) = streams.get_mut(&batch.stream)
            && total > MAX_KAFKA_PRODUCERS_PER_SHARD
        {
            let excess = stream
                .producers
                .len()
                .saturating_sub(MAX_PRODUCERS_PER_STREAM)
                .min(PRODUCERS_FORGOTTEN_AT_ONCE);
            stream.evict_producers(excess, |id, _| batch.producer.is_none_or(|newest| newest.id != id));
            self.early_evictions = self.early_evictions.saturating_add(excess as u64);
        }
        true
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.list(&self.streams, |out, stream| out.u64(stream.get())).u64(self.early_evictions);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { streams: reader.set(stream_id)?, early_evictions: reader.u64()? })
    }
}
