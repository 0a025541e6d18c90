//! How far each replica of a shard has got, as far as a node with a replica can tell.

use std::collections::BTreeMap;

use duramen_api::status::ReplicaStatus;
use duramen_replication::peers::{Peer, ReplicaId};
use duramen_replication::shard::{ReplicaSet, Shard};
use duramen_types::{Entry, Index};

use crate::local::LocalNode;
use crate::router::ReplicaProgress;

pub(super) fn of(
    local: &LocalNode,
    shard: &Shard,
    members: &ReplicaSet,
    peers: &BTreeMap<ReplicaId, Peer>,
) -> Vec<ReplicaProgress> {
    let acknowledged = shard.acknowledged_ends();
    let ends = |replica: &ReplicaId| {
        if *replica == local.id() {
            let log = local.wal.log_state(shard.id);
            return (log.end.get(), log.flushed.get());
        }
        let status = peers.get(replica).and_then(|peer| peer.greeting.as_ref());
        let report = status.and_then(|status| status.reports.get(usize::from(shard.id.get())));
        // A leader's replication progress is fresher than a status, which is up to a second old.
        let least = acknowledged.get(replica).map_or(0, |end| end.get());
        report.map_or((least, least), |report| (report.received.max(least), report.synced.max(least)))
    };
    let ends: Vec<(u64, u64)> = members.replicas.iter().map(ends).collect();
    let end = ends.iter().map(|(_, synced)| *synced).max().unwrap_or_default();
    let replicas = members.replicas.iter().zip(ends).map(|(replica, (received, synced))| {
        let (behind_bytes, behind_seconds) = lag(local, shard, synced, end).unwrap_or_default();
        ReplicaProgress {
            node: replica.get(),
            is_voter: members.voters.contains(replica),
            received,
            synced,
            behind_bytes,
            behind_seconds,
        }
    });
    replicas.collect()
}

pub(super) fn to_status(replicas: &[ReplicaProgress]) -> Vec<ReplicaStatus> {
    let end = replicas.iter().map(|replica| replica.synced).max().unwrap_or_default();
    let convert = |replica: &ReplicaProgress| ReplicaStatus {
        node: ReplicaId::new(replica.node).number(),
        voter: replica.is_voter,
        received: replica.received,
        synced: replica.synced,
        behind: end - replica.synced,
        behind_bytes: replica.behind_bytes,
        behind_seconds: replica.behind_seconds,
    };
    replicas.iter().map(convert).collect()
}

/// The size of the entries in `from..end` and the age of the first one, as far as the local Raft log has them.
fn lag(local: &LocalNode, shard: &Shard, from: u64, end: u64) -> Option<(u64, f64)> {
    let range = Index::new(from).max(local.wal.log_state(shard.id).first)..Index::new(end);
    if range.is_empty() {
        return None;
    }
    // A term begins with an entry that has no time.
    let time = |index| {
        let (_, payload) = local.wal.entries(shard.id, Index::new(index)..range.end, 0).ok()?.pop()?;
        Entry::decode(payload).ok().filter(|entry| entry.body().is_timed()).map(|entry| entry.head().time)
    };
    let oldest = (range.start.get()..end).take(8).find_map(time);
    let age = oldest.map_or(0.0, |oldest| local.clock.cluster_time().since(oldest).as_secs_f64());
    Some((local.wal.payload_bytes(shard.id, range).ok()?, age))
}
