//! Raises the feature level of the shards that this node leads, once every node is pinned at a higher one (ADR 25).
//!
//! This is the only code that commits `SetLevel`, whether the pins come from `finalize`, a bootstrap or a restore. It maintains the
//! invariant `level(shard) <= pin(node)` for every node that has a replica of the shard.

use std::sync::Arc;

use duramen_replication::peers::{Peers, ReplicaId};
use duramen_replication::shard::Shard;
use duramen_types::FeatureLevel;
use futures::future::join_all;

use crate::local::LocalNode;
use crate::pin::LevelPin;

#[derive(Debug)]
pub(super) struct Activation {
    local: Arc<LocalNode>,
    pin: Arc<LevelPin>,
    /// `None` on a single node without a peer port.
    peers: Option<Arc<Peers>>,
}

impl Activation {
    pub(super) const fn new(local: Arc<LocalNode>, pin: Arc<LevelPin>, peers: Option<Arc<Peers>>) -> Self {
        Self { local, pin, peers }
    }

    /// Takes the steps that are due. It must not run at the same time as a membership change on this node.
    pub(super) async fn run_once(&self) {
        // The log can be ahead of the pin if `node.json` was lost, or was put back from an old copy.
        if let Err(error) = self.pin.raise(self.pin.levels().active).await {
            tracing::warn!(%error, "failed to pin the data directory at the active feature level");
        }
        let meta = self.local.shards.meta();
        if meta.is_leader() && self.pin.pinned() > meta.view.level() {
            self.raise_meta(meta).await;
        }
        // Shard 0 admits only pinned nodes from now on, so its members need no further check.
        let level = meta.view.level();
        let is_due = |shard: &&Arc<Shard>| {
            shard.view.level() < level
                && shard.is_leader()
                && shard.holders().is_subset(&meta.committed_replica_ids())
        };
        join_all(
            self.local.shards.data_replicas().iter().filter(is_due).map(|shard| set_level(shard, level)),
        )
        .await;
    }

    async fn raise_meta(&self, meta: &Shard) {
        let term = meta.term();
        let nodes = self.local.shards.replica_holders();
        let level = nodes.iter().map(|node| self.pin_of(*node)).min().unwrap_or(FeatureLevel::BASE);
        // If this node still leads after the pins were read, every later leader is pinned, and adds only pinned nodes. The entry is then
        // safe in whichever term it is committed.
        if level > meta.view.level()
            && meta.is_up_to_date().await
            && meta.term() == term
            && meta.holders().is_subset(&nodes)
        {
            set_level(meta, level).await;
        }
    }

    fn pin_of(&self, node: ReplicaId) -> FeatureLevel {
        if node == self.local.id() {
            return self.pin.pinned();
        }
        self.peers.as_ref().and_then(|peers| peers.levels_of(node)).unwrap_or_default().pinned
    }
}

async fn set_level(shard: &Shard, level: FeatureLevel) {
    match shard.set_level(level).await {
        Ok(()) => tracing::debug!(shard = %shard.id, %level, "raised the shard's feature level"),
        Err(error) => {
            tracing::warn!(shard = %shard.id, %level, %error, "failed to raise the shard's feature level")
        }
    }
}
