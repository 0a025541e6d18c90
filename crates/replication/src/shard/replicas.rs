//! A shard and its other replicas: what they ask, who they are, and how far this one is behind.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use duramen_types::{EntryBody, EntryId, ManifestNumber, Reader, Writer};
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::impls::EmptyNode;
use openraft::{Instant as _, ReadPolicy};
use tokio::sync::{SemaphorePermit, oneshot};
use tokio::time::Instant;

use super::network::{Reference, get_vote};
use super::raft::log_id;
use super::rejection::Rejection;
use super::sequencer::{IN_FLIGHT, held_for, read_foreign, write_sent};
use super::{Duration, Index, Job, Kind, Machine, NotProposed, Shard, Waiting, io, io_error, network};
use crate::peers::{Answer, Message, Report, ShardMessage, decode_number, encode_number};

/// How long the leader may take to say how far it is.
const READ_INDEX_TIMEOUT: Duration = Duration::from_millis(500);
const LOOK_AGAIN: Duration = Duration::from_millis(20);
/// A replica that lacks no more entries than this will have them in a moment.
const NEAR: u64 = 256;
/// How long a new replica may take to read its state from the archive, before it is sent the log instead.
const REFERRED: Duration = Duration::from_secs(60);
/// A stop waits no longer for another leader, whatever the lease is.
const HANDED_OVER: Duration = Duration::from_secs(10);
/// Chain values in a greeting: the latest, and two marks.
const MARKS: usize = 3;

/// The replicas of a shard.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    /// During a change, those that there will be.
    pub voters: BTreeSet<u64>,
    /// All of them: those that only learn too.
    pub replicas: BTreeSet<u64>,
    /// A change of voters has not come to its end.
    pub is_changing: bool,
}

impl Shard {
    /// Whether there may be other replicas.
    pub const fn has_others(&self) -> bool {
        self.peers.is_some()
    }

    /// Tells the other replicas what is archived, which they may forget then.
    pub fn note_archived(&self, manifest: Option<ManifestNumber>, end: Index) {
        if let Some(manifest) = manifest.filter(|_| self.has_others()) {
            // Nobody waits for it: the next one says more.
            let (sender, _) = oneshot::channel();
            self.submit(Job::Own(EntryBody::Archived { manifest, end }, Waiting::for_outcome(sender)));
        }
    }

    /// Waits until this replica shows all that was committed before the call: at once where it is the only one.
    pub async fn settle(&self) -> Result<(), NotProposed> {
        let Some(peers) = &self.peers else { return Ok(()) };
        let until = Instant::now() + held_for(self.lease);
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
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// Whether this node has everything that was committed before the call: it is the only one, or leads for certain.
    pub async fn has_all(&self) -> bool {
        !self.has_others() || self.committed().await.is_some()
    }

    /// Where this node leads: the end of what is committed, all of it applied here.
    fn committed(&self) -> BoxFuture<'_, Option<Index>> {
        Box::pin(async move {
            if !self.is_leader() {
                return None;
            }
            // While `cluster.lease` is changed node by node, the longer one proves nothing.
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
                self.submit(read_foreign(body, Waiting::for_outcome(sender))?);
                Ok(write_sent(outcome.await.ok()))
            }
            Kind::Append => self.take_entries(&body).await,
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

    /// The replicas, as this one knows.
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

    /// The replicas in the last list that is committed, as this one knows.
    pub fn committed_replicas(&self) -> BTreeSet<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.committed_membership_config.membership().nodes().map(|(node, _)| *node).collect()
    }

    /// How far this replica is, for the others.
    pub fn report(&self) -> Report {
        let mut marks = self.view.marks.of(&self.view.state.read());
        marks.truncate(MARKS);
        // In this order: entries that were synced before they were applied may have been replaced in between.
        let applied = self.view.progress().end.get();
        let log = self.wal.log_state(self.id);
        let synced = log.flushed.get();
        Report { received: log.end.get(), synced, kept: if applied <= synced { applied } else { 0 }, marks }
    }

    /// Whether another replica has the same history; `None` where the two have no chain value of the same entry.
    pub fn agrees(&self, other: &Report) -> Option<bool> {
        let ours = self.view.marks.of(&self.view.state.read());
        other.marks.iter().find_map(|(end, theirs)| Some(ours.iter().find(|(at, _)| at == end)?.1 == *theirs))
    }

    /// Where this node leads: by replica, the end of the committed entries that it has acknowledged.
    pub fn acknowledged(&self) -> Vec<(u64, u64)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let replication = metrics.replication.iter().flatten();
        replication
            .filter_map(|(node, at)| Some((*node, (*at).min(metrics.last_applied)?.index() + 1)))
            .collect()
    }

    /// How many replicas have a vote, as this one knows.
    pub fn voters(&self) -> usize {
        self.raft.voter_ids().count()
    }

    /// Where this node leads: by replica, how many entries it lacks.
    pub fn behind(&self) -> BTreeMap<u64, u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let end = metrics.last_log_index.map_or(0, |last| last + 1);
        let replication = metrics.replication.iter().flatten();
        replication
            .map(|(node, at)| (*node, end - at.as_ref().map_or(0, |at| at.index() + 1).min(end)))
            .collect()
    }

    /// The replicas that will have the whole log in a moment.
    pub fn near(&self) -> BTreeSet<u64> {
        let (behind, answering) = (self.behind(), self.answering(held_for(self.lease)));
        let is_near =
            |node: &u64| answering.contains(node) && behind.get(node).is_some_and(|lacks| *lacks <= NEAR);
        self.acknowledged().into_iter().map(|(node, _)| node).filter(is_near).collect()
    }

    /// Where this node leads: itself, and the replicas that have answered within `age`.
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

    /// Has a new replica take what is archived from the archive, so that the leader only sends it the rest.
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
        Reference::write(&vote, &meta, out.u16(self.id.get()));
        let answer =
            peers.ask(replica, Kind::GoOnFrom, out.into_bytes().into(), REFERRED).await.map_err(io_error)?;
        if get_vote(&mut Reader::new("answer of a peer", &answer)).map_err(io_error)? == vote {
            peers.acknowledged(replica, self.id, end.get());
        }
        Ok(())
    }

    /// Has a new replica learn the log; it has no vote yet.
    pub async fn add(&self, replica: u64) -> io::Result<()> {
        self.raft.add_learner(replica, EmptyNode::default(), false).await.map(drop).map_err(io_error)
    }

    /// Makes these the voters; who was one and isn't any more is no replica either.
    pub async fn vote_by(&self, voters: BTreeSet<u64>) -> io::Result<()> {
        let _closed = if voters.contains(self.raft.node_id()) { None } else { self.close_window().await };
        self.raft.change_membership(voters, false).await.map(drop).map_err(io_error)
    }

    /// Takes away replicas that have no vote.
    pub async fn drop_learners(&self, learners: BTreeSet<u64>) -> io::Result<()> {
        let change = openraft::ChangeMembers::RemoveNodes(learners);
        self.raft.change_membership(change, false).await.map(drop).map_err(io_error)
    }

    /// Gives the leadership away before a stop: this node never proposes anything again.
    /// It goes to an `heir` if one is able.
    pub async fn hand_over(&self, heir: Option<u64>) {
        let is_heir = |node| Some(node) == heir;
        if let Some(places) =
            self.pass_lead(|node| is_heir(node) || self.next_leader(is_heir).is_none()).await
        {
            places.forget();
        }
    }

    /// Gives the leadership to a replica that is fit for it, if there is one.
    pub async fn step_back(&self, is_fit: impl Fn(u64) -> bool + Sync) {
        if self.is_leader() && self.next_leader(&is_fit).is_some() {
            self.pass_lead(&is_fit).await;
        }
    }

    /// Gives the leadership to the replica that is furthest, and waits until another leads; for a moment only.
    ///
    /// What is in flight is committed before, so no append is left without an answer. Nothing is proposed while the places are held
    /// that this gives: what comes meanwhile goes to the next leader.
    async fn pass_lead(&self, is_fit: impl Fn(u64) -> bool) -> Option<SemaphorePermit<'_>> {
        let _closed = self.close_window().await;
        let until = Instant::now() + HANDED_OVER.min(self.lease * 4);
        // Without a majority there is nobody to hand over to.
        let places =
            tokio::time::timeout_at(until, self.in_flight.acquire_many(IN_FLIGHT)).await.ok()?.ok()?;
        while self.leader().is_none_or(|leader| leader == *self.raft.node_id()) && Instant::now() < until {
            let asked = Instant::now();
            if self.is_leader() {
                let Some(next) = self.next_leader(&is_fit) else { break };
                let _ = self.raft.trigger().transfer_leader(next).await;
            }
            // Who is asked twice begins its election anew.
            while self.is_leader() && asked.elapsed() < self.lease {
                tokio::time::sleep(LOOK_AGAIN).await;
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        Some(places)
    }

    /// Of the other voters that answer and are nearly as far, the one that lacks the fewest entries.
    fn next_leader(&self, is_fit: impl Fn(u64) -> bool) -> Option<u64> {
        let able = &self.members().voters & &self.answering(self.lease);
        let others = self.behind().into_iter().filter(|(node, lacks)| {
            able.contains(node) && node != self.raft.node_id() && *lacks <= NEAR && is_fit(*node)
        });
        others.min_by_key(|(_, lacks)| *lacks).map(|(node, _)| node)
    }
}
