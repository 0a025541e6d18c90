//! One pass of a copy: it compares the two listings, and copies the missing objects within bounded memory.

use duramen_types::{ArchiveId, BranchName, ShardId};
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use serde::Serialize;
use tokio::sync::Semaphore;

use super::fence::ShardEnd;
use super::integrity::is_corrupt;
use super::replaced::Replaced;
use super::{CopyError, CopyReport, Progress, Result, Stage};
use crate::paths::{self, DocumentKey};
use crate::relocation::Relocation;
use crate::{Error, Expired, Floor, Listed, MAX_PUT_BYTES, ObjectKey, Rewritten, Store};

const MAX_CONCURRENT_OBJECTS: usize = 32;
/// The total size of the objects in flight. Encryption needs as much memory again.
const MAX_BYTES_IN_FLIGHT: u32 = 192 << 20;
/// A plan keeps this many objects. If there are more, the rest are listed again while they are copied.
const MAX_PLANNED_OBJECTS: usize = if cfg!(test) { 5 } else { 50_000 };
const MAX_IGNORED_PATHS: usize = 10;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Totals {
    pub objects: u64,
    pub bytes: u64,
}

impl Totals {
    const fn add(&mut self, bytes: u64) {
        self.objects += 1;
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

/// The objects that a pass copies.
pub(super) struct Selection<'a> {
    ends: &'a [ShardEnd],
    stage: Stage,
    scope: Scope<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope<'a> {
    Everything,
    /// Leaves out the kinds that a fenced node may still write.
    Required,
    /// The history up to the ends, as this horizon arranges it. Leaves out corrupt segments and snapshots.
    Seed {
        archive: ArchiveId,
        horizon: Option<&'a Floor>,
    },
}

impl<'a> Selection<'a> {
    pub(super) fn new(ends: &'a [ShardEnd], stage: Stage) -> Self {
        Self { ends, stage, scope: Scope::Everything }
    }

    /// The objects without which a finished destination would lack records.
    pub(super) fn required(ends: &'a [ShardEnd]) -> Self {
        Self { ends, stage: Stage::Finished, scope: Scope::Required }
    }

    /// The objects with which a second archive begins. `horizon` must have been read before `ends`.
    pub(super) fn seed(archive: ArchiveId, ends: &'a [ShardEnd], horizon: Option<&'a Floor>) -> Self {
        Self { ends, stage: Stage::Live, scope: Scope::Seed { archive, horizon } }
    }

    fn end_of(&self, branch: &BranchName, shard: ShardId) -> Option<&ShardEnd> {
        let at = self.ends.binary_search_by_key(&(branch, shard), |end| (&end.branch, end.shard)).ok()?;
        Some(&self.ends[at])
    }

    /// Closed timestamps and foundings are left to the copy service, because they must not precede their entries.
    fn seed_includes(&self, object: &Listed, horizon: Option<&Floor>) -> bool {
        let last_horizon = horizon.map_or(0, |horizon| horizon.number);
        let has_branch = |branch| self.end_of(branch, ShardId::META).is_some();
        match (&object.key, &DocumentKey::parse(&object.path)) {
            (
                Some(
                    ObjectKey::Branch(branch)
                    | ObjectKey::Owner(branch)
                    | ObjectKey::Page { branch, .. }
                    | ObjectKey::Expired { branch, .. },
                ),
                _,
            )
            | (_, Some(DocumentKey::Undeletion { branch, .. })) => has_branch(branch),
            (
                Some(
                    ObjectKey::Manifest { branch, shard, number }
                    | ObjectKey::Checkpoint { branch, shard, number },
                ),
                _,
            ) => self.end_of(branch, *shard).is_some_and(|end| *number < end.next),
            (Some(key), _) if Rewritten::at(key).is_some_and(|object| object.horizon > last_horizon) => false,
            (
                Some(
                    ObjectKey::Segment { branch, shard, end: index, .. }
                    | ObjectKey::Snapshot { branch, shard, index },
                ),
                _,
            ) => self.end_of(branch, *shard).is_some_and(|end| *index <= end.committed),
            (Some(ObjectKey::Floor { number }), _) => *number <= last_horizon,
            // Any other branch may still be undeleted, which the copy wouldn't follow.
            (_, Some(DocumentKey::DeletionMarker(branch))) => {
                horizon.is_some_and(|horizon| horizon.branches.get(branch) == Some(&None))
            }
            _ => false,
        }
    }

    fn includes(&self, object: &Listed) -> bool {
        if let Scope::Seed { horizon, .. } = self.scope {
            return self.seed_includes(object, horizon);
        }
        match (&object.key, DocumentKey::parse(&object.path)) {
            (Some(ObjectKey::Branch(_) | ObjectKey::Page { .. }), _)
            | (_, Some(DocumentKey::Undeletion { .. })) => true,
            (Some(ObjectKey::Manifest { branch, shard, number }), _) => {
                !self.end_of(branch, *shard).is_some_and(|end| end.is_fenced && *number >= end.next)
            }
            (Some(ObjectKey::Segment { branch, shard, end: index, .. }), _) => {
                !self.end_of(branch, *shard).is_some_and(|end| end.is_fenced && *index > end.committed)
            }
            (
                Some(
                    ObjectKey::Owner(_)
                    | ObjectKey::Checkpoint { .. }
                    | ObjectKey::Snapshot { .. }
                    | ObjectKey::Closed { .. },
                ),
                _,
            )
            | (_, Some(DocumentKey::Founding(_) | DocumentKey::Abandonment { .. })) => {
                self.scope != Scope::Required
            }
            // Once the destination is in use, its own expiry runs take these numbers.
            (Some(ObjectKey::Floor { .. } | ObjectKey::Expired { .. }), _) => self.stage < Stage::Finished,
            // See `reports`.
            (Some(ObjectKey::Verdict { .. }), _)
            | (
                _,
                Some(
                    DocumentKey::DrillReport { .. }
                    | DocumentKey::SampleReport { .. }
                    | DocumentKey::RestoreReport { .. }
                    | DocumentKey::CopyReport { .. },
                ),
            ) => false,
            // These can be deleted from a live source, and a copy never deletes.
            (Some(ObjectKey::Hold { .. }), _) | (_, Some(DocumentKey::DeletionMarker(_))) => {
                self.stage == Stage::Fenced
            }
            (Some(ObjectKey::Archive | ObjectKey::Check { .. }), _)
            | (
                None,
                Some(DocumentKey::AbortLock(_) | DocumentKey::CopyState(_) | DocumentKey::LockExtension(_)),
            )
            | (
                None,
                Some(DocumentKey::Pending | DocumentKey::Relocation | DocumentKey::Wrapping(_)) | None,
            ) => false,
        }
    }
}

#[derive(Default)]
pub(super) struct Plan {
    /// The first of the missing objects.
    pub objects: Vec<Listed>,
    pub totals: Totals,
    pub ignored: Vec<String>,
}

pub(super) struct Transfer<'a> {
    pub source: &'a Store,
    pub destination: &'a Store,
    pub observer: &'a (dyn Fn(Progress) + Sync),
}

impl Transfer<'_> {
    pub(super) async fn plan(&self, selection: &Selection<'_>) -> Result<Plan> {
        (self.observer)(Progress::Listing);
        let mut plan = Plan::default();
        let mut missing = self.missing(selection, None);
        while let Some(object) = missing.try_next().await? {
            if is_foreign(&object) {
                plan.ignored.push(object.path);
                plan.ignored.truncate(MAX_IGNORED_PATHS);
            } else {
                plan.totals.add(object.bytes);
                plan.objects.push(object);
                plan.objects.truncate(MAX_PLANNED_OBJECTS);
            }
        }
        Ok(plan)
    }

    /// Copies every selected object that the source had at the start, and adds it to `report`.
    pub(super) async fn run(&self, selection: &Selection<'_>, report: &mut CopyReport) -> Result<()> {
        let Plan { objects, totals, ignored } = self.plan(selection).await?;
        (self.observer)(Progress::Planned(totals));
        report.ignored = ignored;
        let rest =
            objects.get(MAX_PLANNED_OBJECTS - 1).map(|last| self.missing(selection, Some(last.path.clone())));
        let budget = Semaphore::new(MAX_BYTES_IN_FLIGHT as usize);
        let objects = stream::iter(objects).map(Ok).chain(stream::iter(rest).flatten());
        let mut copies = objects
            .map_ok(|object| self.copy(object, selection, &budget))
            .try_buffer_unordered(MAX_CONCURRENT_OBJECTS);
        while let Some(copied) = copies.try_next().await? {
            if let Some(bytes) = copied {
                report.copied.add(bytes);
                (self.observer)(Progress::Copied(bytes));
            }
        }
        Ok(())
    }

    /// Lists the selected objects that the destination lacks, and the source's foreign objects.
    fn missing<'a>(
        &'a self,
        selection: &'a Selection<'_>,
        after: Option<String>,
    ) -> BoxStream<'a, Result<Listed>> {
        Box::pin(async_stream::try_stream! {
            let [mut source, mut destination] = [self.source, self.destination].map(|store| store.list_all(after.as_deref()));
            let mut copy = destination.try_next().await?;
            let mut note = None;
            // Only a finished destination has maintenance runs of its own.
            let mut replaced = match selection.stage {
                Stage::Finished => Some(Replaced::of(self.destination).await?),
                _ => None,
            };
            while let Some(object) = source.try_next().await? {
                while copy.as_ref().is_some_and(|copy| copy.path < object.path) {
                    copy = destination.try_next().await?;
                }
                let copy = copy.as_ref().filter(|copy| copy.path == object.path);
                if let (None, Some(key), Some(replaced)) = (copy, &object.key, &mut replaced) && Box::pin(replaced.has(key)).await? {
                    continue;
                }
                if is_foreign(&object) || self.is_missing(selection, &object, copy, &mut note).await? {
                    yield object;
                }
            }
        })
    }

    /// `note` caches the destination's expiry note for the shard of the previous call.
    async fn is_missing(
        &self,
        selection: &Selection<'_>,
        object: &Listed,
        copy: Option<&Listed>,
        note: &mut Option<Expired>,
    ) -> Result<bool> {
        match (copy, &object.key) {
            _ if !selection.includes(object) => Ok(false),
            (Some(copy), _) if copy.bytes == object.bytes => Ok(false),
            // A paused writer has reused the number of a swept manifest.
            (Some(_), Some(key @ ObjectKey::Manifest { .. }))
                if Box::pin(Replaced::of(self.source).await?.has(key)).await? =>
            {
                Ok(false)
            }
            (Some(_), _) => Err(CopyError::Conflict { path: object.path.clone() }),
            (None, Some(key @ ObjectKey::Segment { branch, shard, first, end, .. }))
                if selection.stage == Stage::Finished && key.is_segment() =>
            {
                let known = match note.take().filter(|note| (&note.branch, &note.shard) == (branch, shard)) {
                    Some(known) => known,
                    None => Expired::of(self.destination, branch, *shard).await?,
                };
                Ok(note.insert(known).due(*first..*end).is_none())
            }
            (None, _) => Ok(true),
        }
    }

    /// Returns the object's size, or `None` if it was skipped.
    async fn copy(
        &self,
        object: Listed,
        selection: &Selection<'_>,
        budget: &Semaphore,
    ) -> Result<Option<u64>> {
        if is_foreign(&object) {
            return Ok(None);
        }
        let _memory = budget.acquire_many(object.bytes.min(MAX_BYTES_IN_FLIGHT.into()) as u32).await;
        let read = self.source.get_at(&object.path, object.bytes.min(MAX_PUT_BYTES)).await;
        if let (Scope::Seed { archive, .. }, Some(key)) = (selection.scope, &object.key)
            && is_corrupt(archive, key, &read).await
        {
            return Ok(None);
        }
        let bytes = match (read, &object.key) {
            // It has expired, or was swept or released since the listing.
            (
                Err(Error::Missing(_)),
                Some(
                    ObjectKey::Segment { .. }
                    | ObjectKey::Snapshot { .. }
                    | ObjectKey::Manifest { .. }
                    | ObjectKey::Checkpoint { .. }
                    | ObjectKey::Page { .. }
                    | ObjectKey::Closed { .. }
                    | ObjectKey::Hold { .. },
                ),
            ) => {
                return Ok(None);
            }
            // A concurrent run has fenced the shard.
            (Ok(bytes), Some(ObjectKey::Manifest { .. })) if Relocation::from_marker(&bytes).is_some() => {
                return Ok(None);
            }
            (read, _) => read?,
        };
        match self.destination.create_at(&object.path, bytes.into()).await {
            Err(Error::Exists(_)) => return Err(CopyError::Conflict { path: object.path }),
            written => written?,
        }
        duramen_failpoint::reached_named("copy.object");
        Ok(Some(object.bytes))
    }
}

fn is_foreign(object: &Listed) -> bool {
    object.key.is_none()
        && DocumentKey::parse(&object.path).is_none()
        && !paths::is_always_plain(&object.path)
}
