//! An entry on its way through consensus, and those who wait for it.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use duramen_state::{Applied, BatchOutcome};
use duramen_types::{ChainValue, Entry, EntryId, HybridTime, Offset, ShardId};
use duramen_wal::Reservation;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

/// Who waits for an entry's outcome, and what is given back when it is there.
#[derive(Debug)]
pub struct Waiting {
    /// Told when the entry is applied, or ahead of that; dropped, which means "unknown outcome", if it never is by this leader.
    pub outcome: oneshot::Sender<Result<Outcome, NotProposed>>,
    /// The share of the node's byte budget that the batch takes until then.
    pub budget: Option<OwnedSemaphorePermit>,
    /// A batch's own place on the disk, where that was promised before it came here.
    pub place: Option<Reservation>,
    /// Its batches are plain and ask for `local`: it may be told before the commit.
    pub is_local: bool,
    pub since: Instant,
}

impl Waiting {
    /// Tells who waits that the entry is applied, in which his batches begin at `item`.
    pub fn tell(self, id: EntryId, applied: &Arc<Applied>, item: usize) {
        drop(self.budget);
        // The receiver may be gone: its client went away or its deadline passed.
        let _ =
            self.outcome.send(Ok(Outcome { id, applied: Arc::clone(applied), item, is_provisional: false }));
    }

    /// Tells who waits at which offsets his batches will be if the entry is committed.
    pub fn tell_ahead(self, id: EntryId, time: HybridTime, bases: &[Offset]) {
        drop(self.budget);
        let batches = bases.iter().map(|base| BatchOutcome::Appended { base: *base }).collect();
        let applied =
            Arc::new(Applied { time, chain: ChainValue::from_bytes([0; 32]), batches, control: None });
        let _ = self.outcome.send(Ok(Outcome { id, applied, item: 0, is_provisional: true }));
    }

    pub fn refuse(self, reason: NotProposed) {
        // So here, and then nobody needs to know.
        let _ = self.outcome.send(Err(reason));
    }

    /// Somebody who waits, and brings nothing.
    pub fn for_outcome(outcome: oneshot::Sender<Result<Outcome, NotProposed>>) -> Self {
        Self { outcome, budget: None, place: None, is_local: false, since: Instant::now() }
    }
}

/// The operation never reached the log, so it had no effect.
#[derive(Debug, Clone, thiserror::Error)]
pub enum NotProposed {
    #[error("this node does not lead shard {0} now: try again")]
    NotLeader(ShardId),
    #[error("no node leads shard {0} now: try again. A majority of the cluster's nodes has to be up for it")]
    NoLeader(ShardId),
    #[error("this node is behind the leader of shard {0}: try again, or ask another node")]
    Behind(ShardId),
    #[error("the node is shutting down: try again after its restart")]
    ShuttingDown,
    /// The shard's leader said so.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Log(Arc<duramen_wal::Error>),
}

/// An applied entry, as those who proposed it are told.
#[derive(Debug, Clone)]
pub struct Outcome {
    pub id: EntryId,
    pub applied: Arc<Applied>,
    /// Which of the entry's batches the waiter proposed.
    pub item: usize,
    /// The entry is not committed yet. `applied` foretells the waiter's own batches, and has no chain value.
    pub is_provisional: bool,
}

/// Somebody who waits for an entry, and which of its batches are his.
#[derive(Debug)]
pub struct Share {
    pub first: usize,
    pub waiting: Waiting,
    /// Another node sent them here.
    pub is_foreign: bool,
}

/// Each share with its part of what there is for each batch of the entry.
pub fn parts<T>(shares: Vec<Share>, all: &[T]) -> impl Iterator<Item = (Share, &[T])> {
    let mut shares = shares.into_iter().peekable();
    std::iter::from_fn(move || {
        let share = shares.next()?;
        let part = all.get(share.first..shares.peek().map_or(all.len(), |next| next.first));
        Some((share, part.unwrap_or_default()))
    })
}

/// An entry on its way through consensus, with those who wait for it on the node that proposed it.
#[derive(Clone)]
pub struct Proposal {
    pub entry: Entry,
    here: Option<Arc<Here>>,
}

/// What the node that proposed an entry keeps for it.
#[derive(Debug)]
struct Here {
    shard: ShardId,
    held: Mutex<Held>,
    /// Set once the log has the entry, which may then be committed whatever becomes of this node.
    is_logged: AtomicBool,
    /// All who wait ask for `local`.
    is_local: bool,
}

#[derive(Debug)]
struct Held {
    shares: Vec<Share>,
    /// The sequencer's.
    permit: Option<OwnedSemaphorePermit>,
    /// The entry's place on the disk, until the log has the entry.
    place: Option<Reservation>,
    /// The offsets that were foretold, by batch.
    foretold: Vec<Option<Offset>>,
}

impl Drop for Here {
    fn drop(&mut self) {
        // Else those who wait learn from what is dropped that nobody knows.
        if !*self.is_logged.get_mut() {
            for share in std::mem::take(&mut self.held.get_mut().shares) {
                share.waiting.refuse(NotProposed::NotLeader(self.shard));
            }
        }
    }
}

impl Proposal {
    /// A proposal of this node.
    pub fn new(
        shard: ShardId,
        entry: Entry,
        shares: Vec<Share>,
        permit: OwnedSemaphorePermit,
        place: Reservation,
    ) -> Self {
        let is_local = shares.iter().all(|share| share.waiting.is_local);
        let held =
            Mutex::new(Held { shares, permit: Some(permit), place: Some(place), foretold: Vec::new() });
        Self {
            entry,
            here: Some(Arc::new(Here { shard, held, is_logged: AtomicBool::new(false), is_local })),
        }
    }

    /// An entry read back from the log, for which nobody waits.
    pub const fn stored(entry: Entry) -> Self {
        Self { entry, here: None }
    }

    /// Whether this node proposed it.
    pub const fn is_own(&self) -> bool {
        self.here.is_some()
    }

    /// The log has the entry: from here on it counts its place itself.
    pub fn logged(&self) {
        if let Some(here) = &self.here {
            here.is_logged.store(true, Ordering::Release);
            here.held.lock().place.take();
        }
    }

    /// Whether all who wait for it here ask for `local`.
    pub fn is_local(&self) -> bool {
        self.here.as_ref().is_some_and(|here| here.is_local)
    }

    /// The entry is synced here, within the window. Tells those who ask for no more, if `bases` has the offsets of their batches, and
    /// lets the sequencer go on.
    pub fn answer_ahead(&self, id: EntryId, bases: Vec<Option<Offset>>) {
        let Some(here) = &self.here else { return };
        let mut held = here.held.lock();
        for (share, part) in parts(std::mem::take(&mut held.shares), &bases) {
            match part.iter().copied().collect::<Option<Vec<_>>>().filter(|_| share.waiting.is_local) {
                Some(bases) => share.waiting.tell_ahead(id, self.entry.head().time, &bases),
                None => held.shares.push(share),
            }
        }
        (held.foretold, held.permit) = (bases, None);
    }

    /// Whether each batch got the offset that was foretold.
    pub fn came_true(&self, applied: &Applied) -> bool {
        self.here.as_ref().is_none_or(|here| {
            let held = here.held.lock();
            let mut both = held.foretold.iter().zip(&applied.batches);
            both.all(|(base, outcome)| base.is_none_or(|base| *outcome == BatchOutcome::Appended { base }))
        })
    }

    /// Lets those who wait know that nobody knows.
    pub fn abandon(&self) {
        if let Some(here) = &self.here {
            here.held.lock().shares.clear();
        }
    }

    /// Tells everyone who waits; a second call tells nobody. False where it is not this node's proposal.
    pub fn resolve(&self, id: EntryId, applied: &Arc<Applied>) -> bool {
        let Some(here) = &self.here else { return false };
        let (shares, permit) = {
            let mut held = here.held.lock();
            (std::mem::take(&mut held.shares), held.permit.take())
        };
        for Share { first, waiting, .. } in shares {
            waiting.tell(id, applied, first);
        }
        // Behind them, so that what they append next goes together. Whoever still sends the entry to a slow replica has a copy of it, and
        // holds up no other one.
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
