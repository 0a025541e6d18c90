//! Locates and recomputes the checksums of files and objects, so that fuzzed input reaches the decoders that they protect.

mod archived;
mod local;
mod wal;

#[cfg(test)]
mod tests;

use std::ops::Range;

pub use archived::snapshot;
pub use wal::laid_out;

const CRC: usize = 4;

/// The checksum layout of a file or object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// One CRC-32 at the end of the file, which covers all preceding bytes, and another at the end of the embedded state.
    Checkpoint,
    /// One CRC-32 for each page, and one for the header and the directory together.
    Index,
    /// One CRC-32 for the segment header, for each frame header, frame body and record, and for each part of the footer.
    Wal,
    /// One CRC-32 for each part, each directory and the trailer.
    Segment,
    /// No checksums.
    Bare,
}

/// The location of a CRC-32 and the range that it covers.
struct Check {
    /// Bytes that are hashed before the covered range.
    seed: Vec<u8>,
    of: Range<usize>,
    /// The offset at which the checksum is stored.
    at: usize,
}

impl Check {
    fn new(of: Range<usize>, at: usize) -> Self {
        Self { seed: Vec::new(), of, at }
    }

    /// A checksum that is stored directly after the range that it covers.
    fn behind(of: Range<usize>) -> Self {
        let at = of.end;
        Self::new(of, at)
    }

    fn seeded(self, seed: Vec<u8>) -> Self {
        Self { seed, ..self }
    }

    fn stored(&self) -> Range<usize> {
        self.at..self.at + CRC
    }

    fn computed(&self, bytes: &[u8]) -> [u8; CRC] {
        let mut crc = crc32fast::Hasher::new();
        crc.update(&self.seed);
        crc.update(&bytes[self.of.clone()]);
        crc.finalize().to_le_bytes()
    }

    fn is_true(&self, bytes: &[u8]) -> bool {
        bytes[self.stored()] == self.computed(bytes)
    }
}

impl Format {
    /// The format of a file, given its path relative to the data directory.
    pub fn of(path: &str) -> Self {
        match path.split_once('/') {
            Some(("checkpoint", _)) => Self::Checkpoint,
            Some(("index", _)) => Self::Index,
            Some(("wal", name)) if name.starts_with('0') => Self::Wal,
            _ => Self::Bare,
        }
    }

    /// Recomputes every checksum.
    pub fn fix_checksums(self, bytes: &mut [u8]) {
        if self == Self::Segment {
            archived::place(bytes);
        }
        for check in self.checks(bytes) {
            let computed = check.computed(bytes);
            bytes[check.stored()].copy_from_slice(&computed);
        }
    }

    /// Whether any checksum is valid for bytes that differ from `before`, so that a reader would trust altered data.
    pub fn is_believed(self, bytes: &[u8], before: &[u8]) -> bool {
        self.checks(bytes).iter().any(|check| {
            let was = before.get(check.of.clone()).is_some_and(|was| was == &bytes[check.of.clone()]);
            !was && check.is_true(bytes)
        })
    }

    /// The offsets of the meaningful bytes of a file. A WAL segment is mostly zero padding, which is left out.
    pub fn places(self, bytes: &[u8]) -> Vec<usize> {
        if self != Self::Wal {
            return (0..bytes.len()).collect();
        }
        let mut places: Vec<_> = self.checks(bytes).into_iter().flat_map(|check| check.of).collect();
        places.sort_unstable();
        places.dedup();
        places
    }

    /// Every checksum that fits within `bytes`. Inner checksums come first, because outer ones cover them.
    fn checks(self, bytes: &[u8]) -> Vec<Check> {
        let mut checks = match self {
            Self::Checkpoint => local::checkpoint(bytes),
            Self::Index => local::index(bytes).unwrap_or_default(),
            Self::Wal => wal::checks(bytes).unwrap_or_default(),
            Self::Segment => archived::segment(bytes).unwrap_or_default(),
            Self::Bare => Vec::new(),
        };
        checks.retain(|check| check.stored().end <= bytes.len());
        checks
    }
}

/// Reads the 32-bit length at `at`.
fn number(bytes: &[u8], at: usize) -> Option<usize> {
    let field = bytes.get(at..)?.first_chunk().copied()?;
    usize::try_from(u32::from_le_bytes(field)).ok()
}

/// Reads the 64-bit position at `at`.
fn position(bytes: &[u8], at: usize) -> Option<usize> {
    let field = bytes.get(at..)?.first_chunk().copied()?;
    usize::try_from(u64::from_le_bytes(field)).ok()
}

/// The range of `length` bytes starting at `at`, if it lies within `bytes`.
fn range(bytes: &[u8], at: usize, length: usize) -> Option<Range<usize>> {
    let end = at.checked_add(length)?;
    (end <= bytes.len()).then_some(at..end)
}
