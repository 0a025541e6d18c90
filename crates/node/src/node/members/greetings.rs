//! Greeting the other nodes, and being greeted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use duramen_replication::peers::{AWAY_AFTER, Answer, Failed, Greeting, Known, shown};
use duramen_types::ShardId;
use futures::future::join_all;

use super::standing::lead_of_clock;
use super::{GREETING_TIMEOUT, Membership, Node};

/// A node that has no replica and is silent for so long is greeted no more.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

/// What the leader of shard 0 answers a node that is in its list no more. Nodes compare this text, so it must never change.
pub(super) fn taken_off(replica: u64) -> String {
    format!(
        "node {} was taken off the cluster: stop it. Move its files aside and start it in an empty directory with \
         cluster.join (--join): it joins as a new node (runbook, \"Cluster node replaced\")",
        shown(replica)
    )
}

/// Begins a greeting's `unfit` field if that only reports corruption which the archive covers, and the sender may still lead.
///
/// Release 0.2.0 doesn't know the prefix, and just hands the sender no shards.
const COVERED_CORRUPTION: &str = "corruption covered by the archive: ";

/// Why the sender of `greeting` should lead nothing.
pub(super) fn ineligibility(greeting: &Greeting) -> Option<&str> {
    greeting.unfit.as_deref().filter(|reason| !reason.starts_with(COVERED_CORRUPTION))
}

/// The corruption that the sender of `greeting` has, and that costs it nothing.
pub(super) fn covered_corruption(greeting: &Greeting) -> Option<&str> {
    greeting.unfit.as_deref()?.strip_prefix(COVERED_CORRUPTION)
}

impl Node {
    fn greeting(&self, membership: &Membership) -> Greeting {
        let (me, description) = (&membership.peers.me, self.description());
        let reaches = membership.reach.lock().answered.clone();
        Greeting {
            cluster: Some(me.cluster),
            replica: me.replica,
            address: membership.peers.address(),
            process: me.process,
            uptime: self.uptime(),
            wall: self.wall_time(),
            shards: description.shards,
            archive: description.archive,
            branch: description.branch.clone().unwrap_or_default(),
            cut: description.cut,
            version: duramen_telemetry::VERSION.to_owned(),
            zone: membership.zone.clone(),
            is_new: !self.has_joined(membership),
            available: self.available(),
            unfit: self.unfit().or_else(|| Some(format!("{COVERED_CORRUPTION}{}", self.known_corruption()?))),
            lease: membership.lease,
            majority: self.required_voters(membership) as u64,
            closed: self.0.archive.iter().flat_map(|archive| archive.closed()).collect(),
            reports: self.shards().iter().map(|shard| shard.report()).collect(),
            known: self.known(membership),
            reaches,
        }
    }

    /// The nodes that have a replica of any shard, or had one until a change that is not committed yet.
    pub(super) fn replica_holders(&self) -> BTreeSet<u64> {
        self.shards()
            .iter()
            .flat_map(|shard| &shard.members().replicas | &shard.committed_replicas())
            .collect()
    }

    /// What this node knows of them.
    pub(super) fn known(&self, membership: &Membership) -> Vec<Known> {
        for shard in self.shards() {
            for (replica, end) in shard.acknowledged() {
                membership.peers.acknowledged(replica, shard.id, end);
            }
        }
        let holders = self.replica_holders();
        let peers = membership.peers.all().into_iter().filter(|(replica, _)| holders.contains(replica));
        peers.map(|(replica, peer)| Known { replica, address: peer.address, kept: peer.kept }).collect()
    }

    pub(super) async fn greet(&self, membership: &Membership) {
        let (peers, holders) = (&membership.peers, self.replica_holders());
        let mut addresses: BTreeSet<String> = membership.expected.iter().cloned().collect();
        for (replica, peer) in peers.all() {
            if !holders.contains(&replica) && peers.is_silent(replica, FORGOTTEN_AFTER) {
                peers.forget(replica);
            }
            addresses.insert(peer.address);
        }
        addresses.retain(|address| !address.is_empty() && *address != peers.address());
        let greeting = self.greeting(membership).encode();
        let answers = parking_lot::Mutex::new(BTreeMap::new());
        let refusals = addresses.into_iter().map(async |address| {
            let (sent, sent_at) = (self.wall_time(), self.uptime());
            let refusal = match peers.greet(&address, greeting.clone(), GREETING_TIMEOUT).await {
                Ok(other) if other.replica == peers.me.replica => {
                    self.check_original(membership, &other, &address).err()
                }
                Ok(other) => {
                    let lead = lead_of_clock(sent..self.wall_time(), other.wall);
                    membership.standing.lock().clocks.insert(other.replica, lead);
                    answers.lock().insert(other.replica, other.reaches.clone());
                    let round_trip = self.uptime().saturating_sub(sent_at);
                    self.meet(membership, other, Some((&address, round_trip))).err()
                }
                Err(Failed::Refused(reason)) => Some(reason),
                Err(error) => {
                    tracing::debug!(%address, %error, "no greeting is answered there");
                    None
                }
            };
            Some((address, refusal?))
        });
        let refusals = join_all(refusals).await;
        let others = &self.shard(ShardId::META).members().voters - &[peers.me.replica].into();
        membership.reach.lock().after_round(&answers.into_inner(), &others, self.uptime());
        self.update_clock_bounds(membership);
        let (removal, meta) = (taken_off(peers.me.replica), self.shard(ShardId::META));
        // A deposed leader doesn't know the members that joined after its time, so only the current one is believed.
        let (leader, known) = (self.leader_of(meta), peers.all());
        let is_believed = |address: &String| {
            leader.is_none_or(|leader| known.get(&leader).is_some_and(|peer| peer.address == *address))
        };
        let is_removed =
            refusals.iter().flatten().any(|(address, reason)| *reason == removal && is_believed(address));
        membership.standing.lock().is_removed = is_removed;
        // Just after a start, the others may still take this node for the process before it.
        if self.uptime() < AWAY_AFTER {
            return;
        }
        let mut said = membership.refusals.lock();
        for (address, reason) in
            refusals.iter().flatten().filter(|(address, reason)| said.get(address) != Some(reason))
        {
            tracing::error!(%address, reason, "this node and another one refuse each other");
        }
        *said = refusals.into_iter().flatten().collect();
    }

    fn update_clock_bounds(&self, membership: &Membership) {
        let (clock, voters) = (self.clock(), self.shard(ShardId::META).members().voters);
        let mut clocks = membership.clocks.lock();
        clocks.drop_silent_outliers(clock.cluster_time(), clock.wall().monotonic());
        clock.set_bounds(clocks.bounds(membership.peers.me.replica, &voters, clock.local_clocks()));
    }

    /// Answers a greeting.
    pub(super) fn greeted(&self, membership: &Membership, other: Greeting) -> Answer {
        if other.cluster.is_some() && other.replica != membership.peers.me.replica {
            let (meta, replica) = (self.shard(ShardId::META), other.replica);
            let was_removed =
                !other.is_new && meta.is_leader() && !meta.members().replicas.contains(&replica);
            self.meet(membership, other, None)?;
            if was_removed {
                return Err(taken_off(replica));
            }
        }
        Ok(self.greeting(membership).encode())
    }

    /// Takes the greeting of another node of this cluster, which came from it or was its response from an address after a round trip.
    fn meet(
        &self,
        membership: &Membership,
        other: Greeting,
        response: Option<(&str, Duration)>,
    ) -> Result<(), String> {
        let (at, round_trip) = response.unzip();
        if let Some((ours, theirs)) =
            self.description().archive.zip(other.archive).filter(|(ours, theirs)| ours != theirs)
        {
            let (me, it) = (self.number(), shown(other.replica));
            return Err(format!(
                "node {me} writes archive {ours}, node {it} {theirs}: give all nodes the same archive.url"
            ));
        }
        // Such a node would route streams to the wrong shards. A corrupt member that waits outside Raft reports no shards.
        if ![0, self.description().shards].contains(&other.shards) {
            return Err(format!(
                "node {} has {} shards, and node {} has {}: the node.json of one of them is corrupt. Move that file out of its data \
                 directory and restart the node, so that it rejoins",
                self.number(),
                self.description().shards,
                shown(other.replica),
                other.shards
            ));
        }
        self.check_up_to_date(membership, &other)?;
        // Before the first vote is exchanged with the peer: no leader stamps without the clocks of its majority.
        let now = self.clock().wall().monotonic();
        membership.clocks.lock().record(other.replica, other.process, other.wall, round_trip, now);
        self.update_clock_bounds(membership);
        let other = Arc::new(other);
        membership.peers.met(Arc::clone(&other), at)?;
        self.0.archive.iter().for_each(|archive| archive.hear_closed(&other.closed));
        self.compare_histories(membership, &other);
        Ok(())
    }
}
