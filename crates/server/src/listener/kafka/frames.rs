//! Reads length-prefixed frames within limits of size, time and memory.

use std::io;
use std::time::Duration;

use bytes::{BufMut as _, Bytes};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout, timeout_at};

use crate::kafka::ProtocolError;
use crate::listener::request_body::{MIN_BYTES_PER_SECOND, ReceiveBudget};

/// The size of a frame that needs no share of the receive budget. It is also the limit before the authentication.
pub(super) const SMALL_FRAME_BYTES: usize = 64 << 10;

/// The beginning of a frame.
#[derive(Debug, Clone, Copy)]
pub(super) struct Prefix {
    size: usize,
    /// In a request, these are the API and its version.
    pub(super) start: [u8; 4],
}

pub(super) struct FrameReader<R> {
    input: BufReader<R>,
    budget: ReceiveBudget,
    /// The longest pause within a frame.
    grace: Duration,
    max_bytes: usize,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(super) fn new(input: R, budget: ReceiveBudget, grace: Duration, max_bytes: usize) -> Self {
        Self { input: BufReader::new(input), budget, grace, max_bytes }
    }

    /// Waits for the next frame for any length of time. Returns `None` if the client has closed the connection.
    pub(super) async fn prefix(&mut self) -> Result<Option<Prefix>, ProtocolError> {
        // Many clients reset the connection, or end TLS without notice.
        if self.input.fill_buf().await.map_or(true, <[u8]>::is_empty) {
            return Ok(None);
        }
        let read = async {
            let size = self.input.read_i32().await?;
            let limit = self.max_bytes;
            let size = usize::try_from(size)
                .ok()
                .filter(|size| (4..=limit).contains(size))
                .ok_or(ProtocolError::FrameSize { size, limit })?;
            Ok(Some(Prefix { size, start: self.input.read_u32().await?.to_be_bytes() }))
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
            reservation = Some(self.budget.reserve(prefix.size).await.ok_or(ProtocolError::OverBudget)?);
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
