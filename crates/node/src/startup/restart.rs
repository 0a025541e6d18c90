//! Begins a leader epoch when a single node starts again (ADR 37).
//!
//! A disk snapshot has the same bytes and file metadata as the original, and a single node has no peer that knows better. But a consumer
//! that has read the lost records is then beyond the end of its epoch, or holds an epoch that the node doesn't know.

use duramen_replication::shard::Shard;
use duramen_types::ControlOp;
use futures::future::join_all;

use crate::catalog::Catalog;
use crate::local::LocalNode;

/// Call it before the node serves clients.
pub(super) async fn begin_epochs(local: &LocalNode, catalog: &Catalog) {
    let begin = async |shard: &Shard| {
        // A full disk must not prevent reads.
        if let Err(error) = catalog.control_shard(shard, ControlOp::Restart, "leader epoch").await {
            tracing::warn!(
                shard = %shard.id, %error,
                "failed to begin a leader epoch, so consumers would not notice if the disk was restored from a snapshot"
            );
        }
    };
    join_all(due_shards(local).map(begin)).await;
}

/// Whether the epoch would have to exceed the clock. A restore that follows at once could then begin the same one.
pub(super) fn is_too_early(local: &LocalNode) -> bool {
    due_shards(local).any(|shard| shard.local_state().kafka().epochs.would_run_ahead(local.wall_time()))
}

/// A restored shard begins an epoch anyway, and nothing may be written to it before it is used.
fn due_shards(local: &LocalNode) -> impl Iterator<Item = &Shard> {
    let shards = local.shards.data_replicas().iter().map(|shard| &**shard);
    shards.filter(|shard| {
        shard.view.level() >= ControlOp::Restart.feature_level() && shard.view.pending_epoch().is_none()
    })
}
