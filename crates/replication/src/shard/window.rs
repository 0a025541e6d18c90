//! The window: how far a leader answers `local` ahead of the commit, and with which offsets.
//!
//! There is no second state machine. A plain batch goes to its stream's committed end plus the plain batches before it. Where the
//! uncommitted tail holds anything else that could move or refuse it, it waits for the commit.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use duramen_types::{ControlOp, Entry, EntryBody, EntryId, Offset, StreamId, Term, WindowOp, WindowScope};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::{Job, Shard, View, Waiting};

/// How long an opening may take before it is proposed again, and how long a closing is waited for.
const COMMITTED: Duration = Duration::from_secs(1);
/// A window that nobody uses for so long is closed, so that its leader's death alarms nobody.
const UNUSED: Duration = Duration::from_secs(60);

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
    /// When an opening was last proposed, unless a closing was since.
    opened: Option<Instant>,
    used: Option<Instant>,
    /// How many keep it closed.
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

/// What an entry means for the offsets behind it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    /// So many records of a plain batch.
    Adds(StreamId),
    /// Only applying tells what becomes of the stream.
    Obscures(StreamId),
    Closes,
}

/// Of an entry with batches, one for each of them.
fn effects(body: &EntryBody) -> Vec<(Effect, u64)> {
    match body {
        EntryBody::Control(
            ControlOp::DeleteStream { stream } | ControlOp::SetFencingToken { stream, .. },
        ) => vec![(Effect::Obscures(*stream), 1)],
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
pub struct Ahead {
    /// By batch: its offset, where that is certain.
    pub bases: Vec<Option<Offset>>,
    /// If it is synced later, the window is too old.
    pub until: Instant,
}

impl Window {
    pub fn new(scope: WindowScope, view: Arc<View>) -> Self {
        Self { scope, view, tail: Mutex::default(), demand: Mutex::default() }
    }

    /// Takes note of each entry that this node proposed, in the order of the log. All of earlier terms is applied by then.
    pub fn logged(&self, id: EntryId, entry: &Entry) -> Option<Ahead> {
        let mut tail = self.tail.lock();
        let state = self.view.state.read();
        tail.forget_while(|past| past.term != id.term || past.index < state.end());
        let (effects, mut bases) = (effects(entry.body()), Vec::new());
        for &(effect, amount) in &effects {
            let stream = match effect {
                Effect::Adds(stream) if tail.sum(Effect::Obscures(stream)) == 0 => state.stream(stream),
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
        (is_open && tail.bytes <= self.scope.bytes).then_some(Ahead { bases, until })
    }

    /// Somebody asks this leader for `local`: has the window opened, unless it is open or of no use.
    pub fn want(&self, term: Term, jobs: &mpsc::WeakUnboundedSender<Job>, is_of_use: impl FnOnce() -> bool) {
        let is_open = self.view.state.read().windows().contains_key(&term);
        let mut demand = self.demand.lock();
        demand.used = Some(Instant::now());
        let is_due =
            !is_open && demand.closers == 0 && demand.opened.is_none_or(|at| at.elapsed() > COMMITTED);
        if is_due
            && self.scope.bytes > 0
            && is_of_use()
            && let Some(jobs) = jobs.upgrade()
        {
            demand.opened = demand.used;
            // Under the lock, so that a closing comes behind it. Nobody waits: until it is applied, answers come at the commit.
            let open = EntryBody::Control(ControlOp::Window(WindowOp::Open(self.scope)));
            let _ = jobs.send(Job::Own(open, Waiting::for_outcome(oneshot::channel().0)));
        }
    }
}

/// Keeps a window from being opened again.
#[derive(Debug)]
pub struct Closed<'a>(&'a Window);

impl Drop for Closed<'_> {
    fn drop(&mut self) {
        self.0.demand.lock().closers -= 1;
    }
}

impl Shard {
    fn has_open_window(&self) -> bool {
        let term = Term::new(self.term());
        self.view.state.read().windows().contains_key(&term)
    }

    /// Stops answering ahead, and waits a moment for the commit of all that was answered so.
    pub(super) async fn close_window(&self) -> Option<Closed<'_>> {
        let window = self.window.as_deref()?;
        let opened = {
            let mut demand = window.demand.lock();
            demand.closers += 1;
            demand.opened.take()
        };
        let closed = Closed(window);
        if self.is_leader() && (opened.is_some() || self.has_open_window()) {
            let (sender, outcome) = oneshot::channel();
            let close = EntryBody::Control(ControlOp::Window(WindowOp::Close));
            self.submit(Job::Own(close, Waiting::for_outcome(sender)));
            // One that stays open is reported, and settled as after a crash.
            let _ = tokio::time::timeout(COMMITTED, outcome).await;
        }
        Some(closed)
    }

    pub async fn close_window_for_good(&self) {
        if let Some(closed) = self.close_window().await {
            closed.0.demand.lock().closers += 1;
        }
    }

    pub async fn close_unused_window(&self) {
        let used = self.window.as_ref().and_then(|window| window.demand.lock().used);
        if used.is_some_and(|at| at.elapsed() > UNUSED) && self.has_open_window() {
            self.close_window().await;
        }
    }
}
