//! Which peers this node reaches, and which are only reached by others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_replication::peers::{ReplicaId, UNREACHABLE_AFTER};

/// The results of the status exchanges.
#[derive(Debug, Default)]
pub(super) struct Reachability {
    /// The nodes that responded in the last exchange.
    pub(super) responded: Vec<ReplicaId>,
    /// The voters that respond to others but not to this node, each with the uptime at which that began.
    partitioned: BTreeMap<ReplicaId, Duration>,
}

impl Reachability {
    /// Records an exchange. `responses` has each node that responded, with the nodes that it reaches. `others` are the other voters.
    pub(super) fn record_exchange(
        &mut self,
        responses: &BTreeMap<ReplicaId, Vec<ReplicaId>>,
        others: &BTreeSet<ReplicaId>,
        now: Duration,
    ) {
        let silent = || others.iter().filter(|node| !responses.contains_key(node));
        for node in silent().filter(|node| self.responded.contains(node)) {
            tracing::info!(node = node.number(), "a peer is not responding");
        }
        let partitioned = silent().filter(|node| responses.values().any(|reached| reached.contains(node)));
        self.partitioned =
            partitioned.map(|node| (*node, self.partitioned.get(node).copied().unwrap_or(now))).collect();
        self.responded = responses.keys().copied().collect();
    }

    /// A node that is up but unreachable from here, so that this node could not serve its clients as a leader. It is reported after a
    /// delay, because a node that is crashing or starting briefly looks the same.
    pub(super) fn broken_link(&self, now: Duration) -> Option<ReplicaId> {
        self.partitioned.iter().find(|(_, since)| now >= **since + UNREACHABLE_AFTER).map(|(node, _)| *node)
    }
}
