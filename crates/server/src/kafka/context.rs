//! What every handler needs to build its response: the version, the conversion of errors, and the encoding.

use std::sync::{Arc, OnceLock};

use bytes::{BufMut as _, Bytes, BytesMut};
use duramen_node::kafka::{Client, ErrorCode, KafkaError, KafkaResult, Session};
use duramen_telemetry::{Metrics, traced};
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::{Encodable, StrBytes};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use tracing::{Span, field};

use super::{Api, ProtocolError, Request};
use crate::edge::Edge;

/// The length, the correlation id, and the count of tagged fields.
const MAX_HEADER_BYTES: usize = 9;

/// An encoded response.
#[derive(Debug, Default)]
pub(crate) struct Response {
    /// The parts of the frame, starting with its length. There are none if the client expects no response.
    pub(crate) parts: Vec<Bytes>,
    /// The frame's shares of the node's send budgets.
    pub(crate) reservations: Vec<OwnedSemaphorePermit>,
    /// Whether the response has records from the archive.
    pub(crate) is_cold: bool,
}

pub(super) struct Context {
    api: &'static Api,
    pub(super) version: i16,
    correlation_id: i32,
    size: usize,
    arrived: Instant,
    metrics: Arc<Metrics>,
    /// `None` before the authentication.
    session: Option<Arc<Session>>,
    /// The request's span, which lasts until the response is encoded.
    pub(super) span: Span,
    first_error: OnceLock<ErrorCode>,
}

impl Context {
    pub(super) fn new(request: &Request, edge: &Edge, session: Option<&Arc<Session>>) -> Self {
        let &Request { api, version, correlation_id, .. } = request;
        // Every client can read version 0 of ApiVersions.
        let version = if api.versions.contains(&version) { version } else { 0 };
        Self {
            api,
            version,
            correlation_id,
            size: request.body.len(),
            arrived: Instant::now(),
            metrics: Arc::clone(&edge.metrics),
            session: session.cloned(),
            span: traced!(
                "kafka",
                api = api.name,
                version,
                client_id = format!("{:.200}", &*request.client_id),
                tenant = session.map(|session| session.tenant().as_str()),
                error = field::Empty
            ),
            first_error: OnceLock::new(),
        }
    }

    /// Counts an error, and returns its code.
    pub(super) fn error(&self, error: &KafkaError) -> i16 {
        let api = self.api.name;
        let code = match (error.code, self.api.key, self.version) {
            // The clients of these versions don't know that code (KIP-890).
            (ErrorCode::TransactionAbortable, ApiKey::Produce, ..=10)
            | (ErrorCode::TransactionAbortable, ApiKey::TxnOffsetCommit, ..=3) => ErrorCode::InvalidTxnState,
            (code, ..) => code,
        };
        self.metrics.kafka().failed(api, &format!("{code:?}"));
        if self.first_error.set(code).is_ok() {
            self.span.record("error", field::debug(code));
        }
        // The alerts on corruption and on a full disk use the native error codes.
        if matches!(
            code,
            ErrorCode::UnknownServerError
                | ErrorCode::CorruptMessage
                | ErrorCode::KafkaStorageError
                | ErrorCode::RequestTimedOut
        ) {
            self.metrics.failed(&error.cause);
        }
        if code == ErrorCode::UnknownServerError {
            tracing::error!(api, %error, "a Kafka request failed");
        } else {
            tracing::debug!(api, %error, "a Kafka request failed");
        }
        code as i16
    }

    /// Like [`Self::error`], and 0 for a success.
    pub(super) fn code<T>(&self, result: &KafkaResult<T>) -> i16 {
        result.as_ref().err().map_or(0, |error| self.error(error))
    }

    pub(super) fn message<T>(&self, result: &KafkaResult<T>) -> Option<StrBytes> {
        self.session.as_ref()?.message(result.as_ref().err()?).map(StrBytes::from)
    }

    pub(super) fn respond(&self, body: &impl Encodable) -> Result<Response, ProtocolError> {
        let mut bytes =
            BytesMut::with_capacity(body.compute_size(self.version).map_err(|error| self.failed(&error))?);
        body.encode(&mut bytes, self.version).map_err(|error| self.failed(&error))?;
        self.frame(vec![bytes.freeze()])
    }

    /// Puts the length and the header before an encoded body.
    pub(super) fn frame(&self, mut parts: Vec<Bytes>) -> Result<Response, ProtocolError> {
        let tags = usize::from(self.api.key.response_header_version(self.version) >= 1);
        let size = size_of::<i32>() + tags + parts.iter().map(Bytes::len).sum::<usize>();
        let mut header = BytesMut::with_capacity(MAX_HEADER_BYTES);
        header.put_i32(i32::try_from(size).map_err(|error| self.failed(&error))?);
        header.put_i32(self.correlation_id);
        header.put_bytes(0, tags);
        parts.insert(0, header.freeze());
        Ok(self.finish(parts))
    }

    pub(super) fn finish(&self, parts: Vec<Bytes>) -> Response {
        self.metrics.kafka().handled(
            self.api.name,
            self.arrived.elapsed().as_secs_f64(),
            self.size,
            parts.iter().map(Bytes::len).sum(),
        );
        Response { parts, ..Response::default() }
    }

    fn failed(&self, reason: &dyn ToString) -> ProtocolError {
        ProtocolError::Encode { api: self.api.name, reason: reason.to_string() }
    }
}

pub(super) fn throttle_time_ms(client: &Client<'_>) -> i32 {
    i32::try_from(client.throttle_time().as_millis()).unwrap_or(i32::MAX)
}

/// The results of a request's items, in order. If the whole request has failed, every item gets that error.
pub(super) struct Results<T>(KafkaResult<std::vec::IntoIter<KafkaResult<T>>>);

impl<T> Results<T> {
    pub(super) fn new(results: KafkaResult<Vec<KafkaResult<T>>>) -> Self {
        Self(results.map(Vec::into_iter))
    }

    pub(super) fn take(&mut self) -> KafkaResult<T> {
        self.0
            .as_mut()
            .map_err(|error| error.clone())?
            .next()
            .expect("the node returns one result for each item")
    }
}
