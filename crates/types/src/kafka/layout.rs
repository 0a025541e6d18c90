//! Checks the counts in a request or a response of the Kafka protocol before it is decoded.
//!
//! `kafka-protocol` allocates each array by the count that the peer has sent, so a message of a few bytes could abort the process. This
//! walks the message without allocating, and accepts it only if every counted item is really there.

use bytes::Buf as _;

/// The maximum number of array items and tagged fields in a message. An item of two bytes takes about a hundred once it is decoded.
const MAX_ITEMS: usize = 500_000;

/// A part of a message. Adjacent fields of a fixed size are merged.
#[derive(Debug, Clone, Copy)]
pub enum Field {
    Fixed(usize),
    /// A string, or null.
    Text,
    /// Bytes, or null.
    Blob,
    /// An array of primitive values, or null.
    Values(&'static Field),
    /// An array of 32-bit integers, whose items are not counted.
    Integers,
    /// An array of structures, or null.
    Structs(&'static [Field]),
    /// A field that exists from this version on.
    Since(i16, &'static Field),
    /// A field that exists up to and including this version.
    Until(i16, &'static Field),
}

/// Walks through a Kafka message to check it against its layout. Each method returns `None` if the bytes are truncated or have too many
/// items.
#[derive(Debug)]
pub struct Walker<'a> {
    pub rest: &'a [u8],
    pub version: i16,
    /// Lengths are varints, and each structure ends with tagged fields (KIP-482).
    pub is_flexible: bool,
    pub items: usize,
}

impl Walker<'_> {
    pub fn structure(&mut self, fields: &[Field]) -> Option<()> {
        fields.iter().try_for_each(|field| self.field(field))?;
        if self.is_flexible {
            let tagged = self.varint()?;
            self.repeat(tagged, |this| {
                let _tag = this.varint()?;
                let size = this.varint()?;
                this.skip(size)
            })?;
        }
        Some(())
    }

    fn field(&mut self, field: &Field) -> Option<()> {
        match *field {
            Field::Fixed(size) => self.skip(size),
            Field::Text => self.length(2).and_then(|size| self.skip(size)),
            Field::Blob => self.length(4).and_then(|size| self.skip(size)),
            Field::Integers => self.length(4).and_then(|count| self.skip(count.checked_mul(4)?)),
            Field::Values(item) => {
                self.length(4).and_then(|count| self.repeat(count, |this| this.field(item)))
            }
            Field::Structs(fields) => {
                self.length(4).and_then(|count| self.repeat(count, |this| this.structure(fields)))
            }
            Field::Since(first, field) if self.version >= first => self.field(field),
            Field::Until(last, field) if self.version <= last => self.field(field),
            Field::Since(..) | Field::Until(..) => Some(()),
        }
    }

    fn repeat(&mut self, count: usize, item: impl Fn(&mut Self) -> Option<()>) -> Option<()> {
        self.items = self.items.checked_add(count).filter(|items| *items <= MAX_ITEMS)?;
        (0..count).try_for_each(|_| item(self))
    }

    /// A length that has `width` bytes unless the message is flexible. Null has length 0.
    fn length(&mut self, width: usize) -> Option<usize> {
        if self.is_flexible {
            return Some(self.varint()?.saturating_sub(1));
        }
        match if width == 2 { self.rest.try_get_i16().ok()?.into() } else { self.rest.try_get_i32().ok()? } {
            -1 => Some(0),
            length => usize::try_from(length).ok(),
        }
    }

    fn varint(&mut self) -> Option<usize> {
        let mut value = 0_u64;
        for shift in (0..35).step_by(7) {
            let byte = self.rest.try_get_u8().ok()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return usize::try_from(u32::try_from(value).ok()?).ok();
            }
        }
        None
    }

    fn skip(&mut self, size: usize) -> Option<()> {
        self.rest.split_off(..size).map(drop)
    }
}
