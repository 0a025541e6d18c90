//! Begins a leader epoch when a single node starts again (ADR 37).
//!
//! A disk snapshot has the same bytes and file metadata as the original, and a single node has no peer that knows better. But a consumer
//! that has read the lost records is then beyond the end of its epoch, or holds an epoch that the node doesn't know.

use std::sync::Arc;
use std::time::Duration;

use duramen_replication::shard::Shard;
use duramen_shards::catalog::Catalog;
use duramen_shards::local::LocalNode;
use duramen_types::ControlOp;
use futures::future::join_all;

/// An epoch needs less free space than an append, so a short interval lets it begin about as soon as appends can.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Begins a leader epoch in each shard that needs one. Call it before the node serves clients. Returns the shards in which it has failed,
/// because a full disk must not prevent reads.
pub(super) async fn begin_epochs(local: &LocalNode, catalog: &Catalog) -> Vec<Arc<Shard>> {
    let begin = async |shard: &Arc<Shard>| {
        let error = catalog.control_shard(shard, ControlOp::Restart, "leader epoch").await.err()?;
        tracing::warn!(shard = %shard.id, %error, "failed to begin a leader epoch; retrying");
        Some(Arc::clone(shard))
    };
    join_all(due_shards(local).map(begin)).await.into_iter().flatten().collect()
}

pub(super) async fn retry_epoch(shard: Arc<Shard>, catalog: Arc<Catalog>) {
    while catalog.control_shard(&shard, ControlOp::Restart, "leader epoch").await.is_err() {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

pub(super) fn is_due(local: &LocalNode) -> bool {
    due_shards(local).next().is_some()
}

/// A restored shard begins an epoch anyway, and nothing may be written to it before it is used.
fn due_shards(local: &LocalNode) -> impl Iterator<Item = &Arc<Shard>> {
    local.shards.data_replicas().iter().filter(|shard| {
        shard.view.level() >= ControlOp::Restart.feature_level() && shard.view.pending_epoch().is_none()
    })
}
