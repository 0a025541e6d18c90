//! Splits response bodies into chunks, and applies backpressure when a connection has too many unwritten bytes.
//!
//! The HTTP/2 library takes the next chunk even if the client's flow-control window is full. Each connection is therefore given only a
//! limited number of unwritten bytes. Beyond that limit, all but one small chunk of a response stays with the call that produced it, and
//! counts against that call's budget.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use duramen_node::call::Call;
use futures::task::AtomicWaker;
use hyper::body::{Body, Frame, SizeHint};

use super::connections::OpenCall;

/// The normal chunk size. Each chunk costs a system call, and a hundred records of 1 KiB fit in one.
const CHUNK_BYTES: usize = 128 << 10;
/// The unwritten bytes of one connection, and of all connections of a port, at which each response is throttled to one chunk at a time.
const CONNECTION_HIGH_WATERMARK: usize = 4 << 20;
const PORT_HIGH_WATERMARK: usize = 64 << 20;
/// The chunk sizes while throttled: for a connection that has no unwritten bytes, and for any other connection.
const THROTTLED_CHUNK_BYTES: usize = 32 << 10;
const MIN_CHUNK_BYTES: usize = 4 << 10;
/// A chunk keeps at most this multiple of its own length allocated. The chunks of longer frames are copied.
const MAX_RETENTION_FACTOR: usize = 4;
/// The most response bytes that a connection queues for one HTTP/2 stream.
pub(super) const MAX_SEND_BUFFER_BYTES: usize = 256 << 10;

/// Counts the response bytes that are queued but not yet written, for one connection and for its whole port.
#[derive(Debug, Clone, Default)]
pub(super) struct UnwrittenBytes {
    connection: Arc<AtomicUsize>,
    all: Arc<AtomicUsize>,
}

#[derive(Debug)]
pub(super) struct ChunkedBody<B> {
    inner: B,
    /// The unsent remainder of the current frame.
    rest: Bytes,
    /// The full length of the current frame.
    frame: usize,
    queue: Arc<Queue>,
    /// The unwritten bytes of this response at the last check.
    unwritten: usize,
    busy: Option<OpenCall>,
}

/// Tracks the chunks of one response that are not written yet.
#[derive(Debug)]
struct Queue {
    connection: UnwrittenBytes,
    bytes: AtomicUsize,
    written: AtomicWaker,
}

/// A chunk that counts as unwritten until the connection drops it.
struct QueuedChunk {
    bytes: Bytes,
    queue: Arc<Queue>,
}

impl UnwrittenBytes {
    /// The counters for a new connection to the same port.
    pub(super) fn for_new_connection(&self) -> Self {
        Self { connection: Arc::default(), all: Arc::clone(&self.all) }
    }

    /// The size of the next chunk, and whether the previous chunk must be written first.
    fn next(&self) -> (usize, bool) {
        let unwritten = self.connection.load(Ordering::Relaxed);
        if unwritten < CONNECTION_HIGH_WATERMARK && self.all.load(Ordering::Relaxed) < PORT_HIGH_WATERMARK {
            (CHUNK_BYTES, false)
        } else if unwritten == 0 {
            (THROTTLED_CHUNK_BYTES, true)
        } else {
            (MIN_CHUNK_BYTES, true)
        }
    }
}

impl QueuedChunk {
    fn queued(bytes: Bytes, queue: &Arc<Queue>) -> Bytes {
        for counter in queue.counters() {
            counter.fetch_add(bytes.len(), Ordering::Relaxed);
        }
        Bytes::from_owner(Self { bytes, queue: Arc::clone(queue) })
    }
}

impl AsRef<[u8]> for QueuedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for QueuedChunk {
    fn drop(&mut self) {
        for counter in self.queue.counters() {
            counter.fetch_sub(self.bytes.len(), Ordering::Release);
        }
        self.queue.written.wake();
    }
}

impl Queue {
    fn counters(&self) -> [&AtomicUsize; 3] {
        [&self.connection.all, &self.connection.connection, &self.bytes]
    }
}

impl<B> ChunkedBody<B> {
    pub(super) fn new(inner: B, connection: UnwrittenBytes) -> Self {
        let queue = Queue { connection, bytes: AtomicUsize::new(0), written: AtomicWaker::new() };
        Self { inner, rest: Bytes::new(), frame: 0, queue: Arc::new(queue), unwritten: 0, busy: None }
    }

    /// Marks the connection as active for as long as the client keeps reading this response.
    pub(super) fn with_call(self, busy: OpenCall) -> Self {
        Self { busy: Some(busy), ..self }
    }

    /// Waits until the connection has written all queued chunks of this response.
    fn poll_written(&mut self, context: &Context<'_>) -> Poll<()> {
        self.queue.written.register(context.waker());
        let unwritten = self.queue.bytes.load(Ordering::Acquire);
        if unwritten < self.unwritten {
            Call::goes_on();
        }
        self.unwritten = unwritten;
        if unwritten == 0 { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for ChunkedBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = self.get_mut();
        let (length, is_throttled) = this.queue.connection.next();
        if is_throttled {
            ready!(this.poll_written(context));
        }
        Call::goes_on();
        if this.rest.is_empty() {
            match ready!(Pin::new(&mut this.inner).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => (this.frame, this.rest) = (data.len(), data),
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                end => return Poll::Ready(end),
            }
        }
        this.busy.iter().for_each(OpenCall::record_progress);
        let mut chunk = this.rest.split_to(length.min(this.rest.len()));
        if chunk.len().saturating_mul(MAX_RETENTION_FACTOR) < this.frame {
            chunk = Bytes::copy_from_slice(&chunk);
        }
        let chunk = QueuedChunk::queued(chunk, &this.queue);
        this.unwritten = this.queue.bytes.load(Ordering::Relaxed);
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let rest = u64::try_from(self.rest.len()).unwrap_or(u64::MAX);
        let inner = self.inner.size_hint();
        let mut hint = SizeHint::new();
        hint.set_lower(inner.lower().saturating_add(rest));
        if let Some(upper) = inner.upper() {
            hint.set_upper(upper.saturating_add(rest));
        }
        hint
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::time::Duration;

    use futures::{FutureExt as _, stream};
    use http_body_util::{BodyExt as _, StreamBody};

    use super::*;

    fn data(length: usize) -> Bytes {
        (0..length).map(|at| at.to_le_bytes()[1]).collect::<Vec<_>>().into()
    }

    fn chunked_body(
        frames: Vec<Bytes>,
        connection: &UnwrittenBytes,
    ) -> ChunkedBody<impl Body<Data = Bytes, Error = Infallible> + use<>> {
        let frames = frames.into_iter().map(|data| Ok(Frame::data(data)));
        ChunkedBody::new(StreamBody::new(stream::iter(frames)), connection.clone())
    }

    #[tokio::test]
    async fn body_is_chunked_completely_and_in_order() {
        let frames: Vec<Bytes> =
            [3, 0, CHUNK_BYTES, CHUNK_BYTES + 1, 9 * CHUNK_BYTES].into_iter().map(data).collect();
        let connection = UnwrittenBytes::default();
        let mut chunked_body = chunked_body(frames.clone(), &connection);
        let mut sent = Vec::new();
        while let Some(frame) = chunked_body.frame().await {
            let chunk = frame.unwrap().into_data().unwrap();
            assert!(chunk.len() <= CHUNK_BYTES);
            assert_eq!(connection.connection.load(Ordering::Relaxed), chunk.len());
            assert_eq!(chunked_body.size_hint().lower(), chunked_body.rest.len() as u64);
            sent.extend_from_slice(&chunk);
        }
        assert!(sent == frames.concat());
        assert_eq!(connection.all.load(Ordering::Relaxed), 0, "all is written");
    }

    /// Starts a thousand responses, and takes every chunk that each yields without waiting.
    fn flood(
        connections: impl Iterator<Item = UnwrittenBytes>,
    ) -> (Vec<ChunkedBody<impl Body<Data = Bytes, Error = Infallible>>>, Vec<Bytes>) {
        let mut responses: Vec<_> = connections
            .take(1000)
            .map(|connection| chunked_body(vec![data(CHUNK_BYTES)], &connection))
            .collect();
        let mut chunks = Vec::new();
        for response in &mut responses {
            while let Some(Some(frame)) = response.frame().now_or_never() {
                chunks.push(frame.unwrap().into_data().unwrap());
            }
        }
        (responses, chunks)
    }

    #[tokio::test(start_paused = true)]
    async fn backlogged_connection_takes_one_small_chunk_per_response() {
        let connection = UnwrittenBytes::default();
        let (mut responses, mut chunks) = flood(std::iter::repeat(connection.clone()));
        let unwritten = connection.connection.load(Ordering::Relaxed);
        assert!(
            unwritten <= CONNECTION_HIGH_WATERMARK + CHUNK_BYTES + responses.len() * MIN_CHUNK_BYTES,
            "{unwritten} bytes"
        );

        // The last response continues when its own chunk is written, regardless of the others.
        let mut last = responses.pop().unwrap();
        let next =
            tokio::spawn(async move { last.frame().await.unwrap().unwrap().into_data().unwrap().len() });
        tokio::task::yield_now().await;
        drop(chunks.pop());
        let next = tokio::time::timeout(Duration::from_secs(1), next).await.expect("it is woken");
        assert_eq!(next.unwrap(), MIN_CHUNK_BYTES);
        assert!(connection.connection.load(Ordering::Relaxed) >= CONNECTION_HIGH_WATERMARK);
    }

    #[tokio::test]
    async fn backlogged_port_still_serves_a_new_connection() {
        let port = UnwrittenBytes::default();
        let (responses, _chunks) = flood(std::iter::repeat_with(|| port.for_new_connection()));
        let unwritten = port.all.load(Ordering::Relaxed);
        assert!(
            unwritten <= PORT_HIGH_WATERMARK + CHUNK_BYTES + responses.len() * THROTTLED_CHUNK_BYTES,
            "{unwritten} bytes"
        );

        let mut other = chunked_body(vec![data(CHUNK_BYTES)], &port.for_new_connection());
        let mut taken = 0;
        while let Some(frame) = other.frame().await {
            taken += frame.unwrap().into_data().unwrap().len();
        }
        assert_eq!(taken, CHUNK_BYTES);
    }
}
