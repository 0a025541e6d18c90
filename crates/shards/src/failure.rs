//! Why a running node has to exit.

use duramen_types::ShardId;

/// A failure after which the node can acknowledge nothing, and its process must exit.
///
/// The CloudWatch filters that `terraform/modules/monitoring` has deployed match the phrase in parentheses, so it must not change.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Failure {
    /// What the disk holds is unknown until the process restarts and recovers.
    #[error("WAL failure: {0}; exiting. Restart the node to recover (the node ends, its restart recovers)")]
    Log(duramen_wal::Error),
    #[error(
        "shard {shard} has stopped: {reason}; exiting. Restart the node to recover (the node ends, its restart recovers)"
    )]
    Shard { shard: ShardId, reason: String },
    /// The archive or the cluster is ahead of this node, or a background task has stopped. The text says which.
    #[error("{0}")]
    Outdated(String),
}
