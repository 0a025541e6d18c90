//! The record batch: Kafka's record batch v2 (magic 2, KIP-98), the unit on the wire, in the WAL and in the archive.
//!
//! ```text
//!  0 base offset        i64   0 as stored; filled in when served (not covered by the checksum)
//!  8 batch length       i32   bytes that follow this field
//! 12 leader epoch       i32   -1 as stored (not covered by the checksum)
//! 16 magic              i8    2
//! 17 checksum           u32   CRC-32C of everything from byte 21 to the end
//! 21 attributes         i16   bits 0-2 codec, bit 3 timestamp type; all others must be 0 here
//! 23 last offset delta  i32   count - 1, or more in a sparse batch
//! 27 base timestamp     i64   ms since the Unix epoch; records hold deltas from it
//! 35 max timestamp      i64   ms since the Unix epoch; the largest record timestamp, or the arrival time
//! 43 producer id        i64   -1: none
//! 51 producer epoch     i16
//! 53 base sequence      i32
//! 57 count              i32   at least 1, except in a sparse batch
//! 61 records, compressed together by the codec:
//!      length varint | attributes i8 = 0 | timestamp delta varlong | offset delta varint = 0, 1, 2 …
//!      | key length varint, -1 null | key | value length varint, -1 null | value
//!      | header count varint | (key length varint | key in UTF-8 | value length varint, -1 null | value) …
//! ```
//!
//! Fixed-size integers are big-endian; varints are base 128, least significant group first, zigzag.
//! A [`Batch`] is always _normalised_: base offset 0 and leader epoch -1, so that equal batches have equal bytes
//! and one [hash](Batch::hash) wherever they are stored.
//!
//! A _sparse_ batch spans more offsets than it has records. It either ends with a record or has none. Only a node makes one.
//!
//! There are three ways to get a batch: [`BatchBuilder`] encodes records, [`validate()`] checks untrusted bytes, and
//! [`Batch::from_trusted`] takes bytes whose checksum was verified by the storage that held them.

#![deny(clippy::indexing_slicing, clippy::cast_possible_truncation, clippy::arithmetic_side_effects)]

mod builder;
mod compression;
mod error;
mod fetched;
mod header;
mod header_names;
mod record;
mod transactional;
mod validate;
mod varint;

use std::fmt;
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::LazyLock;

use blake3::hazmat::{ContextKey, HasherExt as _, hash_derive_key_context};
use bytes::{Bytes, BytesMut};

pub use builder::{BatchBuilder, Options};
pub use compression::{Codec, MAX_UNCOMPRESSED_BYTES};
pub use error::Error;
pub use fetched::FetchedBatch;
use header::Header;
pub use header::{Shape, TimestampType, producer_of};
pub use record::{Headers, Iter, Place, Record, RecordRef, Records};
pub(crate) use transactional::{NODE_PRODUCER, of_node};
pub use transactional::{abort_marker, take_transactional_bit};
pub use validate::{Limits, MAX_BATCH_BYTES, normalise, validate, validate_and_repair};

use crate::{Hash, Offset, Producer};

const HASH_CONTEXT: &str = "duramen 2026 batch";

/// A normalised record batch whose header has been checked; cheap to clone.
#[derive(Clone, PartialEq, Eq)]
pub struct Batch {
    bytes: Bytes,
    header: Header,
}

impl Batch {
    /// Parses only the header of a normalised batch whose bytes were validated earlier and are known to be unchanged.
    ///
    /// The checksum is not computed and the records are not parsed. [`records`](Self::records) reports any errors in them.
    pub fn from_trusted(bytes: Bytes) -> Result<Self, Error> {
        let header = Header::parse(&bytes, header::Checksum::Trust)?;
        Ok(Self { bytes, header })
    }

    /// A sparse batch without records. It spans `offsets`, or as many of them as a batch can.
    pub fn gap(offsets: NonZeroU64) -> Self {
        let header = Header::gap(u32::try_from(offsets.get()).unwrap_or(u32::MAX).min(header::MAX_SPAN));
        let mut bytes = vec![0; header::LEN];
        header.write(&mut bytes).expect("a bare header is within every limit");
        Self { bytes: bytes.into(), header }
    }

    /// The [gap](Self::gap) that stands for a stored or served batch which readers must not see.
    pub fn gap_for(batch: &[u8]) -> Self {
        let span = Shape::of(batch).and_then(|shape| NonZeroU64::new(shape.span.into()));
        Self::gap(span.unwrap_or(NonZeroU64::MIN))
    }

    /// How many offsets the batch covers; at least 1. It exceeds [`count`](Self::count) if compaction has removed records.
    pub const fn span(&self) -> u32 {
        self.header.span
    }

    /// Takes at most `limit` records from `offsets`, which must start within this batch. Returns the offset at which a reader continues,
    /// and the number of records. Only a part of a sparse batch needs decoding.
    pub fn select(
        &self,
        base_offset: Offset,
        offsets: Range<Offset>,
        limit: u64,
    ) -> Result<(Offset, u64), Error> {
        let whole = base_offset..base_offset.plus(self.span().into());
        let offsets = offsets.start..offsets.end.min(whole.end).max(offsets.start);
        if self.count() == self.span() || limit == 0 {
            let count = offsets.end.since(offsets.start).min(limit);
            return Ok((offsets.start.plus(count), count));
        }
        if offsets == whole && u64::from(self.count()) <= limit {
            return Ok((whole.end, self.count().into()));
        }
        let mut count = 0_u64;
        for record in &self.records(base_offset)? {
            let offset = record?.offset;
            count = count.saturating_add(offsets.contains(&offset).into());
            if count == limit {
                return Ok((offset.next(), count));
            }
        }
        Ok((offsets.end, count))
    }

    /// How many records the batch has. Only a sparse batch may have none.
    pub const fn count(&self) -> u32 {
        self.header.count
    }

    /// The base of the records' timestamp deltas, in ms since the Unix epoch. Most encoders use the first record's timestamp.
    pub const fn base_timestamp(&self) -> i64 {
        self.header.base_timestamp
    }

    /// The largest record timestamp, or the batch's arrival time, in ms since the Unix epoch.
    pub const fn max_timestamp(&self) -> i64 {
        self.header.max_timestamp
    }

    /// How the records are compressed.
    pub const fn compression(&self) -> Codec {
        self.header.codec
    }

    /// Whether the records carry the producer's timestamps or the batch's arrival time.
    pub const fn timestamp_type(&self) -> TimestampType {
        self.header.timestamp_type
    }

    /// The idempotent producer's id and epoch, with the first record's sequence.
    pub const fn producer(&self) -> Option<Producer> {
        self.header.producer
    }

    /// The normalised bytes.
    pub const fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Converts the batch into its normalised bytes.
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    /// The records of a batch that starts at `base_offset`.
    ///
    /// An uncompressed batch is not copied. A compressed batch is decompressed here, once, into at most [`MAX_UNCOMPRESSED_BYTES`].
    pub fn records(&self, base_offset: Offset) -> Result<Records, Error> {
        Records::open(self, base_offset, MAX_UNCOMPRESSED_BYTES)
    }

    /// The content hash: BLAKE3 of the normalised bytes, with a key derivation context that is used only for batches.
    pub fn hash(&self) -> Hash {
        static KEY: LazyLock<ContextKey> = LazyLock::new(|| hash_derive_key_context(HASH_CONTEXT));
        let mut hasher = blake3::Hasher::new_from_context_key(&KEY);
        hasher.update(&self.bytes);
        Hash::from_bytes(hasher.finalize().into())
    }

    /// The bytes as served to a Kafka reader.
    ///
    /// Always copies, because a slow reader would otherwise pin the whole buffer that the batch was read into.
    pub fn with_base_offset(&self, base_offset: Offset) -> Bytes {
        let mut bytes = BytesMut::from(&*self.bytes);
        header::patch(&mut bytes, header::BASE_OFFSET, &base_offset.get().to_be_bytes());
        bytes.freeze()
    }

    /// Sets `arrival` (ms since the Unix epoch) as the timestamp of all records, and updates the checksum.
    ///
    /// Only the header changes. The producer's timestamps stay in the records but are ignored. Call this before hashing the batch. Copies
    /// the bytes unless this batch is their only owner.
    #[must_use]
    pub fn stamp_arrival(self, arrival: i64) -> Self {
        let header = Header { timestamp_type: TimestampType::Arrival, max_timestamp: arrival, ..self.header };
        let mut bytes = into_mut(self.bytes);
        header.seal(&mut bytes);
        Self { bytes: bytes.freeze(), header }
    }
}

/// The length of the part of a batch that [`put_served`] changes.
pub const SERVED_PREFIX_BYTES: usize = 16;

/// Appends a normalised batch, or its prefix, to `out` as a Kafka consumer receives it, with its base offset and leader epoch.
pub fn put_served(out: &mut BytesMut, batch: &[u8], base_offset: Offset, leader_epoch: i32) {
    let start = out.len();
    out.extend_from_slice(batch);
    header::patch(out, start.saturating_add(header::BASE_OFFSET), &base_offset.get().to_be_bytes());
    header::patch(out, start.saturating_add(header::LEADER_EPOCH), &leader_epoch.to_be_bytes());
}

/// A served batch that covers one offset and has no records, as Kafka's compaction may leave it.
pub fn served_empty(offset: Offset, leader_epoch: i32) -> Bytes {
    let mut served = BytesMut::new();
    put_served(&mut served, Batch::gap(NonZeroU64::MIN).bytes(), offset, leader_epoch);
    served.freeze()
}

/// Makes the bytes mutable, copying them only if they are shared.
fn into_mut(bytes: Bytes) -> BytesMut {
    bytes.try_into_mut().unwrap_or_else(|shared| BytesMut::from(&*shared))
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batch").field("bytes", &self.bytes.len()).field("header", &self.header).finish()
    }
}

#[cfg(test)]
#[expect(
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    reason = "a test that is wrong about a length may panic"
)]
mod tests;
