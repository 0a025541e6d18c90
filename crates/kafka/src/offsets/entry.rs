//! Commits one entry with a group's offsets in a shard, which may be remote.

use std::sync::Arc;

use bytes::Bytes;
use duramen_api::{Code, Error, Result, StreamRef};
use duramen_replication::shard::Shard;
use duramen_shards::errors::rejected;
use duramen_shards::router::{Method, ShardCall, WireName, WireResult, malformed};
use duramen_shards::shard_map::ShardRef;
use duramen_state::ControlResult;
use duramen_streams::topics::lookup::Directory;
use duramen_types::{ControlOp, Entry, EntryBody, EntryHead, HybridTime, ShardId};

#[derive(Clone, PartialEq, prost::Message)]
struct CommitOffsets {
    /// The leader replaces its time.
    #[prost(bytes = "bytes", tag = "1")]
    entry: Bytes,
    #[prost(message, repeated, tag = "2")]
    streams: Vec<WireName>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Results {
    #[prost(message, repeated, tag = "1")]
    results: Vec<WireResult>,
}

impl ShardCall for CommitOffsets {
    const METHOD: Method = Method::CommitOffsets;
    type Response = Results;
}

pub(crate) fn register_calls(directory: &Arc<Directory>) {
    directory.cluster.router.handlers.register(directory, serve);
}

/// `op` has one offset for each of the `streams`, and so has the result.
pub(super) async fn commit(
    directory: &Directory,
    shard: ShardId,
    op: ControlOp,
    streams: &[StreamRef],
) -> Result<Vec<Result<()>>> {
    if let ShardRef::Local(replica) = directory.local.shards.route(shard) {
        return commit_here(directory, &replica, op, streams).await;
    }
    let entry = Entry::new(EntryHead { time: HybridTime::ZERO.next(), body: EntryBody::Control(op) });
    let call =
        CommitOffsets { entry: entry.payload().clone(), streams: streams.iter().map(Into::into).collect() };
    Ok(directory.cluster.call(shard, &call).await?.results.into_iter().map(WireResult::open).collect())
}

async fn commit_here(
    directory: &Directory,
    shard: &Shard,
    op: ControlOp,
    streams: &[StreamRef],
) -> Result<Vec<Result<()>>> {
    let ControlResult::Each(results) = directory.catalog.control_shard(shard, op, "offset commit").await?
    else {
        return Err(Error::new(Code::Internal, "an offset commit has returned no results"));
    };
    Ok(results
        .into_iter()
        .zip(streams)
        .map(|(result, stream)| result.map_err(|rejection| rejected(stream, &rejection)))
        .collect())
}

async fn serve(directory: Arc<Directory>, shard: Arc<Shard>, call: CommitOffsets) -> Result<Results> {
    let entry = Entry::decode(call.entry).map_err(malformed)?;
    let EntryBody::Control(op) = entry.body() else { return Err(malformed("it has no offsets")) };
    let streams = call.streams.iter().map(WireName::parse).collect::<Result<Vec<_>>>()?;
    let results = commit_here(&directory, &shard, op.clone(), &streams).await?;
    Ok(Results { results: results.into_iter().map(WireResult::new).collect() })
}
