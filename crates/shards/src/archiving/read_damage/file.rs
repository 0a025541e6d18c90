//! `read-damage.json`, which exists only while there are findings.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use duramen_archive::Blocking;
use duramen_types::HybridTime;
use duramen_wal::datadir::READ_DAMAGE;
use duramen_wal::{Disk, durable};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Finding, Findings, Settings, Subject};

const MAX_FILE_BYTES: u64 = 16 << 20;

#[derive(Debug)]
pub(super) struct DamageFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    blocking: Blocking,
    is_outdated: Arc<AtomicBool>,
    changed: Notify,
    writer: Arc<tokio::sync::Mutex<()>>,
}

impl DamageFile {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            disk: Arc::clone(&settings.disk),
            path: settings.note.with_file_name(READ_DAMAGE),
            blocking: settings.blocking,
            is_outdated: Arc::default(),
            changed: Notify::new(),
            writer: Arc::default(),
        }
    }

    /// An unreadable file gives one finding of unknown extent, dated `now`.
    pub(super) fn load(&self, now: HybridTime) -> Findings {
        let bytes = durable::read_file(&*self.disk, &self.path, MAX_FILE_BYTES);
        match bytes.and_then(|bytes| Ok(serde_json::from_slice::<Vec<_>>(&bytes)?)) {
            Ok(findings) => Findings::from_iter(findings),
            Err(error) if error.kind() == ErrorKind::NotFound => Findings::new(),
            Err(error) => {
                let error = format!("its description in {READ_DAMAGE} is unreadable: {error}");
                Findings::from([(Subject::History, Finding { error, time: now })])
            }
        }
    }

    pub(super) fn outdate(&self) {
        self.is_outdated.store(true, Ordering::SeqCst);
        self.changed.notify_one();
    }

    pub(super) async fn outdated(&self) {
        self.changed.notified().await;
    }

    /// Writes the file if it is outdated, so that it survives a power cut. After a failure, the next call tries again.
    pub(super) async fn save(&self, findings: &Mutex<Findings>) {
        let turn = Arc::clone(&self.writer).lock_owned().await;
        if !self.is_outdated.swap(false, Ordering::SeqCst) {
            return;
        }
        let findings = Vec::from_iter(findings.lock().clone());
        let disk = Arc::clone(&self.disk);
        let path = self.path.clone();
        let is_outdated = Arc::clone(&self.is_outdated);
        let write = move || -> io::Result<()> {
            if findings.is_empty() {
                return durable::remove_file(&*disk, &path);
            }
            durable::write_file(&*disk, &path, &serde_json::to_vec(&findings)?)
        };
        let attempt = move || {
            let _turn = turn;
            if let Some(error) = write().err().filter(|error| error.kind() != ErrorKind::NotFound) {
                is_outdated.store(true, Ordering::SeqCst);
                tracing::warn!(%error, "failed to update {READ_DAMAGE}");
            }
        };
        let _ = self.blocking.run(attempt).await;
    }
}
