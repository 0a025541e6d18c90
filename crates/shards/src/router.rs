//! Sends an operation on a shard to a node that has the shard (ADR 47).
//!
//! Each call is defined beside the component that executes it. An unavailable shard is always an error, and never an empty result.

mod announcement;
mod handlers;
mod routes;
#[cfg(test)]
mod tests;
mod wire;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_api::{Code, Error, Result};
use duramen_replication::peers::{Message, Peers, ReplicaId, ReplicaRole, RpcError};
use duramen_types::ShardId;
use futures::future::BoxFuture;
use prost::Message as _;
use tokio::time::{Instant, sleep};

pub(crate) use self::announcement::{Announcement, LedShard, OpenWindow, ReplicaProgress};
pub use self::handlers::Handlers;
use self::routes::Routes;
use self::wire::WireRequest;
pub use self::wire::{Executor, Method, WireEntryId, WireName, WireOffsets, WireResult, malformed};
use crate::shard_map::ShardMap;

/// The last resort, for a node that is reachable but never responds.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// A node gets no calls after this much silence. Its status arrives every two seconds, even while another node is down.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a call looks for a node that accepts it, unless four leases are longer.
const MIN_ROUTING_TIMEOUT: Duration = Duration::from_secs(2);
const ROUTE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The request of an operation that runs on a replica of one shard.
pub trait ShardCall: prost::Message + Default + 'static {
    const METHOD: Method;
    type Response: prost::Message + Default;
}

#[derive(Debug)]
pub struct Router {
    shards: ShardMap,
    peers: Option<Arc<Peers>>,
    /// `node.zone`, or empty.
    pub(crate) zone: String,
    /// `cluster.lease`.
    lease: Duration,
    pub(crate) routes: Routes,
    pub handlers: Handlers,
}

impl Router {
    pub(crate) fn new(shards: ShardMap, peers: Option<Arc<Peers>>, zone: String, lease: Duration) -> Self {
        Self { shards, peers, zone, lease, routes: Routes::default(), handlers: Handlers::default() }
    }

    /// Executes the call on a voter of the shard.
    ///
    /// It fails with [`Code::Unavailable`] if none accepts it, and with [`Code::UnknownOutcome`] if the response to a write is lost.
    pub(crate) async fn call<C: ShardCall>(&self, shard: ShardId, call: &C) -> Result<C::Response> {
        let response = self.send(shard, C::METHOD, encode(shard, call)).await?;
        WireResult::decode(response).map_err(malformed)?.open()
    }

    /// Executes a repeatable call on the replica of one node, which may be this one.
    pub async fn call_node<C: ShardCall>(
        &self,
        node: ReplicaId,
        shard: ShardId,
        call: &C,
    ) -> Result<C::Response> {
        let failed = |reason: &dyn Display| {
            Error::new(Code::Unavailable, format!("the request to node {node} failed: {reason}"))
        };
        let request = encode(shard, call);
        let response = match self.peers.as_ref().filter(|peers| peers.id() != node) {
            Some(peers) => {
                let message = Message::ShardCall(request);
                tokio::select! {
                    biased;
                    response = peers.send(node, &message, CALL_TIMEOUT) => response.map_err(|error| failed(&error))?,
                    reason = self.abandonment(peers, shard, node, ReplicaRole::Learner) => return Err(failed(&reason)),
                }
            }
            None => {
                let response = self.handlers.execute(request, |shard, _| self.shards.get(shard).cloned());
                response.await.ok_or_else(|| failed(&"it is shutting down"))?
            }
        };
        WireResult::decode(response).map_err(malformed)?.open()
    }

    pub fn is_reachable(&self, node: ReplicaId) -> bool {
        self.peers
            .as_ref()
            .is_none_or(|peers| node == peers.id() || !peers.is_silent_for(node, SILENCE_TIMEOUT))
    }

    /// The reachable node that has announced itself as the shard's leader.
    pub fn leader_of(&self, shard: ShardId) -> Option<ReplicaId> {
        self.routes.leader(shard).map(|(node, _)| node).filter(|node| self.is_reachable(*node))
    }

    /// What that node has announced about the shard.
    pub(crate) fn report_of(&self, shard: ShardId) -> Option<LedShard> {
        self.routes.report_of(self.leader_of(shard)?, shard)
    }

    fn send(&self, shard: ShardId, method: Method, request: Bytes) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            let deadline = Instant::now() + MIN_ROUTING_TIMEOUT.max(4 * self.lease);
            loop {
                // The shard may have moved here since the caller chose its route.
                let leads = self.shards.get(shard).is_some_and(|shard| shard.is_leader());
                if let Some(peers) = self.peers.as_ref()
                    && !leads
                    && let Some(response) = self.try_voters(peers, shard, method, &request).await?
                {
                    return Ok(response);
                }
                let local =
                    self.handlers.execute(request.clone(), |shard, _| self.shards.serving(shard).cloned());
                if let Some(response) = local.await {
                    return Ok(response);
                }
                if Instant::now() >= deadline {
                    let message = format!(
                        "no reachable node serves shard {shard}; try again, or check `duramenctl cluster status`"
                    );
                    return Err(Error::new(Code::Unavailable, message));
                }
                sleep(ROUTE_POLL_INTERVAL).await;
            }
        })
    }

    /// `None` if no voter has responded, and the call may be sent again.
    async fn try_voters(
        &self,
        peers: &Peers,
        shard: ShardId,
        method: Method,
        request: &Bytes,
    ) -> Result<Option<Bytes>> {
        let mut voters = self.routes.voters(shard);
        if method == Method::FetchBatches && !self.zone.is_empty() {
            voters.sort_by_cached_key(|(node, _)| {
                peers.status_of(*node).is_none_or(|status| status.zone != self.zone)
            });
        }
        // An ineligible node may be about to stop.
        voters.sort_by_cached_key(|(node, _)| {
            peers.status_of(*node).is_some_and(|status| status.unfit.is_some())
        });
        let message = Message::ShardCall(request.clone());
        for (node, role) in voters {
            if node == peers.id() || peers.is_silent_for(node, SILENCE_TIMEOUT) {
                continue;
            }
            let response = tokio::select! {
                biased;
                response = peers.send(node, &message, CALL_TIMEOUT) => response,
                reason = self.abandonment(peers, shard, node, role) => Err(RpcError::Lost(reason.to_owned())),
            };
            match response {
                Ok(response) => return Ok(Some(response)),
                Err(RpcError::Lost(reason)) if !method.is_repeatable() => {
                    return Err(lost(shard, node, &reason));
                }
                Err(error) => {
                    tracing::debug!(%shard, %node, ?method, %error, "a shard call failed; trying another node")
                }
            }
        }
        Ok(None)
    }

    /// Waits until a response from `node` is unlikely, and returns why. TCP would take much longer to report a frozen or isolated node.
    async fn abandonment(
        &self,
        peers: &Peers,
        shard: ShardId,
        node: ReplicaId,
        role: ReplicaRole,
    ) -> &'static str {
        // A healthy leader that hands over announces its new role, and then finishes its calls.
        let is_deposed = || {
            let voters = self.routes.voters(shard);
            matches!(role, ReplicaRole::Leader(_))
                && voters.iter().skip(1).any(|voter| *voter == (node, role))
        };
        loop {
            sleep(ROUTE_POLL_INTERVAL).await;
            if peers.is_silent_for(node, SILENCE_TIMEOUT) {
                return "it is unreachable";
            }
            if is_deposed() {
                sleep(self.lease).await;
                if is_deposed() {
                    return "it was replaced as the leader";
                }
            }
        }
    }
}

fn encode<C: ShardCall>(shard: ShardId, call: &C) -> Bytes {
    let request = WireRequest {
        method: C::METHOD as u32,
        shard: shard.get().into(),
        body: call.encode_to_vec().into(),
    };
    request.encode_to_vec().into()
}

fn lost(shard: ShardId, node: ReplicaId, reason: &str) -> Error {
    let message = format!(
        "shard {shard}: node {node} has not responded ({reason}); the change may or may not have been made. \
         Check the current state before you retry"
    );
    Error::new(Code::UnknownOutcome, message)
}
