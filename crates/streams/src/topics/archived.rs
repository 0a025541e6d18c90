//! The topics of shards that have lost their majority, as the archive has them. They stand in if no replica responds.
//!
//! Without these, Kafka clients could not find the healthy partitions of such a topic. They may be outdated, so only `Metadata` uses them, and
//! they never prove that a topic is absent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::Result;
use duramen_shards::cluster::{Cluster, StateRef};
use duramen_shards::local::LocalNode;
use duramen_shards::placement::Assignment;
use duramen_state::{Selection, ShardState};
use duramen_types::{Index, ShardId};
use parking_lot::Mutex;
use tokio::time::sleep;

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

    /// The first call for a shard without a majority only starts loading it.
    pub(super) fn get(&self, shard: ShardId) -> Option<StateRef> {
        self.lacks_majority(shard)
            .then(|| self.by_shard.lock().entry(shard).or_default().clone())?
            .map(StateRef::Excerpt)
    }

    pub(super) fn lacks_majority(&self, shard: ShardId) -> bool {
        self.check(shard, |assignment| {
            !assignment.has_majority(|node| self.cluster.router.is_reachable(*node))
        })
    }

    pub(super) fn is_unreachable(&self, shard: ShardId) -> bool {
        self.check(shard, |assignment| {
            assignment.voters.union(assignment.wanted()).all(|node| !self.cluster.router.is_reachable(*node))
        })
    }

    /// Whether the shard's assignment meets the condition. Returns false on an isolated node, which would otherwise load every shard.
    fn check(&self, shard: ShardId, condition: impl Fn(&Assignment) -> bool) -> bool {
        self.local.shards.placement().is_some_and(|map| {
            condition(&map.shards[&shard])
                && map
                    .nodes
                    .keys()
                    .any(|node| *node != self.local.id() && self.cluster.router.is_reachable(*node))
        })
    }

    /// Loads the topics of the wanted shards that lack a majority. Never returns.
    pub(super) async fn run(&self) {
        self.local.shards.wait_for_placement().await;
        loop {
            sleep(CHECK_INTERVAL).await;
            let wanted = self.by_shard.lock().clone();
            for (shard, state) in wanted {
                if !self.lacks_majority(shard) {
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
