//! `Hello`: a node's status and its feature levels, as protobuf.
//!
//! It replaces the fixed encoding of [`PeerStatus`] between nodes that both know it. A release may add fields, but only as hints, because
//! older releases skip them.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use duramen_types::{ArchiveId, ChainValue, ClusterId, DecodeError, FeatureLevel, HybridTime, Index};
use prost::Message as _;

use super::placement::{NodePlacement, WirePlacement};
use super::wire::{MessageKind, RequestKind};
use super::{KnownPeer, PeerStatus, ReplicaId, ReplicaReport, RpcError, undecodable_response};

const WHAT: &str = "peer status";
/// The size limit of an encoded `Hello`, which bounds the memory that decoding takes. The status of a node with 256 shards has about 60
/// KiB.
const MAX_BYTES: usize = 1 << 20;

/// The feature levels of one node: `active <= pinned <= supported`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Levels {
    /// The highest level of the node's release.
    pub supported: FeatureLevel,
    /// The level in its `node.json`. It never decreases.
    pub pinned: FeatureLevel,
    /// The highest level that one of its replicas has applied.
    pub active: FeatureLevel,
}

impl Default for Levels {
    /// The levels of a release that doesn't know about levels.
    fn default() -> Self {
        Self { supported: FeatureLevel::BASE, pinned: FeatureLevel::BASE, active: FeatureLevel::BASE }
    }
}

impl Levels {
    pub const fn new(supported: FeatureLevel, pinned: FeatureLevel, active: FeatureLevel) -> Self {
        Self { supported, pinned, active }
    }

    /// Combines two reports of the same process, whichever is the later one.
    pub(super) fn merged(self, other: Self) -> Self {
        Self {
            supported: self.supported.max(other.supported),
            pinned: self.pinned.max(other.pinned),
            active: self.active.max(other.active),
        }
    }
}

/// The optional parts of the peer protocol that a node handles. They change no stored data, so they need no feature level.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Capabilities {
    /// The node handles the `AppendEntries` requests of a connection in order, so a leader may send several at once.
    pub pipelining: bool,
    /// The node accepts `QuietShards` in place of heartbeats.
    pub quiet_shards: bool,
    /// The node serves the Kafka consumers of its zone as a follower.
    pub follower_fetches: bool,
    /// The node gives consecutive shards different leaders, and doesn't only balance their number.
    pub spaced_leaders: bool,
}

impl Capabilities {
    /// The capabilities of this release.
    pub const ALL: Self =
        Self { pipelining: true, quiet_shards: true, follower_fetches: true, spaced_leaders: true };
}

/// The `host:port` that a node advertises for each of its Kafka listeners.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KafkaAddresses {
    pub main: Option<String>,
    pub external: Option<String>,
}

/// The request and the response of a status exchange.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Hello {
    pub status: PeerStatus,
    pub levels: Levels,
    pub capabilities: Capabilities,
    pub kafka: KafkaAddresses,
    /// `None` if every node has every shard.
    pub placement: Option<NodePlacement>,
    /// The members that had the node's address when it joined. `None` if its release doesn't report them.
    #[doc(hidden)]
    pub predecessors: Option<BTreeSet<ReplicaId>>,
    /// The node rejects appends for lack of disk space.
    #[doc(hidden)]
    pub is_disk_full: bool,
}

/// Exchanges the status with the node at `address`, in the newest encoding that both nodes know. `send` sends one request to it.
///
/// A node that knows `Hello` puts its rejections [inside the response](Hello::encode_rejection). A rejection of the request itself
/// therefore comes from an older release, which is then sent the old encoding. Nothing is remembered, so a restart with another release
/// takes effect in the next exchange.
pub(super) async fn exchange<F: Future<Output = Result<Bytes, RpcError>>>(
    address: &str,
    own: &Hello,
    send: impl Fn(MessageKind, Bytes) -> F,
) -> Result<Hello, RpcError> {
    let undecodable = |error| undecodable_response(address, &error);
    if own.levels.supported > FeatureLevel::BASE {
        match send(MessageKind::Hello, own.encode()).await {
            Ok(body) => {
                return Hello::decode_response(&body).map_err(undecodable)?.map_err(RpcError::Refused);
            }
            Err(RpcError::Refused(_)) => {}
            Err(error) => return Err(error),
        }
    }
    let body = send(RequestKind::Greet.into(), own.status.encode()).await?;
    Ok(Hello::new(PeerStatus::decode(&body).map_err(undecodable)?, Levels::default()))
}

/// Times are in microseconds.
#[derive(Clone, PartialEq, prost::Message)]
struct WireHello {
    /// Only in a response, which then has no other field.
    #[prost(string, optional, tag = "1")]
    rejection: Option<String>,
    #[prost(uint32, tag = "2")]
    supported_level: u32,
    #[prost(uint32, tag = "3")]
    pinned_level: u32,
    #[prost(uint32, tag = "4")]
    active_level: u32,
    #[prost(bytes = "vec", optional, tag = "5")]
    cluster: Option<Vec<u8>>,
    #[prost(uint64, tag = "6")]
    replica: u64,
    #[prost(string, tag = "7")]
    address: String,
    #[prost(uint64, tag = "8")]
    process: u64,
    #[prost(uint64, tag = "9")]
    uptime: u64,
    #[prost(uint64, tag = "10")]
    wall: u64,
    #[prost(uint32, tag = "11")]
    shards: u32,
    #[prost(bytes = "vec", optional, tag = "12")]
    archive: Option<Vec<u8>>,
    #[prost(string, tag = "13")]
    branch: String,
    #[prost(uint64, tag = "14")]
    cut: u64,
    #[prost(string, tag = "15")]
    version: String,
    #[prost(string, tag = "16")]
    zone: String,
    #[prost(bool, tag = "17")]
    is_new: bool,
    #[prost(uint64, tag = "18")]
    available: u64,
    #[prost(string, optional, tag = "19")]
    unfit: Option<String>,
    #[prost(uint64, tag = "20")]
    lease: u64,
    #[prost(uint64, tag = "21")]
    majority: u64,
    #[prost(uint64, repeated, tag = "22")]
    closed: Vec<u64>,
    #[prost(message, repeated, tag = "23")]
    reports: Vec<WireReport>,
    #[prost(message, repeated, tag = "24")]
    known: Vec<WirePeer>,
    #[prost(uint64, repeated, tag = "25")]
    reaches: Vec<u64>,
    #[prost(bool, tag = "26")]
    pipelining: bool,
    #[prost(bool, tag = "27")]
    quiet_shards: bool,
    #[prost(string, optional, tag = "28")]
    kafka: Option<String>,
    #[prost(string, optional, tag = "29")]
    kafka_external: Option<String>,
    #[prost(bool, tag = "30")]
    follower_fetches: bool,
    #[prost(bool, tag = "31")]
    spaced_leaders: bool,
    #[prost(message, optional, tag = "32")]
    placement: Option<WirePlacement>,
    #[prost(message, optional, tag = "33")]
    predecessors: Option<WireNodes>,
    #[prost(bool, tag = "34")]
    is_disk_full: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireNodes {
    #[prost(uint64, repeated, tag = "1")]
    nodes: Vec<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireReport {
    #[prost(uint64, tag = "1")]
    received: u64,
    #[prost(uint64, tag = "2")]
    synced: u64,
    #[prost(uint64, tag = "3")]
    kept: u64,
    #[prost(message, repeated, tag = "4")]
    marks: Vec<WireMark>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireMark {
    #[prost(uint64, tag = "1")]
    end: u64,
    #[prost(bytes = "vec", tag = "2")]
    chain: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WirePeer {
    #[prost(uint64, tag = "1")]
    replica: u64,
    #[prost(string, tag = "2")]
    address: String,
    #[prost(uint64, repeated, tag = "3")]
    kept: Vec<u64>,
}

impl Hello {
    /// A `Hello` that announces no capabilities.
    pub const fn new(status: PeerStatus, levels: Levels) -> Self {
        Self {
            status,
            levels,
            capabilities: Capabilities {
                pipelining: false,
                quiet_shards: false,
                follower_fetches: false,
                spaced_leaders: false,
            },
            kafka: KafkaAddresses { main: None, external: None },
            placement: None,
            predecessors: None,
            is_disk_full: false,
        }
    }

    pub fn encode(&self) -> Bytes {
        let Self { status, levels, capabilities, kafka, placement, predecessors, is_disk_full } =
            self.clone();
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let mark =
            |(end, chain): (Index, ChainValue)| WireMark { end: end.get(), chain: chain.as_bytes().to_vec() };
        let report = |ReplicaReport { received, synced, kept, marks }| WireReport {
            received,
            synced,
            kept,
            marks: marks.into_iter().map(mark).collect(),
        };
        let peer = |KnownPeer { replica, address, kept }| WirePeer { replica, address, kept };
        let wire = WireHello {
            rejection: None,
            supported_level: levels.supported.get().into(),
            pinned_level: levels.pinned.get().into(),
            active_level: levels.active.get().into(),
            cluster: status.cluster.map(|id| id.as_bytes().to_vec()),
            replica: status.replica,
            address: status.address,
            process: status.process,
            uptime: micros(status.uptime),
            wall: status.wall.as_micros(),
            shards: status.shards.into(),
            archive: status.archive.map(|id| id.as_bytes().to_vec()),
            branch: status.branch,
            cut: status.cut.unwrap_or_default().as_micros(),
            version: status.version,
            zone: status.zone,
            is_new: status.is_new,
            available: status.available,
            unfit: status.unfit,
            lease: micros(status.lease),
            majority: status.majority,
            closed: status.closed.into_iter().map(HybridTime::as_micros).collect(),
            reports: status.reports.into_iter().map(report).collect(),
            known: status.known.into_iter().map(peer).collect(),
            reaches: status.reaches,
            pipelining: capabilities.pipelining,
            quiet_shards: capabilities.quiet_shards,
            kafka: kafka.main,
            kafka_external: kafka.external,
            follower_fetches: capabilities.follower_fetches,
            spaced_leaders: capabilities.spaced_leaders,
            placement: placement.map(NodePlacement::into_wire),
            predecessors: predecessors
                .map(|nodes| WireNodes { nodes: nodes.into_iter().map(ReplicaId::get).collect() }),
            is_disk_full,
        };
        wire.encode_to_vec().into()
    }

    /// The body of a response that rejects a `Hello`.
    pub fn encode_rejection(reason: String) -> Bytes {
        WireHello { rejection: Some(reason), ..WireHello::default() }.encode_to_vec().into()
    }

    /// Decodes a request.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        Self::decode_response(bytes)?
            .map_err(|_| DecodeError::invalid(WHAT, "a request can't be a rejection"))
    }

    /// Decodes a response: the peer's status, or its reason for a rejection.
    fn decode_response(bytes: &[u8]) -> Result<Result<Self, String>, DecodeError> {
        if bytes.len() > MAX_BYTES {
            return Err(DecodeError::invalid(WHAT, format!("it has more than {MAX_BYTES} bytes")));
        }
        let wire = WireHello::decode(bytes).map_err(|error| DecodeError::invalid(WHAT, error.to_string()))?;
        let capabilities = Capabilities {
            pipelining: wire.pipelining,
            quiet_shards: wire.quiet_shards,
            follower_fetches: wire.follower_fetches,
            spaced_leaders: wire.spaced_leaders,
        };
        let kafka = KafkaAddresses { main: wire.kafka.clone(), external: wire.kafka_external.clone() };
        let placement = wire.placement.as_ref().map(NodePlacement::from_wire).transpose()?;
        let predecessors =
            wire.predecessors.as_ref().map(|list| list.nodes.iter().copied().map(ReplicaId::new).collect());
        match wire.rejection {
            Some(reason) => Ok(Err(reason)),
            None => Ok(Ok(Self {
                levels: wire.levels()?,
                is_disk_full: wire.is_disk_full,
                status: wire.into_status()?,
                capabilities,
                kafka,
                placement,
                predecessors,
            })),
        }
    }
}

impl WireHello {
    fn levels(&self) -> Result<Levels, DecodeError> {
        let level = |level| match u16::try_from(level) {
            Ok(level) if level > 0 => Ok(FeatureLevel::new(level)),
            _ => Err(DecodeError::invalid(WHAT, format!("{level} is not a feature level"))),
        };
        Ok(Levels {
            supported: level(self.supported_level)?,
            pinned: level(self.pinned_level)?,
            active: level(self.active_level)?,
        })
    }

    fn into_status(self) -> Result<PeerStatus, DecodeError> {
        let mark = |mark: WireMark| Ok((Index::new(mark.end), ChainValue::from_bytes(array(mark.chain)?)));
        let report = |WireReport { received, synced, kept, marks }| {
            let marks = marks.into_iter().map(mark).collect::<Result<_, DecodeError>>()?;
            Ok(ReplicaReport { received, synced, kept, marks })
        };
        let peer =
            |WirePeer { replica, address, kept }| Ok(KnownPeer { replica, address: short(address)?, kept });
        Ok(PeerStatus {
            cluster: self.cluster.map(array).transpose()?.map(ClusterId::from_bytes),
            replica: self.replica,
            address: short(self.address)?,
            process: self.process,
            uptime: Duration::from_micros(self.uptime),
            wall: HybridTime::from_micros(self.wall),
            shards: self
                .shards
                .try_into()
                .map_err(|_| DecodeError::invalid(WHAT, "it has too many shards"))?,
            archive: self.archive.map(array).transpose()?.map(ArchiveId::from_bytes),
            branch: short(self.branch)?,
            cut: (self.cut > 0).then_some(HybridTime::from_micros(self.cut)),
            version: self.version,
            zone: self.zone,
            is_new: self.is_new,
            available: self.available,
            unfit: self.unfit,
            lease: Duration::from_micros(self.lease),
            majority: self.majority,
            closed: self.closed.into_iter().map(HybridTime::from_micros).collect(),
            reports: self.reports.into_iter().map(report).collect::<Result<_, DecodeError>>()?,
            known: self.known.into_iter().map(peer).collect::<Result<_, DecodeError>>()?,
            reaches: self.reaches,
        })
    }
}

fn array<const N: usize>(bytes: Vec<u8>) -> Result<[u8; N], DecodeError> {
    bytes
        .try_into()
        .map_err(|_| DecodeError::invalid(WHAT, format!("an id or a hash doesn't have {N} bytes")))
}

/// Checks that a text fits into the old encoding, in which this node may pass it on.
fn short(text: String) -> Result<String, DecodeError> {
    if text.len() > usize::from(u16::MAX) {
        return Err(DecodeError::invalid(WHAT, "an address or a branch name is too long"));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use parking_lot::Mutex;

    use super::*;

    const NEW: Levels =
        Levels { supported: FeatureLevel::NEWEST, pinned: FeatureLevel::BASE, active: FeatureLevel::BASE };

    fn hello(process: u64, levels: Levels) -> Hello {
        Hello::new(PeerStatus { process, ..PeerStatus::default() }, levels)
    }

    /// Returns the result, and how many requests were sent.
    fn exchange_with(
        own: Levels,
        peer: impl Fn(MessageKind) -> Result<Bytes, RpcError>,
    ) -> (Result<Hello, RpcError>, usize) {
        let requests = Mutex::new(0);
        let result = block_on(exchange("peer", &hello(1, own), |kind, _| {
            *requests.lock() += 1;
            std::future::ready(peer(kind))
        }));
        (result, requests.into_inner())
    }

    fn old_peer(kind: MessageKind) -> Result<Bytes, RpcError> {
        match kind {
            MessageKind::Base(RequestKind::Greet) => Ok(hello(2, Levels::default()).status.encode()),
            _ => Err(RpcError::Refused("unknown".to_owned())),
        }
    }

    #[test]
    fn old_peer_gets_the_old_encoding() {
        assert_eq!(exchange_with(NEW, old_peer), (Ok(hello(2, Levels::default())), 2));
    }

    #[test]
    fn new_peer_never_gets_the_old_encoding() {
        assert_eq!(exchange_with(NEW, |_| Ok(hello(2, NEW).encode())), (Ok(hello(2, NEW)), 1));
        let rejecting = |_| Ok(Hello::encode_rejection("removed".to_owned()));
        assert_eq!(exchange_with(NEW, rejecting), (Err(RpcError::Refused("removed".to_owned())), 1));
        let lost = RpcError::Lost("timeout".to_owned());
        assert_eq!(exchange_with(NEW, |_| Err(lost.clone())), (Err(lost.clone()), 1));
    }

    #[test]
    fn fields_and_levels_of_a_newer_release_are_accepted() {
        let newer = hello(2, Levels { supported: FeatureLevel::new(9), ..NEW });
        // Field 99 with the integer 1.
        let bytes = [&newer.encode()[..], b"\x98\x06\x01"].concat();
        assert_eq!(Hello::decode(&bytes), Ok(newer));
    }

    #[test]
    fn no_predecessors_differ_from_unreported_ones() {
        for predecessors in [None, Some([].into()), Some([ReplicaId::new(7)].into())] {
            let hello = Hello { predecessors, ..hello(2, NEW) };
            assert_eq!(Hello::decode(&hello.encode()), Ok(hello));
        }
    }

    #[test]
    fn impossible_values_are_rejected() {
        let valid = WireHello::decode(hello(2, NEW).encode()).unwrap();
        let invalid = [
            WireHello { pinned_level: 0, ..valid.clone() },
            WireHello { cluster: Some(vec![1; 15]), ..valid.clone() },
            WireHello { shards: 1 << 16, ..valid.clone() },
            WireHello { address: "a".repeat(1 << 16), ..valid.clone() },
            WireHello { zone: "a".repeat(MAX_BYTES), ..valid.clone() },
            WireHello { rejection: Some(String::new()), ..valid },
        ];
        for (case, wire) in invalid.iter().enumerate() {
            assert!(Hello::decode(&wire.encode_to_vec()).is_err(), "case {case}");
        }
    }
}
