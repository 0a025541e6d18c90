//! Deletes a run's objects. One that the store protects doesn't stop the deletion of the others.

use std::fmt;

use duramen_archive::{Error as ArchiveError, Floor, MAX_PUT_BYTES, ObjectKey, Store};
use duramen_types::counted;
use futures::{StreamExt as _, stream};

use super::{Error, Result};

const MAX_CONCURRENT_DELETES: usize = 32;
/// In a merged archive, a run checks before each batch of deletes that it was not paused.
pub(crate) const DELETES_PER_BATCH: usize = 1000;

/// The deletes that the store has rejected, for example because of a retention policy. The next run tries them again.
#[derive(Debug)]
pub(crate) struct Rejected {
    count: u64,
    pub first: ArchiveError,
}

impl fmt::Display for Rejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the store has kept {} that this run counts as deleted: {}",
            counted(self.count, "object"),
            self.first
        )
    }
}

/// Deletes objects for the run whose last horizon is `floor`, and adds those that stay to `rejected`. In a merged archive, a later horizon
/// stops it.
pub(crate) async fn delete_all(
    store: &Store,
    floor: &Floor,
    keys: Vec<ObjectKey>,
    rejected: &mut Option<Rejected>,
) -> Result<()> {
    let next = ObjectKey::Floor { number: floor.number + 1 };
    for batch in keys.chunks(DELETES_PER_BATCH) {
        if floor.merging.is_some() && store.get_if_present(&next, MAX_PUT_BYTES).await?.is_some() {
            return Err(Error::Overtaken(next.to_string()));
        }
        let delete = |key| async move {
            store.delete(&key).await.map(|()| duramen_failpoint::reached_named("merge.deleted"))
        };
        let mut results = stream::iter(batch.to_vec()).map(delete).buffer_unordered(MAX_CONCURRENT_DELETES);
        while let Some(result) = results.next().await {
            match result {
                Err(error @ (ArchiveError::Denied { .. } | ArchiveError::Refused { .. })) => {
                    rejected.get_or_insert(Rejected { count: 0, first: error }).count += 1;
                }
                result => result?,
            }
        }
    }
    Ok(())
}
