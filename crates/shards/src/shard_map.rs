//! Which shard a stream belongs to, which nodes replicate a shard, and which replicas are on this node.

use std::collections::BTreeSet;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use duramen_api::{Code, Error, Result, StreamRef};
use duramen_failpoint::Tuning;
use duramen_replication::peers::ReplicaId;
use duramen_replication::shard::{ReplicaSet, Shard};
use duramen_types::kafka::GroupId;
use duramen_types::{ClusterId, HybridTime, ShardId, shard_of};

use crate::failure::Failure;
use crate::placement::{LostPeriod, PlacementMap};
use crate::query::{ShardQuery, StreamQuery};

/// Where the operations on a shard run.
#[derive(Debug, Clone)]
pub enum ShardRef {
    Local(Arc<Shard>),
    /// This node lacks the shard, so its operations go through the [router](crate::router).
    Remote(ShardId),
}

impl ShardRef {
    pub fn id(&self) -> ShardId {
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
/// Every node runs a replica of every shard. With a replication factor, most of them are *dormant*: they are outside their Raft group, and
/// their state is empty or outdated (ADR 48). So read a state only through [`Self::route`] or [`Self::serving`], or as its leader.
#[derive(Debug, Clone)]
pub struct ShardMap {
    /// The cluster's number of data shards, which decides the shard of a stream.
    data_shards: u16,
    /// Ordered by shard id.
    local: Vec<Arc<Shard>>,
    cluster: ClusterId,
    node: ReplicaId,
    /// The placement map that was decoded last.
    decoded: Arc<ArcSwapOption<PlacementMap>>,
    /// The test switch that treats every data shard as remote.
    routes_all: bool,
}

impl ShardMap {
    pub fn new(cluster: ClusterId, node: ReplicaId, data_shards: u16, mut local: Vec<Arc<Shard>>) -> Self {
        local.sort_by_key(|shard| shard.id);
        Self {
            data_shards,
            local,
            cluster,
            node,
            decoded: Arc::default(),
            routes_all: Tuning::RemoteShards.is_on(),
        }
    }

    /// The map in this node's replica of shard 0, even if a restore has inherited it from another cluster.
    pub fn stored_placement(&self) -> Option<Arc<PlacementMap>> {
        #[expect(clippy::disallowed_fields, reason = "the caller may hold this lock already")]
        let state = self.get(ShardId::META)?.view.state.read_recursive();
        let stored = state.placement()?;
        self.decoded.load_full().filter(|map| map.version == stored.version).or_else(|| {
            let map = Arc::new(
                PlacementMap::decode(stored).expect("a node has encoded it, and checksums have protected it"),
            );
            self.decoded.store(Some(map.clone()));
            Some(map)
        })
    }

    /// The placement map, unless every node has every shard.
    pub fn placement(&self) -> Option<Arc<PlacementMap>> {
        self.stored_placement().filter(|map| map.cluster == self.cluster)
    }

    /// The period around `time` that `cluster recover` has given up in one of the selected shards.
    pub fn loss_at(&self, time: HybridTime, is_selected: impl Fn(ShardId) -> bool) -> Option<LostPeriod> {
        self.stored_placement()?.losses.at(time, is_selected)
    }

    /// Whether the nodes must not rely on having every shard.
    pub fn has_placement(&self) -> bool {
        self.routes_all || self.placement().is_some()
    }

    pub const fn routes_all(&self) -> bool {
        self.routes_all
    }

    /// Returns once [`Self::has_placement`] is true, which is permanent.
    pub async fn wait_for_placement(&self) {
        let mut applied = self.meta().view.watch();
        while !self.has_placement() && applied.changed().await.is_ok() {}
    }

    /// Whether `cluster recover` has yet to finish with the shard.
    pub fn is_being_recovered(&self, id: ShardId) -> bool {
        self.placement()
            .is_some_and(|map| map.recoveries.contains_key(&id) || map.unrepaired.contains_key(&id))
    }

    /// Until a recovery has finished, partitions may be missing, or belong to another version of their topic.
    pub fn check_recovered(&self, partition: &StreamRef) -> Result<()> {
        let id = self.id_of_stream(partition);
        if self.is_being_recovered(id) {
            let message = format!(
                "shard {id} is being recovered; wait for `duramenctl cluster recover`, or run it again"
            );
            return Err(Error::new(Code::Unavailable, message));
        }
        Ok(())
    }

    pub fn has_unfinished_recovery(&self) -> bool {
        self.placement().is_some_and(|map| map.has_unfinished_recovery())
    }

    /// Whether the placement map expects this node to have the shard.
    pub(crate) fn is_assigned(&self, id: ShardId) -> bool {
        self.placement().is_none_or(|map| map.shards.get(&id).is_none_or(|shard| shard.names(self.node)))
    }

    /// This node's replica, unless it is dormant, arriving or leaving.
    pub fn serving(&self, id: ShardId) -> Option<&Arc<Shard>> {
        let shard = self.get(id)?;
        if id == ShardId::META {
            return Some(shard);
        }
        let Some(map) = self.placement() else { return Some(shard) };
        // Only the map tells a replica that it was removed while its node was down.
        (shard.is_leader() || (map.shards.get(&id)?.names(self.node) && shard.is_voter())).then_some(shard)
    }

    pub fn serving_replicas(&self) -> impl Iterator<Item = &Arc<Shard>> {
        self.local.iter().filter_map(|shard| self.serving(shard.id))
    }

    pub fn route(&self, id: ShardId) -> ShardRef {
        if self.routes_all && id != ShardId::META {
            return ShardRef::Remote(id);
        }
        self.serving(id).map_or(ShardRef::Remote(id), ShardRef::from)
    }

    pub fn route_stream(&self, stream: &StreamRef) -> ShardRef {
        self.route(self.id_of_stream(stream))
    }

    pub fn route_group(&self, group: &GroupId) -> ShardRef {
        self.route(group.shard(self.data_shards))
    }

    /// Every shard of the cluster, in order.
    pub fn route_all(&self) -> Vec<ShardRef> {
        (0..=self.data_shards).map(|id| self.route(ShardId::new(id))).collect()
    }

    /// Like [`Self::route_all`], without shard 0.
    pub fn route_data_shards(&self) -> Vec<ShardRef> {
        self.data_shard_ids().map(|id| self.route(id)).collect()
    }

    pub fn data_shard_ids(&self) -> impl Iterator<Item = ShardId> + use<> {
        (1..=self.data_shards).map(ShardId::new)
    }

    /// This node's replica of a shard, which may be dormant.
    pub fn get(&self, id: ShardId) -> Option<&Arc<Shard>> {
        self.local.get(self.local.binary_search_by_key(&id, |shard| shard.id).ok()?)
    }

    /// The replicas on this node by shard id, including the dormant ones.
    pub fn replicas(&self) -> &[Arc<Shard>] {
        &self.local
    }

    /// The replicas on this node, except that of shard 0.
    pub fn data_replicas(&self) -> &[Arc<Shard>] {
        &self.local[self.local.partition_point(|shard| shard.id == ShardId::META)..]
    }

    /// Shard 0, which holds the tenants, the restore points and the cluster's membership.
    pub fn meta(&self) -> &Arc<Shard> {
        self.get(ShardId::META).expect("every node has shard 0")
    }

    pub fn id_of_stream(&self, stream: &StreamRef) -> ShardId {
        shard_of(&stream.tenant, &stream.name, self.data_shards)
    }

    /// The replica of a stream's shard, which may be dormant.
    pub fn of_stream(&self, stream: &StreamRef) -> &Arc<Shard> {
        self.get(self.id_of_stream(stream)).expect("every node runs a replica of every shard")
    }

    /// The replica of a group's shard, which may be dormant.
    pub fn of_group(&self, group: &GroupId) -> &Arc<Shard> {
        self.get(group.shard(self.data_shards)).expect("every node runs a replica of every shard")
    }

    /// Asks the shard of a stream, if this node serves it. A single node serves every shard.
    pub fn query<Q: StreamQuery>(&self, stream: &StreamRef, query: Q) -> Option<Q::Response> {
        Some(query.evaluate(&self.serving(self.id_of_stream(stream))?.local_state(), stream))
    }

    pub fn query_meta<Q: ShardQuery>(&self, query: Q) -> Q::Response {
        query.evaluate(&self.meta().local_state())
    }

    /// The cluster's members, which are the replicas of shard 0.
    pub fn members(&self) -> ReplicaSet {
        self.meta().replica_set()
    }

    /// The members that may vote in some shard.
    pub(crate) fn voting_members(&self) -> BTreeSet<ReplicaId> {
        let members = self.members();
        if self.placement().is_some() { members.replicas } else { members.voters }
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
        self.serving_replicas().flat_map(|shard| shard.holders()).collect()
    }

    /// The first local replica that has stopped permanently.
    pub fn failure(&self) -> Option<Failure> {
        self.local.iter().find_map(|shard| Some(Failure::Shard { shard: shard.id, reason: shard.failure()? }))
    }
}
