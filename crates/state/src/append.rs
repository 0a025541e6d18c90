//! Appends: conditions, fencing and idempotent producers, evaluated in log order.
//!
//! A batch goes through these checks in order, and the first one that fails decides its outcome:
//!
//! 1. Deduplication. A retry of a remembered batch gets the original result, whatever has changed since. A new fencing token or a moved
//!    tail is irrelevant to a batch that is already in the stream.
//! 2. The transaction's ticket, then the fencing token.
//! 3. The producer's epoch, then its sequence.
//! 4. `match_offset`.
//!
//! A rejected batch doesn't consume a sequence number, so the batches that its producer pipelined after it are rejected too.
//!
//! # Idempotent producers
//!
//! The rules are Kafka's (KIP-98), for each stream and producer id:
//!
//! - A batch is a duplicate if its epoch, first sequence and record count match one of the last five accepted batches. Its contents are not
//!   compared. A retry of an older batch is out of order.
//! - Within an epoch, a batch starts where the previous batch ended, modulo 2^31.
//! - A higher epoch starts at sequence 0 and drops the remembered batches of the lower epoch. A lower epoch is fenced.
//! - A producer is forgotten once it has been idle for [`PRODUCER_EXPIRY`], measured in entry time, or when it is evicted to stay within
//!   [`MAX_PRODUCERS_PER_STREAM`]. A duplicate doesn't count as activity.
//!
//! One rule differs. Since KIP-360, Kafka accepts any sequence from an unknown producer. Here, as in older versions of Kafka, an unknown
//! producer must start at sequence 0. A retry that arrives after its producer was forgotten is therefore rejected rather than appended
//! twice. The exception is a retry of the producer's very first batch, whose sequence is 0. Batches from Kafka clients follow Kafka's
//! rule, which [`BatchHeader::any_sequence`] selects.
//!
//! So if a retry gets [`Rejection::UnknownProducer`] or [`Rejection::OutOfOrderSequence`], the first attempt may still have succeeded.

use std::collections::VecDeque;

use duramen_types::{
    BatchHeader, HybridTime, Offset, Producer, ProducerId, StreamConfig, StreamName, TenantName,
};

use crate::{
    BatchOutcome, MAX_PRODUCERS_PER_STREAM, PRODUCER_EXPIRY, PRODUCERS_FORGOTTEN_AT_ONCE, ProducerState,
    REMEMBERED_BATCHES, Rejection, RememberedBatch, Stream,
};

/// Sequence numbers have 31 bits and wrap around (KIP-98).
const SEQUENCE_MASK: u32 = 0x7fff_ffff;

impl Stream {
    /// Checks whether a newly created stream would accept `batch`. Call this before creating a stream for the batch.
    pub fn check_first(tenant: &TenantName, name: &StreamName, batch: &BatchHeader) -> Result<(), Rejection> {
        let now = HybridTime::ZERO;
        Self::new(tenant.clone(), name.clone(), StreamConfig::default(), now).check(now, batch)
    }

    /// Appends one batch, unless it is a duplicate or fails a check. `admission` is the result of the checks on its transaction.
    pub(crate) fn append(
        &mut self,
        time: HybridTime,
        batch: &BatchHeader,
        admission: Result<(), Rejection>,
    ) -> BatchOutcome {
        if let Some(producer) = &batch.producer
            && let Some(first) = self.find_duplicate(time, producer, batch.records)
        {
            return BatchOutcome::Duplicate { base: first.base, time: first.time };
        }
        if let Err(rejection) = admission.and_then(|()| self.check(time, batch)) {
            return BatchOutcome::Rejected(rejection);
        }
        let base = self.next;
        if let Some(producer) = &batch.producer {
            self.remember(time, producer, batch.records, base);
        }
        self.accept(time, batch);
        BatchOutcome::Appended { base }
    }

    /// Appends the batch at the tail without checking its conditions.
    pub(crate) fn accept(&mut self, time: HybridTime, batch: &BatchHeader) {
        self.next = self.next.plus(u64::from(batch.records));
        self.appended_bytes = self.appended_bytes.saturating_add(u64::from(batch.bytes));
        self.last_append = time;
    }

    /// Returns the producer's state, unless it has expired at `time`.
    pub fn producer(&self, time: HybridTime, id: ProducerId) -> Option<&ProducerState> {
        self.producers.get(&id).filter(|known| time.since(known.last_seen) < PRODUCER_EXPIRY)
    }

    /// Returns the remembered batch that this batch duplicates, if there is one.
    fn find_duplicate(&self, time: HybridTime, producer: &Producer, records: u32) -> Option<RememberedBatch> {
        let known = self.producer(time, producer.id).filter(|known| known.epoch == producer.epoch)?;
        let same = |batch: &&RememberedBatch| batch.sequence == producer.sequence && batch.records == records;
        known.batches.iter().rev().find(same).copied()
    }

    fn check(&self, time: HybridTime, batch: &BatchHeader) -> Result<(), Rejection> {
        if self.fencing_token.is_some() && self.fencing_token != batch.fencing_token {
            return Err(Rejection::Fenced { current: self.fencing_token.clone() });
        }
        if let Some(producer) = &batch.producer {
            self.check_sequence(time, producer, batch.any_sequence)?;
        }
        match batch.match_offset {
            Some(expected) if expected != self.next => {
                Err(Rejection::OffsetMismatch { expected, tail: self.next })
            }
            _ => Ok(()),
        }
    }

    fn check_sequence(
        &self,
        time: HybridTime,
        producer: &Producer,
        any_sequence: bool,
    ) -> Result<(), Rejection> {
        let found = producer.sequence;
        let expected = match self.producer(time, producer.id) {
            None if found == 0 || any_sequence => return Ok(()),
            None => return Err(Rejection::UnknownProducer(producer.id)),
            Some(known) if producer.epoch < known.epoch => {
                return Err(Rejection::ProducerFenced { found: producer.epoch, current: known.epoch });
            }
            Some(known) if producer.epoch > known.epoch => 0,
            Some(known) => known.batches.back().map_or(0, RememberedBatch::next_sequence),
        };
        if found == expected { Ok(()) } else { Err(Rejection::OutOfOrderSequence { found, expected }) }
    }

    fn remember(&mut self, time: HybridTime, producer: &Producer, records: u32, base: Offset) {
        let state = self.producers.entry(producer.id).or_insert_with(|| ProducerState {
            epoch: producer.epoch,
            last_seen: time,
            batches: VecDeque::with_capacity(REMEMBERED_BATCHES),
        });
        // A new epoch starts without remembered batches, and so does a producer that returns after it has expired.
        if state.epoch != producer.epoch || time.since(state.last_seen) >= PRODUCER_EXPIRY {
            state.epoch = producer.epoch;
            state.batches.clear();
        }
        state.last_seen = time;
        while state.batches.len() >= REMEMBERED_BATCHES {
            state.batches.pop_front();
        }
        state.batches.push_back(RememberedBatch { sequence: producer.sequence, records, base, time });
    }

    /// Evicts the producers that have been idle longest if `newest` has exceeded the limit. Expired producers go first. Until they are
    /// evicted, they use memory but have no other effect.
    ///
    /// Several are evicted at once, because a search for every new producer would dominate the time to apply an entry full of new
    /// producers.
    pub(crate) fn evict_idle_producers(&mut self, newest: ProducerId) {
        if self.producers.len() > MAX_PRODUCERS_PER_STREAM {
            self.evict_producers(PRODUCERS_FORGOTTEN_AT_ONCE, |id, _| id != newest);
        }
    }

    /// Evicts up to `count` eligible producers, starting with the one that has been idle longest.
    pub(crate) fn evict_producers(
        &mut self,
        count: usize,
        is_eligible: impl Fn(ProducerId, &ProducerState) -> bool,
    ) {
        if count == 0 {
            return;
        }
        let eligible = self.producers.iter().filter(|(id, known)| is_eligible(**id, known));
        let mut by_last_seen: Vec<_> = eligible.map(|(id, known)| (known.last_seen, *id)).collect();
        by_last_seen.sort_unstable();
        for (_, id) in by_last_seen.into_iter().take(count) {
            self.producers.remove(&id);
        }
    }
}

impl RememberedBatch {
    /// The sequence number after the batch's last record.
    const fn next_sequence(&self) -> u32 {
        self.sequence.wrapping_add(self.records) & SEQUENCE_MASK
    }
}
