//! When a recovery must not begin (ADR 57). The rules are pure functions.

use std::time::Duration;

use duramen_replication::peers::{ReplicaId, UNREACHABLE_AFTER};
use duramen_types::{HybridTime, ShardId};

use super::survivor::InspectedReplica;
use crate::placement::{Assignment, Nodes, PlacementMap};

/// A leader that commits entries archives them within `archive.segment_age` and this time.
const UPLOAD_TIME: Duration = Duration::from_secs(10);

/// The `absent` nodes that may be members of a shard to be recovered. Such a node could have the best log, or later vote with an old one.
pub(super) fn possible_holders(
    map: &PlacementMap,
    id: ShardId,
    replicas: &[(ReplicaId, InspectedReplica)],
    absent: &Nodes,
) -> Nodes {
    let shard = &map.shards[&id];
    let logs = replicas.iter().map(|(_, replica)| replica).filter(|replica| replica.last.is_some());
    let members = logs.max_by_key(|replica| replica.position()).map(|best| best.members.as_slice());
    // The map forgets the target of a cancelled move, which the leader may have added already.
    if shard.moving_to().is_some() || members.is_some_and(<[u64]>::is_empty) {
        return absent.clone();
    }
    let mut holders = shard.voters.clone();
    holders.extend(members.unwrap_or_default().iter().copied().map(ReplicaId::new));
    holders.extend(map.recoveries.get(&id).copied().flatten().map(|chosen| chosen.node));
    &holders & absent
}

/// The `absent` voters of a shard that is not to be recovered, if it has no majority without them. The last step needs every shard.
pub(super) fn missing_voters(shard: &Assignment, running: &Nodes, absent: &Nodes) -> Nodes {
    if shard.has_majority(|node| running.contains(node)) {
        return Nodes::new();
    }
    absent.iter().copied().filter(|node| shard.names(*node)).collect()
}

/// How long the archive must stay unchanged to show that a shard's lost voters have stopped, or `None` if nothing says that they run.
///
/// `archived` is the time of the last archived entry. `were_silent_for` says whether all those voters have been silent for some time.
pub(super) fn time_until_stopped(
    archived: HybridTime,
    now: HybridTime,
    segment_age: Duration,
    were_silent_for: impl Fn(Duration) -> bool,
) -> Option<Duration> {
    // After a clock jump, the log's time says nothing, and waiting for it would block the recovery.
    if archived.since(now) > UPLOAD_TIME {
        return None;
    }
    let age = now.since(archived);
    if !were_silent_for(age + UNREACHABLE_AFTER) {
        return None;
    }
    (segment_age + UPLOAD_TIME).checked_sub(age)
}

#[cfg(test)]
mod tests {
    use duramen_types::{ClusterId, EntryId, Index, Term};

    use super::*;
    use crate::placement::Move;

    const SHARD: ShardId = ShardId::new(1);

    fn nodes(ids: &[u64]) -> Nodes {
        ids.iter().copied().map(ReplicaId::new).collect()
    }

    fn replica(index: u64, members: &[u64]) -> (ReplicaId, InspectedReplica) {
        let last = Some(EntryId { term: Term::new(1), index: Index::new(index) }.into());
        (ReplicaId::new(index), InspectedReplica { last, members: members.to_vec(), ..Default::default() })
    }

    #[test]
    fn only_possible_members_of_the_shard_are_needed() {
        let mut map =
            PlacementMap::new(ClusterId::from_bytes([7; 16]), 3, [SHARD].into_iter(), &nodes(&[1, 2, 3]));
        let absent = nodes(&[3, 4, 5]);
        let cases = [
            (vec![], nodes(&[3])),
            (vec![replica(7, &[1, 2, 5]), replica(9, &[1, 2, 3])], nodes(&[3])),
            (vec![replica(9, &[1, 2, 3, 4])], nodes(&[3, 4])),
            (vec![replica(9, &[])], absent.clone()),
        ];
        for (replicas, needed) in cases {
            assert_eq!(possible_holders(&map, SHARD, &replicas, &absent), needed, "{replicas:?}");
        }
        let shard = map.shards.get_mut(&SHARD).unwrap();
        assert_eq!(missing_voters(shard, &nodes(&[1, 2]), &absent), nodes(&[]));
        assert_eq!(missing_voters(shard, &nodes(&[1]), &absent), nodes(&[3]));
        shard.next = Some(Move { to: nodes(&[1, 2, 3]), wait: None });
        assert_eq!(possible_holders(&map, SHARD, &[], &absent), absent);
    }

    #[test]
    fn only_a_recent_entry_after_the_silence_blocks() {
        let at = |seconds: u64| HybridTime::from_micros(seconds * 1_000_000);
        let cases = [(98, 60, Some(13)), (98, 6, None), (80, 60, None), (105, 60, Some(15)), (999, 60, None)];
        for (archived, silence, wait) in cases {
            let were_silent_for = |age| Duration::from_secs(silence) >= age;
            let found = time_until_stopped(at(archived), at(100), Duration::from_secs(5), were_silent_for);
            assert_eq!(found, wait.map(Duration::from_secs), "{archived} {silence}");
        }
    }
}
