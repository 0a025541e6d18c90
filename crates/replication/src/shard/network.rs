//! Raft's RPCs between the replicas of a shard, and their encodings.
//!
//! A single node has no peers. The Raft library sends nothing for a group with one voter, and any attempt fails as unreachable.

mod pace;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_types::{DecodeError, EntryId, Reader, ShardId, Writer};
use duramen_wal::Wal;
use futures::Stream;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use openraft::error::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{AnyError, RaftNetworkFactory};

use super::machine::SnapshotState;
use super::raft::{
    RaftLogId, RaftMembership, RaftVote, ShardRaft, decode_stored_membership, decode_vote,
    encode_stored_membership, encode_vote, entry_id, from_log, read_id, to_log, write_id,
};
use super::rejection::Rejection;
use super::tail_guard::{PROBE_TERM, TailGuard};
use crate::peers::{Kind, Peers};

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
    to: u64,
    is_for_heartbeats: bool,
    /// The position before a corrupt entry that the follower has confirmed already.
    stalled_at: Option<RaftLogId>,
}

impl RaftNetworkFactory<ShardRaft> for RaftNetwork {
    type Network = RaftClient;

    async fn new_client(&mut self, to: u64, _node: &openraft::impls::EmptyNode) -> RaftClient {
        RaftClient { network: self.clone(), to, is_for_heartbeats: false, stalled_at: None }
    }

    async fn new_heartbeat_client(&mut self, to: u64, _node: &openraft::impls::EmptyNode) -> RaftClient {
        RaftClient { network: self.clone(), to, is_for_heartbeats: true, stalled_at: None }
    }
}

impl RaftClient {
    /// The position of an empty request with which replication waits before a corrupt entry; `None` for any other request.
    fn stall_position(&self, request: &AppendEntriesRequest<ShardRaft>) -> Option<RaftLogId> {
        let prev = request.prev_log_id.filter(|_| !self.is_for_heartbeats && request.entries.is_empty())?;
        let corrupt = self.network.wal.as_ref()?.unreadable(self.network.shard)?;
        (prev.index() < corrupt.id.index.get()).then_some(prev)
    }

    async fn ask<T>(
        &self,
        kind: Kind,
        write: impl FnOnce(&mut Writer),
        read: impl FnOnce(&mut Reader<'_>) -> Result<T, DecodeError>,
        limit: Duration,
    ) -> Result<T, Unreachable<ShardRaft>> {
        let Some(peers) = &self.network.peers else {
            return Err(unreachable(format!("node {} is not part of this one-node cluster", self.to)));
        };
        let mut out = Writer::new();
        out.u16(self.network.shard.get());
        write(&mut out);
        let body = out.into_bytes().into();
        let answer = if self.is_for_heartbeats {
            peers.beat(self.to, body, limit).await
        } else {
            peers.ask(self.to, kind, body, limit).await
        };
        let answer = answer.map_err(|error| unreachable(error.to_string()))?;
        let mut reader = Reader::new("answer of a peer", &answer);
        let read = read(&mut reader).and_then(|answer| reader.finish().map(|()| answer));
        read.map_err(|error| unreachable(error.to_string()))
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
            return Err(unreachable("replication waits at a corrupt entry".to_owned()).into());
        }
        let (original_prev, mut skipped) = (request.prev_log_id, Vec::new());
        if let Some(peers) = self.network.peers.as_ref().filter(|_| !request.entries.is_empty()) {
            // The library searches for the end of a replica's log by sending it megabytes of entries, most of which it has.
            let kept = peers.kept(self.to, self.network.shard);
            let had = request.entries.iter().take_while(|entry| entry.log_id.index() < kept).count();
            skipped.extend(request.entries.drain(..had));
            request.prev_log_id = skipped.last().map_or(original_prev, |last| Some(last.log_id));
        }
        let sent = request.entries.last().zip(request.leader_commit);
        let is_far = sent
            .is_some_and(|(last, committed)| last.log_id.index() + CATCH_UP_THRESHOLD < committed.index());
        let _turn = match self.network.peers.as_ref().filter(|_| is_far) {
            Some(peers) => peers.turn_to_catch_up(self.to).await,
            None => None,
        };
        let response =
            self.ask(Kind::Append, |out| write_append(&request, out), read_append_response, limit).await?;
        self.stalled_at = stall.filter(|_| matches!(response, AppendEntriesResponse::Success));
        if skipped.is_empty() || !matches!(response, AppendEntriesResponse::Conflict) {
            return Ok(response);
        }
        // The replica lacks entries that it once had, which happens after an operator has accepted their loss.
        skipped.append(&mut request.entries);
        (request.prev_log_id, request.entries) = (original_prev, skipped);
        Ok(self.ask(Kind::Append, |out| write_append(&request, out), read_append_response, limit).await?)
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
        let is_eager = move || peers.as_ref().is_none_or(|peers| peers.awaits_commits(to));
        stream_append_sequential(self, pace::paced(requests, is_eager), option)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<ShardRaft>,
        option: RPCOption,
    ) -> Result<VoteResponse<ShardRaft>, RPCError<ShardRaft>> {
        Ok(self
            .ask(Kind::Vote, |out| write_vote(&request, out), read_vote_response, option.hard_ttl())
            .await?)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<ShardRaft>,
        option: RPCOption,
    ) -> Result<VoteResponse<ShardRaft>, RPCError<ShardRaft>> {
        Ok(self
            .ask(Kind::PreVote, |out| write_vote(&request, out), read_vote_response, option.hard_ttl())
            .await?)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<ShardRaft>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<ShardRaft>, RPCError<ShardRaft>> {
        let write = |out: &mut Writer| {
            put_vote(request.from_leader(), out);
            out.u64(*request.to_node_id());
            write_id(request.last_log_id(), out);
        };
        Ok(self.ask(Kind::TransferLeader, write, read_transfer_response, option.hard_ttl()).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: SnapshotOf<ShardRaft, SnapshotState>,
        _cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<ShardRaft>, StreamingError<ShardRaft>> {
        let write = |out: &mut Writer| InstallSnapshot::write(&vote, &snapshot.meta, out);
        let vote = self.ask(Kind::GoOnFrom, write, get_vote, INSTALL_SNAPSHOT_TIMEOUT).await;
        if vote.is_err() {
            // The Raft library retries immediately.
            tokio::time::sleep(INSTALL_SNAPSHOT_RETRY_DELAY).await;
        }
        vote.map(SnapshotResponse::new).map_err(StreamingError::Unreachable)
    }
}

/// The `InstallSnapshot` request. It refers to a state in the archive, which replaces entries that the leader has purged.
#[derive(Debug)]
pub struct InstallSnapshot {
    pub vote: RaftVote,
    pub last: EntryId,
    pub membership: RaftMembership,
}

impl InstallSnapshot {
    pub fn write(vote: &RaftVote, meta: &SnapshotMetaOf<ShardRaft>, out: &mut Writer) {
        put_vote(vote, out);
        write_id(meta.last_log_id.as_ref(), out);
        out.long_bytes(&encode_stored_membership(&meta.last_membership));
    }

    pub fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (vote, last) = (get_vote(reader)?, some_id(reader)?);
        Ok(Self { vote, last: entry_id(&last), membership: decode_stored_membership(reader.long_bytes()?)? })
    }
}

fn put_vote(vote: &RaftVote, out: &mut Writer) {
    out.short_bytes(&encode_vote(vote));
}

pub fn get_vote(reader: &mut Reader<'_>) -> Result<RaftVote, DecodeError> {
    decode_vote(reader.short_bytes()?)
}

/// `vote | id before the entries | committed id | count u32 | (id | payload)…`
fn write_append(request: &AppendEntriesRequest<ShardRaft>, out: &mut Writer) {
    put_vote(&request.vote, out);
    write_id(request.prev_log_id.as_ref(), out);
    write_id(request.leader_commit.as_ref(), out);
    out.count(request.entries.len());
    for entry in &request.entries {
        write_id(Some(&entry.log_id), out);
        out.long_bytes(to_log(entry).payload());
    }
}

pub fn read_append(
    reader: &mut Reader<'_>,
    body: &Bytes,
) -> Result<AppendEntriesRequest<ShardRaft>, DecodeError> {
    let vote = get_vote(reader)?;
    let (prev_log_id, leader_commit) = (read_id(reader)?, read_id(reader)?);
    let mut entries = Vec::new();
    for _ in 0..reader.count(17)? {
        let id = some_id(reader)?;
        let payload = reader.long_bytes()?;
        entries.push(from_log(entry_id(&id), body.slice_ref(payload))?);
    }
    Ok(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
}

fn some_id(reader: &mut Reader<'_>) -> Result<RaftLogId, DecodeError> {
    match read_id(reader)? {
        Some(id) => Ok(id),
        None => reader.invalid("an entry has no id"),
    }
}

pub fn write_append_response(answer: &AppendEntriesResponse<ShardRaft>, out: &mut Writer) {
    match answer {
        AppendEntriesResponse::Success => {
            out.u8(0);
        }
        AppendEntriesResponse::PartialSuccess(id) => write_id(id.as_ref(), out.u8(1)),
        AppendEntriesResponse::Conflict => {
            out.u8(2);
        }
        AppendEntriesResponse::HigherVote(vote) => put_vote(vote, out.u8(3)),
    }
}

fn read_append_response(reader: &mut Reader<'_>) -> Result<AppendEntriesResponse<ShardRaft>, DecodeError> {
    Ok(match reader.u8()? {
        0 => AppendEntriesResponse::Success,
        1 => AppendEntriesResponse::PartialSuccess(read_id(reader)?),
        2 => AppendEntriesResponse::Conflict,
        3 => AppendEntriesResponse::HigherVote(get_vote(reader)?),
        other => return reader.invalid(format!("answer {other} to entries is unknown")),
    })
}

pub fn write_vote(request: &VoteRequest<ShardRaft>, out: &mut Writer) {
    put_vote(&request.vote, out);
    write_id(request.last_log_id.as_ref(), out);
    out.bool(request.leadership_transfer);
}

/// Whether a vote request is part of a leadership transfer.
pub fn is_handed_over(request: &[u8]) -> bool {
    request.last() == Some(&1)
}

pub fn read_vote(reader: &mut Reader<'_>) -> Result<VoteRequest<ShardRaft>, DecodeError> {
    let (vote, last) = (get_vote(reader)?, read_id(reader)?);
    let mut request = VoteRequest::new(vote, last);
    request.leadership_transfer = reader.bool()?;
    Ok(request)
}

pub fn write_vote_response(answer: &VoteResponse<ShardRaft>, out: &mut Writer) {
    put_vote(&answer.vote, out);
    write_id(answer.last_log_id.as_ref(), out);
    out.bool(answer.vote_granted);
}

pub fn read_vote_response(reader: &mut Reader<'_>) -> Result<VoteResponse<ShardRaft>, DecodeError> {
    let (vote, last) = (get_vote(reader)?, read_id(reader)?);
    Ok(VoteResponse::new(vote, last, reader.bool()?))
}

pub fn read_transfer(reader: &mut Reader<'_>) -> Result<TransferLeaderRequest<ShardRaft>, DecodeError> {
    let (from, to, last) = (get_vote(reader)?, reader.u64()?, read_id(reader)?);
    Ok(TransferLeaderRequest::new(from, to, last))
}

pub fn write_transfer_response(answer: &TransferLeaderResponse<ShardRaft>, out: &mut Writer) {
    match answer {
        Ok(()) => {
            out.u8(0);
        }
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            put_vote(expected, out.u8(1));
            put_vote(actual, out);
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            write_id(expected.as_ref(), out.u8(2));
            write_id(actual.as_ref(), out);
        }
    }
}

fn read_transfer_response(reader: &mut Reader<'_>) -> Result<TransferLeaderResponse<ShardRaft>, DecodeError> {
    Ok(match reader.u8()? {
        0 => Ok(()),
        1 => Err(TransferLeaderError::VoteChanged { expected: get_vote(reader)?, actual: get_vote(reader)? }),
        2 => Err(TransferLeaderError::LogNotFlushed { expected: read_id(reader)?, actual: read_id(reader)? }),
        other => return reader.invalid(format!("answer {other} to a transfer is unknown")),
    })
}

/// Handles a peer's `Vote`, `PreVote` or `TransferLeader` request.
pub(super) async fn answer(
    raft: &openraft::Raft<ShardRaft, super::Machine>,
    guard: &TailGuard,
    kind: Kind,
    reader: &mut Reader<'_>,
) -> Result<Bytes, Rejection> {
    let mut out = Writer::new();
    match kind {
        Kind::Vote | Kind::PreVote => {
            let request = read_vote(reader)?;
            let may_vote = guard.may_vote_for(request.last_log_id);
            let is_probe = kind == Kind::PreVote && request.vote.leader_id.term == PROBE_TERM;
            // A pre-vote changes nothing, and its response has the term and the last log id that a rejection needs.
            let response = if kind == Kind::Vote && may_vote {
                raft.vote(request).await
            } else {
                raft.pre_vote(request).await
            };
            let mut response = response?;
            response.vote_granted &= may_vote;
            // A learner's copy commits nothing, and a learner can't lead. The prober would wait forever for a candidate with its log.
            if is_probe && !raft.voter_ids().any(|voter| voter == *raft.node_id()) {
                response.last_log_id = None;
            }
            write_vote_response(&response, &mut out);
        }
        Kind::TransferLeader => {
            let request = read_transfer(reader)?;
            if request.to_node_id() == raft.node_id() && !guard.is_trusted() {
                return Err(Rejection::SuspectTail);
            }
            write_transfer_response(&raft.handle_transfer_leader(request).await?, &mut out);
        }
        _ => return Err(Rejection::WrongKind(kind)),
    }
    Ok(out.into_bytes().into())
}
