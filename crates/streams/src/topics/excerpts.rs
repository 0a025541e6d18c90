//! Fetches the topics of remote shards for the Kafka protocol, and keeps them for the rest of a request.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use duramen_api::{Code, Error, Result, StreamRef};
use duramen_replication::shard::Shard;
use duramen_shards::router::{Method, ShardCall, malformed};
use duramen_state::{Selection, ShardState};
use duramen_types::ShardId;

use super::lookup::{Directory, is_ready};
use super::{ErrorCode, KafkaError, KafkaResult};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Freshness {
    /// Whatever some voter has applied. It never proves that something is absent.
    Known,
    /// Everything that was committed before the request.
    Latest,
}

/// The response is an encoded excerpt.
#[derive(Clone, PartialEq, prost::Message)]
struct ReadTopics<const IS_LATEST: bool> {
    #[prost(bytes = "vec", tag = "1")]
    selection: Vec<u8>,
}

impl<const IS_LATEST: bool> ShardCall for ReadTopics<IS_LATEST> {
    const METHOD: Method = if IS_LATEST { Method::ReadLatestTopics } else { Method::ReadKnownTopics };
    type Response = Bytes;
}

pub fn register_calls(directory: &Arc<Directory>) {
    directory.cluster.router.handlers.register(directory, serve::<true>);
    directory.cluster.router.handlers.register(directory, serve::<false>);
}

async fn serve<const IS_LATEST: bool>(
    directory: Arc<Directory>,
    shard: Arc<Shard>,
    call: ReadTopics<IS_LATEST>,
) -> Result<Bytes> {
    let selection = Selection::decode(&call.selection).map_err(malformed)?;
    if IS_LATEST || !is_ready(&shard) {
        directory.sync(&shard).await.map_err(|error| Error::new(Code::Unavailable, error.cause.message))?;
    }
    let excerpt = shard.local_state().excerpt(&selection);
    Ok(excerpt.encode().into())
}

pub(super) async fn fetch(
    directory: &Directory,
    shard: ShardId,
    selection: &Selection,
    freshness: Freshness,
) -> KafkaResult<Arc<ShardState>> {
    // Waiting for a route would delay the response about the healthy shards.
    if directory.archived.is_unreachable(shard) && directory.archived.get(shard).is_some() {
        return Err(Error::new(Code::Unavailable, format!("no reachable node serves shard {shard}")).into());
    }
    let selection = selection.encode();
    let encoded = match freshness {
        Freshness::Known => directory.cluster.call(shard, &ReadTopics::<false> { selection }).await?,
        Freshness::Latest => directory.cluster.call(shard, &ReadTopics::<true> { selection }).await?,
    };
    Ok(Arc::new(ShardState::decode(&encoded).map_err(malformed)?))
}

#[derive(Debug, Default)]
pub(super) struct Excerpts {
    /// The oldest one is first.
    fetched: BTreeMap<ShardId, Vec<(Selection, Freshness, Arc<ShardState>)>>,
    /// A request waits only once for an unavailable shard.
    failures: BTreeMap<(ShardId, Freshness), KafkaError>,
}

impl Excerpts {
    pub(super) fn get(
        &self,
        shard: ShardId,
        stream: &StreamRef,
        least: Freshness,
    ) -> Option<&Arc<ShardState>> {
        let mut newest_first = self.fetched.get(&shard)?.iter().rev();
        let found = newest_first.find(|(selection, freshness, _)| {
            *freshness >= least && selection.covers(&stream.tenant, &stream.name)
        });
        found.map(|(.., state)| state)
    }

    pub(super) fn is_due(&self, shard: ShardId, stream: &StreamRef, freshness: Freshness) -> bool {
        self.get(shard, stream, freshness).is_none() && !self.failures.contains_key(&(shard, freshness))
    }

    /// Why there is no such excerpt.
    pub(super) fn error(&self, shard: ShardId, freshness: Freshness) -> KafkaError {
        self.failures
            .get(&(shard, freshness))
            .cloned()
            .unwrap_or_else(|| ErrorCode::NotLeaderOrFollower.into())
    }

    pub(super) fn record(
        &mut self,
        shard: ShardId,
        selection: Selection,
        freshness: Freshness,
        result: KafkaResult<Arc<ShardState>>,
    ) {
        match result {
            Ok(state) => self.fetched.entry(shard).or_default().push((selection, freshness, state)),
            Err(error) => _ = self.failures.insert((shard, freshness), error),
        }
    }

    pub(super) fn forget(&mut self, shard: ShardId) {
        self.fetched.remove(&shard);
    }
}
