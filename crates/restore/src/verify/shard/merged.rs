//! Verifies the part of a shard that a base describes. The objects that it has replaced are not checked, because a sweep deletes them.

use duramen_archive::{BaseRef, Branch, Floor, ObjectKey, Rewritten, SnapshotRow, ViewRow};
use duramen_types::Index;

use super::ShardWalk;
use crate::{Result, plan};

impl ShardWalk<'_> {
    pub(super) fn base_of(&self, branch: &Branch) -> Option<&BaseRef> {
        self.rows.as_ref()?.rows_of(&branch.name)?.base()
    }

    /// Verifies the base of `branch`, with its segments and snapshots before `end`. Loading it checks that its rows are contiguous.
    pub(super) async fn base(&mut self, branch: &Branch, end: Option<Index>) -> Result<()> {
        let Some(rows) = self.rows.as_ref().and_then(|rows| rows.rows_of(&branch.name)).cloned() else {
            return Ok(());
        };
        let Some(base) = rows.base() else { return Ok(()) };
        let end = base.tip.end.min(end.unwrap_or(Index::MAX));
        if self.since.is_some_and(|since| end <= since.end && base.horizon() <= since.horizon) {
            return Ok(());
        }
        let context = self.context;
        let key = base.key(&branch.name, self.shard);
        context.count_object(0);
        let snapshots = context.absorb(&key, rows.snapshots().await)?.unwrap_or_default();
        let mut later = snapshots.as_slice();
        let mut cursor = rows.cursor(base.first, None);
        while cursor.position() < end {
            let Some(row) = context.absorb(&key, cursor.next().await)?.flatten() else {
                self.replay.lose();
                break;
            };
            let row = ViewRow { visible: row.first..row.end.min(end), ..ViewRow::whole(rows.log(), row) };
            let inside;
            (inside, later) =
                later.split_at(later.partition_point(|snapshot| snapshot.index <= row.visible.end));
            self.base_row(&key, &row, inside).await?;
            let snapshots = inside.iter().map(|snapshot| snapshot.key(&row.branch, self.shard));
            for object in snapshots.chain([row.key()]) {
                // A rewritten object names its own horizon.
                if Rewritten::at(&object).is_none() && context.lacks(&object) && self.has_manifest(&row).await
                {
                    context.name_referrer(&object, &ObjectKey::Floor { number: base.horizon() });
                }
            }
        }
        Ok(())
    }

    /// Whether no sweep can have deleted the manifest of a row that a base now lists.
    async fn has_manifest(&self, row: &ViewRow) -> bool {
        let swept = self.context.floor.as_ref().map_or(0, Floor::swept);
        if swept == 0 {
            return true;
        }
        let Ok(floor) = Floor::read(&self.context.store, swept).await else { return false };
        floor.base(&row.branch, self.shard).is_none_or(|base| base.tip.end <= row.row.first)
    }

    async fn base_row(&mut self, base: &ObjectKey, row: &ViewRow, inside: &[SnapshotRow]) -> Result<()> {
        if !row.is_clipped() && !row.row.is_placeholder() {
            self.check_unchanged(base, &row.row);
        }
        let horizon = Rewritten::of(row.row.id).map_or(0, |rewritten| rewritten.horizon);
        let is_replayed = row.visible.end <= self.skip();
        let is_skipped = is_replayed && self.since.is_some_and(|since| horizon <= since.horizon)
            || self.has_expired(row).await?;
        let is_intact = !is_skipped && self.segment(&row.key(), row, base, inside).await?;
        if !is_intact {
            self.prefetch.reset();
            if !is_replayed {
                self.replay.lose();
            }
        }
        if !(is_intact && self.context.is_full()) {
            for snapshot in inside {
                self.snapshot(&row.branch, snapshot, base, row.visible.end).await?;
            }
        }
        Ok(())
    }

    /// Reports a thinned segment that lacks a batch which a retained point in time needs.
    pub(super) async fn dropped_batches(&self) -> Result<()> {
        let kept = self.context.floor.as_ref().and_then(|floor| floor.kept(self.view.branch()));
        let (Some(kept), Some(rows), None) = (kept, &self.rows, self.since) else { return Ok(()) };
        let cut = kept.end(self.shard).min(rows.tip().end);
        match plan::history(self.view).check_not_dropped(rows, cut..=Index::MAX).await {
            Err(error) if error.is_dropped() => {
                self.context.add_finding(
                    error.object().unwrap_or_default(),
                    "it lacks records that a retained point in time needs",
                );
            }
            // The walk has reported the object.
            Err(error) if error.is_damage() => {}
            checked => checked?,
        }
        Ok(())
    }
}
