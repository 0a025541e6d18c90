//! Which nodes accept the calls of a shard, according to their latest `Hello`. These are only hints, because the receiver checks again.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use duramen_replication::peers::{NodePlacement, PeerStatus, ReplicaId, ReplicaRole};
use duramen_types::{ShardId, Term};
use parking_lot::RwLock;
use prost::Message as _;

use super::{Announcement, LedShard};

#[derive(Debug, Default)]
pub(crate) struct Routes {
    /// The placement of each node, including this one.
    nodes: RwLock<BTreeMap<ReplicaId, (NodePlacement, Announcement)>>,
    /// The highest term in which a leader of each shard was announced. It outlasts the announcement, because the metrics count elections by
    /// it.
    highest_terms: RwLock<BTreeMap<ShardId, Term>>,
}

impl Routes {
    /// `None` forgets the node.
    pub(crate) fn record(&self, node: ReplicaId, placement: Option<NodePlacement>) {
        for (shard, role) in placement.iter().flat_map(|placement| &placement.replicas) {
            if let ReplicaRole::Leader(term) = *role {
                self.highest_terms
                    .write()
                    .entry(*shard)
                    .and_modify(|known| *known = term.max(*known))
                    .or_insert(term);
            }
        }
        match placement {
            Some(placement) => {
                let announcement = Announcement::decode(&*placement.details).unwrap_or_default();
                self.nodes.write().insert(node, (placement, announcement))
            }
            None => self.nodes.write().remove(&node),
        };
    }

    /// Whether the node has applied a placement map.
    pub(crate) fn knows(&self, node: ReplicaId) -> bool {
        self.nodes.read().contains_key(&node)
    }

    pub(crate) fn highest_term(&self, shard: ShardId) -> Term {
        self.highest_terms.read().get(&shard).copied().unwrap_or_default()
    }

    pub(crate) fn newest_map_version(&self) -> u64 {
        self.nodes.read().values().map(|(_, announcement)| announcement.map_version).max().unwrap_or(0)
    }

    /// The nodes whose replica is not dormant.
    pub(crate) fn roles(&self, shard: ShardId) -> Vec<(ReplicaId, ReplicaRole)> {
        self.nodes
            .read()
            .iter()
            .filter_map(|(node, (placement, _))| Some((*node, *placement.replicas.get(&shard)?)))
            .collect()
    }

    /// The nodes that have records of the shard to rescue.
    pub(crate) fn rescuers(&self, shard: ShardId) -> Vec<ReplicaId> {
        let nodes = self.nodes.read();
        let rescuing =
            nodes.iter().filter(|(_, (_, announcement))| announcement.rescues.contains(&shard.get().into()));
        rescuing.map(|(node, _)| *node).collect()
    }

    pub(super) fn report_of(&self, leader: ReplicaId, shard: ShardId) -> Option<LedShard> {
        self.nodes.read().get(&leader)?.1.led.get(&shard.get().into()).cloned()
    }

    /// The shard's known voters with their roles. The leader of the latest term is first.
    pub(super) fn voters(&self, shard: ShardId) -> Vec<(ReplicaId, ReplicaRole)> {
        let mut voters = self.roles(shard);
        voters.retain(|(_, role)| *role != ReplicaRole::Learner);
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
        if let Some((placement, _)) = self.nodes.read().get(&receiver) {
            placement.narrow(status, receiver);
        }
    }
}
