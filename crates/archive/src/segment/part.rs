//! Blocks and pages: compressed pieces of an object, each with a checksum.

#![deny(clippy::indexing_slicing, clippy::cast_possible_truncation, clippy::arithmetic_side_effects)]

use std::io;
use std::ops::Range;

use bytes::Bytes;
use duramen_types::{DecodeError, READ_BUFFERS, Reader, Writer};

use super::format::MAX_PART_BYTES;

/// The position and encoding of a block or page in its object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Part {
    pub position: u64,
    pub stored: u32,
    pub raw: u32,
    pub codec: PartCodec,
    /// CRC-32 of the stored bytes.
    pub crc: u32,
}

/// How a part's bytes are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PartCodec {
    Stored,
    Zstd,
}

/// A reusable compressor for a sequence of parts.
pub(crate) struct Compressor {
    zstd: zstd::bulk::Compressor<'static>,
    /// A scratch buffer that fits the worst case of the largest part. Only the actual compressed bytes are copied out.
    buffer: Vec<u8>,
}

impl Compressor {
    pub(crate) fn new(level: i32) -> io::Result<Self> {
        Ok(Self { zstd: zstd::bulk::Compressor::new(level)?, buffer: Vec::new() })
    }

    /// Returns `None` if compression saves less than 1/32 or fails. The part is then stored raw, which only costs space.
    fn compress(&mut self, raw: &[u8]) -> Option<Bytes> {
        self.buffer.clear();
        self.buffer.reserve(zstd::zstd_safe::compress_bound(raw.len()));
        self.zstd.compress_to_buffer(raw, &mut self.buffer).ok()?;
        let worth_it = raw.len().saturating_sub(raw.len() >> 5);
        (self.buffer.len() < worth_it).then(|| Bytes::copy_from_slice(&self.buffer))
    }
}

impl Part {
    pub(crate) const ENCODED_LEN: usize = 21;

    /// Builds a part from `raw`, compressing it if `compressor` is given and compression saves at least 1/32.
    ///
    /// The position is 0 until the object is laid out. Fails if `raw` is larger than a part may be.
    pub(crate) fn seal(
        what: &'static str,
        raw: Vec<u8>,
        compressor: Option<&mut Compressor>,
    ) -> Result<(Self, Bytes), DecodeError> {
        let raw_len = u32::try_from(raw.len()).unwrap_or(u32::MAX);
        if raw_len > MAX_PART_BYTES {
            return Err(DecodeError::TooLarge { what, size: raw_len.into(), limit: MAX_PART_BYTES.into() });
        }
        let (codec, stored) = match compressor.and_then(|compressor| compressor.compress(&raw)) {
            Some(compressed) => (PartCodec::Zstd, compressed),
            None => (PartCodec::Stored, raw.into()),
        };
        let part = Self {
            position: 0,
            stored: u32::try_from(stored.len()).expect("what is stored is no longer than the raw part"),
            raw: raw_len,
            codec,
            crc: crc32fast::hash(&stored),
        };
        Ok((part, stored))
    }

    /// Returns whether `stored` has this part's length and checksum.
    pub(crate) fn matches(&self, stored: &[u8]) -> bool {
        stored.len() == length(self.stored) && crc32fast::hash(stored) == self.crc
    }

    /// Checks the length and checksum of `stored`, and returns the raw bytes. Memory use is bounded by the declared raw length.
    pub(crate) fn open(&self, what: &'static str, stored: Bytes) -> Result<Bytes, DecodeError> {
        let found = u64::try_from(stored.len()).unwrap_or(u64::MAX);
        if found != u64::from(self.stored) {
            return Err(DecodeError::invalid(what, format!("read {found} bytes instead of {}", self.stored)));
        }
        let computed = crc32fast::hash(&stored);
        if computed != self.crc {
            return Err(DecodeError::Checksum { what, stored: self.crc, computed });
        }
        let raw = match self.codec {
            PartCodec::Stored => stored,
            PartCodec::Zstd => READ_BUFFERS
                .fill(length(self.raw), |raw| {
                    zstd::bulk::Decompressor::new()?.decompress_to_buffer(&stored, raw).map(drop)
                })
                .map_err(|error| DecodeError::invalid(what, format!("decompression failed: {error}")))?,
        };
        if raw.len() != length(self.raw) {
            let reason = format!("it decompresses to {} bytes instead of {}", raw.len(), self.raw);
            return Err(DecodeError::invalid(what, reason));
        }
        Ok(raw)
    }

    /// Returns the part's byte range in the object.
    pub(crate) fn range(&self) -> Range<u64> {
        self.position..self.end()
    }

    pub(crate) fn end(&self) -> u64 {
        self.position.saturating_add(self.stored.into())
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        out.u64(self.position).u32(self.stored).u32(self.raw);
        out.u8(match self.codec {
            PartCodec::Stored => 0,
            PartCodec::Zstd => 1,
        });
        out.u32(self.crc);
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let position = reader.u64()?;
        let stored = reader.u32()?;
        let raw = reader.u32()?;
        let codec = match reader.u8()? {
            0 => PartCodec::Stored,
            1 => PartCodec::Zstd,
            other => return reader.invalid(format!("codec {other} is unknown")),
        };
        let crc = reader.u32()?;
        if raw > MAX_PART_BYTES || stored > raw || (codec == PartCodec::Stored && stored != raw) {
            return reader.invalid(format!(
                "a part has invalid sizes: {raw} bytes uncompressed and {stored} stored, with a limit of {MAX_PART_BYTES}"
            ));
        }
        Ok(Self { position, stored, raw, codec, crc })
    }
}

/// Converts an encoded length to `usize`. It saturates only on a 16-bit platform.
pub(crate) fn length(stated: u32) -> usize {
    usize::try_from(stated).unwrap_or(usize::MAX)
}
