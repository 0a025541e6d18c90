//! The calls with which the catalog reaches a remote shard.

use std::sync::Arc;

use bytes::Bytes;
use duramen_api::{Result, StreamRef};
use duramen_replication::shard::{Outcome, Shard};
use duramen_state::ControlResult;
use duramen_types::{AppendItem, Entry, EntryBody, EntryHead, HybridTime, Offset, StreamId, TenantName};

use super::Catalog;
use crate::router::{Method, ShardCall, WireName, malformed};

/// The leader stamps the entry again.
const UNSTAMPED: HybridTime = HybridTime::from_micros(1);
const MAX_PACKED_BYTES: usize = 1 << 20;

/// Commits a control operation, a tick, or batches that the node itself has built.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Commit {
    #[prost(bytes = "bytes", tag = "1")]
    entry: Bytes,
    /// The stream that errors name. A tick has none.
    #[prost(message, required, tag = "2")]
    stream: WireName,
}

impl Commit {
    pub(super) fn new(body: EntryBody, stream: Option<&StreamRef>) -> Self {
        let entry = Entry::new(EntryHead { time: UNSTAMPED, body });
        Self { entry: entry.payload().clone(), stream: stream.map(Into::into).unwrap_or_default() }
    }

    /// Packs the batches into calls, in order.
    pub(super) fn of_batches(items: Vec<AppendItem>, stream: &StreamRef) -> Vec<Self> {
        let mut items = items.into_iter().peekable();
        let mut calls = Vec::new();
        while let Some(first) = items.next() {
            let mut bytes = first.batch.len();
            let mut packed = vec![first];
            while let Some(next) = items.next_if(|next| bytes + next.batch.len() <= MAX_PACKED_BYTES) {
                bytes += next.batch.len();
                packed.push(next);
            }
            calls.push(Self {
                entry: Entry::append(UNSTAMPED, packed).payload().clone(),
                stream: stream.into(),
            });
        }
        calls
    }
}

impl ShardCall for Commit {
    const METHOD: Method = Method::Commit;
    type Response = Committed;
}

/// The result of a control operation. That of a tick has only the time, and that of batches is empty.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Committed {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    time: u64,
    #[prost(uint64, optional, tag = "3")]
    trimmed: Option<u64>,
}

impl Committed {
    pub(super) fn new((outcome, result): (Outcome, ControlResult)) -> Self {
        let trimmed = if let ControlResult::Trimmed(first) = result { Some(first.get()) } else { None };
        Self { index: outcome.id.index.get(), time: outcome.applied.time.as_micros(), trimmed }
    }

    pub const fn time(&self) -> HybridTime {
        HybridTime::from_micros(self.time)
    }

    /// The id of the stream, if the operation has created one.
    pub const fn created_id(&self) -> StreamId {
        StreamId::new(self.index)
    }

    /// The first readable offset after a trim.
    pub(super) fn first_readable(&self) -> Option<Offset> {
        self.trimmed.map(Offset::new)
    }
}

pub(super) async fn serve_commit(
    catalog: Arc<Catalog>,
    shard: Arc<Shard>,
    call: Commit,
) -> Result<Committed> {
    let entry = Entry::decode(call.entry).map_err(malformed)?;
    match entry.body() {
        EntryBody::Control(op) => {
            catalog.control(&shard, op.clone(), &call.stream.parse()?).await.map(Committed::new)
        }
        EntryBody::Tick => {
            Ok(Committed { time: catalog.tick(&shard).await?.as_micros(), ..Committed::default() })
        }
        EntryBody::Append(_) => {
            let items =
                entry.batches().map(|(header, batch)| AppendItem { header: header.clone(), batch }).collect();
            catalog.append_own_here(&shard, items, &call.stream.parse()?).await.map(|()| Committed::default())
        }
        _ => Err(malformed("only a replica proposes that kind of entry")),
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct CountStreams {
    #[prost(string, tag = "1")]
    pub tenant: String,
}

impl ShardCall for CountStreams {
    const METHOD: Method = Method::CountStreams;
    type Response = u64;
}

pub(super) async fn serve_count(catalog: Arc<Catalog>, shard: Arc<Shard>, call: CountStreams) -> Result<u64> {
    let tenant = TenantName::parse(&call.tenant).map_err(malformed)?;
    // The caller may have created a stream through another replica.
    catalog.cluster.read_barrier(&shard).await?;
    Ok(shard.local_state().count_streams(&tenant) as u64)
}
