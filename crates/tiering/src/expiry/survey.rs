//! Checks, for every segment of an archive, whether it exists and what retains it. Writes nothing.

use std::collections::{BTreeMap, HashSet};

use duramen_archive::paths::ShardFolder;
use duramen_archive::{Expired, Floor, ManifestLog, ObjectKey, Present, SegmentRow, ViewRow};
use duramen_types::{HybridTime, Index};
use futures::TryStreamExt as _;

use super::inventory::Inventory;
use super::roots::RetentionRoot;
use super::{AcceptedLosses, Amount, DELETION_DELAY, Error, HURRIED_DELETION_DELAY, Reason, Result};

/// The maximum number of missing objects that an error lists.
const MAX_LISTED_PROBLEMS: usize = 10;

#[derive(Default)]
pub(super) struct Survey {
    /// The expiry notes that have changed and must be written.
    pub notes: Vec<Expired>,
    /// The segments to delete: noted at least a week ago, still unneeded, and still present.
    pub due: Vec<ObjectKey>,
    pub to_delete: Amount,
    /// Unneeded segments that are not due yet. `first_due` is the horizon age at which the first of them becomes due.
    pub waiting: Amount,
    pub first_due: Option<u64>,
    /// Retained segments that are older than the horizon, by reason. `within` counts those that are newer.
    pub stays: BTreeMap<Reason, Amount>,
    pub within: Amount,
    /// Whether expiry has deleted a segment, and whether an active branch needs such a segment from the horizon onwards.
    pub has_expired: bool,
    pub needs_expired: bool,
    problems: Vec<String>,
    /// In a repeated survey, the segments that were due in the first one.
    deletable: Option<HashSet<ObjectKey>>,
}

impl Survey {
    pub(super) async fn of(inventory: &Inventory, floor: &Floor) -> Result<Self> {
        Self::default().walk(inventory, floor).await
    }

    /// Surveys a newer inventory. No further segment becomes due, because `branch undelete` may have missed a note that was written after
    /// this run listed the holds.
    pub(super) async fn repeat(self, inventory: &Inventory, floor: &Floor) -> Result<Self> {
        Self { deletable: Some(self.due.into_iter().collect()), ..Self::default() }
            .walk(inventory, floor)
            .await
    }

    async fn walk(mut self, inventory: &Inventory, floor: &Floor) -> Result<Self> {
        for shard in inventory.identity.shard_ids() {
            let roots = RetentionRoot::all(inventory, floor, shard).await?;
            for summary in inventory.branches.values() {
                let log = summary.view.log(shard).await?;
                self.segments(log, &roots, floor, &inventory.lost).await?;
                self.snapshots(log, &roots, &inventory.lost).await?;
            }
        }
        if self.problems.is_empty() { Ok(self) } else { Err(Error::NotWhole(self.problems.join(", "))) }
    }

    /// Surveys the segments that one branch wrote to one shard.
    async fn segments(
        &mut self,
        log: &ManifestLog,
        roots: &[RetentionRoot],
        floor: &Floor,
        lost: &AcceptedLosses,
    ) -> Result<()> {
        let store = log.store();
        let branch = log.branch();
        let shard = log.shard();
        let old = Expired::of(store, branch, shard).await?;
        if old.ranges.last().is_some_and(|last| last.end > log.tip().end) {
            return Err(Error::NotWhole(format!("manifests that {} refers to are missing", old.key())));
        }
        let mut note = old.successor();
        let mut changed = false;
        let mut cursor = log.rows().cursor(Index::ZERO, None);
        let mut present = Present::new(store);
        while let Some(row) = cursor.next().await? {
            let seen = ViewRow::whole(log, row);
            let row = &*seen.row;
            let size = present.size_of(&seen).await?;
            let mut due =
                old.due(row.first..row.end).map(|due| if due > floor.age_seconds { due } else { 0 });
            let must_be_there = due.is_none_or(|due| due == Expired::NEVER_DUE);
            if must_be_there && !lost.has(&seen.key()) {
                self.check_size(&seen.key(), row.bytes, size);
            }
            let is_first = is_first_segment(row);
            let root =
                || roots.iter().find_map(|root| root.keeps(&seen)).or(is_first.then_some(Reason::Replay));
            let kept = size.map(|_| root());
            if matches!(kept, Some(Some(_))) && due.is_some_and(|due| due != Expired::NEVER_DUE) {
                changed = true;
                due = Some(Expired::NEVER_DUE);
            }
            match kept {
                None if must_be_there && root().is_none() => {
                    (changed, due) = (true, Some(floor.age_seconds + DELETION_DELAY.as_secs()))
                }
                None if !must_be_there => {
                    self.has_expired = true;
                    self.needs_expired |=
                        roots.iter().any(|root| root.is_active && root.keeps(&seen).is_some());
                }
                None => {}
                Some(Some(_)) if row.last_time > floor.time => self.within.add(row),
                Some(Some(reason)) => self.stays.entry(reason).or_default().add(row),
                Some(None) if due == Some(0) => {
                    if self.deletable.as_ref().is_none_or(|deletable| deletable.contains(&seen.key())) {
                        self.to_delete.add(row);
                        self.due.push(seen.key());
                    } else {
                        self.waiting.add(row);
                    }
                }
                Some(None) => {
                    let delay = if floor.is_hurried() { HURRIED_DELETION_DELAY } else { DELETION_DELAY };
                    let latest = floor.age_seconds + delay.as_secs();
                    due = due
                        .filter(|due| *due != Expired::NEVER_DUE && (*due <= latest || !floor.is_hurried()));
                    changed |= due.is_none();
                    due = due.or(Some(latest));
                    self.first_due = self.first_due.or(due).min(due);
                    self.waiting.add(row);
                }
            }
            if let Some(due) = due {
                note.push(row, due);
            }
        }
        if changed {
            self.notes.push(note);
        }
        Ok(())
    }

    async fn snapshots(
        &mut self,
        log: &ManifestLog,
        roots: &[RetentionRoot],
        lost: &AcceptedLosses,
    ) -> Result<()> {
        let branch = log.branch();
        let shard = log.shard();
        let mut kept = log.rows().snapshots().await?;
        kept.retain(|row| roots.iter().any(|root| root.keeps_snapshot(branch, row.index)));
        kept.retain(|row| !lost.has(&row.key(branch, shard)));
        if kept.is_empty() {
            return Ok(());
        }
        let listed = log.store().list(&ShardFolder::Snapshots.prefix(branch, shard), None);
        let sizes: BTreeMap<_, _> = listed.map_ok(|object| (object.path, object.bytes)).try_collect().await?;
        for row in kept {
            let key = row.key(branch, shard);
            self.check_size(&key, row.bytes, sizes.get(&key.to_string()).copied());
        }
        Ok(())
    }

    fn check_size(&mut self, key: &ObjectKey, bytes: u64, found: Option<u64>) {
        self.problems.push(match found {
            _ if found == Some(bytes) || self.problems.len() > MAX_LISTED_PROBLEMS => return,
            _ if self.problems.len() == MAX_LISTED_PROBLEMS => "and more".to_owned(),
            Some(found) => format!("{key} has {found} bytes instead of {bytes}"),
            None => format!("{key} is missing"),
        });
    }
}

/// Restore plans read a history's first segments to find out when it begins.
pub(crate) fn is_first_segment(row: &SegmentRow) -> bool {
    row.first == Index::ZERO || row.first_time == HybridTime::ZERO
}
