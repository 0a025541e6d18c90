//! The one place where a shard's entries get their order and their hybrid time.
//!
//! On the leader, the sequencer coalesces the waiting appends into one entry. There is no timer: appends that arrive while earlier entries
//! are being written share the next entry. The sequencer stamps the entry and proposes it for its own term only, so an entry of an older
//! term can never follow a newer one. On a follower, it forwards such entries to the leader, one at a time.

mod forward;

use std::sync::Arc;
use std::time::Duration;

use duramen_types::batch::MAX_BATCH_BYTES;
use duramen_types::kafka::KafkaOp;
use duramen_types::{
    AppendItem, ControlOp, Entry, EntryBody, EntryHead, FeatureLevel, HybridTime, RescueOrigin, RestoreOp,
    ShardId, Term,
};
use duramen_wal::{Keep, MAX_PAYLOAD_BYTES, Reservation, Wal};
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

pub use self::forward::commit_tick_at;
use super::disk_space::DiskSpace;
use super::in_flight::{InFlight, Permit};
use super::lease::LeaderLease;
use super::proposal::{NotProposed, Proposal, Share, Waiter, parts};
use super::raft::ShardRaft;
use super::replicas::is_member;
use super::window::Window;
use super::{Machine, View};
use crate::peers::{Peers, ReplicaId};
use crate::time::HybridClock;

/// How often waiters check whether the WAL is blocked on disk space.
const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often the sequencer checks which node leads.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The minimum time for which jobs are held while there is no leader.
const MIN_HOLD_TIME: Duration = Duration::from_secs(2);
/// An entry takes no further batch once it has this many bytes. Recovery applies 64 entries at a time.
const MAX_ENTRY_BYTES: usize = 4 << 20;
/// An entry takes no further batch once it has this many.
const MAX_ENTRY_BATCHES: usize = 4096;
/// The allowance for an entry's head, which describes each of its batches.
const HEAD_BYTES: usize = 8 << 20;
/// The Raft library stops a shard permanently if the WAL rejects an entry, so no entry may be too large. In the worst case, a forwarded
/// entry is added to a nearly full local one.
const _: () = assert!(MAX_ENTRY_BYTES + MAX_ENTRY_BYTES + MAX_BATCH_BYTES + HEAD_BYTES <= MAX_PAYLOAD_BYTES);

/// A request to add something to a shard's Raft log.
#[derive(Debug)]
pub enum Job {
    Append(AppendItem, Waiter),
    Control(ControlOp, Waiter),
    /// An entry whose only effect is to advance the time. `Keep` is the part of the disk's reserve that it must leave.
    Tick(Keep, Waiter),
    /// An entry that is valid only from this leader, such as the archive's progress. It is never forwarded.
    Own(EntryBody, Waiter),
    /// Displaced batches of one stream.
    Rescue(RescueOrigin, Vec<AppendItem>, Waiter),
    /// An unstamped entry that another node forwarded. It is rejected if this node doesn't lead either.
    Foreign(Entry, Keep, Waiter),
}

impl Job {
    const fn since(&self) -> Instant {
        let (Self::Append(.., waiting)
        | Self::Control(.., waiting)
        | Self::Tick(.., waiting)
        | Self::Own(.., waiting)
        | Self::Rescue(.., waiting)
        | Self::Foreign(.., waiting)) = self;
        waiting.since
    }

    pub(super) fn reject(self, reason: NotProposed) {
        match self {
            Self::Append(_, waiting)
            | Self::Control(_, waiting)
            | Self::Tick(_, waiting)
            | Self::Own(_, waiting)
            | Self::Rescue(_, _, waiting)
            | Self::Foreign(_, _, waiting) => waiting.refuse(reason),
        }
    }
}

/// The part of the disk's reserve that an operation must leave free. See ADR 11.
///
/// Appends leave all of it, and so do the operations that prepare them. Cursor commits are the most frequent of the others, so they are
/// rejected next. That leaves space for operations that free space, fence a writer or create a restore point.
fn kept(op: &ControlOp) -> Keep {
    match op {
        ControlOp::CreateStream { .. }
        | ControlOp::CreateTenant { .. }
        | ControlOp::AllocateProducer
        | ControlOp::Restore(RestoreOp::Begin { .. }) => Keep::All,
        ControlOp::CommitCursor { .. } => Keep::Half,
        ControlOp::Mirror(op) if op.generation.is_some() => Keep::Half,
        ControlOp::Kafka(op) => match **op {
            KafkaOp::CreateTopic { .. } => Keep::All,
            KafkaOp::CommitCursors { .. } | KafkaOp::ChangeGroup { .. } => Keep::Half,
            KafkaOp::ConfigureTopic { .. }
            | KafkaOp::SyncPartition { .. }
            | KafkaOp::DeletePartition { .. }
            | KafkaOp::AdoptPartition { .. }
            | KafkaOp::AddGroupTopic { .. }
            | KafkaOp::RemoveTombstone { .. } => Keep::Quarter,
        },
        ControlOp::BeginEpoch(_) | ControlOp::Restart => Keep::Eighth,
        ControlOp::ConfigureStream { .. }
        | ControlOp::TrimStream { .. }
        | ControlOp::DeleteStream { .. }
        | ControlOp::DeleteCursor { .. }
        | ControlOp::SetFencingToken { .. }
        | ControlOp::CreateRestorePoint { .. }
        | ControlOp::DeleteRestorePoint { .. }
        | ControlOp::Window(_)
        | ControlOp::Restore(_)
        | ControlOp::RetentionTrim { .. }
        | ControlOp::Compaction(_)
        | ControlOp::Mirror(_)
        | ControlOp::SetPlacement { .. }
        | ControlOp::Transactions { .. }
        | ControlOp::SetLevel(_) => Keep::Quarter,
    }
}

/// Waits until the WAL is blocked on disk space.
pub async fn blocked(wal: &Wal) -> duramen_wal::Error {
    loop {
        if let Some(error) = wal.blocked() {
            return error;
        }
        tokio::time::sleep(SPACE_POLL_INTERVAL).await;
    }
}

/// The state of one shard's sequencer task.
pub(super) struct Sequencer {
    pub shard: ShardId,
    pub raft: openraft::Raft<ShardRaft, Machine>,
    pub view: Arc<View>,
    pub clock: Arc<HybridClock>,
    pub wal: Wal,
    pub disk_space: Arc<DiskSpace>,
    pub jobs: mpsc::UnboundedReceiver<Job>,
    /// The sending end of `jobs`.
    pub own_jobs: mpsc::WeakUnboundedSender<Job>,
    pub window: Option<Arc<Window>>,
    /// `None` on a single node.
    pub peers: Option<Arc<Peers>>,
    pub lease: LeaderLease,
    pub in_flight: InFlight,
}

/// How long jobs are held while there is no leader. An election takes less time.
pub(super) fn hold_time(lease: Duration) -> Duration {
    MIN_HOLD_TIME.max(lease * 4)
}

/// The content of one future entry, and its waiters.
struct Draft {
    body: Body,
    shares: Vec<Share>,
    keep: Keep,
}

enum Body {
    Appends(Vec<AppendItem>),
    Rescue(RescueOrigin, Vec<AppendItem>),
    /// The body of a [`Job::Own`].
    Own(EntryBody),
    Other(EntryBody),
}

impl Body {
    /// The feature level that the shard must have. Only the leader's own job may raise the level, after it has checked the pins.
    const fn required_level(&self) -> FeatureLevel {
        match self {
            Self::Appends(_) | Self::Rescue(..) | Self::Own(EntryBody::Control(ControlOp::SetLevel(_))) => {
                FeatureLevel::BASE
            }
            Self::Own(body) | Self::Other(body) => body.feature_level(),
        }
    }

    const fn is_user(&self) -> bool {
        match self {
            Self::Appends(_) | Self::Rescue(..) => true,
            Self::Own(body) | Self::Other(body) => body.is_user(),
        }
    }

    fn of(entry: &Entry) -> Self {
        let items =
            || entry.batches().map(|(header, batch)| AppendItem { header: header.clone(), batch }).collect();
        match entry.body() {
            EntryBody::Append(_) => Self::Appends(items()),
            EntryBody::Rescue { origin, .. } => Self::Rescue(*origin, items()),
            other => Self::Other(other.clone()),
        }
    }
}

impl Draft {
    fn with(body: EntryBody, keep: Keep, share: Share) -> Self {
        Self { body: Body::Other(body), shares: vec![share], keep }
    }

    /// Builds the entry, stamped with `time` if its kind has a time.
    fn entry(body: Body, time: HybridTime) -> Entry {
        match body {
            Body::Appends(items) => Entry::append(time, items),
            Body::Rescue(origin, items) => {
                let (batches, bytes): (Vec<_>, Vec<_>) =
                    items.into_iter().map(|item| (item.header, item.batch)).unzip();
                Entry::with_batches(EntryHead { time, body: EntryBody::Rescue { origin, batches } }, &bytes)
            }
            Body::Own(body) | Body::Other(body) => {
                let time = if body.is_timed() { time } else { HybridTime::ZERO };
                Entry::new(EntryHead { time, body })
            }
        }
    }

    /// Turns an entry that was not proposed back into a draft, with only the shares for which `stays` is true. Also returns the other
    /// shares.
    fn from_entry(
        entry: &Entry,
        shares: Vec<Share>,
        keep: Keep,
        stays: impl Fn(&Share) -> bool,
    ) -> (Self, Vec<Share>) {
        let body = Body::of(entry);
        let Body::Appends(items) = body else {
            let (shares, out) = shares.into_iter().partition(stays);
            return (Self { body, shares, keep }, out);
        };
        let mut kept = Vec::new();
        let mut still = Vec::new();
        let mut out = Vec::new();
        for (share, part) in parts(shares, &items) {
            if stays(&share) {
                still.push(Share { first: kept.len(), ..share });
                kept.extend_from_slice(part);
            } else {
                out.push(share);
            }
        }
        (Self { body: Body::Appends(kept), shares: still, keep }, out)
    }
}

/// A replica's current role in its shard.
enum Role {
    Leader(Term),
    /// The id of the leader.
    Follower(ReplicaId),
    /// No leader appeared in time, or this node is stopping.
    NoLeader,
}

impl Sequencer {
    /// Runs until every sender of jobs is gone.
    pub async fn run(mut self) {
        let mut last = self.view.progress().time;
        let mut held_back: Option<Job> = None;
        loop {
            let job = match held_back.take() {
                Some(job) => job,
                None => match self.jobs.recv().await {
                    Some(job) => job,
                    None => return,
                },
            };
            // Waiting for the permit after the job has arrived lets later appends join its entry.
            let permit = match self.in_flight_permit().await {
                Ok(permit) => permit,
                Err(error) => {
                    job.reject(NotProposed::Log(Arc::new(error)));
                    continue;
                }
            };
            let until = job.since() + hold_time(self.lease.duration);
            let role = self.role(until).await;
            let draft = self.coalesce(job, &mut held_back);
            match (role, permit) {
                (Role::Leader(term), Some(permit)) => self.log(term, draft, &mut last, permit).await,
                (Role::NoLeader, _) if self.peers.is_none() => {
                    let rejection = NotProposed::NotLeader(self.shard);
                    draft.shares.into_iter().for_each(|share| share.waiting.refuse(rejection.clone()));
                }
                (_, permit) => {
                    drop(permit);
                    self.forward(draft, &mut last, until).await;
                }
            }
        }
    }

    /// This replica's current role. Waits until `until` for a leader to appear.
    ///
    /// A leader proposes nothing before the first entry of its term is applied. Until then it doesn't know the latest time of earlier
    /// leaders, and an entry with an earlier stamp could not be applied.
    async fn role(&self, until: Instant) -> Role {
        let mut applied = self.view.watch();
        loop {
            self.lease.renew().await;
            // A group that has stopped still names its last leader, which may be this node.
            if self.peers.is_some() && self.raft.metrics().borrow_watched().running_state.is_err() {
                return Role::NoLeader;
            }
            match self.raft.as_leader() {
                Ok(leader) if self.peers.is_none() || self.lease.is_held() => {
                    let term = Term::new(leader.term());
                    if applied.borrow_and_update().term == term {
                        return Role::Leader(term);
                    }
                }
                // A leader without a lease holds its jobs.
                Ok(_) => {}
                Err(_) if self.peers.is_none() => return Role::NoLeader,
                // A replica outside the group would never apply what it forwards.
                Err(_) if !is_member(&self.raft) => {}
                Err(_) => {
                    let leader = self.raft.metrics().borrow_watched().current_leader;
                    if let Some(leader) = leader.filter(|leader| leader != self.raft.node_id()) {
                        return Role::Follower(ReplicaId::new(leader));
                    }
                }
            }
            if self.peers.is_some() && Instant::now() >= until {
                return Role::NoLeader;
            }
            tokio::select! {
                _ = applied.changed() => {}
                // Another node may lead by now.
                () = tokio::time::sleep(LEADER_POLL_INTERVAL) => {}
            }
        }
    }

    /// Proposes the entry. The first user entry after a restore is preceded by a leader epoch, which records the restored tails.
    async fn log(&self, term: Term, draft: Draft, last: &mut HybridTime, mut permit: Permit) {
        if let Some(op) = self.view.pending_epoch()
            && draft.body.is_user()
        {
            permit = match Box::pin(self.begin_epoch(term, op, last, permit)).await {
                Ok(permit) => permit,
                Err(reason) => {
                    return draft.shares.into_iter().for_each(|share| share.waiting.refuse(reason.clone()));
                }
            };
        }
        self.reserve_and_propose(term, draft, last, permit).await;
    }

    /// Commits `op`, and returns a permit for the next entry.
    async fn begin_epoch(
        &self,
        term: Term,
        op: ControlOp,
        last: &mut HybridTime,
        permit: Permit,
    ) -> Result<Permit, NotProposed> {
        let (sender, outcome) = oneshot::channel();
        let keep = kept(&op);
        let share = Share { first: 0, waiting: Waiter::for_outcome(sender), is_forwarded: false };
        self.reserve_and_propose(term, Draft::with(EntryBody::Control(op), keep, share), last, permit).await;
        let deposed = || NotProposed::NotLeader(self.shard);
        let committed = async {
            outcome.await.map_err(|_| deposed())??;
            Ok(self.in_flight.acquire().await)
        };
        self.while_leading(committed)
            .await
            .map_err(|error| NotProposed::Log(Arc::new(error)))?
            .ok_or_else(deposed)?
    }

    /// Proposes the entry if disk space can be reserved for it. Otherwise proposes only the batches that have their own reservation.
    ///
    /// The Raft library stops a shard permanently if the WAL rejects an entry. So nothing is proposed without a reservation, whatever the
    /// other shards propose in the meantime.
    async fn reserve_and_propose(&self, term: Term, draft: Draft, last: &mut HybridTime, permit: Permit) {
        // A replica of an older release could not decode such an entry, and would stall.
        let required = draft.body.required_level();
        if required > FeatureLevel::BASE
            && let Err(error) = self.view.level().require(required)
        {
            let rejection = NotProposed::Refused(error.to_string());
            return draft.shares.into_iter().for_each(|share| share.waiting.refuse(rejection.clone()));
        }
        // Applied entries of an earlier leader may be later than what this sequencer stamped.
        *last = self.clock.stamp((*last).max(self.view.progress().time));
        let Draft { body, mut shares, keep } = draft;
        if let Some(window) = self.window.as_ref()
            && shares.iter().any(|share| share.waiting.is_local)
        {
            window.want(term, &self.own_jobs, || {
                self.raft.voter_ids().count() > 1
                    && self.raft.voter_ids().any(|voter| voter == *self.raft.node_id())
            });
        }
        let entry = Draft::entry(body, *last);
        let error = match self.disk_space.reserve(&self.wal, entry.payload().len(), keep).await {
            Ok(place) => {
                shares.iter_mut().for_each(|share| drop(share.waiting.place.take()));
                return self.propose(term, entry, shares, permit, place).await;
            }
            Err(error) => Arc::new(error),
        };
        let (promised, rejected) =
            Draft::from_entry(&entry, shares, keep, |share| share.waiting.place.is_some());
        rejected.into_iter().for_each(|share| share.waiting.refuse(NotProposed::Log(Arc::clone(&error))));
        let Draft { body, mut shares, .. } = promised;
        let places = shares.iter_mut().filter_map(|share| share.waiting.place.take());
        if let Some(place) = places.reduce(Reservation::and) {
            self.propose(term, Draft::entry(body, *last), shares, permit, place).await;
        }
    }

    /// Waits for an in-flight permit. Returns `None` if this replica has no lease, and so needs none. Fails if the entries in flight are
    /// blocked on disk space, which could last forever.
    async fn in_flight_permit(&self) -> Result<Option<Permit>, duramen_wal::Error> {
        self.while_leading(self.in_flight.acquire()).await
    }

    /// Waits for `work`. Returns `None` if this replica has no lease, and fails if the WAL is blocked on disk space.
    async fn while_leading<T>(&self, work: impl Future<Output = T>) -> Result<Option<T>, duramen_wal::Error> {
        let others_lead = async {
            if self.peers.is_none() {
                return std::future::pending().await;
            }
            while self.lease.is_held() {
                tokio::time::sleep(LEADER_POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            done = work => Ok(Some(done)),
            error = blocked(&self.wal) => Err(error),
            () = others_lead => Ok(None),
        }
    }

    /// Coalesces `job` and the appends that are queued after it.
    fn coalesce(&mut self, job: Job, held_back: &mut Option<Job>) -> Draft {
        let mut items = Vec::new();
        let mut shares = Vec::new();
        let mut bytes = 0;
        let mut next = Some(job);
        while let Some(job) = next.take() {
            match job {
                Job::Append(item, waiting) => {
                    bytes += item.batch.len();
                    shares.push(Share { first: items.len(), waiting, is_forwarded: false });
                    items.push(item);
                }
                Job::Foreign(entry, _, waiting) if matches!(entry.body(), EntryBody::Append(_)) => {
                    shares.push(Share { first: items.len(), waiting, is_forwarded: true });
                    for (header, batch) in entry.batches() {
                        bytes += batch.len();
                        items.push(AppendItem { header: header.clone(), batch });
                    }
                }
                other if items.is_empty() => {
                    let own = |waiting| Share { first: 0, waiting, is_forwarded: false };
                    let foreign = |waiting| Share { first: 0, waiting, is_forwarded: true };
                    return match other {
                        Job::Control(op, waiting) => {
                            let keep = kept(&op);
                            Draft::with(EntryBody::Control(op), keep, own(waiting))
                        }
                        Job::Tick(keep, waiting) => Draft::with(EntryBody::Tick, keep, own(waiting)),
                        Job::Rescue(origin, items, waiting) => Draft {
                            body: Body::Rescue(origin, items),
                            shares: vec![own(waiting)],
                            keep: Keep::All,
                        },
                        Job::Own(body, waiting) => Draft {
                            body: Body::Own(body),
                            shares: vec![foreign(waiting)],
                            keep: Keep::Eighth,
                        },
                        Job::Foreign(entry, keep, waiting) => {
                            Draft { body: Body::of(&entry), shares: vec![foreign(waiting)], keep }
                        }
                        Job::Append(..) => unreachable!("appends are gathered above"),
                    };
                }
                other => {
                    *held_back = Some(other);
                    break;
                }
            }
            if bytes < MAX_ENTRY_BYTES && items.len() < MAX_ENTRY_BATCHES {
                next = self.jobs.try_recv().ok();
            }
        }
        Draft { body: Body::Appends(items), shares, keep: Keep::All }
    }

    async fn propose(
        &self,
        term: Term,
        entry: Entry,
        shares: Vec<Share>,
        permit: Permit,
        place: Reservation,
    ) {
        // The shard may have become quiet while the entry waited for disk space.
        self.lease.renew().await;
        let proposal = Proposal::new(self.shard, entry, shares, permit, place);
        let leader =
            openraft::impls::leader_id_std::LeaderId { term: term.get(), voted_for: *self.raft.node_id() };
        let request =
            self.raft.write(proposal).with_leader(openraft::vote::RaftLeaderId::to_committed(&leader));
        // A proposal that is rejected or lost drops its waiters, which then report an unknown outcome.
        if let Err(error) = request.await {
            tracing::error!(shard = %self.shard, %error, "the shard has stopped");
        }
    }
}
