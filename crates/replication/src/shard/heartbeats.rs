//! The one heartbeat timer of all of a node's shards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use openraft::Instant as _;
use openraft_rt_tokio::TokioInstant;
use tokio::time::Instant;

use super::{BEATS, Shard};
use crate::peers::{Message, Peers, QuietShard, ReplicaId};

/// If all shards are quiet, the timer runs this many times slower. A message may still be a lease late before an election starts.
const QUIET_SLOWDOWN: u32 = 3;

/// Sends heartbeats for active shards and `QuietShards` for the others, until it is dropped. Calls `after_beat` each time.
pub async fn send_heartbeats(shards: &[Arc<Shard>], peers: &Peers, lease: Duration, after_beat: impl Fn()) {
    let interval = lease / BEATS;
    let mut announcements = FuturesUnordered::new();
    loop {
        let mut quiet = BTreeMap::<ReplicaId, Vec<_>>::new();
        // While `cluster.lease` is being changed node by node, a peer may start an election sooner than this node would.
        let mut may_slow_down = !peers.has_shorter_lease(lease);
        for shard in shards {
            // A `local` append must not have to wait for followers to renew the lease.
            if shard.is_leader() && shard.has_open_window() {
                shard.leader_lease.wake().await;
            }
            match shard.leader_lease.beat(Some(peers)).await {
                Some(last) => {
                    for follower in
                        shard.replica_set().replicas.into_iter().filter(|node| *node != peers.id())
                    {
                        quiet
                            .entry(follower)
                            .or_default()
                            .push((&**shard, QuietShard { shard: shard.id, last }));
                    }
                }
                None => may_slow_down &= shard.follows_quiet_leader() || !shard.is_member(),
            }
            shard.check_contact();
        }
        after_beat();
        announcements.extend(
            quiet.into_iter().map(|(to, shards)| announce(peers, to, shards, interval * QUIET_SLOWDOWN)),
        );
        let next = Instant::now() + if may_slow_down { interval * QUIET_SLOWDOWN } else { interval };
        while let Ok(Some(())) = tokio::time::timeout_at(next, announcements.next()).await {}
        tokio::time::sleep_until(next).await;
    }
}

/// Tells a follower which shards are quiet, and wakes those that it doesn't confirm.
async fn announce(peers: &Peers, to: ReplicaId, shards: Vec<(&Shard, QuietShard)>, timeout: Duration) {
    let message = Message::QuietShards(shards.iter().map(|(_, claim)| *claim).collect());
    let sent = TokioInstant::now();
    let confirmations = peers.send(to, &message, timeout).await.unwrap_or_default();
    for (position, (shard, claim)) in shards.into_iter().enumerate() {
        if confirmations.get(position) == Some(&1) {
            shard.leader_lease.quiescence.confirm(to, claim.last, sent);
        } else {
            shard.leader_lease.wake().await;
        }
    }
}
