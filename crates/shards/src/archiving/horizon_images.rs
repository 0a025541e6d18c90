//! The images that streams had at the retention horizon. The archive has every original after those.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_api::Result;
use duramen_state::{Compaction, Layout};
use duramen_types::{Index, ShardId};
use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::cold::ColdReads;
use super::context::Context;
use super::retention_horizon::Horizon;

/// A shard's compaction state before an index. The lock is held during the replay, so that concurrent readers share it.
type Loaded = tokio::sync::Mutex<(Index, Compaction)>;

#[derive(Debug)]
pub(super) struct HorizonImages {
    context: Arc<Context>,
    horizon: Arc<Horizon>,
    shards: Mutex<BTreeMap<ShardId, Arc<Loaded>>>,
}

impl HorizonImages {
    pub(super) fn new(context: Arc<Context>, horizon: Arc<Horizon>) -> Self {
        Self { context, horizon, shards: Mutex::default() }
    }

    /// A layout with the image that a stream had at the horizon, given its `current` one.
    pub(super) fn layout<'a>(
        &'a self,
        cold: &'a ColdReads,
        shard: ShardId,
        current: &'a Layout,
    ) -> BoxFuture<'a, Result<Layout>> {
        Box::pin(async move {
            let loaded = Arc::clone(self.shards.lock().entry(shard).or_default());
            // An older layout is never wrong. In an outage it still serves the local originals, and fails at any others.
            if self.context.is_known_to_be_unreachable() {
                let known = loaded.try_lock().map(|loaded| loaded.1.layout(current.stream()));
                return Ok(known.unwrap_or_default());
            }
            let end = self.horizon.kept_end(shard).await?;
            if end == Index::MAX {
                return Ok(current.clone());
            }
            if current.first_image().is_none_or(|first| first.get() >= end.get()) {
                return Ok(Layout::default());
            }
            let mut loaded = loaded.lock().await;
            if loaded.0 < end {
                *loaded = (end, cold.state_before(shard, end).await?.compaction().clone());
            }
            Ok(loaded.1.layout(current.stream()))
        })
    }
}
