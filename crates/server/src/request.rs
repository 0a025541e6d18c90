//! The parts of a request that gRPC and HTTP treat alike.

use std::fmt::Display;

use axum::http::HeaderMap;
use duramen_api::{Code, Error, Result};
use duramen_proto::{SEEN_HEADER, TIME_HEADER};
use duramen_telemetry::continue_trace;
use duramen_types::HybridTime;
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

/// Creates the span of a request, which continues the client's trace.
pub(crate) fn span(request_id: &str, method: impl Display, headers: &HeaderMap) -> Span {
    // The span has the error level, so that log lines of every level carry the request's fields.
    let span =
        tracing::error_span!("request", request_id, %method, tenant = field::Empty, stream = field::Empty);
    continue_trace(&span, headers);
    span
}
