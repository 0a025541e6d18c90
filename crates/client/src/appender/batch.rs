//! A batch on its way through the pipeline: its records, its waiters, and what is known about its earlier attempts.

use std::ops::Range;
use std::time::Duration;

use duramen_types::Producer;
use duramen_types::batch::{self, Batch, BatchBuilder, Codec, Limits};

use super::buffer::{SealedBatch, Waiter};
use crate::append::APPEND;
use crate::retry::Effect;
use crate::{Appended, Error};

/// Sequence numbers have 31 bits and wrap around (KIP-98).
pub(super) const SEQUENCE_MASK: u32 = 0x7fff_ffff;

/// The order of batches: the number from the buffer, and then [`PendingBatch::part`].
pub(super) type Position = (u64, Option<u32>);

/// A batch that has left the buffer and whose outcome is not known yet.
#[derive(Debug)]
pub(super) struct PendingBatch {
    pub(super) content: Content,
    pub(super) number: u64,
    /// If the batch was split, the index of this part's first record in the original. All parts have the same number.
    pub(super) part: Option<u32>,
    pub(super) count: u32,
    pub(super) waiters: Vec<Waiter>,
    permit: Option<tokio::sync::OwnedSemaphorePermit>,
    /// The monotonic time of the last send.
    pub(super) sent: Duration,
    /// The monotonic time of the first rejection.
    pub(super) first_rejected: Option<Duration>,
    /// Whether an unacknowledged copy of this batch may have been appended, or may still be.
    pub(super) may_have_copies: bool,
    /// Whether the batch must be resent with its current stamp, to learn its outcome, before a new epoch can begin.
    pub(super) is_in_doubt: bool,
}

#[derive(Debug)]
pub(super) enum Content {
    Plain(Box<BatchBuilder>),
    Encoded(Batch),
}

/// A batch whose outcome is known. Dropping it releases its buffer capacity.
#[derive(Debug)]
pub(super) struct CompletedBatch {
    waiters: Vec<Waiter>,
    result: Result<Appended, Error>,
    _permit: Option<tokio::sync::OwnedSemaphorePermit>,
}

impl CompletedBatch {
    /// The failure of some of a batch's records.
    pub(super) const fn failed(waiters: Vec<Waiter>, error: Error) -> Self {
        Self { waiters, result: Err(error), _permit: None }
    }

    pub(super) fn notify(self) {
        for waiter in self.waiters {
            waiter.notify(&self.result);
        }
    }
}

impl PendingBatch {
    pub(super) fn new(SealedBatch { number, records, waiters, permit }: SealedBatch) -> Self {
        Self {
            count: records.count(),
            content: Content::Plain(Box::new(records)),
            number,
            part: None,
            waiters,
            permit,
            sent: Duration::ZERO,
            first_rejected: None,
            may_have_copies: false,
            is_in_doubt: false,
        }
    }

    pub(super) const fn position(&self) -> Position {
        (self.number, self.part)
    }

    /// The batch's size. Until the batch is encoded, this is its uncompressed size.
    pub(super) fn bytes(&self) -> usize {
        match &self.content {
            Content::Plain(records) => records.size(),
            Content::Encoded(encoded) => encoded.bytes().len(),
        }
    }

    /// Removes the second half of an encoded batch, and returns it. Returns `None` if all records must be appended together.
    ///
    /// Every record keeps its sequence number, so the stream can't accept both a half and a delayed copy of the whole.
    pub(super) fn split_off(&mut self, compression: Codec) -> Option<Self> {
        let Content::Encoded(encoded) = &self.content else { return None };
        let kept_waiters = self.waiters.len() / 2;
        let kept = self.waiters.get(kept_waiters).map(Waiter::first).filter(|first| *first > 0)?;
        let half = |range: Range<u32>| {
            let advanced = |stamp: Producer| Producer {
                sequence: stamp.sequence.wrapping_add(range.start) & SEQUENCE_MASK,
                ..stamp
            };
            let options =
                batch::Options { compression, producer: encoded.producer().map(advanced), arrival: None };
            copy_records(encoded, range)
                .and_then(|records| records.finish(options))
                .ok()
                .map(Content::Encoded)
        };
        let first = half(0..kept)?;
        let second = half(kept..self.count)?;
        let mut waiters = self.waiters.split_off(kept_waiters);
        waiters.iter_mut().for_each(|waiter| waiter.shift(kept));
        let part = Some(*self.part.get_or_insert(0) + kept);
        let count = self.count - kept;
        self.content = first;
        self.count = kept;
        Some(Self { content: second, part, count, waiters, permit: self.permit.take(), ..*self })
    }

    pub(super) fn done(self, result: Result<Appended, Error>) -> CompletedBatch {
        CompletedBatch { waiters: self.waiters, result, _permit: self.permit }
    }

    /// Fails the batch with the error of its last attempt. If an earlier attempt may have had an effect, the outcome is reported as
    /// unknown.
    pub(super) fn fail(self, error: Error) -> CompletedBatch {
        let error = if self.may_have_copies && !error.may_have_had_effect() {
            Error::lost(
                APPEND,
                Effect::Once,
                format!("an earlier attempt got no response, and the last attempt failed: {error}"),
            )
        } else {
            error
        };
        self.done(Err(error))
    }
}

impl Content {
    /// Encodes the batch with this stamp, unless it is already encoded.
    pub(super) fn encode(
        &mut self,
        producer: Option<Producer>,
        compression: Codec,
    ) -> Result<(), batch::Error> {
        if let Self::Plain(records) = self {
            let empty = BatchBuilder::new(Limits::default());
            let options = batch::Options { compression, producer, arrival: None };
            *self = Self::Encoded(std::mem::replace(&mut **records, empty).finish(options)?);
        }
        Ok(())
    }

    /// Decodes the batch to plain records, so that it can be encoded with another stamp.
    pub(super) fn remove_stamp(&mut self) -> Result<(), batch::Error> {
        if let Self::Encoded(encoded) = self {
            *self = Self::Plain(Box::new(copy_records(encoded, 0..u32::MAX)?));
        }
        Ok(())
    }
}

/// Copies a range of a batch's records into a builder, to be encoded again.
pub(super) fn copy_records(encoded: &Batch, range: Range<u32>) -> Result<BatchBuilder, batch::Error> {
    let mut records = BatchBuilder::new(Limits::NONE);
    let all = encoded.records(duramen_types::Offset::ZERO)?;
    for (_, record) in (0..range.end).zip(all.iter()).filter(|(index, _)| *index >= range.start) {
        let record = record?;
        records.push(record.timestamp, record.key, record.value, record.headers())?;
    }
    Ok(records)
}
