//! A shard's interaction with its other replicas: read barriers, membership changes and leadership transfer.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use duramen_types::{ControlOp, EntryBody, EntryId, FeatureLevel, Index, ManifestNumber};
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::impls::EmptyNode;
use openraft::{Instant as _, ReadPolicy};
use tokio::sync::{SemaphorePermit, oneshot};
use tokio::time::Instant;

use super::raft::{ShardRaft, io_error, log_id};
use super::rpc::{InstallSnapshot, ReadIndex, call};
use super::sequencer::hold_time;
use super::{Job, Machine, NotProposed, Shard, Waiter};
use crate::peers::{ReplicaId, ReplicaReport};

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
pub struct ReplicaSet {
    /// The voters. During a membership change, these are the new voters.
    pub voters: BTreeSet<ReplicaId>,
    /// All replicas, including learners.
    pub replicas: BTreeSet<ReplicaId>,
    /// A change of voters is in progress (joint consensus).
    pub is_changing: bool,
}

pub(super) fn is_member(raft: &openraft::Raft<ShardRaft, Machine>) -> bool {
    raft.metrics().borrow_watched().membership_config.membership().get_node(raft.node_id()).is_some()
}

fn raw_ids(ids: BTreeSet<ReplicaId>) -> BTreeSet<u64> {
    ids.into_iter().map(ReplicaId::get).collect()
}

impl Shard {
    pub(super) fn own_id(&self) -> ReplicaId {
        ReplicaId::new(*self.raft.node_id())
    }

    /// Whether there may be other replicas.
    pub const fn has_peers(&self) -> bool {
        self.peers.is_some()
    }

    /// Tells the other replicas how far the shard is archived, so that they may purge those entries.
    ///
    /// A leader without a lease can't propose the entry. It retries until a later upload or a later term announces the position anyway.
    pub fn note_archived(&self, manifest: Option<ManifestNumber>, end: Index) {
        let Some(manifest) = manifest else { return };
        if !self.has_peers() {
            return;
        }
        let jobs = self.jobs.downgrade();
        let propose = move || {
            let (sender, outcome) = oneshot::channel();
            let job = Job::Own(EntryBody::Archived { manifest, end }, Waiter::for_outcome(sender));
            jobs.upgrade()?.send(job).ok().map(|()| outcome)
        };
        let raft = self.raft.clone();
        let term = self.term();
        let archived = self.archived.subscribe();
        let lease = self.lease;
        let is_needed = move || {
            *archived.borrow() <= end
                && raft.is_leader()
                && raft.as_leader().is_ok_and(|leader| leader.term() == term)
        };
        let mut attempt = propose();
        tokio::spawn(async move {
            while let Some(outcome) = attempt
                && !matches!(outcome.await, Ok(Ok(_)))
            {
                tokio::time::sleep(lease).await;
                attempt = is_needed().then(&propose).flatten();
            }
        });
    }

    /// On the leader: raises the shard's feature level. Every node that has a replica must be pinned at that level already.
    pub async fn set_level(&self, level: FeatureLevel) -> io::Result<()> {
        let body = EntryBody::Control(ControlOp::SetLevel(level));
        self.applied(|waiter| Job::Own(body, waiter)).await.map(drop)
    }

    /// The read barrier: waits until this replica has applied everything that was committed before the call. On a single node it returns at
    /// once.
    pub async fn read_barrier(&self) -> Result<(), NotProposed> {
        let Some(peers) = &self.peers else { return Ok(()) };
        let until = Instant::now() + hold_time(self.lease);
        loop {
            if self.read_index().await.is_some() {
                return Ok(());
            }
            if let Some(leader) = self.leader_id().filter(|leader| *leader != peers.id())
                && let Ok(end) = call(peers, leader, self.id, &ReadIndex, READ_INDEX_TIMEOUT).await
            {
                let mut applied = self.view.watch();
                let reached =
                    tokio::time::timeout_at(until, applied.wait_for(|progress| progress.end >= end)).await;
                return reached.map(drop).map_err(|_| NotProposed::Behind(self.id));
            }
            if Instant::now() >= until {
                return Err(NotProposed::NoLeader(self.id));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether this node has applied everything that was committed before the call, because it is a single node or the confirmed leader.
    pub async fn is_up_to_date(&self) -> bool {
        !self.has_peers() || self.read_index().await.is_some()
    }

    /// If this node is the confirmed leader: the end of the committed entries, all of which it has applied.
    pub(super) fn read_index(&self) -> BoxFuture<'_, Option<Index>> {
        Box::pin(async move {
            self.leader_lease.renew().await;
            // Without a lease, the heartbeats of `ReadIndex` could keep the followers from electing another leader.
            if !self.is_leader() || !self.leader_lease.is_held() {
                return None;
            }
            // While `cluster.lease` is being changed node by node, a peer with a shorter lease may elect another leader during ours.
            let is_unsure = self.peers.as_ref().is_some_and(|peers| peers.has_shorter_lease(self.lease));
            let policy = if is_unsure { ReadPolicy::ReadIndex } else { ReadPolicy::LeaseRead };
            self.raft.ensure_linearizable(policy).await.ok()?;
            Some(self.view.progress().end)
        })
    }

    /// The latest membership that this replica knows.
    pub fn replica_set(&self) -> ReplicaSet {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        ReplicaSet {
            voters: membership
                .get_joint_config()
                .last()
                .into_iter()
                .flatten()
                .copied()
                .map(ReplicaId::new)
                .collect(),
            replicas: membership.nodes().map(|(node, _)| ReplicaId::new(*node)).collect(),
            is_changing: membership.get_joint_config().len() > 1,
        }
    }

    /// Whether the latest membership that this replica knows includes it.
    pub fn is_member(&self) -> bool {
        is_member(&self.raft)
    }

    /// Whether this replica is among the voters, or during a change among the old or the new ones.
    pub fn is_voter(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics
            .membership_config
            .membership()
            .get_joint_config()
            .iter()
            .any(|voters| voters.contains(&metrics.id))
    }

    /// Whether this replica is outside the group, and has nothing left to hand over. Its state is empty or outdated.
    pub fn is_dormant(&self) -> bool {
        let has_entries = || {
            let log = self.wal.log_state(self.id);
            log.first < log.end
        };
        !self.is_member() && self.tail_guard.is_trusted() && !has_entries()
    }

    /// The replicas in the latest committed membership that this replica knows.
    pub fn committed_replica_ids(&self) -> BTreeSet<ReplicaId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics
            .committed_membership_config
            .membership()
            .nodes()
            .map(|(node, _)| ReplicaId::new(*node))
            .collect()
    }

    /// The nodes that have a replica, or had one until a change that is not committed yet.
    pub fn holders(&self) -> BTreeSet<ReplicaId> {
        &self.replica_set().replicas | &self.committed_replica_ids()
    }

    /// This replica's progress, for the status exchange.
    pub fn report(&self) -> ReplicaReport {
        let mut marks = self.view.marks.of(&self.view.state.read());
        marks.truncate(REPORTED_MARKS);
        // Read `applied` first. Entries that were synced but not yet applied could be replaced between the two reads.
        let applied = self.view.progress().end.get();
        let log = self.wal.log_state(self.id);
        let synced = log.flushed.get();
        ReplicaReport {
            received: log.end.get(),
            synced,
            kept: if applied <= synced { applied } else { 0 },
            marks,
        }
    }

    /// Whether another replica has the same history. `None` if the two have no chain value for a common entry.
    pub fn agrees(&self, other: &ReplicaReport) -> Option<bool> {
        let ours = self.view.marks.of(&self.view.state.read());
        other.marks.iter().find_map(|(end, theirs)| Some(ours.iter().find(|(at, _)| at == end)?.1 == *theirs))
    }

    /// On the leader: for each replica, the end of the committed entries that it has acknowledged.
    pub fn acknowledged_ends(&self) -> BTreeMap<ReplicaId, Index> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let replication = metrics.replication.iter().flatten();
        replication
            .filter_map(|(node, at)| {
                Some((ReplicaId::new(*node), Index::new((*at).min(metrics.last_applied)?.index() + 1)))
            })
            .collect()
    }

    /// The number of voters that this replica knows.
    pub fn voters(&self) -> usize {
        self.raft.voter_ids().count()
    }

    /// On the leader: for each replica, the number of entries that it lacks.
    pub fn replication_lag(&self) -> BTreeMap<ReplicaId, u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let end = metrics.last_log_index.map_or(0, |last| last + 1);
        let replication = metrics.replication.iter().flatten();
        replication
            .map(|(node, at)| {
                (ReplicaId::new(*node), end - at.as_ref().map_or(0, |at| at.index() + 1).min(end))
            })
            .collect()
    }

    /// On the leader: the replicas that are responsive and nearly caught up.
    pub fn caught_up_replicas(&self) -> BTreeSet<ReplicaId> {
        let behind = self.replication_lag();
        let responsive = self.responsive_replicas(hold_time(self.lease));
        let is_caught_up = |node: &ReplicaId| {
            responsive.contains(node) && behind.get(node).is_some_and(|lacks| *lacks <= CAUGHT_UP_LAG)
        };
        self.acknowledged_ends().into_keys().filter(is_caught_up).collect()
    }

    /// On the leader: this node, and the replicas that have responded within `age`.
    pub fn responsive_replicas(&self, age: Duration) -> BTreeSet<ReplicaId> {
        let confirmed = self.leader_lease.quiescence.confirmed_within(age);
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let heard = metrics
            .heartbeat
            .iter()
            .flatten()
            .filter(|(_, at)| at.is_some_and(|at| at.into_inner().elapsed() < age));
        heard.map(|(node, _)| *node).chain([metrics.id]).map(ReplicaId::new).chain(confirmed).collect()
    }

    /// Sends a new replica a snapshot at the archive's end, so that the leader only has to replicate the later entries.
    pub async fn send_initial_snapshot(&self, replica: ReplicaId) -> io::Result<()> {
        self.send_snapshot(replica).await.map(drop)
    }

    /// Sends a snapshot at the archive's end, if the archive has any entry. Returns false if the replica knows a later term.
    pub async fn send_snapshot(&self, replica: ReplicaId) -> io::Result<bool> {
        let end = (*self.archived.borrow()).min(self.view.progress().end);
        let last =
            end.previous().and_then(|index| Some(EntryId { index, term: self.wal.term_of(self.id, index)? }));
        let Some((peers, last)) = self.peers.as_ref().zip(last) else { return Ok(true) };
        let meta = self.raft.with_state_machine(move |machine: &mut Machine| {
            Box::pin(std::future::ready(machine.reference_to(Some(log_id(last)))))
        });
        let meta = meta.await.map_err(io_error)?;
        let vote = self.raft.metrics().borrow_watched().vote;
        if !vote.committed
            || vote.leader_id.voted_for != peers.id().get()
            || vote.leader_id.term < last.term.get()
        {
            return Err(io_error(NotProposed::NotLeader(self.id)));
        }
        let request = InstallSnapshot { vote, last, membership: meta.last_membership };
        let response =
            call(peers, replica, self.id, &request, INITIAL_SNAPSHOT_TIMEOUT).await.map_err(io_error)?;
        if response == vote {
            peers.record_committed_end(replica, self.id, end);
        }
        Ok(response == vote)
    }

    /// Adds a replica as a learner.
    pub async fn add_learner(&self, replica: ReplicaId) -> io::Result<()> {
        self.leader_lease.renew().await;
        self.raft.add_learner(replica.get(), EmptyNode::default(), false).await.map(drop).map_err(io_error)
    }

    /// Changes the voters. A former voter is removed from the group, and doesn't become a learner.
    pub async fn change_voters(&self, voters: BTreeSet<ReplicaId>) -> io::Result<()> {
        let _closed = if voters.contains(&self.own_id()) { None } else { self.close_window().await };
        self.leader_lease.renew().await;
        let changed = self.raft.change_membership(raw_ids(voters), false).await;
        changed.map(drop).map_err(|error| match error.forward_to_leader() {
            Some(_) => io::Error::other("this node has lost the leadership, or can't reach a majority"),
            None => io_error(error),
        })
    }

    /// Changes the voters, and keeps the former ones as learners.
    pub async fn swap_voters(&self, voters: BTreeSet<ReplicaId>) -> io::Result<()> {
        self.leader_lease.renew().await;
        self.raft.change_membership(raw_ids(voters), true).await.map(drop).map_err(io_error)
    }

    /// Commits a tick, and returns the index after it. A follower fails instead, after it has forwarded all of its earlier jobs.
    pub async fn tick_as_leader(&self) -> io::Result<Index> {
        Ok(self.applied(|waiter| Job::Own(EntryBody::Tick, waiter)).await?.id.index.next())
    }

    /// Removes learners from the group.
    pub async fn remove_learners(&self, learners: BTreeSet<ReplicaId>) -> io::Result<()> {
        self.leader_lease.renew().await;
        let change = openraft::ChangeMembers::RemoveNodes(raw_ids(learners));
        self.raft.change_membership(change, false).await.map(drop).map_err(io_error)
    }

    /// Transfers the leadership before a shutdown, to `successor` if it is caught up. This node never proposes anything afterwards.
    pub async fn resign(&self, successor: Option<ReplicaId>) {
        let is_successor = |node| Some(node) == successor;
        if let Some(permits) =
            self.transfer_to_best(|node| is_successor(node) || self.next_leader(is_successor).is_none()).await
        {
            permits.forget();
        }
    }

    /// Transfers the leadership to a replica for which `is_eligible` is true, if there is one.
    pub async fn transfer_leadership(&self, is_eligible: impl Fn(ReplicaId) -> bool + Sync) {
        if self.is_leader() && self.next_leader(&is_eligible).is_some() {
            self.transfer_to_best(&is_eligible).await;
        }
    }

    /// Transfers the leadership to the most up-to-date eligible replica, and waits a bounded time for a new leader.
    ///
    /// Entries in flight are committed first, so no append is left without an outcome. Nothing is proposed while the returned permits are
    /// held, so jobs that arrive in the meantime go to the next leader.
    async fn transfer_to_best(&self, is_eligible: impl Fn(ReplicaId) -> bool) -> Option<SemaphorePermit<'_>> {
        let _closed = self.close_window().await;
        let until = Instant::now() + MAX_TRANSFER_WAIT.min(self.lease * 4);
        // Without a majority there is nobody to hand over to.
        let permits = tokio::time::timeout_at(until, self.in_flight.drain()).await.ok()?;
        while self.leader_id().is_none_or(|leader| leader == self.own_id()) && Instant::now() < until {
            let asked = Instant::now();
            if self.is_leader() {
                self.leader_lease.renew().await;
                let Some(next) = self.next_leader(&is_eligible) else { break };
                let _ = self.raft.trigger().transfer_leader(next.get()).await;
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
    fn next_leader(&self, is_eligible: impl Fn(ReplicaId) -> bool) -> Option<ReplicaId> {
        let able = &self.replica_set().voters & &self.responsive_replicas(self.lease);
        let others = self.replication_lag().into_iter().filter(|(node, lacks)| {
            able.contains(node) && *node != self.own_id() && *lacks <= CAUGHT_UP_LAG && is_eligible(*node)
        });
        others.min_by_key(|(_, lacks)| *lacks).map(|(node, _)| node)
    }
}
