//! Owned records for encoding, borrowed records for reading, and iteration over a batch's records.

use bytes::Bytes;

use super::header::{self, Header, TimestampType};
use super::{Batch, Codec, Error, compression, varint};
use crate::Offset;

/// An owned record, as a producer appends it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Record {
    pub key: Option<Bytes>,
    /// `None` is Kafka's null value (a tombstone, to compacting readers), which differs from an empty one.
    pub value: Option<Bytes>,
    /// In order; a key may occur more than once.
    pub headers: Vec<(String, Option<Bytes>)>,
    /// Milliseconds since the Unix epoch.
    pub timestamp: i64,
}

/// A record inside a batch, without a copy of its bytes.
#[derive(Debug, Clone, Copy)]
pub struct RecordRef<'a> {
    pub offset: Offset,
    /// The producer's timestamp or the batch's arrival time, in milliseconds since the Unix epoch.
    pub timestamp: i64,
    pub key: Option<&'a [u8]>,
    /// `None` is Kafka's null value, which differs from an empty one.
    pub value: Option<&'a [u8]>,
    headers: Headers<'a>,
    encoded_len: usize,
    source: &'a Bytes,
}

impl<'a> RecordRef<'a> {
    /// The headers in order; a key may occur more than once.
    pub const fn headers(&self) -> Headers<'a> {
        self.headers
    }

    /// Whether the record deletes its key. An empty value doesn't.
    pub const fn is_tombstone(&self) -> bool {
        self.key.is_some() && self.value.is_none()
    }

    /// The record's size in bytes as encoded, uncompressed and without its length prefix.
    pub const fn encoded_len(&self) -> usize {
        self.encoded_len
    }

    /// Converts to an owned record. The key, value and header values share the batch's decompressed bytes, and so keep them in memory.
    pub fn to_record(&self) -> Record {
        let share = |part: &[u8]| self.source.slice_ref(part);
        Record {
            key: self.key.map(share),
            value: self.value.map(share),
            headers: self.headers.map(|(key, value)| (key.to_owned(), value.map(share))).collect(),
            timestamp: self.timestamp,
        }
    }
}

/// An iterator over a record's headers, as key and value; `None` is a null value.
#[derive(Debug, Clone, Copy, Default)]
pub struct Headers<'a> {
    rest: &'a [u8],
    remaining: u32,
}

impl<'a> Headers<'a> {
    /// The number of remaining headers.
    pub const fn count_left(&self) -> u32 {
        self.remaining
    }

    fn step(&mut self) -> Result<(&'a str, Option<&'a [u8]>), &'static str> {
        let key =
            take_length_prefixed(&mut self.rest).flatten().ok_or("a header key is null or truncated")?;
        let key = std::str::from_utf8(key).map_err(|_| "a header key is not valid UTF-8")?;
        let value = take_length_prefixed(&mut self.rest).ok_or("a header value is truncated")?;
        Ok((key, value))
    }
}

impl<'a> Iterator for Headers<'a> {
    type Item = (&'a str, Option<&'a [u8]>);

    fn next(&mut self) -> Option<Self::Item> {
        self.remaining = self.remaining.checked_sub(1)?;
        // Every header was checked when the record was parsed.
        self.step().ok()
    }
}

/// The position of an iterator in a batch's records. The default is before the first record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Place {
    byte: usize,
    index: u32,
    next_delta: u32,
}

/// A batch's records, decompressed; iterate over a reference to it.
#[derive(Debug, Clone)]
pub struct Records {
    data: Bytes,
    header: Header,
    base_offset: Offset,
}

impl Records {
    /// Decompresses to at most `limit` bytes. The records are checked later, during iteration.
    pub(super) fn open(batch: &Batch, base_offset: Offset, limit: usize) -> Result<Self, Error> {
        let stored = batch.bytes.slice(header::LEN..);
        let data = match batch.header.codec {
            Codec::None if stored.len() > limit => return Err(Error::UncompressedTooLarge { limit }),
            Codec::None => stored,
            codec => compression::decompress(codec, &stored, limit)?,
        };
        Ok(Self { data, header: batch.header, base_offset })
    }

    /// The records in order; stops after the first error.
    ///
    /// There is an error if the batch has fewer or more records than its header says, or a malformed one; none of
    /// this can happen to a batch that was validated or built here.
    pub fn iter(&self) -> Iter<'_> {
        self.iter_from(Place::default())
    }

    /// Iterates over the records after a [`place`](Iter::place) that was taken from the same batch.
    pub fn iter_from(&self, place: Place) -> Iter<'_> {
        let rest = self.data.get(place.byte..).unwrap_or_default();
        Iter { records: self, rest, index: place.index, next_delta: place.next_delta, ended: false }
    }

    /// The decompressed size of the records in bytes.
    pub const fn size(&self) -> usize {
        self.data.len()
    }
}

impl<'a> IntoIterator for &'a Records {
    type Item = Result<RecordRef<'a>, Error>;
    type IntoIter = Iter<'a>;

    fn into_iter(self) -> Iter<'a> {
        self.iter()
    }
}

/// The iterator of [`Records`].
///
/// It provides no size hint, because the count comes from bytes that may never have been validated.
#[derive(Debug, Clone)]
pub struct Iter<'a> {
    records: &'a Records,
    rest: &'a [u8],
    index: u32,
    /// The lowest offset delta that the next record may have.
    next_delta: u32,
    ended: bool,
}

impl<'a> Iterator for Iter<'a> {
    type Item = Result<RecordRef<'a>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let index = self.index;
        if index == self.records.header.count {
            self.ended = true;
            let extra = self.rest.len();
            return (extra != 0).then_some(Err(Error::Trailing { extra }));
        }
        self.index = index.saturating_add(1);
        let item = self.record(index).map_err(|reason| Error::Record { index, reason });
        self.ended = item.is_err();
        Some(item)
    }
}

impl std::iter::FusedIterator for Iter<'_> {}

impl<'a> Iter<'a> {
    /// The position after the last record returned, from which [`Records::iter_from`] can resume.
    pub const fn place(&self) -> Place {
        Place {
            byte: self.records.data.len().saturating_sub(self.rest.len()),
            index: self.index,
            next_delta: self.next_delta,
        }
    }

    fn record(&mut self, index: u32) -> Result<RecordRef<'a>, &'static str> {
        let header = &self.records.header;
        let length = varint::read_i32(&mut self.rest).ok_or("its length field is truncated or too large")?;
        let encoded_len = usize::try_from(length).map_err(|_| "its length is negative")?;
        let mut body = take(&mut self.rest, encoded_len).ok_or("it extends past the end of the batch")?;

        if take(&mut body, 1).ok_or("its attributes field is missing")? != [0] {
            return Err("its attributes are not 0");
        }
        let delta = varint::read_i64(&mut body).ok_or("its timestamp delta is truncated or too large")?;
        let created = header.base_timestamp.checked_add(delta).ok_or("its timestamp is out of range")?;
        let offset_delta = varint::read_i32(&mut body).ok_or("its offset delta is truncated or too large")?;
        let highest_delta = index.saturating_add(header.span.saturating_sub(header.count));
        let offset_delta = u32::try_from(offset_delta)
            .ok()
            .filter(|delta| (self.next_delta..=highest_delta).contains(delta))
            .ok_or("its offset delta does not match its position in the batch")?;
        self.next_delta = offset_delta.saturating_add(1);
        let key = take_length_prefixed(&mut body).ok_or("its key is truncated")?;
        let value = take_length_prefixed(&mut body).ok_or("its value is truncated")?;
        let count = varint::read_i32(&mut body).ok_or("its header count is truncated or too large")?;
        let count = u32::try_from(count).map_err(|_| "its header count is negative")?;

        let headers = Headers { rest: body, remaining: count };
        let mut check = headers;
        for _ in 0..count {
            check.step()?;
        }
        if !check.rest.is_empty() {
            return Err("it has unexpected bytes after its last header");
        }
        let timestamp = match header.timestamp_type {
            TimestampType::Create => created,
            TimestampType::Arrival => header.max_timestamp,
        };
        let offset = self.records.base_offset.plus(u64::from(offset_delta));
        Ok(RecordRef { offset, timestamp, key, value, headers, encoded_len, source: &self.records.data })
    }
}

/// Consumes and returns the next `len` bytes of `input`.
pub(super) fn take<'a>(input: &mut &'a [u8], len: usize) -> Option<&'a [u8]> {
    let (taken, rest) = input.split_at_checked(len)?;
    *input = rest;
    Some(taken)
}

/// Consumes a length-prefixed byte string from `input`. The inner `None` is null (length -1).
pub(super) fn take_length_prefixed<'a>(input: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match varint::read_i32(input)? {
        -1 => Some(None),
        len => take(input, usize::try_from(len).ok()?).map(Some),
    }
}
