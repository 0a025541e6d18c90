//! Turns rejections and failures of the lower layers into the errors of the API.

use std::time::Duration;

use duramen_api::{Code, Error, More, Result, StreamRef};
use duramen_replication::shard::NotProposed;
use duramen_replication::time::rfc3339;
use duramen_state::Rejection;
use duramen_types::HybridTime;

/// How long a client should wait before it retries a request to a stream that is being restored.
const RESTORE_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Converts the state machine's rejection to an API error.
pub fn rejected(stream: &StreamRef, rejection: &Rejection) -> Error {
    let error = |code, what: String| Error::new(code, what);
    match rejection {
        Rejection::UnknownStream(_) => {
            error(Code::UnknownStream, format!("stream {stream} does not exist: it was deleted while the \
                request was in flight"))
        }
        Rejection::StreamExists(_) => error(
            Code::StreamExists,
            format!("stream {stream} already exists; use it, or choose another name"),
        ),
        Rejection::OffsetMismatch { expected, tail } => error(
            Code::OffsetMismatch,
            format!(
                "stream {stream}: the append expected the tail at offset {expected}, but the tail is at \
                 {tail}; check the stream's latest records before you retry"
            ),
        )
        .with_tail(*tail),
        _ if *rejection == Rejection::mirrored() => mirrored(stream),
        Rejection::Fenced { current } => error(
            Code::Fenced,
            match current {
                Some(_) => {
                    format!("stream {stream}: the fencing token is missing or does not match the stream's current token")
                }
                None => format!("stream {stream} has no fencing token, but the request expected one"),
            },
        )
        .with_more(More { fencing_token: current.clone(), ..More::default() }),
        Rejection::ProducerFenced { found, current } => error(
            Code::ProducerFenced,
            format!(
                "stream {stream}: producer epoch {found} was fenced by epoch {current}; stop this producer"
            ),
        )
        .with_more(More { producer_epoch: Some(*current), ..More::default() }),
        Rejection::OutOfOrderSequence { found, expected } => {
            let mut error = error(
                Code::OutOfOrderSequence,
                format!(
                    "stream {stream}: producer sequence {found} is out of order (expected {expected})"
                ),
            );
            error.expected_sequence = Some(*expected);
            error
        }
        Rejection::UnknownProducer(id) => error(
            Code::UnknownProducer,
            format!("stream {stream}: producer {id} is unknown or has expired; start again with sequence 0"),
        ),
        Rejection::ConfigChanged(_) => error(
            Code::ConfigChanged,
            format!("stream {stream}: the configuration was changed concurrently; read it and try again"),
        ),
        Rejection::BeyondTail { offset, tail } => {
            let what =
                format!("stream {stream}: offset {offset} is beyond the tail {tail}; use an offset no \
                    higher than the tail");
            error(Code::OutOfRange, what).with_tail(*tail)
        }
        Rejection::UnknownCursor => error(
            Code::UnknownCursor,
            format!("stream {stream} has no such cursor; list the stream's cursors to check the name"),
        ),
        Rejection::TenantExists => error(Code::TenantExists, "the tenant already exists".to_owned()),
        Rejection::RestorePointExists(_) | Rejection::UnknownRestorePoint => {
            let code = match rejection {
                Rejection::UnknownRestorePoint => Code::UnknownRestorePoint,
                _ => Code::RestorePointExists,
            };
            error(code, rejection.to_string())
        }
        Rejection::TooMany { limit, .. } => {
            error(Code::LimitReached, format!("stream {stream}: {rejection}"))
                .with_more(More { limit: u64::try_from(*limit).ok(), ..More::default() })
        }
        Rejection::Restoring(_) => restoring(stream),
        Rejection::StaleCoordinator => error(Code::Unavailable, rejection.to_string()),
        Rejection::RestoreDecided => error(Code::InvalidArgument, format!("topic {stream}: {rejection}")),
        Rejection::WrongShard(_) => error(Code::Internal, format!("stream {stream}: {rejection}")),
    }
}

/// Rejects a user's attempt to create a system stream or append to one.
pub fn reject_system_stream(stream: &StreamRef) -> Result<()> {
    if !stream.name.is_system() {
        return Ok(());
    }
    Err(Error::new(
        Code::InvalidArgument,
        format!(
            "stream {stream}: names with '~' are reserved for system streams, which clients cannot create. \
             Appends are allowed only to the existing partitions of a topic. Choose a name without '~'"
        ),
    ))
}

/// A rejection of an operation that is not about one stream, such as any operation on the meta shard.
pub fn rejected_in_meta(what: &str, rejection: &Rejection) -> Error {
    let code = match rejection {
        Rejection::TenantExists => Code::TenantExists,
        Rejection::RestorePointExists(_) => Code::RestorePointExists,
        Rejection::UnknownRestorePoint => Code::UnknownRestorePoint,
        Rejection::TooMany { .. } => Code::LimitReached,
        Rejection::StaleCoordinator => Code::Unavailable,
        Rejection::Fenced { .. } => Code::Fenced,
        _ => Code::Internal,
    };
    let failure = match rejection {
        Rejection::RestorePointExists(time) => {
            let time = duramen_replication::time::rfc3339(*time);
            Error::new(code, format!("restore point {what} already exists, at {time}; choose another name"))
        }
        _ => Error::new(code, format!("{what}: {rejection}")),
    };
    match rejection {
        Rejection::TooMany { limit, .. } => {
            failure.with_more(More { limit: u64::try_from(*limit).ok(), ..More::default() })
        }
        Rejection::RestorePointExists(time) => {
            failure.with_more(More { time: Some(*time), ..More::default() })
        }
        _ => failure,
    }
}

/// The error for an operation that never reached the log.
pub fn not_proposed(what: impl std::fmt::Display, reason: &NotProposed) -> Error {
    let code = match reason {
        NotProposed::NotLeader(_)
        | NotProposed::NoLeader(_)
        | NotProposed::Behind(_)
        | NotProposed::ShuttingDown
        | NotProposed::Refused(_) => Code::Unavailable,
        NotProposed::Log(error) if matches!(**error, duramen_wal::Error::DiskFull { .. }) => Code::DiskFull,
        NotProposed::Log(_) => Code::Unavailable,
    };
    Error::new(code, format!("{what}: {reason}"))
}

/// Describes a failed read of the WAL, including the I/O error if the disk failed.
pub fn describe_wal_error(error: &duramen_wal::Error) -> String {
    match error {
        duramen_wal::Error::Io { source, .. } => format!(
            "{error}: {source}; check the disk. If the file stays unreadable, stop the node and run \
             `duramen-restore repair --data DIR`"
        ),
        error => error.to_string(),
    }
}

pub fn corrupt(what: impl std::fmt::Display, error: &dyn std::fmt::Display) -> Error {
    Error::new(Code::Corruption, format!("{what}: {error}"))
}

/// Whether the error or one of its sources is a full disk.
pub fn is_full(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(wal) = error.downcast_ref::<duramen_wal::Error>()
            && wal.is_disk_full()
        {
            return true;
        }
        if let Some(io) = error.downcast_ref::<std::io::Error>() {
            if matches!(io.kind(), std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded) {
                return true;
            }
            // The error that an I/O error wraps is not among its sources.
            if io.get_ref().is_some_and(|inner| is_full(inner)) {
                return true;
            }
        }
        next = error.source();
    }
    false
}

pub fn unknown_stream(stream: &StreamRef) -> Error {
    Error::new(
        Code::UnknownStream,
        format!("stream {stream} does not exist; create it, or list the streams to check the name"),
    )
}

pub fn missing_at(stream: &StreamRef, time: HybridTime) -> Error {
    Error::new(
        Code::UnknownStream,
        format!("stream {stream} did not exist at {}; check the name and the time", rfc3339(time)),
    )
}

pub fn expired(time: HybridTime, earliest: HybridTime) -> Error {
    let message = format!(
        "{} has expired from the archive; the earliest available time is {}. For about a week, `duramen-restore --ignore-floor` can \
         still reach it; first stop the maintenance job, or run `duramen-archiver expire --pause`",
        rfc3339(time),
        rfc3339(earliest)
    );
    Error::new(Code::NotCovered, message).with_more(More { time: Some(earliest), ..More::default() })
}

pub fn require_topic_name(stream: &StreamRef) -> Result<()> {
    if stream.name.is_system() {
        let message = format!("stream {stream} is not a topic; use the name before the '~'");
        return Err(Error::new(Code::InvalidArgument, message));
    }
    Ok(())
}

pub fn restoring(stream: &StreamRef) -> Error {
    Error::new(
        Code::Unavailable,
        format!("stream {stream} is being restored; try again when the restore has finished"),
    )
    .with_more(More { retry_after: Some(RESTORE_RETRY_DELAY), ..More::default() })
}

pub(crate) fn pending_partition(stream: &StreamRef) -> Error {
    Error::new(Code::Unavailable, format!("partition {stream} is still being created; try again"))
        .with_more(More { retry_after: Some(RESTORE_RETRY_DELAY), ..More::default() })
}

pub fn mirrored(stream: &StreamRef) -> Error {
    let message = format!(
        "stream {stream} mirrors a Kafka topic, so only its mirror's current process may change it or its mirrored \
         cursors; to get earlier records back, restore the topic into Kafka (`mirror restore`), or restore a copy under another \
         name; only a promotion, which can't be undone, makes it writable"
    );
    Error::new(Code::Fenced, message)
}
