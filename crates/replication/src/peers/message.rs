//! The requests between nodes as types, each with its encoding. The bytes are those of release 0.2.0.

use bytes::Bytes;
use duramen_types::{DecodeError, Reader, ShardId, Writer};

use super::greeting::Greeting;
use super::heartbeats::{bundle, unbundle};
use super::wire::Kind;

/// A request from one node to another. The response is empty unless the variant says otherwise.
#[derive(Debug)]
#[non_exhaustive]
pub enum Message {
    /// The sender's status. The response is the receiver's.
    Status(Box<Greeting>),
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
    Shard(ShardMessage),
}

/// A request for one replica: a Raft message, a forwarded proposal, or the query of a read barrier. The shard encodes its body.
#[derive(Debug)]
#[non_exhaustive]
pub struct ShardMessage {
    pub kind: Kind,
    pub shard: ShardId,
    pub body: Bytes,
}

impl ShardMessage {
    pub const fn new(kind: Kind, shard: ShardId, body: Bytes) -> Self {
        Self { kind, shard, body }
    }

    fn encode(&self) -> Bytes {
        let mut out = Writer::with_capacity(self.body.len() + 2);
        out.u16(self.shard.get()).put(&self.body);
        out.into_bytes().into()
    }

    fn decode(kind: Kind, bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("request for a shard", bytes);
        let shard = ShardId::new(reader.u16()?);
        Ok(Self { kind, shard, body: bytes.slice(reader.position()..) })
    }
}

impl Message {
    /// The kind and the body of its request.
    pub fn encode(&self) -> (Kind, Bytes) {
        match self {
            Self::Status(status) => (Kind::Greet, status.encode()),
            Self::Enrol => (Kind::Enrol, Greeting::default().encode()),
            Self::FlushLedShards => (Kind::Flush, Bytes::new()),
            Self::RequestUpload(shard) => (Kind::Flush, Bytes::copy_from_slice(&shard.get().to_le_bytes())),
            Self::SnapshotLedShards => (Kind::Snapshot, Bytes::new()),
            Self::RemoveNode(number) => (Kind::Leave, encode_number(*number)),
            Self::Restrict(json) => (Kind::Restrict, json.clone()),
            Self::Heartbeats(heartbeats) => {
                (Kind::Heartbeats, bundle(&heartbeats.iter().map(ShardMessage::encode).collect::<Vec<_>>()))
            }
            Self::Shard(message) => (message.kind, message.encode()),
        }
    }

    pub fn decode(kind: Kind, body: Bytes) -> Result<Self, DecodeError> {
        Ok(match kind {
            Kind::Greet => Self::Status(Box::new(Greeting::decode(&body)?)),
            // A joining node sends an empty status along, which is ignored.
            Kind::Enrol => Self::Enrol,
            Kind::Flush if body.is_empty() => Self::FlushLedShards,
            Kind::Flush => {
                let mut reader = Reader::new("request for an upload", &body);
                let shard = ShardId::new(reader.u16()?);
                reader.finish()?;
                Self::RequestUpload(shard)
            }
            Kind::Snapshot => Self::SnapshotLedShards,
            Kind::Leave => Self::RemoveNode(decode_number(&body)?),
            Kind::Restrict => Self::Restrict(body),
            Kind::Heartbeats => {
                let heartbeats =
                    unbundle(&body)?.into_iter().map(|body| ShardMessage::decode(Kind::Append, &body));
                Self::Heartbeats(heartbeats.collect::<Result<_, _>>()?)
            }
            Kind::Append
            | Kind::Vote
            | Kind::PreVote
            | Kind::TransferLeader
            | Kind::GoOnFrom
            | Kind::Committed
            | Kind::Propose => Self::Shard(ShardMessage::decode(kind, &body)?),
        })
    }
}

/// A body that is only a node's number or a log index.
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
        let shard = |kind| ShardMessage::new(kind, ShardId::new(258), Bytes::from_static(b"x"));
        let cases: [(Message, Kind, &[u8]); 7] = [
            (Message::Enrol, Kind::Enrol, &Greeting::default().encode()),
            (Message::FlushLedShards, Kind::Flush, b""),
            (Message::RequestUpload(ShardId::new(258)), Kind::Flush, b"\x02\x01"),
            (Message::SnapshotLedShards, Kind::Snapshot, b""),
            (Message::RemoveNode(258), Kind::Leave, b"\x02\x01\0\0\0\0\0\0"),
            (Message::Shard(shard(Kind::Vote)), Kind::Vote, b"\x02\x01x"),
            (
                Message::Heartbeats(vec![shard(Kind::Append)]),
                Kind::Heartbeats,
                &bundle(&[Bytes::from_static(b"\x02\x01x")]),
            ),
        ];
        for (message, kind, body) in cases {
            let body = Bytes::copy_from_slice(body);
            assert_eq!(message.encode(), (kind, body.clone()));
            assert_eq!(format!("{:?}", Message::decode(kind, body).unwrap()), format!("{message:?}"));
        }
    }

    #[test]
    fn body_of_the_wrong_length_is_rejected() {
        for (kind, length) in
            [(Kind::Flush, 1), (Kind::Flush, 3), (Kind::Leave, 7), (Kind::Leave, 9), (Kind::Append, 1)]
        {
            assert!(Message::decode(kind, vec![0; length].into()).is_err(), "{kind:?} with {length} bytes");
        }
    }
}
