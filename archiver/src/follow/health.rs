//! The service's health, as `/health`, the reports and the `--json` output show it.

use std::time::Duration;

use duramen_archive::Store;
use duramen_archive::second_archive::CopyState;
use duramen_restore_core::copy_service::CopyStatus;
use duramen_text::when;
use duramen_types::HybridTime;
use duramen_types::access::redacted;
use serde::Serialize;

/// A copy that is further behind than this is unhealthy.
const MAX_LAG: Duration = Duration::from_secs(300);

#[derive(Debug, Serialize)]
pub(super) struct Health {
    /// A process that has not completed a pass yet is unhealthy, even without a problem.
    pub healthy: bool,
    pub problems: Vec<String>,
    pub lag_seconds: f64,
    pub recovery_point: Option<HybridTime>,
    /// These tell the services of one machine apart. The source is unknown during the initial transfer.
    pub source: Option<String>,
    pub copy: String,
}

impl Health {
    pub(super) fn of(status: &CopyStatus, copy: &Store) -> Self {
        let now = copy.clock().now();
        let mut problems = status.problems();
        if status.state.is_none() {
            problems.push("the initial transfer has not finished".to_owned());
        } else if status.lag(now) > MAX_LAG {
            problems.push(format!("no pass has been complete since {}", when::format(status.complete_since)));
        }
        Self {
            healthy: problems.is_empty() && status.has_caught_up,
            problems: problems.iter().map(|problem| redacted(problem).to_string()).collect(),
            lag_seconds: status.lag(now).as_secs_f64(),
            recovery_point: status.state.as_ref().map(CopyState::recovery_point),
            source: status.state.as_ref().map(|state| state.source.url.clone()),
            copy: copy.url().to_string(),
        }
    }
}
