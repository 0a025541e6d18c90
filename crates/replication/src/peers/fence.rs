//! Why a running member must leave its cluster at once.

use duramen_types::{Index, ShardId};

use super::ReplicaId;

/// How an operator replaces a member. It never advises deleting files, which may hold the only copy of a record.
pub const REPLACE_ADVICE: &str = "Keep the node's files: move them to `.lost`, and start the node with cluster.join (--join) \
     so that it joins as a new member (runbook, \"Cluster node replaced\")";

/// What is left if the intact members are no majority.
pub const SALVAGE_ADVICE: &str = "If a majority of the disks is lost or corrupt, keep every data directory \
    and run `duramen-restore salvage` (runbook, \"Cluster majority lost\")";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fence {
    /// The node lacks entries that it once had. Its vote could elect a leader that lacks them too.
    #[error(
        "its data directory is an older copy, or its disk lost writes: shard {shard} ends at index {end}, \
         but node {witness} has seen it reach index {reached}"
    )]
    MissingEntries { shard: ShardId, end: Index, reached: Index, witness: ReplicaId },
    #[error(
        "the node at {address} has the same node number, so one data directory is a copy of the other. {REPLACE_ADVICE}"
    )]
    CopiedDirectory { address: String },
    #[error(
        "the entries that this node has committed in shard {shard} conflict with those of a majority. \
         Acknowledged records may exist only in this data directory. Keep it, and run `duramen-restore \
         salvage --copy` (runbook, \"Committed entries contradicted\")"
    )]
    Contradicted { shard: ShardId },
    /// A leader would truncate the entries that the others have lost, because this node may not know that they were committed.
    #[error(
        "the other nodes have continued without it after `accept-tail-loss` or `cluster recover`. Acknowledged records may \
         exist only in this data directory. Keep it, and run `duramen-restore salvage --copy` (runbook, \
         \"Committed entries contradicted\")"
    )]
    Excluded,
}

impl Fence {
    /// Whether the member rejoins by itself after a restart. Otherwise it waits for an operator.
    pub const fn allows_rejoin(&self) -> bool {
        matches!(self, Self::MissingEntries { .. })
    }
}
