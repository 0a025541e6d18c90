//! One shard's archived history, from the side that writes it.

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use duramen_archive::{
    Blocking, BranchView, Committer, Edit, History, MAX_PUT_BYTES, ManifestLog, ObjectKey, Owner,
    SegmentIdentity, SegmentObject, SegmentRow, Snapshot,
};
use duramen_failpoint::Point;
use duramen_state::ShardState;
use duramen_types::{ArchiveId, Compression, Index, ManifestNumber, SegmentId, ShardId};
use duramen_wal::Wal;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinError, JoinHandle};
use tracing::Instrument as _;

use crate::build::{Built, Recipe, build};
use crate::{Error, Result, check_own};

/// A span for traces only, which a node sends where a collector is configured.
macro_rules! traced {
    ($($rest:tt)*) => { tracing::trace_span!(target: "duramen::trace", $($rest)*) };
}

/// A snapshot is due after this many segments: who starts from the archive replays what comes after it.
const SEGMENTS_PER_SNAPSHOT: u64 = 256;
/// The same where the last one was small, or there is none yet.
const SEGMENTS_PER_SMALL_SNAPSHOT: u64 = 64;
/// Up to how many bytes a snapshot is small: that of some thousand streams.
const SMALL_SNAPSHOT: u64 = 256 << 10;

/// How a shard is archived.
#[derive(Debug, Clone)]
pub struct Settings {
    pub archive: ArchiveId,
    pub committer: Committer,
    /// The largest segment object, in bytes.
    pub segment_bytes: u64,
    /// For streams that say nothing else.
    pub compression: Compression,
    /// The zstd level.
    pub level: i32,
    /// Threads that compress one segment.
    pub threads: NonZeroUsize,
    /// Where segments are built and snapshots encoded.
    pub blocking: Blocking,
    /// Bounds the segments that are built and not committed yet, over all shards; until it is uploaded each is held in memory.
    pub uploads: Arc<Semaphore>,
}

/// What one [`ShardArchiver::cut`] added.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cut {
    pub segments: u64,
    pub bytes: u64,
    pub entries: u64,
    pub records: u64,
}

/// A snapshot that was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Snapshotted {
    pub index: Index,
    pub bytes: u64,
}

/// Archives one shard: cuts its log into segments and commits them in order.
///
/// Only one exists for a shard of a branch at a time; should two work at once, one manifest wins and the other
/// archiver gets an error, after which it is opened anew.
#[derive(Debug)]
pub struct ShardArchiver {
    shard: ShardId,
    log: ManifestLog,
    /// The state exactly at the end of the archived history.
    boundary: Arc<ShardState>,
    settings: Settings,
    /// Segments committed since the last snapshot.
    since_snapshot: u64,
    last_snapshot: Option<Snapshotted>,
    /// When [`ShardArchiver::check_alone`] found nobody.
    alone: Option<Duration>,
}

/// A segment on its way into the store.
struct Upload {
    task: JoinHandle<Result<SegmentRow>>,
    state: Arc<ShardState>,
    /// Kept until the segment is committed: what has no manifest is lost work after a kill, and keeps its entries on the local
    /// disk. The task has it too, because it may outlive this.
    _place: Arc<OwnedSemaphorePermit>,
}

impl ShardArchiver {
    /// `boundary` is the state at the end of `log`; another one is refused.
    pub async fn new(log: ManifestLog, boundary: ShardState, settings: Settings) -> Result<Self> {
        let shard = log.shard();
        let tip = log.tip();
        if boundary.end() != tip.end || boundary.chain() != tip.chain {
            return Err(Error::Cancelled {
                shard,
                reason: format!(
                    "the state at index {} is not the one at the archive's end {}",
                    boundary.end(),
                    tip.end
                ),
            });
        }
        let last =
            log.rows().snapshot_at(tip.end).await.map_err(|source| Error::Archive { shard, source })?;
        let last_snapshot = last.map(|row| Snapshotted { index: row.index, bytes: row.bytes });
        let boundary = Arc::new(boundary);
        Ok(Self { shard, log, boundary, settings, since_snapshot: 0, last_snapshot, alone: None })
    }

    pub const fn shard(&self) -> ShardId {
        self.shard
    }

    /// The end of the archived history.
    pub fn end(&self) -> Index {
        self.boundary.end()
    }

    /// The state at the end of the archived history.
    pub const fn boundary(&self) -> &Arc<ShardState> {
        &self.boundary
    }

    /// The number of the latest manifest.
    pub fn manifest(&self) -> Option<ManifestNumber> {
        self.log.next_number().previous()
    }

    /// The index of the latest snapshot that this branch has.
    pub fn last_snapshot(&self) -> Option<Index> {
        self.last_snapshot.map(|last| last.index)
    }

    /// Archives every committed entry before `through`, in as many segments as it takes.
    ///
    /// Segments are built and uploaded several at a time, and committed in order; `committed` is given the state at
    /// the end of the archived history after each commit. Where the log holds an entry that can't be archived, everything before it
    /// is, and then that is the error. When the future is dropped or fails, what was committed stays and
    /// [`ShardArchiver::end`] says up to where; objects without a manifest are left for [`crate::collect_orphans`].
    pub async fn cut(
        &mut self,
        wal: &Wal,
        through: Index,
        committed: impl Fn(&Arc<ShardState>) + Send,
    ) -> Result<Cut> {
        let mut cut = Cut::default();
        if self.boundary.end() < through {
            // Also before anything is uploaded: each attempt would leave its segments where they do not belong.
            self.check_store().await.map_err(|source| Error::Archive { shard: self.shard, source })?;
        }
        let mut uploads: VecDeque<Upload> = VecDeque::new();
        let mut ahead = Arc::clone(&self.boundary);
        // What ends the log for this cut, until the segments before it are committed.
        let mut obstacle = None;
        loop {
            // Build the next segment while earlier ones travel; commit the first when there is no room for more.
            let permit = if obstacle.is_none() && ahead.end() < through {
                match Arc::clone(&self.settings.uploads).try_acquire_owned() {
                    Ok(permit) => Some(permit),
                    // Others have all places: wait only if nothing of this shard is under way.
                    Err(_) if uploads.is_empty() => {
                        let permit = Arc::clone(&self.settings.uploads).acquire_owned().await;
                        Some(permit.expect("the semaphore is never closed"))
                    }
                    Err(_) => None,
                }
            } else {
                None
            };
            if let Some(permit) = permit {
                match self.build(wal, &ahead, through).await {
                    Ok(built) => {
                        duramen_failpoint::reached(Point::CutBuilt);
                        ahead = Arc::clone(&built.state);
                        uploads.push_back(self.upload(built, permit));
                    }
                    Err(error) => obstacle = Some(error),
                }
            } else if let Some(first) = uploads.pop_front() {
                self.commit(first, &mut cut).await?;
                committed(&self.boundary);
            } else {
                break;
            }
        }
        if let Some(error) = obstacle {
            return Err(error);
        }
        let is_small = self.last_snapshot.is_none_or(|last| last.bytes <= SMALL_SNAPSHOT);
        let due = if is_small { SEGMENTS_PER_SMALL_SNAPSHOT } else { SEGMENTS_PER_SNAPSHOT };
        if self.since_snapshot >= due {
            self.snapshot().await?;
        }
        Ok(cut)
    }

    /// Makes the segment that follows `state`.
    async fn build(&self, wal: &Wal, state: &Arc<ShardState>, through: Index) -> Result<Built> {
        let (recipe, wal, state) = (self.recipe(), wal.clone(), Arc::clone(state));
        let work = move || build(&wal, ShardState::clone(&state), through, &recipe);
        let built = self.settings.blocking.run_in_background(work).instrument(traced!("build")).await;
        built.map_err(|error| Error::Cancelled { shard: self.shard, reason: error.to_string() })?
    }

    /// Sends a segment on its way.
    fn upload(&self, built: Built, permit: OwnedSemaphorePermit) -> Upload {
        let Built { object, state } = built;
        let bytes = i64::try_from(object.facts.bytes).unwrap_or(i64::MAX);
        let span = traced!("upload", segment = %object.facts.identity.segment, bytes);
        let (log, place) = (self.log.clone(), Arc::new(permit));
        let kept = Arc::clone(&place);
        let work = async move {
            let row = upload(&log, object).await;
            drop(kept);
            row
        };
        Upload { task: tokio::spawn(work.instrument(span)), state, _place: place }
    }

    /// Makes sure that nobody else has written the shard: who closes it speaks for everything that is in the archive of it. Asks
    /// the store unless it did so less than `every` ago.
    ///
    /// Another one's manifest is an error as if it had won against one of this archiver; [`ShardArchiver::reload`] says whose it is.
    pub async fn check_alone(&mut self, every: Duration) -> Result<()> {
        let shard = self.shard;
        let archive = |source| Error::Archive { shard, source };
        let now = self.log.store().clock().monotonic();
        if self.alone.is_some_and(|alone| now.saturating_sub(alone) < every) {
            return Ok(());
        }
        let next = self.log.next_number();
        // What an earlier look found is still to be answered for if nothing was begun anew since.
        let found = self.log.refresh_own().await.map_err(archive)?;
        if found == 0 && self.log.tip().end == self.end() {
            self.alone = Some(now);
            return Ok(());
        }
        let store = self.log.store();
        let key = ObjectKey::Manifest { branch: self.log.branch().clone(), shard: self.shard, number: next };
        Err(archive(duramen_archive::Error::Lost {
            key: key.to_string().into(),
            url: Arc::clone(store.url()),
        }))
    }

    fn recipe(&self) -> Recipe {
        let settings = &self.settings;
        Recipe {
            identity: SegmentIdentity {
                archive: settings.archive,
                branch: self.log.branch().clone(),
                shard: self.shard,
                segment: SegmentId::from_random(self.log.store().random().bytes16()),
            },
            max_bytes: settings.segment_bytes,
            compression: settings.compression,
            level: settings.level,
            threads: settings.threads,
        }
    }

    async fn commit(&mut self, upload: Upload, cut: &mut Cut) -> Result<()> {
        let shard = self.shard;
        let row =
            upload.task.await.map_err(|error| Error::Cancelled { shard, reason: error.to_string() })??;
        cut.segments += 1;
        cut.bytes += row.bytes;
        cut.entries += row.end.since(row.first);
        cut.records += row.records;
        let edit = Edit { rows: vec![row], snapshots: Vec::new() };
        let manifest = i64::try_from(self.log.next_number().get()).unwrap_or(i64::MAX);
        self.commit_next(edit)
            .instrument(traced!("manifest", manifest))
            .await
            .map_err(|source| Error::Archive { shard, source })?;
        self.boundary = upload.state;
        self.since_snapshot += 1;
        Ok(())
    }

    /// Commits the next manifest, if the store still holds what it goes on from.
    async fn commit_next(&self, edit: Edit) -> duramen_archive::Result<()> {
        self.check_store().await?;
        self.log.commit(self.settings.committer, edit).await.map(drop)
    }

    /// Makes sure that the store still holds what this archiver goes on from: in one that was emptied, or that another was put
    /// in place of, a manifest would prove nothing, and what it names would count as archived.
    async fn check_store(&self) -> duramen_archive::Result<()> {
        if self.manifest().is_some() {
            return self.log.check_end().await;
        }
        let (store, branch) = (self.log.store(), self.log.branch());
        let reason = match Owner::read(store, branch).await? {
            Some(owner) if owner.cluster == self.settings.committer.cluster => return Ok(()),
            Some(owner) => format!(
                "the branch is written by cluster {}: another archive took this one's place",
                owner.cluster
            ),
            None => "the branch's owner was there and is gone: the store was emptied, or is another one"
                .to_owned(),
        };
        Err(duramen_archive::Error::Gap { branch: branch.clone(), shard: self.shard, reason })
    }

    /// Writes a snapshot of the state at the archived end and commits it; `None` if the last one is as good.
    pub async fn snapshot(&mut self) -> Result<Option<Snapshotted>> {
        let shard = self.shard;
        let archive = |source| Error::Archive { shard, source };
        let index = self.end();
        if index == Index::ZERO || self.last_snapshot() == Some(index) {
            return Ok(None);
        }
        let snapshot = Snapshot {
            archive: self.settings.archive,
            branch: self.log.branch().clone(),
            state: ShardState::clone(&self.boundary),
        };
        self.check_store().await.map_err(archive)?;
        let cancelled = |error: JoinError| Error::Cancelled { shard, reason: error.to_string() };
        let key = snapshot.key();
        let blocking = self.settings.blocking;
        let encode = move || {
            let bytes = snapshot.encode();
            (snapshot.row(&bytes), bytes, snapshot)
        };
        let (mut row, object, snapshot) = blocking.run(encode).await.map_err(cancelled)?;
        match self.log.store().create(&key, object).await {
            // One whose manifest was never written. Another release may have compressed the same state otherwise.
            Err(exists @ duramen_archive::Error::Exists(_)) => {
                let there = self.log.store().get(&key, MAX_PUT_BYTES).await.map_err(archive)?;
                let compare = move || {
                    let same = Snapshot::decode(&there).is_ok_and(|found| found == snapshot);
                    same.then(|| snapshot.row(&there))
                };
                row = blocking.run(compare).await.map_err(cancelled)?.ok_or_else(|| archive(exists))?;
            }
            created => created.map_err(archive)?,
        }
        duramen_failpoint::reached(Point::SnapshotCreated);
        let bytes = row.bytes;
        let edit = Edit { rows: Vec::new(), snapshots: vec![row] };
        self.commit_next(edit).await.map_err(archive)?;
        duramen_failpoint::reached(Point::SnapshotCommitted);
        self.since_snapshot = 0;
        self.last_snapshot = Some(Snapshotted { index, bytes });
        Ok(self.last_snapshot)
    }

    /// Begins again from what the store says: after another writer's manifest won, or a commit whose outcome is
    /// unknown. [`Error::Rival`] where what the store says is not `wal`'s history; this archiver stays as it was then.
    pub async fn reload(&mut self, wal: &Wal, view: &BranchView, history: &History) -> Result<()> {
        let shard = self.shard;
        let archive = |source| Error::Archive { shard, source };
        self.log.refresh().await.map_err(archive)?;
        check_own(wal, self.log.branch(), shard, self.log.tip())?;
        let shard_view = view.shard(shard).await.map_err(archive)?;
        let boundary = history.state_at(&shard_view, shard_view.tip().end).await;
        let boundary = boundary.map_err(|source| Error::History { shard, source })?;
        *self = Self::new(self.log.clone(), boundary, self.settings.clone()).await?;
        Ok(())
    }
}

/// Reads the latest manifest back: everything before the returned index may be purged locally.
///
/// Needs no archiver: one that is at work has its history as far as it is committed in the same `log`.
pub async fn confirm(log: &ManifestLog) -> Result<Index> {
    let Some(number) = log.next_number().previous() else { return Ok(log.start().end) };
    log.confirm(number).await.map_err(|source| Error::Archive { shard: log.shard(), source })
}

/// Puts a segment into the store and reads its end back; then a manifest may name it.
async fn upload(log: &ManifestLog, object: SegmentObject) -> Result<SegmentRow> {
    let shard = log.shard();
    let row = object.facts.row();
    let key = row.key(log.branch(), shard);
    log.store().create(&key, object).await.map_err(|source| Error::Archive { shard, source })?;
    duramen_failpoint::reached(Point::UploadVerified);
    Ok(row)
}

#[cfg(test)]
mod tests;
