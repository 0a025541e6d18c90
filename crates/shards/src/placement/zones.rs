//! How many voters of a shard one zone may have.

use std::collections::BTreeMap;

use duramen_replication::peers::ReplicaId;

use super::PlacementMap;

/// The number of nodes in each zone.
#[derive(Debug)]
pub(crate) struct Zones(BTreeMap<String, usize>);

impl Zones {
    pub(crate) fn of(map: &PlacementMap, nodes: impl Iterator<Item = ReplicaId>) -> Self {
        let mut sizes = BTreeMap::new();
        for node in nodes {
            *sizes.entry(map.zone_of(node).to_owned()).or_default() += 1;
        }
        Self(sizes)
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// Whether only some of the nodes have a zone.
    pub(crate) fn are_mixed(&self) -> bool {
        self.0.len() > 1 && self.0.contains_key("")
    }

    /// Whether a shard can have `factor` voters under this limit.
    pub(crate) fn can_hold(&self, factor: u8, limit: u8) -> bool {
        self.0.values().map(|size| usize::from(limit).min(*size)).sum::<usize>() >= factor.into()
    }

    /// The lowest useful limit that these nodes can meet. It is `factor` if there is none.
    pub(crate) fn strictest_limit(&self, factor: u8) -> u8 {
        (factor / 2..factor)
            .find(|limit| !self.are_mixed() && self.can_hold(factor, *limit))
            .unwrap_or(factor)
    }

    /// Leaves out the zones with fewer than half as many nodes as the largest. The first node of a new zone must not get every shard.
    pub(super) fn established(mut self) -> Self {
        let largest = self.0.values().copied().max().unwrap_or(0);
        self.0.retain(|zone, size| zone.is_empty() || 2 * *size >= largest);
        self
    }
}
