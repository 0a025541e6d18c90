//! What a node announces about its replicas, if not every node has every shard.

use std::collections::BTreeMap;

use bytes::Bytes;
use duramen_types::{DecodeError, HybridTime, ShardId, Term};

use super::{PeerStatus, ReplicaId, ReplicaReport};

/// A replica's role in its shard. The greatest role is preferred for a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ReplicaRole {
    /// A replica that doesn't vote, and accepts no calls.
    Learner,
    Follower,
    Leader(Term),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodePlacement {
    pub replicas: BTreeMap<ShardId, ReplicaRole>,
    /// No user entry in those replicas is later. It stays the same while they are idle.
    pub last_change: HybridTime,
    /// The state of the shards that the node leads, which a higher layer encodes.
    pub details: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct WirePlacement {
    #[prost(message, repeated, tag = "1")]
    replicas: Vec<WireReplica>,
    #[prost(uint64, tag = "2")]
    last_change: u64,
    #[prost(bytes = "bytes", tag = "3")]
    details: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireReplica {
    #[prost(uint32, tag = "1")]
    shard: u32,
    #[prost(bool, tag = "2")]
    is_voter: bool,
    #[prost(uint64, optional, tag = "3")]
    led_term: Option<u64>,
}

impl NodePlacement {
    /// Removes the positions that are of no use to `receiver`, which has this placement. It keeps all of the receiver's own positions,
    /// because those reveal a data directory that was rolled back.
    ///
    /// The lists stay indexed by shard. Positions only grow, so a zero changes nothing at the receiver.
    pub fn narrow(&self, status: &mut PeerStatus, receiver: ReplicaId) {
        self.keep_own(
            &mut status.reports,
            &ReplicaReport { received: 0, synced: 0, kept: 0, marks: Vec::new() },
        );
        for other in status.known.iter_mut().filter(|other| other.id() != receiver) {
            self.keep_own(&mut other.kept, &0);
        }
    }

    fn keep_own<T: Clone + PartialEq>(&self, by_shard: &mut Vec<T>, empty: &T) {
        // The position in shard 0 also says whether a node is excluded.
        for (shard, item) in (0..=u16::MAX).zip(by_shard.iter_mut()).skip(1) {
            if !self.replicas.contains_key(&ShardId::new(shard)) {
                item.clone_from(empty);
            }
        }
        while by_shard.pop_if(|last| last == empty).is_some() {}
    }

    pub(super) fn into_wire(self) -> WirePlacement {
        let replica = |(shard, role): (ShardId, ReplicaRole)| WireReplica {
            shard: shard.get().into(),
            is_voter: role != ReplicaRole::Learner,
            led_term: match role {
                ReplicaRole::Leader(term) => Some(term.get()),
                ReplicaRole::Learner | ReplicaRole::Follower => None,
            },
        };
        WirePlacement {
            replicas: self.replicas.into_iter().map(replica).collect(),
            last_change: self.last_change.as_micros(),
            details: self.details,
        }
    }

    pub(super) fn from_wire(wire: &WirePlacement) -> Result<Self, DecodeError> {
        let replica = |replica: &WireReplica| {
            let shard = replica
                .shard
                .try_into()
                .map_err(|_| DecodeError::invalid("placement", "a shard number is too large"))?;
            let role = match replica.led_term {
                Some(term) => ReplicaRole::Leader(Term::new(term)),
                None if replica.is_voter => ReplicaRole::Follower,
                None => ReplicaRole::Learner,
            };
            Ok((ShardId::new(shard), role))
        };
        Ok(Self {
            replicas: wire.replicas.iter().map(replica).collect::<Result<_, DecodeError>>()?,
            last_change: HybridTime::from_micros(wire.last_change),
            details: wire.details.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::{Hello, KnownPeer, Levels};

    fn placement() -> NodePlacement {
        let roles =
            [(0, ReplicaRole::Learner), (2, ReplicaRole::Leader(Term::new(7))), (3, ReplicaRole::Follower)];
        NodePlacement {
            replicas: roles.map(|(shard, role)| (ShardId::new(shard), role)).into(),
            last_change: HybridTime::from_micros(9),
            details: Bytes::new(),
        }
    }

    #[test]
    fn placement_round_trips_in_a_hello() {
        let mut hello = Hello::new(PeerStatus::default(), Levels::default());
        hello.placement = Some(placement());
        let bytes = hello.encode();
        assert!(
            bytes.ends_with(
                b"\x82\x02\x12\x0a\0\x0a\x06\x08\x02\x10\x01\x18\x07\x0a\x04\x08\x03\x10\x01\x10\x09"
            ),
            "{bytes:?}"
        );
        assert_eq!(Hello::decode(&bytes), Ok(hello));
    }

    #[test]
    fn receiver_gets_its_shards_and_all_its_own_positions() {
        let known = |replica| KnownPeer { replica, address: String::new(), kept: vec![1, 2, 3, 4, 5] };
        let report = |kept| ReplicaReport { received: kept, synced: kept, kept, marks: Vec::new() };
        let mut status = PeerStatus {
            reports: (1..=5).map(report).collect(),
            known: vec![known(1), known(2)],
            ..PeerStatus::default()
        };
        placement().narrow(&mut status, ReplicaId::new(2));
        assert_eq!(status.reports, [1, 0, 3, 4].map(report));
        assert_eq!(status.known, [KnownPeer { kept: vec![1, 0, 3, 4], ..known(1) }, known(2)]);
    }
}
