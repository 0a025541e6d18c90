//! Sets whether a node hosts the daily run.

use duramen_archive::{Error as ArchiveError, Floor, Identity, Store, check_not_moved};

use super::{Error, Result};
use crate::expiry::{check_may_delete, first_without_window};

/// Enables hosted runs in an archive that has no history yet, unless it has a horizon. Fails if the credentials may not delete.
pub async fn host_new_archive(store: &Store) -> duramen_archive::Result<()> {
    check_may_delete(store).await?;
    let mut floor = first_without_window(store);
    floor.merging.get_or_insert_default().hosted = true;
    match floor.write(store).await {
        Err(ArchiveError::Exists(_)) => Ok(()),
        written => written,
    }
}

/// Stops hosted runs, and returns whether they were enabled. A run in progress stops at its next commit or batch of deletes.
///
/// It reads no branch, so it also works in a damaged archive.
pub async fn pause(store: &Store) -> Result<bool> {
    Identity::open(store).await?;
    check_not_moved(store).await?;
    loop {
        let Some(last) = Floor::newest(store).await?.filter(|last| last.merging.is_some()) else {
            return Ok(false);
        };
        let mut next = last.successor(store).await?;
        let was_hosted = std::mem::take(&mut next.merging.get_or_insert_default().hosted);
        match next.write(store).await.map_err(Error::from) {
            Err(Error::Overtaken(_)) => {}
            written => return written.map(|()| was_hosted),
        }
    }
}
