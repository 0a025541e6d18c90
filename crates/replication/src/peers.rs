//! The other nodes of a cluster: their identities and addresses, and the RPCs to them.

mod fence;
#[cfg(test)]
mod golden;
mod heartbeats;
mod hello;
mod message;
mod placement;
mod replica_id;
mod status;
mod tcp;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use duramen_types::{ClusterId, DecodeError, FeatureLevel, HybridTime, Index, ShardId};
use futures::future::BoxFuture;
use parking_lot::RwLock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::time::HybridClock;

#[doc(hidden)]
pub use crate::compat::peers::*;
pub use fence::{Fence, REPLACE_ADVICE, SALVAGE_ADVICE};
pub use heartbeats::{bundle, unbundle};
pub use hello::{Capabilities, Hello, KafkaAddresses, Levels};
pub use message::{Message, QuietShard, ShardMessage, ShardRpc, decode_number, encode_number};
pub use placement::{NodePlacement, ReplicaRole};
pub use replica_id::ReplicaId;
pub use status::{KnownPeer, PeerStatus, ReplicaReport};
pub use tcp::Tcp;
pub(crate) use wire::Chunks;
pub use wire::{Envelope, MessageKind, PeerResponse, RequestKind, decode_response, encode_response};

/// A node that has been silent for this long counts as unreachable.
pub const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);
/// A node may reappear at another address after it has been silent at its old address for this long.
const ADDRESS_CHANGE_DELAY: Duration = Duration::from_millis(2500);
/// The number of shards that may send missed entries to one node concurrently.
const MAX_CATCHING_UP_SHARDS: usize = 2;
/// After a node has forwarded an append or asked for a read barrier, it is told of each commit at once for this long. That doubles the
/// requests to it. If a commit takes longer, a short delay of the notification no longer matters.
const COMMIT_INTEREST_DURATION: Duration = Duration::from_millis(20);

/// Carries requests to other nodes.
pub trait Transport: fmt::Debug + Send + Sync {
    fn send(
        &self,
        address: &str,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, RpcError>>;

    /// Like [`Self::send`], for a request in several chunks that may wait behind large requests. Such requests should arrive in order.
    fn send_bulk(
        &self,
        address: &str,
        chunks: Vec<Bytes>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, RpcError>> {
        self.send(address, chunks.concat().into(), timeout)
    }

    /// Like [`Self::send`], for a shard call. Neither it nor its response, which may be large, should delay replication.
    fn send_call(
        &self,
        address: &str,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, RpcError>> {
        self.send(address, request, timeout)
    }
}

/// A transport that can also listen: TCP, or a simulation of it.
pub trait Network: Transport {
    /// Binds the address at which peers reach this node.
    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Port>>>;
}

/// A bound address that doesn't serve requests yet.
pub trait Port: Send {
    fn address(&self) -> String;

    /// Serves peers until `stop` is cancelled, and then finishes the requests in flight.
    fn serve(
        self: Box<Self>,
        handler: Arc<dyn RequestHandler>,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()>;
}

/// Handles the requests of other nodes.
pub trait RequestHandler: Send + Sync {
    fn answer(&self, request: Bytes) -> BoxFuture<'static, Bytes>;
}

/// Why a request got no successful response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// The request was never sent, so it had no effect.
    #[error("{0}")]
    Unsent(String),
    /// The request may have had an effect.
    #[error("{0}")]
    Lost(String),
    /// The peer rejected the request.
    #[error("{0}")]
    Refused(String),
}

/// This node's identity in its cluster.
#[derive(Debug, Clone)]
pub struct LocalIdentity {
    pub cluster: ClusterId,
    pub replica: u64,
    pub address: String,
    pub process: u64,
}

impl LocalIdentity {
    pub const fn id(&self) -> ReplicaId {
        ReplicaId::new(self.replica)
    }
}

/// A status names an address that its sender can't have moved to yet, so two processes may share one id.
#[derive(Debug, thiserror::Error)]
#[error(
    "node {replica} was recently active at {previous_address}, and can only move to a new address after it \
     has stopped there"
)]
pub struct AddressConflict {
    replica: ReplicaId,
    previous_address: String,
}

/// What this node knows about another node.
#[derive(Debug, Clone, Default)]
pub struct Peer {
    pub address: String,
    /// When the peer last sent its status, on the monotonic clock.
    pub heard: Option<Duration>,
    /// The peer's latest status. This node exchanges no entries or votes with a peer before it has a status, because that may reveal that
    /// this node's data directory is outdated.
    pub greeting: Option<Arc<PeerStatus>>,
    /// See [`KnownPeer::kept`].
    pub kept: Vec<u64>,
    /// Total bytes of the requests that this process has sent to the peer.
    pub sent: u64,
    /// The feature levels that came with `greeting`.
    levels: Levels,
    capabilities: Capabilities,
    /// See [`Hello::predecessors`].
    predecessors: Option<BTreeSet<ReplicaId>>,
    /// Since when every status of the peer has said that it can't store entries.
    broken_since: Option<Duration>,
    /// When the peer last made a request after which it waits for a commit.
    awaited: Option<Duration>,
    catching_up: Option<Arc<Semaphore>>,
}

impl Peer {
    fn advance_kept(&mut self, ends: impl IntoIterator<Item = u64>) {
        for (shard, end) in ends.into_iter().enumerate() {
            match self.kept.get_mut(shard) {
                Some(kept) => *kept = end.max(*kept),
                None => self.kept.push(end),
            }
        }
    }
}

/// The other nodes of this one's cluster.
#[derive(Debug)]
pub struct Peers {
    pub me: LocalIdentity,
    /// The address at which peers reach this node. It starts as the configured one, and changes if the node reaches itself at an address
    /// that its peers know.
    address: RwLock<String>,
    transport: Arc<dyn Transport>,
    clock: Arc<HybridClock>,
    known: RwLock<BTreeMap<ReplicaId, Peer>>,
    /// When the node started, on the monotonic clock.
    started: Duration,
    heartbeats: heartbeats::Bundles,
    /// The message that says why this node is fenced.
    pub barred: OnceLock<String>,
    /// The cause of `barred`.
    fence: OnceLock<Fence>,
}

impl Peers {
    pub fn new(me: LocalIdentity, transport: Arc<dyn Transport>, clock: Arc<HybridClock>) -> Self {
        Self {
            address: RwLock::new(me.address.clone()),
            started: clock.wall().monotonic(),
            me,
            transport,
            clock,
            known: RwLock::default(),
            heartbeats: heartbeats::Bundles::default(),
            barred: OnceLock::new(),
            fence: OnceLock::new(),
        }
    }

    /// This node's id.
    pub const fn id(&self) -> ReplicaId {
        self.me.id()
    }

    /// The address at which peers reach this node.
    pub fn address(&self) -> String {
        self.address.read().clone()
    }

    /// Takes this node out of its cluster: it sends and accepts nothing any more, and exits. Returns the message of the first fence.
    pub fn fence(&self, fence: Fence) -> String {
        let fence = self.fence.get_or_init(|| fence);
        let node = self.id();
        let next = if fence.allows_rejoin() {
            ". After a restart, the node moves its files to `.lost` and rejoins as a new member"
        } else {
            ""
        };
        self.barred.get_or_init(|| format!("node {node} can't stay in its cluster: {fence}{next}")).clone()
    }

    /// Why this node is fenced, if it is.
    pub fn fenced(&self) -> Option<&Fence> {
        self.fence.get()
    }

    /// Sends a request to a peer, and returns the body of its response.
    pub async fn send(
        &self,
        replica: ReplicaId,
        message: &Message,
        timeout: Duration,
    ) -> Result<Bytes, RpcError> {
        let (kind, body) = message.encode();
        self.send_encoded(replica, kind, body, timeout).await
    }

    /// Like [`Self::send`], for a request that is encoded already.
    pub(crate) async fn send_encoded(
        &self,
        replica: ReplicaId,
        kind: impl Into<MessageKind>,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RpcError> {
        let address = self.address_for(replica, body.len())?;
        self.send_to_address(&address, Some(replica), kind.into(), body, timeout).await
    }

    /// Sends an `AppendEntries` request without copying its chunks. See [`Transport::send_bulk`].
    pub(crate) async fn send_bulk(
        &self,
        replica: ReplicaId,
        body: Chunks,
        timeout: Duration,
    ) -> Result<Bytes, RpcError> {
        let address = self.address_for(replica, body.bytes())?;
        let request =
            self.envelope(Some(replica), RequestKind::Append.into(), Bytes::new())?.encode_with(body);
        self.open_response(&address, &self.transport.send_bulk(&address, request, timeout).await?)
    }

    /// The address to which a request for a peer may be sent. Counts the request's `bytes` as sent.
    fn address_for(&self, replica: ReplicaId, bytes: usize) -> Result<String, RpcError> {
        match self.known.write().get_mut(&replica) {
            Some(peer) if peer.kept.first() == Some(&status::EXCLUDED) => {
                Err(RpcError::Unsent(format!("node {replica} is excluded from the cluster")))
            }
            Some(peer) if peer.greeting.is_some() => {
                peer.sent += bytes as u64;
                Ok(peer.address.clone())
            }
            _ => Err(RpcError::Unsent(format!("no status has been received from node {replica} yet"))),
        }
    }

    async fn send_to_address(
        &self,
        address: &str,
        to: Option<ReplicaId>,
        kind: MessageKind,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RpcError> {
        let request = self.envelope(to, kind, body)?.encode();
        let response = match kind {
            MessageKind::ShardCall => self.transport.send_call(address, request, timeout),
            _ => self.transport.send(address, request, timeout),
        };
        self.open_response(address, &response.await?)
    }

    /// Fails if this node is fenced.
    fn envelope(&self, to: Option<ReplicaId>, kind: MessageKind, body: Bytes) -> Result<Envelope, RpcError> {
        if let Some(reason) = self.barred.get() {
            return Err(RpcError::Unsent(reason.clone()));
        }
        Ok(Envelope {
            kind,
            cluster: Some(self.me.cluster),
            to: to.map_or(0, ReplicaId::get),
            from: self.me.replica,
            time: self.clock.latest(),
            body,
        })
    }

    /// Adopts the hybrid time of a peer's response, and returns its body.
    fn open_response(&self, address: &str, response: &Bytes) -> Result<Bytes, RpcError> {
        let (time, response) =
            decode_response(response).map_err(|error| undecodable_response(address, &error))?;
        self.clock.adopt(time);
        response.map_err(RpcError::Refused)
    }

    /// Sends this node's status to `address`, and returns the status of the node there.
    pub async fn exchange_status(
        &self,
        address: &str,
        own: &Hello,
        timeout: Duration,
    ) -> Result<Hello, RpcError> {
        let expected =
            self.known.read().iter().find(|(_, peer)| peer.address == address).map(|(replica, _)| *replica);
        let send = |kind, body| self.send_to_address(address, expected, kind, body, timeout);
        let other = hello::exchange(address, own, send).await?;
        if other.status.process == self.me.process {
            address.clone_into(&mut self.address.write());
        }
        Ok(other)
    }

    /// Records the status of a peer. `at` is the address at which it responded, if this node asked.
    pub fn record_status(
        &self,
        status: Arc<PeerStatus>,
        levels: Levels,
        at: Option<&str>,
    ) -> Result<(), AddressConflict> {
        status.known.iter().for_each(|known| self.merge(known));
        let replica = status.id();
        let mut known = self.known.write();
        let peer = known.entry(replica).or_default();
        // A node that listens on all interfaces doesn't know its own address at first.
        let is_unspecified =
            status.address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified());
        let has_new_address = peer.greeting.as_ref().is_none_or(|last| last.address != status.address);
        let is_other_process = peer.greeting.as_ref().is_some_and(|last| last.process != status.process);
        let is_elsewhere = at.unwrap_or(&status.address) != peer.address;
        if is_other_process && is_elsewhere && self.was_heard_within(peer, ADDRESS_CHANGE_DELAY) {
            return Err(AddressConflict { replica, previous_address: peer.address.clone() });
        }
        if let Some(address) = at.or((has_new_address && !is_unspecified).then_some(&status.address)) {
            address.clone_into(&mut peer.address);
        }
        if peer.heard.is_some() && !self.was_heard_within(peer, UNREACHABLE_AFTER) {
            tracing::info!(node = replica.number(), address = peer.address, "a peer is reachable again");
        }
        peer.advance_kept(status.reports.iter().map(|report| report.kept));
        peer.levels = if is_other_process { levels } else { peer.levels.merged(levels) };
        peer.heard = Some(self.clock.wall().monotonic());
        peer.greeting = Some(status);
        Ok(())
    }

    /// Records the capabilities that came with a peer's latest status.
    pub fn record_capabilities(&self, replica: ReplicaId, capabilities: Capabilities) {
        if let Some(peer) = self.known.write().get_mut(&replica) {
            peer.capabilities = capabilities;
        }
    }

    /// Records whether the peer's latest status says that it can't store entries.
    #[doc(hidden)]
    pub fn record_broken(&self, replica: ReplicaId, is_broken: bool) {
        if let Some(peer) = self.known.write().get_mut(&replica) {
            let since = peer.broken_since.unwrap_or_else(|| self.clock.wall().monotonic());
            peer.broken_since = is_broken.then_some(since);
        }
    }

    /// Whether the peer has been unable to store entries for `age`.
    #[doc(hidden)]
    pub fn is_broken_for(&self, replica: ReplicaId, age: Duration) -> bool {
        let since = self.known.read().get(&replica).and_then(|peer| peer.broken_since);
        since.is_some_and(|since| self.clock.wall().monotonic().saturating_sub(since) >= age)
    }

    /// Records [`Hello::predecessors`].
    #[doc(hidden)]
    pub fn record_predecessors(&self, replica: ReplicaId, predecessors: BTreeSet<ReplicaId>) {
        if let Some(peer) = self.known.write().get_mut(&replica) {
            peer.predecessors = Some(predecessors);
        }
    }

    /// Whether a peer has joined at the address of `former`. If its release doesn't report that, it is assumed.
    #[doc(hidden)]
    pub fn is_successor(&self, replica: ReplicaId, former: ReplicaId) -> bool {
        let known = self.known.read();
        known
            .get(&replica)
            .and_then(|peer| peer.predecessors.as_ref())
            .is_none_or(|all| all.contains(&former))
    }

    /// The capabilities in the peer's latest status, or none.
    pub fn capabilities_of(&self, replica: ReplicaId) -> Capabilities {
        self.known.read().get(&replica).map(|peer| peer.capabilities).unwrap_or_default()
    }

    /// Merges what another node knows about a peer, or what this node stored before it restarted.
    pub fn merge(&self, other: &KnownPeer) {
        if other.replica != self.me.replica {
            let mut known = self.known.write();
            let peer = known.entry(other.id()).or_default();
            if peer.address.is_empty() {
                peer.address.clone_from(&other.address);
            }
            peer.advance_kept(other.kept.iter().copied());
        }
    }

    /// Other addresses at which a silent peer may be found: those at which the remaining peers reach it.
    ///
    /// Two nodes that move at the same time have no other way to find each other. An address is adopted only once the peer has responded
    /// there, because it may be valid only in the reporter's network.
    #[doc(hidden)]
    pub fn reported_addresses(&self) -> BTreeSet<(ReplicaId, String)> {
        let known = self.known.read();
        let is_heard = |peer: &Peer| self.was_heard_within(peer, ADDRESS_CHANGE_DELAY);
        let mut reported = BTreeSet::new();
        for (node, silent) in known.iter().filter(|(_, peer)| !is_heard(peer)) {
            let statuses = known.values().filter(|peer| is_heard(peer)).flat_map(|peer| &peer.greeting);
            let reports = statuses
                .filter(|status| status.reaches.contains(&node.get()))
                .flat_map(|status| &status.known)
                .filter(|report| report.id() == *node && report.address != silent.address);
            reported.extend(reports.map(|report| (*node, report.address.clone())));
        }
        reported
    }

    /// The end of the entries of a shard that a peer is known to have committed and synced.
    pub(crate) fn committed_end(&self, replica: ReplicaId, shard: ShardId) -> Index {
        let known = self.known.read();
        known
            .get(&replica)
            .and_then(|peer| peer.kept.get(usize::from(shard.get())).copied())
            .map_or(Index::ZERO, Index::new)
    }

    /// Notes that a node has acknowledged a shard's committed entries before `end`.
    pub fn record_committed_end(&self, replica: ReplicaId, shard: ShardId, end: Index) {
        if let Some(peer) = self.known.write().get_mut(&replica) {
            peer.advance_kept(std::iter::repeat_n(0, usize::from(shard.get())).chain([end.get()]));
        }
    }

    /// Sends the node no entries any more, because they would replace records that only it may have.
    ///
    /// Status messages and `peers.json` propagate the exclusion, and the node fences itself when it learns of it.
    pub fn exclude(&self, replica: ReplicaId) {
        self.known.write().entry(replica).or_default().advance_kept([status::EXCLUDED]);
    }

    /// Notes that the peer is waiting for its own replica to learn of a commit.
    pub fn note_commit_interest(&self, replica: ReplicaId) {
        if let Some(peer) = self.known.write().get_mut(&replica) {
            peer.awaited = Some(self.clock.wall().monotonic());
        }
    }

    pub(crate) fn has_commit_interest(&self, replica: ReplicaId) -> bool {
        let awaited = self.known.read().get(&replica).and_then(|peer| peer.awaited);
        awaited.is_some_and(|at| self.clock.wall().monotonic() < at + COMMIT_INTEREST_DURATION)
    }

    /// Waits for a permit to send missed entries of one shard to the peer.
    pub(crate) async fn catch_up_permit(&self, replica: ReplicaId) -> Option<OwnedSemaphorePermit> {
        let new = || Arc::new(Semaphore::new(MAX_CATCHING_UP_SHARDS));
        let permits = Arc::clone(self.known.write().get_mut(&replica)?.catching_up.get_or_insert_with(new));
        permits.acquire_owned().await.ok()
    }

    pub fn remove(&self, replica: ReplicaId) {
        self.known.write().remove(&replica);
    }

    /// Whether any peer is configured with a lease shorter than `lease`.
    pub fn has_shorter_lease(&self, lease: Duration) -> bool {
        self.known
            .read()
            .values()
            .filter_map(|peer| peer.greeting.as_ref())
            .any(|status| status.lease < lease)
    }

    /// The latest status of a peer.
    pub fn status_of(&self, replica: ReplicaId) -> Option<Arc<PeerStatus>> {
        self.known.read().get(&replica)?.greeting.clone()
    }

    /// The feature levels in the latest status of a peer.
    pub fn levels_of(&self, replica: ReplicaId) -> Option<Levels> {
        self.known.read().get(&replica).filter(|peer| peer.greeting.is_some()).map(|peer| peer.levels)
    }

    /// The levels that came with a status, completed with those that the same process has reported before.
    ///
    /// They differ if the status was delayed, or if it has the old encoding because a `Hello` was corrupted in transit.
    pub fn merged_levels(&self, status: &PeerStatus, levels: Levels) -> Levels {
        let known = self.known.read();
        let is_same_process =
            |peer: &&Peer| peer.greeting.as_ref().is_some_and(|last| last.process == status.process);
        known.get(&status.id()).filter(is_same_process).map_or(levels, |peer| peer.levels.merged(levels))
    }

    /// Stops exchanging entries and votes with a peer until its next status is recorded.
    pub fn undo_handshake(&self, replica: ReplicaId) {
        if let Some(peer) = self.known.write().get_mut(&replica) {
            peer.greeting = None;
            peer.levels = Levels::default();
        }
    }

    /// A copy of what is known about every peer.
    pub fn table(&self) -> BTreeMap<ReplicaId, Peer> {
        self.known.read().clone()
    }

    /// Whether the peer has been silent for `age`. Silence counts from this node's start at the earliest.
    pub fn is_silent_for(&self, replica: ReplicaId, age: Duration) -> bool {
        let heard = self.known.read().get(&replica).and_then(|peer| peer.heard).unwrap_or(self.started);
        self.clock.wall().monotonic().saturating_sub(heard) >= age
    }

    /// Whether the node was heard from within `age`.
    pub fn was_heard_within(&self, peer: &Peer, age: Duration) -> bool {
        let now = self.clock.wall().monotonic();
        peer.heard.is_some_and(|heard| now.saturating_sub(heard) < age)
    }
}

fn undecodable_response(address: &str, error: &DecodeError) -> RpcError {
    RpcError::Lost(format!("cannot decode the response from {address}: {error}"))
}

/// Requests the status of the node at `address`, on behalf of a node that belongs to no cluster yet.
pub async fn request_status(
    transport: &dyn Transport,
    address: &str,
    supported: FeatureLevel,
    timeout: Duration,
) -> Result<Hello, RpcError> {
    let own = Hello::new(PeerStatus::default(), Levels { supported, ..Levels::default() });
    hello::exchange(address, &own, |kind, body| send_anonymously(transport, address, kind, body, timeout))
        .await
}

/// Sends a request on behalf of a node that belongs to no cluster yet, and returns the body of the response.
pub async fn send_before_joining(
    transport: &dyn Transport,
    address: &str,
    message: &Message,
    timeout: Duration,
) -> Result<Bytes, RpcError> {
    let (kind, body) = message.encode();
    send_anonymously(transport, address, kind, body, timeout).await
}

pub(crate) async fn send_anonymously(
    transport: &dyn Transport,
    address: &str,
    kind: MessageKind,
    body: Bytes,
    timeout: Duration,
) -> Result<Bytes, RpcError> {
    let request = Envelope { kind, cluster: None, to: 0, from: 0, time: HybridTime::ZERO, body };
    let response = transport.send(address, request.encode(), timeout).await?;
    decode_response(&response)
        .map_err(|error| undecodable_response(address, &error))?
        .1
        .map_err(RpcError::Refused)
}
