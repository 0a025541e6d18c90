//! The archive: its layout in an object store, the formats of its objects, and the rules by which they are written.
//!
//! All other crates read and write an archive only through this crate. Objects are immutable and are created only once ([`Store::create`]).
//! A shard's numbered manifests define its history.

// Object access, object keys and metadata objects.
mod abandonment;
mod access_problem;
mod blocking;
mod branch;
mod closed_timestamp;
#[doc(hidden)]
pub mod cluster_restore;
mod concurrency;
pub mod copy;
mod deletion_marker;
mod describe;
mod descriptor;
mod document;
mod drill_report;
pub mod encryption;
mod error;
mod expiry_note;
mod frame;
mod hold;
mod identity;
mod identity_rebuild;
mod manifest;
#[doc(hidden)]
pub mod object_lock;
mod owner;
pub mod paths;
mod random;
mod relocation;
mod retention_horizon;
mod rewritten;
#[doc(hidden)]
pub mod second_archive;
mod segment_presence;
mod store;
mod token_table;
mod verification_report;
mod view;

#[doc(hidden)]
pub use abandonment::Abandonment;
pub use access_problem::AccessProblem;
pub use blocking::{Blocking, Work};
pub use branch::{Ancestor, Branch, Cut};
pub use closed_timestamp::{Closed, ClosedShard, ClosedTimes};
#[doc(hidden)]
pub use concurrency::for_shards;
pub use deletion_marker::DeletionMarker;
pub use describe::{describe, describe_document};
pub use drill_report::{DrillKind, DrillReport, DrillStatus, SampledRange};
pub use error::{At, Error, Operation, Result};
pub use expiry_note::{Expired, Noted};
pub use frame::FormatError;
pub use hold::Hold;
pub use identity::{Identity, MAX_SHARDS};
pub use identity_rebuild::{RebuildError, RebuildOptions, RebuildReport, rebuild_identity};
pub use manifest::{
    BaseEnd, BaseWriter, Committer, Edit, HistoryPoint, LogOptions, MAX_ROWS_PER_MANIFEST, Manifest,
    ManifestLog, RowCursor, Rows, SegmentRow, SnapshotRow, StreamFilter, StreamQuery,
};
pub use owner::Owner;
pub use paths::ObjectKey;
pub use random::Random;
pub use relocation::check_not_moved;
pub use retention_horizon::{
    BaseRef, Erasure, Floor, Kept, MergedBranch, Merging, RunSummary, Usage, Witness,
};
pub use rewritten::{Rewritten, RewrittenKind};
pub use segment_presence::{Present, uncommitted};
pub use store::{
    CheckReport, Checksum, LOCATION_HINT, LOG_DIRECTIVES, Limits, Listed, LocationError, MAX_PUT_BYTES,
    Probe, ProbeOutcome, RequestCount, Store, StoreOptions, check_ca_bundle, parse_location, without_secrets,
};
pub use token_table::last_token_table;
#[doc(hidden)]
pub use token_table::token_shard;
pub use verification_report::{Depth, Finding, Standing, Verdict, VerifiedShard};
pub use view::{BranchView, Outline, ShardView, ViewCursor, ViewRow, ViewSnapshot};

// The segment and snapshot formats, and their readers.
mod cache;
mod history;
mod segment;
mod snapshot;

pub use cache::SegmentCache;
pub use history::{
    BlockKey, BlockSlice, BytesBefore, Entries, History, HistoryError, HistoryOptions, LaterReferences,
    LayoutReader, Need, Needs, ReadAhead, Scan, StreamReader,
};
#[doc(hidden)]
pub use history::{PieceReader, ReadablePiece};
pub use segment::{
    Block, BlockBatch, BytesSource, EntryDigest, EntryRow, Fate, FileSource, LoadedSegment, Location,
    RangeSource, RejectionCode, SegmentError, SegmentFacts, SegmentIdentity, SegmentIndex, SegmentObject,
    SegmentOptions, SegmentReader, SegmentRewriter, SegmentWriter, StoreSource, StreamRow, TableBatch,
    Trailer, WriteError,
};
pub use snapshot::Snapshot;

#[cfg(test)]
mod golden;
