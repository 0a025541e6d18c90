//! The placement map as shard 0 stores it. Only the node interprets more than its first byte (ADR 48).

use bytes::Bytes;

use crate::{DecodeError, Reader, Writer};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredPlacement {
    /// The first map has version 1. A map is stored only if its version is the next one.
    pub version: u64,
    pub map: Bytes,
}

impl StoredPlacement {
    /// Whether `cluster recover` has begun and not finished, so that the shards may disagree about topics.
    pub fn has_unfinished_recovery(&self) -> bool {
        self.map.first() == Some(&1)
    }

    pub fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        out.u64(self.version).long_bytes(&self.map)
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { version: reader.u64()?, map: Bytes::copy_from_slice(reader.long_bytes()?) })
    }
}

/// `cluster recover` raises a shard's term by at least this much, which elections never do. The step therefore marks where entries may be lost.
pub const RECOVERY_TERM_STEP: u64 = 1_000_000;
