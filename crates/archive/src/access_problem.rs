//! The reasons why an intact archive can't be used: its encryption key, or a move to another location.
//!
//! [`Error`] is exhaustive and released, so these errors use its existing variants. A key problem is a credentials error whose object key
//! is the problem's code, and a moved archive is an [`Error::Newer`], as it is for older releases.

use std::sync::Arc;

use duramen_types::DecodeError;

use crate::{At, Error, Operation, Store};

/// Why an archive can't be used with the given location and key. None of these means that data is corrupt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum AccessProblem {
    /// No key is configured, or the key file can't be read, or the key command can't be run.
    KeyMissing,
    /// The key does not open this archive, or the file is not a key.
    KeyWrong,
    /// The KMS refuses to use the key, or the key command has failed.
    KeyDenied,
    /// The KMS or the key command did not respond. Only this problem is retryable.
    KmsUnavailable,
    /// A key is configured, but the archive is plain.
    NotEncrypted,
    /// The archive has another archive key than the expected one.
    KeyIdMismatch,
    /// The location is the destination of a copy that has not finished.
    CopyUnfinished,
    /// The archive was fenced by a copy to another location.
    Moved,
    /// The archive is a second archive that still follows its source, and the operation needs an ordinary one.
    #[doc(hidden)]
    CopyAttached,
}

impl AccessProblem {
    /// A stable name, for messages and JSON output.
    pub const fn code(self) -> &'static str {
        match self {
            Self::KeyMissing => "key_missing",
            Self::KeyWrong => "key_wrong",
            Self::KeyDenied => "key_denied",
            Self::KmsUnavailable => "kms_unavailable",
            Self::NotEncrypted => "not_encrypted",
            Self::KeyIdMismatch => "key_id_mismatch",
            Self::CopyUnfinished => "copy_unfinished",
            Self::Moved => "moved",
            Self::CopyAttached => "copy_attached",
        }
    }

    pub(crate) fn from_code(code: &str) -> Option<Self> {
        [
            Self::KeyMissing,
            Self::KeyWrong,
            Self::KeyDenied,
            Self::KmsUnavailable,
            Self::NotEncrypted,
            Self::KeyIdMismatch,
            Self::CopyUnfinished,
            Self::Moved,
            Self::CopyAttached,
        ]
        .into_iter()
        .find(|problem| problem.code() == code)
    }

    pub(crate) fn error(self, store: &Store, reason: impl Into<String>) -> Error {
        let key = self.code().into();
        let url = Arc::clone(store.url());
        let reason = reason.into();
        let operation = Operation::Read;
        match self {
            Self::Moved => Error::Newer { key, url, reason: DecodeError::invalid("archive", reason) },
            Self::KmsUnavailable => {
                Error::NoCredentialsNow { at: At { operation, key, url }, attempts: 1, reason }
            }
            _ => Error::NoCredentials { at: At { operation, key, url }, reason },
        }
    }
}
