//! The error of every operation.

use std::ops::Range;
use std::time::Duration;

pub use duramen_proto::ErrorCode as Code;
use duramen_types::{FencingToken, HybridTime, Offset, batch};

use crate::StreamRef;

/// A failed operation: a stable code, a message for people, and machine-readable details.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub code: Code,
    pub message: String,
    /// The stream's actual tail, if it explains the failure.
    pub tail: Option<Offset>,
    /// The first readable offset, if it explains the failure.
    pub first_readable: Option<Offset>,
    /// The sequence number that the producer should send next, if it explains the failure.
    pub expected_sequence: Option<u32>,
    /// Further details. They are boxed, because few errors have them.
    pub more: Option<Box<More>>,
}

/// The less common details of an error.
#[derive(Debug, Clone, Default)]
pub struct More {
    /// The producer's current epoch.
    pub producer_epoch: Option<u16>,
    /// The stream's current fencing token.
    pub fencing_token: Option<FencingToken>,
    /// The limit that was exceeded. Its unit depends on the error code.
    pub limit: Option<u64>,
    /// The position of the offending record in the batch, from 0.
    pub record: Option<u32>,
    /// The nearest point in time that can be requested, or the time of the item that already exists.
    pub time: Option<HybridTime>,
    /// How far the request's time is ahead of the node's clock, if it was rejected for that reason.
    pub ahead: Option<Duration>,
    /// The offsets of an append that is committed, but didn't reach the requested acknowledgement level.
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

    /// The further details, or empty ones if there are none.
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
