//! The errors of table operations.

use duramen_client::ErrorCode;
use rusqlite::ErrorCode as SqliteCode;

use crate::{Row, Source, StaleReason};

/// The reason why a table operation failed. A failure never leaves a transaction partly applied.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error(transparent)]
    Client(#[from] duramen_client::Error),
    /// The table serves no rows until [`Follower::rebuild`](crate::Follower::rebuild) has completed.
    #[error("the table is stale, because {0}")]
    Stale(StaleReason),
    #[error("the table is incomplete, because its first build has not finished")]
    Incomplete,
    /// Partitions have no common order, so none of these rows is the latest.
    #[error("the key is in {} partitions", .0.len())]
    Ambiguous(Vec<Row>),
    #[error("the file already holds a table of {0}")]
    OtherSource(Source),
    #[error("the table has a different schema")]
    OtherSchema,
    #[error("another rebuild has replaced this one")]
    Superseded,
    #[error("the file does not exist")]
    NotFound,
    #[error("the file is not a Duramen table")]
    NotATable,
    #[error("the file has format version {0}, which needs a newer release")]
    NewerFormat(u32),
    #[error("the file is corrupt: {0}")]
    Corrupt(String),
    #[error("the file was deleted, moved or replaced while it was open")]
    Replaced,
    #[error("the disk is full")]
    DiskFull,
    #[error("another process has locked the file")]
    Locked,
    #[error("the file or its directory is read-only")]
    ReadOnly,
    #[error("offset {offset} of partition {partition} is beyond the limits of a table")]
    OffsetLimit { partition: u32, offset: u64 },
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

impl Error {
    /// Whether the same operation may succeed later.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Client(error) => error.is_retryable(),
            other => matches!(other, Self::DiskFull | Self::Locked),
        }
    }

    /// Whether the stream or its tenant does not exist.
    pub(crate) fn is_missing_stream(&self) -> bool {
        matches!(self, Self::Client(error) if matches!(error.code(), ErrorCode::UnknownStream | ErrorCode::UnknownTenant))
    }
}

#[doc(hidden)]
impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        let Some(failure) = error.sqlite_error() else { return Self::Corrupt(error.to_string()) };
        match failure.code {
            SqliteCode::DiskFull => Self::DiskFull,
            // SQLite reports a full disk as an I/O error if it happens while the WAL's index grows.
            _ if failure.extended_code.get() == rusqlite::ffi::SQLITE_IOERR_SHMSIZE => Self::DiskFull,
            SqliteCode::DatabaseBusy => Self::Locked,
            SqliteCode::ReadOnly => Self::ReadOnly,
            SqliteCode::NotADatabase => Self::NotATable,
            SqliteCode::DatabaseCorrupt | SqliteCode::Unknown => Self::Corrupt(error.to_string()),
            _ => Self::Io(std::io::Error::other(error)),
        }
    }
}

impl From<StaleReason> for Error {
    fn from(reason: StaleReason) -> Self {
        Self::Stale(reason)
    }
}
