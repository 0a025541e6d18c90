//! Makes kafka-python forget its positions when it has lost its membership (ADR 37).
//!
//! Release 3 of that client keeps the position of every partition that it is assigned again, unless it has learned of the loss before it
//! began to rejoin. Such a client therefore gets one empty assignment, and must then join once more.

use bytes::Bytes;

use super::{ErrorCode, KafkaResult};

/// Version 0 of a consumer's assignment, with no topics and empty user data.
pub(crate) const EMPTY_ASSIGNMENT: Bytes = Bytes::from_static(&[0; 10]);

/// The state of one connection. The client sends all requests of a membership over the same connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum PositionReset {
    /// Other clients forget their positions by themselves, and some fail on an assignment that their leader didn't compute.
    #[default]
    Never,
    NotDue,
    Due,
    /// The client's last assignment was empty.
    Done,
}

impl PositionReset {
    /// Call it with the result of each request that the client may send while it rejoins.
    pub(crate) fn observe<T>(&mut self, result: &KafkaResult<T>) {
        if *self == Self::NotDue
            && result.as_ref().is_err_and(|error| error.code == ErrorCode::UnknownMemberId)
        {
            *self = Self::Due;
        }
    }

    /// Call it when the client gets an assignment, which must be empty if the reset is due.
    pub(crate) const fn assigned(&mut self) {
        *self = match self {
            Self::Never => Self::Never,
            Self::Due => Self::Done,
            Self::NotDue | Self::Done => Self::NotDue,
        };
    }
}
