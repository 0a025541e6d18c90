//! The frames of a peer connection.
//!
//! ```text
//! frame = length u32 | number u64 | limit u32 | body
//! ```
//!
//! Big-endian. Requests are numbered from 1, and a response has the number of its request. `limit` is the caller's timeout in milliseconds.
//! A node that stops reading announces it with an empty frame, which has the number of the last request that it accepted.

use std::io::{self, IoSlice};
use std::time::Duration;

use bytes::{BufMut as _, Bytes};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{Incoming, Outgoing};

const HEADER_BYTES: usize = 16;
/// The largest valid frame: the largest entry, plus the entries that were read with it.
const MAX_FRAME_BYTES: usize = duramen_wal::MAX_PAYLOAD_BYTES + (16 << 20);

pub(super) struct Frame {
    pub(super) number: u64,
    pub(super) limit: Duration,
    pub(super) body: Bytes,
}

impl Frame {
    pub(super) async fn read(from: &mut Incoming) -> io::Result<Self> {
        let length = from.read_u32().await? as usize;
        if length > MAX_FRAME_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let number = from.read_u64().await?;
        let limit = from.read_u32().await?;
        let mut body = Vec::with_capacity(length);
        let mut rest = from.take(length as u64);
        while body.len() < length {
            if rest.read_buf(&mut body).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(Self { number, limit: Duration::from_millis(limit.into()), body: body.into() })
    }

    /// Writes a frame whose body consists of `chunks`. A frame that is larger than the connection's buffer is not copied.
    pub(super) async fn write(
        to: &mut Outgoing,
        number: u64,
        limit: Duration,
        chunks: &[Bytes],
    ) -> io::Result<()> {
        let mut header = [0; HEADER_BYTES];
        let mut fields = &mut header[..];
        fields
            .put_u32(u32::try_from(chunks.iter().map(Bytes::len).sum::<usize>()).map_err(io::Error::other)?);
        fields.put_u64(number);
        fields.put_u32(u32::try_from(limit.as_millis()).unwrap_or(u32::MAX));
        let mut slices = Vec::with_capacity(chunks.len() + 1);
        slices.push(IoSlice::new(&header));
        slices.extend(chunks.iter().map(|chunk| IoSlice::new(chunk)));
        let mut rest = &mut slices[..];
        while !rest.is_empty() {
            match to.write_vectored(rest).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => IoSlice::advance_slices(&mut rest, written),
            }
        }
        Ok(())
    }
}
