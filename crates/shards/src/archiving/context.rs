//! The resources that all parts of the archiver use.

use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, Result};
use duramen_archive::{Expired, HistoryError, Store};
use duramen_replication::time::HybridClock;
use duramen_telemetry::Metrics;
use duramen_types::{Index, ShardId};
use duramen_wal::Wal;
use tokio_util::sync::CancellationToken;

use super::errors::{Activity, Errors};
use super::open::Opening;
use super::read_damage::ReadDamage;
use super::{OpenArchive, Settings};
use crate::shard_map::ShardMap;

/// How long an operation waits for an archive that is being opened.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long one step of a read waits for the store.
pub(super) const STORE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Context {
    pub(super) store: Store,
    pub(super) settings: Settings,
    /// The time to which the node's data was restored, if it was.
    pub(super) cut: Option<duramen_types::HybridTime>,
    pub(super) wal: Wal,
    pub(super) shards: ShardMap,
    pub(super) clock: Arc<HybridClock>,
    pub(super) metrics: Arc<Metrics>,
    /// Cancelled when the tasks should stop.
    pub(super) stopping: CancellationToken,
    pub(super) opening: Opening,
    pub(super) errors: Errors,
    pub(super) read_damage: ReadDamage,
}

impl Context {
    /// Whether opening the archive has failed, and not succeeded since.
    pub(super) fn is_known_to_be_unreachable(&self) -> bool {
        self.errors.holds(Activity::Opening)
    }

    /// The opened archive. Waits briefly, in case the node has only just started.
    pub(super) async fn opened(&self) -> Result<Arc<OpenArchive>> {
        let mut opened = self.opening.subscribe();
        let opened = tokio::time::timeout(OPEN_TIMEOUT, opened.wait_for(Option::is_some)).await;
        if let Ok(Ok(opened)) = opened
            && let Some(opened) = opened.as_ref()
        {
            return Ok(Arc::clone(opened));
        }
        Err(self.not_open())
    }

    /// Whether the local log has everything from `end` on.
    pub(super) fn continues(&self, shard: ShardId, end: Index) -> bool {
        self.wal.log_state(shard).purged.is_none_or(|purged| purged.index < end)
    }

    pub(super) fn not_open(&self) -> Error {
        let why = self.errors.summary().unwrap_or_else(|| "the node is still opening it".to_owned());
        Error::new(Code::Unavailable, format!("the archive at {} is not open: {why}", self.store.url()))
    }

    /// Runs a store operation with a timeout. The caller may retry.
    pub(super) async fn bounded<T>(
        &self,
        work: impl Future<Output = std::result::Result<T, HistoryError>>,
    ) -> Result<T> {
        match tokio::time::timeout(STORE_TIMEOUT, work).await {
            Ok(done) => done.map_err(|error| self.read_error(&error)),
            Err(_) => Err(self.store_timeout()),
        }
    }

    /// Converts the error of a read, and records any damage that it shows.
    pub(super) fn read_error(&self, error: &HistoryError) -> Error {
        // Until the archive is open, reads see only what a restore has downloaded.
        if self.opening.opened().is_some() || error.missing().is_none() {
            self.read_damage.record(error, self.clock.wall().now());
        }
        archive_error(error)
    }

    /// Converts the error of a read from a history that may be partial. An object that a restore didn't download gives the error `rest`.
    pub(super) fn partial_read_error(&self, error: &HistoryError, rest: Option<&Error>) -> Error {
        match rest {
            Some(rest) if error.missing().is_some() => rest.clone(),
            _ => self.read_error(error),
        }
    }

    /// Like [`Self::partial_read_error`], but a segment that expiry has deleted during the read is no corruption.
    pub(super) async fn past_read_error(&self, error: &HistoryError, rest: Option<&Error>) -> Error {
        if rest.is_none()
            && let Some(key) = error.missing()
            && let Ok(Ok(true)) =
                Box::pin(tokio::time::timeout(STORE_TIMEOUT, Expired::has(&self.store, &key))).await
        {
            return Error::new(
                Code::NotCovered,
                format!("the records in {key} have expired from the archive"),
            );
        }
        self.partial_read_error(error, rest)
    }

    pub(super) fn store_timeout(&self) -> Error {
        let url = self.store.url();
        let message = format!("no response from the archive at {url} within {STORE_TIMEOUT:?}; try again");
        Error::new(Code::Unavailable, message)
    }
}

pub fn archive_error(error: &HistoryError) -> Error {
    // A rejected request or a missing bucket is no evidence of corruption.
    let code = if error.is_dropped() {
        Code::NotCovered
    } else if error.is_damage() {
        Code::Corruption
    } else {
        Code::Unavailable
    };
    Error::new(code, error.to_string())
}
