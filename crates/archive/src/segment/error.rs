//! Errors of segment reads.

use std::ops::Range;
use std::path::Path;

use duramen_types::{DecodeError, Index};

/// A segment is unreadable or is not the expected segment.
#[derive(Debug, thiserror::Error)]
pub enum SegmentError {
    /// The bytes are malformed or fail a checksum.
    #[error(
        "{object}, {part}: {cause}; {}",
        local_advice(.object).unwrap_or("restore the object from a copy, or verify the archive")
    )]
    Damaged { object: String, part: String, cause: DecodeError },
    /// The segment's parts contradict each other, the history chain or the manifest.
    #[error(
        "{object}, {part}: {reason}; {}",
        local_advice(.object).unwrap_or("it was altered after it was written, or written by a faulty program")
    )]
    Altered { object: String, part: String, reason: String },
    /// The object is a different segment from the one that its key names.
    #[error(
        "{object} is another segment: its {field} is {found}, {expected} was expected{}",
        local_advice(.object).map(|advice| format!("; {advice}")).unwrap_or_default()
    )]
    Swapped { object: String, field: &'static str, expected: String, found: String },
    #[error("{object} is encrypted, which this release can't read: use a newer one")]
    Encrypted { object: String },
    /// Expiry dropped the entry's batches.
    #[error("entry {index} of {object} can't be rebuilt: expiry dropped its batches")]
    Dropped { object: String, index: Index },
    #[error("{object} holds no entry {index}")]
    NotHeld { object: String, index: Index },
    #[error(transparent)]
    Store(#[from] crate::Error),
    /// A local file or buffer could not be read.
    #[error(
        "{object} can't be read at {}..{}: {reason}{}", range.start, range.end,
        local_advice(.object).map(|advice| format!("; {advice}")).unwrap_or_default()
    )]
    Local { object: String, range: Range<u64>, reason: String },
    /// The runtime is shutting down.
    #[error("reading {object} was interrupted by the end of the program")]
    Interrupted { object: String },
}

/// Returns the repair hint if `object` is a local file. Local files are named by absolute paths, and archive objects by relative keys.
pub(crate) fn local_advice(object: &str) -> Option<&'static str> {
    Path::new(object).is_absolute().then_some(
        "it is a copy of what the archive has, which takes its place after `duramen-restore repair --data DIR` on the stopped node",
    )
}

impl SegmentError {
    /// Whether the same read may succeed later.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Store(error) => error.is_retryable(),
            Self::Damaged { .. }
            | Self::Altered { .. }
            | Self::Swapped { .. }
            | Self::Encrypted { .. }
            | Self::Dropped { .. }
            | Self::NotHeld { .. }
            | Self::Local { .. }
            | Self::Interrupted { .. } => false,
        }
    }

    /// Returns whether the segment is corrupt, as opposed to unreachable.
    pub const fn is_damage(&self) -> bool {
        match self {
            Self::Store(error) => error.is_damage(),
            Self::Damaged { .. }
            | Self::Altered { .. }
            | Self::Swapped { .. }
            | Self::Dropped { .. }
            | Self::NotHeld { .. }
            | Self::Local { .. } => true,
            Self::Encrypted { .. } | Self::Interrupted { .. } => false,
        }
    }
}
