//! The writer of one shard's archived history.

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use duramen_archive::{
    Blocking, BranchView, Committer, Edit, History, ManifestLog, ObjectKey, Owner, SegmentIdentity,
    SegmentObject, SegmentRow, Snapshot,
};
use duramen_failpoint::Point;
use duramen_state::ShardState;
use duramen_types::{ArchiveId, Compression, FeatureLevel, Index, ManifestNumber, SegmentId, ShardId};
use duramen_wal::Wal;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinHandle;
use tracing::Instrument as _;

use crate::build::{BuiltSegment, SegmentSpec, build};
use crate::snapshot_interval::SinceSnapshot;
use crate::{Error, Result, check_own};

/// Creates a span that is used only for distributed traces, which a node exports if a collector is configured.
macro_rules! traced {
    ($($rest:tt)*) => { tracing::trace_span!(target: "duramen::trace", $($rest)*) };
}

/// The settings for archiving a shard.
#[derive(Debug, Clone)]
pub struct Settings {
    pub archive: ArchiveId,
    pub committer: Committer,
    /// The largest segment object, in bytes.
    pub segment_bytes: u64,
    /// The compression for streams that don't configure their own.
    pub compression: Compression,
    /// The zstd level.
    pub level: i32,
    /// Threads that compress one segment.
    pub threads: NonZeroUsize,
    /// Where segments are built and snapshots encoded.
    pub blocking: Blocking,
    /// Limits the segments that are built but not yet committed, across all shards. Each is held in memory until it is uploaded.
    pub uploads: Arc<Semaphore>,
}

/// The totals that one [`ShardArchiver::cut`] archived.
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

/// Archives one shard: splits its WAL entries into segments, uploads them, and commits them in order.
///
/// Only one archiver should exist for a shard of a branch at a time. If two run at once, one manifest wins, and the other archiver gets an
/// error and must be reloaded.
#[derive(Debug)]
pub struct ShardArchiver {
    shard: ShardId,
    log: ManifestLog,
    /// The state exactly at the end of the archived history.
    boundary: Arc<ShardState>,
    settings: Settings,
    since_snapshot: SinceSnapshot,
    last_snapshot: Option<Snapshotted>,
    /// The monotonic time at which [`ShardArchiver::check_alone`] last found no other writer.
    last_writer_check: Option<Duration>,
}

/// A segment upload in flight.
struct Upload {
    task: JoinHandle<Result<SegmentRow>>,
    state: Arc<ShardState>,
    batches: u64,
    /// Held until the segment is committed, because a segment without a manifest is lost work after a kill and keeps its entries on the
    /// local disk. The upload task shares the permit, because it may outlive this value.
    _permit: Arc<OwnedSemaphorePermit>,
}

impl ShardArchiver {
    /// Creates an archiver. Fails unless `boundary` is the state at the end of `log`.
    pub async fn new(log: ManifestLog, boundary: ShardState, settings: Settings) -> Result<Self> {
        let shard = log.shard();
        let tip = log.tip();
        if boundary.end() != tip.end || boundary.chain() != tip.chain {
            return Err(Error::Cancelled {
                shard,
                reason: format!(
                    "the state at index {} doesn't match the end of the archive at index {}",
                    boundary.end(),
                    tip.end
                ),
            });
        }
        let rows = log.rows();
        let last = rows.snapshot_at(tip.end).await.map_err(|source| Error::Archive { shard, source })?;
        let last_snapshot = last.map(|row| Snapshotted { index: row.index, bytes: row.bytes });
        let replayed_from = last_snapshot.map_or(log.start().end, |last| last.index);
        let since_snapshot = SinceSnapshot::count(&rows, replayed_from).await;
        let boundary = Arc::new(boundary);
        Ok(Self { shard, log, boundary, settings, since_snapshot, last_snapshot, last_writer_check: None })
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

    /// Whether the manifest log has gone back, and [`Self::reload`] has not succeeded since.
    #[doc(hidden)]
    pub fn is_ahead_of_manifests(&self) -> bool {
        self.log.tip().end < self.end()
    }

    /// The number of the latest manifest.
    pub fn manifest(&self) -> Option<ManifestNumber> {
        self.log.next_number().previous()
    }

    /// The index of the latest snapshot that this branch has.
    pub fn last_snapshot(&self) -> Option<Index> {
        self.last_snapshot.map(|last| last.index)
    }

    /// Archives every committed entry before `through`, in as many segments as needed.
    ///
    /// Several segments are built and uploaded concurrently, and they are committed in order. After each commit, `committed` receives the
    /// state at the end of the archived history. If the WAL holds an entry that can't be archived, everything before it is archived, and
    /// then its error is returned.
    ///
    /// If the future is dropped or fails, the committed segments remain, and [`ShardArchiver::end`] returns their end. Objects without a
    /// manifest are left for [`crate::collect_orphans`].
    pub async fn cut(
        &mut self,
        wal: &Wal,
        through: Index,
        committed: impl Fn(&Arc<ShardState>) + Send,
    ) -> Result<Cut> {
        let mut cut = Cut::default();
        if self.boundary.end() < through {
            // Check before uploading as well as before committing. Otherwise each attempt would leave segments in the wrong store.
            self.check_store().await.map_err(|source| Error::Archive { shard: self.shard, source })?;
        }
        let mut uploads: VecDeque<Upload> = VecDeque::new();
        let mut ahead = Arc::clone(&self.boundary);
        // A build error, which is deferred until the segments before it are committed.
        let mut build_error = None;
        loop {
            // Build the next segment while earlier ones upload. If no permit is free, commit the oldest upload.
            let permit = if build_error.is_none() && ahead.end() < through {
                match Arc::clone(&self.settings.uploads).try_acquire_owned() {
                    Ok(permit) => Some(permit),
                    // No permit is free. Wait for one only if this shard has no upload in flight.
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
                    Err(error) => build_error = Some(error),
                }
            } else if let Some(first) = uploads.pop_front() {
                self.commit(first, &mut cut).await?;
                committed(&self.boundary);
            } else {
                break;
            }
        }
        if let Some(error) = build_error {
            return Err(error);
        }
        if self.since_snapshot.is_due(self.last_snapshot.map_or(0, |last| last.bytes)) {
            self.snapshot().await?;
        }
        Ok(cut)
    }

    /// Builds the segment that follows `state`.
    async fn build(&self, wal: &Wal, state: &Arc<ShardState>, through: Index) -> Result<BuiltSegment> {
        let spec = self.spec();
        let wal = wal.clone();
        let state = Arc::clone(state);
        let work = move || build(&wal, ShardState::clone(&state), through, &spec);
        let built = self.settings.blocking.run_in_background(work).instrument(traced!("build")).await;
        built.map_err(|error| Error::Cancelled { shard: self.shard, reason: error.to_string() })?
    }

    /// Starts uploading a segment in the background.
    fn upload(&self, built: BuiltSegment, permit: OwnedSemaphorePermit) -> Upload {
        let BuiltSegment { object, state, batches } = built;
        let bytes = i64::try_from(object.facts.bytes).unwrap_or(i64::MAX);
        let span = traced!("upload", segment = %object.facts.identity.segment, bytes);
        let log = self.log.clone();
        let shared_permit = Arc::new(permit);
        let task_permit = Arc::clone(&shared_permit);
        let work = async move {
            let row = upload(&log, object).await;
            drop(task_permit);
            row
        };
        Upload { task: tokio::spawn(work.instrument(span)), state, batches, _permit: shared_permit }
    }

    /// Checks that no other writer has committed to the shard, because a closed timestamp vouches for the shard's whole archived history.
    /// The store is queried at most once per `every`.
    ///
    /// Another writer's manifest gives the same error as losing a commit race. [`ShardArchiver::reload`] determines who wrote it.
    pub async fn check_alone(&mut self, every: Duration) -> Result<()> {
        let shard = self.shard;
        let archive = |source| Error::Archive { shard, source };
        let now = self.log.store().clock().monotonic();
        if self
            .last_writer_check
            .is_some_and(|last_writer_check| now.saturating_sub(last_writer_check) < every)
        {
            return Ok(());
        }
        let next = self.log.next_number();
        // Compare the ends too: manifests that an earlier check found remain an error until the archiver is reloaded.
        let found = self.log.refresh_own().await.map_err(archive)?;
        if found == 0 && self.log.tip().end == self.end() {
            self.last_writer_check = Some(now);
            return Ok(());
        }
        let store = self.log.store();
        let key = ObjectKey::Manifest { branch: self.log.branch().clone(), shard: self.shard, number: next };
        Err(archive(duramen_archive::Error::Lost {
            key: key.to_string().into(),
            url: Arc::clone(store.url()),
        }))
    }

    fn spec(&self) -> SegmentSpec {
        let settings = &self.settings;
        SegmentSpec {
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
        self.commit_next(upload.state.level(), edit)
            .instrument(traced!("manifest", manifest))
            .await
            .map_err(|source| Error::Archive { shard, source })?;
        self.boundary = upload.state;
        self.since_snapshot.add_segment(upload.batches);
        Ok(())
    }

    /// Commits the next manifest, after checking that the store still holds the history that it continues.
    async fn commit_next(&self, level: FeatureLevel, edit: Edit) -> duramen_archive::Result<()> {
        self.check_store().await?;
        self.log.commit_at(level, self.settings.committer, edit).await.map(drop)
    }

    /// Checks that the store still holds the history that this archiver continues.
    ///
    /// If the store was emptied or replaced, a new manifest there would be useless, yet its entries would count as archived.
    #[doc(hidden)]
    pub async fn check_store(&self) -> duramen_archive::Result<()> {
        if self.is_ahead_of_manifests() {
            let reason =
                format!("the manifests end at index {} instead of {}", self.log.tip().end, self.end());
            return Err(duramen_archive::Error::Gap {
                branch: self.log.branch().clone(),
                shard: self.shard,
                reason,
            });
        }
        if self.manifest().is_some() {
            return self.log.check_end().await;
        }
        let store = self.log.store();
        let branch = self.log.branch();
        let reason = match Owner::read(store, branch).await? {
            Some(owner) if owner.cluster == self.settings.committer.cluster => return Ok(()),
            Some(owner) => format!(
                "the branch is now written by cluster {}, so this archive was replaced by another archive",
                owner.cluster
            ),
            None => "the branch's owner object has disappeared, so the object store was emptied or replaced"
                .to_owned(),
        };
        Err(duramen_archive::Error::Gap { branch: branch.clone(), shard: self.shard, reason })
    }

    /// Writes and commits a snapshot of the state at the archived end. Returns `None` if the history is empty or already has that snapshot.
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
        let uploaded = snapshot.upload(self.log.store(), self.settings.blocking).await;
        let cancelled =
            || Error::Cancelled { shard, reason: "encoding a snapshot was interrupted".to_owned() };
        let row = uploaded.ok_or_else(cancelled)?.map_err(archive)?;
        duramen_failpoint::reached(Point::SnapshotCreated);
        let bytes = row.bytes;
        let edit = Edit { rows: Vec::new(), snapshots: vec![row] };
        self.commit_next(self.boundary.level(), edit).await.map_err(archive)?;
        duramen_failpoint::reached(Point::SnapshotCommitted);
        self.since_snapshot = SinceSnapshot::default();
        self.last_snapshot = Some(Snapshotted { index, bytes });
        Ok(self.last_snapshot)
    }

    /// Reloads the archiver from the store. Call it after another writer's manifest has won, or after a commit with an unknown outcome.
    ///
    /// Fails with [`Error::Rival`] if the archived history is not `wal`'s history. The archiver's boundary is then unchanged.
    pub async fn reload(&mut self, wal: &Wal, view: &BranchView, history: &History) -> Result<()> {
        let shard = self.shard;
        let archive = |source| Error::Archive { shard, source };
        self.log.refresh().await.map_err(archive)?;
        check_own(wal, self.log.branch(), shard, self.log.tip())?;
        let end = view.end(shard).await.map_err(archive)?.end;
        let boundary = history.state_of(view, shard, end).await;
        let boundary = boundary.map_err(|source| Error::History { shard, source })?;
        *self = Self::new(self.log.clone(), boundary, self.settings.clone()).await?;
        Ok(())
    }
}

/// Reads the latest manifest back. Every entry before the returned index may then be purged locally.
///
/// This needs no archiver, because a running archiver shares its committed history through the same `log`.
pub async fn confirm(log: &ManifestLog) -> Result<Index> {
    let Some(number) = log.next_number().previous() else { return Ok(log.start().end) };
    log.confirm(number).await.map_err(|source| Error::Archive { shard: log.shard(), source })
}

/// Uploads a segment and reads its last bytes back. Only then may a manifest refer to it.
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
