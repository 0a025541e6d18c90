//! The holds that protect the sources of copies from archive expiry.
//!
//! Nodes may not delete objects, so a hold is never released. It lapses a day after its last renewal.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, Result};
use duramen_archive::{Floor, Hold};
use duramen_shards::archiving::archive_error;
use duramen_shards::local::LocalNode;
use duramen_types::{BranchName, HybridTime};
use parking_lot::Mutex;
use tokio::time::Instant;
use uuid::Uuid;

use super::horizon::check_retains;

const HOLD_DURATION: Duration = Duration::from_secs(24 * 3600);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// Restores that start within this time share a hold, so that a tenant restore doesn't leave thousands of them.
const SHARING_PERIOD: Duration = Duration::from_secs(600);
const STORE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(super) struct Holds {
    local: Arc<LocalNode>,
    /// When this node last wrote each hold that is not due for renewal.
    written: Mutex<BTreeMap<Uuid, Instant>>,
    /// The last hold that this node placed.
    placed: Mutex<Option<(Uuid, Instant)>>,
}

impl Holds {
    pub(super) fn new(local: Arc<LocalNode>) -> Self {
        Self { local, written: Mutex::default(), placed: Mutex::default() }
    }

    /// Returns a hold that keeps `time` restorable, or `None` without an archive. Fails if that time has expired.
    pub(super) async fn protect(&self, time: HybridTime) -> Result<Option<(BranchName, Uuid)>> {
        let Some(archive) = &self.local.archive else { return Ok(None) };
        let (view, history) = archive.cold.history().await?;
        let store = history.store();
        let branch = view.branch();
        let shared = self.placed.lock().filter(|(_, placed)| placed.elapsed() < SHARING_PERIOD);
        let id = match shared {
            Some((id, _)) => id,
            None => {
                let id =
                    bounded(Hold::place(store, &branch.name, Hold::STREAM_RESTORE, HOLD_DURATION)).await?.id;
                *self.placed.lock() = Some((id, Instant::now()));
                self.note_written(id);
                id
            }
        };
        // Expiry writes its horizon and then lists the holds. In the opposite order here, at least one side sees the other's write.
        check_retains(bounded(Floor::look(store)).await?.as_ref(), branch, time)?;
        Ok(Some((branch.name.clone(), id)))
    }

    /// Renews a hold, unless this node has written it recently.
    pub(super) async fn renew(&self, branch: BranchName, id: Uuid) -> Result<()> {
        let is_due = self.written.lock().get(&id).is_none_or(|written| written.elapsed() >= RENEWAL_INTERVAL);
        if !is_due {
            return Ok(());
        }
        let Some(archive) = &self.local.archive else { return Ok(()) };
        let hold = Hold {
            id,
            branch,
            reason: Hold::STREAM_RESTORE.to_owned(),
            written: HybridTime::ZERO,
            deadline: HybridTime::ZERO,
        };
        bounded(hold.renew(archive.cold.history().await?.1.store(), HOLD_DURATION)).await?;
        self.note_written(id);
        Ok(())
    }

    fn note_written(&self, id: Uuid) {
        let mut written = self.written.lock();
        written.retain(|_, written| written.elapsed() < RENEWAL_INTERVAL);
        written.insert(id, Instant::now());
    }
}

pub(super) async fn bounded<T>(request: impl Future<Output = duramen_archive::Result<T>>) -> Result<T> {
    let error = match tokio::time::timeout(STORE_TIMEOUT, request).await {
        Ok(Ok(response)) => return Ok(response),
        Ok(Err(error)) => archive_error(&error.into()),
        Err(_) => Error::new(
            Code::Unavailable,
            format!("no response from the object store within {STORE_TIMEOUT:?}"),
        ),
    };
    Err(Error::new(error.code, format!("cannot protect the restore from archive expiry: {error}")))
}
