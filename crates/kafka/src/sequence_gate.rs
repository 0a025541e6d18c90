//! Keeps a producer's first batch from being overtaken on one connection.
//!
//! A partition accepts any sequence from a producer that it doesn't know. If the first of two pipelined batches failed and the second were
//! accepted, the retry of the first would be out of order, and some clients would even report it as delivered. So after a batch has failed,
//! the gate rejects the later sequences of its producer until that batch is resent.

use std::collections::BTreeMap;

use duramen_types::{Producer, ProducerId, StreamName};

use super::{ErrorCode, KafkaResult};

/// A connection with more unresolved failures must be closed.
const MAX_FAILURES: usize = 20_000;
/// A client resends its oldest batch first. After this many rounds without the failed batch, it has delivered that batch through another
/// node, or has given it up.
const MAX_RETRIES: u32 = 3;
/// Sequences have 31 bits and wrap around. Half of that range counts as later.
const SEQUENCE_RANGE: u32 = 1 << 31;

#[derive(Debug)]
struct Failure {
    batch: Producer,
    code: ErrorCode,
    /// The distance from `batch` of the last rejected sequence, and how often the client has gone back to resend such sequences.
    furthest: u32,
    retries: u32,
}

#[derive(Debug, Default)]
pub struct SequenceGate(BTreeMap<(ProducerId, StreamName), Failure>);

impl SequenceGate {
    /// Checks a batch of a producer that the partition doesn't know.
    pub(super) fn check(&self, partition: &StreamName, batch: Producer) -> KafkaResult<()> {
        let Some(failure) =
            self.0.get(&(batch.id, partition.clone())).filter(|failure| failure.blocks(batch))
        else {
            return Ok(());
        };
        // An error about the content of the first batch doesn't apply to this one.
        let is_shared = failure.code.is_transient() || failure.code == ErrorCode::UnknownTopicOrPartition;
        let code = if is_shared { failure.code } else { ErrorCode::OutOfOrderSequenceNumber };
        Err(code.with(format!(
            "the producer's earlier batch with sequence {} has failed",
            failure.batch.sequence
        )))
    }

    /// Records the outcome of a batch, including one that [`Self::check`] has rejected.
    pub(super) fn record(&mut self, partition: &StreamName, batch: Producer, error: Option<ErrorCode>) {
        if error.is_none() && self.0.is_empty() {
            return;
        }
        let key = (batch.id, partition.clone());
        match (error, self.0.get_mut(&key)) {
            (None, _) => _ = self.0.remove(&key),
            (Some(_), Some(failure)) if failure.blocks(batch) => {
                let distance = failure.distance(batch);
                failure.retries += u32::from(distance <= failure.furthest);
                failure.furthest = distance;
            }
            (Some(code), _) => _ = self.0.insert(key, Failure { batch, code, furthest: 0, retries: 0 }),
        }
    }

    pub fn is_full(&self) -> bool {
        self.0.len() > MAX_FAILURES
    }
}

impl Failure {
    const fn distance(&self, batch: Producer) -> u32 {
        batch.sequence.wrapping_sub(self.batch.sequence) % SEQUENCE_RANGE
    }

    fn blocks(&self, batch: Producer) -> bool {
        let distance = self.distance(batch);
        let is_abandoned = self.retries >= MAX_RETRIES && distance <= self.furthest;
        batch.epoch == self.batch.epoch && (1..SEQUENCE_RANGE / 2).contains(&distance) && !is_abandoned
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails the sequence `first` of epoch 0 with `code`, and returns the gate's errors for the `later` epochs and sequences.
    fn play(first: u32, code: ErrorCode, later: &[(u16, u32)]) -> Vec<i16> {
        let mut gate = SequenceGate::default();
        let name = StreamName::parse("t").unwrap();
        let batch = |(epoch, sequence)| Producer { id: ProducerId::new(7), epoch, sequence };
        gate.record(&name, batch((0, first)), Some(code));
        later
            .iter()
            .map(|next| {
                let error = gate.check(&name, batch(*next)).err().map(|error| error.code);
                gate.record(&name, batch(*next), error);
                error.map_or(0, |code| code as i16)
            })
            .collect()
    }

    #[test]
    fn later_batches_wait_for_the_failed_one() {
        assert_eq!(play(0, ErrorCode::NotLeaderOrFollower, &[(0, 5), (0, 9), (0, 0), (0, 5)]), [6, 6, 0, 0]);
        assert_eq!(play(0, ErrorCode::MessageTooLarge, &[(0, 5), (1, 0)]), [45, 0]);
        assert_eq!(play(SEQUENCE_RANGE - 1, ErrorCode::KafkaStorageError, &[(0, 0)]), [56]);
    }

    #[test]
    fn abandoned_batch_does_not_block_forever() {
        assert_eq!(
            play(0, ErrorCode::NotLeaderOrFollower, &[(0, 5), (0, 9)].repeat(5)),
            [6, 6, 6, 6, 6, 6, 6, 6, 0, 0]
        );
    }
}
