//! Batches as a Kafka broker serves them, and their conversion to stored batches.

use std::ops::Range;

use bytes::{Bytes, BytesMut};

use super::header::{self, CONTROL_BIT, DELETE_HORIZON_BIT, Header, TRANSACTIONAL_BIT};
use super::validate::field;
use super::{
    Batch, BatchBuilder, Error, Limits, MAX_UNCOMPRESSED_BYTES, Options, Shape, TimestampType, compression,
    header_names, into_mut, normalise,
};
use crate::mirror::SourceMark;
use crate::{Offset, ProducerId};

const LENGTH: usize = 8;
const MAGIC_POSITION: usize = 16;

/// A batch with a valid checksum. It may be sparse, transactional or a control batch.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct FetchedBatch {
    pub bytes: Bytes,
    /// Compaction may have removed the records at both ends.
    pub offsets: Range<Offset>,
    pub count: u32,
    pub is_control: bool,
    /// The producer, if the batch belongs to a transaction.
    pub transaction: Option<ProducerId>,
    pub mark: SourceMark,
}

impl FetchedBatch {
    /// Removes the first batch from a partition's part of a fetch response. Returns `None` if the rest is not a whole batch.
    pub fn take(records: &mut Bytes) -> Result<Option<Self>, Error> {
        let magic = records.get(MAGIC_POSITION).map(|magic| magic.cast_signed());
        if let Some(found) = magic.filter(|magic| *magic != header::MAGIC) {
            return Err(Error::Magic { found });
        }
        let Some(&head) = records.first_chunk::<{ header::LEN }>() else { return Ok(None) };
        let stated = i32::from_be_bytes(field(&head, LENGTH));
        let size = usize::try_from(stated).unwrap_or_default().saturating_add(header::LEADER_EPOCH);
        if size < header::LEN {
            return Err(Error::Length { stated, found: records.len() });
        } else if size > records.len() {
            return Ok(None);
        }
        let bytes = records.split_to(size);
        header::verify_checksum(&bytes)?;

        let found = i64::from_be_bytes(field(&head, header::BASE_OFFSET));
        let base = Offset::new(u64::try_from(found).map_err(|_| Error::BaseOffset { found })?);
        let Shape { count, span } =
            Shape::of(&bytes).ok_or(Error::Record { index: 0, reason: "its batch has an invalid count" })?;
        let bits = u16::from_be_bytes(field(&head, header::ATTRIBUTES));
        let is_control = bits & CONTROL_BIT != 0;
        let transaction = if bits & TRANSACTIONAL_BIT != 0 { header::producer_of(&bytes) } else { None };
        // A node makes up its markers for each fetch.
        let is_stored = transaction != Some(super::NODE_PRODUCER);
        let mark = SourceMark {
            epoch: i32::from_be_bytes(field(&head, header::LEADER_EPOCH)).try_into().ok(),
            checksum: is_stored.then(|| u32::from_be_bytes(field(&head, header::CHECKSUM))),
        };
        Ok(Some(Self { bytes, offsets: base..base.plus(span.into()), count, is_control, transaction, mark }))
    }

    /// A copy without a producer and without the bits that stored batches lack. Its checksum is stale, and its records are unchecked.
    pub fn open(&self) -> Result<Batch, Error> {
        let mut bytes = BytesMut::from(&*self.bytes);
        let bits = header::attributes_of(&bytes).unwrap_or_default()
            & !(TRANSACTIONAL_BIT | CONTROL_BIT | DELETE_HORIZON_BIT);
        header::patch(&mut bytes, header::ATTRIBUTES, &bits.to_be_bytes());
        header::patch(&mut bytes, header::PRODUCER_ID, &[0xff; header::COUNT - header::PRODUCER_ID]);
        Batch::from_trusted(normalise(bytes.freeze())?.1)
    }

    /// A copy in which the invalid UTF-8 of header names is replaced, or `None` if that isn't the batch's problem. It has the same mark,
    /// and a stale checksum.
    #[doc(hidden)]
    pub fn with_valid_header_names(&self) -> Option<Self> {
        let codec = self.open().ok()?.compression();
        let (head, stored) = self.bytes.split_at_checked(header::LEN)?;
        let records = compression::decompress(codec, stored, MAX_UNCOMPRESSED_BYTES).ok()?;
        let mut bytes = head.to_vec();
        compression::compress(codec, &header_names::repair(&records)?, &mut bytes).ok()?;
        let length = i32::try_from(bytes.len().checked_sub(header::LEADER_EPOCH)?).ok()?;
        header::patch(&mut bytes, LENGTH, &length.to_be_bytes());
        Some(Self { bytes: bytes.into(), ..self.clone() })
    }

    /// Validates the records, and returns those from `from` on as a stored batch, with its first offset. It is `None` if there are none.
    ///
    /// The records keep their compressed bytes, unless the batch starts before `from`.
    pub fn to_stored(&self, from: Offset) -> Result<Option<(Offset, Batch)>, Error> {
        if self.count == 0 {
            return Ok(None);
        }
        let batch = self.open()?;
        let base = self.offsets.start;
        let mut rest = (base < from).then(|| BatchBuilder::new(Limits::NONE));
        let mut end = base;
        let mut max_timestamp = i64::MIN;
        for record in &batch.records(base)? {
            let record = record?;
            end = record.offset.next();
            max_timestamp = max_timestamp.max(record.timestamp);
            if let Some(rest) = rest.as_mut()
                && record.offset >= from
            {
                rest.push_sparse(from, &record)?;
            }
        }
        if let Some(rest) = rest {
            let arrival = (batch.timestamp_type() == TimestampType::Arrival).then_some(max_timestamp);
            let options = Options { compression: batch.compression(), producer: None, arrival };
            return (!rest.is_empty()).then(|| Ok((from, rest.finish(options)?))).transpose();
        }
        let span = u32::try_from(end.since(base)).expect("a record is within its batch's span");
        let header = Header { span, max_timestamp, ..batch.header };
        let mut bytes = into_mut(batch.bytes);
        header.write(&mut bytes)?;
        Ok(Some((base, Batch { bytes: bytes.freeze(), header })))
    }
}
