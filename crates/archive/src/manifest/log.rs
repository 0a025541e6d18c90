//! Opening, following and committing to the manifest log of one shard of one branch.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use duramen_failpoint::{Point, Rule, Tuning};
use duramen_types::{BranchName, DecodeError, FeatureLevel, Index, ManifestNumber, ShardId};
use parking_lot::{Mutex, RwLock};
use tokio::sync::Mutex as AsyncMutex;

use super::base::Base;
use super::checkpoint::PageCache;
use super::format::{Committer, MAX_ROWS_PER_MANIFEST, MAX_ROWS_PER_PAGE, Manifest};
use super::row::{SegmentRow, SnapshotRow};
use super::rows::Rows;
use super::state::{HistoryPoint, LogState};
use crate::retention_horizon::HorizonTracker;
use crate::{Error, Floor, ObjectKey, Result, Store};

/// Checkpoint settings of a manifest log. The defaults are the values that the format specifies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogOptions {
    /// A checkpoint is written after this many manifests. Default: 256.
    pub checkpoint_every: u64,
    /// How many rows a page holds, at most 4,096. Default: 4,096.
    pub rows_per_page: usize,
}

impl Default for LogOptions {
    fn default() -> Self {
        if Tuning::SmallCheckpoints.is_on() {
            return Self { checkpoint_every: 3, rows_per_page: 2 };
        }
        Self { checkpoint_every: 256, rows_per_page: MAX_ROWS_PER_PAGE }
    }
}

/// The contents of one new manifest. It must not be empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Edit {
    /// Segments that are already uploaded, in index order. The first must start at the end of the history.
    pub rows: Vec<SegmentRow>,
    /// Snapshots that are already uploaded.
    pub snapshots: Vec<SnapshotRow>,
}

/// The manifest log of one shard of one branch. Cheap to clone; all clones see the same state.
///
/// Dropping any of its futures leaves it usable. A dropped commit may still have taken effect; call [`ManifestLog::refresh`] to find out.
#[derive(Clone)]
pub struct ManifestLog {
    pub(super) shared: Arc<LogInner>,
}

pub(super) struct LogInner {
    pub store: Store,
    pub branch: BranchName,
    pub shard: ShardId,
    pub start: HistoryPoint,
    pub options: LogOptions,
    pub pages: Mutex<PageCache>,
    pub horizons: Arc<HorizonTracker>,
    state: RwLock<Arc<LogState>>,
    /// Held while the state is being advanced, by a commit or a refresh.
    pub advancing: AsyncMutex<()>,
}

impl ManifestLog {
    /// Creates a manifest log at its start point, without reading the store.
    pub(crate) fn at_start(
        store: &Store,
        branch: &BranchName,
        shard: ShardId,
        start: HistoryPoint,
        options: LogOptions,
        horizons: Arc<HorizonTracker>,
    ) -> Self {
        let rows_per_page = options.rows_per_page.clamp(1, MAX_ROWS_PER_PAGE);
        let options = LogOptions { checkpoint_every: options.checkpoint_every.max(1), rows_per_page };
        let shared = LogInner {
            store: store.clone(),
            branch: branch.clone(),
            shard,
            start,
            options,
            pages: Mutex::default(),
            horizons,
            state: RwLock::new(Arc::new(LogState::new(start))),
            advancing: AsyncMutex::new(()),
        };
        Self { shared: Arc::new(shared) }
    }

    pub fn branch(&self) -> &BranchName {
        &self.shared.branch
    }

    pub fn shard(&self) -> ShardId {
        self.shared.shard
    }

    pub fn store(&self) -> &Store {
        &self.shared.store
    }

    /// Where this branch's part of the history begins.
    pub fn start(&self) -> HistoryPoint {
        self.shared.start
    }

    /// Returns an immutable view of the current rows. Later commits do not affect it.
    pub fn rows(&self) -> Rows {
        Rows::new(self.clone(), self.state())
    }

    /// Like [`Self::rows`], but with exactly the base that `floor` names, and without a fallback to replaced objects.
    pub fn rows_at(&self, floor: &Floor) -> Rows {
        let falls_back = false;
        self.rows().with_base(
            floor.base(self.branch(), self.shard()).map(|base| Base::new(base, floor.swept(), falls_back)),
        )
    }

    /// The point up to which the history is archived.
    pub fn tip(&self) -> HistoryPoint {
        self.state().tip
    }

    /// The feature level of the newest manifest.
    pub fn level(&self) -> FeatureLevel {
        self.state().level
    }

    /// The number that the next manifest gets.
    pub fn next_number(&self) -> ManifestNumber {
        self.state().next
    }

    /// Commits `edit` as the next manifest. On `Ok`, the edit is durable and permanently part of the history.
    ///
    /// - [`Error::Discontinuous`]: the edit does not continue the history. Nothing was written.
    /// - [`Error::Lost`]: another writer took this number, or a base covers it. Refresh, and start again from the new end.
    /// - After a retryable error, the outcome is unknown until the next refresh.
    ///
    /// A manifest log that cannot be read to its end rejects all commits.
    pub async fn commit(&self, committer: Committer, edit: Edit) -> Result<ManifestNumber> {
        self.commit_at(FeatureLevel::BASE, committer, edit).await
    }

    /// Like [`Self::commit`], for a shard that is at `level` after the edit. A manifest never gets a lower level than its predecessor.
    pub async fn commit_at(
        &self,
        level: FeatureLevel,
        committer: Committer,
        edit: Edit,
    ) -> Result<ManifestNumber> {
        let _advancing = self.shared.advancing.lock().await;
        let before = self.state();
        let mut state = (*before).clone();
        state.check_whole()?;
        let number = state.next;
        let manifest = Manifest {
            number,
            nonce: uuid::Uuid::from_bytes(self.shared.store.random().bytes16()),
            committer,
            created: self.shared.store.clock().now(),
            previous_end: state.tip.end,
            previous_chain: state.tip.chain,
            rows: edit.rows.into_iter().map(Arc::new).collect(),
            snapshots: edit.snapshots,
            checkpoint: state.uncovered.previous(),
            level: level.max(state.level),
        };
        self.check(&manifest)?;
        let end = state.tip.end;
        state.apply(&manifest).map_err(|reason| self.discontinuous(end, reason))?;
        let key = self.manifest_key(number);
        match self.shared.store.create(&key, manifest.encode()).await {
            Ok(()) => {}
            Err(Error::Exists(at)) => return Err(Error::Lost { key: at.key, url: at.url }),
            Err(error) => return Err(error),
        }
        duramen_failpoint::reached(Point::ManifestCreated);
        if Rule::WriterCheck.applies() {
            // A sweep may have freed this number while the writer was paused. No reader would see such a manifest.
            state.base = self.newest_base().await?;
            if state.base.as_ref().is_some_and(|base| number <= base.reference.manifest) {
                return Err(Error::Lost { key: key.to_string().into(), url: Arc::clone(self.store().url()) });
            }
        }
        self.publish(state);
        self.checkpoint_if_due(&before, &manifest).await;
        Ok(number)
    }

    /// Reads a committed manifest back from the store, compares it with the in-memory state, and returns its end index. The entries in this
    /// manifest's rows may then be purged from other storage.
    pub async fn confirm(&self, number: ManifestNumber) -> Result<Index> {
        let end = self.tip().end;
        match self.compare(number).await {
            Err(error) => Ok(self.end_of_base_with(number, error).await?.min(end)),
            confirmed => confirmed,
        }
    }

    /// Excuses the `error` about a manifest if the newest base covers that manifest, and returns the end of the base.
    async fn end_of_base_with(&self, number: ManifestNumber, error: Error) -> Result<Index> {
        if !error.is_damage() {
            return Err(error);
        }
        let Some(base) = self.newest_base().await?.filter(|base| number <= base.reference.manifest) else {
            return Err(error);
        };
        // A cached horizon doesn't show that the store still holds this archive.
        match self.store().size(&base.reference.key(self.branch(), self.shard())).await {
            Err(absent) if absent.is_missing() => Err(error),
            found => found.map(|_| base.reference.tip.end),
        }
    }

    async fn compare(&self, number: ManifestNumber) -> Result<Index> {
        let key = self.manifest_key(number);
        let state = self.state();
        let Some(manifest) = self.read(number).await? else {
            return Err(self.gap(format!("manifest {number} was committed, but is missing")));
        };
        if let Some(Range { start, end }) = self.find_unknown_segment(&state, &manifest).await? {
            let reason = format!("its segment {start}..{end} differs from the one that was committed");
            return Err(self.shared.store.unreadable(&key, DecodeError::invalid("manifest", reason)));
        }
        if number.next() == state.next {
            // This also checks a manifest without rows, which records only the previous end.
            self.check_last(&state, &manifest)?;
        }
        Ok(manifest.end().0)
    }

    /// The entries of the first segment that `manifest` lists, and `state` doesn't. A manifest that a base covers has none.
    async fn find_unknown_segment(
        &self,
        state: &Arc<LogState>,
        manifest: &Manifest,
    ) -> Result<Option<Range<Index>>> {
        let rows = Rows::new(self.clone(), Arc::clone(state));
        if rows.base().is_some_and(|base| manifest.number <= base.manifest) {
            return Ok(None);
        }
        for row in &manifest.rows {
            if rows.containing(row.first).await?.as_ref() != Some(row) {
                return Ok(Some(row.first..row.end));
            }
        }
        Ok(None)
    }

    /// Whether the store has other segments under the number of the last manifest that was read, because a writer has uploaded lost
    /// entries again. The remembered segments may then not exist. A missing or corrupt manifest is left to the other checks.
    #[doc(hidden)]
    pub async fn is_end_rewritten(&self) -> Result<bool> {
        let state = self.state();
        let Some(last) = state.next.previous() else { return Ok(false) };
        let differs = async {
            let Some(manifest) = self.read(last).await? else { return Ok(false) };
            Ok(manifest.number == last && self.find_unknown_segment(&state, &manifest).await?.is_some())
        };
        match differs.await {
            Err(error) if Error::is_unreadable(&error) => Ok(false),
            differs => differs,
        }
    }

    /// Checks that the last manifest that was read is still in the store. Fails with [`Error::Gap`] if it is gone or belongs to another
    /// history. An empty manifest log always passes, and so does one whose last manifest a base covers.
    pub async fn check_end(&self) -> Result<()> {
        let state = self.state();
        let Some(last) = state.next.previous() else { return Ok(()) };
        let checked = match self.read(last).await? {
            Some(manifest) => self.check_last(&state, &manifest),
            None => Err(self.gap(format!(
                "manifest {last} has disappeared, so the object store was emptied or replaced; put back all objects of which you have a \
                 copy, and then run `duramenctl archive flush`"
            ))),
        };
        match checked {
            Err(error) => Box::pin(self.end_of_base_with(last, error)).await.map(drop),
            checked => checked,
        }
    }

    fn check_last(&self, state: &LogState, manifest: &Manifest) -> Result<()> {
        if manifest.end() == (state.tip.end, state.tip.chain) {
            return Ok(());
        }
        let number = manifest.number;
        Err(self
            .gap(format!("manifest {number} belongs to a different history, so this archive was replaced by another archive")))
    }

    fn check(&self, manifest: &Manifest) -> Result<()> {
        let rows = manifest.rows.len();
        let snapshots = manifest.snapshots.len();
        if rows == 0 && snapshots == 0 {
            return Err(self.discontinuous(manifest.previous_end, "a manifest must not be empty".to_owned()));
        }
        if rows > MAX_ROWS_PER_MANIFEST || snapshots > MAX_ROWS_PER_MANIFEST {
            let reason = format!(
                "a manifest can have at most {MAX_ROWS_PER_MANIFEST} rows, not {}",
                rows.max(snapshots)
            );
            return Err(self.discontinuous(manifest.previous_end, reason));
        }
        Ok(())
    }

    fn discontinuous(&self, end: Index, reason: String) -> Error {
        Error::Discontinuous { branch: self.shared.branch.clone(), shard: self.shared.shard, end, reason }
    }

    pub(super) fn gap(&self, reason: String) -> Error {
        Error::Gap { branch: self.shared.branch.clone(), shard: self.shared.shard, reason }
    }

    pub(super) fn manifest_key(&self, number: ManifestNumber) -> ObjectKey {
        ObjectKey::Manifest { branch: self.shared.branch.clone(), shard: self.shared.shard, number }
    }

    pub(super) fn state(&self) -> Arc<LogState> {
        Arc::clone(&self.shared.state.read())
    }

    pub(super) fn publish(&self, state: LogState) {
        debug_assert!(
            state.base.as_ref().is_none_or(|base| base.reference.manifest < state.next),
            "the base is ahead of the manifests"
        );
        *self.shared.state.write() = Arc::new(state);
    }
}

impl fmt::Debug for ManifestLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LogInner { branch, shard, .. } = &*self.shared;
        f.debug_struct("ManifestLog")
            .field("branch", branch)
            .field("shard", shard)
            .field("tip", &self.tip())
            .finish()
    }
}
