//! Stops all writers of an archive, by taking the next manifest number in every shard of every branch.
//!
//! The ends are found from listings instead of manifest logs, so that a corrupt old branch doesn't prevent a move.

use std::time::Duration;

use duramen_failpoint::reached_named;
use duramen_types::{BranchName, FeatureLevel, Index, ManifestNumber, ShardId};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::Instant;

use super::abort_lock::AbortLock;
use super::{CopyError, Result};
use crate::manifest::MAX_MANIFEST_BYTES;
use crate::paths::{DocumentKey, ShardFolder};
use crate::relocation::Relocation;
use crate::{Branch, Error, Floor, Hold, Identity, Limits, Manifest, ObjectKey, Store};

const MAX_CONCURRENT_SHARDS: usize = 16;
/// How many manifest numbers of one shard may be lost to its writer.
const MAX_ATTEMPTS: u32 = 1000;
/// After this many lost numbers, the end is listed again, because the writer may be far ahead.
const ATTEMPTS_PER_LISTING: u32 = 8;
const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The end of one shard's manifest log on one branch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ShardEnd {
    pub branch: BranchName,
    pub shard: ShardId,
    /// The number after the last manifest. It is the marker's number if the shard is fenced.
    pub next: ManifestNumber,
    pub is_fenced: bool,
    /// No committed segment ends after this index.
    pub committed: Index,
    /// The level of the last manifest, if it is readable.
    pub level: Option<FeatureLevel>,
}

impl ShardEnd {
    fn manifest(&self, number: ManifestNumber) -> ObjectKey {
        ObjectKey::Manifest { branch: self.branch.clone(), shard: self.shard, number }
    }

    pub(super) fn marker(&self) -> ObjectKey {
        self.manifest(self.next)
    }

    pub(super) fn last_manifest(&self) -> Option<ObjectKey> {
        self.next.previous().map(|number| self.manifest(number))
    }

    pub(super) fn is_first_of_branch(&self) -> bool {
        self.shard == ShardId::META
    }
}

pub(super) struct Fence<'a> {
    pub source: &'a Store,
    pub identity: Identity,
    pub relocation: Relocation,
}

impl Fence<'_> {
    /// Returns the ends of all shards, ordered by branch and shard.
    pub(super) async fn ends(&self) -> Result<Vec<ShardEnd>> {
        let mut branches = Branch::list(self.source).await?;
        // The loss of a branch file doesn't stop the branch's writer.
        branches.extend(Branch::lost(self.source, &branches).await?);
        branches.sort();
        let floor = Floor::newest_readable(self.source).await?;
        let floor = floor.as_ref();
        let ends = branches
            .iter()
            .flat_map(|branch| self.identity.shard_ids().map(move |shard| self.end(branch, shard, floor)));
        stream::iter(ends.collect::<Vec<_>>()).buffered(MAX_CONCURRENT_SHARDS).try_collect().await
    }

    async fn end(&self, branch: &BranchName, shard: ShardId, floor: Option<&Floor>) -> Result<ShardEnd> {
        let mut end = ShardEnd {
            branch: branch.clone(),
            shard,
            next: ManifestNumber::ZERO,
            is_fenced: false,
            committed: Index::ZERO,
            level: None,
        };
        let mut after = None;
        if let Some(ObjectKey::Checkpoint { number, .. }) =
            self.source.last(&ShardFolder::Checkpoint.prefix(branch, shard)).await?
        {
            end.next = number.next();
            end.committed = Index::MAX;
            after = number.previous().map(|number| end.manifest(number).to_string());
        }
        let listed: Vec<_> = self
            .source
            .list(&ShardFolder::Manifest.prefix(branch, shard), after.as_deref())
            .try_collect()
            .await?;
        for key in listed.into_iter().rev().filter_map(|object| object.key) {
            let ObjectKey::Manifest { number, .. } = key else { continue };
            let bytes = self.source.get(&key, MAX_MANIFEST_BYTES).await?;
            match Relocation::from_marker(&bytes) {
                Some(other) if other != self.relocation => return Err(other.error(self.source).into()),
                Some(_) => {
                    end.next = number;
                    end.is_fenced = true;
                    continue;
                }
                None => {}
            }
            (end.committed, end.level) =
                match Manifest::decode(&bytes).map_err(|error| self.source.unreadable(&key, error)) {
                    // Readers and writers ignore a stray copy of an earlier manifest too.
                    Ok(manifest) if manifest.number < number => continue,
                    Ok(manifest) => (manifest.end().0, Some(manifest.level)),
                    Err(error) if error.is_damage() => (Index::MAX, None),
                    Err(error) => return Err(error.into()),
                };
            end.next = end.next.max(number.next());
            break;
        }
        // A writer continues after the base, even if the manifests within it are lost.
        if let Some(base) = floor.and_then(|floor| floor.base(branch, shard)) {
            end.next = end.next.max(base.manifest.next());
            end.committed = end.committed.max(base.tip.end);
        }
        Ok(end)
    }

    /// Fences every shard, and returns the final ends. `hold_timeout` is how long to wait for holds, or `None` to ignore them.
    pub(super) async fn raise(&self, hold_timeout: Option<Duration>) -> Result<Vec<ShardEnd>> {
        self.relocation.write(self.source).await?;
        reached_named("copy.moved");
        loop {
            // A restore creates its branch under a hold. So if the holds are listed first, no restore in progress escapes both listings.
            if let Some(timeout) = hold_timeout {
                self.wait_for_holds(timeout).await?;
            }
            let ends = self.ends().await?;
            if ends.iter().all(|end| end.is_fenced) {
                return Ok(ends);
            }
            stream::iter(ends)
                .map(Ok)
                .try_for_each_concurrent(MAX_CONCURRENT_SHARDS, |end| self.fence_shard(end))
                .await?;
        }
    }

    async fn fence_shard(&self, mut end: ShardEnd) -> Result<()> {
        for attempt in 1..=MAX_ATTEMPTS {
            // A concurrent run writes the same bytes, so its marker counts as ours.
            match self.source.create(&end.marker(), self.relocation.marker()).await {
                Ok(()) => {
                    reached_named("copy.marker");
                    return Ok(());
                }
                Err(Error::Exists(_)) if attempt % ATTEMPTS_PER_LISTING == 0 => {
                    end = self.end(&end.branch, end.shard, None).await?
                }
                Err(Error::Exists(_)) => end.next = end.next.next(),
                Err(error) => return Err(error.into()),
            }
        }
        Err(CopyError::Outpaced { branch: end.branch, shard: end.shard })
    }

    /// Waits until no hold is live whose owner might create a branch.
    pub(super) async fn wait_for_holds(&self, timeout: Duration) -> Result<()> {
        let deadline = Instant::now() + timeout;
        loop {
            let blocks = |hold: &Hold| {
                !hold.has_lapsed(self.source.clock().now()) && hold.reason != Hold::STREAM_RESTORE
            };
            match Hold::list(self.source).await?.into_iter().find(blocks) {
                None => return Ok(()),
                Some(Hold { id, reason, .. }) if Instant::now() >= deadline => {
                    return Err(CopyError::Held { id, reason });
                }
                Some(_) => tokio::time::sleep(HOLD_POLL_INTERVAL).await,
            }
        }
    }

    /// Deletes the markers, and then `moved.json`.
    pub(super) async fn remove(&self, lock: &AbortLock<'_>) -> Result<()> {
        // Read under the lock, because another abort and another move may have run since this one was opened.
        let relocation = Relocation::read(self.source).await?;
        if let Some(other) = relocation.as_ref().filter(|found| **found != self.relocation) {
            return Err(other.error(self.source).into());
        }
        let ends = self.ends().await?;
        // A writer may take the number as soon as it is free, so a repeated delete could remove a real manifest.
        let without_retries = self.source.with_limits(Limits { attempts: 1, ..Limits::default() });
        for end in ends.iter().filter(|end| end.is_fenced) {
            if self.source.get_if_present(&end.marker(), MAX_MANIFEST_BYTES).await?
                == Some(self.relocation.marker())
            {
                lock.check_held().await?;
                without_retries.delete(&end.marker()).await?;
                reached_named("copy.unfenced");
            }
        }
        if relocation.is_some() {
            lock.check_held().await?;
            without_retries.delete_document(&DocumentKey::Relocation).await?;
        }
        Ok(())
    }
}
