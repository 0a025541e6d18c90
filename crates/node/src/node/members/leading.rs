//! Who should lead: no node that is unfit or stopping, and of the others each as many shards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_replication::peers::Greeting;
use duramen_replication::shard::Shard;
use duramen_types::ShardId;
use futures::future::join_all;

use super::greetings::ineligibility;
use super::{GREETED_WITHIN, Membership, Node};

/// A node that has run for less gets no shards to even things out: it may be crashing again and again.
const STEADY_AFTER: Duration = Duration::from_secs(3);

/// How many data shards each node leads.
type Loads = BTreeMap<u64, usize>;

/// Gives one more shard to the node with the fewest, if it has fewer than `limit`.
fn take_one(loads: &mut Loads, limit: usize) -> Option<u64> {
    let (node, load) = loads.iter_mut().filter(|(_, load)| **load < limit).min_by_key(|(_, load)| **load)?;
    *load += 1;
    Some(*node)
}

impl Node {
    /// Whether this node leads the stream's shard.
    pub fn leads(&self, stream: &duramen_api::StreamRef) -> bool {
        self.shard_of(stream).is_leader()
    }

    fn load(&self, node: u64) -> usize {
        self.data_shards().iter().filter(|shard| shard.leader() == Some(node)).count()
    }

    /// The other voters that are fit, could win an election, and have been up for so long.
    fn candidates(&self, membership: &Membership, uptime: Duration) -> Loads {
        let (peers, voters) = (&membership.peers, self.shard(ShardId::META).members().voters);
        let is_able = |said: Arc<Greeting>| {
            // Just after its start it has greeted nobody yet.
            let is_heard = said.uptime < STEADY_AFTER || said.reaches.len() >= voters.len() / 2;
            ineligibility(&said).is_none() && said.uptime >= uptime && is_heard
        };
        let able = voters.iter().filter(|voter| {
            !peers.is_silent(**voter, GREETED_WITHIN) && peers.greeting(**voter).is_some_and(is_able)
        });
        able.map(|voter| (*voter, self.load(*voter))).collect()
    }

    /// Whether no shard is about to be handed over to even things out.
    pub(super) fn is_spread(&self) -> bool {
        let Some(membership) = self.0.membership.as_ref().filter(|membership| membership.spreads) else {
            return true;
        };
        let own = self.unfit().is_none().then(|| self.load(membership.peers.me.replica));
        let loads: Vec<usize> =
            self.candidates(membership, Duration::ZERO).into_values().chain(own).collect();
        loads.iter().all(|one| loads.iter().all(|other| *one <= other + 1))
    }

    /// The shards to hand over, each with its next leader. Only the node with the most gives any, or two would pick the same one.
    fn surplus(&self, membership: &Membership) -> Vec<(&Shard, u64)> {
        let me = membership.peers.me.replica;
        let (mut own, mut others) = (self.load(me), self.candidates(membership, STEADY_AFTER));
        if !membership.spreads || others.iter().any(|(node, load)| (*load, *node) > (own, me)) {
            return Vec::new();
        }
        let share = self.data_shards().len() / (others.len() + 1);
        let moves = self.data_shards().iter().filter(|shard| shard.is_leader()).map_while(|shard| {
            own = own.checked_sub(1).filter(|left| *left >= share)?;
            Some((&**shard, take_one(&mut others, own)?))
        });
        moves.collect()
    }

    pub(super) async fn keep_leaders(&self, membership: &Membership) {
        if membership.standing.lock().is_stopping {
            return;
        }
        let unfit = self.unfit();
        let was_unfit = std::mem::replace(&mut membership.standing.lock().was_unfit, unfit.is_some());
        if let Some(reason) = unfit {
            if !was_unfit {
                tracing::warn!(reason, "this node leaves the leading of shards to others");
            }
            let fit = self.candidates(membership, Duration::ZERO);
            join_all(self.shards().iter().map(|shard| shard.step_back(|node| fit.contains_key(&node)))).await;
            // For a shard that this node can neither archive nor replicate, even an ineligible voter is the better leader.
            let corrupt = self.shards().iter().filter(|shard| self.unarchived_corruption(shard).is_some());
            join_all(corrupt.map(|shard| shard.step_back(|_| true))).await;
        } else if !self.surplus(membership).is_empty() {
            // One of them may have been told to stop since its last greeting.
            self.greet(membership).await;
            let moves = self.surplus(membership).into_iter();
            join_all(moves.map(|(shard, next)| shard.step_back(move |node| node == next))).await;
        }
    }

    /// From now on the others hand this node no shards, and it answers nothing ahead. What it archives last says so.
    pub(in crate::node) async fn begin_to_stop(&self) {
        if let Some(membership) = &self.0.membership {
            membership.standing.lock().is_stopping = true;
            join_all(self.shards().iter().map(|shard| shard.close_window_for_good())).await;
        }
    }

    /// Gives all shards away, for good.
    pub(in crate::node) async fn hand_over(&self) {
        let Some(membership) = &self.0.membership else { return };
        let mut others = self.candidates(membership, Duration::ZERO);
        // Shard 0 last, since it doesn't count.
        join_all(self.shards().iter().rev().map(|shard| {
            shard.hand_over(shard.is_leader().then(|| take_one(&mut others, usize::MAX)).flatten())
        }))
        .await;
    }
}
