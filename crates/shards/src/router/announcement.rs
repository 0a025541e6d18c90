//! What a node tells its peers about the shards that it leads. The nodes without a replica have no other source.

use std::collections::BTreeMap;

use duramen_replication::peers::ReplicaId;
use duramen_replication::shard::ReplicaSet;

use crate::archiving::ArchiveProgress;

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Announcement {
    /// The version of the placement map that the node has applied.
    #[prost(uint64, tag = "1")]
    pub map_version: u64,
    #[prost(btree_map = "uint32, message", tag = "2")]
    pub led: BTreeMap<u32, LedShard>,
    /// The shards in which the node must be at least a learner, because it has records to rescue.
    #[prost(uint32, repeated, tag = "3")]
    pub rescues: Vec<u32>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct LedShard {
    #[prost(message, repeated, tag = "1")]
    pub replicas: Vec<ReplicaProgress>,
    #[prost(bool, tag = "2")]
    pub is_changing: bool,
    #[prost(message, required, tag = "3")]
    pub archive: ArchiveProgress,
    /// The size of the entries that the leader has applied since its start.
    #[prost(uint64, tag = "4")]
    pub applied_bytes: u64,
    /// Why the last step of a move has failed.
    #[prost(string, optional, tag = "5")]
    pub move_error: Option<String>,
    #[prost(message, repeated, tag = "6")]
    pub possibly_lost: Vec<OpenWindow>,
    #[prost(uint64, tag = "7")]
    pub streams: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ReplicaProgress {
    /// A [`ReplicaId`].
    #[prost(uint64, tag = "1")]
    pub node: u64,
    #[prost(bool, tag = "2")]
    pub is_voter: bool,
    #[prost(uint64, tag = "3")]
    pub received: u64,
    #[prost(uint64, tag = "4")]
    pub synced: u64,
    #[prost(uint64, tag = "5")]
    pub behind_bytes: u64,
    #[prost(double, tag = "6")]
    pub behind_seconds: f64,
}

/// The provisional window of a failed leader. The fields are those of `WindowStatus`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct OpenWindow {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub node: u64,
    #[prost(uint64, tag = "3")]
    pub time: u64,
    #[prost(uint64, tag = "4")]
    pub most_bytes: u64,
    #[prost(double, tag = "5")]
    pub most_seconds: f64,
}

impl LedShard {
    pub(crate) fn replica_set(&self) -> ReplicaSet {
        let id = |replica: &ReplicaProgress| ReplicaId::new(replica.node);
        ReplicaSet {
            voters: self.replicas.iter().filter(|replica| replica.is_voter).map(id).collect(),
            replicas: self.replicas.iter().map(id).collect(),
            is_changing: self.is_changing,
        }
    }
}
