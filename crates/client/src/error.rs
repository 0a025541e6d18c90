//! The client's error type, and the classification of gRPC failures.

use std::time::Duration;

use duramen_proto::{ErrorCode, error_of, v1};
use duramen_types::{HybridTime, Offset, batch};
use tonic::{Code, Status};

use crate::retry::Effect;

/// The message of the error for HTTP status 413. [`Error`] is released, so it can't get a variant for this.
const PROXY_LIMIT: &str = "a proxy in front of the node rejected the request as too large (HTTP status 413; in nginx, the limit is client_max_body_size)";
/// The likely cause if a server doesn't speak gRPC.
const PROXY_HINT: &str =
    "a proxy must accept HTTP/2 and forward gRPC (in nginx, with grpc_pass instead of proxy_pass)";

/// The reason why a call failed.
///
/// It is cheap to clone, because one failure may be reported to many appends.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The node responded with an error, or a proxy [rejected the request's size](Error::is_proxy_limit).
    #[error("{}", .0.message)]
    Node(Box<NodeError>),
    /// No connection could be established, so nothing was sent.
    #[error("can't connect to {}: {reason}", duramen_types::access::redacted(endpoint))]
    Unreachable { endpoint: String, reason: String },
    /// The response to a change was lost. The change may have been applied, or may still be.
    #[error("{call} may or may not have taken effect: {reason}")]
    UnknownOutcome { call: &'static str, reason: String },
    /// The response to a read-only call was lost.
    #[error("{call} got no response: {reason}")]
    Lost { call: &'static str, reason: String },
    /// The arguments are invalid, or the endpoint is not a client port. The call had no effect.
    #[error("{0}")]
    Invalid(String),
    /// The records don't form a valid batch, so nothing was sent. A read also returns this for a corrupt batch.
    #[error(transparent)]
    Batch(#[from] batch::Error),
    /// The server's response violates the protocol.
    #[error("{call} got an invalid response: {reason}")]
    Protocol { call: &'static str, reason: String, may_have_had_effect: bool },
    /// The appender is closed, or has halted at an earlier record. The record was not appended.
    #[error("the appender is closed; create a new one")]
    Closed,
}

/// An error response from a node, with the details that help to handle it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeError {
    /// `None` for a code that this version does not know.
    pub code: Option<ErrorCode>,
    /// A description of what happened, where, and what to do about it.
    pub message: String,
    pub retryable: bool,
    pub may_have_had_effect: bool,
    /// The stream's tail.
    pub tail: Option<Offset>,
    /// The stream's first readable offset.
    pub first_readable: Option<Offset>,
    /// The limit that was reached.
    pub limit: Option<u64>,
    /// The zero-based index of the offending record in the batch.
    pub record: Option<u32>,
    /// The stream's current fencing token.
    pub fencing_token: Option<String>,
    /// The sequence number that the producer must send next.
    pub expected_sequence: Option<u32>,
    /// The producer's current epoch.
    pub producer_epoch: Option<u32>,
    /// The point in time that the error refers to.
    pub time: Option<HybridTime>,
    /// How long to wait before trying again.
    pub retry_after: Option<Duration>,
    /// The offset of the first record, if the append was committed but did not reach the requested acknowledgement level.
    pub first_offset: Option<Offset>,
}

impl Error {
    /// Returns the stable error code. A client-side failure has the code that a node would use for it.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Node(error) => error.code.unwrap_or(ErrorCode::Internal),
            Self::Unreachable { .. } | Self::Lost { .. } | Self::Closed => ErrorCode::Unavailable,
            Self::UnknownOutcome { .. } => ErrorCode::UnknownOutcome,
            Self::Invalid(_) => ErrorCode::InvalidArgument,
            Self::Batch(error) => match error {
                batch::Error::RecordTooLarge { .. } => ErrorCode::RecordTooLarge,
                batch::Error::BatchTooLarge { .. }
                | batch::Error::TooManyRecords { .. }
                | batch::Error::UncompressedTooLarge { .. } => ErrorCode::BatchTooLarge,
                batch::Error::Empty => ErrorCode::EmptyBatch,
                batch::Error::Checksum { .. } => ErrorCode::Corruption,
                _ => ErrorCode::InvalidArgument,
            },
            Self::Protocol { .. } => ErrorCode::Internal,
        }
    }

    /// Whether the same call may succeed later. A retry is safe only if the call had no effect or is idempotent.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Node(error) => error.retryable,
            Self::Unreachable { .. } | Self::UnknownOutcome { .. } | Self::Lost { .. } => true,
            Self::Invalid(_) | Self::Batch(_) | Self::Protocol { .. } | Self::Closed => false,
        }
    }

    /// Whether the call may have been applied, or may still be, despite the error.
    pub fn may_have_had_effect(&self) -> bool {
        match self {
            Self::Node(error) => error.may_have_had_effect,
            Self::UnknownOutcome { .. } => true,
            Self::Protocol { may_have_had_effect, .. } => *may_have_had_effect,
            Self::Unreachable { .. }
            | Self::Lost { .. }
            | Self::Invalid(_)
            | Self::Batch(_)
            | Self::Closed => false,
        }
    }

    /// Returns the node's error response, if the error came from a node.
    pub fn node(&self) -> Option<&NodeError> {
        match self {
            Self::Node(error) => Some(error),
            _ => None,
        }
    }

    /// The stream's tail, if the error names it.
    pub fn tail(&self) -> Option<Offset> {
        self.node().and_then(|error| error.tail)
    }

    /// Whether the append was committed and only its archiving is outstanding.
    pub fn is_appended(&self) -> bool {
        self.node().is_some_and(|error| error.first_offset.is_some())
    }

    /// The stream's first readable offset, if the error names it.
    pub fn first_readable(&self) -> Option<Offset> {
        self.node().and_then(|error| error.first_readable)
    }

    /// Whether a proxy rejected the request as too large. The code is then `batch_too_large`, and the request had no effect.
    pub fn is_proxy_limit(&self) -> bool {
        self.node().is_some_and(|error| error.message == PROXY_LIMIT)
    }

    pub(crate) fn proxy_limit() -> Self {
        Self::from_node(v1::Error::from_code(ErrorCode::BatchTooLarge, PROXY_LIMIT))
    }

    /// Whether retrying a call with this effect is both safe and useful.
    pub(crate) fn may_retry(&self, effect: Effect) -> bool {
        self.is_retryable() && (effect != Effect::Once || !self.may_have_had_effect())
    }

    pub(crate) fn retry_after(&self) -> Option<Duration> {
        self.node().and_then(|error| error.retry_after)
    }

    pub(crate) fn from_node(error: v1::Error) -> Self {
        Self::Node(Box::new(NodeError {
            code: error.known_code(),
            message: explain_rollback(error.message),
            retryable: error.retryable,
            may_have_had_effect: error.may_have_had_effect,
            tail: error.tail.map(Offset::new),
            first_readable: error.first_readable.map(Offset::new),
            limit: error.limit,
            record: error.record,
            fencing_token: error.fencing_token,
            expected_sequence: error.expected_sequence,
            producer_epoch: error.producer_epoch,
            time: error.time.map(HybridTime::from_micros),
            retry_after: error.retry_after_ms.map(|ms| Duration::from_millis(ms.into())),
            first_offset: error.first_offset.map(Offset::new),
        }))
    }

    /// Classifies the status of a call that failed.
    pub(crate) fn from_status(call: &'static str, effect: Effect, endpoint: &str, status: &Status) -> Self {
        if let Some(error) = error_of(status) {
            return Self::from_node(error);
        }
        let reason = reason_of(status);
        match PlainHttpResponse::of(&reason) {
            // The admin port rejects every gRPC call with a JSON error, and so does the client port over HTTP/1. The call had no effect.
            Some(PlainHttpResponse { is_json: true, status: 400..=405 }) => {
                let endpoint = duramen_types::access::redacted(endpoint);
                return Self::Invalid(format!(
                    "{endpoint} looks like the admin port; use the client port (default 7700). Note that {PROXY_HINT}"
                ));
            }
            Some(PlainHttpResponse { status: 413, .. }) => return Self::proxy_limit(),
            // A proxy may have sent the remaining statuses after it forwarded the call.
            Some(PlainHttpResponse { status: status @ (408 | 429 | 500 | 502..=504), .. }) => {
                return Self::lost(
                    call,
                    effect,
                    format!("a proxy responded with HTTP status {status}; check that it can reach the node"),
                );
            }
            Some(PlainHttpResponse { status, .. }) => {
                let reason = format!(
                    "expected gRPC, but received plain HTTP with status {status}; check that the endpoint is \
                     the client port (default 7700) and not the admin port; {PROXY_HINT}"
                );
                return Self::protocol(call, effect, reason);
            }
            None => {}
        }
        // An HTTP/1 response looks like an oversized HTTP/2 frame.
        let is_http1 =
            http2_error(status).is_some_and(|error| error.reason() == Some(h2::Reason::FRAME_SIZE_ERROR));
        let reason = if is_http1 { format!("{reason}; {PROXY_HINT}") } else { reason };
        if never_sent(status) || duramen_tls::is_certificate_alert(&reason) {
            return Self::Unreachable { endpoint: endpoint.to_owned(), reason };
        }
        match status.code() {
            // These codes can come from a broken connection, a timeout on either side, or a proxy.
            Code::Ok
            | Code::Cancelled
            | Code::Unknown
            | Code::DeadlineExceeded
            | Code::Aborted
            | Code::Internal
            | Code::Unavailable
            | Code::ResourceExhausted => Self::lost(call, effect, reason),
            // These codes can't, and a node would have attached error details.
            Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::PermissionDenied
            | Code::FailedPrecondition
            | Code::OutOfRange
            | Code::DataLoss
            | Code::Unauthenticated => {
                Self::Protocol { call, reason, may_have_had_effect: effect != Effect::None }
            }
            // The node is too old for the call, so it has not run it.
            Code::Unimplemented => Self::Protocol { call, reason, may_have_had_effect: false },
        }
    }

    /// Creates the error for a call whose response never arrived.
    pub(crate) fn lost(call: &'static str, effect: Effect, reason: impl Into<String>) -> Self {
        match effect {
            Effect::None => Self::Lost { call, reason: reason.into() },
            Effect::Idempotent | Effect::Once => Self::UnknownOutcome { call, reason: reason.into() },
        }
    }

    /// Returns the cause of the error, without the statement about the call's outcome.
    pub(crate) fn reason(&self) -> String {
        match self {
            Self::UnknownOutcome { reason, .. } => reason.clone(),
            other => other.to_string(),
        }
    }

    pub(crate) fn protocol(call: &'static str, effect: Effect, reason: impl Into<String>) -> Self {
        Self::Protocol { call, reason: reason.into(), may_have_had_effect: effect != Effect::None }
    }
}

/// A response to a gRPC call that is ordinary HTTP.
struct PlainHttpResponse {
    status: u16,
    is_json: bool,
}

impl PlainHttpResponse {
    /// Recognises such a response by tonic's error message, which is the only place where tonic reports it. The message contains the HTTP
    /// status and the first byte of the body, which tonic has tried to read as a compression flag.
    fn of(reason: &str) -> Option<Self> {
        fn number_after(text: &str, label: &str) -> Option<u16> {
            text.split_once(label)?.1.split(' ').next()?.parse().ok()
        }
        // This is the message for a response without a body.
        if let Some(status) = number_after(reason, "mapped from HTTP status code ") {
            return Some(Self { status, is_json: false });
        }
        let first_byte = number_after(reason, "invalid compression flag: ")?;
        Some(Self { status: number_after(reason, "with status: ")?, is_json: first_byte == u16::from(b'{') })
    }
}

/// Whether the request can't have been processed: connecting failed, the connection closed while the request was queued, or the server
/// refused the HTTP/2 stream.
fn never_sent(status: &Status) -> bool {
    causes(status).any(|error| {
        error.is::<tonic::ConnectError>() || error.downcast_ref().is_some_and(hyper::Error::is_canceled)
    }) || http2_error(status).is_some_and(|error| {
        // A graceful GOAWAY fails only the streams after the last one that the server has accepted.
        let is_excluded =
            error.is_go_away() && error.is_remote() && error.reason() == Some(h2::Reason::NO_ERROR);
        is_excluded || error.reason() == Some(h2::Reason::REFUSED_STREAM)
    })
}

/// Whether a streaming call ended in the way that nginx ends a call that exceeds its size limit after the response has begun.
pub(crate) fn is_proxy_reset(status: &Status) -> bool {
    http2_error(status)
        .is_some_and(|error| error.is_reset() && error.reason() == Some(h2::Reason::INTERNAL_ERROR))
}

fn http2_error(status: &Status) -> Option<&h2::Error> {
    causes(status).find_map(|error| error.downcast_ref())
}

fn causes(status: &Status) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(std::error::Error::source(status), |error| error.source())
}

fn reason_of(status: &Status) -> String {
    match std::error::Error::source(status) {
        Some(source) => chain(source),
        None if status.message().is_empty() => format!("status {:?}", status.code()),
        None => status.message().to_owned(),
    }
}

/// Release 0.2.0 rejects the producer ids of later releases with a message that suggests a loss of records. This corrects that impression.
///
/// Only the text identifies the case, and the text of a released binary never changes.
fn explain_rollback(message: String) -> String {
    if !message.ends_with("before it got this one, what it appended is gone") {
        return message;
    }
    let fact = message.split_once(": ask the node").map_or(message.as_str(), |(fact, _)| fact);
    format!(
        "{fact} by this node, which runs release 0.2.0; restart the producer, so that it gets a new id. If \
         the node was rolled back to that release, no acknowledged records are lost. Only a restore to an \
         earlier time omits records"
    )
}

/// Formats an error and its causes on one line, omitting repeated text.
pub(crate) fn chain(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let cause = error.to_string();
        if !text.contains(&cause) {
            text.push_str(": ");
            text.push_str(&cause);
        }
        source = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use duramen_proto::v1::log_client::LogClient;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tonic::body::Body;

    use super::*;

    #[test]
    fn producer_rejected_by_0_2_0_is_not_told_of_a_loss() {
        let fact = "append to default/orders: producer 281474976710657 was never allocated";
        let message = format!(
            "{fact}: ask the node for an id (AllocateProducer, POST /v1/producers), and use that. If the \
             cluster was restored to a time before it got this one, what it appended is gone"
        );
        let shown = Error::from_node(v1::Error { message, ..Default::default() }).to_string();
        assert!(
            shown.contains(fact) && shown.contains("rolled back") && !shown.contains("is gone"),
            "{shown}"
        );
    }

    #[tokio::test]
    async fn only_a_request_that_a_goaway_excludes_had_no_effect() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

        for (last_stream, is_excluded) in [(0, true), (1, false)] {
            let (near, mut far) = tokio::io::duplex(1 << 16);
            let (mut sender, connection) = h2::client::handshake(near).await.unwrap();
            let request = hyper::Request::post("http://node/").body(()).unwrap();
            let (response, _body) = sender.send_request(request, false).unwrap();
            tokio::spawn(connection);
            let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
            let goaway = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, last_stream, 0, 0, 0, 0];
            // The preface, the settings and the start of the request.
            far.read_exact(&mut [0; 24 + 9 + 9]).await.unwrap();
            far.write_all(&[&settings[..], &goaway].concat()).await.unwrap();
            far.shutdown().await.unwrap();
            let status = Status::from_error(Box::new(response.await.unwrap_err()));
            assert_eq!(never_sent(&status), is_excluded, "{status:?}");
        }
    }

    /// This happens when a node shuts down gracefully just before a session is opened.
    #[tokio::test]
    async fn request_queued_on_a_closed_connection_had_no_effect() {
        let (near, _far) = tokio::io::duplex(1 << 16);
        let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(near));
        let (mut sender, connection) = handshake.await.unwrap();
        let response = sender.send_request(hyper::Request::new(Body::empty()));
        drop(connection);
        let status = Status::from_error(response.await.unwrap_err().into());
        let error = Error::from_status("the append", Effect::Once, "http://node", &status);
        assert!(error.is_retryable() && !error.may_have_had_effect(), "{error}");
    }

    /// Returns the error for an append that gets a plain HTTP response, as tonic decodes it.
    async fn error_for_http_response(status: u16, body: &'static str) -> Error {
        let server = tower::service_fn(move |_: hyper::Request<Body>| async move {
            hyper::Response::builder().status(status).body(body.to_owned())
        });
        let status = LogClient::new(server).append(v1::AppendRequest::default()).await.unwrap_err();
        Error::from_status("the append", Effect::Once, "http://node:7702", &status)
    }

    #[tokio::test]
    async fn admin_port_is_reported_as_an_invalid_argument() {
        for status in [401, 403, 404] {
            let error = error_for_http_response(status, r#"{"error":{}}"#).await;
            assert_eq!(error.code(), ErrorCode::InvalidArgument, "{error}");
            assert!(!error.is_retryable() && !error.may_have_had_effect(), "{error}");
            let message = error.to_string();
            assert!(message.contains("admin port") && message.contains("7700"), "{message}");
        }
    }

    #[tokio::test]
    async fn proxy_error_page_may_have_had_an_effect() {
        for (status, body) in [(502, "<html></html>"), (503, ""), (504, r#"{"message":"timeout"}"#)] {
            let error = error_for_http_response(status, body).await;
            assert!(error.may_have_had_effect() && error.is_retryable(), "{error}");
        }
    }
}
