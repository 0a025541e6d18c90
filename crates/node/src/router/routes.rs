//! Which nodes accept the calls of a shard, according to their latest `Hello`. These are only hints, because the receiver checks again.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use duramen_replication::peers::{NodePlacement, PeerStatus, ReplicaId, ReplicaRole};
use duramen_types::{ShardId, Term};
use parking_lot::RwLock;

/// The placement of each node, including this one.
#[derive(Debug, Default)]
pub(crate) struct Routes(RwLock<BTreeMap<ReplicaId, NodePlacement>>);

impl Routes {
    /// `None` forgets the node.
    pub(crate) fn record(&self, node: ReplicaId, placement: Option<NodePlacement>) {
        match placement {
            Some(placement) => self.0.write().insert(node, placement),
            None => self.0.write().remove(&node),
        };
    }

    /// The leader of the latest term is first.
    pub(super) fn voters(&self, shard: ShardId) -> Vec<(ReplicaId, ReplicaRole)> {
        let nodes = self.0.read();
        let roles =
            nodes.iter().filter_map(|(node, placement)| Some((*node, *placement.replicas.get(&shard)?)));
        let mut voters = Vec::from_iter(roles.filter(|(_, role)| *role != ReplicaRole::Learner));
        voters.sort_by_key(|(_, role)| Reverse(*role));
        voters
    }

    pub(crate) fn leader(&self, shard: ShardId) -> Option<(ReplicaId, Term)> {
        match self.voters(shard).first() {
            Some(&(node, ReplicaRole::Leader(term))) => Some((node, term)),
            _ => None,
        }
    }

    /// Removes the positions of the shards that `receiver` is known to lack.
    pub(crate) fn narrow(&self, status: &mut PeerStatus, receiver: ReplicaId) {
        if let Some(placement) = self.0.read().get(&receiver) {
            placement.narrow(status, receiver);
        }
    }
}
