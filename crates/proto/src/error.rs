//! The stable error codes, and the encoding of an error in a gRPC status.

use std::fmt;
use std::str::FromStr;

use prost::Message as _;
use tonic::{Code, Status};

use crate::v1;

macro_rules! codes {
    ($($(#[$doc:meta])* $variant:ident = $text:literal, $grpc:ident, $retryable:literal, $effect:literal;)*) => {
        /// The stable code of a [`v1::Error`], as listed in `error.proto`.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum ErrorCode {
            $($(#[$doc])* $variant,)*
        }

        impl ErrorCode {
            /// Every code, in the order of the documentation.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The code's name on the wire.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $text,)* }
            }

            /// The corresponding gRPC status code.
            pub const fn grpc(self) -> Code {
                match self { $(Self::$variant => Code::$grpc,)* }
            }

            /// Whether the same request, unchanged, may succeed later.
            pub const fn is_retryable(self) -> bool {
                match self { $(Self::$variant => $retryable,)* }
            }

            /// Whether the request may have been applied despite the error.
            pub const fn may_have_had_effect(self) -> bool {
                match self { $(Self::$variant => $effect,)* }
            }
        }
    };
}

codes! {
    /// The request is invalid. The message names the rule that it violates.
    InvalidArgument = "invalid_argument", InvalidArgument, false, false;
    /// A record exceeds the size limit.
    RecordTooLarge = "record_too_large", InvalidArgument, false, false;
    /// A batch exceeds a limit.
    BatchTooLarge = "batch_too_large", InvalidArgument, false, false;
    /// The append contains no records.
    EmptyBatch = "empty_batch", InvalidArgument, false, false;
    /// The tenant does not exist.
    UnknownTenant = "unknown_tenant", NotFound, false, false;
    /// The stream does not exist.
    UnknownStream = "unknown_stream", NotFound, false, false;
    /// The cursor does not exist.
    UnknownCursor = "unknown_cursor", NotFound, false, false;
    /// The restore point does not exist.
    UnknownRestorePoint = "unknown_restore_point", NotFound, false, false;
    /// A stream of that name exists.
    StreamExists = "stream_exists", AlreadyExists, false, false;
    /// A tenant of that name exists.
    TenantExists = "tenant_exists", AlreadyExists, false, false;
    /// A restore point of that name exists.
    RestorePointExists = "restore_point_exists", AlreadyExists, false, false;
    /// `match_offset` is not the tail.
    OffsetMismatch = "offset_mismatch", FailedPrecondition, false, false;
    /// The fencing token doesn't match the stream's.
    Fenced = "fenced", FailedPrecondition, false, false;
    /// A higher epoch of the producer has taken over.
    ProducerFenced = "producer_fenced", FailedPrecondition, false, false;
    /// The producer skipped a sequence number, or repeated one that the stream no longer remembers.
    OutOfOrderSequence = "out_of_order_sequence", FailedPrecondition, false, false;
    /// The stream does not remember the producer.
    UnknownProducer = "unknown_producer", FailedPrecondition, false, false;
    /// Another request changed the stream's configuration concurrently.
    ConfigChanged = "config_changed", Aborted, true, false;
    /// The offset is below the first readable offset or beyond the tail.
    OutOfRange = "out_of_range", OutOfRange, false, false;
    /// The point in time is outside the recovery window.
    NotCovered = "not_covered", OutOfRange, false, false;
    /// The point in time is in the future, or the highest time that the client has seen is too far ahead.
    FutureTime = "future_time", OutOfRange, false, false;
    /// The maximum number of objects of this kind has been reached.
    LimitReached = "limit_reached", ResourceExhausted, false, false;
    /// The request exceeds the node's byte budget.
    ResourceExhausted = "resource_exhausted", ResourceExhausted, true, false;
    /// The node's free disk space is down to its reserve.
    DiskFull = "disk_full", ResourceExhausted, true, false;
    /// The node can't serve the request now. The request had no effect.
    Unavailable = "unavailable", Unavailable, true, false;
    /// The request timed out, or leadership was lost while it was in flight. It may have been applied.
    UnknownOutcome = "unknown_outcome", DeadlineExceeded, true, true;
    /// Stored bytes fail their checksum.
    Corruption = "corruption", DataLoss, false, false;
    /// The node does not know the operation.
    Unimplemented = "unimplemented", Unimplemented, false, false;
    /// The node hit a bug. The request may have had an effect.
    Internal = "internal", Internal, false, true;
    /// The request has no token, or one that is unknown, revoked or expired.
    Unauthenticated = "unauthenticated", Unauthenticated, false, false;
    /// The token does not allow this.
    PermissionDenied = "permission_denied", PermissionDenied, false, false;
    /// The request exceeds one of the tenant's limits. The error says how long to wait.
    RateLimited = "rate_limited", ResourceExhausted, true, false;
}

impl ErrorCode {
    /// An alias of [`ErrorCode::FutureTime`] for code written against 0.1.0, which used this name if a client's highest seen time was
    /// too far ahead.
    #[doc(hidden)]
    #[expect(non_upper_case_globals, reason = "callers use it like a variant")]
    pub const ClockRefused: Self = Self::FutureTime;
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A code that this version does not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnknownErrorCode;

impl fmt::Display for UnknownErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("this version does not recognise the error code")
    }
}

impl std::error::Error for UnknownErrorCode {}

impl FromStr for ErrorCode {
    type Err = UnknownErrorCode;
    fn from_str(text: &str) -> Result<Self, UnknownErrorCode> {
        Self::ALL.iter().find(|code| code.as_str() == text).copied().ok_or(UnknownErrorCode)
    }
}

impl v1::Error {
    /// Creates an error with the code's default flags and no further details.
    pub fn from_code(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code: code.as_str().to_owned(),
            message: message.into(),
            retryable: code.is_retryable(),
            may_have_had_effect: code.may_have_had_effect(),
            ..Self::default()
        }
    }

    /// The code, if this version knows it.
    pub fn known_code(&self) -> Option<ErrorCode> {
        self.code.parse().ok()
    }
}

/// `google.rpc.Status`, which by gRPC convention is the content of the header `grpc-status-details-bin`.
#[derive(Clone, PartialEq, prost::Message)]
struct RpcStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<prost_types::Any>,
}

const TYPE_URL: &str = "type.googleapis.com/duramen.v1.Error";

/// Encodes `error` as a gRPC status. The status has the corresponding gRPC code (`INTERNAL` if the code is unknown), the error's message,
/// and the error itself in its details.
pub fn status_of(error: &v1::Error) -> Status {
    let code = error.known_code().unwrap_or(ErrorCode::Internal).grpc();
    let details = RpcStatus {
        code: code as i32,
        message: error.message.clone(),
        details: vec![prost_types::Any { type_url: TYPE_URL.to_owned(), value: error.encode_to_vec() }],
    };
    Status::with_details(code, error.message.clone(), details.encode_to_vec().into())
}

/// Decodes the error in a gRPC status. Returns `None` if the status did not come from a node.
pub fn error_of(status: &Status) -> Option<v1::Error> {
    let details = RpcStatus::decode(status.details()).ok()?;
    let detail = details.details.iter().find(|detail| detail.type_url == TYPE_URL)?;
    v1::Error::decode(detail.value.as_slice()).ok()
}
