//! The status exchange: about once a second, a node sends its status (a [`PeerStatus`]) to every peer, and receives theirs.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_replication::peers::{
    Capabilities, Hello, KafkaAddresses, KnownPeer, Levels, PeerStatus, Peers, ReplicaId, RpcError,
    UNREACHABLE_AFTER,
};
use duramen_replication::time::PeerClocks;
use futures::StreamExt as _;
use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;

use super::STATUS_TIMEOUT;
use super::announcer::Announcer;
use super::rejection::{Rejection, is_removal};
use super::roster::Roster;
use super::self_check::SelfCheck;
use crate::corruption::Corruption;
use crate::local::LocalNode;
use crate::pin::LevelPin;
use crate::router::Router;

/// A node that has no replica is forgotten after this much silence.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

/// The prefix of a status's `unfit` field if that only reports corruption which the archive covers, so the sender may still lead.
///
/// Release 0.2.0 doesn't know the prefix, and just hands the sender no shards.
const COVERED_CORRUPTION: &str = "corruption covered by the archive: ";

/// Why the sender of a status should lead no shard.
pub(super) fn ineligibility(status: &PeerStatus) -> Option<&str> {
    status.unfit.as_deref().filter(|reason| !reason.starts_with(COVERED_CORRUPTION))
}

/// The corruption that the sender of a status has, if the archive covers it.
pub(super) fn covered_corruption(status: &PeerStatus) -> Option<&str> {
    status.unfit.as_deref()?.strip_prefix(COVERED_CORRUPTION)
}

const ROLE_CHECKS_PER_LEASE: u32 = 2;
/// The shortest time between two exchanges that clients cause.
const TIME_REFRESH_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct StatusExchange {
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    roster: Arc<Roster>,
    self_check: Arc<SelfCheck>,
    corruption: Arc<Corruption>,
    pin: Arc<LevelPin>,
    router: Arc<Router>,
    announcer: Announcer,
    /// The Kafka addresses of this node and of its peers.
    pub(super) kafka: Mutex<BTreeMap<ReplicaId, KafkaAddresses>>,
    /// Why the last request was rejected, by address.
    rejections: Mutex<BTreeMap<String, String>>,
    clocks: Mutex<PeerClocks>,
    /// The uptime at which the last exchange on behalf of a client's time began; held during that exchange.
    time_refreshed: tokio::sync::Mutex<Duration>,
}

impl StatusExchange {
    pub(super) fn new(
        announcer: Announcer,
        self_check: Arc<SelfCheck>,
        corruption: Arc<Corruption>,
        pin: Arc<LevelPin>,
        router: Arc<Router>,
    ) -> Self {
        Self {
            local: announcer.local.clone(),
            peers: announcer.peers.clone(),
            roster: announcer.roster.clone(),
            announcer,
            self_check,
            corruption,
            pin,
            router,
            kafka: Mutex::default(),
            rejections: Mutex::default(),
            clocks: Mutex::default(),
            time_refreshed: tokio::sync::Mutex::default(),
        }
    }

    /// Learns the peers' latest hybrid times. Concurrent callers share one exchange.
    pub(super) async fn refresh_time(&self) {
        let asked = self.local.uptime();
        let mut refreshed = self.time_refreshed.lock().await;
        if *refreshed <= asked {
            tokio::time::sleep((*refreshed + TIME_REFRESH_PAUSE).saturating_sub(asked)).await;
            *refreshed = self.local.uptime();
            self.run_once().await;
        }
    }

    fn own_status(&self) -> Hello {
        let me = &self.peers.me;
        let description = &self.local.description;
        let reaches = self.self_check.responded().into_iter().map(ReplicaId::get).collect();
        let status = PeerStatus {
            cluster: Some(me.cluster),
            replica: me.replica,
            address: self.peers.address(),
            process: me.process,
            uptime: self.local.uptime(),
            wall: self.local.wall_time(),
            shards: description.shards,
            archive: description.archive,
            branch: description.branch.clone().unwrap_or_default(),
            cut: self.local.history.start(),
            version: duramen_telemetry::VERSION.to_owned(),
            zone: self.router.zone.clone(),
            is_new: !self.roster.has_joined(),
            available: self.local.available(),
            unfit: self
                .self_check
                .ineligibility()
                .or_else(|| Some(format!("{COVERED_CORRUPTION}{}", self.corruption.describe()?))),
            lease: self.roster.lease,
            majority: self.roster.required_voters() as u64,
            closed: self.local.archive.iter().flat_map(|archive| archive.closed()).collect(),
            reports: self.local.shards.replicas().iter().map(|shard| shard.report()).collect(),
            known: self.roster.known(),
            reaches,
        };
        let mut hello = Hello::new(status, self.pin.levels());
        hello.capabilities = Capabilities::ALL;
        hello.is_disk_full = hello.status.unfit.is_some() && self.self_check.is_disk_full();
        hello.predecessors = Some(self.roster.predecessors());
        hello.kafka = self.kafka.lock().get(&me.id()).cloned().unwrap_or_default();
        if self.local.shards.has_placement() {
            hello.placement = Some(self.announcer.placement());
            self.router.routes.record(me.id(), hello.placement.clone());
        }
        hello
    }

    /// Tells the peers of a new role at once, because those without a replica have no other way to learn of an election.
    pub(super) async fn announce_roles(&self) {
        self.local.shards.wait_for_placement().await;
        let mut announced = Default::default();
        // An exchange waits for the failed leader, which must not delay the news of the next election.
        let mut exchanges = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(_) = exchanges.next() => {}
                () = tokio::time::sleep(self.roster.lease / ROLE_CHECKS_PER_LEASE) => {}
            }
            let roles = self.announcer.urgent_part();
            if roles != announced {
                announced = roles;
                exchanges.push(self.run_once());
            }
        }
    }

    /// Exchanges the status with every peer, and waits for their responses. Returns the nodes whose status was accepted.
    pub(super) fn run_once(&self) -> BoxFuture<'_, Vec<ReplicaId>> {
        Box::pin(async move {
            let peers = &self.peers;
            let holders = self.local.shards.replica_holders();
            let mut addresses =
                BTreeMap::from_iter(self.roster.expected.iter().map(|address| (address.clone(), Vec::new())));
            for (replica, peer) in peers.table() {
                if !holders.contains(&replica) && peers.is_silent_for(replica, FORGOTTEN_AFTER) {
                    peers.remove(replica);
                    self.kafka.lock().remove(&replica);
                    self.router.routes.record(replica, None);
                }
                // If two nodes have had the address, either may be there now, and must get all of its positions.
                addresses.entry(peer.address).or_default().push(replica);
            }
            for (replica, address) in peers.reported_addresses() {
                addresses.entry(address).or_default().push(replica);
            }
            addresses.retain(|address, _| !address.is_empty() && *address != peers.address());
            let own = self.own_status();
            let responses = Mutex::new(BTreeMap::new());
            let accepted = Mutex::new(Vec::new());
            let rejections = addresses.into_iter().map(async |(address, receivers)| {
                let mut own = Cow::Borrowed(&own);
                if let [receiver] = receivers[..]
                    && own.placement.is_some()
                {
                    self.router.routes.narrow(&mut own.to_mut().status, receiver);
                }
                let sent = self.local.wall_time();
                let sent_at = self.local.uptime();
                let rejection = match peers.exchange_status(&address, &own, STATUS_TIMEOUT).await {
                    Ok(Hello { status: other, .. }) if other.id() == peers.id() => {
                        self.self_check.check_original(&other, &address).err()
                    }
                    Ok(hello) => {
                        let other = &hello.status;
                        self.self_check.record_clock(other.id(), sent..self.local.wall_time(), other.wall);
                        let node = other.id();
                        let reaches = other.reachable().collect();
                        let round_trip = self.local.uptime().saturating_sub(sent_at);
                        let result = self.accept_status(hello, Some((&address, round_trip))).await;
                        if !matches!(result, Err(Rejection::OldPeer(_))) {
                            responses.lock().insert(node, reaches);
                        }
                        result.map(|()| accepted.lock().push(node)).err()
                    }
                    Err(RpcError::Refused(reason)) => Some(Rejection::ByPeer(reason)),
                    Err(error) => {
                        tracing::debug!(%address, %error, "the status exchange with a peer failed");
                        None
                    }
                };
                Some((address, rejection?.to_string()))
            });
            let rejections = join_all(rejections).await;
            self.self_check.record_responses(&responses.into_inner());
            self.update_clock_bounds();
            let meta = self.local.shards.meta();
            // A deposed leader doesn't know the members that joined after its term, so only the current leader is believed.
            let leader = self.roster.leader_of(meta);
            let known = peers.table();
            let is_believed = |address: &String| {
                leader.is_none_or(|leader| known.get(&leader).is_some_and(|peer| peer.address == *address))
            };
            let is_removed = rejections
                .iter()
                .flatten()
                .any(|(address, reason)| is_removal(reason, peers.id()) && is_believed(address));
            let accepted = accepted.into_inner();
            // Silence changes nothing, because a removed node is often cut off from the cluster next.
            if is_removed || leader.is_some_and(|leader| leader == peers.id() || accepted.contains(&leader)) {
                self.self_check.set_removed(is_removed);
            }
            // Just after a restart, peers may still reject this process because they heard from the previous one recently.
            if self.local.uptime() >= UNREACHABLE_AFTER {
                self.log_new_rejections(rejections.into_iter().flatten().collect());
            }
            accepted
        })
    }

    fn log_new_rejections(&self, rejections: BTreeMap<String, String>) {
        let mut logged = self.rejections.lock();
        for (address, reason) in
            rejections.iter().filter(|(address, reason)| logged.get(*address) != Some(reason))
        {
            tracing::error!(%address, reason, "the handshake with a peer was rejected");
        }
        *logged = rejections;
    }

    fn update_clock_bounds(&self) {
        let clock = &self.local.clock;
        let voters = self.local.shards.voting_members();
        let mut clocks = self.clocks.lock();
        clocks.drop_silent_outliers(clock.cluster_time(), clock.wall().monotonic());
        clock.set_bounds(clocks.bounds(self.peers.id(), &voters, clock.local_clocks()));
    }

    /// Responds to a peer's status with this node's.
    pub(super) async fn respond(&self, hello: Hello) -> Result<Hello, Rejection> {
        let other = &hello.status;
        let levels = hello.levels;
        let replica = other.id();
        if other.cluster.is_none() && levels.supported < self.pin.pinned() {
            // It could never be added.
            return Err(Rejection::OldSender(self.pin.pinned()));
        }
        if other.cluster.is_some() && self.roster.is_lost(replica) {
            // This makes the sender exit.
            let mut own = self.own_status();
            own.status.known.push(KnownPeer::excluded(replica));
            return Ok(own);
        }
        if other.cluster.is_some() && other.id() != self.peers.id() {
            let meta = self.local.shards.meta();
            let was_removed =
                !other.is_new && meta.is_leader() && !meta.replica_set().replicas.contains(&replica);
            match self.accept_status(hello, None).await {
                // A member can only run an older release on a copy of its directory from before the pin. It needs this node's status to
                // find that out and fence itself. Otherwise a majority of such copies would start a second history.
                Err(Rejection::OldPeer(_))
                    if was_removed || self.local.shards.replica_holders().contains(&replica) => {}
                Err(Rejection::OldPeer(level)) => return Err(Rejection::OldSender(level)),
                result => result?,
            }
            if was_removed {
                return Err(Rejection::Removed(replica));
            }
        }
        let mut own = self.own_status();
        self.router.routes.narrow(&mut own.status, replica);
        if own.levels.active > levels.supported {
            // Such a copy would discard a status with a level that it doesn't support, before it checks whether it is outdated.
            own.levels = Levels::new(own.levels.supported, levels.pinned, levels.active);
        }
        Ok(own)
    }

    /// Processes a peer's status. If it was a response, `response` has the peer's address and the round-trip time.
    async fn accept_status(
        &self,
        Hello { status: other, levels, capabilities, kafka, placement, predecessors, is_disk_full, .. }: Hello,
        response: Option<(&str, Duration)>,
    ) -> Result<(), Rejection> {
        let this = self.peers.id();
        let (at, round_trip) = response.unzip();
        if self.roster.is_lost(other.id()) {
            return Err(Rejection::Removed(other.id()));
        }
        if let Some((ours, theirs)) =
            self.local.description.archive.zip(other.archive).filter(|(ours, theirs)| ours != theirs)
        {
            return Err(Rejection::OtherArchive { this, ours, other: other.id(), theirs });
        }
        // Such a node would route streams to the wrong shards. A corrupt member that waits outside Raft reports no shards.
        if ![0, self.local.description.shards].contains(&other.shards) {
            return Err(Rejection::OtherShardCount {
                this,
                ours: self.local.description.shards,
                other: other.id(),
                theirs: other.shards,
            });
        }
        self.follow_levels(&other, levels).await?;
        self.self_check.check_up_to_date(&other)?;
        if let Some(start) = other.cut
            && other.cluster == Some(self.peers.me.cluster)
        {
            // After an accepted tail loss, this precedes any election that the two nodes take part in.
            self.local.begin_history(start).await?;
        }
        // Before the first vote is exchanged with the peer: no leader stamps without the clocks of its majority.
        let now = self.local.clock.wall().monotonic();
        self.clocks.lock().record(other.id(), other.process, other.wall, round_trip, now);
        self.update_clock_bounds();
        let other = Arc::new(other);
        self.peers.record_status(Arc::clone(&other), levels, at)?;
        self.peers.record_capabilities(other.id(), capabilities);
        let is_outside_raft = other.shards == 0;
        self.peers.record_broken(other.id(), is_disk_full || is_outside_raft);
        if let Some(predecessors) = predecessors {
            self.peers.record_predecessors(other.id(), predecessors);
        }
        self.kafka.lock().insert(other.id(), kafka);
        self.local.archive.iter().for_each(|archive| archive.hear_closed(&other.closed));
        if let Some((archive, placement)) = self.local.archive.as_ref().zip(placement.as_ref()) {
            archive.note_remote_change(placement.last_change);
        }
        self.router.routes.record(other.id(), placement);
        self.self_check.compare_histories(&other);
        Ok(())
    }

    /// Ends the exchange of entries with a peer that doesn't support the active feature level, and pins this node if the peer is ahead.
    async fn follow_levels(&self, status: &PeerStatus, levels: Levels) -> Result<(), Rejection> {
        let active = self.pin.levels().active;
        let other = self.peers.merged_levels(status, levels);
        if other.supported < active {
            self.peers.undo_handshake(status.id());
            return Err(Rejection::OldPeer(active));
        }
        // A pinned leader adds only pinned nodes. A member keeps its own pin, so that it can be rolled back until `finalize` reaches it.
        let required = if self.roster.has_joined() { other.active } else { other.pinned };
        Ok(self.pin.raise(required).await?)
    }
}
