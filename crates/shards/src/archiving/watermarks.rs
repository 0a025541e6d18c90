//! `archived.json` in the data directory: a cache of each shard's archived end.
//!
//! It is only used to report the lag while the archive is unavailable. No deletion or acknowledgement depends on it. Without it, the whole
//! local Raft log counts as unarchived.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use duramen_types::{ArchiveId, BranchName, Index, ShardId};
use duramen_wal::datadir::NodeDescription;
use duramen_wal::{Disk, durable};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::archived;
use super::context::Context;

const FORMAT_VERSION: u32 = 1;
const MAX_FILE_BYTES: u64 = 16 << 20;
/// The minimum time between two writes of the file.
const WRITE_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WatermarkFile {
    format_version: u32,
    archive: Option<ArchiveId>,
    branch: BranchName,
    /// The end of the archived entries, by shard.
    ends: Vec<Index>,
}

/// The cached archived ends of this node's branch, by shard, for read-only tools. Empty if the file is missing or unreadable.
pub fn archived_ends(path: &std::path::Path, node: &NodeDescription) -> Vec<Index> {
    let read = durable::read_file(&duramen_wal::RealDisk, path, MAX_FILE_BYTES);
    let note = read.ok().and_then(|bytes| serde_json::from_slice::<WatermarkFile>(&bytes).ok());
    let of_node = note.filter(|note| {
        let branch = node.branch.as_deref() == Some(note.branch.as_str());
        branch && note.archive == node.archive && note.format_version == FORMAT_VERSION
    });
    of_node.map_or_else(Vec::new, |note| note.ends)
}

/// The node's cache of archived ends.
#[derive(Debug)]
pub(super) struct WatermarkCache {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    note: Mutex<WatermarkFile>,
    /// Wakes the task that writes the file.
    changed: Notify,
}

impl WatermarkCache {
    /// Loads the ends that an earlier run cached for this branch. A missing or unreadable file gives none.
    pub(super) fn load(
        disk: Arc<dyn Disk>,
        path: PathBuf,
        archive: Option<ArchiveId>,
        branch: BranchName,
    ) -> Self {
        let mut note = WatermarkFile { format_version: FORMAT_VERSION, archive, branch, ends: Vec::new() };
        let read = durable::read_file(&*disk, &path, MAX_FILE_BYTES);
        match read.and_then(|bytes| Ok(serde_json::from_slice::<WatermarkFile>(&bytes)?)) {
            Ok(found) if (WatermarkFile { ends: Vec::new(), ..found.clone() }) == note => {
                note.ends = found.ends
            }
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => {
                let path = path.display();
                tracing::warn!(%path, %error, "cannot read the saved archive positions; the file will be \
                    rewritten once the archive is open");
            }
        }
        Self { disk, path, note: Mutex::new(note), changed: Notify::new() }
    }

    /// Schedules a write of the file.
    pub(super) fn outdate(&self) {
        self.changed.notify_one();
    }

    /// Keeps the file up to date, writing it at most once a minute.
    pub(super) async fn run(self: Arc<Self>, context: Arc<Context>) {
        loop {
            self.changed.notified().await;
            self.save(&context).await;
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
    }

    /// Writes the archived ends if they are known and have changed. The file survives a power cut.
    pub(super) async fn save(&self, context: &Context) {
        if context.opening.opened().is_none() {
            return;
        }
        let ids = 0..=context.shards.replicas().last().map_or(0, |last| last.id.get());
        let ends: Vec<_> = ids
            .map(|id| context.shards.get(ShardId::new(id)).map_or(Index::ZERO, |shard| archived(shard)))
            .collect();
        let mut note = self.note.lock().clone();
        if note.ends == ends {
            return;
        }
        note.ends = ends;
        let disk = Arc::clone(&self.disk);
        let path = self.path.clone();
        let written = note.clone();
        let write = context.settings.blocking.run(move || {
            let bytes = serde_json::to_vec_pretty(&written)?;
            durable::write_file(&*disk, &path, &bytes)
        });
        match write.await {
            Ok(Ok(())) => *self.note.lock() = note,
            Ok(Err(error)) => {
                tracing::debug!(path = %self.path.display(), %error, "failed to save the archive positions")
            }
            Err(_) => {}
        }
    }

    /// A lower bound of the shard's archived end.
    pub(super) fn end(&self, shard: ShardId) -> Index {
        self.note.lock().ends.get(usize::from(shard.get())).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod golden;

#[cfg(test)]
mod tests {
    use duramen_wal::sim::SimDisk;

    use super::*;

    #[test]
    fn cache_ignores_other_branches_and_corrupt_files() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
        disk.create_dir(std::path::Path::new("/data")).unwrap();
        let path = PathBuf::from("/data/archived.json");
        let archive = Some(ArchiveId::from_bytes([7; 16]));
        let branch = |name: &str| BranchName::parse(name).unwrap();
        let end = |archive, name: &str| {
            let watermarks = WatermarkCache::load(Arc::clone(&disk), path.clone(), archive, branch(name));
            watermarks.end(ShardId::new(1)).get()
        };
        assert_eq!(end(archive, "main"), 0, "there is no note");
        let ends = vec![Index::new(3), Index::new(9)];
        let note = WatermarkFile { format_version: FORMAT_VERSION, archive, branch: branch("main"), ends };
        durable::write_file(&*disk, &path, &serde_json::to_vec_pretty(&note).unwrap()).unwrap();
        assert_eq!((end(archive, "main"), end(archive, "other"), end(None, "main")), (9, 0, 0));
        durable::write_file(&*disk, &path, b"{").unwrap();
        assert_eq!(end(archive, "main"), 0, "the file is corrupt");
    }
}
