//! Decides which replica serves a fetch. A consumer that names its rack may read from a follower in that zone (KIP-392).
//!
//! A follower runs a read barrier for each request. So it never serves a history that a restore has replaced, and never reports a valid
//! position as out of range. If it lags or is cut off, the barrier fails, and the consumer returns to the leader.

use std::collections::BTreeMap;

use duramen_replication::peers::ReplicaId;
use duramen_replication::shard::Shard;
use duramen_shards::query::StreamQuery as _;
use duramen_streams::topics::KafkaResult;
use duramen_streams::topics::lookup::{Directory, Items, Located, Lookup, Partition};
use duramen_streams::topics::past::View;
use duramen_types::ShardId;

use crate::Isolation;
use crate::metadata::{ReplicationFactor, broker_id};

/// The zone of a consumer, as seen from this node.
#[derive(Debug, Clone, Copy)]
enum Zone<'a> {
    /// The consumer has named none, or it reads the past, which every node serves.
    Unknown,
    Same,
    Other {
        name: &'a str,
        is_external: bool,
    },
}

/// The decisions for one request.
#[derive(Debug)]
pub(crate) struct Routing<'a> {
    zone: Zone<'a>,
    pub(super) isolation: Isolation,
    /// The read barriers that the request has passed, so that it repeats none when it looks for new records.
    barriers: Lookup<'a>,
    read_replicas: BTreeMap<ShardId, Option<ReplicaId>>,
}

impl<'a> Routing<'a> {
    /// `is_external` says which listener the consumer uses.
    pub(crate) fn new(
        directory: &'a Directory,
        view: &'a View,
        isolation: Isolation,
        rack: &'a str,
        is_external: bool,
    ) -> Self {
        let zone = match rack {
            _ if rack.is_empty() || !view.is_live() => Zone::Unknown,
            _ if directory.cluster.is_in_zone(rack) => Zone::Same,
            name => Zone::Other { name, is_external },
        };
        Self { zone, isolation, barriers: directory.lookup(view), read_replicas: BTreeMap::new() }
    }

    pub(super) const fn view(&self) -> &'a View {
        self.barriers.view
    }

    /// Whether this node serves the consumer from shards that it doesn't lead.
    pub(crate) const fn allows_followers(&self) -> bool {
        matches!(self.zone, Zone::Same)
    }

    /// Whether the consumer may take this node for another broker, although this node leads some of its partitions. It would send those
    /// here too, if that broker is their read replica.
    pub(crate) fn may_be_misdirected<T>(&self, items: &Items<T>) -> bool {
        let directory = self.barriers.directory;
        let mut shards = items.iter().flatten().map(|(partition, _)| directory.shard(&partition.stream));
        matches!(self.zone, Zone::Other { .. }) && shards.any(|shard| directory.has_other_leader(shard))
    }

    fn serves_as_follower(&self, shard: &Shard) -> bool {
        self.allows_followers() && is_voting_follower(self.barriers.directory, shard)
    }

    /// Runs the read barriers that these partitions need, concurrently.
    pub(super) async fn prepare<T: Sync>(&mut self, items: &Items<T>) {
        if !self.allows_followers() {
            return;
        }
        let directory = self.barriers.directory;
        let shards = items.iter().flatten().map(|(partition, _)| directory.shard(&partition.stream));
        let distinct = BTreeMap::from_iter(shards.map(|shard| (shard.id, shard)));
        let followed: Vec<_> =
            distinct.into_values().filter(|shard| self.serves_as_follower(shard)).collect();
        Box::pin(self.barriers.sync_replicas(&followed)).await;
    }

    /// Finds a partition that this node may serve to the consumer.
    pub(super) async fn find(
        &mut self,
        lookup: &mut Lookup<'_>,
        partition: &Partition,
    ) -> KafkaResult<Located> {
        if self.allows_followers() && self.serves_as_follower(lookup.directory.shard(&partition.stream)) {
            return self.barriers.latest(partition).await?.in_replica();
        }
        lookup.led(partition).await
    }

    /// The broker to which the leader should send the consumer, instead of returning records.
    pub(super) fn read_replica(&mut self, partition: &Partition, shard: &Shard) -> Option<i32> {
        let Zone::Other { name, is_external } = self.zone else { return None };
        let Directory { cluster, .. } = self.barriers.directory;
        let choose = || cluster.read_replica(shard, name, is_external);
        let replica = (*self.read_replicas.entry(shard.id).or_insert_with(choose))?;
        // Clients ignore a broker that the topic's metadata doesn't list as a replica, and would ask the leader again forever.
        let listed = ReplicationFactor.evaluate(&shard.local_state(), &partition.stream);
        listed.is_none_or(|listed| listed >= shard.voters()).then(|| broker_id(replica))
    }
}

/// Whether this node votes in a shard that it doesn't lead, and has not lost contact with the leader.
pub(super) fn is_voting_follower(directory: &Directory, shard: &Shard) -> bool {
    !directory.leads(shard)
        && directory.local.shards.serving(shard.id).is_some()
        && !shard.is_cut_off()
        && shard.replica_set().voters.contains(&directory.local.id())
}
