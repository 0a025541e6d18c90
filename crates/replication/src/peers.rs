//! The other nodes of a cluster: their identities and addresses, and the RPCs to them.

mod fence;
#[cfg(test)]
mod golden;
mod greeting;
mod heartbeats;
mod message;
mod tcp;
mod wire;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use duramen_types::{ClusterId, DecodeError, ShardId};
use futures::future::BoxFuture;
use parking_lot::RwLock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::time::HybridClock;

pub use fence::{Fence, REPLACE_ADVICE, SALVAGE_ADVICE};
pub use greeting::{Greeting, Known, Report};
pub use heartbeats::{bundle, unbundle};
pub use message::{Message, ShardMessage, decode_number, encode_number};
pub use tcp::Tcp;
pub use wire::{Answer, Kind, Request, decode_answer, encode_answer};

/// A node that has been silent for this long counts as unreachable.
pub const AWAY_AFTER: Duration = Duration::from_secs(5);
/// A node may reappear at another address after it has been silent at its old address for this long.
const ADDRESS_CHANGE_DELAY: Duration = Duration::from_millis(2500);
/// The number of shards that may send missed entries to one node concurrently.
const MAX_CATCHING_UP_SHARDS: usize = 2;
/// A node that has forwarded an append or served a read is likely to do so again within this time.
const COMMIT_INTEREST_DURATION: Duration = Duration::from_secs(1);

/// Carries requests to other nodes.
pub trait Transport: fmt::Debug + Send + Sync {
    fn send(
        &self,
        address: &str,
        request: Bytes,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, Failed>>;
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
    fn serve(self: Box<Self>, answers: Arc<dyn Answers>, stop: CancellationToken) -> BoxFuture<'static, ()>;
}

/// Handles the requests of other nodes.
pub trait Answers: Send + Sync {
    fn answer(&self, request: Bytes) -> BoxFuture<'static, Bytes>;
}

/// Why a request got no successful response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failed {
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
pub struct Me {
    pub cluster: ClusterId,
    pub replica: u64,
    pub address: String,
    pub process: u64,
}

/// What this node knows about another node.
#[derive(Debug, Clone, Default)]
pub struct Peer {
    pub address: String,
    /// When the peer last sent its status, on the monotonic clock.
    pub heard: Option<Duration>,
    /// The peer's latest status. This node exchanges no entries or votes with a peer before it has a status, because that may reveal that
    /// this node's data directory is outdated.
    pub greeting: Option<Arc<Greeting>>,
    /// See [`Known::kept`].
    pub kept: Vec<u64>,
    /// Total bytes of the requests that this process has sent to the peer.
    pub sent: u64,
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
    pub me: Me,
    /// The address at which peers reach this node. It starts as the configured one, and changes if the node reaches itself at an address
    /// that its peers know.
    address: RwLock<String>,
    transport: Arc<dyn Transport>,
    clock: Arc<HybridClock>,
    known: RwLock<BTreeMap<u64, Peer>>,
    /// When the node started, on the monotonic clock.
    started: Duration,
    heartbeats: heartbeats::PendingHeartbeats,
    /// The message that says why this node is fenced.
    pub barred: OnceLock<String>,
    /// The cause of `barred`.
    fence: OnceLock<Fence>,
}

impl Peers {
    pub fn new(me: Me, transport: Arc<dyn Transport>, clock: Arc<HybridClock>) -> Self {
        Self {
            address: RwLock::new(me.address.clone()),
            started: clock.wall().monotonic(),
            me,
            transport,
            clock,
            known: RwLock::default(),
            heartbeats: heartbeats::PendingHeartbeats::default(),
            barred: OnceLock::new(),
            fence: OnceLock::new(),
        }
    }

    /// The address at which peers reach this node.
    pub fn address(&self) -> String {
        self.address.read().clone()
    }

    /// Takes this node out of its cluster: it sends and accepts nothing any more, and exits. Returns the message of the first fence.
    pub fn fence(&self, fence: Fence) -> String {
        let fence = self.fence.get_or_init(|| fence);
        let node = shown(self.me.replica);
        let next = if fence.allows_rejoin() {
            ". After a restart it rejoins as a new member, and keeps its files in `.lost`"
        } else {
            ""
        };
        self.barred.get_or_init(|| format!("node {node} can't stay in its cluster: {fence}{next}")).clone()
    }

    /// Why this node is fenced, if it is.
    pub fn fenced(&self) -> Option<&Fence> {
        self.fence.get()
    }

    /// Sends a request to the node with this number, and returns the body of its response.
    pub async fn send(&self, replica: u64, message: &Message, limit: Duration) -> Result<Bytes, Failed> {
        let (kind, body) = message.encode();
        self.ask(replica, kind, body, limit).await
    }

    /// Like [`Self::send`], for a request that is encoded already. Replication uses it to avoid copying entries.
    pub async fn ask(&self, replica: u64, kind: Kind, body: Bytes, limit: Duration) -> Result<Bytes, Failed> {
        let address = match self.known.write().get_mut(&replica) {
            Some(peer) if peer.kept.first() == Some(&greeting::EXCLUDED) => {
                return Err(Failed::Unsent(format!("node {} is excluded from the cluster", shown(replica))));
            }
            Some(peer) if peer.greeting.is_some() => {
                peer.sent += body.len() as u64;
                peer.address.clone()
            }
            _ => return Err(Failed::Unsent(format!("node {} has not been heard from", shown(replica)))),
        };
        self.send_to_address(&address, replica, kind, body, limit).await
    }

    async fn send_to_address(
        &self,
        address: &str,
        to: u64,
        kind: Kind,
        body: Bytes,
        limit: Duration,
    ) -> Result<Bytes, Failed> {
        if let Some(reason) = self.barred.get() {
            return Err(Failed::Unsent(reason.clone()));
        }
        let request = Request {
            kind,
            cluster: Some(self.me.cluster),
            to,
            from: self.me.replica,
            time: self.clock.latest(),
            body,
        };
        let answer = self.transport.send(address, request.encode(), limit).await?;
        let (time, answer) =
            wire::decode_answer(&answer).map_err(|error| undecodable_response(address, &error))?;
        self.clock.adopt(time);
        answer.map_err(Failed::Refused)
    }

    /// Sends this node's status to `address`, and returns the status of the node there.
    pub async fn greet(&self, address: &str, greeting: Bytes, limit: Duration) -> Result<Greeting, Failed> {
        let expected = self
            .known
            .read()
            .iter()
            .find(|(_, peer)| peer.address == address)
            .map_or(0, |(replica, _)| *replica);
        let answer = self.send_to_address(address, expected, Kind::Greet, greeting, limit).await?;
        let greeting = Greeting::decode(&answer).map_err(|error| undecodable_response(address, &error))?;
        if greeting.process == self.me.process {
            address.clone_into(&mut self.address.write());
        }
        Ok(greeting)
    }

    /// Records the status of a peer. `at` is the address at which it responded, if this node asked. Rejects a second node with the same id.
    pub fn met(&self, greeting: Arc<Greeting>, at: Option<&str>) -> Result<(), String> {
        greeting.known.iter().for_each(|known| self.heard_of(known));
        let node = shown(greeting.replica);
        let mut known = self.known.write();
        let peer = known.entry(greeting.replica).or_default();
        // A node that listens on all interfaces doesn't know its own address at first.
        let is_vague =
            greeting.address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified());
        let is_news = peer.greeting.as_ref().is_none_or(|last| last.address != greeting.address);
        let is_other_process = peer.greeting.as_ref().is_some_and(|last| last.process != greeting.process);
        let is_elsewhere = at.unwrap_or(&greeting.address) != peer.address;
        if is_other_process && is_elsewhere && self.is_near(peer, ADDRESS_CHANGE_DELAY) {
            return Err(format!(
                "node {node} ran at {} a moment ago: it can only move once it is silent there",
                peer.address
            ));
        }
        if let Some(address) = at.or((is_news && !is_vague).then_some(&greeting.address)) {
            address.clone_into(&mut peer.address);
        }
        if peer.heard.is_some() && !self.is_near(peer, AWAY_AFTER) {
            tracing::info!(node, address = peer.address, "a node of the cluster is back");
        }
        peer.advance_kept(greeting.reports.iter().map(|report| report.kept));
        (peer.heard, peer.greeting) = (Some(self.clock.wall().monotonic()), Some(greeting));
        Ok(())
    }

    /// Merges what another node knows about a peer, or what this node stored before it restarted.
    pub fn heard_of(&self, told: &Known) {
        if told.replica != self.me.replica {
            let mut known = self.known.write();
            let peer = known.entry(told.replica).or_default();
            if peer.address.is_empty() {
                peer.address.clone_from(&told.address);
            }
            peer.advance_kept(told.kept.iter().copied());
        }
    }

    /// The end of the entries of a shard that a peer is known to have committed and synced.
    pub fn kept(&self, replica: u64, shard: ShardId) -> u64 {
        let known = self.known.read();
        known
            .get(&replica)
            .and_then(|peer| peer.kept.get(usize::from(shard.get())).copied())
            .unwrap_or_default()
    }

    /// Notes that a node has acknowledged a shard's committed entries before `end`.
    pub fn acknowledged(&self, replica: u64, shard: ShardId, end: u64) {
        if let Some(peer) = self.known.write().get_mut(&replica) {
            peer.advance_kept(std::iter::repeat_n(0, usize::from(shard.get())).chain([end]));
        }
    }

    /// Sends the node no entries any more, because they would replace records that only it may have.
    ///
    /// Status messages and `peers.json` propagate the exclusion, and the node fences itself when it learns of it.
    pub fn exclude(&self, replica: u64) {
        self.known.write().entry(replica).or_default().advance_kept([greeting::EXCLUDED]);
    }

    /// Notes that the peer is waiting for its own replica to learn of a commit.
    pub fn note_awaiting(&self, replica: u64) {
        if let Some(peer) = self.known.write().get_mut(&replica) {
            peer.awaited = Some(self.clock.wall().monotonic());
        }
    }

    pub fn awaits_commits(&self, replica: u64) -> bool {
        let awaited = self.known.read().get(&replica).and_then(|peer| peer.awaited);
        awaited.is_some_and(|at| self.clock.wall().monotonic() < at + COMMIT_INTEREST_DURATION)
    }

    /// Waits for a permit to send missed entries of one shard to the peer.
    pub async fn turn_to_catch_up(&self, replica: u64) -> Option<OwnedSemaphorePermit> {
        let new = || Arc::new(Semaphore::new(MAX_CATCHING_UP_SHARDS));
        let turns = Arc::clone(self.known.write().get_mut(&replica)?.catching_up.get_or_insert_with(new));
        turns.acquire_owned().await.ok()
    }

    pub fn forget(&self, replica: u64) {
        self.known.write().remove(&replica);
    }

    /// Whether any peer is configured with a lease shorter than `lease`.
    pub fn has_shorter_lease(&self, lease: Duration) -> bool {
        self.known
            .read()
            .values()
            .filter_map(|peer| peer.greeting.as_ref())
            .any(|greeting| greeting.lease < lease)
    }

    /// The latest status of a peer.
    pub fn greeting(&self, replica: u64) -> Option<Arc<Greeting>> {
        self.known.read().get(&replica)?.greeting.clone()
    }

    pub fn all(&self) -> BTreeMap<u64, Peer> {
        self.known.read().clone()
    }

    /// Whether the peer has been silent for `age`. Silence counts from this node's start at the earliest.
    pub fn is_silent(&self, replica: u64, age: Duration) -> bool {
        let heard = self.known.read().get(&replica).and_then(|peer| peer.heard).unwrap_or(self.started);
        self.clock.wall().monotonic().saturating_sub(heard) >= age
    }

    /// Whether the node was heard from within `age`.
    pub fn is_near(&self, peer: &Peer, age: Duration) -> bool {
        let now = self.clock.wall().monotonic();
        peer.heard.is_some_and(|heard| now.saturating_sub(heard) < age)
    }
}

fn undecodable_response(address: &str, error: &DecodeError) -> Failed {
    Failed::Lost(format!("{address}: its answer can't be read: {error}"))
}

/// Sends a request on behalf of a node that belongs to no cluster yet.
pub async fn who_is(
    transport: &dyn Transport,
    address: &str,
    kind: Kind,
    limit: Duration,
) -> Result<Bytes, Failed> {
    let request = Request {
        kind,
        cluster: None,
        to: 0,
        from: 0,
        time: duramen_types::HybridTime::ZERO,
        body: Greeting::default().encode(),
    };
    let answer = transport.send(address, request.encode(), limit).await?;
    let (_, answer) = wire::decode_answer(&answer).map_err(|error| undecodable_response(address, &error))?;
    answer.map_err(Failed::Refused)
}

/// This bit is set in the id of a replica that joined. The node that bootstrapped the cluster uses its `node.id`.
const JOINED: u64 = 1 << 47;

/// The id of the replica that joined with the log entry at this index. Indexes are never reused, so neither are ids.
pub const fn joined(index: u64) -> u64 {
    index | JOINED
}

/// A replica's id as it is displayed.
pub const fn shown(replica: u64) -> u64 {
    replica & !JOINED
}
