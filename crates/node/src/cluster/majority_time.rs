//! Orders an entry after everything that was acknowledged before its request, for clients that don't report the times they have seen.
//!
//! Every acknowledged entry has reached a majority, and every response of a peer carries its latest hybrid time. So a node that has heard
//! from a majority knows a time that is at least that of each such entry, and its proposals pass that time on (ADR 37).

use std::time::Duration;

use duramen_api::{Code, Error, Result};
use duramen_replication::peers::Message;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;

use super::Cluster;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

impl Cluster {
    /// Advances this node's hybrid time past that of every entry that any shard had committed before the call. It takes one round trip.
    pub(crate) fn learn_majority_time(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Some(peers) = self.peers() else { return Ok(()) };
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
}
