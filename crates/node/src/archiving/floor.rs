//! What the node knows of expiry. It writes no holds: what a floor gives up stays for a week, and the node looks much more often.

use std::time::Duration;

use duramen_api::{Code, Error, More, Result};
use duramen_archive::Floor;
use duramen_replication::time::rfc3339;
use duramen_types::HybridTime;

use super::cold::STORE_TIMEOUT;
use super::{ArchiveTask, Shared};

/// A read of the past goes by no older look.
const FRESH: Duration = Duration::from_secs(600);

/// The newest floor, as far as it concerns the node's branch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Expiry {
    pub floor: HybridTime,
    pub written: HybridTime,
    window: Duration,
    /// The earliest instant that is kept.
    earliest: HybridTime,
    /// The branch is a copy, and a floor kept nothing for it since this node started.
    has_lapsed: bool,
}

impl Shared {
    /// Reads the newest floor, unless that was tried within `fresh`. What was known stays if it can't be read.
    pub(super) async fn look_at_floor(&self, fresh: Duration) {
        let (Some(opened), now) = (self.opening.opened(), self.clock.wall().now()) else { return };
        if self
            .schedule
            .outcome()
            .looked_at_floor
            .is_some_and(|last| (last..last.after(fresh)).contains(&now))
        {
            return;
        }
        let before = self.trouble_with_expiry();
        match tokio::time::timeout(STORE_TIMEOUT, Floor::look(&self.store)).await {
            Ok(Ok(Some(floor))) => {
                let kept = floor.kept(opened.view.branch());
                let has_lapsed =
                    kept.is_none() || self.schedule.outcome().expiry.is_some_and(|known| known.has_lapsed);
                let earliest = kept.map_or(floor.time, |kept| kept.time);
                self.schedule.outcome.lock().expiry = Some(Expiry {
                    floor: floor.time,
                    written: floor.written,
                    window: floor.window(),
                    has_lapsed,
                    earliest,
                });
            }
            Ok(Err(error)) => tracing::debug!(%error, "the archive's floor can't be looked up"),
            Ok(Ok(None)) | Err(_) => {}
        }
        self.schedule.outcome.lock().looked_at_floor = Some(now);
        if let Some(detail) = self.trouble_with_expiry().filter(|_| before.is_none()) {
            tracing::warn!(detail, "the archive keeps less than this node relies on");
        }
    }

    fn trouble_with_expiry(&self) -> Option<String> {
        if self.schedule.outcome().expiry?.has_lapsed {
            return Some("this node's branch is a copy that has lapsed, and its archived history may be gone: make a new copy".to_owned());
        }
        let (kept, wanted) = (self.schedule.outcome().expiry?.window, self.settings.archive.recovery_window);
        (kept < wanted).then(|| {
            format!(
                "archive.recovery_window is {}, and expiry keeps {}: shorten the setting, or give `duramen-archiver expire` a \
                 longer --window",
                humantime::format_duration(wanted),
                humantime::format_duration(kept)
            )
        })
    }
}

impl ArchiveTask {
    /// What is wrong, if the archive keeps less than the node promises.
    pub fn trouble_with_expiry(&self) -> Option<String> {
        self.shared.trouble_with_expiry()
    }

    /// Until when an instant can be restored at least; `None` where nothing is known to expire.
    pub fn kept_until(&self, time: HybridTime) -> Option<HybridTime> {
        self.shared.schedule.outcome().expiry.map(|expiry| time.after(expiry.window))
    }

    /// Refuses an instant that has expired.
    pub(super) async fn check_kept(&self, time: HybridTime) -> Result<()> {
        if !self.shared.is_known_to_be_away() {
            Box::pin(self.shared.look_at_floor(FRESH)).await;
        }
        match self.shared.schedule.outcome().expiry {
            Some(Expiry { earliest, .. }) if time < earliest => {
                let message = format!(
                    "{} has expired from the archive: the earliest is {}",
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
