//! The provisional window: how far a leader acknowledges `local` appends ahead of the commit, and with which offsets.
//!
//! There is no second state machine. A plain batch's offset is its stream's committed end plus the uncommitted plain batches before it. If
//! any other uncommitted entry could move or reject the batch, its acknowledgement waits for the commit.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use duramen_types::kafka::KafkaOp;
use duramen_types::{
    ControlOp, Entry, EntryBody, EntryId, Offset, RestoreOp, StreamId, Term, WindowOp, WindowScope,
};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::{Job, Shard, View, Waiter};

/// How long to wait for the commit of an entry that opens or closes the window. An opening is proposed again after this time.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(1);
/// A window that is unused for this long is closed, so that a crash of its leader raises no alarm.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The leader's side of a shard's window.
#[derive(Debug)]
pub struct Window {
    pub scope: WindowScope,
    view: Arc<View>,
    tail: Mutex<Tail>,
    demand: Mutex<Demand>,
}

#[derive(Debug, Default)]
struct Demand {
    /// When an opening was last proposed. Closing the window resets it.
    opened: Option<Instant>,
    used: Option<Instant>,
    /// The number of guards that keep the window closed.
    closers: usize,
}

/// This leader's entries that are not applied yet.
#[derive(Debug, Default)]
struct Tail {
    entries: VecDeque<Pending>,
    bytes: u64,
    sums: BTreeMap<Effect, u64>,
}

#[derive(Debug)]
struct Pending {
    id: EntryId,
    since: Instant,
    bytes: u64,
    effects: Vec<(Effect, u64)>,
}

/// How an uncommitted entry affects the offsets of later batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    /// A plain batch adds records to the stream.
    Adds(StreamId),
    /// The stream's end is unknown until the entry is applied.
    Obscures(StreamId),
    Closes,
}

/// The effects of an entry. An entry with batches has one effect per batch.
fn effects(body: &EntryBody) -> Vec<(Effect, u64)> {
    match body {
        EntryBody::Control(
            ControlOp::DeleteStream { stream } | ControlOp::SetFencingToken { stream, .. },
        ) => vec![(Effect::Obscures(*stream), 1)],
        EntryBody::Control(ControlOp::Restore(RestoreOp::Begin { spec, .. })) => {
            spec.live.iter().map(|live| (Effect::Obscures(*live), 1)).collect()
        }
        EntryBody::Control(ControlOp::Kafka(op)) => match **op {
            KafkaOp::DeletePartition { stream, .. } => vec![(Effect::Obscures(stream), 1)],
            _ => Vec::new(),
        },
        EntryBody::Control(ControlOp::Window(WindowOp::Close)) => vec![(Effect::Closes, 1)],
        _ => {
            let effects = body.batches().iter().map(|batch| match body {
                EntryBody::Append(_) if batch.is_plain() => {
                    (Effect::Adds(batch.stream), batch.records.into())
                }
                _ => (Effect::Obscures(batch.stream), 1),
            });
            effects.collect()
        }
    }
}

impl Tail {
    fn sum(&self, effect: Effect) -> u64 {
        self.sums.get(&effect).copied().unwrap_or_default()
    }

    fn forget_while(&mut self, is_past: impl Fn(EntryId) -> bool) {
        while let Some(past) = self.entries.pop_front_if(|pending| is_past(pending.id)) {
            self.bytes -= past.bytes;
            for (effect, amount) in past.effects {
                match self.sum(effect) - amount {
                    0 => self.sums.remove(&effect),
                    left => self.sums.insert(effect, left),
                };
            }
        }
    }
}

/// An entry within the window.
#[derive(Debug)]
pub struct Prediction {
    /// By batch: its offset, if that is certain.
    pub bases: Vec<Option<Offset>>,
    /// If the entry is synced after this time, the window has exceeded its age limit.
    pub until: Instant,
}

impl Window {
    pub fn new(scope: WindowScope, view: Arc<View>) -> Self {
        Self { scope, view, tail: Mutex::default(), demand: Mutex::default() }
    }

    /// Records an entry that this node proposed. Called in log order, after all entries of earlier terms are applied.
    pub fn logged(&self, id: EntryId, entry: &Entry) -> Option<Prediction> {
        let mut tail = self.tail.lock();
        let state = self.view.state.read();
        tail.forget_while(|past| past.term != id.term || past.index < state.end());
        let effects = effects(entry.body());
        let mut bases = Vec::new();
        for &(effect, amount) in &effects {
            let stream = match effect {
                Effect::Adds(stream)
                    if tail.sum(Effect::Obscures(stream)) == 0
                        && state.restores().of_live(stream).is_none()
                        && state.mirrors().partition(stream).is_none() =>
                {
                    state.stream(stream)
                }
                _ => None,
            };
            let unfenced = stream.filter(|stream| stream.fencing_token.is_none());
            bases.push(unfenced.map(|stream| stream.next.plus(tail.sum(effect))));
            *tail.sums.entry(effect).or_default() += amount;
        }
        let bytes = entry.payload().len() as u64;
        tail.bytes += bytes;
        tail.entries.push_back(Pending { id, since: Instant::now(), bytes, effects });
        let is_open = state.windows().contains_key(&id.term) && tail.sum(Effect::Closes) == 0;
        let until = tail.entries.front()?.since + self.scope.age;
        (is_open && tail.bytes <= self.scope.bytes).then_some(Prediction { bases, until })
    }

    /// Notes a `local` append, and proposes to open the window unless it is open or useless.
    pub fn want(&self, term: Term, jobs: &mpsc::WeakUnboundedSender<Job>, is_of_use: impl FnOnce() -> bool) {
        let is_open = self.view.state.read().windows().contains_key(&term);
        let mut demand = self.demand.lock();
        demand.used = Some(Instant::now());
        let is_due =
            !is_open && demand.closers == 0 && demand.opened.is_none_or(|at| at.elapsed() > COMMIT_TIMEOUT);
        if is_due
            && self.scope.bytes > 0
            && is_of_use()
            && let Some(jobs) = jobs.upgrade()
        {
            demand.opened = demand.used;
            // Sent under the lock, so that any closing is queued after it. Until it is applied, appends are acknowledged at the commit.
            let open = EntryBody::Control(ControlOp::Window(WindowOp::Open(self.scope)));
            let _ = jobs.send(Job::Own(open, Waiter::for_outcome(oneshot::channel().0)));
        }
    }
}

/// Keeps a window from being opened again.
#[derive(Debug)]
pub struct ClosedGuard<'a>(&'a Window);

impl Drop for ClosedGuard<'_> {
    fn drop(&mut self) {
        self.0.demand.lock().closers -= 1;
    }
}

impl Shard {
    pub(super) fn has_open_window(&self) -> bool {
        let term = Term::new(self.term());
        self.view.state.read().windows().contains_key(&term)
    }

    /// Stops provisional acknowledgements, and waits briefly until all earlier ones are committed.
    pub(super) async fn close_window(&self) -> Option<ClosedGuard<'_>> {
        let window = self.window.as_deref()?;
        let opened = {
            let mut demand = window.demand.lock();
            demand.closers += 1;
            demand.opened.take()
        };
        let closed = ClosedGuard(window);
        if self.is_leader() && (opened.is_some() || self.has_open_window()) {
            let (sender, outcome) = oneshot::channel();
            let close = EntryBody::Control(ControlOp::Window(WindowOp::Close));
            self.submit(Job::Own(close, Waiter::for_outcome(sender)));
            // A window that stays open is reported, and is settled as after a crash.
            let _ = tokio::time::timeout(COMMIT_TIMEOUT, outcome).await;
        }
        Some(closed)
    }

    pub async fn close_window_permanently(&self) {
        if let Some(closed) = self.close_window().await {
            closed.0.demand.lock().closers += 1;
        }
    }

    pub async fn close_unused_window(&self) {
        let used = self.window.as_ref().and_then(|window| window.demand.lock().used);
        if used.is_some_and(|at| at.elapsed() > IDLE_TIMEOUT) && self.has_open_window() {
            self.close_window().await;
        }
    }
}
