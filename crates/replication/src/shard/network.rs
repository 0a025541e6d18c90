//! The Raft library's client for the other replicas of a shard.
//!
//! A single node has no peers. The Raft library sends nothing for a group with one voter, and any attempt fails as unreachable.

mod pace;

use std::sync::Arc;
use std::time::Duration;

use duramen_types::{EntryId, Index, ShardId};
use duramen_wal::Wal;
use futures::Stream;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use openraft::error::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use openraft::{AnyError, RaftNetworkFactory};

use super::machine::SnapshotState;
use super::raft::{RaftLogId, RaftVote, ShardRaft, entry_id, log_id};
use super::rpc::{InstallSnapshot, PreVote, Request, call};
use crate::peers::{Peers, ReplicaId};

/// The timeout of `AppendEntries`, which includes the follower's write and fsync.
const APPEND_ENTRIES_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of `InstallSnapshot`, which includes replaying the state from the archive.
const INSTALL_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

/// A follower that lacks more committed entries than this is catching up.
const CATCH_UP_THRESHOLD: u64 = 64;

/// The pause after a failed `InstallSnapshot`.
const INSTALL_SNAPSHOT_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Creates the Raft clients of one shard. `peers` is `None` on a single node.
#[derive(Debug, Clone)]
pub struct RaftNetwork {
    pub shard: ShardId,
    pub peers: Option<Arc<Peers>>,
    /// Tells where replication is stalled by a corrupt entry.
    pub(super) wal: Option<Wal>,
}

/// The Raft client for one other replica.
#[derive(Debug)]
pub struct RaftClient {
    network: RaftNetwork,
    to: ReplicaId,
    is_for_heartbeats: bool,
    /// The position before a corrupt entry that the follower has confirmed already.
    stalled_at: Option<RaftLogId>,
}

impl RaftNetworkFactory<ShardRaft> for RaftNetwork {
    type Network = RaftClient;

    async fn new_client(&mut self, to: u64, _node: &openraft::impls::EmptyNode) -> RaftClient {
        RaftClient {
            network: self.clone(),
            to: ReplicaId::new(to),
            is_for_heartbeats: false,
            stalled_at: None,
        }
    }

    async fn new_heartbeat_client(&mut self, to: u64, _node: &openraft::impls::EmptyNode) -> RaftClient {
        RaftClient {
            network: self.clone(),
            to: ReplicaId::new(to),
            is_for_heartbeats: true,
            stalled_at: None,
        }
    }
}

impl RaftClient {
    /// The position of an empty request with which replication waits before a corrupt entry; `None` for any other request.
    fn stall_position(&self, request: &AppendEntriesRequest<ShardRaft>) -> Option<RaftLogId> {
        let prev = request.prev_log_id.filter(|_| !self.is_for_heartbeats && request.entries.is_empty())?;
        let corrupt = self.network.wal.as_ref()?.unreadable(self.network.shard)?;
        (prev.index() < corrupt.id.index.get()).then_some(prev)
    }

    /// Asks the follower whether it already has the entry after `stall`, and returns that entry's id if it does.
    ///
    /// The library learns that a follower has an entry only by sending it. Without this request, replication would wait at a corrupt entry
    /// even for a follower with an intact copy, and such a follower can't take over while it is catching up after a cut WAL tail.
    async fn match_next_entry(
        &self,
        request: &AppendEntriesRequest<ShardRaft>,
        stall: RaftLogId,
    ) -> Result<Option<RaftLogId>, Unreachable<ShardRaft>> {
        let index = Index::new(stall.index()).next();
        let term = self.network.wal.as_ref().and_then(|wal| wal.term_of(self.network.shard, index));
        let Some(next) = term.map(|term| log_id(EntryId { index, term })) else { return Ok(None) };
        let probe = AppendEntriesRequest { prev_log_id: Some(next), ..request.clone() };
        let response = self.send(&probe, APPEND_ENTRIES_TIMEOUT).await?;
        Ok(matches!(response, AppendEntriesResponse::Success).then_some(next))
    }

    async fn send<R: Request>(
        &self,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, Unreachable<ShardRaft>> {
        let Some(peers) = &self.network.peers else {
            return Err(unreachable(format!("node {} is not a member: this is a single node", self.to)));
        };
        let response = if self.is_for_heartbeats {
            let response =
                peers.send_heartbeat(self.to, request.encode_for(self.network.shard), timeout).await;
            response.and_then(|response| R::decode_response(&response))
        } else {
            call(peers, self.to, self.network.shard, request, timeout).await
        };
        response.map_err(|error| unreachable(error.to_string()))
    }
}

fn unreachable(why: String) -> Unreachable<ShardRaft> {
    Unreachable::new(&AnyError::error(why))
}

impl RaftNetworkV2<ShardRaft> for RaftClient {
    type SnapshotData = SnapshotState;

    async fn append_entries(
        &mut self,
        mut request: AppendEntriesRequest<ShardRaft>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<ShardRaft>, RPCError<ShardRaft>> {
        let limit = if self.is_for_heartbeats { option.hard_ttl() } else { APPEND_ENTRIES_TIMEOUT };
        // A leader that hands over stops its heartbeats, so that a follower which has the entry can be elected. Repeating this
        // request would act as a heartbeat.
        let stall = self.stall_position(&request);
        if stall.is_some() && stall == self.stalled_at {
            return Err(unreachable("replication is blocked by a corrupt entry".to_owned()).into());
        }
        if let Some(stall) = stall
            && let Some(matched) = self.match_next_entry(&request, stall).await?
        {
            return Ok(AppendEntriesResponse::PartialSuccess(Some(matched)));
        }
        let (original_prev, mut skipped) = (request.prev_log_id, Vec::new());
        if let Some(peers) = self.network.peers.as_ref().filter(|_| !request.entries.is_empty()) {
            // The library searches for the end of a replica's log by sending it megabytes of entries, most of which it has.
            let kept = peers.committed_end(self.to, self.network.shard).get();
            let had = request.entries.iter().take_while(|entry| entry.log_id.index() < kept).count();
            skipped.extend(request.entries.drain(..had));
            request.prev_log_id = skipped.last().map_or(original_prev, |last| Some(last.log_id));
        }
        let sent = request.entries.last().zip(request.leader_commit);
        let is_far = sent
            .is_some_and(|(last, committed)| last.log_id.index() + CATCH_UP_THRESHOLD < committed.index());
        let _permit = match self.network.peers.as_ref().filter(|_| is_far) {
            Some(peers) => peers.catch_up_permit(self.to).await,
            None => None,
        };
        let response = self.send(&request, limit).await?;
        self.stalled_at = stall.filter(|_| matches!(response, AppendEntriesResponse::Success));
        if skipped.is_empty() || !matches!(response, AppendEntriesResponse::Conflict) {
            return Ok(response);
        }
        // The replica lacks entries that it once had, which happens after an operator has accepted their loss.
        skipped.append(&mut request.entries);
        (request.prev_log_id, request.entries) = (original_prev, skipped);
        Ok(self.send(&request, limit).await?)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<
            BoxStream<'s, Result<StreamAppendResult<ShardRaft>, RPCError<ShardRaft>>>,
            RPCError<ShardRaft>,
        >,
    >
    where
        S: Stream<Item = AppendEntriesRequest<ShardRaft>> + Send + Unpin + 'static,
    {
        let (peers, to) = (self.network.peers.clone(), self.to);
        let is_eager = move || peers.as_ref().is_none_or(|peers| peers.has_commit_interest(to));
        stream_append_sequential(self, pace::paced(requests, is_eager), option)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<ShardRaft>,
        option: RPCOption,
    ) -> Result<VoteResponse<ShardRaft>, RPCError<ShardRaft>> {
        Ok(self.send(&request, option.hard_ttl()).await?)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<ShardRaft>,
        option: RPCOption,
    ) -> Result<VoteResponse<ShardRaft>, RPCError<ShardRaft>> {
        Ok(self.send(&PreVote(request), option.hard_ttl()).await?)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<ShardRaft>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<ShardRaft>, RPCError<ShardRaft>> {
        Ok(self.send(&request, option.hard_ttl()).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: SnapshotOf<ShardRaft, SnapshotState>,
        _cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<ShardRaft>, StreamingError<ShardRaft>> {
        let vote = match snapshot.meta.last_log_id {
            Some(last) => {
                let request = InstallSnapshot {
                    vote,
                    last: entry_id(&last),
                    membership: snapshot.meta.last_membership,
                };
                self.send(&request, INSTALL_SNAPSHOT_TIMEOUT).await
            }
            None => Err(unreachable("the snapshot is empty".to_owned())),
        };
        if vote.is_err() {
            // The Raft library retries immediately.
            tokio::time::sleep(INSTALL_SNAPSHOT_RETRY_DELAY).await;
        }
        vote.map(SnapshotResponse::new).map_err(StreamingError::Unreachable)
    }
}
