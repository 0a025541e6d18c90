//! Encoding and decoding of the fields that [`Reader`] has no method for.

#![deny(clippy::indexing_slicing, clippy::cast_possible_truncation, clippy::arithmetic_side_effects)]

use duramen_types::{DecodeError, EntryId, Index, Reader, Term};

/// Reads a magic number, and fails unless it equals `magic`.
pub(crate) fn expect_magic(input: &mut Reader<'_>, magic: &[u8]) -> Result<(), DecodeError> {
    if input.take(magic.len())? == magic { Ok(()) } else { input.invalid("wrong magic number") }
}

pub(crate) fn read_entry_id(input: &mut Reader<'_>) -> Result<EntryId, DecodeError> {
    Ok(EntryId { index: Index::new(input.u64()?), term: Term::new(input.u64()?) })
}

/// Reads a LEB128 varint.
pub(crate) fn read_varint(input: &mut Reader<'_>) -> Result<u64, DecodeError> {
    let mut value = 0_u64;
    for shift in (0..64_u32).step_by(7) {
        let byte = input.u8()?;
        let part = u64::from(byte & 0x7f);
        if shift == 63 && part > 1 {
            break;
        }
        value |= part.checked_shl(shift).unwrap_or(0);
        if byte & 0x80 == 0 {
            return Ok(value);
        }
    }
    input.invalid("a varint exceeds 64 bits")
}

/// Appends `value` as LEB128.
pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    out.push(value.to_le_bytes()[0]);
}

pub(crate) fn put_entry_id(out: &mut Vec<u8>, id: EntryId) {
    out.extend_from_slice(&id.index.get().to_le_bytes());
    out.extend_from_slice(&id.term.get().to_le_bytes());
}

/// A length that the format stores in 32 bits.
pub(crate) fn len_u32(len: usize) -> u32 {
    u32::try_from(len).expect("a WAL write is far smaller than 4 GiB")
}
