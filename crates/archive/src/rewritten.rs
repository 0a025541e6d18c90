//! The ids of the objects that maintenance writes under `merged/`.
//!
//! ```text
//! id = horizon u32, big-endian | 0x6d 0x67 0x80 | kind u8 | 8 random bytes
//! ```
//!
//! That is a UUID of version 8, whereas a node's segment has one of version 4. Because the id says where the object is stored, every row
//! and key that has an id can name a rewritten object (ADR 45).

use duramen_types::SegmentId;

use crate::{ObjectKey, Random};

const MARKER: [u8; 3] = [0x6d, 0x67, 0x80];

/// The content of an object under `merged/`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RewrittenKind {
    /// A segment that has all its batches.
    Merged = 0,
    /// A segment from which batches were dropped.
    Thinned = 1,
    Base = 2,
    BasePage = 3,
}

/// The facts in the id of an object under `merged/`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rewritten {
    /// The number of the retention horizon that was to commit the object.
    pub horizon: u64,
    pub kind: RewrittenKind,
}

impl RewrittenKind {
    const ALL: [Self; 4] = [Self::Merged, Self::Thinned, Self::Base, Self::BasePage];

    pub(crate) fn new_id(self, horizon: u64, random: &Random) -> SegmentId {
        let horizon = u32::try_from(horizon).expect("a horizon of version 2 has a number below 2^31");
        let mut bytes = random.bytes16();
        bytes[..4].copy_from_slice(&horizon.to_be_bytes());
        bytes[4..7].copy_from_slice(&MARKER);
        bytes[7] = self as u8;
        // The variant bits of a UUID.
        bytes[8] = bytes[8] & 0x3f | 0x80;
        SegmentId::from_bytes(bytes)
    }
}

impl Rewritten {
    /// Returns `None` for the id of a segment that a node has written.
    pub fn of(id: SegmentId) -> Option<Self> {
        let (horizon, rest) = id.as_bytes().split_first_chunk()?;
        let code = *rest.strip_prefix(&MARKER)?.first()?;
        let kind = RewrittenKind::ALL.into_iter().find(|kind| *kind as u8 == code)?;
        Some(Self { horizon: u32::from_be_bytes(*horizon).into(), kind })
    }

    /// Returns `None` unless the key is under `merged/`.
    pub fn at(key: &ObjectKey) -> Option<Self> {
        let ObjectKey::Segment { id, .. } = key else { return None };
        Self::of(*id)
    }

    pub const fn is_segment(self) -> bool {
        matches!(self.kind, RewrittenKind::Merged | RewrittenKind::Thinned)
    }
}
