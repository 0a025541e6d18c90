//! Deletes the objects that a week-old horizon does without.
//!
//! It works from listings, so it also removes the uploads of failed runs, and cleans the destination of a move. It never goes by the newest
//! horizon, which an operator may delete if it is corrupt.

use std::collections::BTreeMap;

use duramen_archive::paths::{self, ShardFolder};
use duramen_archive::{
    BaseRef, Branch, Expired, Floor, ManifestLog, ObjectKey, Rewritten, Rows, Store, ViewRow,
};
use duramen_failpoint::Rule;
use duramen_types::{HybridTime, Index, ShardId};
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};

use super::audit::Audit;
use super::commit::Commits;
use super::liveness::{Liveness, Roots};
use super::{Error, MergeReport, Result};
use crate::expiry::{DELETES_PER_BATCH, Inventory, Rejected, delete_all};

pub(super) struct Sweep<'a> {
    inventory: &'a Inventory,
    store: &'a Store,
    by: &'a Floor,
    roots: &'a BTreeMap<ShardId, Roots>,
    commits: &'a Commits<'a>,
    audit: &'a mut Audit,
    report: &'a mut MergeReport,
    batch: Vec<ObjectKey>,
    rejected: Option<Rejected>,
}

/// One manifest log, as the sweep's horizon and the newest one have it. The newest can list a replaced object again, after a repair.
struct Bases {
    old: Rows,
    newest: Rows,
    note: Expired,
    liveness: Liveness,
}

/// The state of the segments that have taken over another segment's entries.
enum Replacement {
    /// Each of the segments matches its hash, or has expired.
    Intact,
    /// An operator has accepted the loss of one. Its inputs stay, because they are the only copies.
    Lost,
    /// One is corrupt, or lacks a batch that a revived branch needs. Its inputs stay until a better replacement is a week old.
    Insufficient,
}

impl<'a> Sweep<'a> {
    pub(super) fn new(
        inventory: &'a Inventory,
        by: &'a Floor,
        roots: &'a BTreeMap<ShardId, Roots>,
        commits: &'a Commits<'a>,
        audit: &'a mut Audit,
        report: &'a mut MergeReport,
    ) -> Self {
        assert!(by.number < commits.last().number, "a sweep must not go by the newest horizon");
        Self {
            inventory,
            store: inventory.history.store(),
            by,
            roots,
            commits,
            audit,
            report,
            batch: Vec::new(),
            rejected: None,
        }
    }

    pub(super) async fn run(mut self) -> Result<()> {
        for (name, summary) in &self.inventory.branches {
            // A node of an older release would reuse the number of a swept manifest.
            let keeps_metadata = self.report.legacy_branches.contains(name);
            for shard in summary.view.shard_ids() {
                let log = summary.view.log(shard).await?;
                if self.audit.is_incomplete(log) {
                    continue;
                }
                match self.sweep_shard(log, keeps_metadata).await {
                    // The run has read the newest base, so this is an older one that was replaced because of its damage.
                    Err(Error::NotWhole(cause)) => {
                        tracing::warn!(%name, %shard, cause, "this shard is swept once its new base is a week old")
                    }
                    swept => swept?,
                }
            }
            if !keeps_metadata {
                self.closed_timestamps(summary.view.branch()).await?;
            }
        }
        self.flush().await?;
        if let Some(rejected) = &self.rejected {
            self.report.add_problem(format_args!("{rejected}"));
        }
        Ok(())
    }

    async fn sweep_shard(&mut self, log: &ManifestLog, keeps_metadata: bool) -> Result<()> {
        let branch = log.branch();
        let shard = log.shard();
        let note = Expired::of(self.store, branch, shard).await?;
        let bases = Bases {
            old: log.rows_at(self.by),
            newest: log.rows_at(self.commits.last()),
            note,
            liveness: self.roots[&shard].in_branch(branch),
        };
        let end = bases.old.base().map_or(Index::ZERO, |base| base.tip.end);
        let mut is_whole = true;
        for folder in [
            ShardFolder::Segments.prefix(branch, shard),
            paths::merged_prefix(branch, shard),
            ShardFolder::Snapshots.prefix(branch, shard),
        ] {
            let mut objects = self.list(&folder);
            while let Some((key, bytes)) = objects.try_next().await? {
                match (Rewritten::at(&key), &key) {
                    // A later horizon may list it, or a run may be about to commit it.
                    (Some(rewritten), _)
                        if rewritten.horizon > self.by.number && Rule::LaterUploads.applies() =>
                    {
                        continue;
                    }
                    (None, ObjectKey::Segment { first: index, .. } | ObjectKey::Snapshot { index, .. })
                        if *index >= end =>
                    {
                        break;
                    }
                    _ if bases.old.lists(&key).await? || bases.newest.lists(&key).await? => continue,
                    _ => {}
                }
                if key.is_segment() {
                    match self.replacement(&bases, &key, end).await? {
                        Replacement::Intact => self.delete(key, bytes).await?,
                        Replacement::Lost => {}
                        Replacement::Insufficient => is_whole = false,
                    }
                } else if is_whole {
                    self.delete(key, bytes).await?;
                }
            }
        }
        // Older bases and manifests lead readers to the inputs of a corrupt replacement.
        match bases.old.base() {
            Some(base) if is_whole && !keeps_metadata => self.manifests(&bases.old, base).await,
            _ => Ok(()),
        }
    }

    /// Checks the replacement of the segment's entries before `base_end`.
    async fn replacement(&mut self, bases: &Bases, key: &ObjectKey, base_end: Index) -> Result<Replacement> {
        let ObjectKey::Segment { first, end, .. } = *key else { return Ok(Replacement::Insufficient) };
        let mut position = first;
        while self.commits.writes
            && position < end.min(base_end)
            && let Some(row) = bases.old.containing(position).await?
        {
            position = row.end;
            let due = bases.note.due(row.first..row.end);
            let replacement = ViewRow::whole(bases.old.log(), row);
            if due.is_some_and(|due| due <= self.commits.last().age_seconds) {
                continue;
            }
            let key = replacement.key();
            // This comes before the hash, because a rebuilt base has the hash of the corrupt bytes.
            if self.inventory.lost.has(&key) {
                return Ok(Replacement::Lost);
            }
            let is_current = bases.newest.lists(&key).await?;
            if !self.audit.is_intact(self.store, &replacement).await? {
                if is_current {
                    self.report.add_problem(format_args!(
                        "{key} is missing or corrupt, so the objects that it replaces stay; run `duramen-restore verify --full`, and then \
                         this command again"
                    ));
                }
                return Ok(Replacement::Insufficient);
            }
            // The audit has covered the current segments. It may have rejected this one, whose inputs were then merged again.
            let history = &self.inventory.history;
            if !is_current && self.audit.lacks_needed_batch(history, &replacement, &bases.liveness).await? {
                return Ok(Replacement::Insufficient);
            }
        }
        Ok(Replacement::Intact)
    }

    /// Two checkpoints stay within the base, with the manifests from the older one on.
    async fn manifests(&mut self, rows: &Rows, base: &BaseRef) -> Result<()> {
        let folder = |kind: ShardFolder| kind.prefix(rows.branch(), rows.log().shard());
        let mut checkpoints = Vec::new();
        let mut objects = self.list(&folder(ShardFolder::Checkpoint));
        while let Some((ObjectKey::Checkpoint { number, .. }, _)) = objects.try_next().await?
            && number <= base.manifest
        {
            checkpoints.push(number);
        }
        let kept = checkpoints.iter().nth_back(1).copied().unwrap_or_default();
        for kind in [ShardFolder::Checkpoint, ShardFolder::Manifest] {
            let mut objects = self.list(&folder(kind));
            while let Some((
                key @ (ObjectKey::Checkpoint { number, .. } | ObjectKey::Manifest { number, .. }),
                bytes,
            )) = objects.try_next().await?
                && number < kept
            {
                self.delete(key, bytes).await?;
            }
        }
        let replaced = rows.replaced_pages();
        let mut objects = self.list(&folder(ShardFolder::Pages));
        while let Some((key, bytes)) = objects.try_next().await? {
            if replaced.contains(&key) {
                self.delete(key, bytes).await?;
            }
        }
        Ok(())
    }

    async fn closed_timestamps(&mut self, branch: &Branch) -> Result<()> {
        // The first one after a restore stays, because it shows for how long the cluster was down.
        let mut restored = branch.cut.as_ref().map_or(HybridTime::MAX, |cut| cut.time);
        // So does each node's last one. Otherwise an idle branch would depend on a single object for all its times.
        let mut spared = BTreeMap::new();
        let mut objects = self.list(&paths::closed_prefix(&branch.name));
        while let Some((key @ ObjectKey::Closed { time, node, .. }, bytes)) = objects.try_next().await?
            && self.by.supersedes(&key)
        {
            if time >= restored {
                restored = HybridTime::MAX;
            } else if let Some((key, bytes)) = spared.insert(node, (key, bytes)) {
                self.delete(key, bytes).await?;
            }
        }
        Ok(())
    }

    /// Lists the keys and sizes in a folder. Foreign objects are left alone.
    fn list(&self, folder: &str) -> BoxStream<'static, duramen_archive::Result<(ObjectKey, u64)>> {
        self.store
            .list(folder, None)
            .try_filter_map(|object| std::future::ready(Ok(object.key.map(|key| (key, object.bytes)))))
            .boxed()
    }

    async fn delete(&mut self, key: ObjectKey, bytes: u64) -> Result<()> {
        self.report.swept.add(bytes);
        if self.commits.writes {
            self.batch.push(key);
        }
        if self.batch.len() < DELETES_PER_BATCH { Ok(()) } else { self.flush().await }
    }

    async fn flush(&mut self) -> Result<()> {
        delete_all(self.store, self.commits.last(), std::mem::take(&mut self.batch), &mut self.rejected).await
    }
}
