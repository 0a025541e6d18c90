//! A proposed entry, and the requests that wait for its outcome.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use duramen_state::{Applied, BatchOutcome};
use duramen_types::{ChainValue, Entry, EntryId, HybridTime, Offset, ShardId};
use duramen_wal::Reservation;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use super::in_flight::Permit;

/// A request that waits for an entry's outcome, and the resources that it holds until then.
#[derive(Debug)]
pub struct Waiter {
    /// Receives the outcome when the entry is applied, or earlier if it is provisional. If it is dropped instead, the outcome is unknown.
    pub outcome: oneshot::Sender<Result<Outcome, NotProposed>>,
    /// The batch's share of the node's byte budget.
    pub budget: Option<OwnedSemaphorePermit>,
    /// Disk space that was reserved for the batch before it was submitted.
    pub place: Option<Reservation>,
    /// The batches are plain and ask for `local`, so they may be acknowledged before the commit.
    pub is_local: bool,
    pub since: Instant,
}

impl Waiter {
    /// Sends the outcome of the applied entry, in which the request's batches begin at `item`.
    pub fn tell(self, id: EntryId, applied: &Arc<Applied>, item: usize) {
        drop(self.budget);
        // The receiver may be gone: its client went away or its deadline passed.
        let _ =
            self.outcome.send(Ok(Outcome { id, applied: Arc::clone(applied), item, is_provisional: false }));
    }

    /// Sends a provisional outcome: the offsets that the request's batches get if the entry is committed.
    pub fn tell_ahead(self, id: EntryId, time: HybridTime, bases: &[Offset]) {
        drop(self.budget);
        let batches = bases.iter().map(|base| BatchOutcome::Appended { base: *base }).collect();
        let applied =
            Arc::new(Applied { time, chain: ChainValue::from_bytes([0; 32]), batches, control: None });
        let _ = self.outcome.send(Ok(Outcome { id, applied, item: 0, is_provisional: true }));
    }

    pub fn refuse(self, reason: NotProposed) {
        // The receiver may be gone.
        let _ = self.outcome.send(Err(reason));
    }

    /// A waiter that holds no resources.
    pub fn for_outcome(outcome: oneshot::Sender<Result<Outcome, NotProposed>>) -> Self {
        Self { outcome, budget: None, place: None, is_local: false, since: Instant::now() }
    }
}

/// The operation never reached the log, so it had no effect.
#[derive(Debug, Clone, thiserror::Error)]
pub enum NotProposed {
    #[error("this node is not the leader of shard {0}; try again")]
    NotLeader(ShardId),
    #[error("shard {0} has no leader, which requires a majority of the nodes to be up; try again")]
    NoLeader(ShardId),
    #[error("this node is lagging behind the leader of shard {0}; try again, or use another node")]
    Behind(ShardId),
    #[error("the node is shutting down; try again after it has restarted")]
    ShuttingDown,
    /// The shard's leader rejected the operation.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Log(Arc<duramen_wal::Error>),
}

/// The outcome of a proposed entry.
#[derive(Debug, Clone)]
pub struct Outcome {
    pub id: EntryId,
    pub applied: Arc<Applied>,
    /// Which of the entry's batches the waiter proposed.
    pub item: usize,
    /// The entry is not committed yet. `applied` predicts the waiter's own batches, and has no chain value.
    pub is_provisional: bool,
}

/// A waiter, and the position of its first batch in the entry.
#[derive(Debug)]
pub struct Share {
    pub first: usize,
    pub waiting: Waiter,
    /// Another node forwarded the batches.
    pub is_forwarded: bool,
}

/// Pairs each share with its slice of `all`, which has one item per batch of the entry.
pub fn parts<T>(shares: Vec<Share>, all: &[T]) -> impl Iterator<Item = (Share, &[T])> {
    let mut shares = shares.into_iter().peekable();
    std::iter::from_fn(move || {
        let share = shares.next()?;
        let part = all.get(share.first..shares.peek().map_or(all.len(), |next| next.first));
        Some((share, part.unwrap_or_default()))
    })
}

/// An entry in the Raft log. On the node that proposed it, it also carries its waiters.
#[derive(Clone)]
pub struct Proposal {
    pub entry: Entry,
    proposer: Option<Arc<ProposerState>>,
}

/// The part of a proposal that exists only on the node that proposed it.
#[derive(Debug)]
struct ProposerState {
    shard: ShardId,
    resources: Mutex<Resources>,
    /// Set once the entry is in the Raft log. From then on it may be committed, whatever happens to this node.
    is_logged: AtomicBool,
    /// All waiters ask for `local`.
    is_local: bool,
    crc: OnceLock<u32>,
}

#[derive(Debug)]
struct Resources {
    shares: Vec<Share>,
    /// The sequencer's in-flight permit.
    permit: Option<Permit>,
    /// The entry's reserved disk space, held until the entry is in the Raft log.
    place: Option<Reservation>,
    /// The predicted offsets, by batch.
    predicted: Vec<Option<Offset>>,
}

impl Drop for ProposerState {
    fn drop(&mut self) {
        // If the entry was logged, its waiters are just dropped, which they take as an unknown outcome.
        if !*self.is_logged.get_mut() {
            for share in std::mem::take(&mut self.resources.get_mut().shares) {
                share.waiting.refuse(NotProposed::NotLeader(self.shard));
            }
        }
    }
}

impl Proposal {
    /// A proposal of this node.
    pub fn new(shard: ShardId, entry: Entry, shares: Vec<Share>, permit: Permit, place: Reservation) -> Self {
        let is_local = shares.iter().all(|share| share.waiting.is_local);
        let resources =
            Mutex::new(Resources { shares, permit: Some(permit), place: Some(place), predicted: Vec::new() });
        Self {
            entry,
            proposer: Some(Arc::new(ProposerState {
                shard,
                resources,
                is_logged: AtomicBool::new(false),
                crc: OnceLock::new(),
                is_local,
            })),
        }
    }

    /// An entry that was read from a Raft log. It has no waiters.
    pub const fn stored(entry: Entry) -> Self {
        Self { entry, proposer: None }
    }

    /// Whether this node proposed it.
    pub const fn is_own(&self) -> bool {
        self.proposer.is_some()
    }

    /// Notes that the entry is in the Raft log. The WAL now accounts for its space, so the reservation is released.
    pub fn logged(&self) {
        if let Some(proposer) = &self.proposer {
            proposer.is_logged.store(true, Ordering::Release);
            proposer.resources.lock().place.take();
        }
    }

    /// Notes that the entry is synced on this node, so that the sequencer may propose the next one while followers receive it.
    pub fn synced(&self) {
        if let Some(proposer) = &self.proposer
            && let Some(permit) = &mut proposer.resources.lock().permit
        {
            permit.synced();
        }
    }

    /// The CRC-32 of the payload, computed once for all followers. `None` for an entry that was read from a Raft log.
    pub fn shared_crc(&self) -> Option<u32> {
        Some(*self.proposer.as_ref()?.crc.get_or_init(|| crc32fast::hash(self.entry.payload())))
    }

    /// Whether all of its waiters on this node ask for `local`.
    pub fn is_local(&self) -> bool {
        self.proposer.as_ref().is_some_and(|proposer| proposer.is_local)
    }

    /// Called when the entry is synced within the provisional window. Acknowledges the `local` waiters whose offsets are all in `bases`,
    /// and releases the sequencer's permit.
    pub fn acknowledge_provisionally(&self, id: EntryId, bases: Vec<Option<Offset>>) {
        let Some(proposer) = &self.proposer else { return };
        let mut resources = proposer.resources.lock();
        for (share, part) in parts(std::mem::take(&mut resources.shares), &bases) {
            match part.iter().copied().collect::<Option<Vec<_>>>() {
                Some(bases) if share.waiting.is_local => {
                    share.waiting.tell_ahead(id, self.entry.head().time, &bases)
                }
                _ => resources.shares.push(share),
            }
        }
        resources.predicted = bases;
        resources.permit = None;
    }

    /// Whether each batch got its predicted offset.
    pub fn matches_prediction(&self, applied: &Applied) -> bool {
        self.proposer.as_ref().is_none_or(|proposer| {
            let resources = proposer.resources.lock();
            let mut both = resources.predicted.iter().zip(&applied.batches);
            both.all(|(base, outcome)| base.is_none_or(|base| *outcome == BatchOutcome::Appended { base }))
        })
    }

    /// Drops the waiters, which they take as an unknown outcome.
    pub fn abandon(&self) {
        if let Some(proposer) = &self.proposer {
            proposer.resources.lock().shares.clear();
        }
    }

    /// Sends the outcome to all waiters, at most once. Returns false if another node proposed the entry.
    pub fn resolve(&self, id: EntryId, applied: &Arc<Applied>) -> bool {
        let Some(proposer) = &self.proposer else { return false };
        let (shares, permit) = {
            let mut resources = proposer.resources.lock();
            (std::mem::take(&mut resources.shares), resources.permit.take())
        };
        for Share { first, waiting, .. } in shares {
            waiting.tell(id, applied, first);
        }
        // Release the permit after notifying the waiters, so that their next appends share an entry. Replication to a slow replica may
        // still hold a clone of this proposal, and must not delay later entries.
        drop(permit);
        true
    }
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry of {} bytes", self.entry.payload().len())
    }
}
