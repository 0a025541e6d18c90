//! The rules of a transaction coordinator, for one transactional id.
//!
//! A request that ends a transaction takes three steps. [`Ongoing::admit`] checks it. The caller then collects [`Ongoing::shards_to_collect`],
//! and commits [`decide`]. Each rule prevents a torn transaction, a zombie or a hang.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use duramen_state::{LastDecision, Participant};
use duramen_streams::topics::ErrorCode;
use duramen_types::transaction::{
    Cause, Decision, Footprint, ProducerEpoch, TransactionKey, TransactionalId,
};
use duramen_types::{HybridTime, Index, ProducerId, ShardId};

use super::Protocol;

/// The most partitions and groups in one transaction of version 1.
const MAX_ADDED: usize = 100_000;
/// A connection that has more is asked to repeat some requests.
const MAX_CONFIRMATIONS: usize = 1000;

type Result<T> = std::result::Result<T, ErrorCode>;

/// A request that may end the current transaction.
#[derive(Debug, Clone, Copy)]
pub enum Request {
    /// InitProducerId. A running producer names itself (KIP-360).
    Init { producer: Option<ProducerEpoch>, timeout_ms: u32 },
    /// EndTxn.
    End { producer: ProducerEpoch, commits: bool, protocol: Protocol },
    /// The cluster itself ends this transaction, if it is still the current one.
    Interrupt { key: TransactionKey, cause: Cause },
}

impl Request {
    pub(super) const fn is_end_of_version_1(self) -> bool {
        matches!(self, Self::End { protocol: Protocol::Version1, .. })
    }

    const fn cause(self) -> Cause {
        match self {
            Self::Init { producer: Some(_), .. } => Cause::Recovery,
            Self::Init { producer: None, .. } => Cause::Takeover,
            Self::End { commits: true, .. } => Cause::Commit,
            Self::End { commits: false, .. } => Cause::Abort,
            Self::Interrupt { cause, .. } => cause,
        }
    }

    /// The producer of the next transaction, or `None` if it needs a new producer id.
    pub(super) fn next_producer(self, last: &LastDecision, max_epoch: u16) -> Option<ProducerEpoch> {
        let current = last.decision.next;
        if self.is_end_of_version_1() || self.cause() == Cause::Expiry {
            return Some(current);
        }
        (!last.is_retired && current.epoch < max_epoch)
            .then(|| ProducerEpoch { epoch: current.epoch + 1, ..current })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission {
    /// The last decision is the response.
    Repeated,
    Decide,
}

/// What the shards have reported about the current transaction.
#[derive(Debug, Default)]
pub(super) struct Collected {
    pub(super) positions: BTreeMap<ShardId, Index>,
    pub(super) shards: BTreeSet<ShardId>,
    pub(super) footprint: Footprint,
    pub(super) needs_archive: bool,
}

/// What a coordinator remembers of the current transaction. Replacing it with the default is always safe.
#[derive(Debug, Default)]
pub(super) struct Ongoing {
    /// This coordinator has made the last decision, so it has seen every request since.
    is_complete: bool,
    ticketed: BTreeSet<ShardId>,
    added: BTreeSet<Participant>,
}

impl Ongoing {
    pub(super) fn after_decision() -> Self {
        Self { is_complete: true, ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.added.is_empty() && self.ticketed.is_empty()
    }

    /// AddPartitionsToTxn and AddOffsetsToTxn.
    pub(super) fn add(
        &mut self,
        last: &LastDecision,
        producer: ProducerEpoch,
        targets: Vec<Participant>,
    ) -> Result<()> {
        check_producer(last, producer)?;
        if self.added.len() + targets.len() > MAX_ADDED {
            return Err(ErrorCode::PolicyViolation);
        }
        self.added.extend(targets);
        Ok(())
    }

    /// Allows a write in `shards`. `required` has what the client must have added.
    pub(super) fn ticket(
        &mut self,
        last: &LastDecision,
        producer: ProducerEpoch,
        shards: &[ShardId],
        required: &[Participant],
    ) -> Result<TransactionKey> {
        check_producer(last, producer)?;
        if self.is_complete && !required.iter().all(|target| self.added.contains(target)) {
            return Err(ErrorCode::InvalidTxnState);
        }
        self.ticketed.extend(shards);
        Ok(last.decision.next_key())
    }

    pub(super) fn admit(&self, last: &LastDecision, request: Request) -> Result<Admission> {
        let decision = &last.decision;
        let producer = match request {
            Request::Init { producer: None, .. } => return Ok(Admission::Decide),
            Request::Interrupt { key, .. } if key == decision.next_key() => return Ok(Admission::Decide),
            Request::Interrupt { .. } => return Err(ErrorCode::InvalidTxnState),
            Request::Init { producer: Some(producer), .. } | Request::End { producer, .. } => producer,
        };
        // After a restore, what looks like a retry may belong to a discarded transaction.
        if producer == decision.producer && producer != decision.next && !last.is_retired {
            // Nothing repeats a takeover or a forced abort, or a zombie would learn the new epoch.
            return match (request.cause(), decision.cause) {
                (wanted, decided) if wanted == decided => Ok(Admission::Repeated),
                // No other instance has the new epoch, so the producer may continue once it has given the transaction up.
                (Cause::Abort, Cause::Timeout) if !request.is_end_of_version_1() => Ok(Admission::Repeated),
                // The producer's own request has raised the epoch, and its response was lost.
                (Cause::Recovery, Cause::Commit | Cause::Abort) => Ok(Admission::Repeated),
                (Cause::Commit, Cause::Abort) | (Cause::Abort, Cause::Commit) => {
                    Err(ErrorCode::InvalidTxnState)
                }
                _ => Err(ErrorCode::ProducerFenced),
            };
        }
        match check_producer(last, producer) {
            // A client responds to the other error with this very request.
            Err(_) if request.cause() == Cause::Recovery => Err(ErrorCode::ProducerFenced),
            Err(code) => Err(code),
            Ok(()) if request.is_end_of_version_1() && self.is_complete && self.is_empty() => {
                match (request.cause(), decision.cause) {
                    (Cause::Commit, Cause::Abort) | (Cause::Abort, Cause::Commit) => {
                        Err(ErrorCode::InvalidTxnState)
                    }
                    _ => Ok(Admission::Repeated),
                }
            }
            Ok(()) => Ok(Admission::Decide),
        }
    }

    /// The shards that may have writes, and those that must have the last decision's marker before it is replaced.
    pub(super) fn shards_to_collect(
        &self,
        last: &LastDecision,
        all: impl Iterator<Item = ShardId>,
    ) -> BTreeSet<ShardId> {
        if self.is_complete { &self.ticketed | &last.decision.shards } else { all.collect() }
    }
}

fn check_producer(last: &LastDecision, producer: ProducerEpoch) -> Result<()> {
    let Decision { producer: former, next: current, .. } = last.decision;
    if producer == current && !last.is_retired {
        Ok(())
    } else if last.is_retired || [former.id, current.id].contains(&producer.id) {
        Err(ErrorCode::ProducerFenced)
    } else {
        Err(ErrorCode::InvalidProducerIdMapping)
    }
}

/// Makes a producer abort a transaction whose first writes a disk snapshot may lack (ADR 50).
///
/// `outage` runs from the last entry of a single node without an archive to its start. No transaction could have outlasted an outage
/// that exceeds its timeout. Each error is the one after which the clients of that version abort and continue.
pub(super) fn check_outage(
    last: &LastDecision,
    outage: Option<&Range<HybridTime>>,
    protocol: Protocol,
) -> Result<()> {
    let is_suspect = outage.is_some_and(|outage| {
        last.time <= outage.start
            && outage.end.since(outage.start).as_millis() > last.decision.timeout_ms.into()
    });
    match protocol {
        _ if !is_suspect => Ok(()),
        Protocol::Version1 => Err(ErrorCode::InvalidProducerIdMapping),
        Protocol::Version2 => Err(ErrorCode::ProducerFenced),
    }
}

/// The decision that creates an id.
pub(super) fn first_decision(id: TransactionalId, producer: ProducerEpoch, timeout_ms: u32) -> Decision {
    Decision {
        id,
        number: 0,
        producer,
        cause: Cause::Takeover,
        next: producer,
        timeout_ms,
        footprint: Footprint::default(),
        positions: BTreeMap::new(),
        shards: BTreeSet::new(),
        needs_archive: false,
    }
}

pub(super) fn decide(
    last: &Decision,
    request: Request,
    next: ProducerEpoch,
    collected: Collected,
) -> Decision {
    let Collected { positions, shards, footprint, needs_archive } = collected;
    Decision {
        id: last.id.clone(),
        number: last.next_key().number,
        producer: last.next,
        cause: request.cause(),
        next,
        timeout_ms: if let Request::Init { timeout_ms, .. } = request { timeout_ms } else { last.timeout_ms },
        footprint,
        positions,
        shards,
        needs_archive: needs_archive && request.cause() == Cause::Commit,
    }
}

/// The ongoing transactions about which a connection has had a response.
///
/// In version 1, a delayed EndTxn could end the next transaction (KAFKA-17754). So it is rejected unless its connection knows that
/// transaction. A live client retries, and an abandoned connection doesn't.
#[derive(Debug, Default)]
pub struct Confirmations(BTreeMap<ProducerId, u64>);

impl Confirmations {
    /// Returns whether it was confirmed before.
    pub(super) fn confirm(&mut self, key: TransactionKey) -> bool {
        if self.0.len() > MAX_CONFIRMATIONS {
            self.0.clear();
        }
        self.0.insert(key.producer, key.number) == Some(key.number)
    }
}
