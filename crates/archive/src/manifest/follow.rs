//! Reads manifests in order, and distinguishes a missing manifest from the end of the manifest log.

use std::pin::pin;

use duramen_types::{BranchName, DecodeError, ManifestNumber, ShardId};
use futures::{Stream, TryStreamExt as _};

use super::format::{MAX_MANIFEST_BYTES, Manifest};
use super::log::{LogOptions, ManifestLog};
use super::state::{HistoryPoint, LogState};
use crate::paths::ShardFolder;
use crate::relocation::Relocation;
use crate::{AccessProblem, Error, ObjectKey, Result, Store};

/// How many manifests are fetched at once.
const MAX_CONCURRENT_READS: usize = 8;

impl ManifestLog {
    /// Reads the newest checkpoint and every manifest after it. `start` is where the branch begins.
    ///
    /// A corrupt checkpoint is skipped with a warning, because an older checkpoint and more manifests give the same state. Fails with
    /// [`Error::MissingManifest`] if a manifest is missing although a later manifest, or a checkpoint that covers it, exists.
    pub async fn open(
        store: &Store,
        branch: &BranchName,
        shard: ShardId,
        start: HistoryPoint,
        options: LogOptions,
    ) -> Result<Self> {
        let log = Self::open_readable(store, branch, shard, start, options).await?;
        log.check_whole()?;
        Ok(log)
    }

    /// Like [`ManifestLog::open`], but stops at the first unreadable manifest. [`ManifestLog::check_whole`] reports whether the end was
    /// reached.
    pub async fn open_readable(
        store: &Store,
        branch: &BranchName,
        shard: ShardId,
        start: HistoryPoint,
        options: LogOptions,
    ) -> Result<Self> {
        let log = Self::at_start(store, branch, shard, start, options);
        let (newest_checkpoint, newest) = log.newest_checkpoint(None).await?;
        let mut state = newest_checkpoint.unwrap_or_else(|| LogState::new(start));
        log.catch_up(&mut state).await?;
        // Even a corrupt checkpoint proves, by its key, that the manifest log was at least that long.
        if let Some(newest) = newest.filter(|newest| state.next <= *newest && state.obstacle.is_none()) {
            state.obstacle = Some(log.missing(state.next, &log.checkpoint_key(newest)));
        }
        log.publish(state);
        Ok(log)
    }

    /// Reads a manifest log that has ended early again, because an operator may have put an object back. Nothing changes unless that gets
    /// further.
    pub(crate) async fn reopen(&self) {
        let _advancing = self.shared.advancing.lock().await;
        let open =
            Self::open_readable(self.store(), self.branch(), self.shard(), self.start(), self.shared.options);
        if let Ok(log) = Box::pin(open).await
            && log.next_number() > self.next_number()
        {
            self.publish((*log.state()).clone());
        }
    }

    /// Fails with the cause if any committed manifest could not be read.
    pub fn check_whole(&self) -> Result<()> {
        self.state().check_whole()
    }

    /// Applies the manifests that other writers have committed since the last read, and returns their number.
    ///
    /// Fails with [`Error::Gap`] if manifests that were read before have disappeared, and with [`Error::MissingManifest`] if a manifest is
    /// missing although later ones exist.
    pub async fn refresh(&self) -> Result<u64> {
        let _advancing = self.shared.advancing.lock().await;
        let mut state = (*self.state()).clone();
        let before = state.next;
        // A long-lived reader adopts the pages of the writer's checkpoints to bound its memory.
        if state.tail.len() > self.shared.options.rows_per_page.saturating_mul(2)
            && let (Some(newer), _) = self.newest_checkpoint(state.uncovered.previous()).await?
        {
            state = newer;
        }
        self.catch_up(&mut state).await?;
        if state.next < before {
            return Err(self.gap(format!("manifest {} has disappeared", state.next)));
        }
        let found = state.next.since(before);
        // A fence is not remembered, so that the rows before it stay readable, and the writer resumes if the move is aborted.
        let moved = state.obstacle.take_if(|error| error.access_problem() == Some(AccessProblem::Moved));
        self.publish(state);
        self.check_whole()?;
        moved.map_or(Ok(found), Err)
    }

    /// Like [`ManifestLog::refresh`], but treats the first absent manifest as the end, so it costs one request if nothing is new.
    ///
    /// This is meant for the writer, which has already read the whole manifest log and checks often for a competing writer.
    pub async fn refresh_own(&self) -> Result<u64> {
        let _advancing = self.shared.advancing.lock().await;
        let mut state = (*self.state()).clone();
        let before = state.next;
        self.apply_present(&mut state).await?;
        let found = state.next.since(before);
        self.publish(state);
        Ok(found)
    }

    /// Reads one manifest; `None` if it does not exist.
    pub async fn read(&self, number: ManifestNumber) -> Result<Option<Manifest>> {
        let key = self.manifest_key(number);
        match self.shared.store.get_if_present(&key, MAX_MANIFEST_BYTES).await? {
            Some(bytes) => {
                Manifest::decode(&bytes).map(Some).map_err(|error| match Relocation::from_marker(&bytes) {
                    Some(relocation) => relocation.error(&self.shared.store),
                    None => self.shared.store.unreadable(&key, error),
                })
            }
            None => Ok(None),
        }
    }

    /// Applies all following manifests. If one is unreadable, records the error in `state.obstacle`.
    async fn catch_up(&self, state: &mut LogState) -> Result<()> {
        state.obstacle = None;
        match self.apply_listed(state).await {
            Err(error) if error.is_unreadable() => {
                state.obstacle = Some(error);
                Ok(())
            }
            applied => applied,
        }
    }

    /// Applies the manifests that a listing shows.
    ///
    /// Manifests are created in order, so a listed manifest was written after all its predecessors. A predecessor that is absent at that
    /// point is lost, and not merely late.
    async fn apply_listed(&self, state: &mut LogState) -> Result<()> {
        let read = async |number| Ok((number, self.read(number).await?));
        let mut reads = pin!(self.listed(state.next).map_ok(read).try_buffered(MAX_CONCURRENT_READS));
        while let Some((number, manifest)) = reads.try_next().await? {
            if number > state.next {
                // The listing may be stale.
                self.apply_present(state).await?;
            }
            let Some(manifest) = manifest.filter(|_| number >= state.next) else { continue };
            if number == state.next {
                self.apply(state, &manifest)?;
            } else if manifest.number < state.next {
                let key = self.manifest_key(number);
                let copy = manifest.number;
                tracing::warn!(%key, "ignoring a stray copy of manifest {copy}");
            } else {
                return Err(self.missing(state.next, &self.manifest_key(number)));
            }
        }
        self.apply_present(state).await
    }

    /// Applies manifests until one is absent.
    async fn apply_present(&self, state: &mut LogState) -> Result<()> {
        while let Some(manifest) = self.read(state.next).await? {
            self.apply(state, &manifest)?;
        }
        Ok(())
    }

    fn apply(&self, state: &mut LogState, manifest: &Manifest) -> Result<()> {
        // Derive the key from the state, because the manifest's own number may be the corrupt field.
        let key = self.manifest_key(state.next);
        let damaged = |reason| self.shared.store.unreadable(&key, DecodeError::invalid("manifest", reason));
        state.apply(manifest).map_err(damaged)
    }

    /// The numbers of the manifests from `first` on, in order.
    fn listed(&self, first: ManifestNumber) -> impl Stream<Item = Result<ManifestNumber>> + use<> {
        let folder = ShardFolder::Manifest.prefix(&self.shared.branch, self.shared.shard);
        let after = first.previous().map(|number| self.manifest_key(number).to_string());
        let listed = self.shared.store.list(&folder, after.as_deref());
        listed.try_filter_map(async |object| {
            Ok(match object.key {
                Some(ObjectKey::Manifest { number, .. }) => Some(number),
                _ => None,
            })
        })
    }

    fn missing(&self, number: ManifestNumber, later: &ObjectKey) -> Error {
        let url = std::sync::Arc::clone(self.shared.store.url());
        let key = self.manifest_key(number).to_string();
        let later = later.to_string();
        Error::MissingManifest { key: key.into(), later: later.into(), url }
    }
}
