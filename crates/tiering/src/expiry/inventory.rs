//! Lists an archive's holds and branches, and checks that none of them is lost.

use std::collections::{BTreeMap, BTreeSet};

use duramen_archive::{
    Blocking, Branch, BranchView, ClosedTimes, DeletionMarker, Floor, History, HistoryError, HistoryOptions,
    Hold, Identity, ObjectKey, SegmentCache, Store, Verdict, paths, uncommitted,
};
use duramen_types::{BranchName, FeatureLevel, HybridTime, Index, ManifestNumber};

use super::{AcceptedLosses, DAY, Error, Result};

const CACHE_BYTES: usize = 16 << 20;
/// Decoded entry pages take ten times their stored size, and a merged segment has megabytes of them.
const REQUEST_BYTES: u64 = 512 << 10;

pub(crate) struct Inventory {
    pub identity: Identity,
    pub history: History,
    pub holds: Vec<Hold>,
    pub lost: AcceptedLosses,
    pub branches: BTreeMap<BranchName, BranchSummary>,
}

/// A branch with its ancestors, and its timestamps.
pub(crate) struct BranchSummary {
    pub view: BranchView,
    /// The branch's recovery point, which `--latest` restores.
    pub latest: HybridTime,
    /// The time of the last write to any shard. Before the first write, it is the time of the branch's restore position, or a root's
    /// creation time.
    pub written: HybridTime,
    /// The highest feature level of the branch's own manifests, and the number of each shard's next one.
    pub level: FeatureLevel,
    manifests: Vec<ManifestNumber>,
    /// Where each shard ended when the inventory was taken.
    ends: Vec<Index>,
    /// Set if the branch is deleted, unless a later manifest has suspended the deletion.
    deletion: Option<Deletion>,
}

struct Deletion {
    marker: DeletionMarker,
    was_owned: bool,
}

impl Inventory {
    pub(crate) async fn take(store: &Store, floor: Option<&Floor>, lost: AcceptedLosses) -> Result<Self> {
        // Read the objects that refer to branches before listing the branches, because a restore writes its branch and then releases its
        // hold.
        let mut referenced = branches_in_reports(store, floor, &lost).await?;
        let holds = Hold::list(store).await?;
        referenced.extend(holds.iter().map(|hold| hold.branch.clone()));
        referenced.extend(floor.iter().flat_map(|floor| floor.branches.keys().cloned()));
        let shared_folders = [paths::BRANCHES, paths::HOLDS, paths::VERDICTS, paths::CHECKS];
        let folders = store
            .folders("")
            .await?
            .into_iter()
            .filter(|folder| !shared_folders.contains(&&*format!("{folder}/")));
        let folders: Vec<_> = folders.filter_map(|folder| BranchName::parse(&folder).ok()).collect();
        let names = Branch::list(store).await?;
        for name in referenced.iter().chain(&folders).filter(|name| !names.contains(name)) {
            let key = ObjectKey::Branch(name.clone());
            // A node may still be writing to the folder, so even an accepted loss does not apply.
            if folders.contains(name) {
                return Err(Error::NotWhole(format!("{key} is missing, although the folder {name}/ exists")));
            } else if !lost.has(&key) {
                return Err(Error::NotWhole(format!("{key} is missing")));
            }
        }
        let mut branches = BTreeMap::new();
        for view in BranchView::open_all(store, &names).await? {
            branches.insert(view.branch().name.clone(), BranchSummary::of(view).await?);
        }
        let identity = Identity::open(store).await?;
        let cache = SegmentCache::new(CACHE_BYTES);
        let options = HistoryOptions {
            blocking: Blocking::for_current_runtime(),
            request_bytes: REQUEST_BYTES,
            ..HistoryOptions::default()
        };
        let history = History::new(store.clone(), identity.archive, cache, options);
        Ok(Self { identity, history, holds, lost, branches })
    }

    /// Returns when a node last wrote. Copies are ignored, because a drill may run on expiry's own machine and share its wrong clock.
    pub(super) fn written(&self) -> Result<HybridTime> {
        let branches = self.branches.values().filter(|summary| !summary.view.branch().lapses());
        branches
            .map(|summary| summary.written)
            .max()
            .ok_or_else(|| Error::NotWhole("it has no branches".to_owned()))
    }

    /// Returns the branches on which a node of release 0.3.0 may be running, with the number of each shard's next manifest.
    pub(crate) fn legacy_branches(&self) -> BTreeMap<BranchName, Vec<ManifestNumber>> {
        let legacy = self.branches.iter().filter(|(_, summary)| {
            let is_written = summary.manifests.iter().any(|next| *next > ManifestNumber::ZERO);
            is_written && summary.level < FeatureLevel::MERGING && summary.deletion.is_none()
        });
        legacy.map(|(name, summary)| (name.clone(), summary.manifests.clone())).collect()
    }

    /// Returns whether the unreadable object in `error` has expired or is an accepted loss.
    pub(crate) async fn is_expected_loss(&self, error: &HistoryError) -> Result<bool> {
        Ok(error.is_damage() && self.lost.is_named_in(&error.to_string())
            || self.history.has_expired(error).await?)
    }

    /// Returns whether the archive now has holds or branches that this inventory lacks, including branches that were undeleted.
    pub(super) async fn has_grown(&self, store: &Store) -> Result<bool> {
        if Hold::list(store).await?.iter().any(|hold| !self.holds.contains(hold))
            || Branch::list(store).await?.iter().any(|name| !self.branches.contains_key(name))
        {
            return Ok(true);
        }
        // After the holds, because `undelete` removes the marker and then releases its hold.
        for (name, summary) in &self.branches {
            if let Some(deletion) = &summary.deletion
                && DeletionMarker::read(store, name).await?.as_ref() != Some(&deletion.marker)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether an instant restore has been archived since this inventory was taken. A later one sees the run's horizon.
    pub(super) async fn has_new_references(&self, store: &Store) -> Result<bool> {
        let names = Vec::from_iter(self.branches.keys().cloned());
        for (known, view) in self.branches.values().zip(BranchView::open_all(store, &names).await?) {
            for shard in view.shard_ids() {
                let known_end = known.ends[usize::from(shard.get())];
                if view.end(shard).await?.end == known_end {
                    continue;
                }
                let later = match self.history.references_from(&view.shard(shard).await?, known_end).await {
                    // The next survey decides what the error means.
                    Err(error) if error.is_damage() => return Ok(true),
                    later => later?,
                };
                if later.finished.iter().chain(&later.running).any(|reference| reference.index >= known_end) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

impl BranchSummary {
    /// Whether it is neither a copy nor deleted.
    pub(crate) fn is_permanent(&self) -> bool {
        !self.view.branch().lapses() && self.deletion.is_none()
    }

    /// Whether a branch that has lapsed in `floor` has stayed unused since. A longer window must not retain it again, because its records
    /// may be gone. The day allows for the clock of a node that writes it.
    pub(super) fn stays_lapsed(&self, floor: &Floor) -> bool {
        let has_lapsed_there = floor.kept(self.view.branch()).is_none();
        has_lapsed_there
            && self.has_lapsed(floor.time.min(floor.written.before(DAY)).max(floor.effective_time()))
    }

    /// Returns whether the branch retains nothing any more, if active branches are retained from `horizon`.
    pub(super) fn has_lapsed(&self, horizon: HybridTime) -> bool {
        let branch = self.view.branch();
        let is_idle = self.written.max(branch.created) < horizon;
        let is_deleted =
            |deletion: &Deletion| !deletion.was_owned || is_idle && deletion.marker.deleted < horizon;
        branch.lapses() && is_idle || self.deletion.as_ref().is_some_and(is_deleted)
    }

    async fn of(view: BranchView) -> Result<Self> {
        let closed = ClosedTimes::of(&view).await?;
        for (&shard, later) in &closed.beyond {
            let log = view.log(shard).await?;
            let next = ObjectKey::Manifest { branch: log.branch().clone(), shard, number: log.next_number() };
            if uncommitted(view.store(), &next, log.tip().end).await?.is_some() {
                return Err(Error::NotWhole(format!("{next} is missing, although {later} exists")));
            }
        }
        let begun = view.branch().cut.as_ref().map_or(view.branch().created, |cut| cut.time);
        let written = closed.shards.values().copied().fold(begun, Ord::max);
        let deletion = match DeletionMarker::read(view.store(), &view.branch().name).await? {
            Some(marker) if !marker.is_suspended(&view).await? => {
                Some(Deletion { was_owned: marker.was_owned(view.store()).await?, marker })
            }
            _ => None,
        };
        let mut level = FeatureLevel::BASE;
        let mut manifests = Vec::new();
        let mut ends = Vec::new();
        for shard in view.shard_ids() {
            let log = view.log(shard).await?;
            level = level.max(log.level());
            manifests.push(log.next_number());
            ends.push(log.tip().end);
        }
        Ok(Self { view, latest: closed.latest(), written, level, manifests, ends, deletion })
    }
}

/// Returns the branches that any verification report mentions. Fails if the newest manifest that the reports list for any shard is missing.
///
/// A rewritten segment with a finding becomes suspect, so that the run replaces it if its inputs still exist.
async fn branches_in_reports(
    store: &Store,
    floor: Option<&Floor>,
    lost: &AcceptedLosses,
) -> Result<BTreeSet<BranchName>> {
    let mut branches = BTreeSet::new();
    let mut manifests = BTreeMap::new();
    for (_, verdict) in Verdict::each(store).await? {
        let verdict = verdict?;
        for key in verdict.newest.iter().filter_map(|key| ObjectKey::parse(key)) {
            branches.extend(key.branch().cloned());
            if let ObjectKey::Manifest { branch, shard, .. } = &key {
                manifests.insert((branch.clone(), *shard), key);
            }
        }
        for key in verdict.findings.iter().filter_map(|finding| ObjectKey::parse(&finding.key)) {
            store.suspect(&key);
        }
        branches.insert(verdict.branch);
    }
    manifests.retain(|(branch, _), _| !lost.has(&ObjectKey::Branch(branch.clone())));
    manifests.retain(|_, key| floor.is_none_or(|floor| !floor.supersedes(key)));
    for key in manifests.values() {
        store.size(key).await?;
    }
    Ok(branches)
}
