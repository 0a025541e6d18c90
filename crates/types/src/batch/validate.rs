//! Validation of untrusted batches.

use bytes::Bytes;

use super::header::{self, Checksum, Header, TimestampType};
use super::{Batch, Error, MAX_UNCOMPRESSED_BYTES, Records, into_mut};
use crate::Offset;

/// The highest batch size limit that a node can be configured with, in encoded bytes. A log entry can hold a batch of this size together
/// with smaller batches that were queued before it.
pub const MAX_BATCH_BYTES: usize = 32 << 20;

/// Size limits for a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The encoded size of the batch in bytes, after compression; 10 MiB by default.
    pub max_batch_bytes: usize,
    /// Bytes of one record as encoded, uncompressed and without its length prefix; 1 MiB by default.
    pub max_record_bytes: usize,
    /// Records in one batch; 1,000,000 by default.
    pub max_records: u32,
    /// Bytes of all records, decompressed; 64 MiB by default, and never more than [`MAX_UNCOMPRESSED_BYTES`].
    ///
    /// Validating a compressed batch temporarily uses up to about three times this much memory.
    pub max_uncompressed_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_batch_bytes: 10 << 20,
            max_record_bytes: 1 << 20,
            max_records: 1_000_000,
            max_uncompressed_bytes: 64 << 20,
        }
    }
}

impl Limits {
    /// For records that were admitted before.
    pub const NONE: Self = Self {
        max_batch_bytes: usize::MAX,
        max_record_bytes: usize::MAX,
        max_records: u32::MAX,
        max_uncompressed_bytes: usize::MAX,
    };

    /// The effective limit on decompressed bytes.
    pub(super) fn uncompressed(&self) -> usize {
        self.max_uncompressed_bytes.min(MAX_UNCOMPRESSED_BYTES)
    }
}

/// Accepts `bytes` if they are exactly one well-formed, normalised batch within the limits.
///
/// Checks the lengths, format, checksum, attributes, counts, dense offsets, the max timestamp, and the structure of every record.
/// Decompression uses bounded memory. Call [`normalise`] first on a batch from a producer.
pub fn validate(bytes: Bytes, limits: &Limits) -> Result<Batch, Error> {
    match check(bytes, limits, false)? {
        (batch, Some(computed)) => Err(Error::MaxTimestamp { stated: batch.max_timestamp(), computed }),
        (batch, None) => Ok(batch),
    }
}

/// Like [`validate`], but corrects a wrong max timestamp, which some Kafka clients don't fill in. With `requires_keys`, a record without a
/// key is an error.
pub fn validate_and_repair(bytes: Bytes, limits: &Limits, requires_keys: bool) -> Result<Batch, Error> {
    let (batch, correction) = check(bytes, limits, requires_keys)?;
    let Some(max_timestamp) = correction else { return Ok(batch) };
    let header = Header { max_timestamp, ..batch.header };
    let mut bytes = into_mut(batch.bytes);
    header.seal(&mut bytes);
    Ok(Batch { bytes: bytes.freeze(), header })
}

/// Returns the batch, and its real max timestamp if the header states another one.
fn check(bytes: Bytes, limits: &Limits, requires_keys: bool) -> Result<(Batch, Option<i64>), Error> {
    let size = bytes.len();
    if size > limits.max_batch_bytes {
        return Err(Error::BatchTooLarge { size, limit: limits.max_batch_bytes });
    }
    let header = Header::parse(&bytes, Checksum::Verify)?;
    if header.count > limits.max_records {
        return Err(Error::TooManyRecords { count: header.count, limit: limits.max_records });
    }
    let batch = Batch { bytes, header };
    let records = Records::open(&batch, Offset::ZERO, limits.uncompressed())?;
    let mut computed = i64::MIN;
    for (index, record) in (0_u32..).zip(&records) {
        let record = record?;
        let size = record.encoded_len();
        if size > limits.max_record_bytes {
            return Err(Error::RecordTooLarge { index, size, limit: limits.max_record_bytes });
        }
        if requires_keys && record.key.is_none() {
            return Err(Error::Record { index, reason: "it has no key, which a compacted topic requires" });
        }
        computed = computed.max(record.timestamp);
    }
    let is_wrong = header.timestamp_type == TimestampType::Create && header.max_timestamp != computed;
    Ok((batch, is_wrong.then_some(computed)))
}

/// Resets the base offset and leader epoch to their stored values, and returns the previous base offset with the bytes.
///
/// The checksum doesn't cover these two fields. A producer's client may have put anything in them, and a batch served to a reader carries
/// its first record's offset. Nothing else is checked. Copies the bytes only if they must change and are shared.
pub fn normalise(bytes: Bytes) -> Result<(Offset, Bytes), Error> {
    let Some(head) = bytes.first_chunk::<{ header::LEN }>() else {
        return Err(Error::Truncated { needed: header::LEN, found: bytes.len() });
    };
    let found = i64::from_be_bytes(field(head, header::BASE_OFFSET));
    let leader_epoch = i32::from_be_bytes(field(head, header::LEADER_EPOCH));
    let base_offset = u64::try_from(found).map_err(|_| Error::BaseOffset { found })?;
    if found == header::NORMAL_BASE_OFFSET && leader_epoch == header::NORMAL_LEADER_EPOCH {
        return Ok((Offset::ZERO, bytes));
    }
    let mut bytes = into_mut(bytes);
    header::patch(&mut bytes, header::BASE_OFFSET, &header::NORMAL_BASE_OFFSET.to_be_bytes());
    header::patch(&mut bytes, header::LEADER_EPOCH, &header::NORMAL_LEADER_EPOCH.to_be_bytes());
    Ok((Offset::new(base_offset), bytes.freeze()))
}

pub(super) fn field<const N: usize>(head: &[u8; header::LEN], at: usize) -> [u8; N] {
    *head.get(at..).and_then(|tail| tail.first_chunk()).expect("the fields lie inside the header")
}
