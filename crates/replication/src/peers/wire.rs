//! The envelopes of peer requests and responses.
//!
//! ```text
//! request  = kind u8 | cluster 16 | to u64 | from u64 | time u64 | body | crc32 u32
//! response = rejected u8 | time u64 | body, or the rejection as text | crc32 u32
//! ```
//!
//! Little-endian. `time` is the sender's latest hybrid time, which the receiver adopts. The checksum covers all preceding bytes, so an
//! entry that the network corrupted never reaches a Raft log.

use bytes::Bytes;
use duramen_types::{ClusterId, DecodeError, HybridTime, Reader, Writer};

use super::ReplicaId;

const WHAT: &str = "peer message";
const CRC: usize = 4;

/// The type of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MessageKind {
    /// A request of the base feature level, which every release knows.
    Base(RequestKind),
    /// The status exchange since feature level 2. Nodes that belong to no cluster yet send it too.
    Hello,
    /// Pin your data directory at a feature level. It is sent only to nodes whose `Hello` supports that level.
    Pin,
    /// Stands in for the heartbeats of quiet shards. It is sent only to nodes whose `Hello` announces the capability.
    QuietShards,
    /// An operator's request to the coordinator of consumer groups. It is sent only to nodes whose `Hello` supports feature level 3.
    Groups,
    /// An operator's erasure check. A node of an older release rejects it, which fails the check.
    OldFiles,
    /// An operation on a shard that the sender lacks. It is sent only to nodes whose `Hello` lists their replicas.
    ShardCall,
}

impl From<RequestKind> for MessageKind {
    fn from(kind: RequestKind) -> Self {
        Self::Base(kind)
    }
}

impl MessageKind {
    /// The code on the wire, which never changes.
    const fn code(self) -> u8 {
        match self {
            Self::Base(kind) => kind.code(),
            Self::Hello => 14,
            Self::Pin => 15,
            Self::QuietShards => 16,
            Self::Groups => 17,
            Self::OldFiles => 18,
            Self::ShardCall => 19,
        }
    }

    fn all() -> impl Iterator<Item = Self> {
        RequestKind::ALL.into_iter().map(Self::Base).chain([
            Self::Hello,
            Self::Pin,
            Self::QuietShards,
            Self::Groups,
            Self::OldFiles,
            Self::ShardCall,
        ])
    }

    /// Whether it is a status exchange in either encoding.
    pub const fn is_status(self) -> bool {
        matches!(self, Self::Hello | Self::Base(RequestKind::Greet))
    }
}

/// The request types of release 0.2.0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    /// The status exchange. Nodes that belong to no cluster yet send it too.
    Greet,
    /// Requests an id for a new replica.
    Enrol,
    /// Raft's `AppendEntries`.
    Append,
    Vote,
    PreVote,
    TransferLeader,
    /// Raft's `InstallSnapshot`. The replica loads the state from the archive.
    GoOnFrom,
    /// Raft's `ReadIndex`: asks a shard's leader for its commit index.
    Committed,
    /// A proposal that a follower forwards to the shard's leader.
    Propose,
    /// Archive the shards that you lead.
    Flush,
    /// Remove a node from the cluster.
    Leave,
    /// The heartbeats of several shards.
    Heartbeats,
    /// Write snapshots of the shards that you lead.
    Snapshot,
    /// Revocations and limits, which don't wait for the log.
    Restrict,
}

impl RequestKind {
    const ALL: [Self; 14] = [
        Self::Greet,
        Self::Enrol,
        Self::Append,
        Self::Vote,
        Self::PreVote,
        Self::TransferLeader,
        Self::GoOnFrom,
        Self::Committed,
        Self::Propose,
        Self::Flush,
        Self::Leave,
        Self::Heartbeats,
        Self::Snapshot,
        Self::Restrict,
    ];

    /// The code on the wire, which never changes.
    const fn code(self) -> u8 {
        match self {
            Self::Greet => 0,
            Self::Enrol => 1,
            Self::Append => 2,
            Self::Vote => 3,
            Self::PreVote => 4,
            Self::TransferLeader => 5,
            Self::GoOnFrom => 6,
            Self::Committed => 7,
            Self::Propose => 8,
            Self::Flush => 9,
            Self::Leave => 10,
            Self::Heartbeats => 11,
            Self::Snapshot => 12,
            Self::Restrict => 13,
        }
    }
}

/// Whether an encoded request carries entries or heartbeats. Its handler does little work, and may be cancelled at any point.
pub(super) fn is_replication(request: &[u8]) -> bool {
    let kinds = [RequestKind::Append.into(), RequestKind::Heartbeats.into(), MessageKind::QuietShards];
    kinds.iter().any(|kind| request.first() == Some(&kind.code()))
}

/// A body that refers to its chunks instead of copying them.
#[derive(Debug, Default)]
pub(crate) struct Chunks {
    chunks: Vec<Bytes>,
    crc: crc32fast::Hasher,
}

impl Chunks {
    /// Appends a chunk. If its CRC-32 is known, the chunk is not read.
    pub(crate) fn push(&mut self, chunk: Bytes, crc: Option<u32>) {
        match crc {
            Some(crc) => self.crc.combine(&crc32fast::Hasher::new_with_initial_len(crc, chunk.len() as u64)),
            None => self.crc.update(&chunk),
        }
        self.chunks.push(chunk);
    }

    pub(super) fn bytes(&self) -> usize {
        self.chunks.iter().map(Bytes::len).sum()
    }
}

/// A request as it is received.
#[derive(Debug)]
pub struct Envelope {
    pub kind: MessageKind,
    /// `None` if the sender belongs to no cluster yet.
    pub cluster: Option<ClusterId>,
    /// The id of the recipient, or 0 if the sender doesn't know it.
    pub to: u64,
    pub from: u64,
    pub time: HybridTime,
    pub body: Bytes,
}

impl Envelope {
    pub const fn sender(&self) -> ReplicaId {
        ReplicaId::new(self.from)
    }

    /// The node that the request is addressed to, if the sender knows its id.
    pub fn recipient(&self) -> Option<ReplicaId> {
        (self.to != 0).then_some(ReplicaId::new(self.to))
    }

    pub fn encode(&self) -> Bytes {
        append_checksum(self.write())
    }

    /// The chunks of the request whose body continues with `rest`.
    pub(super) fn encode_with(&self, rest: Chunks) -> Vec<Bytes> {
        let mut all = Chunks::default();
        all.push(self.write().into_bytes().into(), None);
        all.crc.combine(&rest.crc);
        all.chunks.extend(rest.chunks);
        all.chunks.push(Bytes::copy_from_slice(&all.crc.finalize().to_le_bytes()));
        all.chunks
    }

    fn write(&self) -> Writer {
        let mut out = Writer::with_capacity(self.body.len() + 48);
        out.u8(self.kind.code()).put(&self.cluster.map_or([0; 16], |cluster| *cluster.as_bytes()));
        out.u64(self.to).u64(self.from).u64(self.time.as_micros()).put(&self.body);
        out
    }

    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let body = verify_checksum(bytes)?;
        let mut reader = Reader::new(WHAT, &body);
        let code = reader.u8()?;
        let Some(kind) = MessageKind::all().find(|kind| kind.code() == code) else {
            return reader.invalid(format!("unknown request kind {code}"));
        };
        let cluster = reader.array()?;
        let cluster = (cluster != [0; 16]).then(|| ClusterId::from_bytes(cluster));
        let to = reader.u64()?;
        let from = reader.u64()?;
        let time = HybridTime::from_micros(reader.u64()?);
        let body = body.slice(reader.position()..);
        Ok(Self { kind, cluster, to, from, time, body })
    }
}

/// A response: a body, or the reason for the rejection.
pub type PeerResponse = Result<Bytes, String>;

pub fn encode_response(time: HybridTime, response: &PeerResponse) -> Bytes {
    let body = match response {
        Ok(body) => &body[..],
        Err(rejection) => rejection.as_bytes(),
    };
    let mut out = Writer::with_capacity(body.len() + 16);
    out.bool(response.is_err()).u64(time.as_micros()).put(body);
    append_checksum(out)
}

pub fn decode_response(bytes: &Bytes) -> Result<(HybridTime, PeerResponse), DecodeError> {
    let body = verify_checksum(bytes)?;
    let mut reader = Reader::new(WHAT, &body);
    let is_rejected = reader.bool()?;
    let time = HybridTime::from_micros(reader.u64()?);
    let body = body.slice(reader.position()..);
    Ok((time, if is_rejected { Err(String::from_utf8_lossy(&body).into_owned()) } else { Ok(body) }))
}

fn append_checksum(out: Writer) -> Bytes {
    let mut bytes = out.into_bytes();
    let crc = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes.into()
}

fn verify_checksum(bytes: &Bytes) -> Result<Bytes, DecodeError> {
    let Some((body, crc)) = bytes.split_last_chunk::<CRC>() else {
        return Err(DecodeError::Truncated { what: WHAT, at: 0, needed: CRC });
    };
    let stored = u32::from_le_bytes(*crc);
    let computed = crc32fast::hash(body);
    if stored != computed {
        return Err(DecodeError::Checksum { what: WHAT, stored, computed });
    }
    Ok(bytes.slice(..body.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn envelopes_round_trip() {
        for response in [Ok(Bytes::from_static(b"body")), Err("no".to_owned())] {
            let time = HybridTime::from_micros(5);
            assert_eq!(decode_response(&encode_response(time, &response)).unwrap(), (time, response));
        }
        for kind in MessageKind::all() {
            let body = Bytes::from_static(b"entry");
            let request = Envelope { kind, cluster: None, to: 1, from: 2, time: HybridTime::ZERO, body };
            let read = Envelope::decode(&request.encode()).unwrap();
            assert_eq!((read.kind, read.to, read.from, &read.body[..]), (kind, 1, 2, &b"entry"[..]));
        }
    }

    #[test]
    fn chunked_request_has_the_same_bytes_and_shares_its_chunks() {
        let envelope = |body| Envelope {
            kind: RequestKind::Append.into(),
            cluster: None,
            to: 1,
            from: 2,
            time: HybridTime::ZERO,
            body,
        };
        let mut chunks = Chunks::default();
        let entry = Bytes::from_static(b"entry");
        chunks.push(entry.clone(), Some(crc32fast::hash(&entry)));
        chunks.push(Bytes::from_static(b" and more"), None);
        let sent = envelope(Bytes::new()).encode_with(chunks);
        assert_eq!(sent.concat(), envelope(Bytes::from_static(b"entry and more")).encode());
        assert_eq!(sent[1].as_ptr(), entry.as_ptr());
    }

    #[test]
    fn flipped_bit_in_a_request_is_detected() {
        let body = Bytes::from_static(b"entry");
        let request = Envelope {
            kind: RequestKind::Append.into(),
            cluster: None,
            to: 1,
            from: 2,
            time: HybridTime::ZERO,
            body,
        };
        let sent = request.encode();
        for at in 0..sent.len() {
            let mut received = sent.to_vec();
            received[at] ^= 1;
            assert!(Envelope::decode(&received.into()).is_err(), "byte {at}");
        }
    }
}
