//! Record batch errors.

use super::Codec;

/// The reason why bytes are not a valid record batch, or why records can't be encoded as one.
///
/// Retrying with the same batch never helps, and the failed operation had no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The batch, as encoded, exceeds the limit.
    #[error("the batch is {size} bytes, which exceeds the limit of {limit}; send fewer records per batch")]
    BatchTooLarge { size: usize, limit: usize },
    /// One record, encoded but not compressed and without its length prefix, exceeds the limit.
    #[error(
        "record {index} of the batch is {size} bytes, which exceeds the limit of {limit}; split the \
         record, or store its value elsewhere"
    )]
    RecordTooLarge { index: u32, size: usize, limit: usize },
    /// The batch has more records than allowed.
    #[error(
        "the batch has {count} records, which exceeds the limit of {limit}; send fewer records per batch"
    )]
    TooManyRecords { count: u32, limit: u32 },
    /// The decompressed records exceed the limit.
    #[error("the batch exceeds {limit} bytes when decompressed; send fewer records per batch")]
    UncompressedTooLarge { limit: usize },
    /// The batch has no records.
    #[error("the batch has no records; send at least one")]
    Empty,
    /// The input is shorter than a batch header.
    #[error("the batch is truncated: it has {found} bytes, but the header alone needs {needed}")]
    Truncated { needed: usize, found: usize },
    /// The length in the header doesn't match the input, which is truncated or holds more than one batch.
    #[error(
        "the batch's length field is {stated}, but {found} bytes follow that field; send exactly one complete batch"
    )]
    Length { stated: i32, found: usize },
    /// The message format is not record batch v2.
    #[error(
        "the batch has message format (magic) {found}, but only format 2 is supported; use a client for Kafka 0.11 or later"
    )]
    Magic { found: i8 },
    /// The fields outside the checksum don't have their normalised values.
    #[error(
        "the batch is not normalised: its base offset is {base_offset} (expected 0), and its leader epoch \
         is {leader_epoch} (expected -1)"
    )]
    NotNormalised { base_offset: i64, leader_epoch: i32 },
    /// The base offset of a batch that was served to a reader is negative.
    #[error("the batch has a negative base offset ({found})")]
    BaseOffset { found: i64 },
    /// The checksum doesn't match the bytes.
    #[error("the batch fails its checksum: stored {stored:#010x}, computed {computed:#010x}")]
    Checksum { stored: u32, computed: u32 },
    /// The attributes request an unsupported feature.
    #[error("the batch has unsupported attributes {bits:#06x}: {reason}")]
    Attributes { bits: u16, reason: &'static str },
    /// The count is not positive, or the last offset delta is not `count - 1`.
    #[error(
        "the batch has record count {count} and last offset delta {last_offset_delta}; the count must be \
         positive, and the delta must be one less than the count"
    )]
    Count { count: i32, last_offset_delta: i32 },
    /// The producer's fields are out of range.
    #[error("the batch's producer fields are out of range: id {id}, epoch {epoch}, sequence {sequence}")]
    Producer { id: i64, epoch: i16, sequence: i32 },
    /// The max timestamp in the header is not the largest record timestamp.
    #[error("the batch's max timestamp is {stated}, but the largest record timestamp is {computed}")]
    MaxTimestamp { stated: i64, computed: i64 },
    /// A record is malformed.
    #[error("record {index} of the batch is malformed: {reason}")]
    Record { index: u32, reason: &'static str },
    /// Bytes are left over after the last record.
    #[error("the batch has {extra} unexpected bytes after its last record")]
    Trailing { extra: usize },
    /// The codec can't decompress the records.
    #[error("cannot decompress the batch's {codec} data: {reason}")]
    Decompress { codec: Codec, reason: String },
    /// The codec failed to compress the records.
    #[error("cannot compress the records with {codec}: {reason}")]
    Compress { codec: Codec, reason: String },
}
