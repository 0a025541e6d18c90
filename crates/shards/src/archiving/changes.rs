//! Spreads the news of user entries to the nodes that lack their shard. Otherwise an idle leader would stall the recovery point.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_replication::shard::Shard;
use duramen_types::{HybridTime, Index, ShardId};

/// Ticks advance none of these times, so the cycles end when the appends do.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// The end of each local replica's user entries at the last sample.
    user_ends: BTreeMap<ShardId, Index>,
    /// No user entry of those samples is later.
    local: HybridTime,
    /// The latest time that a peer has announced. No user entry of the peers' samples is later.
    newest: HybridTime,
    /// The value of `newest` at the start of the last cycle that has closed each shard.
    covered: BTreeMap<ShardId, HybridTime>,
}

impl Changes {
    /// Returns the time that this node announces.
    pub(super) fn sample(&mut self, replicas: &[Arc<Shard>]) -> HybridTime {
        for shard in replicas {
            let progress = shard.view.progress();
            if self.user_ends.insert(shard.id, progress.user_end) != Some(progress.user_end) {
                self.local = self.local.max(progress.time);
            }
        }
        self.local
    }

    /// Records the time that a peer has announced, and returns whether it is news.
    pub(super) fn note(&mut self, time: HybridTime) -> bool {
        let is_news = time > self.newest;
        self.newest = self.newest.max(time);
        is_news
    }

    pub(super) const fn newest(&self) -> HybridTime {
        self.newest
    }

    pub(super) fn cover(&mut self, shards: &[ShardId], time: HybridTime) {
        debug_assert!(time <= self.newest, "a cycle covers only what was known before it");
        self.covered.extend(shards.iter().map(|shard| (*shard, time)));
    }

    pub(super) fn are_uncovered_in(&self, shard: ShardId) -> bool {
        self.covered.get(&shard).copied().unwrap_or_default() < self.newest
    }
}
