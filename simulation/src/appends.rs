//! The model's rules for appends: offset conditions, fencing tokens and idempotent producers.

use std::fmt;

use duramen_api::{Code, Error};
use duramen_types::{HybridTime, Producer};

use crate::Stream;

/// Sequence numbers have 31 bits.
const SEQUENCE_MODULUS: u32 = 1 << 31;
/// How many of a producer's batches a stream retains for deduplication.
const RETAINED_BATCHES: usize = 5;

/// A stream's deduplication state for one idempotent producer. It always has at least one batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProducerState {
    pub epoch: u16,
    /// The most recent batches, oldest first.
    pub batches: Vec<AcceptedBatch>,
}

/// An accepted batch of an idempotent producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcceptedBatch {
    pub sequence: u32,
    pub records: u32,
    pub base: u64,
    /// The time in the acknowledgement. `None` if no acknowledgement was received.
    pub time: Option<HybridTime>,
}

/// An append request without its values.
#[derive(Debug, Clone)]
pub struct Attempt {
    pub records: u32,
    pub token: Option<String>,
    pub producer: Option<Producer>,
    pub match_offset: Option<u64>,
}

/// The response that the node must give to an append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AppendOutcome {
    /// The records are appended at the tail.
    Appended,
    /// The batch was already appended.
    Duplicate(AcceptedBatch),
    Refused(Rejection),
}

impl fmt::Display for AppendOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Appended => write!(f, "appended"),
            Self::Duplicate(_) => write!(f, "repeated"),
            Self::Refused(rejection) => write!(f, "{}", rejection.code.as_str()),
        }
    }
}

/// The error code and details of a rejected append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    code: Code,
    tail: Option<u64>,
    sequence: Option<u32>,
    epoch: Option<u16>,
    token: Option<String>,
}

impl Rejection {
    fn new(code: Code) -> Self {
        Self { code, tail: None, sequence: None, epoch: None, token: None }
    }

    /// The rejection of a request whose fencing token differs from the stream's `token`.
    pub fn fenced(token: Option<&String>) -> Self {
        Self { token: token.cloned(), ..Self::new(Code::Fenced) }
    }
}

impl From<&Error> for Rejection {
    fn from(error: &Error) -> Self {
        let more = error.more();
        Self {
            code: error.code,
            tail: error.tail.map(duramen_types::Offset::get),
            sequence: error.expected_sequence,
            epoch: more.producer_epoch,
            token: more.fencing_token.map(|token| token.as_str().to_owned()),
        }
    }
}

impl ProducerState {
    /// Returns the first sequence number of the producer's next batch in the same epoch.
    pub fn next_sequence(&self) -> u32 {
        let after = |last: &AcceptedBatch| (last.sequence + last.records) % SEQUENCE_MODULUS;
        self.batches.last().map_or(0, after)
    }
}

impl Stream {
    pub fn tail(&self) -> u64 {
        self.values.len() as u64
    }

    /// Returns the expected outcome of an append to the stream in its current state.
    pub fn judge(&self, attempt: &Attempt) -> AppendOutcome {
        if let Some(first) =
            attempt.producer.and_then(|producer| self.find_duplicate(producer, attempt.records))
        {
            return AppendOutcome::Duplicate(first);
        }
        if self.token.is_some() && self.token != attempt.token {
            return AppendOutcome::Refused(Rejection::fenced(self.token.as_ref()));
        }
        if let Some(rejection) = attempt.producer.and_then(|producer| self.check_sequence(producer)) {
            return AppendOutcome::Refused(rejection);
        }
        if attempt.match_offset.is_some_and(|offset| offset != self.tail()) {
            let tail = Some(self.tail());
            return AppendOutcome::Refused(Rejection { tail, ..Rejection::new(Code::OffsetMismatch) });
        }
        AppendOutcome::Appended
    }

    fn find_duplicate(&self, producer: Producer, records: u32) -> Option<AcceptedBatch> {
        let known = self.producers.get(&producer.id.get()).filter(|known| known.epoch == producer.epoch)?;
        let same = |batch: &&AcceptedBatch| batch.sequence == producer.sequence && batch.records == records;
        known.batches.iter().find(same).copied()
    }

    fn check_sequence(&self, producer: Producer) -> Option<Rejection> {
        let expected = match self.producers.get(&producer.id.get()) {
            None if producer.sequence == 0 => return None,
            None => return Some(Rejection::new(Code::UnknownProducer)),
            Some(known) if producer.epoch < known.epoch => {
                return Some(Rejection { epoch: Some(known.epoch), ..Rejection::new(Code::ProducerFenced) });
            }
            Some(known) if producer.epoch > known.epoch => 0,
            Some(known) => known.next_sequence(),
        };
        let rejection = Rejection { sequence: Some(expected), ..Rejection::new(Code::OutOfOrderSequence) };
        (producer.sequence != expected).then_some(rejection)
    }

    /// Appends `values`. The caller must have checked with [`Stream::judge`] that the append is accepted.
    pub fn append(&mut self, producer: Option<Producer>, values: Vec<String>) {
        if let Some(Producer { id, epoch, sequence }) = producer {
            let known =
                self.producers.entry(id.get()).or_insert(ProducerState { epoch, batches: Vec::new() });
            if known.epoch != epoch {
                *known = ProducerState { epoch, batches: Vec::new() };
            }
            let records = values.len() as u32;
            let base = self.values.len() as u64;
            known.batches.push(AcceptedBatch { sequence, records, base, time: None });
            let forgotten = known.batches.len().saturating_sub(RETAINED_BATCHES);
            known.batches.drain(..forgotten);
        }
        self.values.extend(values);
    }
}
