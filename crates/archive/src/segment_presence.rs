//! Uses listings to check which segments exist in the store.

use std::fmt;

use duramen_types::{BranchName, Index};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};

use crate::paths::ShardFolder;
use crate::{Listed, ObjectKey, Result, Store, ViewRow};

/// Checks whether the segments of one shard exist. They must be queried in index order.
pub struct Present {
    store: Store,
    /// The branch whose folder is listed.
    branch: Option<BranchName>,
    listed: stream::BoxStream<'static, Result<Listed>>,
    ahead: Option<Listed>,
}

impl Present {
    pub fn new(store: &Store) -> Self {
        Self { store: store.clone(), branch: None, listed: stream::empty().boxed(), ahead: None }
    }

    /// Returns the size of the row's segment, or `None` if it does not exist. `row` must come after all rows queried before.
    pub async fn size_of(&mut self, row: &ViewRow) -> Result<Option<u64>> {
        if self.branch.as_ref() != Some(&row.branch) {
            let folder = ShardFolder::Segments.prefix(&row.branch, row.shard);
            let before = format!("{folder}{:020}", row.row.first);
            self.listed = self.store.list(&folder, Some(&before)).boxed();
            self.ahead = None;
            self.branch = Some(row.branch.clone());
        }
        let key = row.key().to_string();
        loop {
            match &self.ahead {
                Some(found) if found.path == key => return Ok(Some(found.bytes)),
                Some(found) if found.path > key => return Ok(None),
                Some(_) | None => {}
            }
            match self.listed.try_next().await? {
                Some(next) => self.ahead = Some(next),
                None => return Ok(None),
            }
        }
    }
}

impl fmt::Debug for Present {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Present").field("ahead", &self.ahead).finish_non_exhaustive()
    }
}

/// Returns the segment that starts at `end`, the end of a shard's history, if the next manifest `next` does not exist.
///
/// If a closed timestamp also refers to entries after `end`, such a segment shows that the manifest was lost. A node that cannot upload
/// also writes closed timestamps ahead of the archived history, but it leaves no segment.
pub async fn uncommitted(store: &Store, next: &ObjectKey, end: Index) -> Result<Option<ObjectKey>> {
    let ObjectKey::Manifest { branch, shard, .. } = next else { return Ok(None) };
    let folder = ShardFolder::Segments.prefix(branch, *shard);
    let listed = store.list(&folder, Some(&format!("{folder}{end:020}"))).try_next().await?;
    let segment = listed.and_then(|object| object.key);
    let segment = segment.filter(|key| matches!(key, ObjectKey::Segment { first, .. } if *first == end));
    match segment {
        // Check the manifest again, because it may have been committed a moment ago.
        Some(segment) if store.size(next).await.is_err_and(|error| error.is_missing()) => Ok(Some(segment)),
        _ => Ok(None),
    }
}
