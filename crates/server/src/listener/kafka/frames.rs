//! Reads length-prefixed frames within limits of size, time and memory.

use std::io;
use std::time::Duration;

use bytes::{BufMut as _, Bytes};
use kafka_protocol::messages::ApiKey;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout, timeout_at};

use crate::kafka::ProtocolError;
use crate::listener::request_body::{MIN_BYTES_PER_SECOND, ReceiveBudget};

/// The size of a frame that needs no share of the receive budget. It is also the limit before the authentication.
pub(super) const SMALL_FRAME_BYTES: usize = 64 << 10;

/// The size of the largest Produce request, which is Kafka's default for `socket.request.max.bytes`.
pub(super) const WIDE_FRAME_BYTES: usize = 100 << 20;

/// The memory for the frames of all connections.
#[derive(Debug, Clone)]
pub(super) struct FrameBudgets {
    /// The size up to which a frame uses `ordinary`. Only a Produce request may be larger.
    pub(super) max_ordinary_bytes: usize,
    pub(super) ordinary: ReceiveBudget,
    /// Larger frames take long to arrive, and would meanwhile block the requests of all ports if they used `ordinary`.
    pub(super) wide: ReceiveBudget,
}

/// The beginning of a frame.
#[derive(Debug, Clone, Copy)]
pub(super) struct Prefix {
    size: usize,
    /// In a request, these are the API and its version.
    pub(super) start: [u8; 4],
    pub(super) is_wide: bool,
}

pub(super) struct FrameReader<R> {
    input: BufReader<R>,
    budgets: FrameBudgets,
    /// The longest pause within a frame.
    grace: Duration,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(super) fn new(input: R, budgets: FrameBudgets, grace: Duration) -> Self {
        Self { input: BufReader::new(input), budgets, grace }
    }

    /// Waits for the next frame for any length of time. Returns `None` if the client has closed the connection.
    pub(super) async fn prefix(&mut self) -> Result<Option<Prefix>, ProtocolError> {
        // Many clients reset the connection, or end TLS without notice.
        if self.input.fill_buf().await.map_or(true, <[u8]>::is_empty) {
            return Ok(None);
        }
        let read = async {
            let size = self.input.read_i32().await?;
            let ordinary = self.budgets.max_ordinary_bytes;
            let widest = ordinary.max(WIDE_FRAME_BYTES);
            let within = |limit: usize| {
                let valid = usize::try_from(size).ok().filter(|size| (4..=limit).contains(size));
                valid.ok_or(ProtocolError::FrameSize { size, limit })
            };
            within(widest)?;
            let start = self.input.read_u32().await?.to_be_bytes();
            let is_produce = start.starts_with(&(ApiKey::Produce as i16).to_be_bytes());
            let size = within(if is_produce { widest } else { ordinary })?;
            Ok(Some(Prefix { size, start, is_wide: size > ordinary }))
        };
        timeout(self.grace, read).await.map_err(|_| ProtocolError::TooSlow)?
    }

    /// Reads the rest of a frame of an unauthenticated client.
    pub(super) async fn small_frame(&mut self, prefix: Prefix) -> Result<Bytes, ProtocolError> {
        if prefix.size > SMALL_FRAME_BYTES {
            return Err(ProtocolError::FrameSize { size: prefix.size as i32, limit: SMALL_FRAME_BYTES });
        }
        Ok(self.frame(prefix).await?.0)
    }

    /// Reads the rest of a frame. A client gets a share of the budget only after it has really sent something.
    pub(super) async fn frame(
        &mut self,
        prefix: Prefix,
    ) -> Result<(Bytes, Option<OwnedSemaphorePermit>), ProtocolError> {
        let mut frame = prefix.start.to_vec();
        let mut reservation = None;
        self.fill(&mut frame, prefix.size.min(SMALL_FRAME_BYTES)).await?;
        if prefix.size > SMALL_FRAME_BYTES {
            let budget = if prefix.is_wide { &self.budgets.wide } else { &self.budgets.ordinary };
            reservation = Some(budget.reserve(prefix.size).await.ok_or(ProtocolError::OverBudget)?);
            self.fill(&mut frame, prefix.size).await?;
        }
        Ok((frame.into(), reservation))
    }

    async fn fill(&mut self, frame: &mut Vec<u8>, size: usize) -> Result<(), ProtocolError> {
        let started = Instant::now();
        frame.reserve_exact(size - frame.len());
        while frame.len() < size {
            let earned = Duration::from_secs(frame.len() as u64 / MIN_BYTES_PER_SECOND);
            let missing = size - frame.len();
            let deadline = Instant::now().min(started + earned) + self.grace;
            if timeout_at(deadline, self.input.read_buf(&mut frame.limit(missing)))
                .await
                .map_err(|_| ProtocolError::TooSlow)??
                == 0
            {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
        }
        Ok(())
    }
}
