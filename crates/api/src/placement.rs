//! Where the shards are, in a cluster with a replication factor.

use serde::Serialize;
use utoipa::ToSchema;

use crate::status::WindowStatus;

/// The placement of the shards, and their moves.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
#[non_exhaustive]
pub struct PlacementStatus {
    /// The replication factor.
    pub replicas: u8,
    /// The most voters of one shard that a zone may have. It is null if zones are ignored.
    pub zone_limit: Option<u8>,
    /// The time until which no move starts, in microseconds since 1970. It is null unless moves are paused.
    pub paused_until: Option<u64>,
    /// The streams and partitions in all shards. It is null while a shard has no leader.
    pub streams: Option<u64>,
    /// The nodes.
    pub nodes: Vec<NodeShards>,
    /// The moves that are running or waiting.
    pub moves: Vec<ShardMove>,
}

/// The data shards of one node.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
#[non_exhaustive]
pub struct NodeShards {
    /// The node's number.
    pub node: u64,
    /// The shards that it has or is receiving.
    pub shards: Vec<u16>,
    /// Whether it is giving up all of its shards.
    pub draining: bool,
}

/// A change of one shard's voters.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
#[non_exhaustive]
pub struct ShardMove {
    /// The shard's number.
    pub shard: u16,
    /// The voters before the move.
    pub from: Vec<u64>,
    /// The voters after the move. They are the same if the move has no target or is being cancelled.
    pub to: Vec<u64>,
    /// `running`, `queued`, `warming_up`, `paused`, `no_target`, `no_majority` or `failing`.
    pub state: &'static str,
    /// Why the move waits, and what to do. It is null for a running move.
    pub reason: Option<String>,
}

/// The result of `duramenctl cluster recover`.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
#[non_exhaustive]
pub struct ClusterRecovery {
    /// Whether nothing was changed.
    pub dry_run: bool,
    /// The nodes that can never return.
    pub lost_nodes: Vec<u64>,
    /// The shards that had lost their majority.
    pub shards: Vec<RecoveredShard>,
    /// The earliest `complete_through` of those shards. A restore to this time is consistent across all shards.
    pub complete_through: Option<u64>,
    /// The provisional windows of the lost nodes, in any shard. Their unreplicated `local` records are lost.
    pub given_up: Vec<WindowStatus>,
    /// The topics whose shards disagreed. A dry run lists none.
    pub topic_disagreements: Vec<TornTopic>,
}

/// A topic of which a recovery has lost a change in only some partitions.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
#[non_exhaustive]
pub struct TornTopic {
    /// The topic's tenant.
    pub tenant: String,
    /// The topic's name.
    pub topic: String,
    /// The kind of disagreement, with the codes of a restore's `topic_disagreements`.
    pub kind: &'static str,
    /// The partitions that disagreed with partition 0.
    pub partitions: Vec<u32>,
    /// An explanation for people.
    pub message: String,
}

/// A shard that continues from its best remaining copy.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
#[non_exhaustive]
pub struct RecoveredShard {
    /// The shard's number.
    pub shard: u16,
    /// The node that continues it, from its own log or from the archive.
    pub node: u64,
    /// Acknowledged writes after this time may be lost. It is in microseconds since 1970.
    pub complete_through: u64,
}
