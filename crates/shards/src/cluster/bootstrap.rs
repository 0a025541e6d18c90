//! How many voters a node needs before it accepts appends.
//!
//! A newly bootstrapped cluster waits for a majority of `cluster.join`, so that `quorum` never means one disk by accident. A
//! directory that has served as a single node has clients that rely on one disk already, and keeps serving them while it grows.

use std::sync::atomic::{AtomicBool, Ordering};

use duramen_config::Config;
use duramen_wal::datadir::{DataDir, Error};

/// The addresses in `cluster.join`.
pub fn join_addresses(config: &Config) -> Vec<String> {
    let all = config.cluster.join.as_deref().unwrap_or_default().split(',');
    all.map(str::trim).filter(|address| !address.is_empty()).map(str::to_owned).collect()
}

#[derive(Debug)]
pub struct VoterTarget {
    /// The number of addresses in `cluster.join`.
    expected: usize,
    is_growing: AtomicBool,
}

impl VoterTarget {
    /// Reads the directory's single-node flag, and sets it if this start or an earlier one serves as a single node.
    ///
    /// Call it before the WAL is opened and before `peers.json` is written.
    pub fn load(directory: &DataDir, expected: usize, has_peer_port: bool) -> Result<Self, Error> {
        let disk = directory.disk();
        let is_member = directory.is_member()?;
        let is_restored = directory.is_activated()?;
        // A node without a peer port never writes `peers.json`, so most single nodes need no flag until they get a port.
        let has_run_without_peers = !is_restored
            && disk.open_read(&directory.peers()).is_err()
            && disk.list(&directory.checkpoint()).is_ok_and(|files| !files.is_empty());
        let is_single = !is_member && (expected <= 1 || has_run_without_peers);
        if is_single && (has_peer_port || is_restored) {
            directory.set_single_node_flag(true)?;
        }
        Ok(Self { expected, is_growing: AtomicBool::new(is_single || directory.has_single_node_flag()?) })
    }

    /// Whether the node has served alone, and the cluster has not reached its size since.
    pub(super) fn is_growing(&self) -> bool {
        self.is_growing.load(Ordering::Relaxed)
    }

    /// The voters without which the node accepts no appends, after an operator has removed `departed` nodes.
    pub(super) fn required(&self, departed: usize) -> usize {
        if self.is_growing() { 1 } else { self.expected.saturating_sub(departed) / 2 + 1 }
    }

    const fn majority(&self) -> usize {
        self.expected / 2 + 1
    }

    /// Whether a change from `current` to `count` voters is an improvement: two voters are worse than one, and four than three.
    pub(super) fn allows(&self, current: usize, count: usize) -> bool {
        let is_odd = count % 2 == 1;
        let is_configured = (self.majority().max(2)..=self.expected).contains(&count);
        if self.is_growing() {
            // Any voter may lead next, and would reject appends with less than a majority of `cluster.join`.
            count == current
                || (count >= self.majority()
                    && (is_odd || count == self.expected || (is_configured && count > 2)))
        } else {
            count == current || is_odd || is_configured
        }
    }

    /// Whether the growth is over once every shard has at least `voters`.
    pub(super) fn is_reached_with(&self, voters: usize) -> bool {
        self.is_growing() && voters >= self.majority().max(2)
    }

    /// A node that is not growing needs a majority of `cluster.join` like any other member. Change the directory's flag first.
    pub(super) fn set_growing(&self, is_growing: bool) {
        self.is_growing.store(is_growing, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_node_promotes_learners_together() {
        let allowed = |is_growing, expected| {
            let target = VoterTarget { expected, is_growing: AtomicBool::new(is_growing) };
            (2..=7).filter(|count| target.allows(1, *count)).collect::<Vec<_>>()
        };
        assert_eq!(allowed(true, 0), [3, 5, 7]);
        assert_eq!(allowed(true, 2), [2, 3, 5, 7]);
        assert_eq!(allowed(true, 3), [3, 5, 7]);
        assert_eq!(allowed(true, 7), [4, 5, 6, 7]);
        assert_eq!(allowed(false, 3), [2, 3, 5, 7]);
    }
}
