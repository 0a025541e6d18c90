//! Describes this node's replicas for the status exchange, if not every node has every shard.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_replication::peers::{NodePlacement, Peers, ReplicaRole};
use duramen_replication::shard::{ReplicaSet, Shard};
use duramen_types::{ShardId, Term};
use prost::Message as _;

use super::moves::Moves;
use super::roster::Roster;
use super::{replica_progress, windows};
use crate::local::LocalNode;
use crate::router::{Announcement, LedShard};

#[derive(Debug)]
pub(super) struct Announcer {
    pub local: Arc<LocalNode>,
    pub peers: Arc<Peers>,
    pub roster: Arc<Roster>,
    pub moves: Arc<Moves>,
}

impl Announcer {
    pub(super) fn placement(&self) -> NodePlacement {
        let shards = &self.local.shards;
        let archive = self.local.archive.as_ref();
        let table = self.peers.table();
        let describe = |shard: &Arc<Shard>| {
            let members = shard.replica_set();
            let streams = shard.local_state().count_visible_streams() as u64;
            LedShard {
                streams,
                replicas: replica_progress::of(&self.local, shard, &members, &table),
                is_changing: members.is_changing,
                archive: archive.map(|archive| archive.progress_of(shard)).unwrap_or_default(),
                applied_bytes: shard.view.progress().bytes,
                move_error: self.moves.error_of(shard.id),
                possibly_lost: windows::announced(&self.local, shard),
            }
        };
        let rescuing = shards.data_replicas().iter().filter(|shard| shard.needs_rescue());
        let announcement = Announcement {
            map_version: shards.placement().map_or(0, |map| map.version),
            led: self.led().map(|shard| (shard.id.get().into(), describe(shard))).collect(),
            rescues: rescuing.map(|shard| shard.id.get().into()).collect(),
        };
        let mut placement = NodePlacement::default();
        placement.replicas = self.roles();
        placement.last_change = archive.map(|archive| archive.last_change()).unwrap_or_default();
        placement.details = announcement.encode_to_vec().into();
        placement
    }

    /// The part of the announcement whose changes can't wait for the next regular exchange.
    pub(super) fn urgent_part(&self) -> (BTreeMap<ShardId, ReplicaRole>, Vec<ReplicaSet>) {
        (self.roles(), self.led().map(|shard| shard.replica_set()).collect())
    }

    fn led(&self) -> impl Iterator<Item = &Arc<Shard>> {
        self.local.shards.data_replicas().iter().filter(|shard| shard.is_leader())
    }

    fn roles(&self) -> BTreeMap<ShardId, ReplicaRole> {
        let role = |shard: &Shard| {
            if shard.is_leader() && self.roster.leader_of(shard).is_some() {
                ReplicaRole::Leader(Term::new(shard.term()))
            } else if shard.is_voter() && self.local.shards.serving(shard.id).is_some() {
                ReplicaRole::Follower
            } else {
                ReplicaRole::Learner
            }
        };
        let active = self.local.shards.replicas().iter().filter(|shard| !shard.is_dormant());
        active.map(|shard| (shard.id, role(shard))).collect()
    }
}
