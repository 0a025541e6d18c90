//! Moves a live archive to another location, and encrypts or decrypts it on the way (ADR 33).
//!
//! Objects keep their names, and the archive keeps its id. All state is in the two stores, so every step can be repeated after a crash,
//! and runs may overlap. No object of the history is ever deleted.
//!
//! Invariant: the destination gets its `archive.json` only after every shard of the source is fenced, and everything before the fences is
//! copied. So at most one of the two archives accepts manifests, and every `archived` acknowledgement is in the destination.

mod abort_lock;
mod destination;
mod error;
mod fence;
mod integrity;
mod replaced;
mod reports;
mod seed;
#[cfg(test)]
mod tests;
mod transfer;

use std::time::Duration;

use bytes::Bytes;
use duramen_failpoint::reached_named;
use serde::Serialize;

use self::abort_lock::AbortLock;
pub(crate) use self::abort_lock::LockRecord;
pub use self::error::CopyError;
use self::fence::{Fence, ShardEnd};
#[doc(hidden)]
pub use self::seed::{Seed, Transferred};
pub use self::transfer::Totals;
use self::transfer::{Selection, Transfer};
use crate::descriptor::{ABORTED, Descriptor, Purpose};
use crate::encryption::KeyId;
use crate::paths::{self, DocumentKey};
use crate::relocation::Relocation;
use crate::second_archive::check_not_attached;
use crate::{Error, Identity, ObjectKey, Store};

type Result<T> = std::result::Result<T, CopyError>;

/// How long to wait for a hold that appears while the shards are being fenced. Archiving is paused meanwhile.
const HOLD_TIMEOUT: Duration = Duration::from_secs(60);

/// An event for a progress display.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Progress {
    /// A pass has begun to compare the two listings.
    Listing,
    /// The pass has this much to copy.
    Planned(Totals),
    /// An object of this many bytes was copied.
    Copied(u64),
    /// From now on, the source accepts no manifests.
    Fencing,
    /// The initial transfer of a second archive is being verified.
    #[doc(hidden)]
    Verifying,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct CopyReport {
    /// The objects that were copied, or that would be in a dry run.
    #[serde(flatten)]
    pub copied: Totals,
    /// Some of the source's objects that are not part of an archive, and are never copied.
    pub ignored: Vec<String>,
    /// The source no longer accepts writes.
    pub fenced: bool,
    /// The destination is the archive now.
    pub finished: bool,
    /// The destination's key id, if it is encrypted and the copy has begun.
    pub key_id: Option<KeyId>,
}

/// How far a move has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Live,
    Fenced,
    Finished,
}

/// The move of one archive to one destination.
pub struct ArchiveCopy<'a> {
    source: &'a Store,
    destination: &'a Store,
    identity: Identity,
    fence: Fence<'a>,
    transfer: Transfer<'a>,
    /// The source had `moved.json` when this was opened.
    is_fenced: bool,
}

/// Checks that `source` is an archive of its own, apart from `destination`.
async fn open_source(source: &Store, destination: &Store) -> Result<Identity> {
    destination::check_separate(source, destination)?;
    let identity = Identity::open(source).await?;
    check_not_attached(source, "start a new copy of that source instead").await?;
    Ok(identity)
}

impl<'a> ArchiveCopy<'a> {
    /// Opens the source, and checks that it has not moved elsewhere. The destination is encrypted if its store has a key.
    pub async fn open(
        source: &'a Store,
        destination: &'a Store,
        observer: &'a (dyn Fn(Progress) + Sync),
    ) -> Result<Self> {
        let identity = open_source(source, destination).await?;
        let relocation = Relocation::to(destination);
        let is_fenced = match Relocation::read(source).await? {
            Some(other) if other != relocation => return Err(other.error(source).into()),
            found => found.is_some(),
        };
        let fence = Fence { source, identity, relocation };
        let transfer = Transfer { source, destination, observer };
        Ok(Self { source, destination, identity, fence, transfer, is_fenced })
    }

    /// Reports what [`Self::copy`] would copy, and writes nothing.
    pub async fn preview(&self) -> Result<CopyReport> {
        let (stage, ends) = self.survey().await?;
        let mut report = self.report(stage);
        if stage < Stage::Finished {
            destination::inspect(self.destination, self.identity, Purpose::Move, &ends).await?;
            let plan = self.transfer.plan(&Selection::new(&ends, stage)).await?;
            report.copied = plan.totals;
            report.ignored = plan.ignored;
        }
        Ok(report)
    }

    /// Copies the objects that the destination lacks, and doesn't change the source. Does nothing once the move has finished.
    pub async fn copy(&self) -> Result<CopyReport> {
        let (stage, ends) = self.survey().await?;
        if stage == Stage::Finished {
            return Ok(self.report(stage));
        }
        destination::prepare(self.destination, self.identity, Purpose::Move, &ends).await?;
        let mut report = self.report(stage);
        self.transfer.run(&Selection::new(&ends, stage), &mut report).await?;
        // A report from after the fence may list a marker as a finding.
        if stage == Stage::Live {
            reports::copy_failures(self.source, self.destination).await?;
        }
        Ok(report)
    }

    /// Fences the source, copies the rest, and makes the destination an archive. After an error, archiving may be paused until this
    /// succeeds or the move is [aborted](Self::abort).
    ///
    /// After the move has finished, this brings over the branches that an older tool has created since, and missing objects.
    pub async fn finish(&self, ignores_holds: bool) -> Result<CopyReport> {
        // Everything that can fail or take long is tried first, while the source still accepts writes.
        let mut report = self.copy().await?;
        if !ignores_holds {
            self.fence.wait_for_holds(Duration::ZERO).await?;
        }
        (self.transfer.observer)(Progress::Fencing);
        let ends = self.fence.raise((!ignores_holds).then_some(HOLD_TIMEOUT)).await?;
        report.fenced = true;
        // A concurrent run may have finished meanwhile.
        if Descriptor::read(self.destination).await?.is_some() {
            destination::check_same_branches(self.source, self.destination, &ends).await?;
            self.transfer.run(&Selection::new(&ends, Stage::Finished), &mut report).await?;
        } else {
            loop {
                let before = self.source.last(paths::FLOORS).await?;
                self.transfer.run(&Selection::new(&ends, Stage::Fenced), &mut report).await?;
                // A run that began before the fence may have committed meanwhile. The pass may then have missed the horizon or its objects.
                if self.source.last(paths::FLOORS).await? == before {
                    break;
                }
            }
            self.activate(&ends).await?;
        }
        // The credentials may not allow this. If the object stays, a lost `archive.json` looks like an unfinished copy.
        let _ = self.destination.delete_document(&DocumentKey::Pending).await;
        Ok(CopyReport { finished: true, ..report })
    }

    async fn activate(&self, ends: &[ShardEnd]) -> Result<()> {
        if self.fence.ends().await? != ends {
            return Err(CopyError::SourceChanged);
        }
        destination::check_same_branches(self.source, self.destination, ends).await?;
        destination::check_same_ends(self.source, self.destination, ends).await?;
        reached_named("copy.checked");
        let descriptor = Descriptor { identity: self.identity, key_id: self.destination.key_id() };
        self.destination.create(&ObjectKey::Archive, descriptor.encode()).await?;
        reached_named("copy.finished");
        Ok(())
    }

    /// Succeeds if the source may be deleted: the move has finished, every shard is fenced, and the destination has the whole history.
    /// It compares listings, and doesn't verify the content of objects.
    pub async fn check(&self) -> Result<CopyReport> {
        let (Stage::Finished, ends) = self.survey().await? else { return Err(CopyError::Unfinished) };
        if let Some(end) = ends.iter().find(|end| !end.is_fenced) {
            return Err(CopyError::Unfenced { branch: end.branch.clone(), shard: end.shard });
        }
        destination::check_same_branches(self.source, self.destination, &ends).await?;
        let plan = self.transfer.plan(&Selection::required(&ends)).await?;
        match plan.objects.into_iter().next() {
            Some(first) => Err(CopyError::Incomplete { count: plan.totals.objects, first: first.path }),
            None => Ok(CopyReport { ignored: plan.ignored, ..self.report(Stage::Finished) }),
        }
    }

    /// Makes the destination unusable, and then lets the source accept writes again. Fails if the move has finished.
    ///
    /// If `is_destination_lost`, the destination is not contacted. The caller must know that no node has archived to it.
    ///
    /// Fails with [`CopyError::AbortRunning`] while another abort runs, and after one that crashed or got no result for a delete.
    pub async fn abort(&self, is_destination_lost: bool) -> Result<CopyReport> {
        self.abort_taking_over(is_destination_lost, None).await
    }

    /// Like [`Self::abort`], but the unfinished abort with the number `take_over` is no obstacle. The caller must know that its process has
    /// exited, and that none of its requests is still in flight.
    pub async fn abort_taking_over(
        &self,
        is_destination_lost: bool,
        take_over: Option<u64>,
    ) -> Result<CopyReport> {
        let ends = self.fence.ends().await?;
        if !self.is_fenced && !ends.iter().any(|end| end.is_fenced) {
            return Ok(CopyReport::default());
        }
        if !is_destination_lost {
            destination::check_present(self.destination).await?;
            destination::check_not_second_archive(self.destination).await?;
            match self.destination.create(&ObjectKey::Archive, Bytes::from_static(ABORTED)).await {
                Err(Error::Exists(_)) => return Err(CopyError::AlreadyFinished),
                written => written?,
            }
        }
        let lock = AbortLock::acquire(self.source, take_over).await?;
        match self.fence.remove(&lock).await {
            // The store may still execute the delete, so the lock stays held.
            Err(CopyError::Archive(error @ Error::Unavailable { .. })) if error.may_have_had_effect() => {
                Err(error.into())
            }
            removed => removed.and(lock.release().await).map(|()| CopyReport::default()),
        }
    }

    async fn survey(&self) -> Result<(Stage, Vec<ShardEnd>)> {
        destination::check_not_second_archive(self.destination).await?;
        let stage = match Descriptor::read(self.destination).await? {
            Some(found)
                if found.identity == self.identity && Relocation::read(self.source).await?.is_some() =>
            {
                self.destination.keyring().unlock(self.destination, found).await?;
                Stage::Finished
            }
            Some(_) => return Err(CopyError::Occupied { found: ObjectKey::Archive.to_string() }),
            None if self.is_fenced => {
                destination::check_present(self.destination).await.map(|()| Stage::Fenced)?
            }
            None => Stage::Live,
        };
        Ok((stage, self.fence.ends().await?))
    }

    fn report(&self, stage: Stage) -> CopyReport {
        let fenced = stage >= Stage::Fenced;
        let finished = stage == Stage::Finished;
        CopyReport { fenced, finished, key_id: self.destination.key_id(), ..CopyReport::default() }
    }
}

impl std::fmt::Debug for ArchiveCopy<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ArchiveCopy").field(self.source).field(self.destination).finish()
    }
}
