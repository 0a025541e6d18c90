//! The model's rules for appends: offset conditions, fencing tokens and idempotent producers.

use std::fmt;

use duramen_api::{Code, Error};
use duramen_types::{HybridTime, Producer};

use crate::Stream;

/// Sequence numbers have 31 bits.
const SEQUENCES: u32 = 1 << 31;
/// How many of a producer's batches a stream retains for deduplication.
const REMEMBERED: usize = 5;

/// A stream's deduplication state for one idempotent producer. It always has at least one batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Known {
    pub epoch: u16,
    /// The most recent batches, oldest first.
    pub batches: Vec<Remembered>,
}

/// An accepted batch of an idempotent producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Remembered {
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
pub enum Verdict {
    /// The records are appended at the tail.
    Appended,
    /// The batch was already appended.
    Duplicate(Remembered),
    Refused(Refusal),
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Appended => write!(f, "appended"),
            Self::Duplicate(_) => write!(f, "repeated"),
            Self::Refused(refusal) => write!(f, "{}", refusal.code.as_str()),
        }
    }
}

/// The error code and details of a rejected append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    code: Code,
    tail: Option<u64>,
    sequence: Option<u32>,
    epoch: Option<u16>,
    token: Option<String>,
}

impl Refusal {
    fn new(code: Code) -> Self {
        Self { code, tail: None, sequence: None, epoch: None, token: None }
    }

    /// The rejection of a request whose fencing token differs from the stream's `token`.
    pub fn fenced(token: Option<&String>) -> Self {
        Self { token: token.cloned(), ..Self::new(Code::Fenced) }
    }
}

impl From<&Error> for Refusal {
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

impl Known {
    /// Returns the first sequence number of the producer's next batch in the same epoch.
    pub fn next_sequence(&self) -> u32 {
        let after = |last: &Remembered| (last.sequence + last.records) % SEQUENCES;
        self.batches.last().map_or(0, after)
    }
}

impl Stream {
    pub fn tail(&self) -> u64 {
        self.values.len() as u64
    }

    /// Returns the expected outcome of an append to the stream in its current state.
    pub fn judge(&self, attempt: &Attempt) -> Verdict {
        if let Some(first) =
            attempt.producer.and_then(|producer| self.first_answer(producer, attempt.records))
        {
            return Verdict::Duplicate(first);
        }
        if self.token.is_some() && self.token != attempt.token {
            return Verdict::Refused(Refusal::fenced(self.token.as_ref()));
        }
        if let Some(refusal) = attempt.producer.and_then(|producer| self.out_of_turn(producer)) {
            return Verdict::Refused(refusal);
        }
        if attempt.match_offset.is_some_and(|offset| offset != self.tail()) {
            let tail = Some(self.tail());
            return Verdict::Refused(Refusal { tail, ..Refusal::new(Code::OffsetMismatch) });
        }
        Verdict::Appended
    }

    fn first_answer(&self, producer: Producer, records: u32) -> Option<Remembered> {
        let known = self.producers.get(&producer.id.get()).filter(|known| known.epoch == producer.epoch)?;
        let same = |batch: &&Remembered| batch.sequence == producer.sequence && batch.records == records;
        known.batches.iter().find(same).copied()
    }

    fn out_of_turn(&self, producer: Producer) -> Option<Refusal> {
        let expected = match self.producers.get(&producer.id.get()) {
            None if producer.sequence == 0 => return None,
            None => return Some(Refusal::new(Code::UnknownProducer)),
            Some(known) if producer.epoch < known.epoch => {
                return Some(Refusal { epoch: Some(known.epoch), ..Refusal::new(Code::ProducerFenced) });
            }
            Some(known) if producer.epoch > known.epoch => 0,
            Some(known) => known.next_sequence(),
        };
        let refusal = Refusal { sequence: Some(expected), ..Refusal::new(Code::OutOfOrderSequence) };
        (producer.sequence != expected).then_some(refusal)
    }

    /// Appends `values`. The caller must have checked with [`Stream::judge`] that the append is accepted.
    pub fn append(&mut self, producer: Option<Producer>, values: Vec<String>) {
        if let Some(Producer { id, epoch, sequence }) = producer {
            let known = self.producers.entry(id.get()).or_insert(Known { epoch, batches: Vec::new() });
            if known.epoch != epoch {
                *known = Known { epoch, batches: Vec::new() };
            }
            let (records, base) = (values.len() as u32, self.values.len() as u64);
            known.batches.push(Remembered { sequence, records, base, time: None });
            let forgotten = known.batches.len().saturating_sub(REMEMBERED);
            known.batches.drain(..forgotten);
        }
        self.values.extend(values);
    }
}
