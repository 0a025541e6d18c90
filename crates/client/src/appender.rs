//! The appender, which sends many records to one stream over one append session, with batching, pipelining and backpressure.
//!
//! ```text
//! append() ─▶ buffer (batches by size and linger) ─▶ pipeline (in flight, in order) ─▶ session ─▶ node
//!    ▲ capacity in bytes                                  ◀─────────── responses, by request number
//! ```
//!
//! The pipeline implements the retry rules and does no I/O. One task per appender moves the batches through these stages. Behind a proxy that
//! limits the size of requests, it uses unary calls instead of a session.

mod batch;
mod buffer;
mod pipeline;
mod task;
mod timer;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use duramen_types::batch::{Codec, Limits, Record};
use duramen_types::{Acknowledgement, FencingToken, StreamName};
use tokio::sync::oneshot;

use self::buffer::Buffer;
use self::pipeline::AfterFailure;
use crate::append::APPEND;
use crate::retry::Effect;
use crate::{Appended, Client, Error};

/// The options of an [`Appender`].
#[derive(Debug, Clone)]
pub struct AppenderOptions {
    /// The acknowledgement level. `None` uses the stream's default.
    pub acknowledgement: Option<Acknowledgement>,
    /// The stream's fencing token, if it has one.
    pub fencing_token: Option<FencingToken>,
    /// Whether to append as an idempotent producer, which is the default. Batches are then retried safely when a connection breaks, so no
    /// record is lost, duplicated or reordered. This costs one call at the start. In a cluster, such batches are acknowledged only once
    /// they are committed, even with `local`.
    pub idempotent: bool,
    /// The codec that compresses the batches. The default is no compression.
    pub compression: Codec,
    /// A batch is sent when it reaches this many bytes. The default is 1 MiB. A larger record gets a batch of its own.
    pub batch_bytes: usize,
    /// A batch is sent when it reaches this many records. The default is 100,000.
    pub batch_records: u32,
    /// How long a batch waits for more records. With zero, the default, a batch contains the records that arrived while
    /// [`max_in_flight`](Self::max_in_flight) other batches were in flight.
    pub linger: Duration,
    /// The maximum number of unacknowledged batches in flight. The default is 5. An idempotent appender never exceeds 5, because the node
    /// remembers only a producer's last five batches.
    pub max_in_flight: usize,
    /// The total size of unacknowledged records at which [`Appender::append`] starts to wait, in bytes. The default is 32 MiB.
    pub buffer_bytes: usize,
    /// The client-side size limits of a batch and a record. The node also applies its own limits.
    pub limits: Limits,
}

impl Default for AppenderOptions {
    fn default() -> Self {
        Self {
            acknowledgement: None,
            fencing_token: None,
            idempotent: true,
            compression: Codec::None,
            batch_bytes: 1 << 20,
            batch_records: 100_000,
            linger: Duration::ZERO,
            max_in_flight: pipeline::REMEMBERED_BATCHES,
            buffer_bytes: 32 << 20,
            limits: Limits::default(),
        }
    }
}

/// Appends records to one stream in the order of the calls. Create one with [`Client::appender`].
///
/// Each record's outcome is reported by its own [`AckFuture`]. A failed record does not block later ones, except with
/// [`Client::halting_appender`]. If the appender is dropped, it finishes its pending records in the background. [`close`](Self::close)
/// waits for them.
#[derive(Debug)]
pub struct Appender {
    buffer: Arc<Buffer>,
}

/// The future acknowledgement of an append. Dropping it does not cancel the append.
#[derive(Debug)]
#[must_use = "await this future to find out whether the records were appended"]
pub struct AckFuture {
    receiver: oneshot::Receiver<Result<Appended, Error>>,
}

impl Client {
    /// Creates an appender for `stream`, which opens its session when it gets its first record. Must be called within a tokio runtime.
    pub fn appender(&self, stream: &StreamName, options: AppenderOptions) -> Appender {
        self.new_appender(stream, options, AfterFailure::Continue)
    }

    /// Creates an appender that stops at the first failed record. All earlier records are appended, and no later ones.
    ///
    /// Later records fail with [`Error::Closed`], as does every further call. Some later records may have been appended only if the outcome
    /// of the first failed record is unknown, and their own errors then say so. This appender is always
    /// [idempotent](AppenderOptions::idempotent).
    pub fn halting_appender(&self, stream: &StreamName, options: AppenderOptions) -> Appender {
        self.new_appender(stream, options, AfterFailure::Halt)
    }

    fn new_appender(&self, stream: &StreamName, options: AppenderOptions, after: AfterFailure) -> Appender {
        let buffer = Arc::new(Buffer::new(&options, Arc::clone(&self.options().clock)));
        tokio::spawn(task::run(self.clone(), stream.clone(), options, after, Arc::clone(&buffer)));
        Appender { buffer }
    }
}

impl Appender {
    /// Queues a record, waiting for buffer capacity if necessary, and returns a future for its acknowledgement.
    ///
    /// An error means that the record was not queued, because it exceeds a limit or the appender is closed. If this method's future is
    /// dropped before it completes, the record is not queued either.
    pub async fn append(&self, record: &Record) -> Result<AckFuture, Error> {
        let permit = self.buffer.reserve(Buffer::cost(record)).await?;
        let (sender, receiver) = oneshot::channel();
        self.buffer.add(record, sender, permit)?;
        Ok(AckFuture { receiver })
    }

    /// Queues records as a separate batch, which is appended atomically at consecutive offsets.
    pub async fn append_batch(&self, records: &[Record]) -> Result<AckFuture, Error> {
        let permit = self.buffer.reserve(records.iter().map(Buffer::cost).sum()).await?;
        let (sender, receiver) = oneshot::channel();
        self.buffer.add_batch(records, sender, permit)?;
        Ok(AckFuture { receiver })
    }

    /// Sends the queued records without lingering, and waits until each of them is acknowledged or has failed.
    pub async fn flush(&self) {
        self.buffer.flush().await;
    }

    /// Returns the error of the last failed attempt, which explains why acknowledgements are delayed. The next acknowledgement clears it.
    pub fn trouble(&self) -> Option<Error> {
        self.buffer.last_error()
    }

    /// Stops accepting records, and waits until each queued record is acknowledged or has failed.
    pub async fn close(self) {
        self.buffer.close();
        self.buffer.flush().await;
    }
}

impl Drop for Appender {
    fn drop(&mut self) {
        self.buffer.close();
    }
}

impl Future for AckFuture {
    type Output = Result<Appended, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(Pin::new(&mut self.receiver).poll(context));
        Poll::Ready(result.unwrap_or_else(|_| {
            Err(Error::lost(APPEND, Effect::Once, "the appender's runtime was shut down"))
        }))
    }
}

#[cfg(test)]
mod tests;
