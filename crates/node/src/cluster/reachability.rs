//! Whom this node reaches, and whom only others do.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_replication::peers::{AWAY_AFTER, shown};

/// What the rounds of greetings have shown.
#[derive(Debug, Default)]
pub(super) struct Reach {
    /// The nodes that answered the last one.
    pub(super) answered: Vec<u64>,
    /// Voters that answer others and not this node, each with the uptime when that began.
    apart: BTreeMap<u64, Duration>,
}

impl Reach {
    /// `answers` has each node that answered, with those that it reaches; `others` are the other voters.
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

    /// A node that is up, and whose clients this one could not serve as a leader. For a moment one that dies or starts looks the same.
    pub(super) fn broken_link(&self, now: Duration) -> Option<u64> {
        self.apart.iter().find(|(_, since)| now >= **since + AWAY_AFTER).map(|(node, _)| shown(*node))
    }
}
