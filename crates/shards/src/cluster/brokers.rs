//! The addresses at which Kafka clients reach the nodes. They travel with the status exchange.

use std::net::SocketAddr;
use std::sync::Arc;

use duramen_replication::peers::{KafkaAddresses, ReplicaId, UNREACHABLE_AFTER};
use duramen_replication::shard::Shard;

use super::exchange::ineligibility;
use super::{Cluster, Member};

/// The entries that a read replica may lack: the leader's pipeline and its own. One that lags more may fail its read barriers.
const MAX_READ_REPLICA_LAG: u64 = 16;

impl Cluster {
    /// Sets this node's Kafka addresses, and sends them to the peers without waiting for the next status exchange.
    pub async fn advertise_kafka(self: Arc<Self>, addresses: KafkaAddresses) {
        if let Some(member) = &self.member {
            member.exchange.kafka.lock().insert(self.local.id(), addresses);
            member.exchange.run_once().await;
        }
    }

    /// The reachable members, each with the address of one of its Kafka ports and its zone. It is empty on a node without a peer port.
    pub fn kafka_brokers(&self, is_external: bool) -> Vec<(ReplicaId, String, String)> {
        let Some(Member { peers, exchange, .. }) = &self.member else { return Vec::new() };
        let table = peers.table();
        let describe = |node| {
            let (peer_address, zone) = if node == peers.id() {
                (peers.address(), self.router.zone.clone())
            } else {
                let peer = table.get(&node).filter(|peer| peers.was_heard_within(peer, UNREACHABLE_AFTER))?;
                (peer.address.clone(), peer.greeting.as_ref()?.zone.clone())
            };
            let KafkaAddresses { main, external } = exchange.kafka.lock().get(&node)?.clone();
            Some((node, with_host(if is_external { external } else { main }?, &peer_address)?, zone))
        };
        self.local.shards.replica_holders().into_iter().filter_map(describe).collect()
    }

    /// Each Kafka listener's setting with the running members that lack it, if other members have it.
    pub(super) fn missing_kafka_ports(&self) -> Vec<(&'static str, ReplicaId)> {
        let Some(Member { peers, exchange, .. }) = &self.member else { return Vec::new() };
        // A node advertises its ports only once it has started, and a corrupt node outside Raft has none.
        let is_running = |node: &ReplicaId| match peers.status_of(*node) {
            Some(status) => {
                status.shards > 0
                    && status.uptime >= UNREACHABLE_AFTER
                    && !peers.is_silent_for(*node, UNREACHABLE_AFTER)
            }
            None => *node == peers.id() && self.local.uptime() >= UNREACHABLE_AFTER,
        };
        let members = self.local.shards.members().replicas;
        let ports = exchange.kafka.lock().clone();
        let mut missing = Vec::new();
        for (setting, is_external) in [("listen.kafka", false), ("listen.kafka_external", true)] {
            let has_port = |node: &ReplicaId| {
                ports
                    .get(node)
                    .is_some_and(|own| if is_external { own.external.is_some() } else { own.main.is_some() })
            };
            if members.iter().any(has_port) {
                let without = members.iter().filter(|node| !has_port(node) && is_running(node));
                missing.extend(without.map(|node| (setting, *node)));
            }
        }
        missing
    }

    /// Whether this node is a member that has this `node.zone`.
    pub fn is_in_zone(&self, zone: &str) -> bool {
        !zone.is_empty() && self.member.is_some() && self.router.zone == zone
    }

    /// On the shard's leader: a healthy voter in the zone that can serve Kafka consumers. Several such voters share the shards.
    pub fn read_replica(&self, shard: &Shard, zone: &str, is_external: bool) -> Option<ReplicaId> {
        let peers = self.peers()?;
        let able = &shard.replica_set().voters & &shard.caught_up_replicas();
        let lag = shard.replication_lag();
        let can_serve = |node: &ReplicaId| {
            able.contains(node)
                && lag.get(node).is_some_and(|entries| *entries <= MAX_READ_REPLICA_LAG)
                && peers.capabilities_of(*node).follower_fetches
                && peers.status_of(*node).is_some_and(|status| ineligibility(&status).is_none())
        };
        let in_zone = self.kafka_brokers(is_external).into_iter().filter(|(_, _, its_zone)| its_zone == zone);
        let candidates: Vec<_> = in_zone.map(|(node, ..)| node).filter(can_serve).collect();
        Some(candidates[usize::from(shard.id.get()).checked_rem(candidates.len())?])
    }
}

/// Replaces a wildcard with the node's peer host. A node that listens on a wildcard learns that host only from its peers.
fn with_host(address: String, peer_address: &str) -> Option<String> {
    let wildcard =
        |address: &str| address.parse::<SocketAddr>().ok().filter(|address| address.ip().is_unspecified());
    let Some(bound) = wildcard(&address) else { return Some(address) };
    if wildcard(peer_address).is_some() {
        return None;
    }
    let (host, _) = peer_address.rsplit_once(':')?;
    Some(format!("{host}:{}", bound.port()))
}
