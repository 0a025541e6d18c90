//! The one place where a shard's entries get their order and their hybrid time.
//!
//! The sequencer of the shard's leader coalesces the appends that wait into one entry (no timer: what arrives while earlier entries are on
//! their way to the disk goes together), stamps it and proposes it for the leader's own term only, so that an entry of an older
//! leadership can never slip in behind a newer one. That of another replica sends the same to the leader, one after the other.

mod forward;

use std::sync::Arc;
use std::time::Duration;

use duramen_types::batch::MAX_BATCH_BYTES;
use duramen_types::{
    AppendItem, ControlOp, Entry, EntryBody, EntryHead, HybridTime, RescueOrigin, ShardId, Term,
};
use duramen_wal::{Keep, MAX_PAYLOAD_BYTES, Reservation, Wal};
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;

pub use self::forward::commit_tick_at;
pub(super) use self::forward::{read_foreign, write_sent};
use super::proposal::{NotProposed, Proposal, Share, Waiting, parts};
use super::raft::ShardRaft;
use super::room::Room;
use super::window::Window;
use super::{Machine, View};
use crate::peers::Peers;
use crate::time::HybridClock;

/// Entries of one shard that are proposed and not yet applied, or within the window not yet synced.
/// Two keep the disk busy: one is being synced while the next one fills; more would only make entries smaller.
pub(super) const IN_FLIGHT: u32 = 2;
/// How often who waits for the log looks whether that waits for space on the disk.
const LOOK_AT_SPACE: Duration = Duration::from_millis(100);
/// How often it is looked who leads.
const LOOK_AT_LEADER: Duration = Duration::from_millis(20);
/// How long jobs are held while nobody leads, at least.
const HELD: Duration = Duration::from_secs(2);
/// An entry takes no further batch once it has this many bytes. A start-up re-applies 64 entries at a time.
const ENTRY_BYTES: usize = 4 << 20;
/// Or this many batches.
const ENTRY_BATCHES: usize = 4096;
/// Room for the head of an entry, which states each of its batches.
const HEAD_BYTES: usize = 8 << 20;
/// The consensus library stops a shard for good when its log refuses an entry, so none is too large for it: what another node gathered
/// comes on top of what waits here.
const _: () = assert!(ENTRY_BYTES + ENTRY_BYTES + MAX_BATCH_BYTES + HEAD_BYTES <= MAX_PAYLOAD_BYTES);

/// What a shard is asked to put into its log.
#[derive(Debug)]
pub enum Job {
    Append(AppendItem, Waiting),
    Control(ControlOp, Waiting),
    /// An entry whose only effect is its time, later than every time seen before, and what it leaves of the disk's reserve.
    Tick(Keep, Waiting),
    /// What only counts as this leader's own word, like how much is archived. It isn't passed on to another one.
    Own(EntryBody, Waiting),
    /// Displaced batches of one stream.
    Rescue(RescueOrigin, Vec<AppendItem>, Waiting),
    /// What another node was asked, as an entry without its time. It is refused where this one doesn't lead either.
    Foreign(Entry, Keep, Waiting),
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

    pub(super) fn refuse(self, reason: NotProposed) {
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

/// What an operation leaves of the disk's reserve. docs/RECOVERY.md has the table.
///
/// Appends leave all of it, and so does what only prepares them. Of the rest a consumer's commits are the most numerous: they end
/// first, so that what frees space, shuts a writer out or marks an instant still finds a place.
const fn kept(op: &ControlOp) -> Keep {
    match op {
        ControlOp::CreateStream { .. } | ControlOp::CreateTenant { .. } | ControlOp::AllocateProducer => {
            Keep::All
        }
        ControlOp::CommitCursor { .. } => Keep::Half,
        ControlOp::ConfigureStream { .. }
        | ControlOp::TrimStream { .. }
        | ControlOp::DeleteStream { .. }
        | ControlOp::DeleteCursor { .. }
        | ControlOp::SetFencingToken { .. }
        | ControlOp::CreateRestorePoint { .. }
        | ControlOp::DeleteRestorePoint { .. }
        | ControlOp::Window(_) => Keep::Quarter,
    }
}

/// Waits until the log can't go on for want of disk space.
pub async fn blocked(wal: &Wal) -> duramen_wal::Error {
    loop {
        if let Some(error) = wal.blocked() {
            return error;
        }
        tokio::time::sleep(LOOK_AT_SPACE).await;
    }
}

/// The state of one shard's sequencer task.
pub(super) struct Sequencer {
    pub shard: ShardId,
    pub raft: openraft::Raft<ShardRaft, Machine>,
    pub view: Arc<View>,
    pub clock: Arc<HybridClock>,
    pub wal: Wal,
    pub room: Arc<Room>,
    pub jobs: mpsc::UnboundedReceiver<Job>,
    /// The other end of that queue.
    pub own_jobs: mpsc::WeakUnboundedSender<Job>,
    pub window: Option<Arc<Window>>,
    /// `None` for a lone node.
    pub peers: Option<Arc<Peers>>,
    pub lease: Duration,
    /// Places for entries in flight.
    pub in_flight: Arc<Semaphore>,
}

/// How long jobs are held while nobody leads: an election takes less.
pub(super) fn held_for(lease: Duration) -> Duration {
    HELD.max(lease * 4)
}

/// Whether this replica leads, and a majority has heard it lately. Alone it is its own majority.
pub(super) fn has_lease(raft: &openraft::Raft<ShardRaft, Machine>, lease: Duration) -> bool {
    raft.as_leader().is_ok_and(|leader| {
        leader.last_quorum_acked().is_some_and(|at| at.elapsed() < lease)
            || raft.voter_ids().eq([*raft.node_id()])
    })
}

/// What goes into one entry, and who waits for it.
struct Filled {
    body: Body,
    shares: Vec<Share>,
    keep: Keep,
}

enum Body {
    Appends(Vec<AppendItem>),
    Rescue(RescueOrigin, Vec<AppendItem>),
    Other(EntryBody),
}

impl Body {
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

impl Filled {
    fn with(body: EntryBody, keep: Keep, share: Share) -> Self {
        Self { body: Body::Other(body), shares: vec![share], keep }
    }

    /// The entry at `time`, if it is of a kind that has one.
    fn entry(body: Body, time: HybridTime) -> Entry {
        match body {
            Body::Appends(items) => Entry::append(time, items),
            Body::Rescue(origin, items) => {
                let (batches, bytes): (Vec<_>, Vec<_>) =
                    items.into_iter().map(|item| (item.header, item.batch)).unzip();
                Entry::with_batches(EntryHead { time, body: EntryBody::Rescue { origin, batches } }, &bytes)
            }
            Body::Other(body) => {
                let time = if body.is_timed() { time } else { HybridTime::ZERO };
                Entry::new(EntryHead { time, body })
            }
        }
    }

    /// Takes an entry apart again, which was gathered and not proposed; leaves those out whom `stays` does not want.
    fn again(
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
        let (mut kept, mut still, mut out) = (Vec::new(), Vec::new(), Vec::new());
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

/// What a replica is to its shard.
enum Role {
    Leads(Term),
    /// The number of the one that leads.
    Follows(u64),
    /// Nobody leads, for as long as is waited for that, or this node is stopping.
    Alone,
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
            // Waiting here, not before the job came, is what lets later appends join it.
            let permit = match self.place().await {
                Ok(permit) => permit,
                Err(error) => {
                    job.refuse(NotProposed::Log(Arc::new(error)));
                    continue;
                }
            };
            let until = job.since() + held_for(self.lease);
            let role = self.role(until).await;
            let filled = self.fill(job, &mut held_back);
            match (role, permit) {
                (Role::Leads(term), Some(permit)) => self.log(term, filled, &mut last, permit).await,
                (Role::Alone, _) if self.peers.is_none() => {
                    let refusal = NotProposed::NotLeader(self.shard);
                    filled.shares.into_iter().for_each(|share| share.waiting.refuse(refusal.clone()));
                }
                (_, permit) => {
                    drop(permit);
                    self.pass_on(filled, &mut last, until).await;
                }
            }
        }
    }

    /// What this replica is now; waits until `until` for somebody to lead.
    ///
    /// The first entry of a term stands for all that earlier leaders left behind. Before it is applied, nobody knows their latest
    /// time, and an entry that was stamped earlier could not be applied.
    async fn role(&self, until: Instant) -> Role {
        let mut applied = self.view.watch();
        loop {
            // A group that has stopped still names its last leader, which may be this node.
            if self.peers.is_some() && self.raft.metrics().borrow_watched().running_state.is_err() {
                return Role::Alone;
            }
            match self.raft.as_leader() {
                Ok(leader) if self.peers.is_none() || has_lease(&self.raft, self.lease) => {
                    let term = Term::new(leader.term());
                    if applied.borrow_and_update().term == term {
                        return Role::Leads(term);
                    }
                }
                // One that nobody hears any more: it holds what it is asked.
                Ok(_) => {}
                Err(_) if self.peers.is_none() => return Role::Alone,
                Err(_) => {
                    let leader = self.raft.metrics().borrow_watched().current_leader;
                    if let Some(leader) = leader.filter(|leader| leader != self.raft.node_id()) {
                        return Role::Follows(leader);
                    }
                }
            }
            if self.peers.is_some() && Instant::now() >= until {
                return Role::Alone;
            }
            tokio::select! {
                _ = applied.changed() => {}
                // Another may lead by now.
                () = tokio::time::sleep(LOOK_AT_LEADER) => {}
            }
        }
    }

    /// Proposes the entry if the disk has a place for it, and else only those of its batches that were promised one.
    ///
    /// The consensus library stops a shard for good when its log refuses an entry. So nothing is proposed that has no place, whatever
    /// the other shards propose meanwhile.
    async fn log(&self, term: Term, filled: Filled, last: &mut HybridTime, permit: OwnedSemaphorePermit) {
        // Applied entries of an earlier leader may be later than what this sequencer stamped.
        *last = self.clock.stamp((*last).max(self.view.progress().time));
        let Filled { body, mut shares, keep } = filled;
        if let Some(window) =
            self.window.as_ref().filter(|_| shares.iter().any(|share| share.waiting.is_local))
        {
            window.want(term, &self.own_jobs, || {
                self.raft.voter_ids().count() > 1
                    && self.raft.voter_ids().any(|voter| voter == *self.raft.node_id())
            });
        }
        let entry = Filled::entry(body, *last);
        let error = match self.room.reserve(&self.wal, entry.payload().len(), keep).await {
            Ok(place) => {
                shares.iter_mut().for_each(|share| drop(share.waiting.place.take()));
                return self.propose(term, entry, shares, permit, place).await;
            }
            Err(error) => Arc::new(error),
        };
        let (promised, refused) = Filled::again(&entry, shares, keep, |share| share.waiting.place.is_some());
        refused.into_iter().for_each(|share| share.waiting.refuse(NotProposed::Log(Arc::clone(&error))));
        let Filled { body, mut shares, .. } = promised;
        let places = shares.iter_mut().filter_map(|share| share.waiting.place.take());
        if let Some(place) = places.reduce(Reservation::and) {
            self.propose(term, Filled::entry(body, *last), shares, permit, place).await;
        }
    }

    /// A place among the entries in flight, which only a leader with a lease needs; the refusal where those wait for space on the disk, which may take
    /// forever.
    async fn place(&self) -> Result<Option<OwnedSemaphorePermit>, duramen_wal::Error> {
        let others_lead = async {
            if self.peers.is_none() {
                return std::future::pending().await;
            }
            while has_lease(&self.raft, self.lease) {
                tokio::time::sleep(LOOK_AT_LEADER).await;
            }
        };
        tokio::select! {
            biased;
            permit = Arc::clone(&self.in_flight).acquire_owned() => Ok(Some(permit.expect("the semaphore is never closed"))),
            error = blocked(&self.wal) => Err(error),
            () = others_lead => Ok(None),
        }
    }

    /// Gathers `job` and the appends that wait behind it.
    fn fill(&mut self, job: Job, held_back: &mut Option<Job>) -> Filled {
        let (mut items, mut shares, mut bytes) = (Vec::new(), Vec::new(), 0);
        let mut next = Some(job);
        while let Some(job) = next.take() {
            match job {
                Job::Append(item, waiting) => {
                    bytes += item.batch.len();
                    shares.push(Share { first: items.len(), waiting, is_foreign: false });
                    items.push(item);
                }
                Job::Foreign(entry, _, waiting) if matches!(entry.body(), EntryBody::Append(_)) => {
                    shares.push(Share { first: items.len(), waiting, is_foreign: true });
                    for (header, batch) in entry.batches() {
                        bytes += batch.len();
                        items.push(AppendItem { header: header.clone(), batch });
                    }
                }
                other if items.is_empty() => {
                    let own = |waiting| Share { first: 0, waiting, is_foreign: false };
                    let foreign = |waiting| Share { first: 0, waiting, is_foreign: true };
                    return match other {
                        Job::Control(op, waiting) => {
                            let keep = kept(&op);
                            Filled::with(EntryBody::Control(op), keep, own(waiting))
                        }
                        Job::Tick(keep, waiting) => Filled::with(EntryBody::Tick, keep, own(waiting)),
                        Job::Rescue(origin, items, waiting) => Filled {
                            body: Body::Rescue(origin, items),
                            shares: vec![own(waiting)],
                            keep: Keep::All,
                        },
                        Job::Own(body, waiting) => Filled::with(body, Keep::Eighth, foreign(waiting)),
                        Job::Foreign(entry, keep, waiting) => {
                            Filled { body: Body::of(&entry), shares: vec![foreign(waiting)], keep }
                        }
                        Job::Append(..) => unreachable!("appends are gathered above"),
                    };
                }
                other => {
                    *held_back = Some(other);
                    break;
                }
            }
            if bytes < ENTRY_BYTES && items.len() < ENTRY_BATCHES {
                next = self.jobs.try_recv().ok();
            }
        }
        Filled { body: Body::Appends(items), shares, keep: Keep::All }
    }

    async fn propose(
        &self,
        term: Term,
        entry: Entry,
        shares: Vec<Share>,
        permit: OwnedSemaphorePermit,
        place: Reservation,
    ) {
        let proposal = Proposal::new(self.shard, entry, shares, permit, place);
        let leader =
            openraft::impls::leader_id_std::LeaderId { term: term.get(), voted_for: *self.raft.node_id() };
        let request =
            self.raft.write(proposal).with_leader(openraft::vote::RaftLeaderId::to_committed(&leader));
        // A proposal that is refused or lost drops its waiters, which then answer "unknown outcome".
        if let Err(error) = request.await {
            tracing::error!(shard = %self.shard, %error, "the shard has stopped");
        }
    }
}
