//! `restart-tails.json`: what the node must still know about absent members, if it restarts again before they return.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use duramen_wal::datadir::RESTART_TAILS;
use duramen_wal::durable;
use serde::{Deserialize, Serialize};

use super::resume_points::StoredPoint;
use crate::local::LocalNode;

const MAX_FILE_BYTES: u64 = 256 << 20;

/// The tails by member id and stream name.
pub(super) type Tails = BTreeMap<String, BTreeMap<String, u64>>;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Content {
    /// The Raft term of shard 0, which each start of a single node raises by one.
    pub(super) term: u64,
    pub(super) tails: Tails,
    pub(super) dropped: Vec<StoredPoint>,
}

impl Content {
    pub(super) fn is_empty(&self) -> bool {
        self.tails.is_empty() && self.dropped.is_empty()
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

    /// The result is empty if the file is absent or unreadable.
    pub(super) fn load(&self) -> Content {
        let bytes =
            durable::read_file(&*self.local.disk, &self.local.root.join(RESTART_TAILS), MAX_FILE_BYTES);
        bytes.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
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
            durable::write_file(&*disk, &path, &serde_json::to_vec(&content)?)
                .inspect_err(|_| drop(durable::remove_file(&*disk, &path)))
        };
        if let Ok(Err(error)) = self.local.blocking.run(write).await
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "failed to update {RESTART_TAILS}");
        }
    }
}
