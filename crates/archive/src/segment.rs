//! Archived segments: immutable objects with the committed entries of one index range of one shard.
//!
//! [`SegmentWriter`] builds a segment from entries in index order. [`SegmentReader`] reads a segment from any [`RangeSource`]. The format
//! is described in `segment/format.rs`.

mod block;
mod directory;
mod entries;
mod error;
mod format;
mod index;
mod part;
mod reader;
mod rewrite;
mod source;
mod streams;
mod trailer;
mod verify;
mod writer;

pub use block::{Block, BlockBatch};
pub use entries::{EntryRow, Fate, Location, RejectionCode, TableBatch};
pub use error::SegmentError;
pub(crate) use error::local_advice;
pub use format::SegmentIdentity;
pub use index::SegmentIndex;
pub(crate) use index::TAIL_READ_BYTES;
pub use reader::SegmentReader;
pub use rewrite::{EntryDigest, LoadedSegment, SegmentRewriter};
pub use source::{BytesSource, FileSource, RangeSource, StoreSource};
pub use streams::StreamRow;
pub use trailer::Trailer;
pub use writer::{SegmentFacts, SegmentObject, SegmentOptions, SegmentWriter, WriteError};

#[cfg(test)]
pub(crate) mod tests;
