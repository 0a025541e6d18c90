//! Exports the archive key from the node's memory, which may hold its last copy.

use duramen_api::{Code, Encryption, Error, Result};
use duramen_archive::AccessProblem;
use duramen_archive::encryption::{self, KeyFile};
use futures::future::BoxFuture;

use super::ArchiveTask;

impl ArchiveTask {
    #[doc(hidden)]
    pub fn recovery_file(&self) -> BoxFuture<'_, Result<KeyFile>> {
        Box::pin(self.with_archive_key(encryption::recovery_file(&self.context.store)))
    }

    /// Records in the archive that a recovery file is stored.
    #[doc(hidden)]
    pub fn record_export(&self) -> BoxFuture<'_, Result<Encryption>> {
        Box::pin(async move {
            self.with_archive_key(encryption::record_export(&self.context.store)).await?;
            Ok(self.encryption().await)
        })
    }

    async fn with_archive_key<T>(&self, work: impl Future<Output = duramen_archive::Result<T>>) -> Result<T> {
        let result = self.context.bounded(async { Ok(work.await) }).await?;
        result.map_err(|error| match error.access_problem() {
            Some(AccessProblem::NotEncrypted) => Error::new(Code::InvalidArgument, error.to_string()),
            Some(_) if self.context.store.key_id().is_none() => Error::new(
                Code::Unavailable,
                format!("this node doesn't hold the archive key, so ask a node that has not been restarted: {error}"),
            ),
            _ => Error::new(Code::Unavailable, error.to_string()),
        })
    }
}
