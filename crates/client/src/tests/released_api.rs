//! A compile-time check that programs written for release 0.2.0 (commit 2d78640) still compile.
//!
//! These modules name every public item of that release, with its signature, its fields or variants, and its traits. They contain
//! no test functions: a breaking change is a compile error.
//!
//! **This check is frozen.** If it fails, change the library and not the check. A new error condition maps to an existing
//! `ErrorCode`, and a new detail or option gets a method instead of a public field. New items need no entry here.
//!
//! Inside this crate, `pub(crate)` looks like `pub` and `#[non_exhaustive]` has no effect. `duramenctl`'s unit tests therefore compile
//! `client.rs` a second time, as an outside program. They also check the parts that need `serde_json`, which this crate doesn't use.

#![expect(
    clippy::needless_lifetimes,
    reason = "the macros declare `'a` whether or not a declaration uses it"
)]
#![expect(clippy::type_complexity, reason = "signatures are written out in full")]

#[macro_use]
mod macros;

mod client;
mod text;
mod types;

use std::error::Error as StdError;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::str::FromStr;

use duramen_client::{Appended, CursorInfo, ErrorCode, RestorePoint, TenantInfo};
use duramen_proto::v1;

exhaustive_enums! {
    ErrorCode {
        InvalidArgument, RecordTooLarge, BatchTooLarge, EmptyBatch,
        UnknownTenant, UnknownStream, UnknownCursor, UnknownRestorePoint,
        StreamExists, TenantExists, RestorePointExists,
        OffsetMismatch, Fenced, ProducerFenced, OutOfOrderSequence, UnknownProducer, ConfigChanged,
        OutOfRange, NotCovered, FutureTime,
        LimitReached, ResourceExhausted, DiskFull, RateLimited,
        Unavailable, UnknownOutcome, Corruption, Unimplemented, Internal,
        Unauthenticated, PermissionDenied,
    }
}
constants! {
    ErrorCode::ALL: &[ErrorCode];
    ErrorCode::ClockRefused: ErrorCode;
}
const_functions! {
    ErrorCode::as_str: fn(ErrorCode) -> &'static str;
    ErrorCode::grpc: fn(ErrorCode) -> tonic::Code;
    ErrorCode::is_retryable: fn(ErrorCode) -> bool;
    ErrorCode::may_have_had_effect: fn(ErrorCode) -> bool;
}
implements!(ErrorCode: Debug + Display + Copy + Eq + Hash + FromStr);
implements!(<ErrorCode as FromStr>::Err: StdError + Copy + Eq);

implements!(Appended: From<v1::AppendAck>);
implements!(CursorInfo: From<v1::CursorInfo>);
implements!(TenantInfo: From<v1::TenantInfo>);
implements!(RestorePoint: From<v1::RestorePoint>);
