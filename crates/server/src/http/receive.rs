//! Receiving a whole body within its limit, and unpacking it.

use axum::body::{Body, HttpBody as _};
use axum::http::request::Parts;
use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;

use super::coding::{Coding, Unpacking};
use super::error::Failure;
use crate::edge::Edge;

/// How much a body may hold, as it comes and unpacked.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limit {
    pub(super) bytes: u64,
    /// Whose limit it is, and what to do, for a message.
    pub(super) of: &'static str,
}

impl Limit {
    /// Of requests that say in a few words what is to be done.
    pub(super) const SMALL: Self = Self { bytes: 64 << 10, of: "this request may have: it needs far less" };

    /// Of appends: the largest batch, with room for what JSON and Base64 add.
    pub(super) fn of_appends(edge: &Edge) -> Self {
        let bytes = edge.config.log.batch_limit.as_u64().saturating_mul(2);
        Self { bytes, of: "this node takes (twice log.batch_limit): send less at once" }
    }
}

/// The whole body, unpacked, or the error that it is too large.
///
/// It is unpacked once all of it is there, and the caller is to do with it what it has to before it waits for anything: so no more than
/// one for each thread is in memory beside the budget of what comes in.
pub(super) async fn receive(head: &Parts, body: Body, limit: Limit) -> Result<Bytes, Failure> {
    let coding = Coding::of(&head.headers)?;
    if body.size_hint().lower() > limit.bytes {
        return Err(Failure::body_too_large(limit));
    }
    let most = usize::try_from(limit.bytes).unwrap_or(usize::MAX);
    let mut chunks = body.into_data_stream();
    let mut received = BytesMut::new();
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|error| Failure::body_ended(&error))?;
        if received.len().saturating_add(chunk.len()) > most {
            return Err(Failure::body_too_large(limit));
        }
        received.extend_from_slice(&chunk);
    }
    let Some(coding) = coding else { return Ok(received.freeze()) };
    coding.unpack(&received, most).map_err(|error| match error {
        Unpacking::TooLarge => Failure::body_too_large(limit),
        Unpacking::Damaged(failure) => failure,
    })
}
