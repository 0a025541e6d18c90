//! Turns a read session into a stream of gRPC messages.

use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, ReadBatch, Result};
use duramen_node::access::Guard;
use duramen_node::{Extent, ReadSession};
use duramen_proto::GAPS_HEADER;
use duramen_proto::v1::{self, ReadFormat};
use duramen_types::batch::{RecordRef, Shape};
use duramen_types::{HybridTime, Offset};
use futures::{Stream, TryStreamExt as _};
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};
use tonic::Status;

use super::framing::{Outgoing, ZERO_COPY_MIN_BYTES};
use super::{THROTTLE_NOTICE_INTERVAL, error_status};
use crate::edge::{Edge, RecordChunks};

/// How often a read without new records sends a heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// Available batches are combined into one message up to this size, because a message costs more than a small batch.
const COALESCE_BYTES: usize = 256 << 10;

/// The messages of a read. The stream ends when the read does or the client disconnects, and a tailing read also ends at shutdown.
pub(super) fn messages(
    edge: Arc<Edge>,
    guard: Guard,
    mut session: ReadSession,
    format: ReadFormat,
    follow: bool,
    wants_notices: bool,
    accepts_gaps: bool,
) -> impl Stream<Item = std::result::Result<v1::ReadResponse, Status>> + Send {
    let edge_for_errors = Arc::clone(&edge);
    let messages = async_stream::try_stream! {
        let together = match format {
            ReadFormat::Batches => COALESCE_BYTES,
            ReadFormat::Records => 0,
        };
        let _follower = follow.then(|| edge.metrics.follower());
        let extent = session.extent().clone();
        // The first message says where the read starts.
        let start = position(&edge, &extent, session.position())?;
        yield start;
        loop {
            let at = session.position();
            let probe = if wants_notices { session.throttle_probe() } else { None };
            let is_throttled = || probe.as_ref().is_some_and(|probe| probe());
            let found = {
                // Keep one future across heartbeats, so that its timeouts count from its start.
                let mut next = std::pin::pin!(session.next_together(together));
                loop {
                    let interval = if is_throttled() { THROTTLE_NOTICE_INTERVAL } else { HEARTBEAT_INTERVAL };
                    let news = tokio::select! {
                        () = edge.stopping.cancelled(), if follow => {
                            let what = "the node is stopping; resume the read from the last next_offset";
                            Ok(Some(Err(Error::new(Code::Unavailable, what))))
                        }
                        news = tokio::time::timeout(interval, next.as_mut()) => news,
                    };
                    if let Ok(news) = news {
                        break news;
                    }
                    let alive = if is_throttled() { v1::ReadResponse::default() } else { position(&edge, &extent, at)? };
                    yield alive;
                }
            };
            let Some(batches) = found else { return };
            let mut batches = batches?;
            if matches!(format, ReadFormat::Batches) && !accepts_gaps && let Some(sparse) = batches.iter().position(has_gaps) {
                let offset = batches[sparse].from;
                batches.truncate(sparse);
                let here = position(&edge, &extent, offset)?;
                yield stored(std::mem::take(&mut batches), here);
                Err(gaps_not_accepted(offset))?;
            }
            let here = position(&edge, &extent, session.position())?;
            match format {
                ReadFormat::Batches => yield stored(batches, here),
                ReadFormat::Records => for batch in batches {
                    let time = batch.time;
                    let (mut next_offset, end) = (batch.from.get(), batch.end.get());
                    let mut chunks = RecordChunks::of(batch)?;
                    loop {
                        let records = chunks.next(&edge.decompressed, |record| plain(record, time))?;
                        let Some(last) = records.last() else { break };
                        next_offset = last.offset.saturating_add(1);
                        yield v1::ReadResponse { records, next_offset, ..here.clone() };
                    }
                    // A client reads until it has reached the tail, which may follow a gap.
                    if next_offset < end {
                        yield v1::ReadResponse { next_offset: end, ..here.clone() };
                    }
                },
            }
        }
    };
    messages.map_err(move |error: Error| error_status(&edge_for_errors, &guard, error))
}

fn has_gaps(read: &ReadBatch) -> bool {
    Shape::of(&read.batch).is_some_and(|shape| shape.count < shape.span)
}

fn gaps_not_accepted(offset: Offset) -> Error {
    let message = format!(
        "compaction, a revert or an aborted transaction has left gaps in the offsets from {offset} on; upgrade the client to release 0.4.0 or \
         newer, or send the header `{GAPS_HEADER}: 1` if it can handle them"
    );
    Error::new(Code::InvalidArgument, message)
}

/// A message that has only the read position and the stream's bounds.
fn position(edge: &Edge, extent: &Extent, next: Offset) -> Result<v1::ReadResponse> {
    let (first, tail) = extent.bounds()?;
    Ok(v1::ReadResponse {
        batches: Vec::new(),
        records: Vec::new(),
        next_offset: next.get(),
        tail: tail.get(),
        first_readable: first.get(),
        time: edge.latest_time().as_micros(),
    })
}

/// Encodes a message without copying its large batches.
pub(super) fn write(mut message: v1::ReadResponse, outgoing: &mut Outgoing) {
    /// The numbers of the fields `ReadResponse.batches` and `StoredBatch.data`.
    const BATCHES: u32 = 1;
    const DATA: u32 = 1;

    outgoing.begin(message.encoded_len());
    let batches = std::mem::take(&mut message.batches);
    let copied =
        batches.iter().map(v1::StoredBatch::encoded_len).filter(|bytes| *bytes < ZERO_COPY_MIN_BYTES);
    outgoing.buffer().reserve(copied.sum::<usize>().saturating_add(message.encoded_len()));
    message.encode_raw(outgoing.buffer());
    for mut batch in batches {
        encode_key(BATCHES, WireType::LengthDelimited, outgoing.buffer());
        encode_varint(length(batch.encoded_len()), outgoing.buffer());
        let data = std::mem::take(&mut batch.data);
        batch.encode_raw(outgoing.buffer());
        // Protobuf omits empty fields.
        if !data.is_empty() {
            encode_key(DATA, WireType::LengthDelimited, outgoing.buffer());
            encode_varint(length(data.len()), outgoing.buffer());
            outgoing.put(data);
        }
    }
}

fn length(bytes: usize) -> u64 {
    u64::try_from(bytes).expect("a length has at most 64 bits")
}

fn stored(batches: Vec<ReadBatch>, here: v1::ReadResponse) -> v1::ReadResponse {
    let stored = |batch: ReadBatch| v1::StoredBatch { data: batch.batch, time: batch.time.as_micros() };
    v1::ReadResponse { batches: batches.into_iter().map(stored).collect(), ..here }
}

fn plain(record: &RecordRef<'_>, time: HybridTime) -> v1::StoredRecord {
    let offset = record.offset.get();
    let record = record.to_record();
    v1::StoredRecord {
        offset,
        timestamp: record.timestamp,
        key: record.key,
        value: record.value,
        headers: record.headers.into_iter().map(|(name, value)| v1::Header { name, value }).collect(),
        time: time.as_micros(),
    }
}
