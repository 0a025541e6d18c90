//! The write-ahead log (WAL) of one disk: segments, frames, group commit and recovery.
//!
//! The crate is synchronous and has no clock or randomness of its own. It accesses the disk through one small trait ([`Disk`]). When the
//! WAL is driven inline, the same calls produce the same bytes.
//!
//! Invariant: under [`Fsync::Always`], a record whose completion ran with `Ok` survives any crash, in order. Recovery returns each
//! submission that fits in a frame either completely or not at all.

mod catalog;
mod disk;
mod error;
pub mod format;
mod incomplete_terms;
mod inspect;
mod log_ends;
mod options;
mod page_cache;
mod reader;
mod reclaim;
mod recovery;
mod segment;
mod segment_marker;
mod shared;
mod space;
mod spare;
mod spin;
mod stats;
mod sync_mark;
mod table;
mod tail;
mod threads;
mod unreadable_entries;
mod wal;
mod writer;

pub mod datadir;
pub mod durable;
pub mod sim;

pub use disk::{Disk, DiskFile, File, LockGuard, RealDisk};
pub use error::Error;
pub use format::{MAX_PAYLOAD_BYTES, Record};
pub use inspect::{Damage, DamageKind, Report, SegmentReport, inspect, salvage};
pub use log_ends::LogEnds;
pub use options::{FrameObserver, FrameWritten, Fsync, Keep, WalOptions};
pub use reader::StoredEntries;
pub use recovery::{RecoveryReport, TailCut};
pub use stats::Stats;
pub use sync_mark::{SyncMarkPolicy, marked_frame};
pub use unreadable_entries::UnreadableEntry;
pub use wal::{Completion, LogState, Reservation, SegmentIdSource, SegmentInfo, Space, Wal};
pub use writer::Progress;

#[cfg(test)]
mod tests;
