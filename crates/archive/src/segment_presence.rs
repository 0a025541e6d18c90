//! Uses listings to check which segments exist in the store.

use std::fmt;

use duramen_types::Index;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};

use crate::paths::{ShardFolder, merged_prefix};
use crate::{Listed, ObjectKey, Result, Rewritten, Store, ViewRow};

/// Checks whether the segments of one shard exist. They must be queried in index order.
#[derive(Debug)]
pub struct Present {
    store: Store,
    originals: Option<Listing>,
    rewritten: Option<Listing>,
}

/// A position in the listing of one folder.
struct Listing {
    folder: String,
    objects: stream::BoxStream<'static, Result<Listed>>,
    ahead: Option<Listed>,
}

impl Present {
    pub fn new(store: &Store) -> Self {
        Self { store: store.clone(), originals: None, rewritten: None }
    }

    /// Returns the size of the row's segment, or `None` if it does not exist. `row` must come after all rows queried before.
    pub async fn size_of(&mut self, row: &ViewRow) -> Result<Option<u64>> {
        let (listing, folder) = match Rewritten::of(row.row.id) {
            Some(_) => (&mut self.rewritten, merged_prefix(&row.branch, row.shard)),
            None => (&mut self.originals, ShardFolder::Segments.prefix(&row.branch, row.shard)),
        };
        listing.take_if(|listing| listing.folder != folder);
        let listing = listing.get_or_insert_with(|| {
            let before = format!("{folder}{:020}", row.row.first);
            Listing { objects: self.store.list(&folder, Some(&before)).fuse().boxed(), folder, ahead: None }
        });
        listing.size_of(&row.key().to_string()).await
    }
}

impl Listing {
    async fn size_of(&mut self, key: &str) -> Result<Option<u64>> {
        while self.ahead.as_ref().is_none_or(|found| found.path.as_str() < key) {
            let Some(next) = self.objects.try_next().await? else { return Ok(None) };
            self.ahead = Some(next);
        }
        Ok(self.ahead.as_ref().filter(|found| found.path == key).map(|found| found.bytes))
    }
}

impl fmt::Debug for Listing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listing").field("ahead", &self.ahead).finish_non_exhaustive()
    }
}

/// Returns the segment that starts at `end`, the end of a shard's history, if the next manifest `next` does not exist.
///
/// If a closed timestamp also refers to entries after `end`, such a segment shows that the manifest was lost. Before release 0.3.0, a
/// node that cannot upload may also write closed timestamps ahead of the archived history, but it leaves no segment.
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
