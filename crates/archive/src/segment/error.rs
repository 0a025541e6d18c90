//! Errors of segment reads.

use std::ops::Range;
use std::path::Path;

use duramen_types::{DecodeError, Index};

/// A segment is unreadable or is not the expected segment.
#[derive(Debug, Clone, thiserror::Error)]
pub enum SegmentError {
    /// The bytes are malformed or fail a checksum, or are [of a newer format](Self::is_newer).
    #[error(
        "{object}, {part}: {cause}; {}",
        corruption_advice(.object, .cause)
    )]
    Damaged { object: String, part: String, cause: DecodeError },
    /// The segment's parts contradict each other, the history chain or the manifest.
    #[error(
        "{object}, {part}: {reason}; {}",
        local_advice(.object).unwrap_or("the object was altered after it was written, or its writer was faulty")
    )]
    Altered { object: String, part: String, reason: String },
    /// The object is a different segment from the one that its key names.
    #[error(
        "{object} is the wrong segment: its {field} is {found} instead of {expected}{}",
        local_advice(.object).map(|advice| format!("; {advice}")).unwrap_or_default()
    )]
    Swapped { object: String, field: &'static str, expected: String, found: String },
    #[error("{object} is encrypted, which this release can't read; use a newer release")]
    Encrypted { object: String },
    /// Expiry dropped the entry's batches.
    #[error("records of entry {index} have expired, and were dropped from {object}")]
    Dropped { object: String, index: Index },
    #[error("{object} does not contain entry {index}")]
    NotHeld { object: String, index: Index },
    #[error(transparent)]
    Store(#[from] crate::Error),
    /// A local file or buffer could not be read.
    #[error(
        "cannot read {object} at bytes {}..{}: {reason}{}", range.start, range.end,
        local_advice(.object).map(|advice| format!("; {advice}")).unwrap_or_default()
    )]
    Local { object: String, range: Range<u64>, reason: String },
    /// The runtime is shutting down.
    #[error("reading {object} was interrupted because the process is exiting")]
    Interrupted { object: String },
}

fn corruption_advice(object: &str, cause: &DecodeError) -> &'static str {
    match cause {
        DecodeError::Version { .. } => "the segment is intact, but was written by a newer release",
        _ => local_advice(object).unwrap_or(
            "put the object back from a copy of the archive, and run `duramen-restore verify --full`",
        ),
    }
}

/// Returns the repair hint if `object` is a local file. Local files are named by absolute paths, and archive objects by relative keys.
pub(crate) fn local_advice(object: &str) -> Option<&'static str> {
    Path::new(object).is_absolute().then_some(
        "this file is a local copy of an archived object. Stop the node and run `duramen-restore repair --data DIR`, so that the node \
         reads the archived object instead",
    )
}

impl SegmentError {
    /// The key or path of the object that is missing, corrupt or incomplete.
    pub fn object(&self) -> Option<&str> {
        match self {
            Self::Store(error) => error.object(),
            Self::Damaged { object, .. }
            | Self::Altered { object, .. }
            | Self::Swapped { object, .. }
            | Self::Dropped { object, .. } => Some(object),
            _ => None,
        }
    }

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

    /// Returns whether the segment needs a newer release.
    pub const fn is_newer(&self) -> bool {
        match self {
            Self::Store(error) => error.is_newer(),
            _ => matches!(
                self,
                Self::Damaged { cause: DecodeError::Version { .. }, .. } | Self::Encrypted { .. }
            ),
        }
    }

    /// Returns whether the segment is corrupt, as opposed to unreachable or newer.
    pub const fn is_damage(&self) -> bool {
        match self {
            _ if self.is_newer() => false,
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
