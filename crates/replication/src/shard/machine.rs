//! The state machine: it applies committed entries, and shares the resulting state with readers.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use duramen_state::{Applied, ShardState};
use duramen_telemetry::Metrics;
use duramen_types::kafka::{HistoryId, KafkaOp};
use duramen_types::transaction::Step;
use duramen_types::{ControlOp, Entry, EntryBody, EntryId, FeatureLevel, HybridTime, Index, StreamId, Term};
use futures::{Stream, TryStreamExt};
use openraft::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot, SnapshotMeta};
use openraft::{EntryPayload, StoredMembership};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};

use super::checkpoint::{Checkpoints, Done};
use super::log_store::Unapplied;
use super::marks::Marks;
use super::outcomes::Outcomes;
use super::raft::{RaftEntry, RaftLogId, RaftMembership, ShardRaft, entry_id, io_error, log_id, to_log};
use crate::index::{HotIndex, Row, StreamEnd};

/// The pause before a snapshot's checkpoint is written again to a full disk.
const FULL_DISK_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The progress of a shard, which the archiver and the admin endpoints watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// The end of the applied log.
    pub end: Index,
    /// The index after the last entry that users caused.
    pub user_end: Index,
    /// The effective time of the last applied entry.
    pub time: HybridTime,
    /// The term of the last applied entry.
    pub term: Term,
    /// Bytes of entries applied since the node started.
    pub bytes: u64,
}

impl Progress {
    fn of(state: &ShardState) -> Self {
        Self {
            end: state.end(),
            user_end: state.user_end(),
            time: state.time(),
            term: state.applied().map_or_else(Term::default, |id| id.term),
            bytes: 0,
        }
    }
}

/// The applied state of a shard, shared by all readers.
#[derive(Debug)]
pub struct View {
    pub state: RwLock<ShardState>,
    pub index: HotIndex,
    progress: watch::Sender<Progress>,
    /// The end of the user entries, and a time that none of them exceeds. It is exact once this process has applied one.
    last_user_entry: Mutex<(Index, HybridTime)>,
    followers: Mutex<HashMap<StreamId, Arc<Notify>>>,
    restores: Notify,
    history: Mutex<Option<HistoryId>>,
    /// The outcomes of entries that other nodes proposed.
    pub outcomes: Outcomes,
    pub marks: Marks,
}

impl View {
    pub fn new(state: ShardState, index: HotIndex) -> Self {
        let progress = Progress::of(&state);
        Self {
            state: RwLock::new(state),
            index,
            progress: watch::Sender::new(progress),
            last_user_entry: Mutex::new((progress.user_end, progress.time)),
            followers: Mutex::new(HashMap::new()),
            restores: Notify::new(),
            history: Mutex::default(),
            outcomes: Outcomes::default(),
            marks: Marks::default(),
        }
    }

    pub fn progress(&self) -> Progress {
        *self.progress.borrow()
    }

    /// A time that no user entry of `state` exceeds, which must be this view's state. Unlike the state's time, it ignores later ticks.
    #[doc(hidden)]
    pub fn user_time(&self, state: &ShardState) -> HybridTime {
        let (end, time) = *self.last_user_entry.lock();
        if end == state.user_end() { time } else { state.time() }
    }

    /// The feature level of the applied state.
    pub fn level(&self) -> FeatureLevel {
        self.state.read().level()
    }

    /// Tells a data shard which history this node continues. Call it before anything is proposed, and when a later one begins.
    pub fn set_history(&self, history: HistoryId) {
        let mut current = self.history.lock();
        if current.is_none_or(|current| current.start < history.start) {
            *current = Some(history);
        }
    }

    /// The operation that must precede every user entry and every Kafka request, if the shard was restored or repaired.
    pub fn pending_epoch(&self) -> Option<ControlOp> {
        let history = (*self.history.lock())?;
        let state = self.state.read();
        (state.level() >= FeatureLevel::KAFKA && state.kafka().epochs.is_due(history))
            .then_some(ControlOp::BeginEpoch(history))
    }

    pub fn watch(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// The size of the hot index's open chunk, in full chunks.
    pub fn full_chunks(&self) -> usize {
        self.index.full_chunks(self.state.read().streams().len())
    }

    /// Seals the open chunk of the hot index at the state's end. Only the task that applies entries may call this.
    pub fn seal_index(&self) {
        let state = self.state.read();
        let ends = state.streams().map(|(id, stream)| {
            let end = StreamEnd { next: stream.next, bytes: stream.appended_bytes, last: stream.last_append };
            (id, end)
        });
        self.index.seal(ends);
    }

    /// Subscribes to changes of a stream. To miss none, subscribe first, then read the state, then wait.
    pub fn follow(&self, stream: StreamId) -> Arc<Notify> {
        let mut followers = self.followers.lock();
        // Readers that have left keep their entry. Remove such entries as the map grows.
        if followers.len() >= 64 && followers.len().is_power_of_two() {
            followers.retain(|_, notify| Arc::strong_count(notify) > 1);
        }
        Arc::clone(followers.entry(stream).or_default())
    }

    /// Waits until the shard's stream restores may have changed since the last call returned. Only one task may call this.
    pub async fn restores_changed(&self) {
        self.restores.notified().await;
    }

    fn wake(&self, streams: impl Iterator<Item = StreamId>) {
        let followers = self.followers.lock();
        if followers.is_empty() {
            return;
        }
        for stream in streams {
            if let Some(notify) = followers.get(&stream) {
                notify.notify_waiters();
            }
        }
    }

    /// Wakes every tailing reader, because a control entry may have changed any stream.
    pub(super) fn wake_all(&self) {
        self.followers.lock().values().for_each(|notify| notify.notify_waiters());
    }

    /// Replaces the applied state with that of a snapshot.
    fn install(&self, state: ShardState) -> Result<(), crate::index::Error> {
        assert!(
            state.end() >= self.progress().end,
            "shard {}: the snapshot is older than the applied state",
            state.shard()
        );
        self.index.begin_at(state.end())?;
        self.progress.send_modify(|progress| {
            *progress = Progress { bytes: progress.bytes, ..Progress::of(&state) };
        });
        *self.state.write() = state;
        self.outcomes.abandon();
        self.restores.notify_one();
        self.wake_all();
        Ok(())
    }

    fn apply(&self, id: EntryId, entry: &Entry) -> io::Result<Arc<Applied>> {
        let released;
        let applied = {
            let mut state = self.state.write();
            released = released_streams(&state, entry.body());
            let applied = state.apply(id, entry.head(), &entry.head_bytes()).map_err(io_error)?;
            // Index the entry before the new tail is visible, so that a reader who sees the tail finds all records before it.
            self.index.push(id.index, rows(id, entry, &applied, &state));
            self.marks.applied(&state);
            applied
        };
        let user = entry.body().is_user();
        if user {
            *self.last_user_entry.lock() = (id.index.next(), applied.time);
        }
        self.progress.send_modify(|progress| {
            debug_assert_eq!(id.index, progress.end, "entries are applied without gaps");
            debug_assert!(
                id.term >= progress.term && applied.time >= progress.time,
                "entry {id} goes back in term or time"
            );
            progress.end = id.index.next();
            progress.time = applied.time;
            progress.term = id.term;
            progress.bytes += u64::try_from(entry.payload().len()).unwrap_or(u64::MAX);
            if user {
                progress.user_end = id.index.next();
            }
        });
        if let EntryBody::Control(ControlOp::Restore(_)) = entry.body() {
            self.restores.notify_one();
        }
        if matches!(entry.body(), EntryBody::Control(op) if concerns_readers(op)) {
            self.wake_all();
        } else {
            let places = entry.body().batches().iter().zip(&applied.batches);
            self.wake(
                places.filter_map(|(header, outcome)| Some(outcome.place(header.stream)?.0)).chain(released),
            );
        }
        Ok(Arc::new(applied))
    }
}

/// The streams whose last stable offset the entry's markers may advance. `state` is that before the entry.
fn released_streams(state: &ShardState, body: &EntryBody) -> Vec<StreamId> {
    let EntryBody::Control(ControlOp::Transactions { steps, .. }) = body else { return Vec::new() };
    let ended = steps.iter().filter_map(|step| match step {
        Step::Mark(marker) => state.transactions().open.all().get(&marker.key),
        _ => None,
    });
    ended.flat_map(|open| open.records()).map(|(stream, _)| stream).collect()
}

/// False for the frequent operations that must not wake all tailing readers.
fn concerns_readers(op: &ControlOp) -> bool {
    match op {
        ControlOp::CommitCursor { .. } | ControlOp::Compaction(_) | ControlOp::Transactions { .. } => false,
        ControlOp::Kafka(op) => !matches!(**op, KafkaOp::CommitCursors { .. } | KafkaOp::ChangeGroup { .. }),
        _ => true,
    }
}

/// The index rows of the batches that the entry appended, in order.
fn rows(id: EntryId, entry: &Entry, applied: &Applied, state: &ShardState) -> Vec<(StreamId, Row)> {
    let batches = entry.body().batches().iter().zip(&applied.batches).enumerate();
    // The state has each stream's bytes after the entry; going backwards gives them before each batch.
    let mut after: HashMap<StreamId, u64> = HashMap::new();
    let mut rows: Vec<(StreamId, Row)> = Vec::with_capacity(applied.batches.len());
    for (item, (header, outcome)) in batches.rev() {
        let Some((stream, base)) = outcome.place(header.stream) else { continue };
        let end = state.stream(stream).map_or(0, |stream| stream.appended_bytes);
        let after = after.entry(stream).or_insert(end);
        *after = after.saturating_sub(u64::from(header.bytes));
        let row = Row {
            base,
            records: header.records,
            index: id.index,
            item: u32::try_from(item).expect("an entry's batches are counted in 32 bits"),
            time: applied.time,
            max_timestamp: header.max_timestamp,
            before: *after,
        };
        rows.push((stream, row));
    }
    rows.reverse();
    rows
}

/// The state of a snapshot. It is never sent: the receiving replica loads it from the archive.
pub type SnapshotState = Option<Box<ShardState>>;

/// A shard's state machine for the Raft library.
#[derive(Debug)]
pub struct Machine {
    view: Arc<View>,
    membership: RaftMembership,
    unapplied: Arc<Unapplied>,
    checkpoints: Checkpoints,
    metrics: Arc<Metrics>,
    snapshot: Option<SnapshotMetaOf<ShardRaft>>,
    /// The end of the archived log, which `Archived` entries advance. It is `None` on a single node.
    others: Option<watch::Sender<Index>>,
    /// The entry that the log is about to be purged through.
    purging: Option<EntryId>,
}

impl Machine {
    pub const fn new(
        view: Arc<View>,
        membership: RaftMembership,
        unapplied: Arc<Unapplied>,
        checkpoints: Checkpoints,
        metrics: Arc<Metrics>,
    ) -> Self {
        Self {
            view,
            membership,
            unapplied,
            checkpoints,
            metrics,
            snapshot: None,
            others: None,
            purging: None,
        }
    }

    /// Tracks entries that other replicas propose, and publishes the end of the archived log to `archived`.
    pub fn follow(&mut self, archived: watch::Sender<Index>) {
        self.others = Some(archived);
    }

    /// Handles an applied entry that another node may have proposed.
    fn applied_remote_proposal(&self, id: EntryId, entry: &RaftEntry, applied: &Arc<Applied>) {
        let Some(archived) = &self.others else { return };
        let EntryPayload::Normal(proposal) = &entry.payload else { return };
        if let EntryBody::Archived { end, .. } = proposal.entry.body() {
            debug_assert!(*end <= id.index, "entry {id} reports later entries as archived");
            archived.send_if_modified(|known| {
                let is_news = *known < *end;
                *known = (*known).max(*end);
                is_news
            });
        }
        self.view.outcomes.applied(id, applied);
    }

    /// Saves a checkpoint of everything applied, for a short restart after a graceful shutdown.
    pub async fn checkpoint(&mut self) {
        if let Err(error) = self.checkpoints.save_now(&self.view, &self.membership).await {
            self.checkpoint_failed(&error);
        }
    }

    /// Checkpoints and index files only shorten a restart, so a full disk must not stop the shard. Until a checkpoint succeeds, no entry
    /// that a restart needs is purged.
    fn checkpoint_failed(&mut self, error: &io::Error) {
        let shard = self.view.state.read().shard();
        tracing::error!(%shard, %error, "failed to write a checkpoint; retrying. A restart takes longer \
            until a checkpoint succeeds");
        self.metrics.checkpoint_failed();
        self.checkpoints.retry_soon(&self.view);
    }

    /// Makes sure that a restart needs no entry before `end`: see `Checkpoints::save_beyond`.
    pub async fn checkpoint_beyond(&mut self, end: Index) -> io::Result<Option<Done>> {
        self.checkpoints.save_beyond(&self.view, &self.membership, end).await
    }

    fn applied(&self) -> Option<RaftLogId> {
        self.view.state.read().applied().map(log_id)
    }

    /// The log is about to be purged through `id`, which is archived.
    pub const fn purge_through(&mut self, id: EntryId) {
        self.purging = Some(id);
    }

    /// A snapshot here is only a reference to a position, whose state is in the archive. On a single node it is the applied position. In a
    /// cluster a follower may have to install it, so it is the last purged entry, which is certainly archived.
    fn reference(&self) -> SnapshotMetaOf<ShardRaft> {
        let purged = self.purging.or_else(|| self.checkpoints.purged(self.view.state.read().shard()));
        let last = match purged {
            Some(purged) if self.others.is_some() => Some(log_id(purged)),
            _ => self.applied(),
        };
        self.reference_to(last)
    }

    /// A snapshot reference to the state after an applied entry.
    pub fn reference_to(&self, last: Option<RaftLogId>) -> SnapshotMetaOf<ShardRaft> {
        // Later membership changes are also in the Raft log after `last`. Until those entries are read, the newest membership applies.
        let is_later = self.membership.log_id().as_ref() > last.as_ref();
        let since = if is_later { last } else { *self.membership.log_id() };
        let last_membership = StoredMembership::new(since, self.membership.membership().clone());
        SnapshotMeta { last_log_id: last, last_membership }
    }
}

impl RaftStateMachine<ShardRaft> for Machine {
    type SnapshotData = SnapshotState;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<RaftLogId>, RaftMembership), io::Error> {
        Ok((self.applied(), self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<ShardRaft>, io::Error>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let id = entry_id(&entry.log_id);
            let applied = self.view.apply(id, &to_log(&entry))?;
            self.unapplied.applied(id.index);
            match &entry.payload {
                EntryPayload::Normal(proposal) => {
                    if !proposal.matches_prediction(&applied) {
                        return Err(io::Error::other(format!(
                            "entry {id} was acknowledged with wrong offsets; report this as a bug"
                        )));
                    }
                    if !proposal.resolve(id, &applied) {
                        self.applied_remote_proposal(id, &entry, &applied);
                    }
                }
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                    // If this replica is leaving, its tailing reads must continue on another node.
                    self.view.wake_all();
                }
                EntryPayload::Blank => {}
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        if let Err(error) = self.checkpoints.save_if_due(&self.view, &self.membership).await {
            self.checkpoint_failed(&error);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let reference = self.reference();
        self.snapshot = Some(reference.clone());
        SnapshotBuilder(reference)
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<ShardRaft>,
        state: SnapshotState,
    ) -> Result<(), io::Error> {
        let at = meta.last_log_id.as_ref().map(entry_id);
        let Some(state) = state.filter(|state| state.applied() == at) else {
            return Err(io::Error::other(format!("the snapshot at {at:?} has no matching state")));
        };
        tracing::info!(shard = %state.shard(), end = %state.end(), "installing a snapshot from the archive \
            on this replica");
        self.membership = meta.last_membership.clone();
        // There are three durable steps: this WAL record, the checkpoint, and the purge of the Raft log, which the library does next. The
        // record lets recovery distinguish a crash before the purge from a Raft log that has lost its tail.
        self.checkpoints.announce(&state, self.view.progress().end).await?;
        // Readers must know that the archive has these entries before the hot index forgets them.
        if let Some(archived) = &self.others {
            archived.send_modify(|known| *known = state.end().max(*known));
        }
        self.view.install(*state).map_err(io_error)?;
        // The disk may have filled since the request was admitted. An error would stop the node, so wait as the WAL does.
        while let Err(error) = self.checkpoints.save_now(&self.view, &self.membership).await {
            if !matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
                return Err(error);
            }
            self.checkpoint_failed(&error);
            tokio::time::sleep(FULL_DISK_RETRY_DELAY).await;
        }
        self.snapshot = Some(meta.clone());
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<ShardRaft, SnapshotState>>, io::Error> {
        Ok(self.snapshot.clone().map(|meta| Snapshot { meta, snapshot: None }))
    }
}

/// A snapshot builder that returns the reference that [`Machine`] took.
#[derive(Debug)]
pub struct SnapshotBuilder(SnapshotMetaOf<ShardRaft>);

impl RaftSnapshotBuilder<ShardRaft> for SnapshotBuilder {
    type SnapshotData = SnapshotState;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<ShardRaft, SnapshotState>, io::Error> {
        Ok(Snapshot { meta: self.0.clone(), snapshot: None })
    }
}

#[cfg(test)]
mod tests;
