//! The archive's retention horizon, as the node knows it. Reads need no holds: objects stay for a week after the horizon passes them,
//! and the node reads the horizon much more often.

use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, Result};
use duramen_archive::{Branch, Floor, Kept, ObjectKey, RunSummary};
use duramen_types::{HybridTime, Index, ShardId};
use parking_lot::Mutex;

use super::context::{Context, STORE_TIMEOUT};
use super::lost_policy::PolicyWatch;
use crate::errors::expired;

/// A point-in-time read uses a horizon that is at most this old.
const MAX_HORIZON_AGE: Duration = Duration::from_secs(600);
/// Reads also look for a newer horizon this often, so that they stop returning records just after an `erase` command.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a read waits for that check. The read may need only the WAL, so it doesn't wait long for a store that is down.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
const CHECK_BACKOFF: Duration = Duration::from_secs(60);
const MAX_CLOCK_LEAD: Duration = Duration::from_secs(24 * 3600);

/// The newest retention horizon, as it applies to the node's branch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Expiry {
    pub floor: HybridTime,
    pub written: HybridTime,
    pub window: Duration,
    /// The earliest point in time that is retained.
    pub earliest: HybridTime,
    /// The branch is a copy, and a horizon has retained nothing for it at some time since this node started.
    has_lapsed: bool,
}

/// What the newest horizon of a merged archive says about its maintenance.
#[derive(Debug, Clone, Copy)]
pub(super) struct MergingState {
    pub is_hosted: bool,
    /// Whether every run erases deleted records.
    pub erases: bool,
    /// The horizon's number, if erasure is on or an `erase` command has ever run.
    pub erasing: Option<u64>,
    /// When the last run began.
    pub written: HybridTime,
    pub last_run: Option<RunSummary>,
    since: HybridTime,
}

impl MergingState {
    /// When the last run completed, or else when merging was enabled. A time from a clock that was far ahead would hide a stall.
    pub(super) fn completed(&self, now: HybridTime) -> HybridTime {
        self.last_run
            .map(|run| run.finished)
            .filter(|finished| finished.since(now) < MAX_CLOCK_LEAD)
            .unwrap_or(self.since)
    }
}

#[derive(Debug)]
pub(super) struct Horizon {
    context: Arc<Context>,
    expiry: Mutex<Option<Expiry>>,
    merging: Mutex<Option<MergingState>>,
    policy: Mutex<PolicyWatch>,
    /// The earliest retained index of each shard. A lapsed copy retains none.
    kept_ends: Mutex<Option<Kept>>,
    /// The number of the horizon that was read, or 0 if there was none. `None` until a read has succeeded.
    number: Mutex<Option<u64>>,
    read_at: Mutex<Option<HybridTime>>,
    /// The monotonic time from which a read looks for a newer horizon. The lock is held meanwhile, so that reads share the request.
    next_check: tokio::sync::Mutex<Duration>,
}

impl Horizon {
    pub(super) fn new(context: Arc<Context>) -> Self {
        Self {
            context,
            expiry: Mutex::default(),
            merging: Mutex::default(),
            policy: Mutex::default(),
            kept_ends: Mutex::new(Some(Kept::default())),
            number: Mutex::default(),
            read_at: Mutex::default(),
            next_check: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn expiry(&self) -> Option<Expiry> {
        *self.expiry.lock()
    }

    pub(super) fn merging(&self) -> Option<MergingState> {
        *self.merging.lock()
    }

    pub(super) fn is_known(&self) -> bool {
        self.number.lock().is_some()
    }

    /// Reads the newest horizon if there is a new one. Otherwise it costs one request, and no listing.
    pub(super) async fn refresh_if_changed(&self) {
        if !self.is_known() || self.has_successor().await {
            self.refresh(Duration::ZERO).await;
        }
    }

    /// Whether the store has the horizon that follows the known one.
    async fn has_successor(&self) -> bool {
        let Some(number) = *self.number.lock() else { return false };
        self.context.store.size(&ObjectKey::Floor { number: number.saturating_add(1) }).await.is_ok()
    }

    async fn refresh_for_read(&self) {
        self.refresh(MAX_HORIZON_AGE).await;
        let mut next_check = self.next_check.lock().await;
        let clock = self.context.clock.wall();
        let begun = clock.monotonic();
        if begun < *next_check {
            return;
        }
        let known = *self.number.lock();
        let has_succeeded = match tokio::time::timeout(CHECK_TIMEOUT, self.has_successor()).await {
            Ok(true) => {
                self.refresh(Duration::ZERO).await;
                *self.number.lock() != known
            }
            Ok(false) => true,
            Err(_) => false,
        };
        // Without the backoff, each waiting read would repeat a slow failure in turn.
        *next_check = if has_succeeded { begun + CHECK_INTERVAL } else { clock.monotonic() + CHECK_BACKOFF };
    }

    /// Reads the newest horizon, unless that was tried within `fresh`. If the read fails, the previous value stays.
    pub(super) async fn refresh(&self, fresh: Duration) {
        let Some(opened) = self.context.opening.opened() else { return };
        let now = self.context.clock.wall().now();
        if self.read_at.lock().is_some_and(|last| (last..last.after(fresh)).contains(&now)) {
            return;
        }
        let before = self.expiry_error();
        let read = async {
            let floor = Floor::newest_readable(&self.context.store).await?;
            *self.number.lock() = Some(floor.as_ref().map_or(0, |floor| floor.number));
            self.policy.lock().observe(floor.as_ref());
            let Some(floor) = floor else { return Ok(()) };
            self.record(&floor, opened.view.branch());
            opened.view.follow_horizon(&floor).await
        };
        if let Ok(Err(error)) = Box::pin(tokio::time::timeout(STORE_TIMEOUT, read)).await {
            tracing::debug!(%error, "failed to read the archive's retention horizon");
        }
        *self.read_at.lock() = Some(now);
        if let Some(detail) = self.expiry_error()
            && before.is_none()
        {
            tracing::warn!(detail, "archive expiry keeps less history than this node needs");
        }
    }

    fn record(&self, floor: &Floor, branch: &Branch) {
        *self.merging.lock() = floor.merging.as_ref().map(|merging| MergingState {
            is_hosted: merging.hosted,
            erases: floor.erasure().continuous,
            erasing: (floor.erasure() != Default::default()).then_some(floor.number),
            written: floor.written,
            last_run: merging.last_run,
            since: merging.since,
        });
        if !floor.has_window() {
            return;
        }
        let kept = floor.kept(branch);
        self.kept_ends.lock().clone_from(&kept);
        let had_lapsed = self.expiry().is_some_and(|known| known.has_lapsed);
        // A deleted branch has an error of its own, which an undelete clears.
        let has_lapsed = had_lapsed || kept.is_none() && branch.lapses();
        let earliest = kept.map_or(floor.time, |kept| kept.time);
        *self.expiry.lock() = Some(Expiry {
            floor: floor.time,
            written: floor.written,
            window: floor.window(),
            has_lapsed,
            earliest,
        });
    }

    pub(super) fn expiry_error(&self) -> Option<String> {
        if let Some(error) = self.policy.lock().error() {
            return Some(error);
        }
        if self.expiry()?.has_lapsed {
            return Some(
                "this node's branch is a copy that has lapsed, so its archived history may have expired; create a new copy"
                    .to_owned(),
            );
        }
        let kept = self.expiry()?.window;
        let wanted = self.context.settings.archive.recovery_window;
        (kept < wanted).then(|| {
            format!(
                "archive.recovery_window is {}, but archive expiry keeps only {}; reduce the setting, or \
                 run `duramen-archiver expire` with a longer --window",
                humantime::format_duration(wanted),
                humantime::format_duration(kept)
            )
        })
    }

    /// The shard's earliest retained index, which is zero without a retention window.
    pub(super) async fn kept_end(&self, shard: ShardId) -> Result<Index> {
        self.require().await?;
        Ok(self.kept_ends.lock().as_ref().map_or(Index::MAX, |kept| kept.end(shard)))
    }

    /// Fails unless the horizon has been read at least once.
    pub(super) async fn require(&self) -> Result<()> {
        self.context.opened().await?;
        if self.is_known() {
            Box::pin(self.refresh_for_read()).await;
        } else {
            Box::pin(self.refresh(Duration::ZERO)).await;
        }
        let unknown = || {
            Error::new(
                Code::Unavailable,
                "failed to read the archive's retention horizon; see `duramenctl archive status`",
            )
        };
        self.is_known().then_some(()).ok_or_else(unknown)
    }

    /// Rejects a point in time that has expired.
    pub(super) async fn check_kept(&self, time: HybridTime) -> Result<()> {
        if !self.context.is_known_to_be_unreachable() {
            Box::pin(self.refresh_for_read()).await;
        }
        match self.expiry() {
            Some(Expiry { earliest, .. }) if time < earliest => Err(expired(time, earliest)),
            _ => Ok(()),
        }
    }
}
