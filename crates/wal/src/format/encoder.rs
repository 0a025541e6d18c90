//! Encodes a frame for a vectored write. A large payload is not copied, and is read only once for its two checksums.
#![expect(
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    reason = "all positions and lengths are those of its own buffers"
)]

use std::io::IoSlice;

use crc32fast::Hasher;
use duramen_types::SegmentId;

use super::record::{encode_head, encode_record};
use super::{FRAME_HEADER_BYTES, FrameHeader, Record, encoded_len};

/// A shorter payload is cheaper to copy than to write as its own slice.
const MIN_BORROWED_BYTES: usize = 8 << 10;

pub(crate) struct FrameEncoder<'a> {
    /// The frame without its borrowed payloads.
    buffer: &'a mut Vec<u8>,
    /// Each borrowed payload, with the position in `buffer` at which it belongs.
    borrowed: Vec<(usize, &'a [u8])>,
    crc: Hasher,
    length: usize,
    records: u32,
}

impl<'a> FrameEncoder<'a> {
    pub(crate) fn new(buffer: &'a mut Vec<u8>) -> Self {
        buffer.clear();
        buffer.resize(FRAME_HEADER_BYTES, 0);
        Self { buffer, borrowed: Vec::new(), crc: Hasher::new(), length: 0, records: 0 }
    }

    pub(crate) fn push(&mut self, record: &'a Record) {
        let start = self.buffer.len();
        let payload = record.payload();
        self.length += encoded_len(record);
        self.records += 1;
        if payload.len() < MIN_BORROWED_BYTES {
            encode_record(self.buffer, record);
            return self.crc.update(&self.buffer[start..]);
        }
        let mut payload_crc = Hasher::new();
        payload_crc.update(payload);
        encode_head(self.buffer, record, Some(&payload_crc));
        self.crc.update(&self.buffer[start..]);
        self.crc.combine(&payload_crc);
        self.borrowed.push((self.buffer.len(), payload));
    }

    /// Returns the header of the frame at `position` in `segment`, and all of the frame's bytes, including the padding.
    pub(crate) fn finish(
        self,
        sequence: u64,
        synced_through: u64,
        segment: SegmentId,
        position: u64,
    ) -> (FrameHeader, Vec<IoSlice<'a>>) {
        let Self { buffer, borrowed, crc, length, records } = self;
        let header = FrameHeader {
            length: u32::try_from(length).expect("a frame is bounded far below 4 GiB"),
            sequence,
            synced_through,
            records,
            body_crc: crc.finalize(),
        };
        buffer[..FRAME_HEADER_BYTES].copy_from_slice(&header.encode(segment, position));
        let size = usize::try_from(header.size()).expect("a frame fits into memory");
        buffer.resize(buffer.len() + size - FRAME_HEADER_BYTES - length, 0);
        let mut slices = Vec::with_capacity(2 * borrowed.len() + 1);
        let mut start = 0;
        for (end, payload) in borrowed {
            slices.extend([IoSlice::new(&buffer[start..end]), IoSlice::new(payload)]);
            start = end;
        }
        slices.push(IoSlice::new(&buffer[start..]));
        (header, slices)
    }
}
