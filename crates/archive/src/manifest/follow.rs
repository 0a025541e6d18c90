//! Reads manifests in order, and distinguishes a missing manifest from the end of the manifest log.
//!
//! A sweep deletes manifests, and a paused writer may reuse their numbers. So manifests count only if the horizon that is the newest
//! **after** they were read has no base that covers them.

use std::pin::pin;
use std::sync::Arc;

use duramen_failpoint::Rule;
use duramen_types::{BranchName, DecodeError, FeatureLevel, Index, ManifestNumber, ShardId};
use futures::future::BoxFuture;
use futures::{Stream, TryStreamExt as _};

use super::base::Base;
use super::format::{MAX_MANIFEST_BYTES, Manifest};
use super::log::{LogOptions, ManifestLog};
use super::state::{HistoryPoint, LogState};
use crate::paths::ShardFolder;
use crate::relocation::Relocation;
use crate::{AccessProblem, BaseRef, Error, Floor, ObjectKey, Result, Store};

/// How many manifests of one log are requested before the first of them is applied. The store's request limit applies too.
const READ_AHEAD: usize = 32;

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
        Self::at_start(store, branch, shard, start, options, Arc::default()).opened().await
    }

    pub(crate) async fn opened(self) -> Result<Self> {
        self.publish(self.load().await?);
        Ok(self)
    }

    /// Reads the whole state, and repeats that if a new base appears meanwhile.
    fn load(&self) -> BoxFuture<'_, Result<LogState>> {
        Box::pin(async move {
            let mut base = self.base_in(self.shared.horizons.known(self.store()).await?.as_deref());
            loop {
                let (newest_checkpoint, newest) = self.newest_checkpoint(None).await?;
                let mut state = newest_checkpoint.unwrap_or_else(|| LogState::new(self.start()));
                self.catch_up(&mut state).await?;
                let usable = self.reach(&mut state, base.clone()).await?;
                self.recover_level(&mut state).await?;
                // Even a corrupt checkpoint proves, by its key, that the manifest log was at least that long.
                if let Some(newest) =
                    newest.filter(|newest| state.next <= *newest && state.obstacle.is_none())
                {
                    state.obstacle = Some(self.missing(state.next, &self.checkpoint_key(newest)));
                }
                let newest = self.newest_base().await?;
                if reference(newest.as_ref()) == reference(base.as_ref()) {
                    let is_newest_usable = reference(usable.as_ref()) == reference(newest.as_ref());
                    state.base = if is_newest_usable { newest } else { usable };
                    return Ok(state);
                }
                base = newest;
            }
        })
    }

    /// Takes the level from the last manifest if the log ends with a checkpoint, which has none. Above the base level, a log ends so only
    /// if later manifests are lost. Readers would then overlook that loss, and the shard's topics and transactions.
    async fn recover_level(&self, state: &mut LogState) -> Result<()> {
        if state.level > FeatureLevel::BASE || state.next != state.uncovered {
            return Ok(());
        }
        let Some(last) = state.next.previous() else { return Ok(()) };
        match self.read(last).await {
            Ok(Some(manifest)) => state.level = manifest.level,
            Err(error) if !error.is_damage() => return Err(error),
            // The checkpoint replaces that manifest for every other purpose.
            Ok(None) | Err(_) => {}
        }
        Ok(())
    }

    /// Makes `state` reach past `base` if its manifests end too early, and returns the base that its readers can use.
    ///
    /// A bucket replica can receive a horizon before both its base and the manifests within it. The log then ends with an obstacle at its
    /// last manifest or at an earlier base, and stays readable up to there.
    async fn reach(&self, state: &mut LogState, mut base: Option<Arc<Base>>) -> Result<Option<Arc<Base>>> {
        let mut first_absent = None;
        while let Some(ahead) = base.clone().filter(|base| state.next <= base.reference.manifest) {
            if !ahead.is_yet_to_arrive(self).await? {
                *state = LogState::after_base(self.start(), &ahead.reference);
                self.catch_up(state).await?;
                break;
            }
            first_absent = Some(ahead.reference.clone());
            base = ahead.before(self, ahead.reference.horizon()).await?;
        }
        if let Some(absent) = first_absent
            && state.next <= absent.manifest
            && state.obstacle.is_none()
        {
            let horizon = ObjectKey::Floor { number: absent.horizon() };
            state.obstacle = Some(self.gap(format!(
                "manifest {} is missing, and so is the base that {horizon} has put in its place. If this is a bucket replica that will \
                 receive no more objects, delete that retention horizon and all later ones",
                state.next
            )));
        }
        Ok(base)
    }

    /// The base of the newest horizon. Costs one GET.
    pub(super) async fn newest_base(&self) -> Result<Option<Arc<Base>>> {
        Ok(self.base_in(self.shared.horizons.check(self.store()).await?.as_deref()))
    }

    fn base_in(&self, floor: Option<&Floor>) -> Option<Arc<Base>> {
        let reference = floor?.base(self.branch(), self.shard())?;
        let swept = floor?.swept();
        let loaded =
            self.state().base.clone().filter(|base| base.reference == *reference && base.swept == swept);
        Some(loaded.unwrap_or_else(|| Base::new(reference, swept, self.store().falls_back())))
    }

    /// Completes a state whose manifests were read from `first` on. If the newest base covers that manifest, everything is read again.
    async fn settle(&self, first: ManifestNumber, state: Result<LogState>) -> Result<LogState> {
        if state.as_ref().is_err_and(|error| !error.is_damage()) || !Rule::ReaderCheck.applies() {
            return state;
        }
        match self.newest_base().await? {
            Some(base) if first <= base.reference.manifest => self.load().await,
            base => Ok(LogState { base, ..state? }),
        }
    }

    /// Switches to the base of the newest horizon. Costs one GET if it is unchanged.
    pub async fn follow_horizon(&self) -> Result<()> {
        self.follow(self.shared.horizons.check(self.store()).await?.as_deref()).await
    }

    /// Switches to the base of a horizon that the caller has just read.
    pub(crate) async fn follow(&self, floor: Option<&Floor>) -> Result<()> {
        if self.base_in(floor).as_ref().map(Arc::as_ptr) == self.state().base.as_ref().map(Arc::as_ptr) {
            return Ok(());
        }
        let _advancing = self.shared.advancing.lock().await;
        let state = (*self.state()).clone();
        let state = self.settle(state.next, Ok(state)).await?;
        self.publish_without_fence(state);
        Ok(())
    }

    /// Makes new views choose their stand-ins again, because a sweep may have deleted those.
    pub(crate) async fn forget_stand_ins(&self) {
        let fresh = || self.state().base.as_ref()?.without_stand_ins();
        if fresh().is_some() {
            let _advancing = self.shared.advancing.lock().await;
            if let base @ Some(_) = fresh() {
                self.publish(LogState { base, ..(*self.state()).clone() });
            }
        }
    }

    /// A fence is not remembered, so that the rows before it stay readable, and the writer resumes if the move is aborted.
    fn publish_without_fence(&self, mut state: LogState) -> Option<Error> {
        let moved = state.obstacle.take_if(|error| error.access_problem() == Some(AccessProblem::Moved));
        self.publish(state);
        moved
    }

    /// Reads a manifest log that has ended early again, because an operator may have put an object back. Nothing changes unless that gets
    /// further.
    pub(crate) async fn reopen(&self) {
        let _advancing = self.shared.advancing.lock().await;
        if let Ok(state) = self.load().await
            && state.next > self.next_number()
        {
            self.publish(state);
        }
    }

    /// Reads the whole manifest log again, and returns where it ends in the store. If that is at least `required_end`, it replaces the
    /// known state, even if manifests have disappeared.
    pub(crate) async fn reread(&self, required_end: Index) -> Result<Index> {
        let _advancing = self.shared.advancing.lock().await;
        self.shared.horizons.forget();
        let state = self.load().await?;
        state.check_whole()?;
        let end = state.tip.end;
        if end >= required_end {
            self.publish(state);
        }
        Ok(end)
    }

    /// Whether the store has lost the horizon of the base in use. If there is a base, this lists the horizons again, because a remembered
    /// one would excuse the loss of the manifests that it covers.
    pub(crate) async fn has_lost_base(&self) -> Result<bool> {
        let known = self.shared.horizons.known(self.store()).await?;
        let used = self.state().base.as_ref().map(|base| base.reference.horizon());
        if used.is_none() && self.base_in(known.as_deref()).is_none() {
            return Ok(false);
        }
        self.shared.horizons.forget();
        Ok(used > self.newest_base().await?.map(|base| base.reference.horizon()))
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
        // A repeated upload can end where the lost one did, so the new manifests continue the remembered ones without an error.
        if state.next > before && Box::pin(self.is_end_rewritten()).await? {
            state = self.load().await?;
        }
        let state = self.settle(before, Ok(state)).await?;
        if state.next < before {
            return Err(self.gap(format!("manifest {} has disappeared", state.next)));
        }
        let found = state.next.since(before);
        let moved = self.publish_without_fence(state);
        self.check_whole()?;
        moved.map_or(Ok(found), Err)
    }

    /// Like [`ManifestLog::refresh`], but treats the first absent manifest as the end, so it costs two requests if nothing is new.
    ///
    /// This is meant for the writer, which has already read the whole manifest log and checks often for a competing writer.
    pub async fn refresh_own(&self) -> Result<u64> {
        let _advancing = self.shared.advancing.lock().await;
        let mut state = (*self.state()).clone();
        let before = state.next;
        let applied = self.apply_present(&mut state).await;
        let state = self.settle(before, applied.map(|()| state)).await?;
        let found = state.next.since(before);
        self.publish_without_fence(state).map_or(Ok(found), Err)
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
        let read = |number| {
            let log = self.clone();
            self.store().request_limit().run(async move { Ok((number, log.read(number).await?)) })
        };
        let mut reads = pin!(self.listed(state.next).map_ok(read).try_buffered(READ_AHEAD));
        while let Some((number, manifest)) = reads.try_next().await? {
            if number > state.next {
                // The listing may be stale.
                self.apply_present(state).await?;
            }
            if number < state.next {
                continue;
            }
            let Some(manifest) = manifest else { continue };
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
        let url = Arc::clone(self.shared.store.url());
        let key = self.manifest_key(number).to_string();
        let later = later.to_string();
        Error::MissingManifest { key: key.into(), later: later.into(), url }
    }
}

fn reference(base: Option<&Arc<Base>>) -> Option<&BaseRef> {
    base.map(|base| &base.reference)
}
