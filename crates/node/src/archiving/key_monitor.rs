//! Checks that the configured key still opens the archive, and that there is a spare way to open it.
//!
//! A running node has the archive key in memory. Without this check, a deleted key would go unnoticed until a restore needs it.

use std::time::Duration;

use duramen_api::status::Condition;
use duramen_archive::encryption::{check_key, list_keys};
use duramen_archive::{Blocking, Store};
use duramen_telemetry::Observed;
use duramen_wal::datadir::KeyIdFile;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::Settings;

/// The interval between checks after one has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// While there is no spare key, a health check looks for one, but not more often than this, and not for longer than this.
const SPARE_LOOKUP_TIME: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct KeyMonitor {
    store: Store,
    key_id_file: Option<KeyIdFile>,
    blocking: Blocking,
    interval: Duration,
    accepts_single_key: bool,
    state: Mutex<KeyState>,
}

#[derive(Debug, Default)]
struct KeyState {
    /// Why the key failed its last check.
    error: Option<String>,
    /// `None` until the keys have been listed.
    has_spare: Option<bool>,
    last_lookup: Option<Instant>,
}

impl KeyMonitor {
    pub(super) fn new(store: &Store, settings: &Settings) -> Self {
        let directory = settings.note.parent();
        Self {
            store: store.clone(),
            key_id_file: settings
                .id
                .zip(directory)
                .map(|(archive, root)| KeyIdFile::new(&settings.disk, root, archive)),
            blocking: settings.blocking,
            interval: settings.archive.key_check_interval,
            accepts_single_key: settings.archive.single_key,
            state: Mutex::default(),
        }
    }

    /// Stores the key id of the archive, which must be open. A failure doesn't stop archiving, because that is what frees a full disk.
    pub(super) async fn remember_key_id(&self) {
        let (Some(file), key_id) = (self.key_id_file.clone(), self.store.key_id()) else { return };
        if let Some(key_id) = key_id {
            tracing::info!(%key_id, "the archive is encrypted");
        }
        if let Ok(Err(error)) = self.blocking.run(move || file.write(key_id.map(String::from))).await {
            tracing::warn!(%error, "failed to save the archive's key id; set archive.key_id to keep it checked");
        }
    }

    /// Checks the key periodically. Returns at once if there is no key.
    pub(super) async fn run(&self) {
        while self.store.key().is_some() {
            let checked = check_key(&self.store).await;
            match &checked {
                Ok(_) => {
                    if self.state.lock().error.take().is_some() {
                        tracing::info!("the archive's key works again");
                    }
                    self.look_for_spare().await;
                }
                Err(error) if error.access_problem().is_some() => {
                    if self.state.lock().error.replace(error.to_string()).is_none() {
                        tracing::error!(%error, "the archive's key failed its check; a restore with it would fail");
                    }
                }
                // A failure of the store says nothing about the key, and has its own alert.
                Err(_) => {}
            }
            sleep(if checked.is_ok() { self.interval } else { self.interval.min(RETRY_INTERVAL) }).await;
        }
    }

    async fn look_for_spare(&self) {
        if !self.accepts_single_key
            && let Ok(keys) = list_keys(&self.store).await
        {
            self.state.lock().has_spare = Some(keys.has_spare);
        }
    }

    pub(super) async fn condition(&self) -> Option<(Condition, String)> {
        let key = self.store.key()?;
        if self.state.lock().begin_lookup() {
            // The previous result stands if the store is slow.
            let _ = timeout(SPARE_LOOKUP_TIME, self.look_for_spare()).await;
        }
        let state = self.state.lock();
        Some(match (&state.error, self.store.key_id()) {
            (Some(error), _) => (Condition::Degraded, error.clone()),
            (None, None) => (Condition::Degraded, format!("{key} has not opened the archive yet")),
            (None, Some(_)) if state.has_spare == Some(false) => {
                let detail = "only one key opens the archive, so losing it would lose the backup; run \
                    `duramen-archiver key export FILE`, or set archive.single_key = true";
                (Condition::Degraded, detail.to_owned())
            }
            (None, Some(id)) => (Condition::Ok, format!("the archive is encrypted, and has the key id {id}")),
        })
    }

    pub(super) fn observe(&self, observed: &Observed) {
        let state = self.state.lock();
        observed.archive_key(
            self.store.key().is_some(),
            state.error.is_some(),
            state.has_spare == Some(false),
        );
    }
}

impl KeyState {
    /// Returns whether a health check should look for a spare key now.
    fn begin_lookup(&mut self) -> bool {
        let is_due = self.has_spare != Some(true)
            && self.last_lookup.is_none_or(|last| last.elapsed() >= SPARE_LOOKUP_TIME);
        if is_due {
            self.last_lookup = Some(Instant::now());
        }
        is_due
    }
}
