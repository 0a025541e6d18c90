//! `restart-tails.json`: what the node must still know about absent members, if it restarts again before they return.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use duramen_shards::local::LocalNode;
use duramen_wal::datadir::RESTART_TAILS;
use duramen_wal::{Disk, durable};
use serde::{Deserialize, Serialize};

use super::resume_points::StoredPoint;

const MAX_FILE_BYTES: u64 = 256 << 20;

/// The tails by member id and stream name.
pub(super) type Tails = BTreeMap<String, BTreeMap<String, u64>>;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Content {
    /// The Raft term of shard 0, which each start of a single node raises by one.
    pub(super) term: u64,
    /// The starts since then, including failed ones. Release 0.3.0 doesn't count its own.
    #[serde(default)]
    pub(super) starts: u64,
    pub(super) tails: Tails,
    pub(super) dropped: Vec<StoredPoint>,
}

impl Content {
    /// The result is empty if the file is absent or unreadable.
    pub(super) fn load(disk: &dyn Disk, root: &Path) -> Self {
        let bytes = durable::read_file(disk, &root.join(RESTART_TAILS), MAX_FILE_BYTES);
        bytes.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    fn write(&self, disk: &dyn Disk, path: &Path) -> io::Result<()> {
        durable::write_file(disk, path, &serde_json::to_vec(self)?)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tails.is_empty() && self.dropped.is_empty()
    }
}

/// Counts a start before it raises the term, so that it isn't taken for a start of release 0.3.0 if it fails.
pub fn count_start(disk: &dyn Disk, root: &Path) {
    let mut content = Content::load(disk, root);
    content.starts = content.starts.saturating_add(1);
    if !content.is_empty()
        && let Err(error) = content.write(disk, &root.join(RESTART_TAILS))
    {
        tracing::warn!(%error, "failed to update {RESTART_TAILS}");
    }
}

#[derive(Debug)]
pub(super) struct TailsFile {
    local: Arc<LocalNode>,
    is_outdated: AtomicBool,
    writer: Arc<tokio::sync::Mutex<()>>,
}

impl TailsFile {
    pub(super) fn new(local: Arc<LocalNode>) -> Self {
        Self { local, is_outdated: AtomicBool::new(false), writer: Arc::default() }
    }

    /// Writes the file, so that it survives a power cut. Concurrent callers share one write.
    pub(super) async fn save(&self, current: impl FnOnce() -> Content) {
        self.is_outdated.store(true, Ordering::SeqCst);
        let turn = Arc::clone(&self.writer).lock_owned().await;
        if !self.is_outdated.swap(false, Ordering::SeqCst) {
            return;
        }
        let content = current();
        let disk = Arc::clone(&self.local.disk);
        let path = self.local.root.join(RESTART_TAILS);
        let write = move || {
            let _turn = turn;
            if content.is_empty() {
                return durable::remove_file(&*disk, &path);
            }
            // An outdated file would drop healthy groups at the next start, and removing it needs no space.
            content.write(&*disk, &path).inspect_err(|_| drop(durable::remove_file(&*disk, &path)))
        };
        if let Ok(Err(error)) = self.local.blocking.run(write).await
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "failed to update {RESTART_TAILS}");
        }
    }
}
