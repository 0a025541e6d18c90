//! The batch header: the 61 bytes before the records.

use super::{Codec, Error};
use crate::{Producer, ProducerId};

pub(super) const BASE_OFFSET: usize = 0;
pub(super) const LEADER_EPOCH: usize = 12;
pub(super) const CHECKSUM: usize = 17;
/// The checksum covers everything from this position to the end.
pub(super) const ATTRIBUTES: usize = 21;
const LAST_OFFSET_DELTA: usize = 23;
const MAX_TIMESTAMP: usize = 35;
pub(super) const PRODUCER_ID: usize = 43;
pub(super) const COUNT: usize = 57;
/// The header's length: where the records begin.
pub(super) const LEN: usize = 61;

pub(super) const NORMAL_BASE_OFFSET: i64 = 0;
pub(super) const NORMAL_LEADER_EPOCH: i32 = -1;
/// The most offsets that one batch can span.
pub(super) const MAX_SPAN: u32 = i32::MAX.unsigned_abs();
pub(super) const MAGIC: i8 = 2;
const NO_PRODUCER: i64 = -1;

const CODEC_BITS: u16 = 0b111;
const ARRIVAL_BIT: u16 = 1 << 3;
pub(super) const TRANSACTIONAL_BIT: u16 = 1 << 4;
pub(super) const CONTROL_BIT: u16 = 1 << 5;
pub(super) const DELETE_HORIZON_BIT: u16 = 1 << 6;

/// The source of a batch's timestamps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum TimestampType {
    /// Each record has the timestamp that its producer gave it (Kafka's `CreateTime`).
    Create,
    /// All records have the time at which the batch arrived (Kafka's `LogAppendTime`).
    Arrival,
}

/// How many records and offsets an encoded batch has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shape {
    pub count: u32,
    pub span: u32,
}

impl Shape {
    /// Reads only these two fields of a stored or served batch. Returns `None` if they are invalid.
    pub fn of(batch: &[u8]) -> Option<Self> {
        let field = |at: usize| Some(i32::from_be_bytes(*batch.get(at..)?.first_chunk()?));
        Self::parse(field(COUNT)?, field(LAST_OFFSET_DELTA)?)
    }

    fn parse(count: i32, last_offset_delta: i32) -> Option<Self> {
        let count = u32::try_from(count).ok()?;
        let span = u32::try_from(last_offset_delta.checked_add(1)?).ok()?;
        (span >= count.max(1)).then_some(Self { count, span })
    }
}

/// Whether [`Header::parse`] computes the checksum. A batch that needs this comes from a client, and so must not be sparse.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Checksum {
    Verify,
    Trust,
}

/// The header's fields, except those that are constant in a normalised batch or can be derived from its bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) codec: Codec,
    pub(super) timestamp_type: TimestampType,
    pub(super) count: u32,
    /// `count <= span`, and `1 <= span <= MAX_SPAN`.
    pub(super) span: u32,
    pub(super) base_timestamp: i64,
    pub(super) max_timestamp: i64,
    pub(super) producer: Option<Producer>,
}

impl Header {
    pub(super) const fn gap(span: u32) -> Self {
        Self {
            codec: Codec::None,
            timestamp_type: TimestampType::Create,
            count: 0,
            span,
            base_timestamp: -1,
            max_timestamp: -1,
            producer: None,
        }
    }

    /// Reads and checks the header of a normalised batch; `bytes` must be exactly one batch.
    pub(super) fn parse(bytes: &[u8], checksum: Checksum) -> Result<Self, Error> {
        let mut fields = FieldReader { rest: bytes, whole: bytes.len() };
        let base_offset = i64::from_be_bytes(fields.next()?);
        let stated = i32::from_be_bytes(fields.next()?);
        let found = fields.rest.len();
        let leader_epoch = i32::from_be_bytes(fields.next()?);
        let magic = i8::from_be_bytes(fields.next()?);
        let _checksum: [u8; 4] = fields.next()?;
        let bits = u16::from_be_bytes(fields.next()?);
        let last_offset_delta = i32::from_be_bytes(fields.next()?);
        let base_timestamp = i64::from_be_bytes(fields.next()?);
        let max_timestamp = i64::from_be_bytes(fields.next()?);
        let id = i64::from_be_bytes(fields.next()?);
        let epoch = i16::from_be_bytes(fields.next()?);
        let sequence = i32::from_be_bytes(fields.next()?);
        let count = i32::from_be_bytes(fields.next()?);

        if magic != MAGIC {
            return Err(Error::Magic { found: magic });
        }
        if usize::try_from(stated) != Ok(found) {
            return Err(Error::Length { stated, found });
        }
        if base_offset != NORMAL_BASE_OFFSET || leader_epoch != NORMAL_LEADER_EPOCH {
            return Err(Error::NotNormalised { base_offset, leader_epoch });
        }
        if checksum == Checksum::Verify {
            verify_checksum(bytes)?;
        }
        let (codec, timestamp_type) = parse_attributes(bits)?;
        let shape = Shape::parse(count, last_offset_delta)
            .filter(|shape| shape.count == shape.span || checksum == Checksum::Trust);
        let Some(Shape { count, span }) = shape else {
            return Err(if count == 0 { Error::Empty } else { Error::Count { count, last_offset_delta } });
        };
        Ok(Self {
            codec,
            timestamp_type,
            count,
            span,
            base_timestamp,
            max_timestamp,
            producer: parse_producer(id, epoch, sequence)?,
        })
    }

    fn attributes(&self) -> u16 {
        let arrival = match self.timestamp_type {
            TimestampType::Create => 0,
            TimestampType::Arrival => ARRIVAL_BIT,
        };
        u16::from(self.codec.id()) | arrival
    }

    /// Writes the whole header into the first [`LEN`] bytes of `batch`, whose records are complete.
    pub(super) fn write(&self, batch: &mut [u8]) -> Result<(), Error> {
        let size = batch.len();
        let limit = i32::MAX.unsigned_abs();
        let too_large = || Error::BatchTooLarge { size, limit: usize::try_from(limit).unwrap_or(usize::MAX) };
        let length = i32::try_from(size.saturating_sub(LEADER_EPOCH)).map_err(|_| too_large())?;
        let too_many = || Error::TooManyRecords { count: self.count, limit };
        let count = i32::try_from(self.count).map_err(|_| too_many())?;
        let (id, epoch, sequence) = self.producer_fields()?;

        let mut header = Vec::with_capacity(LEN);
        header.extend(NORMAL_BASE_OFFSET.to_be_bytes());
        header.extend(length.to_be_bytes());
        header.extend(NORMAL_LEADER_EPOCH.to_be_bytes());
        header.extend(MAGIC.to_be_bytes());
        header.extend([0; 4]);
        header.extend(self.attributes().to_be_bytes());
        header.extend(self.span.saturating_sub(1).to_be_bytes());
        header.extend(self.base_timestamp.to_be_bytes());
        header.extend(self.max_timestamp.to_be_bytes());
        header.extend(id.to_be_bytes());
        header.extend(epoch.to_be_bytes());
        header.extend(sequence.to_be_bytes());
        header.extend(count.to_be_bytes());
        patch(batch, BASE_OFFSET, &header);
        self.seal(batch);
        Ok(())
    }

    /// Writes the attributes, max timestamp and checksum into an otherwise complete batch.
    pub(super) fn seal(&self, batch: &mut [u8]) {
        patch(batch, MAX_TIMESTAMP, &self.max_timestamp.to_be_bytes());
        set_attributes(batch, self.attributes());
    }

    /// Converts the producer's fields to Kafka's signed types, and rejects values that don't fit.
    fn producer_fields(&self) -> Result<(i64, i16, i32), Error> {
        let Some(producer) = self.producer else {
            return Ok((NO_PRODUCER, -1, -1));
        };
        let id = producer.id.get().cast_signed();
        let epoch = producer.epoch.cast_signed();
        let sequence = producer.sequence.cast_signed();
        if id < 0 || epoch < 0 || sequence < 0 {
            return Err(Error::Producer { id, epoch, sequence });
        }
        Ok((id, epoch, sequence))
    }
}

/// Reads only the producer id of a stored or served batch.
pub fn producer_of(batch: &[u8]) -> Option<ProducerId> {
    let id = i64::from_be_bytes(*batch.get(PRODUCER_ID..)?.first_chunk()?);
    u64::try_from(id).ok().map(ProducerId::new)
}

pub(super) fn attributes_of(batch: &[u8]) -> Option<u16> {
    batch.get(ATTRIBUTES..)?.first_chunk().copied().map(u16::from_be_bytes)
}

/// Writes a batch's attributes, and updates its checksum.
pub(super) fn set_attributes(batch: &mut [u8], bits: u16) {
    patch(batch, ATTRIBUTES, &bits.to_be_bytes());
    let checksum = crc_fast::crc32_iscsi(batch.get(ATTRIBUTES..).unwrap_or_default());
    patch(batch, CHECKSUM, &checksum.to_be_bytes());
}

pub(super) fn verify_checksum(batch: &[u8]) -> Result<(), Error> {
    let mut fields = FieldReader { rest: batch.get(CHECKSUM..).unwrap_or_default(), whole: batch.len() };
    let stored = u32::from_be_bytes(fields.next()?);
    let computed = crc_fast::crc32_iscsi(fields.rest);
    if computed == stored { Ok(()) } else { Err(Error::Checksum { stored, computed }) }
}

fn parse_attributes(bits: u16) -> Result<(Codec, TimestampType), Error> {
    let reject = |reason| Err(Error::Attributes { bits, reason });
    if bits & TRANSACTIONAL_BIT != 0 {
        return reject("only Kafka producers can use transactions");
    }
    if bits & CONTROL_BIT != 0 {
        return reject("control batches are not supported");
    }
    if bits & DELETE_HORIZON_BIT != 0 {
        return reject("delete horizons are not supported, because they apply only to compacted logs");
    }
    if bits & !(CODEC_BITS | ARRIVAL_BIT) != 0 {
        return reject("bits 7 to 15 must be 0");
    }
    let Some(codec) = Codec::from_id(bits & CODEC_BITS) else {
        return reject("unknown compression codec; use none, gzip, snappy, lz4 or zstd");
    };
    Ok((codec, if bits & ARRIVAL_BIT == 0 { TimestampType::Create } else { TimestampType::Arrival }))
}

/// Parses a batch's producer fields. Without a producer id, epoch and sequence are ignored. They are meaningless then, and clients fill
/// them differently.
fn parse_producer(id: i64, epoch: i16, sequence: i32) -> Result<Option<Producer>, Error> {
    if id == NO_PRODUCER {
        return Ok(None);
    }
    let out_of_range = Error::Producer { id, epoch, sequence };
    let (Ok(id), Ok(epoch), Ok(sequence)) =
        (u64::try_from(id), u16::try_from(epoch), u32::try_from(sequence))
    else {
        return Err(out_of_range);
    };
    Ok(Some(Producer { id: ProducerId::new(id), epoch, sequence }))
}

/// Overwrites the bytes of a batch, starting at position `at`.
pub(super) fn patch(batch: &mut [u8], at: usize, with: &[u8]) {
    batch
        .get_mut(at..)
        .and_then(|tail| tail.get_mut(..with.len()))
        .expect("a batch is at least as long as its header, where all patched fields are")
        .copy_from_slice(with);
}

/// A cursor that reads the header's fields in order.
struct FieldReader<'a> {
    rest: &'a [u8],
    whole: usize,
}

impl FieldReader<'_> {
    fn next<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (field, rest) =
            self.rest.split_first_chunk().ok_or(Error::Truncated { needed: LEN, found: self.whole })?;
        self.rest = rest;
        Ok(*field)
    }
}
