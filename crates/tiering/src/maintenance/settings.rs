//! The commands that only change a setting in the horizon of a merged archive.

use duramen_archive::{Error as ArchiveError, Floor, Identity, Store, Witness, check_not_moved};
use duramen_types::HybridTime;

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
    let was_hosted = amend(store, |floor| std::mem::take(&mut floor.merging.get_or_insert_default().hosted));
    Ok(was_hosted.await?.unwrap_or(false))
}

/// Makes runs count the time from now on, although an earlier one has recorded a later time. Returns that time, if there was one.
///
/// If this machine's clock is the wrong one, the next run gains at most two days.
pub async fn reset_clock(store: &Store) -> Result<Option<HybridTime>> {
    let now = store.clock().now();
    let reset = amend(store, |floor| {
        let latest = floor.runs.latest;
        floor.runs = Witness { latest: latest.min(now), seconds: floor.age_seconds };

        (latest > now).then_some(latest)
    });
    reset.await?.ok_or_else(|| Error::Usage("only a merged archive has a clock to reset".to_owned()))
}

/// Writes a horizon that differs from the newest only by `change`. Returns `None` if the archive is not merged.
async fn amend<T>(store: &Store, change: impl Fn(&mut Floor) -> T) -> Result<Option<T>> {
    Identity::open(store).await?;
    check_not_moved(store).await?;
    while let Some(last) = Floor::newest(store).await?.filter(|last| last.merging.is_some()) {
        let mut next = last.successor(store).await?;
        let result = change(&mut next);
        match next.write(store).await {
            Err(ArchiveError::Exists(_)) => {}
            written => return Ok(written.map(|()| Some(result))?),
        }
    }
    Ok(None)
}
