//! The feature levels of the cluster's nodes: what status pages show, and the requests that `finalize` sends.

use duramen_api::status::{FeatureLevels, Finding, NodeLevels};
use duramen_replication::peers::{Message, ReplicaId, RpcError};
use duramen_types::FeatureLevel;
use std::time::Duration;

use super::Cluster;
use crate::pin::PinError;

/// How long a peer may take to write its `node.json`.
const PIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Why pinning a node has failed. The pin may still have reached its disk.
#[derive(Debug, thiserror::Error)]
pub enum PinFailure {
    #[error(transparent)]
    Local(#[from] PinError),
    #[error(transparent)]
    Peer(#[from] RpcError),
}

impl Cluster {
    /// The levels of every node that has a replica, as they were last reported.
    pub fn feature_levels(&self) -> FeatureLevels {
        let own = self.pin.levels();
        let levels_of =
            |node| if node == self.local.id() { Some(own) } else { self.peers()?.levels_of(node) };
        let holders = self.local.shards.replica_holders();
        let active =
            holders.iter().filter_map(|node| Some(levels_of(*node)?.active)).fold(own.active, Ord::max);
        let describe = |node: ReplicaId| {
            NodeLevels::new(node.number(), levels_of(node).map(|levels| (levels.supported, levels.pinned)))
        };
        FeatureLevels::new(active, holders.into_iter().map(describe).collect())
    }

    /// Asks every peer for its status now. Returns the nodes that have a replica, each with whether it has responded.
    pub async fn probe_nodes(&self) -> Vec<(ReplicaId, bool)> {
        let mut responded = vec![self.local.id()];
        if let Some(member) = &self.member {
            responded.extend(member.exchange.run_once().await);
        }
        self.local
            .shards
            .replica_holders()
            .into_iter()
            .map(|node| (node, responded.contains(&node)))
            .collect()
    }

    /// Pins a node's data directory. The pin is durable when this returns.
    pub async fn pin_node(&self, node: ReplicaId, level: FeatureLevel) -> Result<(), PinFailure> {
        match self.peers().filter(|peers| node != peers.id()) {
            Some(peers) => Ok(peers.send(node, &Message::Pin(level), PIN_TIMEOUT).await.map(drop)?),
            None => Ok(self.pin.raise(level).await?),
        }
    }
}

/// Returns "node 2" or "nodes 2, 3".
pub fn name_nodes(numbers: &[u64]) -> String {
    let list: Vec<String> = numbers.iter().map(u64::to_string).collect();
    format!("{} {}", if list.len() == 1 { "node" } else { "nodes" }, list.join(", "))
}

/// Reminds the operator of an upgrade that is not finalized.
pub(super) fn warning(levels: &FeatureLevels) -> Option<Finding> {
    let FeatureLevels { active, available, nodes, .. } = levels;
    let pinned = nodes.iter().filter(|node| node.pinned > Some(*active));
    let pinned: Vec<u64> = pinned.map(|node| node.node).collect();
    let (code, message) = if !pinned.is_empty() {
        let message = format!(
            "finalizing has begun, and {} can't be rolled back, but feature level {active} is still \
             active; run `duramenctl cluster finalize` again",
            name_nodes(&pinned)
        );
        ("finalize_incomplete", message)
    } else if available > active {
        let message = format!(
            "feature level {available} is available; when you no longer need to roll back, run \
             `duramenctl cluster finalize`"
        );
        ("finalize_available", message)
    } else {
        return None;
    };
    Some(Finding::new(code, None, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_follows_the_stage_of_the_upgrade() {
        let old = Some((1, 1));
        let upgraded = Some((2, 1));
        let pinned = Some((2, 2));
        for (active, nodes, available, code) in [
            (1, [upgraded, old], 1, None),
            (1, [upgraded, None], 1, None),
            (1, [upgraded, upgraded], 2, Some("finalize_available")),
            (1, [pinned, old], 1, Some("finalize_incomplete")),
            (1, [pinned, upgraded], 2, Some("finalize_incomplete")),
            (2, [pinned, None], 2, None),
        ] {
            let level = FeatureLevel::new;
            let node = |(node, levels): (u64, Option<(u16, u16)>)| {
                NodeLevels::new(node, levels.map(|(supported, pinned)| (level(supported), level(pinned))))
            };
            let levels = FeatureLevels::new(level(active), (1..).zip(nodes).map(node).collect());
            assert_eq!(
                (levels.available, warning(&levels).map(|found| found.code)),
                (available, code),
                "{nodes:?}"
            );
        }
    }
}
