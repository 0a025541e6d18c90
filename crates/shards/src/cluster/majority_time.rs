//! Orders an entry after everything that was acknowledged before its request, for clients that don't report the times they have seen.
//!
//! Every acknowledged entry has reached a majority, and every response of a peer carries its latest hybrid time. So a node that has heard
//! from a majority knows a time that is at least that of each such entry, and its proposals pass that time on (ADR 37).

use std::collections::BTreeSet;
use std::time::Duration;

use duramen_api::{Code, Error, Result};
use duramen_replication::peers::{Message, Peers};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::time::{Instant, timeout};

use super::Cluster;

/// After this time, this node's clock has passed every time that another node had used before.
const BEYOND_CLOCK_SKEW: Duration = Duration::from_millis(1500);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

impl Cluster {
    /// Advances this node's hybrid time past that of every entry that any shard had committed before the call. It takes one round trip.
    pub fn learn_majority_time(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Some(peers) = self.peers() else { return Ok(()) };
            if self.local.shards.placement().is_some() {
                self.learn_time_of_all_shards(peers).await;
                return Ok(());
            }
            let mut others = self.local.shards.members().voters;
            let majority = others.len() / 2 + 1;
            let mut heard = usize::from(others.remove(&peers.id()));
            // Every release responds to an empty list of heartbeats, and does nothing else.
            let request = Message::Heartbeats(Vec::new());
            let mut responses = FuturesUnordered::new();
            for peer in others {
                responses.push(peers.send(peer, &request, RESPONSE_TIMEOUT));
            }
            while heard < majority {
                let Some(response) = responses.next().await else {
                    let message = "this node cannot reach a majority of the cluster; try again";
                    return Err(Error::new(Code::Unavailable, message));
                };
                heard += usize::from(response.is_ok());
            }
            Ok(())
        })
    }

    /// Waits, for a limited time, to hear the time of a majority of every shard. With a replication factor, each shard has its own
    /// majority. Concurrent callers share one round of requests.
    async fn learn_time_of_all_shards(&self, peers: &Peers) {
        let asked = Instant::now();
        let learn = async {
            let mut last_round = self.last_time_round.lock().await;
            let begun = Instant::now();
            if *last_round > Some(asked) {
                return;
            }
            if !self.hear_every_majority(peers).await {
                drop(last_round);
                return std::future::pending().await;
            }
            *last_round = Some(begun);
        };
        // One shard without a majority must not stop the commits of all others.
        let _ = timeout(BEYOND_CLOCK_SKEW, learn).await;
    }

    async fn hear_every_majority(&self, peers: &Peers) -> bool {
        let shards = &self.local.shards;
        let mut heard = BTreeSet::from([peers.id()]);
        let members = shards.members().replicas;
        let request = Message::Heartbeats(Vec::new());
        let mut responses = FuturesUnordered::new();
        for &peer in members.difference(&heard) {
            responses.push(
                peers.send(peer, &request, RESPONSE_TIMEOUT).map(move |response| response.ok().map(|_| peer)),
            );
        }
        loop {
            // An outdated map may name voters that have missed an entry.
            let map = shards.placement().filter(|map| map.version >= self.router.routes.newest_map_version());
            if members.is_subset(&heard)
                || map.is_some_and(|map| {
                    map.shards.values().all(|shard| shard.has_majority(|node| heard.contains(node)))
                })
            {
                return true;
            }
            let Some(response) = responses.next().await else { return false };
            heard.extend(response);
        }
    }
}
