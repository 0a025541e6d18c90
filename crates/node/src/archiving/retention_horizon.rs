//! The archive's retention horizon, as the node knows it. Reads need no holds: objects stay for a week after the horizon passes them,
//! and the node reads the horizon much more often.

use std::time::Duration;

use duramen_api::{Code, Error, More, Result};
use duramen_archive::Floor;
use duramen_replication::time::rfc3339;
use duramen_types::HybridTime;

use super::cold::STORE_TIMEOUT;
use super::{ArchiveTask, Shared};

/// A point-in-time read uses a horizon that is at most this old.
const MAX_HORIZON_AGE: Duration = Duration::from_secs(600);

/// The newest retention horizon, as it applies to the node's branch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Expiry {
    pub floor: HybridTime,
    pub written: HybridTime,
    window: Duration,
    /// The earliest point in time that is retained.
    pub earliest: HybridTime,
    /// The branch is a copy, and a horizon has retained nothing for it at some time since this node started.
    has_lapsed: bool,
}

impl Shared {
    /// Reads the newest horizon, unless that was tried within `fresh`. If the read fails, the previous value stays.
    pub(super) async fn refresh_horizon(&self, fresh: Duration) {
        let (Some(opened), now) = (self.opening.opened(), self.clock.wall().now()) else { return };
        if self
            .schedule
            .outcome()
            .horizon_read_at
            .is_some_and(|last| (last..last.after(fresh)).contains(&now))
        {
            return;
        }
        let before = self.expiry_error();
        match tokio::time::timeout(STORE_TIMEOUT, Floor::look(&self.store)).await {
            Ok(Ok(Some(floor))) => {
                let kept = floor.kept(opened.view.branch());
                let had_lapsed = self.schedule.outcome().expiry.is_some_and(|known| known.has_lapsed);
                // A deleted branch has an error of its own, which an undelete clears.
                let has_lapsed = had_lapsed || kept.is_none() && opened.view.branch().lapses();
                let earliest = kept.map_or(floor.time, |kept| kept.time);
                self.schedule.outcome.lock().expiry = Some(Expiry {
                    floor: floor.time,
                    written: floor.written,
                    window: floor.window(),
                    has_lapsed,
                    earliest,
                });
            }
            Ok(Err(error)) => tracing::debug!(%error, "failed to read the archive's retention horizon"),
            Ok(Ok(None)) | Err(_) => {}
        }
        self.schedule.outcome.lock().horizon_read_at = Some(now);
        if let Some(detail) = self.expiry_error().filter(|_| before.is_none()) {
            tracing::warn!(detail, "archive expiry keeps less history than this node needs");
        }
    }

    fn expiry_error(&self) -> Option<String> {
        if self.schedule.outcome().expiry?.has_lapsed {
            return Some(
                "this node's branch is a copy that has lapsed, so its archived history may have expired; create a new copy"
                    .to_owned(),
            );
        }
        let (kept, wanted) = (self.schedule.outcome().expiry?.window, self.settings.archive.recovery_window);
        (kept < wanted).then(|| {
            format!(
                "archive.recovery_window is {}, but archive expiry keeps only {}; reduce the setting, or \
                 run `duramen-archiver expire` with a longer --window",
                humantime::format_duration(wanted),
                humantime::format_duration(kept)
            )
        })
    }
}

impl ArchiveTask {
    /// A description of the problem, if the archive retains less than the node promises.
    pub fn trouble_with_expiry(&self) -> Option<String> {
        self.shared.expiry_error()
    }

    /// The time until which `time` can be restored at least. `None` if nothing is known to expire.
    pub fn kept_until(&self, time: HybridTime) -> Option<HybridTime> {
        self.shared.schedule.outcome().expiry.map(|expiry| time.after(expiry.window))
    }

    /// Rejects a point in time that has expired.
    pub(super) async fn check_kept(&self, time: HybridTime) -> Result<()> {
        if !self.shared.is_known_to_be_unreachable() {
            Box::pin(self.shared.refresh_horizon(MAX_HORIZON_AGE)).await;
        }
        match self.shared.schedule.outcome().expiry {
            Some(Expiry { earliest, .. }) if time < earliest => {
                let message = format!(
                    "{} has expired from the archive; the earliest available time is {}",
                    rfc3339(time),
                    rfc3339(earliest)
                );
                Err(Error::new(Code::NotCovered, message)
                    .with_more(More { time: Some(earliest), ..More::default() }))
            }
            _ => Ok(()),
        }
    }
}
