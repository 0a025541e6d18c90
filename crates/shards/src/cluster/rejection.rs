//! Why a node rejects a peer's request or status.

use duramen_replication::peers::{AddressConflict, ReplicaId};
use duramen_replication::shard::{self, NotProposed};
use duramen_types::{ArchiveId, ClusterId, DecodeError, FeatureLevel, ShardId};

use crate::pin::PinError;

/// Why this node rejects a peer's request or status. The reason is sent as text.
#[derive(Debug, thiserror::Error)]
pub(super) enum Rejection {
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    #[error("this node does not support the request")]
    UnknownRequest,
    #[error("this node is not part of a cluster")]
    NoCluster,
    #[error("this node is shutting down")]
    Exiting,
    #[error(
        "the receiving node belongs to cluster {ours}, but the sending node belongs to cluster {theirs}; check cluster.join"
    )]
    OtherCluster { ours: ClusterId, theirs: ClusterId },
    #[error("the sending node has not joined a cluster yet")]
    NotAMember,
    #[error("this node does not know node {0} as a member of the cluster")]
    UnknownMember(ReplicaId),
    #[error("the request is for node {addressed}, but this is node {this}")]
    OtherNode { this: ReplicaId, addressed: ReplicaId },
    #[error("this node is still starting")]
    JustStarted,
    #[error("node {0} has not completed the handshake yet")]
    NoHandshake(ReplicaId),
    #[error("this node has no replica of shard {0}")]
    NoReplica(ShardId),
    #[error("the leader has changed; try again")]
    LeaderChanged,
    #[error(
        "node {this} uses archive {ours}, but node {other} uses archive {theirs}; set the same archive.url on all nodes"
    )]
    OtherArchive { this: ReplicaId, ours: ArchiveId, other: ReplicaId, theirs: ArchiveId },
    #[error(
        "node {this} has {ours} shards, but node {other} has {theirs}, so one of them has a corrupt \
         node.json. Move that file out of its data directory and restart that node, so that it rejoins"
    )]
    OtherShardCount { this: ReplicaId, ours: u16, other: ReplicaId, theirs: u16 },
    #[error(
        "the node at {0} has the same node number, so its data directory is a copy of this node's; stop that node"
    )]
    Copy(String),
    #[error(
        "the cluster requires feature level {0}, which the release on the other node doesn't support; install {releases} there",
        releases = .0.releases()
    )]
    OldPeer(FeatureLevel),
    #[error(
        "the cluster requires feature level {0}, which your release doesn't support; install {releases} on this node",
        releases = .0.releases()
    )]
    OldSender(FeatureLevel),
    #[error(transparent)]
    Pin(#[from] PinError),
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
    #[error("this node does not accept that call for the shard now")]
    CallNotAccepted,
    #[error("shard {0} is being recovered")]
    Frozen(ShardId),
    /// The status made this node fence itself, with this message.
    #[error("{0}")]
    Fenced(String),
    /// The peer rejected this node's status, with this message.
    #[error("{0}")]
    ByPeer(String),
}

/// The response of the leader of shard 0 to a node that was removed. Nodes compare this text, so it must never change.
pub(super) fn removal_message(replica: ReplicaId) -> String {
    format!(
        "node {replica} was taken off the cluster: stop it. Move its files aside and start it in an empty directory with \
         cluster.join (--join): it joins as a new node (runbook, \"Cluster node replaced\")"
    )
}

/// Whether a peer's rejection means that `replica` was removed. Rejections have no code in the released peer protocol.
pub fn is_removal(reason: &str, replica: ReplicaId) -> bool {
    reason == removal_message(replica)
}
