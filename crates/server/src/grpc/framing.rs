//! gRPC message framing for the streaming methods. A frame is a compressed flag (one byte), a length (four bytes, big-endian) and the
//! message.
//!
//! Tonic frames the messages of all other methods. It copies each message through one buffer, which keeps the capacity of the largest
//! message until the call ends, and streaming calls stay open for weeks. Here each message has its own allocation, and the batches of a
//! read are sent without copying.

use std::convert::Infallible;
use std::marker::PhantomData;

use axum::body::Body;
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use futures::{FutureExt as _, Stream, StreamExt as _};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use prost::Message;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Response, Status};

use super::MAX_MESSAGE_BYTES;
use crate::listener::GRPC_PREFIX_BYTES;

/// Byte strings of at least this length are sent without copying. Shorter ones are cheaper to copy than to send separately.
pub(super) const ZERO_COPY_MIN_BYTES: usize = 16 << 10;
/// Once this many bytes are buffered, they are sent without adding further messages.
const COALESCE_BYTES: usize = 32 << 10;
/// The most memory that is allocated for a message up front, whatever length it declares. The buffer then grows as data arrives.
const MAX_PREALLOCATION_BYTES: usize = 1 << 20;
/// The `grpc-encoding` of uncompressed messages.
const IDENTITY_ENCODING: &str = "identity";

/// The messages that a client sends.
#[derive(Debug)]
pub(super) struct Incoming<M> {
    body: Body,
    /// Received bytes that belong to the following messages.
    rest: Bytes,
    message: PhantomData<fn() -> M>,
}

impl<M: Message + Default> Incoming<M> {
    /// Opens the request stream of a client-streaming call.
    pub(super) fn requests(request: http::Request<Body>) -> Result<Request<Self>, Status> {
        if request.headers().get("grpc-encoding").is_some_and(|encoding| encoding != IDENTITY_ENCODING) {
            let what = "gRPC message compression is not supported; disable it, and compress the record batch \
                 instead";
            let mut status = Status::unimplemented(what);
            status
                .metadata_mut()
                .insert("grpc-accept-encoding", MetadataValue::from_static(IDENTITY_ENCODING));
            return Err(status);
        }
        Ok(Request::from_http(request.map(|body| Self { body, rest: Bytes::new(), message: PhantomData })))
    }

    /// Receives the request of a call whose client sends exactly one message.
    pub(super) async fn request(request: http::Request<Body>) -> Result<Request<M>, Status> {
        let (metadata, extensions, mut messages) = Self::requests(request)?.into_parts();
        let message = messages
            .next()
            .await?
            .ok_or_else(|| Status::unimplemented("the call contains no request message"))?;
        if messages.next().await?.is_some() {
            return Err(Status::unimplemented("the call contains more than one request message"));
        }
        Ok(Request::from_parts(metadata, extensions, message))
    }

    /// Returns the next message, or `None` if the client has finished or disconnected.
    pub(super) async fn next(&mut self) -> Result<Option<M>, Status> {
        match self.receive().await {
            Err(status) if status.code() == Code::Cancelled => Ok(None),
            received => received,
        }
    }

    async fn receive(&mut self) -> Result<Option<M>, Status> {
        let Some(mut prefix) = self.take(GRPC_PREFIX_BYTES).await? else { return Ok(None) };
        if prefix.get_u8() != 0 {
            return Err(Status::internal(
                "a message is marked as compressed, but the call specifies no encoding",
            ));
        }
        let length = usize::try_from(prefix.get_u32()).unwrap_or(usize::MAX);
        if length > MAX_MESSAGE_BYTES {
            let what = format!(
                "a message of {length} bytes exceeds the limit of {MAX_MESSAGE_BYTES} bytes; send smaller \
                 batches"
            );
            return Err(Status::out_of_range(what));
        }
        let message = self.take(length).await?.ok_or_else(truncated_message)?;
        M::decode(message).map(Some).map_err(|error| Status::internal(error.to_string()))
    }

    /// Reads exactly `length` bytes. Returns `None` if the body ends before the first byte.
    async fn take(&mut self, length: usize) -> Result<Option<Bytes>, Status> {
        if self.rest.len() >= length {
            return Ok(Some(self.rest.split_to(length)));
        }
        let mut whole = BytesMut::with_capacity(length.min(MAX_PREALLOCATION_BYTES));
        loop {
            let missing = length.saturating_sub(whole.len());
            whole.extend_from_slice(&self.rest.split_to(missing.min(self.rest.len())));
            if whole.len() == length {
                return Ok(Some(whole.freeze()));
            }
            match self.body.frame().await {
                // Request trailers are ignored.
                Some(Ok(frame)) => self.rest = frame.into_data().unwrap_or_default(),
                Some(Err(error)) => return Err(Status::from_error(error.into())),
                None if whole.is_empty() => return Ok(None),
                None => return Err(truncated_message()),
            }
        }
    }
}

fn truncated_message() -> Status {
    Status::internal("the call ended in the middle of a message")
}

/// Framed response messages, split into the chunks in which they are sent.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    chunks: Vec<Bytes>,
    /// The chunk that is being written.
    open: BytesMut,
}

impl Outgoing {
    /// Writes the prefix of a message. The caller must then write exactly `length` bytes.
    pub(super) fn begin(&mut self, length: usize) {
        let length = u32::try_from(length).expect("a single message is far smaller than 4 GiB");
        self.open.put_u8(0);
        self.open.put_u32(length);
    }

    /// The buffer for the next bytes.
    pub(super) const fn buffer(&mut self) -> &mut BytesMut {
        &mut self.open
    }

    /// Appends existing bytes, without copying them if they are long.
    pub(super) fn put(&mut self, bytes: Bytes) {
        if bytes.len() < ZERO_COPY_MIN_BYTES {
            return self.open.extend_from_slice(&bytes);
        }
        self.close();
        self.chunks.push(bytes);
    }

    /// Appends a complete message with its prefix.
    pub(super) fn message(&mut self, message: &impl Message) {
        let length = message.encoded_len();
        self.open.reserve(GRPC_PREFIX_BYTES.saturating_add(length));
        self.begin(length);
        message.encode_raw(&mut self.open);
    }

    fn close(&mut self) {
        if !self.open.is_empty() {
            self.chunks.push(std::mem::take(&mut self.open).freeze());
        }
    }

    /// Whether enough is buffered to be worth a system call.
    fn should_flush(&self) -> bool {
        !self.chunks.is_empty() || self.open.len() >= COALESCE_BYTES
    }

    /// Returns all chunks in order.
    pub(super) fn into_chunks(mut self) -> Vec<Bytes> {
        self.close();
        self.chunks
    }
}

/// Builds a streaming response that sends each message when it is ready, and then the status. Small messages that are ready at the same
/// time share a frame.
pub(super) fn streaming_response<M: Send + 'static>(
    result: Result<Response<impl Stream<Item = Result<M, Status>> + Send + 'static>, Status>,
    write: fn(M, &mut Outgoing),
) -> http::Response<Body> {
    let (metadata, messages, _) = match result {
        Ok(response) => response.into_parts(),
        Err(status) => return status.into_http(),
    };
    let frames = async_stream::stream! {
        let mut messages = std::pin::pin!(messages);
        let mut end = None;
        while end.is_none() {
            let mut outgoing = Outgoing::default();
            let mut next = Some(messages.next().await);
            while let Some(message) = next.take() {
                match message {
                    Some(Ok(message)) => write(message, &mut outgoing),
                    Some(Err(status)) => end = Some(status),
                    None => end = Some(Status::ok("")),
                }
                if end.is_none() && !outgoing.should_flush() {
                    next = messages.next().now_or_never();
                }
            }
            for chunk in outgoing.into_chunks() {
                yield Ok::<_, Infallible>(Frame::data(chunk));
            }
        }
        let mut trailers = HeaderMap::new();
        if let Some(status) = end {
            // A part of the status that is not a valid header value is left out.
            let _ = status.add_header(&mut trailers);
        }
        yield Ok(Frame::trailers(trailers));
    };
    let mut response = http::Response::new(Body::new(StreamBody::new(frames)));
    *response.headers_mut() = metadata.into_headers();
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

#[cfg(test)]
mod tests;
