//! Whether a topic's tombstones have reached the partitions that have their keys. It stores no key, so it can outlive an erasure.

use crate::batch::RecordRef;
use crate::{DecodeError, Offset, Partitioner, Reader, Writer};

const PARTITIONERS: [Partitioner; 2] = [Partitioner::Java, Partitioner::Librdkafka];

/// What some records of a topic say about its producers. The default describes no records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyPlacement {
    /// The partition count with which the keys were judged, or 0 without a key.
    partitions: u32,
    /// For each of [`PARTITIONERS`]: it doesn't explain all keys.
    is_ruled_out: [bool; 2],
    has_tombstones: bool,
    is_incomplete: bool,
}

impl KeyPlacement {
    /// What is known about a stream without an image, whose original records begin at `first`.
    pub fn starting_at(first: Offset) -> Self {
        Self { is_incomplete: first > Offset::ZERO, ..Self::default() }
    }

    /// Adds a record of the partition `index`.
    pub fn add(&mut self, record: &RecordRef<'_>, index: u32, partitions: u32) {
        let Some(key) = record.key else { return };
        self.merge(Self { partitions, has_tombstones: record.is_tombstone(), ..Self::default() });
        for (partitioner, is_ruled_out) in PARTITIONERS.iter().zip(&mut self.is_ruled_out) {
            *is_ruled_out =
                *is_ruled_out || (partitions > 1 && partitioner.partition_of(key, partitions) != Some(index));
        }
    }

    pub fn merge(&mut self, other: Self) {
        let has_grown = self.partitions != other.partitions && self.partitions.min(other.partitions) > 0;
        for (own, other) in self.is_ruled_out.iter_mut().zip(other.is_ruled_out) {
            *own |= other || has_grown;
        }
        self.partitions = self.partitions.max(other.partitions);
        self.has_tombstones |= other.has_tombstones;
        self.is_incomplete |= other.is_incomplete;
    }

    /// Whether a key may have had a tombstone in one partition, and a value in another.
    pub fn may_have_missed_values(self) -> bool {
        self.has_tombstones && self.is_ruled_out == [true; 2]
    }

    /// Whether the topic has keys, and a trim or a restore has removed other records about which nothing is known.
    pub const fn lacks_records(self) -> bool {
        self.is_incomplete && self.partitions > 0
    }

    pub(super) fn encode(self, out: &mut Writer) -> &mut Writer {
        let [java, librdkafka] = self.is_ruled_out;
        out.u32(self.partitions)
            .bool(java)
            .bool(librdkafka)
            .bool(self.has_tombstones)
            .bool(self.is_incomplete)
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            partitions: reader.u32()?,
            is_ruled_out: [reader.bool()?, reader.bool()?],
            has_tombstones: reader.bool()?,
            is_incomplete: reader.bool()?,
        })
    }
}
