//! Archive operations, which run on the leader of each shard.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_api::status::{ArchiveStatus, ArchiveTrouble, ArchivedShard};
use duramen_api::{Code, Error, Result};
use duramen_replication::peers::{Message, ReplicaId};
use duramen_replication::shard::Shard;
use duramen_state::Selection;
use duramen_types::{FeatureLevel, Index, ShardId};
use futures::future::{BoxFuture, join_all, try_join_all};
use tokio::time::{Instant, sleep, timeout};

use crate::archiving::SnapshotReport;
use crate::router::{LedShard, Method, ShardCall};
use crate::shard_map::ShardRef;

use super::{Cluster, Member, STATUS_TIMEOUT};

/// How long another node may take to archive the shards that it leads.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(70);
/// For how long a flush starts again if a leader changes.
const FLUSH_RETRY_PERIOD: Duration = Duration::from_secs(10);
/// How long a snapshot request waits for the recovery point to advance.
const SNAPSHOT_FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long one call waits for an upload, and the pause after a failed call.
const UPLOAD_WAIT: Duration = Duration::from_secs(5);
const UPLOAD_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The response says whether the archive has reached `end`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct WaitUntilArchived {
    #[prost(uint64, tag = "1")]
    end: u64,
}

impl ShardCall for WaitUntilArchived {
    const METHOD: Method = Method::WaitUntilArchived;
    type Response = bool;
}

pub(super) async fn serve_wait(
    cluster: Arc<Cluster>,
    shard: Arc<Shard>,
    call: WaitUntilArchived,
) -> Result<bool> {
    Ok(timeout(UPLOAD_WAIT, cluster.wait_until_archived(&shard, Index::new(call.end))).await.is_ok())
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct FindLeader {}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Leader {
    #[prost(uint64, optional, tag = "1")]
    node: Option<u64>,
    #[prost(uint64, tag = "2")]
    term: u64,
}

impl ShardCall for FindLeader {
    const METHOD: Method = Method::FindLeader;
    type Response = Leader;
}

pub(super) async fn serve_leader(cluster: Arc<Cluster>, shard: Arc<Shard>, _: FindLeader) -> Result<Leader> {
    cluster.find_leader(ShardRef::Local(shard)).await
}

/// Asks a node to [reconcile](crate::archiving::ArchiveTask::reconcile) its archive. Nodes of release 0.4.0 and older don't know it.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ReconcileArchive {}

impl ShardCall for ReconcileArchive {
    const METHOD: Method = Method::ReconcileArchive;
    type Response = ();
}

pub(super) async fn serve_reconcile(cluster: Arc<Cluster>, _: Arc<Shard>, _: ReconcileArchive) -> Result<()> {
    cluster.local.archive()?.reconcile().await
}

impl Cluster {
    /// Like [`Self::wait_until_archived`], for a shard that may be remote.
    pub fn wait_for_archive_of(&self, shard: ShardRef, end: Index) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            match shard {
                ShardRef::Local(shard) => self.wait_until_archived(&shard, end).await,
                ShardRef::Remote(id) => {
                    while !matches!(self.call(id, &WaitUntilArchived { end: end.get() }).await, Ok(true)) {
                        sleep(UPLOAD_RETRY_PAUSE).await;
                    }
                }
            }
        })
    }

    /// Waits until everything of `shard` before `end` is in the archive, and requests an upload.
    pub async fn wait_until_archived(&self, shard: &Shard, end: Index) {
        let mut archived = shard.archived.subscribe();
        if *archived.borrow_and_update() < end {
            self.request_upload(shard);
        }
        // The shard holds the sender.
        let _ = archived.wait_for(|archived| *archived >= end).await;
    }

    fn request_upload(&self, shard: &Shard) {
        if shard.has_peers() && !shard.is_leader() {
            self.request_upload_from_leader(shard);
        } else if let Some(archive) = &self.local.archive {
            archive.request_cut(shard.id);
        }
    }

    /// Asks the leader of a shard to upload it soon.
    fn request_upload_from_leader(&self, shard: &Shard) {
        let Some((member, leader)) = self.member.as_ref().zip(shard.leader_id()) else { return };
        let peers = Arc::clone(&member.peers);
        let request = Message::RequestUpload(shard.id);
        tokio::spawn(async move {
            // If the request is lost, the leader's next archive cycle uploads the shard.
            let _ = peers.send(leader, &request, STATUS_TIMEOUT).await;
        });
    }

    /// The current leader and term of each shard.
    async fn leaders(&self) -> Result<Vec<Leader>> {
        try_join_all(self.local.shards.route_all().into_iter().map(|shard| self.find_leader(shard))).await
    }

    async fn find_leader(&self, shard: ShardRef) -> Result<Leader> {
        let shard = match shard {
            ShardRef::Local(shard) => shard,
            ShardRef::Remote(id) => return self.call(id, &FindLeader {}).await,
        };
        self.read_barrier(&shard).await?;
        Ok(Leader { node: shard.leader_id().map(ReplicaId::get), term: shard.term() })
    }

    fn known_terms(&self) -> Vec<Option<u64>> {
        let term = |shard| match shard {
            ShardRef::Local(shard) => Some(shard.term()),
            ShardRef::Remote(id) => self.router.routes.leader(id).map(|(_, term)| term.get()),
        };
        self.local.shards.route_all().into_iter().map(term).collect()
    }

    /// Runs an archive operation on every shard's leader: `here` on this node, and `request` on the others. Returns all results.
    async fn on_all_leaders<T>(
        &self,
        request: Message,
        here: impl Future<Output = Result<T>>,
    ) -> Result<(T, Vec<Bytes>)> {
        let Some(Member { peers, .. }) = &self.member else { return Ok((here.await?, Vec::new())) };
        let before = self.leaders().await?;
        let others: BTreeSet<ReplicaId> = before
            .iter()
            .filter_map(|leader| leader.node.map(ReplicaId::new))
            .filter(|node| *node != peers.id())
            .collect();
        let done = here.await?;
        let responses =
            try_join_all(others.into_iter().map(|leader| peers.send(leader, &request, FLUSH_TIMEOUT))).await;
        let responses = responses.map_err(|error| {
            Error::new(Code::Unavailable, format!("the request to another shard's leader failed: {error}"))
        })?;
        if self.leaders().await? != before {
            return Err(Error::new(
                Code::Unavailable,
                "a shard's leader changed during the operation; try again",
            ));
        }
        Ok((done, responses))
    }

    /// The archive's status, with the progress that the leaders of remote shards report now.
    pub async fn archive_status(&self) -> Result<ArchiveStatus> {
        if let Some(member) = self.member.as_ref()
            && self.local.shards.placement().is_some()
        {
            member.exchange.run_once().await;
        }
        let mut status = self.local.archive()?.status();
        for id in self.local.shards.data_shard_ids() {
            let Err(position) = status.shards.binary_search_by_key(&id.get(), |shard| shard.shard) else {
                continue;
            };
            let mut row = ArchivedShard {
                shard: id.get(),
                archived: None,
                committed: 0,
                manifest: None,
                snapshot: None,
            };
            if let Some(LedShard { archive, .. }) = self.router.report_of(id) {
                row.archived = Some(archive.archived);
                row.committed = archive.committed;
                status.lag_entries += archive.lag_entries;
                status.lag_bytes += archive.lag_bytes;
                status.lag_seconds = status.lag_seconds.max(archive.lag_seconds);
            } else {
                status.reachable = false;
                let message = "the shard has no leader, so its lag is unknown".to_owned();
                let since = self.local.wall_time().as_micros();
                status.troubles.push(ArchiveTrouble { part: format!("shard {id}"), message, since });
            }
            status.shards.insert(position, row);
        }
        Ok(status)
    }

    /// Archives all shards on their leaders, and advances their closed timestamps.
    pub async fn flush_everywhere(&self) -> Result<()> {
        self.flush_with(|| Box::pin(self.flush_leaders())).await
    }

    /// An operator's flush. It also confirms that the store has each shard's last manifest, and otherwise uploads those entries again.
    pub async fn reconcile_and_flush(&self) -> Result<()> {
        self.flush_with(|| {
            Box::pin(async move {
                let ends = self.ends_under_older_leaders().await?;
                let reconciled = self.reconcile_everywhere().await;
                // The other shards are archived in any case.
                let flushed = self.flush_leaders().await;
                reconciled.and(flushed)?;
                self.local.archive()?.confirm_ends(&ends).await
            })
        })
        .await
    }

    async fn flush_leaders(&self) -> Result<()> {
        self.on_all_leaders(Message::FlushLedShards, self.local.archive()?.flush()).await.map(drop)
    }

    /// Reconciles the archive on every reachable node, because followers read it too. Only the leaders have to succeed.
    async fn reconcile_everywhere(&self) -> Result<()> {
        let Some(Member { peers, .. }) = &self.member else { return self.local.archive()?.reconcile().await };
        let leaders = BTreeSet::from_iter(self.leaders().await?.into_iter().filter_map(|leader| leader.node));
        let mut calls = Vec::new();
        for node in self.local.shards.members().replicas.iter().copied() {
            let leads = leaders.contains(&node.get());
            if node != peers.id()
                && (self.is_too_old_to_reconcile(node) || !leads && !self.router.is_reachable(node))
            {
                continue;
            }
            calls.push(async move {
                let result = self.router.call_node(node, ShardId::META, &ReconcileArchive {}).await;
                if leads { result } else { Ok(()) }
            });
        }
        join_all(calls).await.into_iter().collect()
    }

    fn is_too_old_to_reconcile(&self, node: ReplicaId) -> bool {
        let levels = self.member.as_ref().and_then(|member| member.peers.levels_of(node));
        levels.is_some_and(|levels| levels.supported <= FeatureLevel::MERGING)
    }

    /// The end of the users' entries in each shard whose leader doesn't notice that the store has lost its manifests.
    async fn ends_under_older_leaders(&self) -> Result<Vec<(ShardId, Index)>> {
        let members = self.local.shards.members().replicas.clone();
        if !members.into_iter().any(|node| self.is_too_old_to_reconcile(node)) {
            return Ok(Vec::new());
        }
        let mut ends = Vec::new();
        for shard in self.local.shards.route_all() {
            let leader = self.find_leader(shard.clone()).await?.node.map(ReplicaId::new);
            if leader.is_some_and(|node| self.is_too_old_to_reconcile(node)) {
                let id = shard.id();
                let state = self.states().latest(shard, Selection::Header).await?;
                ends.push((id, state.get().user_end()));
            }
        }
        Ok(ends)
    }

    /// Repeats `attempt` for as long as it fails because leaders change.
    async fn flush_with<'a>(&'a self, attempt: impl Fn() -> BoxFuture<'a, Result<()>> + Send) -> Result<()> {
        let started = Instant::now();
        loop {
            let before = self.known_terms();
            match attempt().await {
                Ok(()) => break,
                Err(error) => {
                    if let Some(member) = self.member.as_ref()
                        && self.local.shards.has_placement()
                    {
                        member.exchange.run_once().await;
                    }
                    // Leaders also move in a healthy cluster, for example when they are rebalanced after a restart.
                    if self.known_terms() == before || started.elapsed() >= FLUSH_RETRY_PERIOD {
                        return Err(error);
                    }
                }
            }
        }
        if let Some(member) = &self.member {
            // The peers' status carries their new closed timestamps.
            member.exchange.run_once().await;
        }
        Ok(())
    }

    pub fn snapshot(&self) -> BoxFuture<'_, Result<SnapshotReport>> {
        Box::pin(async move {
            let (mut all, responses) = self
                .on_all_leaders(Message::SnapshotLedShards, self.local.archive()?.write_snapshots())
                .await?;
            let others = responses
                .iter()
                .filter_map(|response| serde_json::from_slice::<SnapshotReport>(response).ok());
            all.snapshots.extend(others.flat_map(|report| report.snapshots));
            all.snapshots.sort_by_key(|snapshot| snapshot.shard);
            if !all.snapshots.is_empty() {
                // A restore can use the snapshots only once the recovery point has passed them. If this fails, a later cycle does it.
                let _ = timeout(SNAPSHOT_FLUSH_TIMEOUT, self.flush_everywhere()).await;
            }
            Ok(all)
        })
    }
}
