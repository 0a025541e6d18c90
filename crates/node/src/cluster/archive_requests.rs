//! Archive operations, which run on the leader of each shard.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_api::{Code, Error, Result};
use duramen_replication::peers::{Message, ReplicaId};
use duramen_replication::shard::Shard;
use duramen_types::Index;
use futures::future::{BoxFuture, try_join_all};
use tokio::time::Instant;

use crate::archiving::SnapshotReport;

use super::{Cluster, Member, STATUS_TIMEOUT};

/// How long another node may take to archive the shards that it leads.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(70);
/// For how long a flush starts again if a leader changes.
const FLUSH_RETRY_PERIOD: Duration = Duration::from_secs(10);
/// How long a snapshot request waits for the recovery point to advance.
const SNAPSHOT_FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

impl Cluster {
    /// Waits until everything of `shard` before `end` is in the archive, and requests an upload.
    pub(crate) async fn wait_until_archived(&self, shard: &Shard, end: Index) {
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
    async fn leaders(&self) -> Result<Vec<(Option<ReplicaId>, u64)>> {
        let shards = self.local.shards.every_shard();
        try_join_all(shards.iter().map(|shard| self.read_barrier(shard))).await?;
        Ok(shards.iter().map(|shard| (shard.leader_id(), shard.term())).collect())
    }

    /// Runs an archive operation on every shard's leader: `here` on this node, and `request` on the others. Returns all results.
    async fn on_all_leaders<T>(
        &self,
        request: Message,
        here: impl Future<Output = Result<T>>,
    ) -> Result<(T, Vec<Bytes>)> {
        let Some(Member { peers, .. }) = &self.member else { return Ok((here.await?, Vec::new())) };
        let before = self.leaders().await?;
        let others: BTreeSet<ReplicaId> =
            before.iter().filter_map(|(leader, _)| leader.filter(|leader| *leader != peers.id())).collect();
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

    /// Archives all shards on their leaders, and advances their closed timestamps.
    pub(crate) async fn flush_everywhere(&self) -> Result<()> {
        let terms = || self.local.shards.every_shard().iter().map(|shard| shard.term()).collect::<Vec<_>>();
        let started = Instant::now();
        loop {
            let before = terms();
            match self.on_all_leaders(Message::FlushLedShards, self.local.archive()?.flush()).await {
                Ok(_) => break,
                // Leaders also move in a healthy cluster, for example when they are rebalanced after a restart.
                Err(_) if terms() != before && started.elapsed() < FLUSH_RETRY_PERIOD => {}
                Err(error) => return Err(error),
            }
        }
        if let Some(member) = &self.member {
            // The peers' status carries their new closed timestamps.
            member.exchange.run_once().await;
        }
        Ok(())
    }

    pub(crate) fn snapshot(&self) -> BoxFuture<'_, Result<SnapshotReport>> {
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
                let _ = tokio::time::timeout(SNAPSHOT_FLUSH_TIMEOUT, self.flush_everywhere()).await;
            }
            Ok(all)
        })
    }
}
