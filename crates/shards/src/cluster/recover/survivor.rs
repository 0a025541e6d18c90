//! The steps of a recovery that run on each remaining node.

use std::sync::Arc;

use duramen_api::{Code, Error, Result};
use duramen_replication::peers::ReplicaId;
use duramen_replication::shard::{Shard, Takeover};
use duramen_types::{EntryId, HybridTime, Index, Term};

use crate::archiving::ArchiveTask;
use crate::cluster::Cluster;
use crate::placement::Nodes;
use crate::router::{Method, ShardCall, WireEntryId};

/// Lost nodes that are only partitioned may win the race for the next manifest.
const FENCE_ATTEMPTS: usize = 5;

#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::cluster) struct InspectReplicas {
    #[prost(uint64, repeated, tag = "1")]
    pub lost: Vec<u64>,
    /// Once the shards are frozen: the start of the history from which consumers learn that offsets may be reused.
    #[prost(uint64, optional, tag = "2")]
    pub history: Option<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::cluster) struct Inspection {
    /// One for each data shard, in order.
    #[prost(message, repeated, tag = "1")]
    pub replicas: Vec<InspectedReplica>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::cluster) struct InspectedReplica {
    #[prost(message, optional, tag = "1")]
    pub last: Option<WireEntryId>,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub applied_time: u64,
    /// Whether the replica leads with a lease, and without the lost nodes.
    #[prost(bool, tag = "4")]
    pub leads: bool,
    #[prost(bool, tag = "5")]
    pub needs_lost_nodes: bool,
    #[prost(bool, tag = "6")]
    pub is_corrupt: bool,
    /// The voters and learners in its latest membership. Release 0.4.0 reports none.
    #[prost(uint64, repeated, tag = "7")]
    pub members: Vec<u64>,
}

impl InspectedReplica {
    /// The term and index of the replica's last entry. The best log has the highest position.
    pub(super) fn position(&self) -> Option<(Term, Index)> {
        self.last.map(EntryId::from).map(|last| (last.term, last.index))
    }
}

impl ShardCall for InspectReplicas {
    const METHOD: Method = Method::InspectReplicas;
    type Response = Inspection;
}

#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::cluster) struct TakeOver {
    /// The other nodes that have a log of the shard.
    #[prost(uint64, repeated, tag = "1")]
    pub others: Vec<u64>,
}

impl ShardCall for TakeOver {
    const METHOD: Method = Method::TakeOver;
    type Response = ();
}

fn unavailable(error: impl ToString) -> Error {
    Error::new(Code::Unavailable, error.to_string())
}

pub(in crate::cluster) async fn serve_inspection(
    cluster: Arc<Cluster>,
    meta: Arc<Shard>,
    call: InspectReplicas,
) -> Result<Inspection> {
    let scaling = cluster.scaling()?;
    let member = scaling.member;
    let replicas = cluster.local.shards.data_replicas();
    if let Some(start) = call.history {
        let map = scaling.latest_map(None).await?;
        map.lost.iter().for_each(|node| member.peers.exclude(*node));
        member.roster.save().await;
        // After a power cut, the replicas must be frozen before this node has heard from shard 0's leader.
        meta.checkpoint_beyond(meta.view.progress().end).await.map_err(unavailable)?;
        for frozen in replicas.iter().filter(|shard| map.recoveries.contains_key(&shard.id)) {
            Takeover(frozen).accept_tail_loss().await;
        }
        Takeover(&meta).outlast_held_jobs().await;
        cluster.local.begin_history(HybridTime::from_micros(start)).await?;
    }
    let lost = Nodes::from_iter(call.lost.into_iter().map(ReplicaId::new));
    let inspect = |shard: &Arc<Shard>| {
        // A replica with a cut WAL tail can't vote until a leader or every other node has vouched for it.
        let needs_lost_nodes =
            shard.is_member() && (Takeover(shard).depends_on(&lost) || !shard.tail_guard.is_trusted());
        InspectedReplica {
            last: Takeover(shard).last_entry().map(Into::into),
            term: shard.term(),
            applied_time: shard.view.progress().time.as_micros(),
            leads: shard.is_leader() && shard.has_recent_contact() && !needs_lost_nodes,
            needs_lost_nodes,
            is_corrupt: member.self_check.unarchived_corruption(shard).is_some(),
            members: shard.holders().into_iter().map(ReplicaId::get).collect(),
        }
    };
    Ok(Inspection { replicas: replicas.iter().map(inspect).collect() })
}

pub(in crate::cluster) async fn serve_takeover(
    cluster: Arc<Cluster>,
    shard: Arc<Shard>,
    call: TakeOver,
) -> Result<()> {
    let scaling = cluster.scaling()?;
    let _alone = scaling.member.takeovers[usize::from(shard.id.get())].lock().await;
    let chosen = scaling.latest_map(None).await?.recoveries.get(&shard.id).copied().flatten();
    let chosen = chosen.filter(|chosen| chosen.node == cluster.local.id());
    let term =
        chosen.ok_or_else(|| unavailable(format!("another command has recovered shard {}", shard.id)))?.term;
    let takeover = Takeover(&shard);
    let archive = cluster.local.archive()?;
    let mut attempt = 1;
    while !takeover.is_sole_voter()
        && let Err(error) = Box::pin(fence_archive(archive, &shard, term)).await
    {
        if attempt == FENCE_ATTEMPTS {
            return Err(error);
        }
        attempt += 1;
    }
    takeover.lead(term).await.map_err(unavailable)?;
    // With their old membership, they could elect a second leader after the freeze.
    let others = call.others.into_iter().map(ReplicaId::new).collect();
    match scaling.member.moves.retire(&shard, &others).await.map_err(unavailable)?.first() {
        Some(node) => Err(unavailable(format!("node {node} knows a later term of shard {}", shard.id))),
        None => Ok(()),
    }
}

/// Makes the archive end with this replica's log, and an entry of `term`. The log gives way unless it continues the archive.
async fn fence_archive(archive: &ArchiveTask, shard: &Shard, term: Term) -> Result<()> {
    let takeover = Takeover(shard);
    let archived = archive.cold.last_entry(shard.id).await?;
    if let Some(last) = archived.filter(|last| !takeover.has_entry(*last)) {
        if last.term > term || last.index < shard.view.progress().end {
            let message = format!(
                "the archive of shard {} ends with entry {last}, which contradicts this node; use `duramen-restore salvage`",
                shard.id
            );
            return Err(Error::new(Code::Corruption, message));
        }
        takeover
            .install(term, archive.cold.state_before(shard.id, last.index.next()).await?)
            .await
            .map_err(unavailable)?;
    }
    if archived.is_some_and(|last| last.term == term) {
        return Ok(());
    }
    archive.upload_fence(shard, takeover.append_fence(term).await.map_err(unavailable)?).await
}
