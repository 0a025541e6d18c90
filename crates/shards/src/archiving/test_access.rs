//! Lets the node's tests pause an archiver, and see what its status doesn't show. The product doesn't use it.

use std::sync::Arc;

use duramen_api::Result;
use duramen_archive::{ObjectKey, Store};
use duramen_replication::shard::Shard;
use duramen_types::{HybridTime, Index, ShardId};

use super::uploads::UploadTrigger;
use super::{ArchiveTask, OpenArchive};

/// The inside of an [`ArchiveTask`] whose archive is open. Its methods panic on a shard that this node lacks.
#[derive(Debug)]
pub struct TestAccess<'a> {
    task: &'a ArchiveTask,
    opened: Arc<OpenArchive>,
}

impl<'a> TestAccess<'a> {
    /// Waits until the archive is open.
    pub async fn of(task: &'a ArchiveTask) -> Result<Self> {
        Ok(Self { task, opened: task.context.opened().await? })
    }

    pub fn store(&self) -> &Store {
        &self.task.context.store
    }

    /// Locks the shard's archiver until the result is dropped, as an upload does while it waits for the store.
    pub async fn pause(&self, shard: ShardId) -> impl Drop {
        self.opened.shards[&shard].archiver.lock().await
    }

    /// Makes one attempt to archive the shard's entries before `through`, and returns whether it has succeeded.
    pub async fn upload(&self, shard: &Shard, through: Index) -> bool {
        self.task.uploads.cut(&self.opened, shard, through, UploadTrigger::UserEntries).await.is_ok()
    }

    /// The key of the last manifest that the shard's archiver knows.
    pub async fn last_manifest(&self, shard: ShardId) -> Option<ObjectKey> {
        let number = self.opened.shards[&shard].archiver.lock().await.archiver.as_ref()?.manifest()?;
        Some(ObjectKey::Manifest { branch: self.task.context.settings.branch.clone(), shard, number })
    }

    pub fn closed_timestamp_of(&self, shard: ShardId) -> HybridTime {
        self.task.closing.by_shard()[usize::from(shard.get())]
    }

    /// The time of the last closed-timestamp object that this node wrote.
    pub fn last_closed_timestamp(&self) -> Option<HybridTime> {
        self.task.closing.last()
    }

    /// Reads the verification reports now, instead of at the next scheduled time.
    pub async fn refresh_verification(&self) {
        self.task.reports.refresh_verification().await;
    }
}
