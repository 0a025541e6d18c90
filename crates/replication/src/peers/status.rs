//! The status that nodes exchange once a second. Both the request and the response carry one.
//!
//! The encoding here is that of release 0.2.0, and must never change. New fields belong in [`Hello`](super::Hello).

use std::time::Duration;

use bytes::Bytes;
use duramen_types::{ArchiveId, ChainValue, ClusterId, DecodeError, HybridTime, Index, Reader, Writer};
use serde::{Deserialize, Serialize};

use super::ReplicaId;

/// Release 0.2.0 rejects any other version.
const PROTOCOL: u32 = 2;

/// A node's identity and state. The default describes a node that belongs to no cluster yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerStatus {
    pub cluster: Option<ClusterId>,
    /// The id of the node's replicas, or 0 while it has none.
    pub replica: u64,
    /// The address at which peers reach the node.
    pub address: String,
    /// A random number that identifies the process.
    pub process: u64,
    pub uptime: Duration,
    /// The machine's wall clock.
    pub wall: HybridTime,
    pub shards: u16,
    pub archive: Option<ArchiveId>,
    pub branch: String,
    /// The start of the current history, such as the restore position of the branch. No entry gets an earlier time.
    pub cut: Option<HybridTime>,
    pub version: String,
    /// The node's `node.zone`, or empty.
    pub zone: String,
    /// The node has never been a member, and wants to join.
    pub is_new: bool,
    /// Free bytes on its disk.
    pub available: u64,
    /// Why the node is currently ineligible to lead.
    pub unfit: Option<String>,
    /// The node's `cluster.lease`.
    pub lease: Duration,
    /// The number of voters that the node needs before it accepts appends.
    pub majority: u64,
    /// By shard: the closed timestamp in the archive.
    pub closed: Vec<HybridTime>,
    /// By shard.
    pub reports: Vec<ReplicaReport>,
    /// The other nodes that have a replica of one of its shards.
    pub known: Vec<KnownPeer>,
    /// The nodes that responded to its last status request.
    pub reaches: Vec<u64>,
}

/// The progress of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaReport {
    /// The end of its log.
    pub received: u64,
    /// The end of the synced entries.
    pub synced: u64,
    /// Entries before this index are committed and synced, so the Raft log never ends earlier again.
    pub kept: u64,
    /// Chain values of its history, by the end of the entries that they cover.
    pub marks: Vec<(Index, ChainValue)>,
}

/// What one node knows about another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownPeer {
    pub replica: u64,
    pub address: String,
    /// By shard: the highest [`ReplicaReport::kept`]. `u64::MAX` for shard 0 says that a tail loss was accepted without this node.
    pub kept: Vec<u64>,
}

/// The end of shard 0 that an excluded node is said to have reached. No log does, so every release fences such a node.
pub(super) const EXCLUDED: u64 = u64::MAX;

impl KnownPeer {
    pub const fn id(&self) -> ReplicaId {
        ReplicaId::new(self.replica)
    }

    /// Whether an operator has accepted a tail loss without this node.
    pub fn is_excluded(&self) -> bool {
        self.kept.first() == Some(&EXCLUDED)
    }

    /// The item that tells a node of its exclusion.
    pub fn excluded(replica: ReplicaId) -> Self {
        Self { replica: replica.get(), address: String::new(), kept: vec![EXCLUDED] }
    }
}

impl PeerStatus {
    /// The sender's id.
    pub const fn id(&self) -> ReplicaId {
        ReplicaId::new(self.replica)
    }

    /// The nodes that the sender reached in its last status exchange.
    pub fn reachable(&self) -> impl Iterator<Item = ReplicaId> {
        self.reaches.iter().copied().map(ReplicaId::new)
    }

    pub fn encode(&self) -> Bytes {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let mut out = Writer::new();
        out.u32(PROTOCOL).put(&self.cluster.map_or([0; 16], |cluster| *cluster.as_bytes()));
        out.u64(self.replica).short_bytes(self.address.as_bytes()).u64(self.process);
        out.u64(micros(self.uptime)).u64(self.wall.as_micros());
        out.u16(self.shards).put(&self.archive.map_or([0; 16], |archive| *archive.as_bytes()));
        out.short_bytes(self.branch.as_bytes()).u64(self.cut.unwrap_or_default().as_micros());
        out.short_bytes(self.version.as_bytes()).long_bytes(self.zone.as_bytes());
        out.bool(self.is_new).u64(self.available);
        out.short_bytes(self.unfit.as_deref().unwrap_or_default().as_bytes());
        out.u64(micros(self.lease)).u64(self.majority).count(self.closed.len());
        for time in &self.closed {
            out.u64(time.as_micros());
        }
        out.count(self.reports.len());
        for report in &self.reports {
            out.u64(report.received).u64(report.synced).u64(report.kept).count(report.marks.len());
            for (end, chain) in &report.marks {
                out.u64(end.get()).put(chain.as_bytes());
            }
        }
        out.count(self.known.len());
        for known in &self.known {
            out.u64(known.replica).short_bytes(known.address.as_bytes()).count(known.kept.len());
            for end in &known.kept {
                out.u64(*end);
            }
        }
        out.count(self.reaches.len());
        for node in &self.reaches {
            out.u64(*node);
        }
        out.into_bytes().into()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("greeting", bytes);
        let protocol = reader.u32()?;
        if protocol != PROTOCOL {
            let advice = "run the same release on all nodes";
            return reader.invalid(format!(
                "the nodes use different peer protocol versions ({protocol} and {PROTOCOL}); {advice}"
            ));
        }
        let id = |bytes: [u8; 16]| (bytes != [0; 16]).then_some(bytes);
        let status = Self {
            cluster: id(reader.array()?).map(ClusterId::from_bytes),
            replica: reader.u64()?,
            address: reader.short_text()?.to_owned(),
            process: reader.u64()?,
            uptime: Duration::from_micros(reader.u64()?),
            wall: HybridTime::from_micros(reader.u64()?),
            shards: reader.u16()?,
            archive: id(reader.array()?).map(ArchiveId::from_bytes),
            branch: reader.short_text()?.to_owned(),
            cut: Some(HybridTime::from_micros(reader.u64()?)).filter(|cut| *cut > HybridTime::ZERO),
            version: reader.short_text()?.to_owned(),
            zone: String::from_utf8_lossy(reader.long_bytes()?).into_owned(),
            is_new: reader.bool()?,
            available: reader.u64()?,
            unfit: Some(reader.short_text()?.to_owned()).filter(|reason| !reason.is_empty()),
            lease: Duration::from_micros(reader.u64()?),
            majority: reader.u64()?,
            closed: list(&mut reader, |reader| reader.u64().map(HybridTime::from_micros))?,
            reports: list(&mut reader, |reader| {
                let received = reader.u64()?;
                let synced = reader.u64()?;
                let kept = reader.u64()?;
                let marks = list(reader, |reader| {
                    Ok((Index::new(reader.u64()?), ChainValue::from_bytes(reader.array()?)))
                })?;
                Ok(ReplicaReport { received, synced, kept, marks })
            })?,
            known: list(&mut reader, |reader| {
                let replica = reader.u64()?;
                let address = reader.short_text()?.to_owned();
                Ok(KnownPeer { replica, address, kept: list(reader, Reader::u64)? })
            })?,
            reaches: list(&mut reader, Reader::u64)?,
        };
        reader.finish()?;
        Ok(status)
    }
}

/// Reads a count, and then that many items of at least 8 bytes each.
fn list<'a, T>(
    reader: &mut Reader<'a>,
    item: impl Fn(&mut Reader<'a>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    (0..reader.count(8)?).map(|_| item(reader)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_status_round_trips_and_rejects_truncation() {
        let status = PeerStatus {
            cluster: Some(ClusterId::from_bytes([7; 16])),
            replica: 3,
            address: "10.0.0.3:7701".to_owned(),
            process: 9,
            uptime: Duration::from_secs(2),
            wall: HybridTime::from_micros(11),
            shards: 8,
            archive: Some(ArchiveId::from_bytes([6; 16])),
            branch: "main".to_owned(),
            cut: Some(HybridTime::from_micros(10)),
            version: "0.1.0".to_owned(),
            zone: "a".to_owned(),
            is_new: true,
            available: 13,
            unfit: Some("its disk is full".to_owned()),
            lease: Duration::from_secs(1),
            majority: 2,
            reaches: vec![1],
            closed: vec![HybridTime::from_micros(8)],
            reports: vec![ReplicaReport {
                received: 14,
                synced: 12,
                kept: 4,
                marks: vec![(Index::new(4), ChainValue::from_bytes([1; 32]))],
            }],
            known: vec![KnownPeer { replica: 1, address: "10.0.0.1:7701".to_owned(), kept: vec![5, 0] }],
        };
        for status in [status, PeerStatus::default()] {
            let bytes = status.encode();
            assert_eq!(PeerStatus::decode(&bytes).unwrap(), status);
            assert!((0..bytes.len()).all(|end| PeerStatus::decode(&bytes[..end]).is_err()));
        }
    }

    #[test]
    fn other_protocol_version_is_rejected() {
        let mut bytes = PeerStatus::default().encode().to_vec();
        bytes[0] += 1;
        let error = PeerStatus::decode(&bytes).unwrap_err();
        let DecodeError::Invalid { reason, .. } = &error else { panic!("{error}") };
        for version in [PROTOCOL, PROTOCOL + 1] {
            assert!(reason.contains(&version.to_string()), "{error}");
        }
    }
}
