//! Why a node rejects a peer's request or status.

use duramen_replication::peers::{AddressConflict, ReplicaId};
use duramen_replication::shard::{self, NotProposed};
use duramen_types::{ArchiveId, ClusterId, DecodeError, ShardId};

/// It travels as text.
#[derive(Debug, thiserror::Error)]
pub(super) enum Rejection {
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    #[error("this node doesn't know that request")]
    UnknownRequest,
    #[error("this node has no cluster")]
    NoCluster,
    #[error("this node is ending")]
    Exiting,
    #[error("the node asked belongs to cluster {ours}, the asking one to {theirs}: check cluster.join")]
    OtherCluster { ours: ClusterId, theirs: ClusterId },
    #[error("you belong to no cluster yet")]
    NotAMember,
    #[error("this is node {this}, and not {addressed}")]
    OtherNode { this: ReplicaId, addressed: ReplicaId },
    #[error("just started")]
    JustStarted,
    #[error("node {0} has not greeted yet")]
    NoHandshake(ReplicaId),
    #[error("there is no shard {0} here")]
    NoReplica(ShardId),
    #[error("the leader changed: ask again")]
    LeaderChanged,
    #[error("node {this} writes archive {ours}, node {other} {theirs}: give all nodes the same archive.url")]
    OtherArchive { this: ReplicaId, ours: ArchiveId, other: ReplicaId, theirs: ArchiveId },
    #[error(
        "node {this} has {ours} shards, and node {other} has {theirs}: the node.json of one of them is corrupt. Move that file out of \
         its data directory and restart the node, so that it rejoins"
    )]
    OtherShardCount { this: ReplicaId, ours: u16, other: ReplicaId, theirs: u16 },
    #[error("the node at {0} has the same number, so its data directory is a copy of this one: stop it")]
    Copy(String),

    #[error("{}", removal_message(*.0))]
    Removed(ReplicaId),
    #[error(transparent)]
    NotProposed(#[from] NotProposed),
    #[error(transparent)]
    Operation(#[from] duramen_api::Error),
    #[error(transparent)]
    Shard(#[from] shard::Rejection),
    #[error(transparent)]
    AddressConflict(#[from] AddressConflict),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// The status made this node fence itself, with this message.
    #[error("{0}")]
    Fenced(String),
    /// The peer rejected this node's status, with this message.
    #[error("{0}")]
    ByPeer(String),
}

/// The response of the leader of shard 0 to a node that was removed. Nodes compare this text, so it must never change.
pub(crate) fn removal_message(replica: ReplicaId) -> String {
    format!(
        "node {replica} was taken off the cluster: stop it. Move its files aside and start it in an empty directory with \
         cluster.join (--join): it joins as a new node (runbook, \"Cluster node replaced\")"
    )
}
