//! Receives a whole request body within a size limit, and decompresses it.

use axum::body::{Body, HttpBody as _};
use axum::http::request::Parts;
use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;

use super::coding::{Coding, DecompressError};
use super::error::HttpError;
use crate::edge::Edge;

/// The size limit of a body, which applies both before and after decompression.
#[derive(Debug, Clone, Copy)]
pub(super) struct BodyLimit {
    pub(super) bytes: u64,
    /// The end of the error message: where the limit comes from, and what to do.
    pub(super) explanation: &'static str,
}

impl BodyLimit {
    /// The limit for requests other than appends, whose bodies are short.
    pub(super) const SMALL: Self = Self { bytes: 64 << 10, explanation: "for requests other than appends" };

    /// The limit for appends: the largest batch, plus room for the overhead of JSON and Base64.
    pub(super) fn for_appends(edge: &Edge) -> Self {
        let bytes = edge.config.log.batch_limit.as_u64().saturating_mul(2);
        Self { bytes, explanation: "(twice log.batch_limit); send fewer records per request" }
    }
}

/// Returns the whole body, decompressed. Fails if it exceeds `limit`.
///
/// The body is decompressed only after it has arrived completely, and the caller must finish with it before its next `await`. As a result,
/// each thread holds at most one decompressed body outside the receive budget.
pub(super) async fn receive(head: &Parts, body: Body, limit: BodyLimit) -> Result<Bytes, HttpError> {
    let coding = Coding::of(&head.headers)?;
    if body.size_hint().lower() > limit.bytes {
        return Err(HttpError::body_too_large(limit));
    }
    let most = usize::try_from(limit.bytes).unwrap_or(usize::MAX);
    let mut chunks = body.into_data_stream();
    let mut received = BytesMut::new();
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|error| HttpError::body_ended(&error))?;
        if received.len().saturating_add(chunk.len()) > most {
            return Err(HttpError::body_too_large(limit));
        }
        received.extend_from_slice(&chunk);
    }
    let Some(coding) = coding else { return Ok(received.freeze()) };
    coding.decompress(&received, most).map_err(|error| match error {
        DecompressError::TooLarge => HttpError::body_too_large(limit),
        DecompressError::Corrupt(failure) => failure,
    })
}
