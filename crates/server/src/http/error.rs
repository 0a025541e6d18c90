//! The JSON format of errors, their HTTP statuses, and extractors that fail in that format.

use std::sync::Arc;

use axum::extract::path::ErrorKind;
use axum::extract::rejection::PathRejection;
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use duramen_api::{Code, Error};
use serde::Serialize;
use serde::de::DeserializeOwned;
use utoipa::ToSchema;

use super::json_errors::{Example, explain};
use super::request_body::{BodyLimit, receive};
use super::text;
use crate::edge::{Edge, retry_after};
use crate::listener::BodyError;

/// The error of a failed request, which converts into its response.
#[derive(Debug, Clone)]
pub(crate) struct HttpError {
    pub(crate) error: Error,
    /// Overrides the status that the error's code maps to.
    status: Option<StatusCode>,
}

/// A response extension that lets the middleware count and log the error.
#[derive(Debug, Clone)]
pub(super) struct ErrorExtension(pub(super) Error);

/// The body of an error response.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ErrorBody {
    pub(crate) error: ErrorDetail,
}

/// The details of an error. Base your error handling on `code` and the other fields, and never on `message`.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ErrorDetail {
    /// The stable error code.
    #[schema(value_type = String, example = "offset_mismatch")]
    code: &'static str,
    /// A description of the error for people. Its wording can change between releases.
    message: String,
    /// Whether the same request may succeed later. A retry is safe only if `may_have_had_effect` is false or the request is idempotent.
    retryable: bool,
    /// Whether the request may have taken effect, or may still do so, despite this error.
    may_have_had_effect: bool,
    /// The stream's tail: the offset that the next record will get.
    #[serde(skip_serializing_if = "Option::is_none")]
    tail: Option<u64>,
    /// The stream's first readable offset.
    #[serde(skip_serializing_if = "Option::is_none")]
    first_readable: Option<u64>,
    /// The sequence number that the producer must send next.
    #[serde(skip_serializing_if = "Option::is_none")]
    expected_sequence: Option<u32>,
    /// The producer's current epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    producer_epoch: Option<u16>,
    /// The stream's current fencing token.
    #[serde(skip_serializing_if = "Option::is_none")]
    fencing_token: Option<String>,
    /// The limit that was reached: bytes for `record_too_large` and `batch_too_large`, or a count for `limit_reached`.
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<u64>,
    /// The zero-based index of the record in the batch that caused the error.
    #[serde(skip_serializing_if = "Option::is_none")]
    record: Option<u32>,
    /// A hybrid time in microseconds since 1970. For `restore_point_exists`, it is the time of the existing restore point. For
    /// `not_covered` and `future_time`, it is the nearest time that you can request.
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<u64>,
    /// The offset of the first record, if the append was committed but did not reach the requested acknowledgement level. This can happen
    /// with `ack=archived`. Don't retry such an append.
    #[serde(skip_serializing_if = "Option::is_none")]
    first_offset: Option<u64>,
    /// The offset after the last record. Set together with `first_offset`.
    #[serde(skip_serializing_if = "Option::is_none")]
    next_offset: Option<u64>,
}

impl ErrorBody {
    pub(crate) fn of(error: &Error) -> Self {
        let code = error.code;
        let more = error.more();
        Self {
            error: ErrorDetail {
                code: code.as_str(),
                message: error.message.clone(),
                retryable: code.is_retryable(),
                may_have_had_effect: code.may_have_had_effect(),
                tail: error.tail.map(duramen_types::Offset::get),
                first_readable: error.first_readable.map(duramen_types::Offset::get),
                expected_sequence: error.expected_sequence,
                producer_epoch: more.producer_epoch,
                fencing_token: more.fencing_token.map(Into::into),
                limit: more.limit,
                record: more.record,
                time: more.time.map(duramen_types::HybridTime::as_micros),
                first_offset: more.appended.as_ref().map(|appended| appended.start.get()),
                next_offset: more.appended.map(|appended| appended.end.get()),
            },
        }
    }
}

/// The HTTP status for an error code.
pub(crate) const fn status_of(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::EmptyBatch | Code::FutureTime => StatusCode::BAD_REQUEST,
        Code::RecordTooLarge | Code::BatchTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        Code::UnknownTenant | Code::UnknownStream | Code::UnknownCursor | Code::UnknownRestorePoint => {
            StatusCode::NOT_FOUND
        }
        Code::StreamExists
        | Code::TenantExists
        | Code::RestorePointExists
        | Code::ProducerFenced
        | Code::OutOfOrderSequence
        | Code::UnknownProducer
        | Code::ConfigChanged
        | Code::LimitReached => StatusCode::CONFLICT,
        Code::OffsetMismatch | Code::Fenced => StatusCode::PRECONDITION_FAILED,
        Code::OutOfRange | Code::NotCovered => StatusCode::RANGE_NOT_SATISFIABLE,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::ResourceExhausted | Code::RateLimited => StatusCode::TOO_MANY_REQUESTS,
        Code::DiskFull => StatusCode::INSUFFICIENT_STORAGE,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::UnknownOutcome => StatusCode::GATEWAY_TIMEOUT,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Corruption | Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

impl HttpError {
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Error::new(Code::InvalidArgument, message).into()
    }

    pub(super) fn body_too_large(limit: BodyLimit) -> Self {
        let BodyLimit { bytes, explanation } = limit;
        Error::new(
            Code::BatchTooLarge,
            format!("the request body exceeds the limit of {bytes} bytes {explanation}"),
        )
        .into()
    }

    /// The error for a body that could not be received completely.
    pub(super) fn body_ended(error: &(dyn std::error::Error + 'static)) -> Self {
        match BodyError::of(error) {
            Some(cause @ BodyError::TooSlow) => {
                Self::from(Error::from(cause)).with_status(StatusCode::REQUEST_TIMEOUT)
            }
            Some(cause @ BodyError::OverBudget) => Error::from(cause).into(),
            None => Self::invalid(format!("failed to read the request body: {error}")),
        }
    }

    /// Overrides the status, for cases that HTTP has a more specific status for.
    pub(crate) const fn with_status(mut self, status: StatusCode) -> Self {
        self.status = Some(status);
        self
    }
}

impl From<Error> for HttpError {
    fn from(error: Error) -> Self {
        Self { error, status: None }
    }
}

impl From<duramen_types::NameError> for HttpError {
    fn from(error: duramen_types::NameError) -> Self {
        Self::invalid(error.to_string())
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let status = self.status.unwrap_or(status_of(self.error.code));
        let mut response = (status, axum::Json(ErrorBody::of(&self.error))).into_response();
        if matches!(
            status,
            StatusCode::TOO_MANY_REQUESTS
                | StatusCode::SERVICE_UNAVAILABLE
                | StatusCode::INSUFFICIENT_STORAGE
        ) {
            let seconds = retry_after(&self.error).map_or(1, |wait| wait.as_secs_f64().ceil() as u64);
            response.headers_mut().insert(header::RETRY_AFTER, seconds.into());
        } else if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response.extensions_mut().insert(ErrorExtension(self.error));
        response
    }
}

impl From<PathRejection> for HttpError {
    fn from(rejection: PathRejection) -> Self {
        if let PathRejection::FailedToDeserializePathParams(error) = &rejection
            && let ErrorKind::ParseError { value, .. } | ErrorKind::ParseErrorAtIndex { value, .. } =
                error.kind()
        {
            return Self::invalid(format!("{} in the path is not a valid number", quote_truncated(value)));
        }
        Self::invalid(
            "a name in the path is not valid UTF-8; percent-encode its UTF-8 bytes, as in caf%C3%A9",
        )
    }
}

/// Extracts path parameters, and fails in the standard error format.
#[derive(Debug, FromRequestParts)]
#[from_request(via(axum::extract::Path), rejection(HttpError))]
pub(crate) struct Path<T>(pub(crate) T);

/// Extracts a JSON body, regardless of the content type. An empty body is treated as `null`.
#[derive(Debug)]
pub(crate) struct JsonBody<T>(pub(crate) T);

impl<T: DeserializeOwned + Example> FromRequest<Arc<Edge>> for JsonBody<T> {
    type Rejection = HttpError;

    async fn from_request(request: Request, _: &Arc<Edge>) -> Result<Self, HttpError> {
        let (head, body) = request.into_parts();
        let body = text::to_utf8(receive(&head, body, BodyLimit::SMALL).await?, &head.headers)?;
        if body.trim_ascii().is_empty() {
            return serde_json::from_slice(b"null").map(Self).map_err(|_| {
                HttpError::invalid(format!("the request has no body; send JSON such as {}", T::EXAMPLE))
            });
        }
        // Serde would otherwise accept a list and assign its elements to the struct's fields in order.
        if body.trim_ascii_start().starts_with(b"[") {
            let what = format!("the body is a list, but must be an object such as {}", T::EXAMPLE);
            return Err(HttpError::invalid(what));
        }
        serde_json::from_slice(&body).map(Self).map_err(|_| {
            let wrong = || HttpError::invalid(explain::<T>(&body, None));
            text::not_utf8(&body, &head.headers).unwrap_or_else(wrong)
        })
    }
}

/// Quotes client-supplied text for an error message, and truncates it if it is long.
pub(super) fn quote_truncated(text: &str) -> String {
    const MAX_CHARS: usize = 80;
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{:?}…", text.get(..end).unwrap_or_default()),
        None => format!("{text:?}"),
    }
}
