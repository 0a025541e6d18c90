//! Types shared by every part of Duramen: positions, names, hybrid time, log entries and record batches.
//!
//! This crate does no I/O and uses no async runtime, and only [`SystemClock`] reads a clock. Every decoder accepts any bytes and returns a
//! value or an error. It never panics and never sizes an allocation by unchecked input.

mod auto_traits;
mod buffer_pool;
mod chain;
mod choice;
mod codec;
mod entry;
mod error;
mod ids;
mod level;
mod names;
mod op;
pub mod placement;
mod plural;
mod restore;
mod time;

pub mod access;
pub mod batch;
pub mod compaction;
pub mod kafka;
pub mod mirror;
pub mod transaction;

pub use buffer_pool::{BufferPool, READ_BUFFERS};
pub use chain::{ChainValue, Hash, genesis, leaf};
pub use choice::Choice;
pub use codec::{Reader, Writer};
pub use compaction::ReadView;
pub use entry::{AppendItem, BatchHeader, BatchLocator, Entry, EntryBody, EntryHead, Producer, RescueOrigin};
pub use error::DecodeError;
pub use ids::{
    ArchiveId, ClusterId, EntryId, Index, ManifestNumber, NodeId, Offset, ProducerId, SegmentId, ShardId,
    StreamId, Term,
};
pub use level::{FeatureLevel, LevelTooLow};
pub use names::{
    BranchName, CursorName, FencingToken, NameError, RestorePointName, StreamName, TenantName, TokenName,
    shard_of,
};
pub use op::{
    Acknowledgement, Compression, ControlOp, RescuePolicy, RetentionPolicy, StreamConfig, TimestampPolicy,
    WindowOp, WindowScope,
};
pub use plural::{counted, listed};
pub use restore::{
    Gaps, KeepNew, Partitioner, Piece, RestoreExtension, RestoreMode, RestoreOp, RestoreSpec, RestoreState,
    Revert, StreamEventKind,
};
pub use time::{Clock, HybridTime, SystemClock};
