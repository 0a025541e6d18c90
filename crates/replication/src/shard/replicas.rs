//! A shard's interaction with its other replicas: read barriers, peer requests, membership changes and leadership transfer.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use duramen_types::{EntryBody, EntryId, ManifestNumber, Reader, Writer};
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::impls::EmptyNode;
use openraft::{Instant as _, ReadPolicy};
use tokio::sync::{SemaphorePermit, oneshot};
use tokio::time::Instant;

use super::network::{InstallSnapshot, get_vote};
use super::raft::log_id;
use super::rejection::Rejection;
use super::sequencer::{IN_FLIGHT, hold_time, read_forwarded, write_forward_result};
use super::{Duration, Index, Job, Kind, Machine, NotProposed, Shard, Waiting, io, io_error, network};
use crate::peers::{Answer, Message, Report, ShardMessage, decode_number, encode_number};

/// The timeout of a `ReadIndex` request to the leader.
const READ_INDEX_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A replica that lacks at most this many entries counts as caught up.
const CAUGHT_UP_LAG: u64 = 256;
/// How long a new replica may take to load a snapshot from the archive. After that, it is sent the Raft log instead.
const INITIAL_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest that a leadership transfer waits for a new leader, however long the lease is.
const MAX_TRANSFER_WAIT: Duration = Duration::from_secs(10);
/// The number of chain values in a status report: the latest one and two marks.
const REPORTED_MARKS: usize = 3;

/// The replicas of a shard.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    /// The voters. During a membership change, these are the new voters.
    pub voters: BTreeSet<u64>,
    /// All replicas, including learners.
    pub replicas: BTreeSet<u64>,
    /// A change of voters is in progress (joint consensus).
    pub is_changing: bool,
}

impl Shard {
    /// Whether there may be other replicas.
    pub const fn has_others(&self) -> bool {
        self.peers.is_some()
    }

    /// Tells the other replicas how far the shard is archived, so that they may purge those entries.
    pub fn note_archived(&self, manifest: Option<ManifestNumber>, end: Index) {
        if let Some(manifest) = manifest.filter(|_| self.has_others()) {
            // The outcome is ignored, because the next such entry supersedes this one.
            let (sender, _) = oneshot::channel();
            self.submit(Job::Own(EntryBody::Archived { manifest, end }, Waiting::for_outcome(sender)));
        }
    }

    /// The read barrier: waits until this replica has applied everything that was committed before the call. On a single node it returns at
    /// once.
    pub async fn settle(&self) -> Result<(), NotProposed> {
        let Some(peers) = &self.peers else { return Ok(()) };
        let until = Instant::now() + hold_time(self.lease);
        loop {
            if self.committed().await.is_some() {
                return Ok(());
            }
            if let Some(leader) = self.leader().filter(|leader| *leader != peers.me.replica) {
                let query = Message::Shard(ShardMessage::new(Kind::Committed, self.id, Bytes::new()));
                if let Ok(response) = peers.send(leader, &query, READ_INDEX_TIMEOUT).await
                    && let Ok(end) = decode_number(&response)
                {
                    let mut applied = self.view.watch();
                    let reached = applied.wait_for(|progress| progress.end >= Index::new(end));
                    let reached = tokio::time::timeout_at(until, reached).await;
                    return reached.map(drop).map_err(|_| NotProposed::Behind(self.id));
                }
            }
            if Instant::now() >= until {
                return Err(NotProposed::NoLeader(self.id));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether this node has applied everything that was committed before the call, because it is a single node or the confirmed leader.
    pub async fn has_all(&self) -> bool {
        !self.has_others() || self.committed().await.is_some()
    }

    /// If this node is the confirmed leader: the end of the committed entries, all of which it has applied.
    fn committed(&self) -> BoxFuture<'_, Option<Index>> {
        Box::pin(async move {
            if !self.is_leader() {
                return None;
            }
            // While `cluster.lease` is being changed node by node, a peer with a shorter lease may elect another leader during ours.
            let is_unsure = self.peers.as_ref().is_some_and(|peers| peers.has_shorter_lease(self.lease));
            let policy = if is_unsure { ReadPolicy::ReadIndex } else { ReadPolicy::LeaseRead };
            self.raft.ensure_linearizable(policy).await.ok()?;
            Some(self.view.progress().end)
        })
    }

    /// Handles a peer's request; `body` begins after the shard's number. The error is the text of the rejection on the wire.
    pub async fn answer(&self, kind: Kind, body: Bytes) -> Answer {
        self.handle(kind, body).await.map_err(|rejection| rejection.to_string())
    }

    async fn handle(&self, kind: Kind, body: Bytes) -> Result<Bytes, Rejection> {
        match kind {
            Kind::Committed => {
                Ok(encode_number(self.committed().await.ok_or(NotProposed::NotLeader(self.id))?.get()))
            }
            Kind::Propose => {
                let (sender, outcome) = oneshot::channel();
                self.submit(read_forwarded(body, Waiting::for_outcome(sender))?);
                Ok(write_forward_result(outcome.await.ok()))
            }
            Kind::Append => self.handle_append_entries(&body).await,
            _ => {
                network::answer(
                    &self.raft,
                    &self.tail_guard,
                    kind,
                    &mut Reader::new("request of a peer", &body),
                )
                .await
            }
        }
    }

    /// The latest membership that this replica knows.
    pub fn members(&self) -> Members {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        Members {
            voters: membership.get_joint_config().last().cloned().unwrap_or_default(),
            replicas: membership.nodes().map(|(node, _)| *node).collect(),
            is_changing: membership.get_joint_config().len() > 1,
        }
    }

    /// The replicas in the latest committed membership that this replica knows.
    pub fn committed_replicas(&self) -> BTreeSet<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.committed_membership_config.membership().nodes().map(|(node, _)| *node).collect()
    }

    /// This replica's progress, for the status exchange.
    pub fn report(&self) -> Report {
        let mut marks = self.view.marks.of(&self.view.state.read());
        marks.truncate(REPORTED_MARKS);
        // Read `applied` first. Entries that were synced but not yet applied could be replaced between the two reads.
        let applied = self.view.progress().end.get();
        let log = self.wal.log_state(self.id);
        let synced = log.flushed.get();
        Report { received: log.end.get(), synced, kept: if applied <= synced { applied } else { 0 }, marks }
    }

    /// Whether another replica has the same history. `None` if the two have no chain value for a common entry.
    pub fn agrees(&self, other: &Report) -> Option<bool> {
        let ours = self.view.marks.of(&self.view.state.read());
        other.marks.iter().find_map(|(end, theirs)| Some(ours.iter().find(|(at, _)| at == end)?.1 == *theirs))
    }

    /// On the leader: for each replica, the end of the committed entries that it has acknowledged.
    pub fn acknowledged(&self) -> Vec<(u64, u64)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let replication = metrics.replication.iter().flatten();
        replication
            .filter_map(|(node, at)| Some((*node, (*at).min(metrics.last_applied)?.index() + 1)))
            .collect()
    }

    /// The number of voters that this replica knows.
    pub fn voters(&self) -> usize {
        self.raft.voter_ids().count()
    }

    /// On the leader: for each replica, the number of entries that it lacks.
    pub fn behind(&self) -> BTreeMap<u64, u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let end = metrics.last_log_index.map_or(0, |last| last + 1);
        let replication = metrics.replication.iter().flatten();
        replication
            .map(|(node, at)| (*node, end - at.as_ref().map_or(0, |at| at.index() + 1).min(end)))
            .collect()
    }

    /// On the leader: the replicas that are responsive and nearly caught up.
    pub fn near(&self) -> BTreeSet<u64> {
        let (behind, answering) = (self.behind(), self.answering(hold_time(self.lease)));
        let is_near = |node: &u64| {
            answering.contains(node) && behind.get(node).is_some_and(|lacks| *lacks <= CAUGHT_UP_LAG)
        };
        self.acknowledged().into_iter().map(|(node, _)| node).filter(is_near).collect()
    }

    /// On the leader: this node, and the replicas that have responded within `age`.
    pub fn answering(&self, age: Duration) -> BTreeSet<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let heard = metrics
            .heartbeat
            .iter()
            .flatten()
            .filter(|(_, at)| at.is_some_and(|at| at.into_inner().elapsed() < age));
        heard.map(|(node, _)| *node).chain([metrics.id]).collect()
    }

    /// Sends a new replica a snapshot at the archive's end, so that the leader only has to replicate the later entries.
    pub async fn refer(&self, replica: u64) -> io::Result<()> {
        let end = (*self.archived.borrow()).min(self.view.progress().end);
        let last =
            end.previous().and_then(|index| Some(EntryId { index, term: self.wal.term_of(self.id, index)? }));
        let Some((peers, last)) = self.peers.as_ref().zip(last) else { return Ok(()) };
        let meta = self.raft.with_state_machine(move |machine: &mut Machine| {
            Box::pin(std::future::ready(machine.reference_to(Some(log_id(last)))))
        });
        let meta = meta.await.map_err(io_error)?;
        let vote = self.raft.metrics().borrow_watched().vote;
        if !vote.committed
            || vote.leader_id.voted_for != peers.me.replica
            || vote.leader_id.term < last.term.get()
        {
            return Err(io_error(NotProposed::NotLeader(self.id)));
        }
        let mut out = Writer::new();
        InstallSnapshot::write(&vote, &meta, out.u16(self.id.get()));
        let answer = peers
            .ask(replica, Kind::GoOnFrom, out.into_bytes().into(), INITIAL_SNAPSHOT_TIMEOUT)
            .await
            .map_err(io_error)?;
        if get_vote(&mut Reader::new("answer of a peer", &answer)).map_err(io_error)? == vote {
            peers.acknowledged(replica, self.id, end.get());
        }
        Ok(())
    }

    /// Adds a replica as a learner.
    pub async fn add(&self, replica: u64) -> io::Result<()> {
        self.raft.add_learner(replica, EmptyNode::default(), false).await.map(drop).map_err(io_error)
    }

    /// Changes the voters. A former voter is removed from the group, and doesn't become a learner.
    pub async fn vote_by(&self, voters: BTreeSet<u64>) -> io::Result<()> {
        let _closed = if voters.contains(self.raft.node_id()) { None } else { self.close_window().await };
        self.raft.change_membership(voters, false).await.map(drop).map_err(io_error)
    }

    /// Removes learners from the group.
    pub async fn drop_learners(&self, learners: BTreeSet<u64>) -> io::Result<()> {
        let change = openraft::ChangeMembers::RemoveNodes(learners);
        self.raft.change_membership(change, false).await.map(drop).map_err(io_error)
    }

    /// Transfers the leadership before a shutdown, to `heir` if it is caught up. This node never proposes anything afterwards.
    pub async fn hand_over(&self, heir: Option<u64>) {
        let is_heir = |node| Some(node) == heir;
        if let Some(permits) =
            self.transfer_leadership(|node| is_heir(node) || self.next_leader(is_heir).is_none()).await
        {
            permits.forget();
        }
    }

    /// Transfers the leadership to a replica for which `is_fit` is true, if there is one.
    pub async fn step_back(&self, is_fit: impl Fn(u64) -> bool + Sync) {
        if self.is_leader() && self.next_leader(&is_fit).is_some() {
            self.transfer_leadership(&is_fit).await;
        }
    }

    /// Transfers the leadership to the most up-to-date eligible replica, and waits a bounded time for a new leader.
    ///
    /// Entries in flight are committed first, so no append is left without an outcome. Nothing is proposed while the returned permits are
    /// held, so jobs that arrive in the meantime go to the next leader.
    async fn transfer_leadership(&self, is_fit: impl Fn(u64) -> bool) -> Option<SemaphorePermit<'_>> {
        let _closed = self.close_window().await;
        let until = Instant::now() + MAX_TRANSFER_WAIT.min(self.lease * 4);
        // Without a majority there is nobody to hand over to.
        let permits =
            tokio::time::timeout_at(until, self.in_flight.acquire_many(IN_FLIGHT)).await.ok()?.ok()?;
        while self.leader().is_none_or(|leader| leader == *self.raft.node_id()) && Instant::now() < until {
            let asked = Instant::now();
            if self.is_leader() {
                let Some(next) = self.next_leader(&is_fit) else { break };
                let _ = self.raft.trigger().transfer_leader(next).await;
            }
            // A second request would restart the target's election, so wait for one lease.
            while self.is_leader() && asked.elapsed() < self.lease {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Some(permits)
    }

    /// The eligible voter that lacks the fewest entries, among those that are responsive and nearly caught up.
    fn next_leader(&self, is_fit: impl Fn(u64) -> bool) -> Option<u64> {
        let able = &self.members().voters & &self.answering(self.lease);
        let others = self.behind().into_iter().filter(|(node, lacks)| {
            able.contains(node) && node != self.raft.node_id() && *lacks <= CAUGHT_UP_LAG && is_fit(*node)
        });
        others.min_by_key(|(_, lacks)| *lacks).map(|(node, _)| node)
    }
}
