//! The health checks on the evidence that the archive can be restored: verifications, drills and keys.
//!
//! Other processes write that evidence, so the node looks it up again when someone asks. A failure only degrades the node, because a
//! restart doesn't repair the archive.

use std::time::Duration;

use duramen_api::status::Condition;
use duramen_archive::DrillReport;
use duramen_replication::time::rfc3339;
use duramen_types::{HybridTime, counted};
use futures::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::ArchiveTask;
use super::errors::Activity;
use super::moved::refresh_fence;

/// The previous results stand if the store is slower than this.
pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Callers within this time share a lookup.
const MIN_INTERVAL: Duration = Duration::from_millis(200);
/// Listings cost money, so a caller that keeps polling causes only one lookup in this time, once it has used up the burst.
const SUSTAINED_INTERVAL: Duration = Duration::from_secs(60);
const BURST_LOOKUPS: u32 = 300;

/// Serialises the lookups, and limits their rate.
#[derive(Debug, Default)]
pub(super) struct Lookups(Mutex<Budget>);

#[derive(Debug, Default)]
struct Budget {
    last: Option<Instant>,
    /// The time after `last` at which the whole burst is available again.
    debt: Duration,
}

impl Budget {
    fn take(&mut self, now: Instant) -> bool {
        let elapsed = self.last.map_or(Duration::MAX, |last| now - last);
        let debt = self.debt.saturating_sub(elapsed) + SUSTAINED_INTERVAL;
        let is_allowed = elapsed >= MIN_INTERVAL && debt <= SUSTAINED_INTERVAL * BURST_LOOKUPS;
        if is_allowed {
            *self = Self { last: Some(now), debt };
        }
        is_allowed
    }
}

impl ArchiveTask {
    /// Reads the reports, the horizon, the keys and the marker of a move again, unless the store is failing or the budget is used up.
    #[doc(hidden)]
    pub fn refresh_evidence(&self) -> BoxFuture<'_, ()> {
        let lookup = async move {
            let asked = Instant::now();
            let mut budget = self.lookups.0.lock().await;
            if self.context.opening.is_claimed()
                && !self.context.errors.holds(Activity::Store)
                && budget.take(asked)
            {
                futures::join!(
                    self.reports.refresh_verification(),
                    self.reports.refresh_drills(),
                    self.reports.refresh_copies(),
                    refresh_fence(&self.context),
                    self.horizon.refresh_if_changed(),
                    self.key.refresh()
                );
            }
            if self.context.opening.opened().is_some() {
                self.context.read_damage.rechecked().await;
            }
            self.context.read_damage.save().await;
        };
        Box::pin(async move {
            let _ = timeout(LOOKUP_TIMEOUT, lookup).await;
        })
    }

    /// Why the check `maintenance` fails, if it does. This sends no request.
    #[doc(hidden)]
    pub fn maintenance_problem(&self) -> Option<String> {
        self.maintenance.problem()
    }

    /// The names and results of the checks on reports. This sends no request.
    #[doc(hidden)]
    pub fn report_conditions(&self) -> [(&'static str, (Condition, String)); 2] {
        let reports = self.reports.outcome();
        let verification = match self.context.read_damage.first() {
            Some(error) => (
                Condition::Degraded,
                format!("a read has found damage (see \"Verification failed\" in the runbook): {error}"),
            ),
            None => verification(reports.findings, reports.verified),
        };
        let drill = match reports.samples.last.and_then(|sample| sample.failure) {
            Some(failure) if !reports.drills.has_failed() => failed_drill("sample drill", &failure),
            _ => drill(reports.drills.last.as_ref()),
        };
        [("verification", verification), ("drill", drill)]
    }
}

fn verification(findings: u64, verified: Option<HybridTime>) -> (Condition, String) {
    match (findings, verified) {
        (0, None) => (Condition::Ok, "no full verification is known".to_owned()),
        (0, Some(time)) => {
            (Condition::Ok, format!("a full or incremental verification passed at {}", rfc3339(time)))
        }
        _ => {
            let found = counted(findings, "altered or missing object");
            (
                Condition::Degraded,
                format!("the archive has {found}; see \"Verification failed\" in the runbook"),
            )
        }
    }
}

fn failed_drill(kind: &str, failure: &str) -> (Condition, String) {
    let cause = failure.lines().next().unwrap_or_default();
    (Condition::Degraded, format!("the last {kind} failed (see \"Drill failed\" in the runbook): {cause}"))
}

fn drill(last: Option<&DrillReport>) -> (Condition, String) {
    let Some(last) = last else { return (Condition::Ok, "no restore drill is known".to_owned()) };
    if let Some(failure) = &last.failure {
        return failed_drill("drill", failure);
    }
    let compared = match last.records {
        0 => "but compared no record".to_owned(),
        records => format!("and compared {}", counted(records, "record")),
    };
    (Condition::Ok, format!("a drill passed at {}, {compared}", rfc3339(last.time)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polling_gets_a_burst_and_then_one_lookup_a_minute() {
        let start = Instant::now();
        let mut budget = Budget::default();
        let mut lookups = |seconds: std::ops::Range<u64>| {
            seconds.filter(|second| budget.take(start + Duration::from_secs(*second))).count()
        };
        assert_eq!(lookups(0..300), 300);
        assert_eq!(lookups(299..300), 0);
        assert_eq!(lookups(300..3600), 59);
        assert_eq!(lookups(3600..7200), 60);
    }
}
