//! Finds an offset by time in a remote shard.

use std::ops::Range;
use std::sync::Arc;

use duramen_api::{Result, StreamRef};
use duramen_replication::shard::Shard;
use duramen_shards::router::{Method, ShardCall, WireName, WireOffsets, malformed};
use duramen_state::Layout;
use duramen_types::{HybridTime, Index, Offset, Piece, StreamId};

use super::catch_up;
use crate::read::Reads;

#[derive(Clone, Copy, PartialEq, prost::Oneof)]
pub(in crate::read) enum Target {
    /// The first record with at least this timestamp, in milliseconds.
    #[prost(int64, tag = "4")]
    Timestamp(i64),
    /// The first record with a later log time, in microseconds. The result has no timestamp.
    #[prost(uint64, tag = "5")]
    After(u64),
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct FindOffset {
    #[prost(message, required, tag = "1")]
    name: WireName,
    #[prost(uint64, tag = "2")]
    stream: u64,
    #[prost(message, required, tag = "3")]
    offsets: WireOffsets,
    #[prost(oneof = "Target", tags = "4, 5")]
    target: Option<Target>,
    #[prost(uint64, optional, tag = "6")]
    until: Option<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct FoundOffset {
    #[prost(uint64, optional, tag = "1")]
    offset: Option<u64>,
    #[prost(int64, tag = "2")]
    timestamp: i64,
}

impl ShardCall for FindOffset {
    const METHOD: Method = Method::FindOffset;
    type Response = FoundOffset;
}

/// The offset and the timestamp of the target, if it is among the `offsets` of the piece.
pub(in crate::read) async fn find_offset(
    reads: &Reads,
    name: &StreamRef,
    piece: Piece,
    offsets: Range<Offset>,
    target: Target,
) -> Result<Option<(Offset, i64)>> {
    let call = FindOffset {
        name: name.into(),
        stream: piece.stream.get(),
        until: piece.until.map(Index::get),
        offsets: offsets.into(),
        target: Some(target),
    };
    let found = reads.cluster.call(reads.local.shards.id_of_stream(name), &call).await?;
    Ok(found.offset.map(|offset| (Offset::new(offset), found.timestamp)))
}

pub(super) async fn serve(reads: Arc<Reads>, shard: Arc<Shard>, call: FindOffset) -> Result<FoundOffset> {
    let name = call.name.parse()?;
    let layout = Layout::stored(StreamId::new(call.stream), call.until.map(Index::new));
    let offsets = Range::from(call.offsets);
    catch_up(&reads, &shard, None).await?;
    let found = match call.target.ok_or_else(|| malformed("it has no target"))? {
        Target::Timestamp(timestamp) => {
            reads.find_timestamp((&shard).into(), &name, layout, offsets, timestamp).await?
        }
        Target::After(time) => {
            let offset = reads
                .first_stored_after(
                    &shard,
                    &name,
                    layout.own_piece(),
                    offsets.clone(),
                    HybridTime::from_micros(time),
                )
                .await?;
            offsets.contains(&offset).then_some((offset, 0))
        }
    };
    let (offset, timestamp) = found.unzip();
    Ok(FoundOffset { offset: offset.map(Offset::get), timestamp: timestamp.unwrap_or_default() })
}
