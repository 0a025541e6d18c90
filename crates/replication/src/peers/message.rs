//! The requests between nodes as types, each with its encoding. The bytes of a released request never change.

use bytes::Bytes;
use duramen_types::{DecodeError, EntryId, FeatureLevel, Index, Reader, ShardId, Term, Writer};

use super::heartbeats::{bundle, unbundle};
use super::hello::Hello;
use super::status::PeerStatus;
use super::wire::{MessageKind, RequestKind};

/// A request from one node to another. The response is empty unless the variant says otherwise.
#[derive(Debug)]
#[non_exhaustive]
pub enum Message {
    /// The sender's status in the encoding of release 0.2.0. The response is the receiver's.
    Status(Box<PeerStatus>),
    /// The sender's status and feature levels. The response has the receiver's.
    Hello(Box<Hello>),
    /// Pin your data directory at this feature level, and respond when that is durable.
    Pin(FeatureLevel),
    /// Asks for the number of a new replica. The response is a [number](encode_number).
    Enrol,
    /// Archive everything in the shards that you lead, and respond when that is done.
    FlushLedShards,
    /// Archive this shard soon, and respond at once.
    RequestUpload(ShardId),
    /// Write snapshots of the shards that you lead. The response lists them in JSON.
    SnapshotLedShards,
    /// Remove the node with this displayed number from the cluster.
    RemoveNode(u64),
    /// Token revocations and limits in JSON, which access control encodes. So is the response.
    Restrict(Bytes),
    /// Empty `AppendEntries` requests of several shards. The response is a [`bundle`] of their responses.
    Heartbeats(Vec<ShardMessage>),
    /// The quiet shards that the sender leads. The response has one byte for each, which is 1 if the receiver's replica agrees.
    QuietShards(Vec<QuietShard>),
    Shard(ShardMessage),
    /// An operator's request about consumer groups, in JSON. So is the response.
    Groups(Bytes),
    /// Asks for the oldest records on the node's disk. The response is JSON.
    OldFiles,
    /// An operation on a shard, which the node's router encodes. So is the response. A rejection means that it had no effect.
    ShardCall(Bytes),
}

/// A leader's claim that its shard ends with a committed entry of its own term, which every replica has applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct QuietShard {
    pub shard: ShardId,
    pub last: EntryId,
}

impl QuietShard {
    /// `count u32 | (shard u16 | index u64 | term u64)…`
    fn encode_all(shards: &[Self]) -> Bytes {
        let mut out = Writer::new();
        out.count(shards.len());
        for Self { shard, last } in shards {
            out.u16(shard.get()).u64(last.index.get()).u64(last.term.get());
        }
        out.into_bytes().into()
    }

    fn decode_all(bytes: &[u8]) -> Result<Vec<Self>, DecodeError> {
        let mut reader = Reader::new("quiet shards", bytes);
        let mut shards = Vec::new();
        for _ in 0..reader.count(18)? {
            let shard = ShardId::new(reader.u16()?);
            let last = EntryId { index: Index::new(reader.u64()?), term: Term::new(reader.u64()?) };
            shards.push(Self { shard, last });
        }
        reader.finish().map(|()| shards)
    }
}

/// The requests that one replica of a shard sends to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ShardRpc {
    AppendEntries,
    Vote,
    PreVote,
    TransferLeader,
    InstallSnapshot,
    /// Asks the leader for its commit index, for a read barrier.
    ReadIndex,
    /// An entry that a follower forwards to the leader.
    Propose,
}

impl ShardRpc {
    const ALL: [Self; 7] = [
        Self::AppendEntries,
        Self::Vote,
        Self::PreVote,
        Self::TransferLeader,
        Self::InstallSnapshot,
        Self::ReadIndex,
        Self::Propose,
    ];

    pub(crate) const fn kind(self) -> RequestKind {
        match self {
            Self::AppendEntries => RequestKind::Append,
            Self::Vote => RequestKind::Vote,
            Self::PreVote => RequestKind::PreVote,
            Self::TransferLeader => RequestKind::TransferLeader,
            Self::InstallSnapshot => RequestKind::GoOnFrom,
            Self::ReadIndex => RequestKind::Committed,
            Self::Propose => RequestKind::Propose,
        }
    }

    pub(crate) fn of_kind(kind: RequestKind) -> Option<Self> {
        Self::ALL.into_iter().find(|rpc| rpc.kind() == kind)
    }
}

/// A request for one replica. The types of its body and its response are in `shard/rpc.rs`.
#[derive(Debug)]
#[non_exhaustive]
pub struct ShardMessage {
    pub rpc: ShardRpc,
    pub shard: ShardId,
    pub body: Bytes,
}

impl ShardMessage {
    fn encode(&self) -> Bytes {
        let mut out = Writer::with_capacity(self.body.len() + 2);
        out.u16(self.shard.get()).put(&self.body);
        out.into_bytes().into()
    }

    fn decode(rpc: ShardRpc, bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("shard request", bytes);
        let shard = ShardId::new(reader.u16()?);
        Ok(Self { rpc, shard, body: bytes.slice(reader.position()..) })
    }
}

impl Message {
    /// The kind and the body of its request.
    pub fn encode(&self) -> (MessageKind, Bytes) {
        let (kind, body) = match self {
            Self::Hello(hello) => return (MessageKind::Hello, hello.encode()),
            Self::Pin(level) => {
                return (MessageKind::Pin, Bytes::copy_from_slice(&level.get().to_le_bytes()));
            }
            Self::QuietShards(shards) => return (MessageKind::QuietShards, QuietShard::encode_all(shards)),
            Self::OldFiles => return (MessageKind::OldFiles, Bytes::new()),
            Self::ShardCall(call) => return (MessageKind::ShardCall, call.clone()),
            Self::Groups(json) => return (MessageKind::Groups, json.clone()),
            Self::Status(status) => (RequestKind::Greet, status.encode()),
            Self::Enrol => (RequestKind::Enrol, PeerStatus::default().encode()),
            Self::FlushLedShards => (RequestKind::Flush, Bytes::new()),
            Self::RequestUpload(shard) => {
                (RequestKind::Flush, Bytes::copy_from_slice(&shard.get().to_le_bytes()))
            }
            Self::SnapshotLedShards => (RequestKind::Snapshot, Bytes::new()),
            Self::RemoveNode(number) => (RequestKind::Leave, encode_number(*number)),
            Self::Restrict(json) => (RequestKind::Restrict, json.clone()),
            Self::Heartbeats(heartbeats) => (
                RequestKind::Heartbeats,
                bundle(&heartbeats.iter().map(ShardMessage::encode).collect::<Vec<_>>()),
            ),
            Self::Shard(message) => (message.rpc.kind(), message.encode()),
        };
        (kind.into(), body)
    }

    pub fn decode(kind: MessageKind, body: Bytes) -> Result<Self, DecodeError> {
        match kind {
            MessageKind::Base(kind) => Self::decode_base(kind, body),
            MessageKind::Hello => Ok(Self::Hello(Box::new(Hello::decode(&body)?))),
            MessageKind::QuietShards => QuietShard::decode_all(&body).map(Self::QuietShards),
            MessageKind::OldFiles => Ok(Self::OldFiles),
            MessageKind::ShardCall => Ok(Self::ShardCall(body)),
            MessageKind::Groups => Ok(Self::Groups(body)),
            MessageKind::Pin => {
                let mut reader = Reader::new("pin request", &body);
                let level = FeatureLevel::new(reader.u16()?);
                reader.finish().map(|()| Self::Pin(level))
            }
        }
    }

    fn decode_base(kind: RequestKind, body: Bytes) -> Result<Self, DecodeError> {
        Ok(match kind {
            RequestKind::Greet => Self::Status(Box::new(PeerStatus::decode(&body)?)),
            // A joining node sends an empty status along, which is ignored.
            RequestKind::Enrol => Self::Enrol,
            RequestKind::Flush if body.is_empty() => Self::FlushLedShards,
            RequestKind::Flush => {
                let mut reader = Reader::new("upload request", &body);
                let shard = ShardId::new(reader.u16()?);
                reader.finish()?;
                Self::RequestUpload(shard)
            }
            RequestKind::Snapshot => Self::SnapshotLedShards,
            RequestKind::Leave => Self::RemoveNode(decode_number(&body)?),
            RequestKind::Restrict => Self::Restrict(body),
            RequestKind::Heartbeats => {
                let heartbeats = unbundle(&body)?
                    .into_iter()
                    .map(|body| ShardMessage::decode(ShardRpc::AppendEntries, &body));
                Self::Heartbeats(heartbeats.collect::<Result<_, _>>()?)
            }
            _ => {
                let rpc = ShardRpc::of_kind(kind).ok_or_else(|| {
                    DecodeError::invalid("request", format!("unsupported request kind {kind:?}"))
                })?;
                Self::Shard(ShardMessage::decode(rpc, &body)?)
            }
        })
    }
}

/// A body that is only a node's number or id.
pub fn encode_number(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_le_bytes())
}

pub fn decode_number(body: &[u8]) -> Result<u64, DecodeError> {
    let mut reader = Reader::new("number from a peer", body);
    let number = reader.u64()?;
    reader.finish().map(|()| number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_have_the_bytes_of_0_2_0() {
        let shard = |rpc| ShardMessage { rpc, shard: ShardId::new(258), body: Bytes::from_static(b"x") };
        let cases: [(Message, RequestKind, &[u8]); 7] = [
            (Message::Enrol, RequestKind::Enrol, &PeerStatus::default().encode()),
            (Message::FlushLedShards, RequestKind::Flush, b""),
            (Message::RequestUpload(ShardId::new(258)), RequestKind::Flush, b"\x02\x01"),
            (Message::SnapshotLedShards, RequestKind::Snapshot, b""),
            (Message::RemoveNode(258), RequestKind::Leave, b"\x02\x01\0\0\0\0\0\0"),
            (Message::Shard(shard(ShardRpc::Vote)), RequestKind::Vote, b"\x02\x01x"),
            (
                Message::Heartbeats(vec![shard(ShardRpc::AppendEntries)]),
                RequestKind::Heartbeats,
                &bundle(&[Bytes::from_static(b"\x02\x01x")]),
            ),
        ];
        for (message, kind, body) in cases {
            let kind = kind.into();
            let body = Bytes::copy_from_slice(body);
            assert_eq!(message.encode(), (kind, body.clone()));
            assert_eq!(format!("{:?}", Message::decode(kind, body).unwrap()), format!("{message:?}"));
        }
    }

    #[test]
    fn body_of_the_wrong_length_is_rejected() {
        for (kind, length) in [
            (RequestKind::Flush, 1),
            (RequestKind::Flush, 3),
            (RequestKind::Leave, 7),
            (RequestKind::Leave, 9),
            (RequestKind::Append, 1),
        ] {
            assert!(
                Message::decode(kind.into(), vec![0; length].into()).is_err(),
                "{kind:?} with {length} bytes"
            );
        }
    }
}
