//! The appender's state machine for sending and retrying batches. It does no I/O.
//!
//! Batches are sent in order, and their responses arrive in order. The retry rules depend on the mode:
//!
//! - **Idempotent.** A batch is stamped with a producer id, epoch and sequence number when it is first sent, and keeps this stamp on
//!   retries. The stream deduplicates it for as long as it remembers the batch, so no batch is sent five or more batches ahead of an
//!   unacknowledged one. A batch that was not appended leaves a gap in the sequence, and the node rejects all later batches with
//!   `out_of_order_sequence`. The pipeline then _drains_: it sends nothing and collects the responses to the batches in flight. Afterwards
//!   it resends the rejected batches in order. If the first failure was permanent, its sequence number will never be used, so a new epoch
//!   begins and the remaining batches are stamped again. The new epoch also fences off copies from the old epoch that are still in transit.
//! - **Halting**, which is also idempotent. No batch is sent after the first permanent failure. Later batches that are already in flight
//!   are rejected because of the gap, and the others have not left the client. If a batch was rejected because of one record, the records
//!   before that one are resent as a smaller batch.
//! - **Not idempotent.** A batch that was rejected without effect is retried only if no later batch is in flight, which preserves the
//!   order. Batches that are in flight when the session breaks have an unknown outcome and are not resent.
//!
//! A batch that is too large for a proxy is split. Each of its parts is sent alone, while no other batch is in flight.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use duramen_types::batch::Codec;
use duramen_types::{Producer, ProducerId};

use super::batch::{CompletedBatch, Content, PendingBatch, Position, SEQUENCE_MASK, copy_records};
use super::buffer::{SealedBatch, Waiter};
use crate::append::APPEND;
use crate::retry::Effect;
use crate::{Appended, Error, ErrorCode};

/// The number of batches that a stream remembers per producer, as in Kafka. With more batches in flight, a retry would not be safe.
pub(super) const REMEMBERED_BATCHES: usize = 5;

/// Epochs have 15 bits.
const MAX_EPOCH: u16 = 0x7fff;

/// Whether later records are still appended after a record fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AfterFailure {
    Continue,
    Halt,
}

#[derive(Debug, Clone, Copy)]
struct ProducerState {
    id: ProducerId,
    epoch: u16,
    next: u32,
}

impl ProducerState {
    /// Returns the stamp of the next batch.
    const fn stamp(self) -> Producer {
        Producer { id: self.id, epoch: self.epoch, sequence: self.next }
    }

    fn advance(&mut self, records: u32) {
        self.next = self.next.wrapping_add(records) & SEQUENCE_MASK;
    }

    /// Returns the state for the producer's next epoch, or `None` if its epochs are exhausted.
    fn next_epoch(self) -> Option<Self> {
        (self.epoch < MAX_EPOCH).then(|| Self { epoch: self.epoch + 1, next: 0, ..self })
    }
}

/// A pause in sending, which lasts until all batches in flight have their responses.
#[derive(Debug, Clone, Copy, Default)]
struct Drain {
    new_epoch: bool,
    /// Whether the batch that left the sequence gap may still be appended. If so, copies of later batches may be appended too.
    gap_may_close: bool,
    /// The minimum time to wait before sending again.
    delay: Duration,
}

/// A response that is not for the oldest batch in flight.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct UnexpectedResponse {
    pub(super) expected: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Pipeline {
    idempotent: bool,
    compression: Codec,
    max_in_flight: usize,
    retry_for: Duration,
    producer_state: Option<ProducerState>,
    queue: VecDeque<PendingBatch>,
    in_flight: VecDeque<PendingBatch>,
    to_resend: VecDeque<PendingBatch>,
    drain: Option<Drain>,
    after_failure: AfterFailure,
    /// In halting mode, the position of the first batch that failed. No later batch may be appended.
    halted_at: Option<Position>,
}

impl Pipeline {
    pub(super) fn new(
        idempotent: bool,
        compression: Codec,
        max_in_flight: usize,
        retry_for: Duration,
        after_failure: AfterFailure,
    ) -> Self {
        // Halting needs sequence numbers: only the gap makes the node reject batches that are in flight after a failure.
        let idempotent = idempotent || after_failure == AfterFailure::Halt;
        let limit = if idempotent { REMEMBERED_BATCHES } else { usize::MAX };
        Self {
            idempotent,
            compression,
            max_in_flight: max_in_flight.clamp(1, limit),
            retry_for,
            producer_state: None,
            queue: VecDeque::new(),
            in_flight: VecDeque::new(),
            to_resend: VecDeque::new(),
            drain: None,
            after_failure,
            halted_at: None,
        }
    }

    /// Whether the pipeline has stopped appending because of a failure.
    pub(super) const fn has_halted(&self) -> bool {
        self.halted_at.is_some()
    }

    /// Whether sending is paused because a batch was rejected.
    pub(super) const fn is_draining(&self) -> bool {
        self.drain.is_some()
    }

    pub(super) const fn max_in_flight(&self) -> usize {
        self.max_in_flight
    }

    /// Whether a producer must be allocated before anything can be sent.
    pub(super) const fn needs_producer(&self) -> bool {
        self.idempotent && self.producer_state.is_none()
    }

    /// Uses this newly allocated producer id for all further stamps.
    pub(super) fn set_producer(&mut self, id: ProducerId) {
        self.producer_state = Some(ProducerState { id, epoch: 0, next: 0 });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.in_flight.is_empty() && self.to_resend.is_empty()
    }

    pub(super) fn is_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Returns the number of the oldest batch whose outcome is not known yet.
    pub(super) fn oldest(&self) -> Option<u64> {
        let fronts = [&self.to_resend, &self.in_flight, &self.queue];
        fronts.into_iter().filter_map(|batches| batches.front().map(|batch| batch.number)).min()
    }

    /// Returns the time at which the oldest batch in flight was sent.
    pub(super) fn oldest_sent(&self) -> Option<Duration> {
        self.in_flight.front().map(|batch| batch.sent)
    }

    /// Whether another batch could be sent immediately.
    pub(super) fn has_capacity(&self) -> bool {
        self.drain.is_none() && self.queue.is_empty() && self.in_flight.len() < self.max_in_flight
    }

    pub(super) fn push(&mut self, sealed: SealedBatch) {
        self.queue.push_back(PendingBatch::new(sealed));
    }

    pub(super) const fn is_idempotent(&self) -> bool {
        self.idempotent
    }

    /// The batch that is next in line to be sent.
    pub(super) fn front(&self) -> Option<&PendingBatch> {
        self.queue.front()
    }

    /// Replaces the only batch in flight, which has not reached the node, with its two halves. Returns `false` if it can't be split.
    pub(super) fn split_in_flight(&mut self) -> bool {
        let Some(second) = self.in_flight.back_mut().and_then(|batch| batch.split_off(self.compression))
        else {
            return false;
        };
        let mut halves = std::mem::take(&mut self.in_flight);
        halves.push_back(second);
        self.requeue(halves);
        true
    }

    /// Returns the next batch to send, with its number, and marks it as in flight. `Err` is a batch that fails without being sent, because
    /// it can't be encoded or the pipeline has halted.
    pub(super) fn send(&mut self, now: Duration) -> Option<Result<(u64, Bytes), CompletedBatch>> {
        let is_paused = self.drain.is_some() && !self.is_front_in_doubt();
        if is_paused || self.in_flight.len() >= self.max_in_flight || self.needs_producer() {
            return None;
        }
        let mut batch = self.queue.pop_front_if(|batch| {
            if self.in_flight.front().is_some_and(|other| other.part.or(batch.part).is_some()) {
                return false;
            }
            // The stream must still remember the oldest unacknowledged batch if that batch is resent.
            let unacknowledged = [self.in_flight.front(), self.to_resend.front()].into_iter().flatten();
            let oldest = unacknowledged.map(|other| other.number).min().unwrap_or(batch.number);
            !self.idempotent || batch.number.saturating_sub(oldest) < REMEMBERED_BATCHES as u64
        })?;
        if self.halted_at.is_some_and(|at| batch.position() > at) && !batch.is_in_doubt {
            return Some(Err(batch.fail(Error::Closed)));
        }
        if let Err(error) =
            batch.content.encode(self.producer_state.map(ProducerState::stamp), self.compression)
        {
            self.halt(batch.position());
            return Some(Err(batch.done(Err(error.into()))));
        }
        let Content::Encoded(encoded) = &batch.content else { return None };
        if let Some(producer_state) = &mut self.producer_state
            && encoded.producer() == Some(producer_state.stamp())
        {
            producer_state.advance(batch.count);
        }
        let next = (batch.number, encoded.bytes().clone());
        batch.sent = now;
        self.in_flight.push_back(batch);
        Some(Ok(next))
    }

    /// Handles the response to the oldest batch in flight. Returns the batch, or parts of it, if this decides the outcome.
    pub(super) fn on_response(
        &mut self,
        number: u64,
        result: Result<Appended, Error>,
        now: Duration,
    ) -> Result<Vec<CompletedBatch>, UnexpectedResponse> {
        let expected = self.in_flight.front().map(|batch| batch.number);
        let Some(mut batch) = self.in_flight.pop_front_if(|batch| batch.number == number) else {
            return Err(UnexpectedResponse { expected });
        };
        let error = match result {
            Ok(appended) if appended.offsets.end.since(appended.offsets.start) == u64::from(batch.count) => {
                return Ok(vec![batch.done(Ok(appended))]);
            }
            Ok(appended) => {
                let found = appended.offsets.end.since(appended.offsets.start);
                let reason = format!("the node acknowledged {found} records, but {} were sent", batch.count);
                self.halt(batch.position());
                return Ok(vec![batch.done(Err(Error::protocol(APPEND, Effect::Once, reason)))]);
            }
            Err(error) => error,
        };
        let is_within_retry_time =
            now.saturating_sub(*batch.first_rejected.get_or_insert(now)) < self.retry_for;
        if !self.idempotent {
            // A retry preserves the order only if no later batch is in flight.
            if !(is_within_retry_time && self.in_flight.is_empty() && error.may_retry(Effect::Once)) {
                return Ok(vec![batch.done(Err(error))]);
            }
            self.drain(error.retry_after());
            self.keep_for_resend(batch);
            return Ok(Vec::new());
        }
        // A part is also out of order if a copy of the whole batch was appended, so that rejection proves nothing.
        if let Some(drain) = self.drain
            && error.code() == ErrorCode::OutOfOrderSequence
            && !(batch.part.is_some() && batch.may_have_copies)
        {
            // The cause of this rejection is an earlier gap, not the batch itself. The batch has not been appended so far.
            if drain.gap_may_close && batch.may_have_copies {
                return Ok(vec![batch.fail(error)]);
            }
            batch.is_in_doubt = false;
            self.keep_for_resend(batch);
            return Ok(Vec::new());
        }
        // The producer has expired, or a restore has rolled back all its batches.
        let is_forgotten = error.code() == ErrorCode::UnknownProducer && !batch.may_have_copies;
        let drain = self.drain(error.retry_after());
        if is_within_retry_time && (is_forgotten || error.is_retryable()) {
            drain.new_epoch |= is_forgotten;
            batch.may_have_copies |= error.may_have_had_effect();
            batch.is_in_doubt = batch.may_have_copies;
            self.keep_for_resend(batch);
            return Ok(Vec::new());
        }
        drain.new_epoch = true;
        drain.gap_may_close |= batch.may_have_copies || error.may_have_had_effect();
        if error.code() == ErrorCode::ProducerFenced {
            self.producer_state = None;
        }
        let is_first = self.halted_at.is_none_or(|at| batch.position() <= at);
        self.halt(batch.position());
        if self.has_halted() && is_first && !batch.may_have_copies && !error.may_have_had_effect() {
            return Ok(self.split_at_rejected_record(batch, error));
        }
        Ok(vec![batch.fail(error)])
    }

    /// Fails a batch that was rejected because of one record, but keeps the records before that one to be resent.
    fn split_at_rejected_record(&mut self, mut batch: PendingBatch, error: Error) -> Vec<CompletedBatch> {
        let rejected_record = error.node().and_then(|node| node.record).unwrap_or_default();
        let kept_waiters = batch.waiters.partition_point(|waiter| waiter.end() <= rejected_record);
        let count = batch.waiters.get(kept_waiters).map_or(0, Waiter::first);
        let Content::Encoded(encoded) = &batch.content else { return vec![batch.fail(error)] };
        let Some(Ok(kept)) = (count > 0).then(|| copy_records(encoded, 0..count)) else {
            return vec![batch.fail(error)];
        };
        batch.content = Content::Plain(Box::new(kept));
        let mut rest = batch.waiters.split_off(kept_waiters);
        let later = rest.split_off(1);
        batch.count = count;
        batch.first_rejected = None;
        self.keep_for_resend(batch);
        vec![CompletedBatch::failed(rest, error), CompletedBatch::failed(later, Error::Closed)]
    }

    /// In halting mode, prevents any batch after this failed one from being appended.
    fn halt(&mut self, position: Position) {
        if self.after_failure == AfterFailure::Halt {
            self.halted_at = Some(self.halted_at.map_or(position, |at| at.min(position)));
        }
    }

    /// Ends a drain once all batches in flight have their responses. Returns the minimum delay before sending again, and the batches that
    /// failed because they can't be stamped again. If a new epoch is due and some batches are in doubt, those are resent first and the
    /// drain continues.
    pub(super) fn resume(&mut self) -> Option<(Duration, Vec<CompletedBatch>)> {
        let drain = self.drain?;
        if !self.in_flight.is_empty() || self.is_front_in_doubt() {
            return None;
        }
        let mut in_doubt = false;
        for batch in &mut self.to_resend {
            // If an earlier batch may still be appended, then so may the copies of this one.
            batch.is_in_doubt |= in_doubt && batch.may_have_copies;
            in_doubt |= batch.is_in_doubt;
        }
        if drain.new_epoch && in_doubt {
            // A batch that may have been appended can be safely resent only with its old stamp.
            let (doubtful, rest) =
                std::mem::take(&mut self.to_resend).into_iter().partition(|batch| batch.is_in_doubt);
            self.to_resend = rest;
            self.requeue(doubtful);
            return Some((drain.delay, Vec::new()));
        }
        self.end_drain();
        let failed = if drain.new_epoch { self.begin_epoch() } else { Vec::new() };
        Some((drain.delay, failed))
    }

    /// Handles a broken session. `was_open` says whether the batches in flight may have reached the node.
    pub(super) fn disconnected(&mut self, was_open: bool, reason: &str) -> Vec<CompletedBatch> {
        let mut in_flight = std::mem::take(&mut self.in_flight);
        if was_open && !self.idempotent {
            let lost = || Err(Error::lost(APPEND, Effect::Once, reason));
            return in_flight.into_iter().map(|batch| batch.done(lost())).collect();
        }
        for batch in &mut in_flight {
            batch.is_in_doubt |= was_open;
            batch.may_have_copies |= was_open;
        }
        self.requeue(in_flight);
        if self.drain.is_some_and(|drain| !drain.new_epoch) {
            self.end_drain();
        }
        Vec::new()
    }

    /// Fails all batches with `error`, because nothing can be sent.
    pub(super) fn give_up(&mut self, error: &Error) -> Vec<CompletedBatch> {
        let mut batches = std::mem::take(&mut self.to_resend);
        batches.append(&mut self.in_flight);
        batches.append(&mut self.queue);
        self.halt(Position::default());
        self.drain = None;
        self.producer_state = self.producer_state.and_then(ProducerState::next_epoch);
        batches.into_iter().map(|batch| batch.fail(error.clone())).collect()
    }

    /// Pauses sending until all batches in flight have their responses, and then for at least `delay`.
    fn drain(&mut self, delay: Option<Duration>) -> &mut Drain {
        let drain = self.drain.get_or_insert_default();
        drain.delay = drain.delay.max(delay.unwrap_or_default());
        drain
    }

    /// Queues the rejected batches to be resent in their original order.
    fn end_drain(&mut self) {
        self.drain = None;
        let mut to_resend = std::mem::take(&mut self.to_resend);
        // Unless a new epoch begins, resending closes the sequence gap, and delayed copies can be appended again.
        to_resend.iter_mut().for_each(|batch| batch.is_in_doubt |= batch.may_have_copies);
        self.requeue(to_resend);
    }

    /// Keeps a batch to be resent after the drain, sorted by position.
    fn keep_for_resend(&mut self, batch: PendingBatch) {
        let index = self.to_resend.partition_point(|other| other.position() < batch.position());
        self.to_resend.insert(index, batch);
    }

    fn is_front_in_doubt(&self) -> bool {
        self.queue.front().is_some_and(|batch| batch.is_in_doubt)
    }

    /// Returns batches to the queue, which stays sorted by position.
    fn requeue(&mut self, mut batches: VecDeque<PendingBatch>) {
        batches.append(&mut self.queue);
        batches.make_contiguous().sort_by_key(PendingBatch::position);
        self.queue = batches;
    }

    /// Starts a new epoch, or requires a new producer id if the epochs are exhausted. Removes the stamps of all queued batches, and returns
    /// the batches for which that fails.
    fn begin_epoch(&mut self) -> Vec<CompletedBatch> {
        self.producer_state = self.producer_state.and_then(ProducerState::next_epoch);
        let mut failed = Vec::new();
        for mut batch in std::mem::take(&mut self.queue) {
            batch.is_in_doubt = false;
            batch.may_have_copies = false;
            match batch.content.remove_stamp() {
                Ok(()) => self.queue.push_back(batch),
                Err(error) => failed.push(batch.done(Err(error.into()))),
            }
        }
        failed
    }
}
