//! The id that all replicas of one cluster member share.

use std::fmt;

use duramen_types::{Index, NodeId};

/// This bit is set in the id of a member that joined. The node that bootstrapped the cluster uses its `node.id`.
const JOINED: u64 = 1 << 47;

/// Identifies a member in every Raft group. A node that loses its data directory gets a new id.
///
/// It is displayed as the member's [`number`](Self::number).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaId(u64);

impl ReplicaId {
    /// From the value in messages, files and the Raft library.
    pub const fn new(raw: u64) -> Self {
        Self(raw)
    }

    /// The id of the member that joined with this entry of shard 0. Indexes are never reused, so neither are ids.
    pub const fn joined_at(index: Index) -> Self {
        Self(index.get() | JOINED)
    }

    /// The value in messages, files and the Raft library.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// The node's number in status pages, metrics, logs and commands.
    pub const fn number(self) -> u64 {
        self.0 & !JOINED
    }
}

/// `node.json` and the WAL store a member's id as their node id.
impl From<NodeId> for ReplicaId {
    fn from(node: NodeId) -> Self {
        Self(node.get())
    }
}

impl From<ReplicaId> for NodeId {
    fn from(replica: ReplicaId) -> Self {
        Self::new(replica.0)
    }
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_id_differs_from_the_node_id_that_it_displays() {
        let joined = ReplicaId::joined_at(Index::new(3));
        let first = ReplicaId::from(NodeId::new(3));
        assert_eq!((joined.get(), first.get()), ((1 << 47) + 3, 3));
        assert_eq!([joined.to_string(), first.to_string()], ["3", "3"]);
    }
}
