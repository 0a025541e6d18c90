//! Finds single batches of an entry without decoding its whole head.

use std::ops::Range;

use super::{BatchHeader, FORMAT_NAME, LENGTH_PREFIX};
use crate::{DecodeError, Reader};

/// The most bytes of a payload before its first batch header.
const MAX_PREAMBLE_BYTES: usize = 33;
/// The size of a batch header with a producer, an offset condition and the longest fencing token.
const MAX_HEADER_BYTES: usize = 153;

/// Walks forwards through the batch headers in a prefix of an entry's payload.
#[derive(Debug)]
pub struct BatchLocator<'a> {
    headers: Reader<'a>,
    /// The batches whose headers have not been passed yet.
    items: Range<u32>,
    /// Where the first of them starts in the payload.
    position: usize,
}

impl<'a> BatchLocator<'a> {
    /// The length of a prefix that reaches batch number `item`.
    pub const fn prefix_bytes(item: u32) -> usize {
        (item as usize).saturating_add(1).saturating_mul(MAX_HEADER_BYTES).saturating_add(MAX_PREAMBLE_BYTES)
    }

    pub fn new(prefix: &'a [u8]) -> Result<Self, DecodeError> {
        let mut headers = Reader::new(FORMAT_NAME, prefix);
        let position = LENGTH_PREFIX.saturating_add(headers.u32()? as usize);
        // The time follows the kind, and a rescue also has its origin.
        match headers.u8()? {
            2 => headers.take(8)?,
            4 => headers.take(24)?,
            kind => return headers.invalid(format!("an entry of kind {kind} has no batches")),
        };
        Ok(Self { items: 0..headers.u32()?, headers, position })
    }

    /// The header of batch number `item`, and its range in the payload, which the caller must check. Calls must be in ascending order.
    pub fn find(&mut self, item: u32) -> Result<(BatchHeader, Range<usize>), DecodeError> {
        if !self.items.contains(&item) {
            return self.headers.invalid(format!("the entry has no batch {item}"));
        }
        loop {
            let header = BatchHeader::decode(&mut self.headers)?;
            let start = self.position;
            self.position = start.saturating_add(header.bytes as usize);
            if self.items.next() == Some(item) {
                return Ok((header, start..self.position));
            }
        }
    }
}
