//! Checks whether the store responds, and still holds the node's archive.

use std::sync::Arc;
use std::time::Duration;

use super::ArchiveTask;
use super::context::Context;
use super::deleted_branch::is_branch_deleted;
use super::errors::Activity;
use super::moved::refresh_fence;
use super::open::{ClaimError, identify};

/// The timeout of a probe. It is short because health checks have short timeouts.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a probe's result is reused. Many clients check a node's health frequently.
const PROBE_AGE: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Probe {
    context: Arc<Context>,
    /// When the store was last probed, on the monotonic clock.
    probed: tokio::sync::Mutex<Option<Duration>>,
}

impl Probe {
    pub(super) fn new(context: Arc<Context>) -> Self {
        Self { context, probed: tokio::sync::Mutex::default() }
    }

    /// Asks the store for the archive's identity, unless that was done less than `age` ago.
    async fn run(&self, age: Duration) {
        let mut last = self.probed.lock().await;
        let now = self.context.clock.wall().monotonic();
        if last.is_some_and(|last| now.saturating_sub(last) < age) {
            return;
        }
        match tokio::time::timeout(PROBE_TIMEOUT, self.identify()).await {
            Ok(Ok(())) => self.context.errors.clear(Activity::Store),
            Ok(Err(error)) => self.context.errors.set(Activity::Store, error.to_string()),
            Err(_) => {
                self.context.errors.set(Activity::Store, format!("no response within {PROBE_TIMEOUT:?}"));
            }
        }
        *last = Some(self.context.clock.wall().monotonic());
    }

    async fn identify(&self) -> Result<(), ClaimError> {
        if self.context.errors.holds(Activity::Branch) {
            // Notice an undelete without waiting for the schedule.
            is_branch_deleted(&self.context).await?;
        }
        if self.context.errors.holds(Activity::Fence) {
            // The move may have been aborted.
            refresh_fence(&self.context).await;
        }
        match self.context.settings.id {
            Some(expected) => identify(&self.context.store, expected).await,
            // The error of opening the archive covers this case.
            None => Ok(()),
        }
    }
}

impl ArchiveTask {
    /// Checks that the store responds and holds the node's archive. The result appears in [`status`](Self::status).
    pub async fn probe(&self) {
        self.probe.run(PROBE_AGE).await;
    }

    /// Checks the store without using the cached result, for a step that can't be undone.
    #[doc(hidden)]
    pub async fn probe_now(&self) {
        self.probe.run(Duration::ZERO).await;
    }

    /// Checks the store for the metrics, if a check is due: every `archive.check_interval`, and more often while the store is failing.
    pub async fn probe_in_time(&self) {
        let failing = self.context.errors.holds(Activity::Store);
        let age = if failing { PROBE_AGE } else { self.context.settings.archive.check_interval };
        self.probe.run(age).await;
    }
}
