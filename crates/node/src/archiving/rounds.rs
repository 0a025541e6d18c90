//! Rounds, in which all shards are cut and closed together.
//!
//! One begins `archive.segment_age` after the first user entry that is not archived. In it every shard commits
//! a tick, shards with user entries are cut through it, and one closed object says so for all of them that were. Without user
//! entries there is no round: an idle node writes one closed object after its last change, then nothing. Nor is there one for the
//! sake of a shard that can't be archived: its cutter goes on trying, and asks for a round once it succeeds.
//!
//! In a cluster each node does this for the shards that it leads, after user entries in any shard: a restore reaches only as far as all
//! shards are closed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_archive::{Closed, ClosedShard, ClosedTimes};
use duramen_replication::shard::{Job, Shard, Waiting, blocked};
use duramen_telemetry::traced;
use duramen_types::{HybridTime, Index, ShardId, Term};
use duramen_wal::Keep;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tracing::Instrument as _;

use super::open::{Entered, identify};
use super::trouble::Part;
use super::{Opened, Pending, Shared, cuts, lag, remembered, retention, schedule};

/// How long the purge of local segments waits, where there is nothing else to do, after an attempt that failed.
const PURGE_RETRY: Duration = Duration::from_secs(300);

/// How often a node of a cluster looks what it may forget: others archive too.
const OTHERS_ARCHIVE: Duration = Duration::from_secs(10);

/// The shards that a round tries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tried {
    /// Those that could be archived the last time.
    Working,
    All,
}

/// What the branch is closed through, as far as this node knows.
#[derive(Debug, Default)]
pub(super) struct Closing {
    /// Held during a round.
    one_at_a_time: tokio::sync::Mutex<()>,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    /// Up to which time the archive has each shard.
    times: ClosedTimes,
    /// The time of the closed object that the node wrote last: the next one names it.
    last: Option<HybridTime>,
    /// How far each shard was when a round of this node last closed it, or closed others while another node led it.
    ends: BTreeMap<ShardId, Reached>,
    /// How far other nodes say that shards are closed. Only to be shown: this node doesn't know the ends that belong to these times.
    told: BTreeMap<ShardId, HybridTime>,
}

/// A shard's term, and the end of its user entries. A new leader closes what the one before it left open.
type Reached = (Term, Index);

fn reached(shard: &Shard) -> Reached {
    let progress = shard.view.progress();
    (progress.term, progress.user_end)
}

impl Closing {
    /// Takes what the archive says: of all nodes, and when this one wrote last.
    pub(super) fn begin(&self, times: ClosedTimes, last: Option<HybridTime>) {
        let mut known = self.known.lock();
        (known.times, known.last) = (times, last);
    }

    /// Up to which time the archive has everything, of every shard; `None` where that is not known.
    pub(super) fn through(&self) -> Option<HybridTime> {
        self.by_shard().into_iter().min().filter(|closed| *closed > HybridTime::ZERO)
    }

    /// The same for each shard; empty before the archive is open.
    pub(super) fn by_shard(&self) -> Vec<HybridTime> {
        let known = self.known.lock();
        known
            .times
            .shards
            .iter()
            .map(|(shard, own)| known.told.get(shard).map_or(*own, |told| *own.max(told)))
            .collect()
    }

    /// Takes what [`Self::by_shard`] gave on another node.
    pub(super) fn hear(&self, closed: &[HybridTime]) {
        let mut known = self.known.lock();
        for (shard, time) in (0..=u16::MAX).zip(closed) {
            let told = known.told.entry(ShardId::new(shard)).or_default();
            *told = (*told).max(*time);
        }
    }

    /// The time of the closed object that this node wrote last.
    pub(super) fn last(&self) -> Option<HybridTime> {
        self.known.lock().last
    }

    fn wrote(&self, closed: &Closed, further: BTreeMap<ShardId, Reached>) {
        let mut known = self.known.lock();
        known.last = known.last.max(Some(closed.time));
        known.times.shards.extend(closed.shards.iter().map(|item| (item.shard, item.closed)));
        known.ends.extend(further);
    }
}

/// Archives until it is told to stop; `entered` is what the start has read of the archive.
pub(super) async fn run(shared: Arc<Shared>, entered: Option<Entered>) {
    let mut tasks = JoinSet::new();
    // What is not archived counts whether the archive can be opened or not.
    for shard in &shared.shards {
        tasks.spawn(lag::watch(Arc::clone(&shared), Arc::clone(shard)));
    }
    let opened = tokio::select! {
        opened = shared.open(entered) => opened,
        () = shared.stopping.cancelled() => return,
        () = propagate_panic(&mut tasks) => return,
    };
    for shard in &shared.shards {
        tasks.spawn(cuts::run(Arc::clone(&shared), Arc::clone(&opened), Arc::clone(shard)));
    }
    tasks.spawn(remembered::keep(Arc::clone(&shared)));
    tasks.spawn(retention::make_room(Arc::clone(&shared), Arc::clone(&opened)));
    tasks.spawn(rounds(Arc::clone(&shared), Arc::clone(&opened)));
    tasks.spawn(schedule::run(Arc::clone(&shared), opened));
    shared.stopping.run_until_cancelled(propagate_panic(&mut tasks)).await;
    tasks.shutdown().await;
}

/// Waits until one of the tasks panics, and then panics too. That stops the others, and the node notices it.
pub(super) async fn propagate_panic(tasks: &mut JoinSet<()>) {
    while let Some(finished) = tasks.join_next().await {
        if let Err(Ok(panic)) = finished.map_err(tokio::task::JoinError::try_into_panic) {
            std::panic::resume_unwind(panic);
        }
    }
    std::future::pending().await
}

async fn rounds(shared: Arc<Shared>, opened: Arc<Opened>) {
    let age = shared.settings.archive.segment_age;
    // What was archived before the node stopped may still have to be closed: the first round comes by itself.
    shared.activity.notify_one();
    let mut retained = true;
    let has_others = shared.shards.iter().any(|shard| shard.has_others());
    loop {
        tokio::select! {
            () = shared.activity.notified() => {}
            () = tokio::time::sleep(OTHERS_ARCHIVE), if has_others => {}
            () = tokio::time::sleep(PURGE_RETRY), if !retained => {}
        }
        tokio::time::sleep(age).await;
        if shared.is_round_due() {
            shared.round(age, Tried::Working).instrument(traced!(parent: None, "round")).await;
            if shared.is_round_due() {
                shared.activity.notify_one();
            }
        }
        shared.forget_troubles_of_others();
        if shared.has_rival() {
            // For good: somebody has to decide which of the two goes on.
            return;
        }
        retained = shared.retain(&opened).await;
    }
}

impl Shared {
    /// What failed while this node led a shard is for its present leader to do.
    fn forget_troubles_of_others(&self) {
        for shard in self.shards.iter().filter(|shard| shard.has_others() && !shard.is_leader()) {
            self.troubles.clear(Part::Shard(shard.id));
            self.troubles.clear(Part::Snapshots(shard.id));
        }
        if self.led().next().is_none() {
            self.troubles.clear(Part::Closing);
        }
    }

    /// Whether a round would close a shard further. One that can't be archived at present asks for it by itself when it can.
    fn is_round_due(&self) -> bool {
        let known = self.closing.known.lock();
        let mut working =
            self.shards.iter().zip(&self.pending).filter(|(_, pending)| !pending.requests.is_failing());
        self.led().next().is_some()
            && working.any(|(shard, _)| known.ends.get(&shard.id) != Some(&reached(shard)))
    }

    /// One round; whether it closed every shard. One that is not archived within `patience`, or can't be, stays closed as far as it
    /// was: its cutter goes on, and a later round closes it further.
    pub(super) fn round(&self, patience: Duration, tried: Tried) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            // A flush comes between two rounds: closed objects are written in the order of their times.
            let _one_at_a_time = self.closing.one_at_a_time.lock().await;
            if self.has_rival() {
                return false;
            }
            // A closed object in another archive, put in this one's place meanwhile, would lie about that one's shards.
            if let Some(archive) = self.settings.id
                && let Err(error) = identify(&self.store, archive).await
            {
                self.troubles.failed(Part::Store, error.to_string());
                return false;
            }
            // Taken before the ticks, which are later than all that is applied here. An entry between two ticks needs another round.
            let mut before = self.user_ends();
            let led: Vec<_> = self.led().collect();
            let ticks = led.iter().map(|(shard, _)| self.tick(shard));
            let ticks = join_all(ticks).await.into_iter().collect::<Option<Vec<_>>>();
            let Some(ticks) = ticks else {
                // A full disk takes no tick, and archiving is what frees it: cut all the same, and close nothing.
                if let Some(error) = self.wal.blocked() {
                    self.troubles.failed(Part::Closing, error.to_string());
                }
                self.cut_all(&led, patience, tried).await;
                return false;
            };
            let archived = self.cut_all(&led, patience, tried).await;
            let mut further = Vec::new();
            let items =
                led.iter().zip(ticks).zip(archived).filter_map(|(((shard, _), (end, closed)), archived)| {
                    // Another node leads by now, and this one has cut nothing.
                    if shard.has_others() && !shard.is_leader() {
                        return None;
                    }
                    // Of a shard that is not archived, nobody knows that no other node writes it. A tick that a crash could take back closes
                    // nothing.
                    let is_durable = shard.has_others() || self.wal.log_state(shard.id).flushed >= end;
                    if !archived || !is_durable {
                        return self.closed_before(shard.id);
                    }
                    let end = end.min(shard.view.progress().user_end);
                    further.push(shard.id);
                    Some(ClosedShard { shard: shard.id, end, closed })
                });
            let items: Vec<_> = items.collect();
            // What another writes the shards of, this node can't close.
            if further.is_empty() || self.has_rival() {
                return false;
            }
            let is_complete = further.len() == led.len();
            before.retain(|id, _| further.contains(id) || led.iter().all(|(shard, _)| shard.id != *id));
            let closed = Closed::new(self.settings.node, items, self.closing.last());
            match closed.write(&self.store, &self.settings.branch).instrument(traced!("close")).await {
                Ok(()) => {
                    self.troubles.succeeded(Part::Closing);
                    self.closing.wrote(&closed, before);
                    is_complete
                }
                Err(error) => {
                    self.metrics.upload_failed();
                    self.troubles.failed(Part::Closing, error.to_string());
                    false
                }
            }
        })
    }

    /// How far a shard is closed already. It is said again: who looks for the newest word on each shard finds it in the newest object.
    fn closed_before(&self, shard: ShardId) -> Option<ClosedShard> {
        let opened = self.opening.opened()?;
        let archived = opened.boundaries.get(usize::from(shard.get()))?.load_full()?;
        let closed = self.closing.known.lock().times.shards.get(&shard).copied().unwrap_or_default();
        Some(ClosedShard { shard, end: archived.end(), closed: closed.max(archived.time()) })
    }

    /// Commits a tick; gives the end of the log with it, and its time. `None` when the shard stops, and when the log has no
    /// place for it, not even of the reserve: it may come later, and closes nothing then.
    async fn tick(&self, shard: &Shard) -> Option<(Index, HybridTime)> {
        let (sender, outcome) = oneshot::channel();
        // The last that a full disk takes of all entries: it lets the archive be restored to this instant.
        shard.submit(Job::Tick(Keep::Eighth, Waiting::for_outcome(sender)));
        let outcome = tokio::select! {
            biased;
            outcome = outcome => outcome.ok()?.ok()?,
            _ = blocked(&self.wal) => return None,
        };
        Some((outcome.id.index.next(), outcome.applied.time))
    }

    /// A last round before the node stops, for which it has `time`.
    pub(super) async fn final_round(&self, time: Duration) {
        if self.opening.opened().is_none() || self.led().next().is_none() {
            return;
        }
        // Also where a cut on request archived everything and no round has closed it yet.
        if self.closing.known.lock().ends != self.user_ends() {
            // A round that is under way may wait for one shard: all others are archived meanwhile.
            // The others are closed in time.
            let led: Vec<_> = self.led().collect();
            tokio::join!(
                self.cut_all(&led, Duration::MAX, Tried::All),
                self.round(time.mul_f64(0.75), Tried::All)
            );
        }
    }

    /// Has the shards archived; for each, whether it was within `patience`.
    async fn cut_all(&self, led: &[(&Arc<Shard>, &Pending)], patience: Duration, tried: Tried) -> Vec<bool> {
        let cuts = led.iter().map(async |(_, Pending { requests, .. })| {
            (tried == Tried::All || !requests.is_failing())
                && tokio::time::timeout(patience, requests.cut()).await.unwrap_or(false)
        });
        join_all(cuts).await
    }

    /// For each shard, the end of what users caused.
    fn user_ends(&self) -> BTreeMap<ShardId, Reached> {
        self.shards.iter().map(|shard| (shard.id, reached(shard))).collect()
    }

    /// The shards that this node archives: those that it leads.
    pub(super) fn led(&self) -> impl Iterator<Item = (&Arc<Shard>, &Pending)> {
        self.shards.iter().zip(&self.pending).filter(|(shard, _)| !shard.has_others() || shard.is_leader())
    }
}
