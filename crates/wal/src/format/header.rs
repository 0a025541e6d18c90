//! The header of a segment file.
#![deny(clippy::indexing_slicing, clippy::cast_possible_truncation, clippy::arithmetic_side_effects)]

use duramen_types::{DecodeError, HybridTime, NodeId, Reader, SegmentId};

use super::fields::expect_magic;
use super::{HEADER_BYTES, SEQUENCE_LIMIT};

const FORMAT_NAME: &str = "WAL segment header";
const MAGIC: &[u8; 4] = b"DWAL";
const VERSION: u16 = 1;
const RECYCLED: u16 = 1;

/// Identifies a segment, the node that wrote it, and its position in the WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) id: SegmentId,
    pub(crate) node: NodeId,
    pub(crate) created: HybridTime,
    pub(crate) sequence: u64,
    pub(crate) first_frame: u64,
    /// Whether the file held another segment before, whose bytes may still follow the last frame.
    pub(crate) recycled: bool,
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut out = Vec::with_capacity(HEADER_BYTES);
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(&(if self.recycled { RECYCLED } else { 0 }).to_le_bytes());
        out.extend_from_slice(self.id.as_bytes());
        out.extend_from_slice(&self.node.get().to_le_bytes());
        out.extend_from_slice(&self.created.as_micros().to_le_bytes());
        out.extend_from_slice(&self.sequence.to_le_bytes());
        out.extend_from_slice(&self.first_frame.to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        let crc = crc32fast::hash(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        out.try_into().expect("the fields add up to 64 bytes")
    }

    pub(crate) fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Self, DecodeError> {
        let mut input = Reader::new(FORMAT_NAME, bytes);
        expect_magic(&mut input, MAGIC)?;
        let version = input.u16()?;
        if version > VERSION && !has_corrupt_version(bytes) {
            return Err(DecodeError::Version {
                what: FORMAT_NAME,
                found: version.into(),
                supported: VERSION.into(),
            });
        }
        let flags = input.u16()?;
        let header = Self {
            id: SegmentId::from_bytes(input.array()?),
            node: NodeId::new(input.u64()?),
            created: HybridTime::from_micros(input.u64()?),
            sequence: input.u64()?,
            first_frame: input.u64()?,
            recycled: flags & RECYCLED != 0,
        };
        input.take(4)?;
        let (covered, _) = bytes.split_at(input.position());
        let stored = input.u32()?;
        let computed = crc32fast::hash(covered);
        if stored != computed {
            return Err(DecodeError::Checksum { what: FORMAT_NAME, stored, computed });
        }
        if version == 0 {
            return Err(DecodeError::invalid(FORMAT_NAME, "format version 0 does not exist"));
        }
        if header.sequence.max(header.first_frame) >= SEQUENCE_LIMIT {
            return Err(DecodeError::invalid(FORMAT_NAME, "the segment or frame number is out of range"));
        }
        Ok(header)
    }
}

/// Whether the header is valid except for its version field. If so, the field is corrupt and was not written by a newer release.
fn has_corrupt_version(bytes: &[u8; HEADER_BYTES]) -> bool {
    let Some((covered, crc)) = bytes.split_last_chunk::<4>() else { return false };
    let Some(after_version) = covered.get(MAGIC.len().saturating_add(2)..) else { return false };
    let original = [MAGIC.as_slice(), &VERSION.to_le_bytes(), after_version].concat();
    crc32fast::hash(&original) == u32::from_le_bytes(*crc)
}
