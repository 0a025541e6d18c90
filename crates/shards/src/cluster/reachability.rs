//! Which peers this node reaches, and which are only reached by others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_replication::peers::{ReplicaId, UNREACHABLE_AFTER};

/// The results of the status exchanges.
#[derive(Debug, Default)]
pub(super) struct Reachability {
    /// The nodes that responded in the last exchange.
    pub(super) responded: Vec<ReplicaId>,
    /// The members that respond to others but not to this node, each with the uptime at which that began.
    partitioned: BTreeMap<ReplicaId, Duration>,
}

impl Reachability {
    /// Records an exchange. `responses` has each node that responded, with the nodes that it reaches. `others` are the other members.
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

    /// The members that are up but unreachable from here, so that this node could not serve their clients as a leader. They are reported
    /// after a delay, because a node that is crashing or starting briefly looks the same.
    pub(super) fn broken_links(&self, now: Duration) -> BTreeSet<ReplicaId> {
        let lasting = self.partitioned.iter().filter(|(_, since)| now >= **since + UNREACHABLE_AFTER);
        lasting.map(|(node, _)| *node).collect()
    }
}
