//! The cluster's status page, and the metrics about peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::status::{
    ClusterReport, ClusterStatus, Condition, GroupStatus, MemberStatus, ReplicaStatus,
};
use duramen_replication::peers::{Peer, ReplicaId, UNREACHABLE_AFTER};
use duramen_replication::shard::Shard;
use duramen_telemetry::{ClusterUse, PeerUse};
use duramen_types::{ChainValue, Entry, EntryId, Index, ShardId};

use super::exchange::{covered_corruption, ineligibility};
use super::findings::{self, Facts};
use super::{Cluster, Member, STATUS_OVERDUE_AFTER, levels};

/// A replica's position and history. Replicas that have applied the same entry have the same chain value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    pub shard: ShardId,
    pub term: u64,
    pub leads: bool,
    pub applied: Option<EntryId>,
    pub chain: ChainValue,
    /// The end of the entries that the replica knows to be archived.
    pub archived: Index,
    /// The first index of the replica's Raft log. `synced` is the end of its synced entries.
    pub first: Index,
    pub synced: Index,
}

/// A node that has been silent for this long is shown as down.
const DOWN_AFTER: Duration = Duration::from_secs(15);

impl Cluster {
    pub(crate) fn positions(&self) -> Vec<Position> {
        let position = |shard: &Arc<Shard>| {
            let log = self.local.wal.log_state(shard.id);
            let state = shard.local_state();
            Position {
                first: log.first,
                synced: log.flushed,
                shard: shard.id,
                term: shard.term(),
                leads: shard.is_leader(),
                applied: state.applied(),
                chain: state.chain(),
                archived: *shard.archived.borrow(),
            }
        };
        self.local.shards.replicas().iter().map(position).collect()
    }

    pub(crate) fn status(&self) -> ClusterStatus {
        self.report().status
    }

    pub(crate) fn report(&self) -> ClusterReport {
        let status = self.status_without_health();
        let members = self.local.shards.members();
        let mut facts = Facts {
            is_changing: members.is_changing
                || self.local.shards.replicas().iter().any(|shard| shard.replica_set() != members),
            clock_jump: self.local.clock.jump(),
            clock_disagreement: self.clock_disagreement(),
            covered_corruption: self
                .corruption
                .describe()
                .map(|what| (self.local.number(), what))
                .into_iter()
                .collect(),
            ..Facts::default()
        };
        if let Some(member) = &self.member {
            facts.expected = member.roster.expected.len();
            facts.departed = member.roster.departed().len();
            facts.rejection = self.append_rejection(member).map(|reason| (self.local.number(), reason));
            let statuses = members.replicas.iter().filter_map(|node| member.peers.status_of(*node));
            let corruption = statuses
                .filter_map(|status| Some((status.id().number(), covered_corruption(&status)?.to_owned())));
            facts.covered_corruption.extend(corruption);
        }
        let problems = findings::problems(&status, &facts);
        let mut warnings = findings::warnings(&status, &facts);
        let feature_levels = self.feature_levels();
        warnings.extend(levels::warning(&feature_levels));
        ClusterReport::new(status, problems, warnings, feature_levels)
    }

    /// Why this node rejects appends to some shard, other than for lack of a leader.
    fn append_rejection(&self, member: &Member) -> Option<String> {
        if let Some(error) =
            self.local.shards.replicas().iter().find_map(|shard| self.check_replicated(shard).err())
        {
            return Some(error.message);
        }
        let is_member = |shard: &Arc<Shard>| shard.replica_set().replicas.contains(&member.peers.id());
        (!self.local.shards.replicas().iter().all(is_member))
            .then(|| "it is not a member of every shard: it is still joining, or was removed".to_owned())
    }

    /// The health check `membership`: whether this node can accept appends, and with how many copies. `None` for a single node.
    pub(crate) fn membership_condition(&self) -> Option<(Condition, String)> {
        self.member.as_ref().map(|member| self.condition_of(member))
    }

    fn condition_of(&self, member: &Member) -> (Condition, String) {
        if let Some(reason) = self.append_rejection(member) {
            return (Condition::Unhealthy, reason);
        }
        let voters =
            self.local.shards.every_shard().iter().map(|shard| shard.voters()).min().unwrap_or_default();
        if voters > 1 {
            return (Condition::Ok, format!("every shard has at least {voters} voters"));
        }
        let expects_others =
            member.roster.expected.len() > 1 || self.local.shards.members().replicas.len() > 1;
        let detail = "only one node is a voter, so `quorum` appends are stored on only one disk until two \
            more nodes have joined";
        (if expects_others { Condition::Degraded } else { Condition::Ok }, detail.to_owned())
    }

    fn status_without_health(&self) -> ClusterStatus {
        let me = self.local.id();
        let peers = self.member.as_ref().map(|member| member.peers.table()).unwrap_or_default();
        let shards: Vec<GroupStatus> =
            self.local.shards.every_shard().iter().map(|shard| self.group(shard, me, &peers)).collect();
        let members = self.local.shards.members();
        let now = self.local.clock.wall().monotonic();
        let responded = self.member.as_ref().map(|member| member.self_check.responded());
        let nodes = members.replicas.iter().map(|replica| {
            // A node that missed the last exchange counts as unreachable as soon as its own status request is overdue too.
            let has_responded = responded.as_ref().is_some_and(|responded| responded.contains(replica));
            let away_after = if has_responded { UNREACHABLE_AFTER } else { STATUS_OVERDUE_AFTER };
            let peer = peers.get(replica);
            let silent = match peer {
                _ if *replica == me => Some(Duration::ZERO),
                Some(peer) => peer.heard.map(|heard| now.saturating_sub(heard)),
                None => None,
            };
            let address = match (&self.member, peer) {
                (_, Some(peer)) => peer.address.clone(),
                (Some(member), None) if *replica == me => member.peers.address(),
                _ => String::new(),
            };
            let of_it =
                shards.iter().flat_map(|shard| &shard.replicas).filter(|one| one.node == replica.number());
            let (version, available_bytes, trouble) = match peer.and_then(|peer| peer.greeting.as_ref()) {
                Some(status) => (
                    Some(status.version.clone()),
                    Some(status.available),
                    ineligibility(status).map(str::to_owned),
                ),
                None if *replica == me => (
                    Some(duramen_telemetry::VERSION.to_owned()),
                    Some(self.local.available()),
                    self.ineligibility(),
                ),
                None => (None, None, None),
            };
            let own = self.member.as_ref().filter(|_| *replica == me).map(|_| &self.router.zone);
            let zone = own.or_else(|| Some(&peer?.greeting.as_ref()?.zone)).filter(|zone| !zone.is_empty());
            MemberStatus {
                zone: zone.cloned(),
                node: replica.number(),
                address,
                state: match silent {
                    Some(silent) if silent < away_after => "up",
                    Some(silent) if silent < DOWN_AFTER => "away",
                    _ => "down",
                },
                silent_seconds: silent.map(|silent| silent.as_secs_f64()),
                voter: members.voters.contains(replica),
                version,
                available_bytes,
                trouble,
                sent_bytes: peer.map_or(0, |peer| peer.sent),
                leads: shards.iter().filter(|shard| shard.leader == Some(replica.number())).count(),
                behind: of_it.map(|one| one.behind).sum(),
            }
        });
        let nodes: Vec<MemberStatus> = nodes.collect();
        ClusterStatus {
            cluster: self.local.description.cluster.to_string(),
            healthy: false,
            spreading: self.member.as_ref().is_some_and(|member| !member.leadership.is_spread()),
            possibly_lost: self.possibly_lost(),
            nodes,
            shards,
        }
    }

    fn group(&self, shard: &Shard, me: ReplicaId, peers: &BTreeMap<ReplicaId, Peer>) -> GroupStatus {
        let members = shard.replica_set();
        let acknowledged = shard.acknowledged_ends();
        let ends = |replica: &ReplicaId| {
            if *replica == me {
                let log = self.local.wal.log_state(shard.id);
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
            let (behind_bytes, behind_seconds) = self.lag(shard, synced, end).unwrap_or_default();
            ReplicaStatus {
                node: replica.number(),
                voter: members.voters.contains(replica),
                received,
                synced,
                behind: end - synced,
                behind_bytes,
                behind_seconds,
            }
        });
        GroupStatus {
            shard: shard.id.get(),
            term: shard.term(),
            leader: self.leader_of(shard).map(ReplicaId::number),
            replicas: replicas.collect(),
        }
    }

    /// The size of the entries in `from..end` and the age of the first one, as far as the local Raft log has them.
    fn lag(&self, shard: &Shard, from: u64, end: u64) -> Option<(u64, f64)> {
        let range = Index::new(from).max(self.local.wal.log_state(shard.id).first)..Index::new(end);
        if range.is_empty() {
            return None;
        }
        // A term begins with an entry that has no time.
        let time = |index| {
            let (_, payload) =
                self.local.wal.entries(shard.id, Index::new(index)..range.end, 0).ok()?.pop()?;
            Entry::decode(payload).ok().filter(|entry| entry.body().is_timed()).map(|entry| entry.head().time)
        };
        let oldest = (range.start.get()..end).take(8).find_map(time);
        let age = oldest.map_or(0.0, |oldest| self.local.clock.cluster_time().since(oldest).as_secs_f64());
        Some((self.local.wal.payload_bytes(shard.id, range).ok()?, age))
    }

    /// The known addresses of the other members, by node number.
    pub(crate) fn peer_addresses(&self) -> BTreeMap<u64, String> {
        let members = self.local.shards.members().replicas;
        let mut peers = self.member.as_ref().map(|member| member.peers.table()).unwrap_or_default();
        peers.retain(|id, peer| *id != self.local.id() && members.contains(id) && !peer.address.is_empty());
        peers.into_iter().map(|(id, peer)| (id.number(), peer.address)).collect()
    }

    /// The cluster metrics; `None` on a single node.
    pub(crate) fn metrics(&self) -> Option<ClusterUse> {
        let member = self.member.as_ref()?;
        let status = self.status();
        // Both sources overestimate, so take the smaller. Raft counts everything for a replica that has not responded to this leader yet,
        // and a status is up to a second old.
        let mut behind: BTreeMap<u64, u64> = BTreeMap::new();
        for (shard, group) in
            self.local.shards.every_shard().iter().zip(&status.shards).filter(|(shard, _)| shard.is_leader())
        {
            for (replica, lacks) in shard.replication_lag() {
                let reported = group.replicas.iter().find(|one| one.node == replica.number());
                *behind.entry(replica.number()).or_default() +=
                    reported.map_or(lacks, |one| one.behind.min(lacks));
            }
        }
        let others = status.nodes.iter().filter(|node| node.node != self.local.number());
        let peers = others.map(|node| {
            let silent_seconds = node.silent_seconds.unwrap_or_else(|| self.local.uptime().as_secs_f64());
            (node.node, PeerUse { silent_seconds, behind: behind.get(&node.node).copied() })
        });
        let terms = || status.shards.iter().map(|shard| shard.term);
        let count = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
        Some(ClusterUse {
            leaderless: status.shards.iter().map(|shard| (shard.shard, shard.leader.is_none())).collect(),
            terms: if terms().any(|term| term == 0) { 0 } else { terms().sum() },
            possibly_lost: count(status.possibly_lost.len()),
            peers: peers.collect(),
            expected: count(member.roster.expected.len()),
            voters: self
                .local
                .shards
                .every_shard()
                .iter()
                .map(|shard| count(shard.voters()))
                .min()
                .unwrap_or_default(),
        })
    }
}
