//! The cluster's status page, and the metrics about peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::status::{ClusterReport, ClusterStatus, Condition, GroupStatus, MemberStatus};
use duramen_replication::peers::{Peer, ReplicaId, UNREACHABLE_AFTER};
use duramen_replication::shard::Shard;
use duramen_telemetry::{ClusterUse, PeerUse};
use duramen_types::{ChainValue, EntryId, Index, ShardId};

use super::exchange::{covered_corruption, ineligibility};
use super::findings::{self, Facts};
use super::{Cluster, Member, STATUS_OVERDUE_AFTER, levels, placement_status, replica_progress};
use crate::router::ReplicaProgress;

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
    pub fn positions(&self) -> Vec<Position> {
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

    pub fn status(&self) -> ClusterStatus {
        self.report().status
    }

    pub fn report(&self) -> ClusterReport {
        let status = self.status_without_health();
        let members = self.local.shards.members();
        let map = self.local.shards.placement();
        let mut facts = Facts {
            is_changing: members.is_changing
                || match &map {
                    Some(map) => {
                        placement_status::is_outdated(map, &status)
                            || self
                                .member
                                .as_ref()
                                .is_some_and(|member| member.membership.is_meta_outdated(map))
                    }
                    None => self.local.shards.replicas().iter().any(|shard| shard.replica_set() != members),
                },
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
            // A node that is listed under another name takes that name as its address in its first status exchange.
            let address = member.peers.address();
            if members.replicas.len() == 1 && !member.roster.expected.contains(&address) {
                facts.unlisted_address = Some(address);
            }
            facts.missing_kafka_ports = self
                .missing_kafka_ports()
                .into_iter()
                .map(|(setting, node)| (node.number(), setting))
                .collect();
            // With a replication factor, `cluster.join` has only seeds, and says nothing about the cluster's size.
            if map.as_ref().is_some_and(|map| status.nodes.len() >= map.factor.into()) {
                facts.expected = facts.expected.min(status.nodes.len() + facts.departed);
            }
            if let Some((map, configured)) = map.as_ref().zip(member.roster.configured_replicas)
                && configured.factor() != Some(map.factor)
            {
                facts.unconfigured_factor = Some((self.local.number(), map.factor));
            }
            facts.rejection = self.append_rejection().map(|reason| (self.local.number(), reason));
            let statuses = members.replicas.iter().filter_map(|node| member.peers.status_of(*node));
            let corruption = statuses
                .filter_map(|status| Some((status.id().number(), covered_corruption(&status)?.to_owned())));
            facts.covered_corruption.extend(corruption);
        }
        let mut problems = findings::problems(&status, &facts);
        let mut warnings = findings::warnings(&status, &facts);
        let feature_levels = self.feature_levels();
        warnings.extend(levels::warning(&feature_levels));
        let placement = map
            .as_ref()
            .map(|map| placement_status::describe(map, &self.router, self.local.clock.cluster_time()));
        if let Some((map, placement)) = map.zip(placement.as_ref()) {
            problems.extend(placement_status::problems(&map, placement));
            warnings.extend(placement_status::warnings(&map, placement));
        }
        let mut report = ClusterReport::new(status, problems, warnings, feature_levels);
        report.placement = placement;
        report
    }

    /// Why this node rejects appends to some shard, other than for lack of a leader.
    fn append_rejection(&self) -> Option<String> {
        let shards = &self.local.shards;
        // With a replication factor, a data shard's state says nothing about this node.
        let required = if shards.placement().is_some() {
            std::slice::from_ref(shards.meta())
        } else {
            shards.replicas()
        };
        if let Some(error) = required.iter().find_map(|shard| self.check_replicated(shard).err()) {
            return Some(error.message);
        }
        (!required.iter().all(|shard| shard.is_member()))
            .then(|| "it is not a member of every shard: it is still joining, or was removed".to_owned())
    }

    /// The health check `membership`: whether this node can accept appends, and with how many copies. `None` for a single node.
    pub fn membership_condition(&self) -> Option<(Condition, String)> {
        let member = self.member.as_ref()?;
        let (condition, mut detail) = self.condition_of(member);
        // This doesn't degrade the node, because one failure would then make every node fail its checks.
        let mut unreachable = self.local.shards.members().replicas;
        unreachable
            .retain(|node| *node != self.local.id() && member.peers.is_silent_for(*node, UNREACHABLE_AFTER));
        if !unreachable.is_empty() {
            let numbers = Vec::from_iter(unreachable.iter().map(ToString::to_string)).join(", ");
            detail = format!("{detail}; node {numbers} is unreachable, see `duramenctl cluster status`");
        }
        Some((condition, detail))
    }

    fn condition_of(&self, member: &Member) -> (Condition, String) {
        if let Some(reason) = self.append_rejection() {
            return (Condition::Unhealthy, reason);
        }
        if let Some(node) = self.unreachable_meta_leader(member) {
            let detail = format!(
                "this node cannot reach the leader of shard 0; check the network between it and node {node}"
            );
            return (Condition::Unhealthy, detail);
        }
        let voters = self.fewest_voters();
        if voters > 1 {
            return (Condition::Ok, format!("every shard has at least {voters} voters"));
        }
        let expects_others =
            member.roster.expected.len() > 1 || self.local.shards.members().replicas.len() > 1;
        let detail = "only one node is a voter, so `quorum` appends are stored on only one disk until two \
            more nodes have joined";
        (if expects_others { Condition::Degraded } else { Condition::Ok }, detail.to_owned())
    }

    /// With a replication factor: the node that leads shard 0, or may lead it, if only a broken link keeps this node from it.
    ///
    /// A shard without a leader only degrades such a node, because every node would report it. Here the others serve, and this one can't.
    fn unreachable_meta_leader(&self, member: &Member) -> Option<ReplicaId> {
        self.local.shards.placement()?;
        let meta = self.local.shards.meta();
        let possible =
            member.roster.leader_of(meta).map_or_else(|| meta.replica_set().voters, |leader| [leader].into());
        possible.intersection(&member.self_check.broken_links()).next().copied()
    }

    fn status_without_health(&self) -> ClusterStatus {
        let me = self.local.id();
        let peers = self.member.as_ref().map(|member| member.peers.table()).unwrap_or_default();
        let shards: Vec<GroupStatus> =
            self.local.shards.replicas().iter().map(|shard| self.group(shard, &peers)).collect();
        let members = self.local.shards.members();
        let voting = self.local.shards.voting_members();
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
            let own = (self.member.is_some() && *replica == me).then_some(&self.router.zone);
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
                voter: voting.contains(replica),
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
            spreading: self.member.as_ref().is_some_and(|member| !member.leadership.is_spread(&shards)),
            possibly_lost: self.possibly_lost(),
            nodes,
            shards,
        }
    }

    fn group(&self, shard: &Shard, peers: &BTreeMap<ReplicaId, Peer>) -> GroupStatus {
        let replicas = if self.local.shards.serving(shard.id).is_some() {
            replica_progress::of(&self.local, shard, &shard.replica_set(), peers)
        } else if let Some(report) = self.router.report_of(shard.id) {
            report.replicas
        } else {
            let unknown =
                |node: ReplicaId| ReplicaProgress { node: node.get(), is_voter: true, ..Default::default() };
            self.voters_of(shard).into_iter().map(unknown).collect()
        };
        GroupStatus {
            shard: shard.id.get(),
            term: shard.term().max(self.router.routes.highest_term(shard.id).get()),
            leader: self.leader_of(shard).map(ReplicaId::number),
            replicas: replica_progress::to_status(&replicas),
        }
    }

    fn fewest_voters(&self) -> usize {
        self.local.shards.replicas().iter().map(|shard| self.voters_of(shard).len()).min().unwrap_or_default()
    }

    /// The known addresses of the other members, by node number.
    pub fn peer_addresses(&self) -> BTreeMap<u64, String> {
        let members = self.local.shards.members().replicas;
        let mut peers = self.member.as_ref().map(|member| member.peers.table()).unwrap_or_default();
        peers.retain(|id, peer| *id != self.local.id() && members.contains(id) && !peer.address.is_empty());
        peers.into_iter().map(|(id, peer)| (id.number(), peer.address)).collect()
    }

    /// Sets the placement metrics, and returns the other cluster metrics. `None` on a single node.
    pub fn metrics(&self) -> Option<ClusterUse> {
        let member = self.member.as_ref()?;
        let ClusterReport { status, placement, .. } = self.report();
        if let Some(placement) = placement {
            let serving = self.local.shards.serving_replicas().filter(|shard| shard.id != ShardId::META);
            let (led, followed): (Vec<_>, Vec<_>) = serving.partition(|shard| shard.is_leader());
            let states = placement.moves.iter().map(|one| one.state);
            self.local.metrics.observed().placement.shards(led.len() as u64, followed.len() as u64, states);
        }
        // Both sources overestimate, so take the smaller. Raft counts everything for a replica that has not responded to this leader yet,
        // and a status is up to a second old.
        let mut behind: BTreeMap<u64, u64> = BTreeMap::new();
        for (shard, group) in
            self.local.shards.replicas().iter().zip(&status.shards).filter(|(shard, _)| shard.is_leader())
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
            expected: self
                .local
                .shards
                .placement()
                .map_or(count(member.roster.expected.len()), |map| map.factor.into()),
            voters: count(self.fewest_voters()),
        })
    }
}
