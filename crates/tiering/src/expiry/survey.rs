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
            let mut schedule = Schedule::of(old.due(row.first..row.end), floor);
            if !schedule.allows_absence() && !lost.has(&seen.key()) {
                self.check_size(&seen.key(), row.bytes, size);
            }
            match SegmentState::of(&seen, size.is_some(), schedule, roots) {
                SegmentState::Retained(reason) => {
                    if matches!(schedule, Schedule::DueAt(_) | Schedule::Due) {
                        changed = true;
                        schedule = Schedule::Cancelled;
                    }
                    if row.last_time > floor.time {
                        self.within.add(row);
                    } else {
                        self.stays.entry(reason).or_default().add(row);
                    }
                }
                SegmentState::Waiting => {
                    let delay = if floor.is_hurried() { HURRIED_DELETION_DELAY } else { DELETION_DELAY };
                    let latest = floor.age_seconds + delay.as_secs();
                    let due = match schedule {
                        Schedule::DueAt(due) if due <= latest || !floor.is_hurried() => due,
                        _ => {
                            changed = true;
                            latest
                        }
                    };
                    schedule = Schedule::DueAt(due);
                    self.first_due = Some(self.first_due.map_or(due, |first| first.min(due)));
                    self.waiting.add(row);
                }
                SegmentState::Due => {
                    if self.deletable.as_ref().is_none_or(|deletable| deletable.contains(&seen.key())) {
                        self.to_delete.add(row);
                        self.due.push(seen.key());
                    } else {
                        self.waiting.add(row);
                    }
                }
                SegmentState::Expired => {
                    self.has_expired = true;
                    self.needs_expired |=
                        roots.iter().any(|root| root.is_active && root.keeps(&seen).is_some());
                }
                SegmentState::LostAndUnneeded => {
                    changed = true;
                    schedule = Schedule::DueAt(floor.age_seconds + DELETION_DELAY.as_secs());
                }
                SegmentState::LostAndNeeded => {}
            }
            if let Some(due) = schedule.noted_age() {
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

/// What a shard's expiry note says about the deletion of one segment.
#[derive(Clone, Copy)]
enum Schedule {
    /// The note doesn't list all of the segment's entries.
    Unlisted,
    /// The segment was noted, and was then needed again.
    Cancelled,
    /// The segment may be deleted once the retention horizon has this age, in seconds.
    DueAt(u64),
    /// The retention horizon has reached the noted age.
    Due,
}

impl Schedule {
    fn of(noted_age: Option<u64>, floor: &Floor) -> Self {
        match noted_age {
            None => Self::Unlisted,
            Some(age) if age <= floor.age_seconds => Self::Due,
            Some(Expired::NEVER_DUE) => Self::Cancelled,
            Some(age) => Self::DueAt(age),
        }
    }

    /// Whether the note explains a missing segment.
    fn allows_absence(self) -> bool {
        matches!(self, Self::DueAt(_) | Self::Due)
    }

    /// The age to write in the next note. All due segments get 0, so that adjacent ones share a range.
    fn noted_age(self) -> Option<u64> {
        match self {
            Self::Unlisted => None,
            Self::Cancelled => Some(Expired::NEVER_DUE),
            Self::DueAt(age) => Some(age),
            Self::Due => Some(0),
        }
    }
}

/// The state of a segment, which follows from whether it exists, whether it is needed, and its schedule.
enum SegmentState {
    /// The segment exists and is needed.
    Retained(Reason),
    /// The segment exists and is unneeded, but is not due yet.
    Waiting,
    /// The segment exists, is unneeded, and is due. No other state leads to a deletion.
    Due,
    /// The segment is missing, and the note explains that.
    Expired,
    /// The segment is missing without an explanation, and is unneeded. The survey fails unless the loss was accepted.
    LostAndUnneeded,
    /// The segment is missing without an explanation, and is needed. The survey fails unless the loss was accepted.
    LostAndNeeded,
}

impl SegmentState {
    fn of(segment: &ViewRow, exists: bool, schedule: Schedule, roots: &[RetentionRoot]) -> Self {
        if !exists && schedule.allows_absence() {
            return Self::Expired;
        }
        let of_roots = roots.iter().find_map(|root| root.keeps(segment));
        let reason = of_roots.or(is_first_segment(&segment.row).then_some(Reason::Replay));
        match reason {
            Some(reason) if exists => Self::Retained(reason),
            Some(_) => Self::LostAndNeeded,
            None if !exists => Self::LostAndUnneeded,
            None if matches!(schedule, Schedule::Due) => Self::Due,
            None => Self::Waiting,
        }
    }
}

/// Restore plans read a history's first segments to find out when it begins.
pub(crate) fn is_first_segment(row: &SegmentRow) -> bool {
    row.first == Index::ZERO || row.first_time == HybridTime::ZERO
}
