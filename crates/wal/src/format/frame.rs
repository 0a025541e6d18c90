//! The header of a frame.
#![deny(clippy::indexing_slicing, clippy::cast_possible_truncation, clippy::arithmetic_side_effects)]

use duramen_types::{DecodeError, Reader, SegmentId};

use super::fields::expect_magic;
use super::{FRAME_HEADER_BYTES, MAX_FRAME_BODY_BYTES, align};

const FORMAT_NAME: &str = "WAL frame header";
const MAGIC: &[u8; 4] = b"DFRM";

/// The header of a frame, which holds one group commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    /// The size of the records in bytes.
    pub(crate) length: u32,
    pub(crate) sequence: u64,
    /// The last frame known to be fsynced when this one was written; 0 for none.
    pub(crate) synced_through: u64,
    pub(crate) records: u32,
    pub(crate) body_crc: u32,
}

impl FrameHeader {
    pub(crate) fn encode(&self, segment: SegmentId, position: u64) -> [u8; FRAME_HEADER_BYTES] {
        let mut out = Vec::with_capacity(FRAME_HEADER_BYTES);
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&self.length.to_le_bytes());
        out.extend_from_slice(&self.sequence.to_le_bytes());
        out.extend_from_slice(&self.synced_through.to_le_bytes());
        out.extend_from_slice(&self.records.to_le_bytes());
        out.extend_from_slice(&self.body_crc.to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        let crc = position_bound_crc(segment, position, &out);
        out.extend_from_slice(&crc.to_le_bytes());
        out.try_into().expect("the fields add up to 40 bytes")
    }

    /// Decodes the frame header at `position` in the segment. Fails if no frame was written at that position.
    pub(crate) fn decode(
        bytes: &[u8; FRAME_HEADER_BYTES],
        segment: SegmentId,
        position: u64,
    ) -> Result<Self, DecodeError> {
        let mut input = Reader::new(FORMAT_NAME, bytes);
        expect_magic(&mut input, MAGIC)?;
        let header = Self {
            length: input.u32()?,
            sequence: input.u64()?,
            synced_through: input.u64()?,
            records: input.u32()?,
            body_crc: input.u32()?,
        };
        input.take(4)?;
        let (covered, _) = bytes.split_at(input.position());
        let stored = input.u32()?;
        let computed = position_bound_crc(segment, position, covered);
        if stored != computed {
            return Err(DecodeError::Checksum { what: FORMAT_NAME, stored, computed });
        }
        if u64::from(header.length) > MAX_FRAME_BODY_BYTES {
            return Err(DecodeError::TooLarge {
                what: FORMAT_NAME,
                size: header.length.into(),
                limit: MAX_FRAME_BODY_BYTES,
            });
        }
        Ok(header)
    }

    /// Returns the sequence numbers that an invalid header may have had before it was corrupted; 0 means none.
    ///
    /// A recycled segment is full of invalid headers, but their numbers are lower than those of the segment's own frames. One flipped bit
    /// leaves either the sequence number or `synced_through` intact, and `synced_through` is normally the sequence number minus one.
    pub(crate) fn resembled_frames(bytes: &[u8; FRAME_HEADER_BYTES]) -> [u64; 2] {
        let field = |at: usize| {
            bytes.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |field| u64::from_le_bytes(*field))
        };
        let sequence = field(8);
        let synced_through = field(16);
        let has_predecessor = bytes.starts_with(MAGIC) && synced_through > 0;
        [sequence, if has_predecessor { synced_through.saturating_add(1) } else { 0 }]
    }

    /// The bytes that the frame takes in the file, with its padding.
    pub(crate) fn size(&self) -> u64 {
        Self::size_of(u64::from(self.length))
    }

    /// The bytes that a frame with `length` bytes of records takes in the file.
    pub(crate) fn size_of(length: u64) -> u64 {
        align(length.saturating_add(FRAME_HEADER_BYTES as u64))
    }
}

/// The CRC of a frame's records.
pub(crate) fn body_crc(body: &[u8]) -> u32 {
    crc32fast::hash(body)
}

/// A CRC that binds `bytes` to one position in one segment.
pub(super) fn position_bound_crc(segment: SegmentId, position: u64, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(segment.as_bytes());
    hasher.update(&position.to_le_bytes());
    hasher.update(bytes);
    hasher.finalize()
}
