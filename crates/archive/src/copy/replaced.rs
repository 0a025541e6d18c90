//! Recognises the objects that maintenance has made obsolete, so that a copy doesn't miss them or bring them back.

use crate::{BranchView, Floor, ObjectKey, Result, Rewritten, Rows, Store};

/// The replaced objects of one archive.
pub(super) struct Replaced<'a> {
    store: &'a Store,
    floor: Option<Floor>,
    /// The rows of the shard that was asked for last.
    rows: Option<Rows>,
}

impl<'a> Replaced<'a> {
    pub(super) async fn of(store: &'a Store) -> Result<Self> {
        Ok(Self { store, floor: Floor::newest_readable(store).await?, rows: None })
    }

    /// Whether the newest horizon does without the object.
    pub(super) async fn has(&mut self, key: &ObjectKey) -> Result<bool> {
        let Some(floor) = &self.floor else { return Ok(Rewritten::at(key).is_some()) };
        let (branch, shard, index) = match key {
            ObjectKey::Segment { branch, shard, first, .. } => (branch, *shard, Some(*first)),
            ObjectKey::Snapshot { branch, shard, index } => (branch, *shard, Some(*index)),
            ObjectKey::Page { branch, shard, .. } => (branch, *shard, None),
            _ => return Ok(floor.supersedes(key)),
        };
        if floor.base(branch, shard).is_none_or(|base| index >= Some(base.tip.end)) {
            return Ok(Rewritten::at(key).is_some());
        }
        let lists = async {
            let rows = match self
                .rows
                .take()
                .filter(|rows| (rows.branch(), rows.log().shard()) == (branch, shard))
            {
                Some(rows) => rows,
                None => BranchView::open(self.store, branch).await?.log(shard).await?.rows_at(floor),
            };
            self.rows.insert(rows).lists(key).await
        };
        match lists.await {
            // The object may be the one whose loss causes this.
            Err(error) if error.is_damage() => Ok(false),
            lists => Ok(!lists?),
        }
    }
}
