//! Why a branch could not be continued, and on which side.

use duramen_archive::second_archive::StallCode;
use duramen_archive::{AccessProblem, Error as ArchiveError, SegmentError};

use crate::Error;

#[derive(Debug)]
pub(super) enum Fault {
    /// The stored objects are the obstacle, so only this branch stops.
    Stall(StallCode, String),
    /// The source is unreachable, or denies access.
    Source(Error),
    /// The copy is unreachable or denies access, or another service has written there first.
    Copy(Error),
}

pub(super) type Result<T> = std::result::Result<T, Fault>;

impl Fault {
    pub(super) fn contradiction(message: String) -> Self {
        Self::Stall(StallCode::SourceContradicts, message)
    }

    pub(super) fn corruption(message: String) -> Self {
        Self::Stall(StallCode::SourceCorrupt, message)
    }

    /// Classifies the failure of a read from the source.
    pub(super) fn in_source(error: impl Into<Error>) -> Self {
        let error = error.into();
        let code = match (&error, store_error(&error)) {
            (Error::Segment(SegmentError::Dropped { .. }), _) => StallCode::CopyFellBehind,
            (_, Some(cause)) if cause.access_problem() == Some(AccessProblem::Moved) => {
                StallCode::SourceMoved
            }
            (_, Some(cause)) if is_other_archive(cause) => StallCode::SourceContradicts,
            (_, Some(cause)) if cause.is_newer() => StallCode::SourceNewer,
            (Error::Segment(cause), _) if cause.is_newer() => StallCode::SourceNewer,
            _ if is_unavailable(&error) => return Self::Source(error),
            _ => StallCode::SourceCorrupt,
        };
        Self::Stall(code, error.to_string())
    }

    /// Classifies the failure of a request to the copy.
    pub(super) fn in_copy(error: impl Into<Error>) -> Self {
        let error = error.into();
        if is_unavailable(&error) {
            Self::Copy(error)
        } else {
            Self::Stall(StallCode::CopyCorrupt, error.to_string())
        }
    }

    /// Whether what is known about the copy may be outdated.
    pub(super) const fn concerns_copy(&self) -> bool {
        matches!(self, Self::Copy(_) | Self::Stall(StallCode::CopyCorrupt, _))
    }
}

/// Whether another service has taken a manifest's or a state's number first.
pub(super) fn is_lost_race(error: &Error) -> bool {
    matches!(
        error,
        Error::Archive(
            ArchiveError::Lost { .. } | ArchiveError::Exists(_) | ArchiveError::BranchExists { .. }
        )
    )
}

/// Whether the error says nothing about the stored objects.
pub(super) fn is_unavailable(error: &Error) -> bool {
    store_error(error).map_or_else(|| error.is_retryable(), |cause| !cause.is_damage())
}

pub(super) fn store_error(error: &Error) -> Option<&ArchiveError> {
    match error {
        Error::Archive(cause) | Error::Segment(SegmentError::Store(cause)) => Some(cause),
        Error::NotWhole { cause, .. } => store_error(cause),
        _ => None,
    }
}

fn is_other_archive(error: &ArchiveError) -> bool {
    matches!(
        error,
        ArchiveError::NoBucket(_)
            | ArchiveError::NoArchive { .. }
            | ArchiveError::MissingIdentity { .. }
            | ArchiveError::UnknownBranch { .. }
    ) || matches!(
        error.access_problem(),
        Some(AccessProblem::NotEncrypted | AccessProblem::KeyIdMismatch | AccessProblem::CopyUnfinished)
    )
}
