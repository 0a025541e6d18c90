//! The topics of shards that have no reachable replica, as the archive has them.
//!
//! Without these, Kafka clients could not find the healthy partitions of such a topic. They may be outdated, so only `Metadata` uses them, and
//! they never prove that a topic is absent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::Result;
use duramen_state::{Selection, ShardState};
use duramen_types::{Index, ShardId};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::cluster::{Cluster, StateRef};
use crate::local::LocalNode;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct ArchivedTopics {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    /// `None` if a request has wanted the shard, and it is not loaded yet.
    by_shard: Mutex<BTreeMap<ShardId, Option<Arc<ShardState>>>>,
}

impl ArchivedTopics {
    pub(crate) fn new(local: Arc<LocalNode>, cluster: Arc<Cluster>) -> Self {
        Self { local, cluster, by_shard: Mutex::default() }
    }

    /// The first call for an unreachable shard only starts loading it.
    pub(super) fn get(&self, shard: ShardId) -> Option<StateRef> {
        self.is_unreachable(shard)
            .then(|| self.by_shard.lock().entry(shard).or_default().clone())?
            .map(StateRef::Excerpt)
    }

    /// It is false on an isolated node, which would load every shard.
    fn is_unreachable(&self, shard: ShardId) -> bool {
        let Some(map) = self.local.shards.placement() else { return false };
        let router = &self.cluster.router;
        let assignment = &map.shards[&shard];
        assignment.voters.union(assignment.wanted()).all(|node| !router.is_reachable(*node))
            && map.nodes.keys().any(|node| *node != self.local.id() && router.is_reachable(*node))
    }

    /// It never returns.
    pub(super) async fn run(&self) {
        self.local.shards.wait_for_placement().await;
        loop {
            sleep(CHECK_INTERVAL).await;
            let wanted = self.by_shard.lock().clone();
            for (shard, state) in wanted {
                if !self.is_unreachable(shard) {
                    self.by_shard.lock().remove(&shard);
                } else if state.is_none()
                    && let Err(error) = Box::pin(self.load(shard)).await
                {
                    tracing::debug!(%shard, %error, "failed to load the topics of an unreachable shard; retrying");
                }
            }
        }
    }

    async fn load(&self, shard: ShardId) -> Result<()> {
        let archive = &self.local.archive()?.cold;
        let end = archive.last_entry(shard).await?.map_or(Index::ZERO, |last| last.index.next());
        let state = archive.state_before(shard, end).await?.excerpt(&Selection::AllStreams);
        self.by_shard.lock().insert(shard, Some(Arc::new(state)));
        Ok(())
    }
}
