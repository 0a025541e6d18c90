//! In an archive with erasure, deletes the segments that a restore has downloaded once the archive has deleted its own copies.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, Result};
use duramen_archive::paths::{self, ShardFolder};
use duramen_archive::{BranchView, Expired, ObjectKey};
use duramen_types::{BranchName, ShardId};
use duramen_wal::Disk;
use futures::{StreamExt as _, TryStreamExt as _};

use super::context::Context;
use super::retention_horizon::Horizon;

/// How often the known horizon is compared with the last one. That sends no request.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(600);

type Segments = BTreeMap<(BranchName, ShardId), Vec<ObjectKey>>;

#[derive(Debug)]
pub(crate) struct HydratedFiles {
    context: Arc<Context>,
    horizon: Arc<Horizon>,
}

impl HydratedFiles {
    pub(super) const fn new(context: Arc<Context>, horizon: Arc<Horizon>) -> Self {
        Self { context, horizon }
    }

    /// Deletes the local copies of erased segments after each erasure, and retries after a failure. Never returns.
    pub(super) async fn run(self: Arc<Self>) {
        let mut cleaned = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let number = self.horizon.merging().and_then(|merging| merging.erasing);
            if number.is_none() || number == cleaned {
                continue;
            }
            match self.delete_erased().await {
                Ok(()) => cleaned = number,
                Err(error) => {
                    tracing::warn!(%error, "failed to delete the local copies of erased segments; retrying");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    async fn delete_erased(&self) -> Result<()> {
        let paths = self.erased().await?;
        self.on_disk(move |disk| {
            paths.iter().try_for_each(|path| duramen_wal::durable::remove_file(disk, path))
        })
        .await
    }

    /// The files whose originals the archive has deleted on purpose. The copy of a lost segment stays, because it may be the last one.
    async fn erased(&self) -> Result<Vec<PathBuf>> {
        let root = &self.context.settings.restored.hydrated;
        let mut erased = Vec::new();
        for ((branch, shard), keys) in self.segments().await? {
            self.context.opened().await?;
            self.horizon.refresh_if_changed().await;
            let deleted = Box::pin(self.deleted(&branch, shard, keys))
                .await
                .map_err(|error| self.context.read_error(&error.into()))?;
            erased.extend(deleted.iter().map(|key| root.join(key.to_string())));
        }
        Ok(erased)
    }

    /// The files whose originals are erased or lost, so that the archive's erasure check says nothing about their records.
    pub(crate) async fn without_original(&self) -> Result<Vec<PathBuf>> {
        let root = &self.context.settings.restored.hydrated;
        let store = &self.context.store;
        let mut files = Vec::new();
        for ((branch, shard), keys) in self.segments().await? {
            let stored: HashSet<_> = store
                .list(&ShardFolder::Segments.prefix(&branch, shard), None)
                .chain(store.list(&paths::merged_prefix(&branch, shard), None))
                .map_ok(|object| object.path)
                .try_collect()
                .await
                .map_err(|error| self.context.read_error(&error.into()))?;
            let missing = keys.iter().map(ToString::to_string).filter(|key| !stored.contains(key));
            files.extend(missing.map(|key| root.join(key)));
        }
        Ok(files)
    }

    async fn segments(&self) -> Result<Segments> {
        let root = self.context.settings.restored.hydrated.clone();
        self.on_disk(move |disk| list_segments(disk, &root)).await
    }

    async fn deleted(
        &self,
        branch: &BranchName,
        shard: ShardId,
        keys: Vec<ObjectKey>,
    ) -> duramen_archive::Result<Vec<ObjectKey>> {
        let store = &self.context.store.without_fallback();
        let rows = BranchView::open(store, branch).await?.log(shard).await?.rows();
        let note = Expired::of(store, branch, shard).await?;
        let mut deleted = Vec::new();
        for key in keys {
            let ObjectKey::Segment { first, end, .. } = key else { continue };
            let is_replaced =
                rows.base().is_some_and(|base| end <= base.tip.end) && !rows.lists(&key).await?;
            if is_replaced || note.due(first..end).is_some_and(|due| due != Expired::NEVER_DUE) {
                match store.size(&key).await {
                    Err(error) if error.is_missing() => deleted.push(key),
                    size => _ = size?,
                }
            }
        }
        Ok(deleted)
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let settings = &self.context.settings;
        let disk = Arc::clone(&settings.disk);
        let result = settings.blocking.run(move || work(&*disk)).await.map_err(io::Error::from).flatten();
        result.map_err(|error| {
            Error::new(Code::Unavailable, format!("{}: {error}", settings.restored.hydrated.display()))
        })
    }
}

fn list_segments(disk: &dyn Disk, root: &Path) -> io::Result<Segments> {
    let mut segments = Segments::new();
    let mut folders = vec![String::new()];
    while let Some(folder) = folders.pop() {
        let path = root.join(&folder);
        let children = match disk.list_dirs(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            children => children?,
        };
        folders.extend(children.iter().map(|name| format!("{folder}{name}/")));
        for key in disk.list(&path)?.iter().filter_map(|name| ObjectKey::parse(&format!("{folder}{name}"))) {
            if let ObjectKey::Segment { branch, shard, .. } = &key
                && key.is_segment()
            {
                segments.entry((branch.clone(), *shard)).or_default().push(key);
            }
        }
    }
    Ok(segments)
}
