//! Which shard a stream belongs to, which nodes replicate a shard, and which replicas are on this node.

use std::collections::BTreeSet;
use std::sync::Arc;

use duramen_api::StreamRef;
use duramen_replication::peers::ReplicaId;
use duramen_replication::shard::{ReplicaSet, Shard};
use duramen_types::kafka::GroupId;
use duramen_types::{ShardId, shard_of};

use crate::failure::Failure;
use crate::query::{ShardQuery, StreamQuery};

/// Where the operations on a shard run.
#[derive(Debug, Clone)]
pub(crate) enum ShardRef {
    Local(Arc<Shard>),
    /// They go through the [router](crate::router).
    Remote(ShardId),
}

impl ShardRef {
    pub(crate) fn id(&self) -> ShardId {
        match self {
            Self::Local(shard) => shard.id,
            Self::Remote(id) => *id,
        }
    }
}

impl From<&Arc<Shard>> for ShardRef {
    fn from(shard: &Arc<Shard>) -> Self {
        Self::Local(Arc::clone(shard))
    }
}

/// All lookups of local replicas go through this map, and no other code relies on their positions in it.
///
/// Startup opens a replica of every shard. Only [`Self::every_shard`], [`Self::of_stream`], [`Self::of_group`], [`Self::replicas_of`] and
/// the queries here rely on that, for the Kafka protocol and the cluster's own jobs. Other code uses [`Self::route`].
#[derive(Debug, Clone)]
pub(crate) struct ShardMap {
    /// The cluster's number of data shards, which decides the shard of a stream.
    data_shards: u16,
    /// Ordered by shard id.
    local: Vec<Arc<Shard>>,
    /// The test switch that treats every data shard as remote.
    routes_all: bool,
}

impl ShardMap {
    pub(crate) fn new(data_shards: u16, mut local: Vec<Arc<Shard>>) -> Self {
        local.sort_by_key(|shard| shard.id);
        Self { data_shards, local, routes_all: duramen_failpoint::wants_remote_shards() }
    }

    /// Whether the nodes must not rely on having every shard.
    pub(crate) const fn has_placement(&self) -> bool {
        self.routes_all
    }

    pub(crate) fn route(&self, id: ShardId) -> ShardRef {
        let local = self.get(id).filter(|_| id == ShardId::META || !self.routes_all);
        local.map_or(ShardRef::Remote(id), ShardRef::from)
    }

    pub(crate) fn route_stream(&self, stream: &StreamRef) -> ShardRef {
        self.route(self.id_of_stream(stream))
    }

    pub(crate) fn route_group(&self, group: &GroupId) -> ShardRef {
        self.route(group.shard(self.data_shards))
    }

    /// Every shard of the cluster, in order.
    pub(crate) fn route_all(&self) -> Vec<ShardRef> {
        (0..=self.data_shards).map(|id| self.route(ShardId::new(id))).collect()
    }

    /// Like [`Self::route_all`], without shard 0.
    pub(crate) fn route_data_shards(&self) -> Vec<ShardRef> {
        self.data_shard_ids().map(|id| self.route(id)).collect()
    }

    pub(crate) fn data_shard_ids(&self) -> impl Iterator<Item = ShardId> + use<> {
        (1..=self.data_shards).map(ShardId::new)
    }

    /// This node's replica of a shard, if it has one.
    pub(crate) fn get(&self, id: ShardId) -> Option<&Arc<Shard>> {
        self.local.get(self.local.binary_search_by_key(&id, |shard| shard.id).ok()?)
    }

    /// The replicas on this node, by shard id.
    pub(crate) fn replicas(&self) -> &[Arc<Shard>] {
        &self.local
    }

    /// The replicas on this node, except that of shard 0.
    pub(crate) fn data_replicas(&self) -> &[Arc<Shard>] {
        &self.local[self.local.partition_point(|shard| shard.id == ShardId::META)..]
    }

    /// Every shard of the cluster, for work whose result would be wrong without one of them. It is never a shorter list.
    pub(crate) fn every_shard(&self) -> &[Arc<Shard>] {
        assert_eq!(self.local.len(), usize::from(self.data_shards) + 1, "this node lacks a shard");
        &self.local
    }

    /// Like [`Self::every_shard`], without shard 0.
    pub(crate) fn every_data_shard(&self) -> &[Arc<Shard>] {
        &self.every_shard()[1..]
    }

    /// Shard 0, which holds the tenants, the restore points and the cluster's membership.
    pub(crate) fn meta(&self) -> &Arc<Shard> {
        self.get(ShardId::META).expect("every node has shard 0")
    }

    pub(crate) fn id_of_stream(&self, stream: &StreamRef) -> ShardId {
        shard_of(&stream.tenant, &stream.name, self.data_shards)
    }

    pub(crate) fn of_stream(&self, stream: &StreamRef) -> &Arc<Shard> {
        self.get(self.id_of_stream(stream)).expect("every node has every data shard")
    }

    pub(crate) fn of_group(&self, group: &GroupId) -> &Arc<Shard> {
        self.get(group.shard(self.data_shards)).expect("every node has every data shard")
    }

    /// Asks the shard of a stream.
    pub(crate) fn query<Q: StreamQuery>(&self, stream: &StreamRef, query: Q) -> Q::Response {
        query.evaluate(&self.of_stream(stream).local_state(), stream)
    }

    pub(crate) fn query_shard<Q: ShardQuery>(&self, id: ShardId, query: Q) -> Q::Response {
        query.evaluate(&self.get(id).expect("every node has every shard").local_state())
    }

    pub(crate) fn query_meta<Q: ShardQuery>(&self, query: Q) -> Q::Response {
        self.query_shard(ShardId::META, query)
    }

    /// The voters and learners of a shard, as this node knows them.
    pub(crate) fn replicas_of(&self, id: ShardId) -> ReplicaSet {
        self.get(id).expect("every node has every shard").replica_set()
    }

    /// The cluster's members, which are the replicas of shard 0.
    pub(crate) fn members(&self) -> ReplicaSet {
        self.replicas_of(ShardId::META)
    }

    /// Pairs each local replica with its item of a peer's list, which is indexed by shard id.
    pub(crate) fn paired_with<'a, T>(
        &'a self,
        by_id: &'a [T],
    ) -> impl Iterator<Item = (&'a Arc<Shard>, &'a T)> {
        self.local.iter().filter_map(|shard| Some((shard, by_id.get(usize::from(shard.id.get()))?)))
    }

    /// The nodes that have a replica of any shard, or had one until a change that is not committed yet.
    pub(crate) fn replica_holders(&self) -> BTreeSet<ReplicaId> {
        self.local.iter().flat_map(|shard| shard.holders()).collect()
    }

    /// The first local replica that has stopped permanently.
    pub(crate) fn failure(&self) -> Option<Failure> {
        self.local.iter().find_map(|shard| Some(Failure::Shard { shard: shard.id, reason: shard.failure()? }))
    }
}
