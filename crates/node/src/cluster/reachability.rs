//! Which peers this node reaches, and which are only reached by others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_replication::peers::{AWAY_AFTER, shown};

/// The results of the status exchanges.
#[derive(Debug, Default)]
pub(super) struct Reach {
    /// The nodes that responded in the last exchange.
    pub(super) answered: Vec<u64>,
    /// The voters that respond to others but not to this node, each with the uptime at which that began.
    apart: BTreeMap<u64, Duration>,
}

impl Reach {
    /// Records an exchange. `answers` has each node that responded, with the nodes that it reaches. `others` are the other voters.
    pub(super) fn after_round(
        &mut self,
        answers: &BTreeMap<u64, Vec<u64>>,
        others: &BTreeSet<u64>,
        now: Duration,
    ) {
        let silent = || others.iter().filter(|node| !answers.contains_key(node));
        for node in silent().filter(|node| self.answered.contains(node)) {
            tracing::info!(node = shown(*node), "a node of the cluster doesn't answer");
        }
        let apart = silent().filter(|node| answers.values().any(|reached| reached.contains(node)));
        self.apart = apart.map(|node| (*node, self.apart.get(node).copied().unwrap_or(now))).collect();
        self.answered = answers.keys().copied().collect();
    }

    /// A node that is up but unreachable from here, so that this node could not serve its clients as a leader. It is reported after a
    /// delay, because a node that is crashing or starting briefly looks the same.
    pub(super) fn broken_link(&self, now: Duration) -> Option<u64> {
        self.apart.iter().find(|(_, since)| now >= **since + AWAY_AFTER).map(|(node, _)| shown(*node))
    }
}
