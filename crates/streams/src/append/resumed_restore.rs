//! Blocks the partitions of a topic whose restore was running at the position that the cluster was restored to (ADR 36).
//!
//! A partition's own job blocks it, but its shard may end before that job began. The parent starts the job again, and a rollback would then
//! discard the records that the partition has acknowledged in between.

use std::collections::BTreeSet;
use std::sync::Arc;

use duramen_api::{Result, StreamRef};
use duramen_shards::cluster::Cluster;
use duramen_shards::errors::restoring;
use duramen_shards::local::LocalNode;
use duramen_shards::query::StreamQuery as _;
use duramen_shards::query::stream::RestoreStart;
use duramen_shards::shard_map::ShardRef;
use duramen_types::HybridTime;
use parking_lot::Mutex;

const MAX_CLEARED_TOPICS: usize = 100_000;

#[derive(Debug)]
pub(super) struct ResumedRestores {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    /// The topics of remote shards that have no such restore, each with the start of the history. None can appear later.
    cleared: Mutex<BTreeSet<(HybridTime, StreamRef)>>,
}

impl ResumedRestores {
    pub(super) fn new(local: Arc<LocalNode>, cluster: Arc<Cluster>) -> Self {
        Self { local, cluster, cleared: Mutex::default() }
    }

    /// Whether the partition itself shows that it is not blocked, so that it can stay available without partition 0's shard.
    fn has_passed(&self, stream: &StreamRef, restored_to: HybridTime) -> bool {
        let ShardRef::Local(own) = self.local.shards.route_stream(stream) else { return false };
        let state = own.local_state();
        state
            .find(&stream.tenant, &stream.name)
            .is_some_and(|(_, found)| found.created.max(found.last_append) > restored_to)
    }

    /// Fails with a retryable error until such a restore has ended.
    pub(super) async fn check(&self, stream: &StreamRef) -> Result<()> {
        let Some(restored_to) = self.local.history.start() else { return Ok(()) };
        let Some((name, _)) = stream.name.as_partition() else { return Ok(()) };
        let topic = StreamRef { tenant: stream.tenant.clone(), name };
        let shard = self.local.shards.route_stream(&topic);
        let started = match &shard {
            // A replica with a later entry has all the restored ones.
            ShardRef::Local(shard) if shard.view.progress().time > restored_to => {
                RestoreStart.evaluate(&shard.local_state(), &topic)
            }
            ShardRef::Remote(_) if self.cleared.lock().contains(&(restored_to, topic.clone())) => {
                return Ok(());
            }
            ShardRef::Remote(id)
                if self.cluster.router.leader_of(*id).is_none() && self.has_passed(stream, restored_to) =>
            {
                return Ok(());
            }
            _ => self.cluster.states().latest_of(&topic).await?.query(&topic, RestoreStart),
        };
        if started.is_some_and(|started| started <= restored_to) {
            return Err(restoring(stream));
        }
        if let ShardRef::Remote(_) = shard {
            let mut cleared = self.cleared.lock();
            if cleared.len() == MAX_CLEARED_TOPICS {
                cleared.clear();
            }
            cleared.insert((restored_to, topic));
        }
        Ok(())
    }
}
