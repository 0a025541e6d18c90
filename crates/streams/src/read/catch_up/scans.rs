//! Locates the next records of a shard's partitions in the archive, in the background.

use std::ops::Range;
use std::sync::Arc;

use duramen_api::Result;
use duramen_archive::BlockSlice;
use duramen_shards::archiving::ColdShard;
use duramen_shards::local::LocalNode;
use duramen_types::{Index, Offset, ShardId, StreamId};
use futures::{FutureExt as _, StreamExt as _, stream};

use super::pending::Promise;

/// Partitions mostly wait for the same segments, so they cause far fewer requests than this.
const MAX_CONCURRENT_SCANS: usize = 128;

#[derive(Debug)]
pub(super) struct ScanRequest {
    pub(super) stream: StreamId,
    pub(super) until: Option<Index>,
    pub(super) offsets: Range<Offset>,
    pub(super) from: Option<Index>,
    pub(super) segments: usize,
}

#[derive(Debug)]
pub(super) struct Scanned {
    /// `None` if the history could not be opened.
    pub(super) shard: Option<Arc<ColdShard>>,
    pub(super) slices: Vec<BlockSlice>,
    /// The position of the next scan, if there is more to find.
    pub(super) next: Result<Option<Index>>,
}

pub(super) async fn run(
    local: Arc<LocalNode>,
    shard: ShardId,
    requests: Vec<ScanRequest>,
    promises: Vec<Promise<Scanned>>,
) {
    let archive = local.archive.as_ref().expect("a node without an archive has no backlogs");
    match archive.cold.open_shard(shard).await.map(Arc::new) {
        Ok(shard) => {
            let scans = requests.into_iter().zip(promises);
            let scans =
                scans.map(move |(request, promise)| scan(Arc::clone(&shard), request, promise).boxed());
            stream::iter(scans).buffer_unordered(MAX_CONCURRENT_SCANS).boxed().collect().await
        }
        Err(error) => {
            for promise in promises {
                promise.fulfil(Scanned { shard: None, slices: Vec::new(), next: Err(error.clone()) });
            }
        }
    }
}

async fn scan(shard: Arc<ColdShard>, request: ScanRequest, promise: Promise<Scanned>) {
    if promise.is_wanted() {
        let ScanRequest { stream, until, offsets, from, segments } = request;
        let (slices, next) = shard.scan(stream, until, offsets, from, segments).await;
        promise.fulfil(Scanned { shard: Some(shard), slices, next });
        // With cached segments, a scan never waits.
        tokio::task::consume_budget().await;
    }
}
