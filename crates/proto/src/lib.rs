//! A node's gRPC interface, package `duramen.v1`: the generated messages, client and server, and the error codes.
//!
//! The contract is in the comments of the `.proto` files, which become the documentation of [`v1`]. `bytes` fields are [`bytes::Bytes`].
//! Errors are sent as [`v1::Error`], which [`status_of`] encodes in a gRPC status and [`error_of`] decodes. [`ErrorCode`] lists all of
//! their codes.

mod choices;
mod error;
mod records;

pub use error::{ErrorCode, error_of, status_of};

/// The committed code that is generated from `proto/duramen/v1/*.proto`. To regenerate it, run `DURAMEN_REGENERATE_PROTO=1 cargo test -p
/// duramen-proto`.
#[expect(clippy::allow_attributes, reason = "the generated code allows lints for itself")]
pub mod v1 {
    include!("generated/duramen.v1.rs");

    pub use crate::records::Records;
}

/// The encoded `FileDescriptorSet` of package `duramen.v1`, comments included, for the reflection service.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("generated/duramen.v1.bin");

/// Request header with the highest hybrid time that the client has seen, in decimal digits.
pub const SEEN_HEADER: &str = "duramen-seen";

/// Request header with which a streaming call asks for an empty message every second while a rate limit delays it.
pub const THROTTLE_NOTICES_HEADER: &str = "duramen-throttle-notices";

/// Response header with the node's latest hybrid time, in decimal digits. With an error, it is a trailer.
pub const TIME_HEADER: &str = "duramen-time";

/// Response header of `DescribeStream`, present if the responding node leads the stream's shard. Appends are fastest on that node.
pub const LEADS_HEADER: &str = "duramen-leads";

/// Response header of reads with the stream's id. A read or cursor commit that sends it back fails if a restore has made its offset invalid.
pub const STREAM_ID_HEADER: &str = "duramen-stream-id";

/// Response header of reads with an opaque number. Sent back with [`STREAM_ID_HEADER`], it also detects a restore of the whole cluster.
pub const STREAM_EPOCH_HEADER: &str = "duramen-stream-epoch";

/// Response header of a read from a cursor, with the number of records after the cursor that were trimmed. It is absent if there are none.
pub const SKIPPED_RECORDS_HEADER: &str = "duramen-skipped-records";

/// Response header of `RestoreTenant` with a sentence about records or streams that may not come back. It can occur several times.
pub const WARNING_HEADER: &str = "duramen-warning";

/// Request header with which a read accepts batches that have fewer records than offsets. Its value is `1`.
pub const GAPS_HEADER: &str = "duramen-gaps";

/// Response header of reads with the offset before which the stream may have gaps. It is absent if there are none.
pub const GAPS_END_HEADER: &str = "duramen-gaps-end";

/// Response header of reads with the time at which the cluster resumed after its last restore, if the stream has aborted transactions.
/// That restore may have aborted records that a reader got before.
pub const RESTORED_AT_HEADER: &str = "duramen-restored-at";

/// Response header of a past read that omits transactions which were undecided at its time, with their first offset. They may have
/// committed since, so a read of the present must continue there at the latest.
pub const FIRST_UNDECIDED_HEADER: &str = "duramen-first-undecided";

/// Response header of `Search` with the number of records that are not searched, because open transactions hold them back.
pub const HELD_RECORDS_HEADER: &str = "duramen-held-records";

/// Response header of the first page of a `Search` that has held records. None of them has an earlier log time.
pub const HELD_SINCE_HEADER: &str = "duramen-held-since";

/// Response header of `GetStreamRestore` and `CancelStreamRestore`. It is `1` for a revert, and `0` for any other restore.
pub const REVERT_HEADER: &str = "duramen-revert";

/// Response header of `ListDeletedStreams`, with the archive's retention horizon or 0. A stream whose `just_before` is earlier has expired.
pub const RETENTION_HORIZON_HEADER: &str = "duramen-retention-horizon";

/// Request header that selects the view of a read: `compacted`, or the default `uncompacted`.
pub const VIEW_HEADER: &str = "duramen-view";

/// Response header of a compacted read. A read that sends it back ignores later compaction passes, within the recovery window.
pub const VIEW_TIME_HEADER: &str = "duramen-view-time";

/// Response header with the commit time of a change whose response has no body, in decimal digits.
pub const COMMITTED_HEADER: &str = "duramen-committed";

#[cfg(test)]
mod generate;
#[cfg(test)]
mod tests;
