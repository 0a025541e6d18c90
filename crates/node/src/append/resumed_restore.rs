//! Blocks the partitions of a topic whose restore was running at the position that the cluster was restored to (ADR 36).
//!
//! A partition's own job blocks it, but its shard may end before that job began. The parent starts the job again, and a rollback would then
//! discard the records that the partition has acknowledged in between.

use duramen_api::{Result, StreamRef};

use crate::cluster::Cluster;
use crate::errors::restoring;
use crate::local::LocalNode;
use crate::query::stream::RestoreStart;

/// Fails with a retryable error until such a restore has ended.
pub(super) async fn check(local: &LocalNode, cluster: &Cluster, stream: &StreamRef) -> Result<()> {
    let Some(restored_to) = local.history.start() else { return Ok(()) };
    let Some((name, _)) = stream.name.as_partition() else { return Ok(()) };
    let topic = StreamRef { tenant: stream.tenant.clone(), name };
    let shard = local.shards.of_stream(&topic);
    // A replica with a later entry has all the restored ones.
    if shard.view.progress().time <= restored_to {
        Box::pin(cluster.read_barrier(shard)).await?;
    }
    match local.shards.query(&topic, RestoreStart) {
        Some(started) if started <= restored_to => Err(restoring(stream)),
        _ => Ok(()),
    }
}
