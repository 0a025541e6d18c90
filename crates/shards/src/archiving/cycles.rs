//! Archive cycles, which upload all shards and advance their closed timestamps together.
//!
//! A cycle starts `archive.segment_age` after the first unarchived user entry. Every shard commits a tick, the shards with user entries are
//! uploaded through that tick, and one object records the closed timestamps of all shards. There are no cycles without user entries, so an
//! idle node writes one such object after its last change, one after its next snapshots, and then nothing. A shard that can't be archived
//! triggers no cycles either: its upload task keeps retrying, and requests a cycle once it succeeds.
//!
//! In a cluster, each node does this for the shards that it leads, after user entries in any shard. A restore can only reach the earliest
//! closed timestamp of all shards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_archive::{Closed, ClosedShard, ClosedTimes, ObjectKey};
use duramen_replication::shard::{Job, NotProposed, Shard, Waiter, blocked};
use duramen_telemetry::traced;
use duramen_types::{HybridTime, Index, ShardId, Term};
use duramen_wal::Keep;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tracing::Instrument as _;

use super::OpenArchive;
use super::changes::Changes;
use super::context::Context;
use super::errors::Activity;
use super::open::identify;
use super::retention::Purging;
use super::uploads::{Requests, Uploads};
use crate::shard_map::ShardRef;

/// How long an idle node waits before it retries a failed purge.
const PURGE_RETRY: Duration = Duration::from_secs(300);

/// How often a cluster member checks for entries to purge, which other nodes may have archived.
const MEMBER_PURGE_INTERVAL: Duration = Duration::from_secs(10);

/// A cycle looks for the previous closed-timestamp object if that is older than this, because the store may have been replaced meanwhile.
const LAST_OBJECT_TRUST: Duration = Duration::from_secs(60);

/// The shards that a cycle tries to upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CycleScope {
    /// The shards whose last upload succeeded.
    Working,
    All,
}

/// Advances the branch's closed timestamps, and has them as far as this node knows them.
#[derive(Debug)]
pub(super) struct Closing {
    context: Arc<Context>,
    uploads: Arc<Uploads>,
    /// Held during a cycle.
    one_at_a_time: tokio::sync::Mutex<()>,
    known: Mutex<ClosedState>,
}

#[derive(Debug, Default)]
struct ClosedState {
    /// The closed timestamp of each shard.
    times: ClosedTimes,
    /// The time of the last closed-timestamp object that this node wrote. The next object refers to it.
    last: Option<HybridTime>,
    /// The monotonic time at which that object was written or found. `None` if there is a reason to doubt that the store has it.
    last_seen: Option<Duration>,
    /// Each shard's position when a cycle of this node last covered it. That includes shards which another node led at the time.
    ends: BTreeMap<ShardId, ShardPosition>,
    changes: Changes,
    /// Each shard's position, and the peers' newest change, at the last scheduled snapshots.
    ends_at_snapshots: (BTreeMap<ShardId, ShardPosition>, HybridTime),
    /// The closed timestamps that other nodes report. They are only displayed, because this node doesn't know the matching indexes.
    reported: BTreeMap<ShardId, HybridTime>,
}

/// A shard's term, and the end of its user entries. The term makes a new leader finish its predecessor's cycle.
type ShardPosition = (Term, Index);

fn reached(shard: &Shard) -> ShardPosition {
    let progress = shard.view.progress();
    (progress.term, progress.user_end)
}

impl Closing {
    pub(super) fn new(context: Arc<Context>, uploads: Arc<Uploads>) -> Self {
        Self { context, uploads, one_at_a_time: tokio::sync::Mutex::default(), known: Mutex::default() }
    }

    /// Initialises from the archive: the closed timestamps of all nodes, and the time of this node's last object.
    pub(super) fn begin(&self, times: ClosedTimes, last: Option<HybridTime>) {
        let mut known = self.known.lock();
        known.times = times;
        known.last = last;
        known.last_seen = Some(self.context.clock.wall().monotonic());
    }

    /// Makes the next cycle check that the store still has this node's last object.
    pub(super) fn doubt_last_object(&self) {
        self.known.lock().last_seen = None;
    }

    /// Forgets a shard's closed timestamp, which is false for an earlier end of the archive. No cycle runs until the guard is dropped.
    pub(super) async fn forget(&self, shard: ShardId) -> tokio::sync::MutexGuard<'_, ()> {
        let no_cycles = self.one_at_a_time.lock().await;
        let mut known = self.known.lock();
        known.times.shards.insert(shard, HybridTime::ZERO);
        known.ends.remove(&shard);
        no_cycles
    }

    /// Forgets this node's last object if the store has lost it, because every verification would report a link to it.
    async fn check_last_object(&self) -> duramen_archive::Result<()> {
        let now = self.context.clock.wall().monotonic();
        let is_trusted =
            self.known.lock().last_seen.is_some_and(|seen| now.saturating_sub(seen) < LAST_OBJECT_TRUST);
        let Some(time) = self.last() else { return Ok(()) };
        if is_trusted {
            return Ok(());
        }
        let settings = &self.context.settings;
        let key = ObjectKey::Closed { branch: settings.branch.clone(), time, node: settings.node };
        match self.context.store.size(&key).await {
            Err(error) if error.is_missing() => {
                tracing::warn!(%key, "the archive has lost this node's last closed timestamp");
                self.known.lock().last = None;
                self.uploads.doubt_ends();
                Ok(())
            }
            found => {
                found?;
                self.known.lock().last_seen = Some(now);
                Ok(())
            }
        }
    }

    /// The earliest closed timestamp of all shards, which is the recovery point. `None` if it is unknown.
    pub(super) fn through(&self) -> Option<HybridTime> {
        self.by_shard().into_iter().min().filter(|closed| *closed > HybridTime::ZERO)
    }

    /// The closed timestamp of each shard. Empty before the archive is open.
    pub(super) fn by_shard(&self) -> Vec<HybridTime> {
        let known = self.known.lock();
        known
            .times
            .shards
            .iter()
            .map(|(shard, own)| known.reported.get(shard).map_or(*own, |reported| *own.max(reported)))
            .collect()
    }

    /// Merges the result of [`Self::by_shard`] on another node.
    pub(super) fn merge(&self, closed: &[HybridTime]) {
        let mut known = self.known.lock();
        for (shard, time) in (0..=u16::MAX).zip(closed) {
            let reported = known.reported.entry(ShardId::new(shard)).or_default();
            *reported = (*reported).max(*time);
        }
    }

    /// The time of the last closed-timestamp object that this node wrote.
    pub(super) fn last(&self) -> Option<HybridTime> {
        self.known.lock().last
    }

    pub(super) fn last_change(&self) -> HybridTime {
        self.known.lock().changes.sample(self.context.shards.replicas())
    }

    pub(super) fn note_remote_change(&self, time: HybridTime) {
        if self.known.lock().changes.note(time) {
            self.uploads.activity.notify_one();
        }
    }

    fn wrote(&self, closed: &Closed, further: BTreeMap<ShardId, ShardPosition>) {
        let mut known = self.known.lock();
        known.last = known.last.max(Some(closed.time));
        known.last_seen = Some(self.context.clock.wall().monotonic());
        known.times.shards.extend(closed.shards.iter().map(|item| (item.shard, item.closed)));
        known.ends.extend(further);
    }

    /// Runs a cycle whenever one is due, and purges the WAL after it.
    pub(super) async fn run(self: Arc<Self>, purging: Arc<Purging>, opened: Arc<OpenArchive>) {
        let purge_wanted = Notify::new();
        // A purge waits for the entries in flight to an unreachable follower, which must not delay the recovery point.
        let purges = async {
            let mut retained = true;
            loop {
                tokio::select! {
                    () = purge_wanted.notified() => {}
                    () = tokio::time::sleep(PURGE_RETRY), if !retained => {}
                }
                if self.uploads.has_competing_writer() {
                    return;
                }
                retained = purging.retain(&opened).await;
            }
        };
        tokio::join!(self.run_cycles(&purge_wanted), purges);
    }

    async fn run_cycles(&self, purge_wanted: &Notify) {
        let age = self.context.settings.archive.segment_age;
        // Entries that were archived before the last stop may lack a closed timestamp, so the first cycle is unconditional.
        self.uploads.activity.notify_one();
        let has_peers = self.context.shards.replicas().iter().any(|shard| shard.has_peers());
        loop {
            tokio::select! {
                () = self.uploads.activity.notified() => {}
                () = tokio::time::sleep(MEMBER_PURGE_INTERVAL), if has_peers => {}
            }
            tokio::time::sleep(age).await;
            if self.is_cycle_due() {
                self.run_cycle(age, CycleScope::Working).instrument(traced!(parent: None, "round")).await;
                if self.is_cycle_due() {
                    self.uploads.activity.notify_one();
                }
            }
            self.clear_errors_of_unled_shards();
            purge_wanted.notify_one();
            if self.uploads.has_competing_writer() {
                // This is permanent: an operator has to decide which of the two writers continues.
                return;
            }
        }
    }

    /// Clears the errors of shards that another node leads now.
    fn clear_errors_of_unled_shards(&self) {
        for shard in
            self.context.shards.replicas().iter().filter(|shard| shard.has_peers() && !shard.is_leader())
        {
            self.context.errors.clear(Activity::Shard(shard.id));
            self.context.errors.clear(Activity::Snapshots(shard.id));
        }
        if self.uploads.led().next().is_none() {
            self.context.errors.clear(Activity::Closing);
        }
    }

    /// Runs one more cycle after the scheduled snapshots, unless the cluster has been idle since the previous ones.
    ///
    /// A snapshot includes its shard's last tick, but the recovery point is the earliest tick of all shards. Until every leader has run
    /// another cycle, a restore therefore ends just before the snapshot, and can't use it.
    pub(super) async fn close_past_snapshots(&self) {
        let ends = (self.user_ends(), self.known.lock().changes.newest());
        let has_changed = self.known.lock().ends_at_snapshots != ends;
        if has_changed && self.run_cycle(self.context.settings.archive.segment_age, CycleScope::Working).await
        {
            self.known.lock().ends_at_snapshots = ends;
        }
    }

    /// Whether a cycle would advance a closed timestamp. A failing shard doesn't count, and requests a cycle when it recovers.
    fn is_cycle_due(&self) -> bool {
        let known = self.known.lock();
        let mut working = self.uploads.each().filter(|(_, requests)| !requests.is_failing());
        let is_due = |shard: &Shard| {
            let has_changed = known.ends.get(&shard.id) != Some(&reached(shard));
            match shard.is_leader() {
                true => has_changed || known.changes.are_uncovered_in(shard.id),
                false => has_changed && matches!(self.context.shards.route(shard.id), ShardRef::Local(_)),
            }
        };
        self.uploads.led().next().is_some() && working.any(|(shard, _)| is_due(shard))
    }

    /// Runs one cycle, and returns whether it advanced the closed timestamp of every led shard. A shard that is not archived within
    /// `timeout` keeps its old closed timestamp. Its upload continues, and a later cycle advances the timestamp.
    pub(super) fn run_cycle(&self, timeout: Duration, tried: CycleScope) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            // A flush waits for a running cycle, so that the objects are written in the order of their times.
            let _one_at_a_time = self.one_at_a_time.lock().await;
            if self.uploads.has_competing_writer() {
                return false;
            }
            // If the archive was replaced by another one, our closed timestamps would be false for its shards.
            if let Some(archive) = self.context.settings.id
                && let Err(error) = identify(&self.context.store, archive).await
            {
                self.context.errors.failed(Activity::Store, error.to_string());
                self.doubt_last_object();
                return false;
            }
            if let Err(error) = self.check_last_object().await {
                self.context.errors.failed(Activity::Closing, error.to_string());
                return false;
            }
            // Read before the ticks, which are later than everything applied here. An entry between two ticks needs another cycle.
            let mut before = self.user_ends();
            // The clock has adopted this time from the peer's message.
            let remote_change = self.known.lock().changes.newest();
            let led: Vec<_> = self.uploads.led().collect();
            let ticks = led.iter().map(|(shard, _)| self.tick(shard));
            let ticks = join_all(ticks).await.into_iter().collect::<Option<Vec<_>>>();
            let Some(ticks) = ticks else {
                // A full disk accepts no tick, and archiving is what frees it. So upload anyway, but write no closed timestamp.
                self.upload_all(&led, timeout, tried).await;
                return false;
            };
            // Read before the uploads. A shard that gets its first new entry after its own upload has not archived its tick.
            let required = led.iter().zip(&ticks).map(|((shard, _), (end, _))| match shard.view.progress() {
                progress if progress.end >= *end => progress.user_end.min(*end),
                _ => *end,
            });
            let ticks: Vec<_> = ticks.iter().copied().zip(required).collect();
            let archived = self.upload_all(&led, timeout, tried).await;
            let mut further = Vec::new();
            let items = led.iter().zip(ticks).zip(archived).filter_map(
                |(((shard, _), ((end, closed), required)), archived)| {
                    // Another node leads now, so this node has uploaded nothing.
                    if shard.has_peers() && !shard.is_leader() {
                        return None;
                    }
                    // A failed upload doesn't rule out a competing writer, and a tick that a crash could lose proves nothing. In both cases
                    // the closed timestamp stays.
                    let is_durable = shard.has_peers() || self.context.wal.log_state(shard.id).flushed >= end;
                    let end = required.min(shard.view.progress().user_end);
                    // An upload also ends without an error if this node has lost the leadership, which it may have regained since.
                    if !archived || !is_durable || *shard.archived.borrow() < end {
                        return self.closed_before(shard.id);
                    }
                    further.push(shard.id);
                    Some(ClosedShard { shard: shard.id, end, closed })
                },
            );
            let items: Vec<_> = items.collect();
            // With a competing writer, this node can't vouch for any shard.
            if further.is_empty() || self.uploads.has_competing_writer() {
                return false;
            }
            let is_complete = further.len() == led.len();
            // An upload may have failed because the store has lost its newest objects.
            if !is_complete {
                self.doubt_last_object();
            }
            if let Err(error) = self.check_last_object().await {
                self.context.errors.failed(Activity::Closing, error.to_string());
                return false;
            }
            before.retain(|id, _| further.contains(id) || led.iter().all(|(shard, _)| shard.id != *id));
            let closed = Closed::new(self.context.settings.node, items, self.last());
            match closed
                .write(&self.context.store, &self.context.settings.branch)
                .instrument(traced!("close"))
                .await
            {
                Ok(()) => {
                    self.context.errors.succeeded(Activity::Closing);
                    self.wrote(&closed, before);
                    self.known.lock().changes.cover(&further, remote_change);
                    is_complete
                }
                Err(error) => {
                    self.context.metrics.upload_failed();
                    self.context.errors.failed(Activity::Closing, error.to_string());
                    false
                }
            }
        })
    }

    /// A shard's current closed timestamp. It is repeated, so that the newest object has the latest value for every shard.
    fn closed_before(&self, shard: ShardId) -> Option<ClosedShard> {
        let opened = self.context.opening.opened()?;
        let archived = opened.shards.get(&shard).map(|open| &open.boundary)?.load_full()?;
        let closed = self.known.lock().times.shards.get(&shard).copied().unwrap_or_default();
        Some(ClosedShard { shard, end: archived.end(), closed: closed.max(archived.time()) })
    }

    /// Commits a tick, and returns the index after it and its time. `None` if the shard stops, or if even the disk's reserve has no space.
    /// The tick may still be committed later, but is not used then.
    async fn tick(&self, shard: &Shard) -> Option<(Index, HybridTime)> {
        let (sender, outcome) = oneshot::channel();
        // A full disk accepts this entry longer than any other, because it makes the archive restorable to this point in time.
        shard.submit(Job::Tick(Keep::Eighth, Waiter::for_outcome(sender)));
        let error = tokio::select! {
            biased;
            outcome = outcome => match outcome.ok()? {
                Ok(outcome) => return Some((outcome.id.index.next(), outcome.applied.time)),
                Err(NotProposed::Log(error)) => error.to_string(),
                Err(_) => return None,
            },
            error = blocked(&self.context.wal) => error.to_string(),
        };
        self.context.errors.failed(Activity::Closing, error);
        None
    }

    /// Runs a last cycle before shutdown, within `time`.
    pub(super) async fn run_final_cycle(&self, time: Duration) {
        if self.context.opening.opened().is_none() || self.uploads.led().next().is_none() {
            return;
        }
        // A cycle is also needed if a requested upload has archived everything, but no closed timestamp covers it yet.
        // With placement, the news of the last entries may not have arrived.
        let may_lack_news = self.context.shards.has_placement() && self.context.shards.meta().has_peers();
        if may_lack_news || self.known.lock().ends != self.user_ends() {
            // A running cycle may be waiting for one slow shard, so upload the others concurrently. The last cycle gives up on slow shards
            // early enough to write the closed timestamps of the rest.
            let led: Vec<_> = self.uploads.led().collect();
            tokio::join!(
                self.upload_all(&led, Duration::MAX, CycleScope::All),
                self.run_cycle(time.mul_f64(0.75), CycleScope::All)
            );
        }
    }

    /// Uploads the shards, and returns for each whether it finished within `timeout`.
    async fn upload_all(
        &self,
        led: &[(&Arc<Shard>, &Requests)],
        timeout: Duration,
        tried: CycleScope,
    ) -> Vec<bool> {
        let uploads = led.iter().map(async |(_, requests)| {
            (tried == CycleScope::All || !requests.is_failing())
                && tokio::time::timeout(timeout, requests.cut()).await.unwrap_or(false)
        });
        join_all(uploads).await
    }

    /// The current position of each local replica.
    fn user_ends(&self) -> BTreeMap<ShardId, ShardPosition> {
        self.context.shards.replicas().iter().map(|shard| (shard.id, reached(shard))).collect()
    }
}
