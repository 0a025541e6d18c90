//! Fetches stored batches from a remote shard.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use duramen_api::Result;
use duramen_replication::shard::Shard;
use duramen_shards::router::{Method, ShardCall, WireEntryId, WireName, WireOffsets, WireResult, malformed};
use duramen_state::Layout;
use duramen_telemetry::ReadSource;
use duramen_types::batch::Batch;
use duramen_types::{HybridTime, Index, Offset, Piece, ShardId, StreamId};
use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::tails::wire_bounds;
use super::{catch_up, last_applied};
use crate::read::source::BatchSource;
use crate::read::{Extent, Reads, Scope, below_trim};

/// A response takes no further batch once it has this size.
const RESPONSE_BYTES: u64 = 1 << 20;
const MAX_PAUSED_READS: usize = 32;
const MAX_PAUSE: Duration = Duration::from_secs(5);

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct FetchBatches {
    #[prost(message, required, tag = "1")]
    name: WireName,
    /// The id under which the batches are stored.
    #[prost(uint64, tag = "2")]
    stream: u64,
    #[prost(message, required, tag = "3")]
    offsets: WireOffsets,
    #[prost(uint64, tag = "4")]
    max_records: u64,
    #[prost(uint64, tag = "5")]
    max_bytes: u64,
    #[prost(message, optional, tag = "6")]
    seen: Option<WireEntryId>,
    /// The live stream whose bounds the response reports. Its aborted batches are sent as gaps.
    #[prost(uint64, optional, tag = "7")]
    live: Option<u64>,
    /// Otherwise the response is empty if the batches are only in the archive.
    #[prost(bool, tag = "8")]
    may_use_archive: bool,
    #[prost(bool, tag = "9")]
    is_bulk_copy: bool,
    #[prost(uint64, optional, tag = "10")]
    until: Option<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Fetched {
    #[prost(message, repeated, tag = "1")]
    batches: Vec<WireBatch>,
    #[prost(bool, tag = "2")]
    is_archived: bool,
    #[prost(message, optional, tag = "3")]
    bounds: Option<WireResult>,
    #[prost(message, optional, tag = "4")]
    applied: Option<WireEntryId>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireBatch {
    #[prost(bytes = "bytes", tag = "1")]
    bytes: Bytes,
    #[prost(uint64, tag = "2")]
    base: u64,
    #[prost(uint64, tag = "3")]
    time: u64,
}

impl ShardCall for FetchBatches {
    const METHOD: Method = Method::FetchBatches;
    type Response = Fetched;
}

pub(in crate::read) struct Wanted {
    pub piece: Piece,
    pub offsets: Range<Offset>,
    pub max_records: u64,
    pub max_bytes: u64,
    pub is_bulk_copy: bool,
}

/// The batches of one read that are fetched and not served yet, each with its first offset and its log time.
#[derive(Debug, Default)]
pub(in crate::read) struct RemoteBatches {
    batches: VecDeque<(Offset, Batch, HybridTime)>,
    seen: Option<WireEntryId>,
    /// The replica has needed the archive for the last fetch.
    pub is_archived: bool,
}

impl RemoteBatches {
    pub(in crate::read) fn clear(&mut self) {
        self.batches.clear();
    }

    /// Discards the batches before `offset`, and returns the one that holds it.
    pub(in crate::read) fn at(&mut self, offset: Offset) -> Option<(Offset, Batch, HybridTime)> {
        while self.batches.pop_front_if(|(base, batch, _)| base.plus(batch.span().into()) <= offset).is_some()
        {
        }
        self.batches.front().filter(|(base, ..)| *base <= offset).cloned()
    }

    /// Afterwards it either has the first wanted offset, or has newly found that [`Self::is_archived`].
    pub(in crate::read) async fn fetch(
        &mut self,
        reads: &Reads,
        extent: &Extent,
        wanted: Wanted,
    ) -> Result<()> {
        let tail = if let Scope::RemoteLive(tail) = &extent.scope { Some(tail) } else { None };
        let start = wanted.offsets.start;
        let call = FetchBatches {
            name: (&extent.name).into(),
            stream: wanted.piece.stream.get(),
            until: wanted.piece.until.map(Index::get),
            offsets: wanted.offsets.into(),
            max_records: wanted.max_records,
            max_bytes: wanted.max_bytes,
            seen: tail.map_or(self.seen, |tail| tail.seen()),
            live: tail.map(|_| extent.stream.get()),
            may_use_archive: self.is_archived,
            is_bulk_copy: wanted.is_bulk_copy,
        };
        let fetched = reads.cluster.call(extent.shard.id(), &call).await?;
        if let Some((tail, bounds)) = tail.zip(fetched.bounds) {
            tail.update(bounds, fetched.applied);
        }
        let decode = |wire: WireBatch| {
            let batch = Batch::from_trusted(wire.bytes).map_err(malformed)?;
            Ok((Offset::new(wire.base), batch, HybridTime::from_micros(wire.time)))
        };
        self.batches = fetched.batches.into_iter().map(decode).collect::<Result<_>>()?;
        self.seen = fetched.applied;
        self.is_archived = fetched.is_archived;
        let needs_archive = self.is_archived && !call.may_use_archive;
        if self.at(start).is_none() && !needs_archive {
            return Err(malformed(format_args!("the response lacks offset {start}")));
        }
        Ok(())
    }
}

pub(super) async fn serve(reads: Arc<Reads>, shard: Arc<Shard>, call: FetchBatches) -> Result<Fetched> {
    let name = call.name.parse()?;
    let layout = Layout::stored(StreamId::new(call.stream), call.until.map(Index::new));
    let offsets = Range::from(call.offsets);
    catch_up(&reads, &shard, call.seen).await?;
    let mut fetched = Fetched::default();
    let mut whole = None;
    if let Some(live) = call.live.map(|id| Extent::live(&shard, name.clone(), StreamId::new(id))) {
        let bounds = live.bounds()?;
        if offsets.start < bounds.0 {
            return Err(below_trim(&name, offsets.start, bounds.0));
        }
        fetched.bounds = Some(wire_bounds(Ok(bounds)));
        whole = Some(live.live_layout()?.without_image());
    }
    fetched.applied = last_applied(&shard);

    let paused = call.may_use_archive.then(|| reads.paused.take(shard.id, &layout, offsets.start)).flatten();
    let mut source = paused.unwrap_or_else(|| {
        let source = reads.range_source((&shard).into(), &name, layout, offsets.clone()).raw();
        if call.is_bulk_copy { source.for_bulk_copy() } else { source }
    });
    source.set_limits(call.max_records, call.max_bytes.min(RESPONSE_BYTES));
    let mut next = match call.may_use_archive {
        true => Some(source.fetch(offsets.end).await?),
        false => source.fetch_if_local(offsets.end).await?.ok(),
    };
    fetched.is_archived = next.is_none() || source.tier() == ReadSource::Archive;
    while let Some(batch) = next.take() {
        let batch = source.hide_aborted_in(whole.as_ref(), batch).await?;
        source.advance(&batch);
        fetched.batches.push(WireBatch {
            bytes: batch.batch,
            base: batch.base.get(),
            time: batch.time.as_micros(),
        });
        if source.is_exhausted() || source.position() >= offsets.end {
            break;
        }
        next = match source.tier() {
            // The next call reports an error, and waits for a block that has not arrived yet.
            ReadSource::Archive => source.fetch(offsets.end).now_or_never().and_then(Result::ok),
            ReadSource::Local => source.fetch_in_memory(offsets.end),
        };
    }
    if source.tier() == ReadSource::Archive && source.position() < offsets.end {
        reads.paused.keep(source);
    }
    Ok(fetched)
}

/// The archive reads of other nodes between two calls, with the oldest one first. They only save the read-ahead.
#[derive(Debug, Default)]
pub(in crate::read) struct PausedReads(Mutex<Weak<Mutex<VecDeque<PausedRead>>>>);

type PausedRead = (Instant, BatchSource);

impl PausedReads {
    fn take(&self, shard: ShardId, layout: &Layout, offset: Offset) -> Option<BatchSource> {
        let reads = self.0.lock().upgrade()?;
        let mut reads = reads.lock();
        let position = reads.iter().position(|(_, source)| {
            (source.extent().shard.id(), source.layout(), source.position()) == (shard, layout, offset)
        })?;
        reads.remove(position).map(|(_, source)| source)
    }

    fn keep(&self, source: BatchSource) {
        let Some(reads) = self.0.lock().upgrade() else { return };
        let mut reads = reads.lock();
        if reads.len() == MAX_PAUSED_READS {
            reads.pop_front();
        }
        reads.push_back((Instant::now(), source));
    }

    /// Frees the reads whose callers have stopped asking. It owns them all, because each one refers back to [`Reads`].
    pub(in crate::read) async fn run(&self) {
        let reads = Arc::default();
        *self.0.lock() = Arc::downgrade(&reads);
        loop {
            sleep(MAX_PAUSE).await;
            reads.lock().retain(|(since, _)| since.elapsed() < MAX_PAUSE);
        }
    }
}
