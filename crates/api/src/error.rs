//! The error of every operation.

use std::ops::Range;
use std::time::Duration;

pub use duramen_proto::ErrorCode as Code;
use duramen_types::{FencingToken, HybridTime, Offset, batch};

use crate::StreamRef;

/// A failed operation: a stable code, a sentence that says what happened and what to do, and the position that helps.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub code: Code,
    pub message: String,
    /// The stream's actual tail, where it explains the failure.
    pub tail: Option<Offset>,
    /// The first readable offset, where it explains the failure.
    pub first_readable: Option<Offset>,
    /// The sequence number that the producer should send next, where it explains the failure.
    pub expected_sequence: Option<u32>,
    /// What else explains the failure; boxed, because it seldom does.
    pub more: Option<Box<More>>,
}

/// What explains a failure beside the usual positions.
#[derive(Debug, Clone, Default)]
pub struct More {
    /// The producer's current epoch.
    pub producer_epoch: Option<u16>,
    /// The stream's current fencing token.
    pub fencing_token: Option<FencingToken>,
    /// The limit that was met, in the unit of the code.
    pub limit: Option<u64>,
    /// Which record of the batch is meant, from 0.
    pub record: Option<u32>,
    /// The nearest instant that can be asked for, or that of what exists already.
    pub time: Option<HybridTime>,
    /// How far the time that a request brought is ahead of the node's clock, where that is why it was refused.
    pub ahead: Option<Duration>,
    /// The offsets of an append that is committed, though it was not acknowledged as it was to be.
    pub appended: Option<Range<Offset>>,
    /// How long to wait before trying again.
    pub retry_after: Option<Duration>,
}

impl Error {
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            tail: None,
            first_readable: None,
            expected_sequence: None,
            more: None,
        }
    }

    #[must_use]
    pub fn with_more(mut self, more: More) -> Self {
        self.more = Some(Box::new(more));
        self
    }

    /// What else explains the failure; nothing, where there is none.
    pub fn more(&self) -> More {
        self.more.as_deref().cloned().unwrap_or_default()
    }

    #[must_use]
    pub const fn with_tail(mut self, tail: Offset) -> Self {
        self.tail = Some(tail);
        self
    }

    #[must_use]
    pub const fn with_first_readable(mut self, first: Offset) -> Self {
        self.first_readable = Some(first);
        self
    }
}

pub type Result<T> = std::result::Result<T, Error>;

/// The error for an append to `stream` whose records or batch are invalid.
pub fn invalid_batch(stream: &StreamRef, error: &batch::Error) -> Error {
    let (code, limit, record) = match error {
        batch::Error::RecordTooLarge { index, limit, .. } => {
            (Code::RecordTooLarge, Some(*limit), Some(*index))
        }
        batch::Error::BatchTooLarge { limit, .. } | batch::Error::UncompressedTooLarge { limit } => {
            (Code::BatchTooLarge, Some(*limit), None)
        }
        batch::Error::Record { index, .. } => (Code::InvalidArgument, None, Some(*index)),
        batch::Error::TooManyRecords { .. } => (Code::BatchTooLarge, None, None),
        batch::Error::Empty => (Code::EmptyBatch, None, None),
        _ => (Code::InvalidArgument, None, None),
    };
    let limit = limit.and_then(|limit| u64::try_from(limit).ok());
    Error::new(code, format!("append to {stream}: {error}")).with_more(More {
        limit,
        record,
        ..More::default()
    })
}
