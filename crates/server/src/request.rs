//! The parts of a request that gRPC and HTTP treat alike.

use std::fmt::Display;

use axum::http::HeaderMap;
use duramen_api::{Code, Error, ReadFrom, ReadRequest, Result};
use duramen_node::access::Guard;
use duramen_node::{ReadOrigin, ReadSession, ViewRequest};
use duramen_proto::{
    FIRST_UNDECIDED_HEADER, GAPS_END_HEADER, RESTORED_AT_HEADER, SEEN_HEADER, SKIPPED_RECORDS_HEADER,
    STREAM_EPOCH_HEADER, STREAM_ID_HEADER, TIME_HEADER, VIEW_HEADER, VIEW_TIME_HEADER,
};
use duramen_telemetry::continue_trace;
use duramen_types::{Choice as _, HybridTime, ReadView, StreamId};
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

/// The stream that the client has last read. An empty header means that it has not read yet.
pub(crate) fn read_origin(headers: &HeaderMap) -> Result<Option<ReadOrigin>> {
    let epoch = returned_header(headers, STREAM_EPOCH_HEADER, "a stream epoch")?;
    match returned_header(headers, STREAM_ID_HEADER, "a stream id")? {
        None if epoch.is_some() => Err(Error::new(
            Code::InvalidArgument,
            format!("the header {STREAM_EPOCH_HEADER} requires the header {STREAM_ID_HEADER}"),
        )),
        id => Ok(id.map(|id| ReadOrigin::new(StreamId::new(id), epoch))),
    }
}

fn returned_header(headers: &HeaderMap, name: &str, what: &str) -> Result<Option<u64>> {
    let Some(value) = headers.get(name).filter(|value| !value.is_empty()) else { return Ok(None) };
    value.to_str().ok().and_then(|text| text.parse().ok()).map(Some).ok_or_else(|| {
        let message =
            format!("the header {name} is not {what}; use its value from the response to your last read");
        Error::new(Code::InvalidArgument, message)
    })
}

/// The view that a read asks for. A query `parameter` takes precedence over the header.
pub(crate) fn read_view(headers: &HeaderMap, parameter: Option<ReadView>) -> Result<ViewRequest> {
    let invalid = || {
        Error::new(
            Code::InvalidArgument,
            format!("the header {VIEW_HEADER} must be `compacted` or `uncompacted`"),
        )
    };
    let header = headers
        .get(VIEW_HEADER)
        .map(|value| value.to_str().ok().and_then(ReadView::parse).ok_or_else(invalid));
    let view = parameter.or(header.transpose()?).unwrap_or(ReadView::Uncompacted);
    let time = returned_header(headers, VIEW_TIME_HEADER, "a log time")?;
    Ok(ViewRequest::new(view, time.map(HybridTime::from_micros)))
}

/// The names and values of response headers.
pub(crate) type NumericHeaders = Vec<(&'static str, u64)>;

/// The response headers of a read.
pub(crate) fn read_headers(session: &ReadSession) -> NumericHeaders {
    let mut headers = vec![
        (STREAM_ID_HEADER, session.extent().stream_id().get()),
        (STREAM_EPOCH_HEADER, session.stream_epoch()),
    ];
    headers.extend(session.view_time().map(|time| (VIEW_TIME_HEADER, time.as_micros())));
    if session.gaps_end().get() > 0 {
        headers.push((GAPS_END_HEADER, session.gaps_end().get()));
    }
    headers.extend(session.restored_at().map(|time| (RESTORED_AT_HEADER, time.as_micros())));
    headers.extend(session.first_undecided().map(|offset| (FIRST_UNDECIDED_HEADER, offset.get())));
    if session.skipped_records() > 0 {
        headers.push((SKIPPED_RECORDS_HEADER, session.skipped_records()));
    }
    headers
}

/// Opens a read. If it starts at an offset from the stream `previous`, checks that no restore has made the offset invalid.
pub(crate) async fn open_read(
    guard: &Guard,
    read: ReadRequest,
    previous: Option<ReadOrigin>,
    view: ViewRequest,
) -> Result<ReadSession> {
    let previous = if matches!(read.from, ReadFrom::Offset(_)) { previous } else { None };
    let check = if read.as_of.is_some() { ReadSession::check_past_origin } else { ReadSession::check_origin };
    let session = guard.read_view(read, view).await?;
    previous.map(|previous| check(&session, previous)).transpose()?;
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
