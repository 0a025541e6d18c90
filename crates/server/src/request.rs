//! The parts of a request that gRPC and HTTP treat alike.

use std::fmt::Display;

use axum::http::HeaderMap;
use duramen_api::{Code, Error, ReadFrom, ReadRequest, Result};
use duramen_node::ReadSession;
use duramen_node::access::Guard;
use duramen_proto::{SEEN_HEADER, STREAM_ID_HEADER, TIME_HEADER};
use duramen_telemetry::continue_trace;
use duramen_types::{HybridTime, StreamId};
use tracing::{Span, field};

/// The page size of a list if the request doesn't set one.
pub(crate) const DEFAULT_PAGE_SIZE: usize = 100;
pub(crate) const MAX_PAGE_SIZE: usize = 1000;

/// Kafka's producer epochs are signed.
const MAX_PRODUCER_EPOCH: u16 = 32_767;

pub(crate) fn producer_epoch(epoch: u32) -> Result<u16> {
    u16::try_from(epoch).ok().filter(|epoch| *epoch <= MAX_PRODUCER_EPOCH).ok_or_else(|| {
        Error::new(
            Code::InvalidArgument,
            format!("the producer epoch {epoch} exceeds the maximum of {MAX_PRODUCER_EPOCH}"),
        )
    })
}

/// The highest hybrid time that the client has seen.
pub(crate) fn seen(headers: &HeaderMap) -> Result<HybridTime> {
    let Some(value) = headers.get(SEEN_HEADER) else { return Ok(HybridTime::ZERO) };
    let micros = value.to_str().ok().and_then(|text| text.parse().ok());
    micros.map(HybridTime::from_micros).ok_or_else(|| {
        let message = format!(
            "the header {SEEN_HEADER} is not a hybrid time; use a value from the response header \
             {TIME_HEADER}"
        );
        Error::new(Code::InvalidArgument, message)
    })
}

/// The id of the stream that the client has last read. An empty header means that it has not read yet.
pub(crate) fn last_stream_id(headers: &HeaderMap) -> Result<Option<StreamId>> {
    let Some(value) = headers.get(STREAM_ID_HEADER).filter(|value| !value.is_empty()) else {
        return Ok(None);
    };
    value.to_str().ok().and_then(|text| text.parse().ok()).map(Some).ok_or_else(|| {
        let message = format!("the header {STREAM_ID_HEADER} is not a stream id; use its value from the response to your last read");
        Error::new(Code::InvalidArgument, message)
    })
}

/// Opens a read. If it starts at an offset from the stream `previous`, checks that no restore has made the offset invalid.
pub(crate) async fn open_read(
    guard: &Guard,
    read: ReadRequest,
    previous: Option<StreamId>,
) -> Result<ReadSession> {
    let previous = previous.filter(|_| matches!(read.from, ReadFrom::Offset(_)) && read.as_of.is_none());
    let session = guard.read(read).await?;
    previous.map(|previous| session.check_resumes(previous)).transpose()?;
    Ok(session)
}

/// Creates the span of a request, which continues the client's trace.
pub(crate) fn span(request_id: &str, method: impl Display, headers: &HeaderMap) -> Span {
    // The span has the error level, so that log lines of every level carry the request's fields.
    let span =
        tracing::error_span!("request", request_id, %method, tenant = field::Empty, stream = field::Empty);
    continue_trace(&span, headers);
    span
}
