//! The stored records of mirrors, which copy the topics of a Kafka cluster (ADR 53).
//!
//! The mirror's calls carry the same encodings, which `docs/internals/format/mirrors.md` specifies.

mod copy;
mod cycles;
mod op;
mod status;

pub use self::copy::{CopiedBatches, CursorCopy, MirrorStamp, PartitionCopy, SourceMark, TopicCopy};
#[doc(hidden)]
pub use self::cycles::{AclStatus, BehindTopic, CycleStatus, CycleStep, Lag};
pub use self::op::{CursorUpdate, MirrorOp, PartitionSync, StatusStep, Step, TopicStep};
pub use self::status::{
    Baseline, ChangeKind, Loss, MirrorStatus, PendingChange, Registration, TopicPatterns,
};
pub use crate::names::MirrorName;
use crate::{DecodeError, Offset, Reader, StreamName};

/// The Kafka client id with which a mirror copies records. A node rejects its fetch within a revert's gap with [`RECORDS_REVERTED`],
/// because nothing else would tell it that copied records were removed.
pub const COPIER_CLIENT_ID: &str = "duramen-mirror-copier";

/// An error code far beyond Kafka's own, so that no other broker's error is mistaken for a revert.
pub const RECORDS_REVERTED: i16 = 17_490;

/// The mirrored topic whose records are the ACLs of a mirror's Kafka cluster.
#[doc(hidden)]
pub fn acl_topic(mirror: &MirrorName) -> StreamName {
    StreamName::parse(&format!("__duramen_acls_{mirror}")).expect("a mirror's name is a short stream name")
}

fn offset(reader: &mut Reader<'_>) -> Result<Offset, DecodeError> {
    reader.u64().map(Offset::new)
}
