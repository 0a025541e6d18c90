//! Checks that the configured key still opens the archive, and that there is a spare way to open it.
//!
//! A running node has the archive key in memory. Without this check, a deleted key would go unnoticed until a restore needs it.

use std::time::Duration;

use duramen_api::Encryption;
use duramen_api::status::Condition;
use duramen_archive::encryption::{check_key, list_keys};
use duramen_archive::{AccessProblem, Blocking, Error, Store};
use duramen_telemetry::Observed;
use duramen_wal::datadir::KeyIdFile;
use parking_lot::Mutex;
use tokio::sync::Notify;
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
    failed: Notify,
}

#[derive(Debug, Default)]
struct KeyState {
    /// Why the key failed its last check.
    error: Option<String>,
    /// `None` until the keys have been listed.
    has_spare: Option<bool>,
    is_retired: bool,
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
            failed: Notify::new(),
        }
    }

    /// Stores the key id of the archive, which must be open. A failure doesn't stop archiving, because that is what frees a full disk.
    pub(super) async fn remember_key_id(&self) {
        if self.store.key().is_none() {
            self.state.lock().error = None;
        }
        let Some(file) = self.key_id_file.clone() else { return };
        let key_id = self.store.key_id();
        if let Some(key_id) = key_id {
            tracing::info!(%key_id, "the archive is encrypted");
        }
        if let Ok(Err(error)) = self.blocking.run(move || file.write(key_id.map(String::from))).await {
            tracing::warn!(%error, "failed to save the archive's key id; set archive.key_id to keep it checked");
        }
    }

    /// Notes why the archive failed to open. That is how a node without a key learns that it needs one.
    pub(super) fn note_open_error(&self, error: &Error) {
        if self.store.key().is_none() && error.access_problem() == Some(AccessProblem::KeyMissing) {
            self.state.lock().error = Some(error.to_string());
        }
    }

    /// Checks the key periodically. Returns at once if there is no key.
    pub(super) async fn run(&self) {
        while self.store.key().is_some() {
            if self.check().await {
                // A refresh may find a failure in the meantime.
                let _ = timeout(self.interval, self.failed.notified()).await;
            } else {
                sleep(self.interval.min(RETRY_INTERVAL)).await;
            }
        }
    }

    /// Updates the state as far as that needs no request to a KMS.
    pub(super) async fn refresh(&self) {
        let Some(key) = self.store.key() else { return };
        if key.path().is_none() {
            self.look_for_spare().await;
        } else if !self.check().await {
            self.failed.notify_waiters();
        }
    }

    /// Returns whether the key has opened the archive.
    async fn check(&self) -> bool {
        let checked = check_key(&self.store).await;
        match &checked {
            Ok(_) => {
                if self.state.lock().error.take().is_some() {
                    tracing::info!("the archive's key works again");
                }
                self.look_for_spare().await;
            }
            Err(error)
                if error.access_problem().is_some() || matches!(error, Error::MissingIdentity { .. }) =>
            {
                if self.state.lock().error.replace(error.to_string()).is_none() {
                    tracing::error!(%error, "the archive's key failed its check; a restore with it would fail");
                }
            }
            // A failure of the store says nothing about the key, and has its own alert.
            Err(_) => {}
        }
        checked.is_ok()
    }

    async fn look_for_spare(&self) {
        let Ok(list) = list_keys(&self.store).await else { return };
        let mut state = self.state.lock();
        // If the node's own key is unreadable, the list counts superseded keys too.
        let is_reliable = list.keys.iter().any(|entry| entry.current);
        if is_reliable || !list.has_spare {
            state.has_spare = Some(list.has_spare);
            state.is_retired = list.is_current_retired();
        }
    }

    /// The health check `archive_key`, or `None` if the node neither has nor needs a key.
    pub(super) async fn condition(&self) -> Option<(Condition, String)> {
        let Some(key) = self.store.key() else {
            return self.state.lock().error.clone().map(|error| (Condition::Degraded, error));
        };
        if !self.accepts_single_key && self.state.lock().begin_lookup() {
            // The previous result stands if the store is slow.
            let _ = timeout(SPARE_LOOKUP_TIME, self.look_for_spare()).await;
        }
        let state = self.state.lock();
        Some(match (&state.error, self.store.key_id()) {
            (Some(error), _) => (Condition::Degraded, error.clone()),
            (None, None) => (Condition::Degraded, format!("{key} has not opened the archive yet")),
            (None, Some(_)) if state.is_retired => {
                (Condition::Degraded, format!("the key {key} is retired; restart the node with another key"))
            }
            (None, Some(_)) if self.lacks_spare(&state) => {
                let detail = "only one key is known to open the archive, so losing it would lose the backup; run \
                    `duramen-archiver key export FILE`, or set archive.single_key = true";
                (Condition::Degraded, detail.to_owned())
            }
            (None, Some(id)) => (Condition::Ok, format!("the archive is encrypted, and has the key id {id}")),
        })
    }

    fn lacks_spare(&self, state: &KeyState) -> bool {
        !self.accepts_single_key && state.has_spare == Some(false)
    }

    pub(super) fn describe(&self, is_open: bool) -> Encryption {
        let state = self.state.lock();
        let needs_key = self.store.key().is_some() || state.error.is_some();
        let mut described = Encryption::default();
        described.encrypted = (is_open || needs_key).then_some(needs_key);
        described.key_id = self.store.key_id().map(String::from);
        described.key_error.clone_from(&state.error);
        described.key_retired = state.is_retired;
        described.has_spare = state.has_spare;
        described.accepts_single_key = self.accepts_single_key;
        described
    }

    pub(super) fn observe(&self, observed: &Observed) {
        let state = self.state.lock();
        observed.archive_key(
            self.store.key().is_some(),
            state.error.is_some() || state.is_retired,
            self.lacks_spare(&state),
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
