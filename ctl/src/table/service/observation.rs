//! What is known of a table, as metrics and as a health report. Neither contains an error message, because the port has no authentication.

use std::time::Duration;

use duramen_table::{Event, Lag, Status};
use duramen_types::{Clock as _, SystemClock};
use metrics::{counter, describe_counter, describe_gauge, gauge};
use metrics_exporter_prometheus::PrometheusBuilder;
use serde_json::{Value, json};
use tokio::time::Instant;

/// An older measurement of the lag is not reported.
const MAX_LAG_AGE: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Starting,
    Building,
    Following,
    Retrying,
    Stale,
    Failed,
}

impl State {
    const ALL: [Self; 6] =
        [Self::Starting, Self::Building, Self::Following, Self::Retrying, Self::Stale, Self::Failed];

    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

#[derive(Debug)]
pub(super) struct Observation {
    name: String,
    max_lag: Duration,
    /// The state as far as the follower's own events show it.
    follower: State,
    /// `None` while the file is missing or unreadable.
    status: Option<Status>,
    file_bytes: u64,
    lag: Option<(Lag, Instant)>,
}

impl Observation {
    pub(super) const fn new(name: String, max_lag: Duration) -> Self {
        Self { name, max_lag, follower: State::Starting, status: None, file_bytes: 0, lag: None }
    }

    pub(super) fn record_event(&mut self, event: &Event<'_>) {
        match event {
            // After an error, only progress shows that it is over.
            Event::CatchingUp { .. } if !self.has_error() => self.follower = State::Following,
            Event::Applied { .. } | Event::Following => self.follower = State::Following,
            Event::Retrying(_) => self.follower = State::Retrying,
            _ => {}
        }
    }

    pub(super) fn record_failure(&mut self, is_retryable: bool) {
        self.follower = if is_retryable { State::Retrying } else { State::Failed };
        self.lag = None;
    }

    pub(super) fn record_lag(&mut self, lag: Option<Lag>) {
        self.lag = lag.map(|lag| (lag, Instant::now()));
    }

    pub(super) fn record_file(&mut self, status: Option<Status>, bytes: u64) {
        self.status = status;
        self.file_bytes = bytes;
    }

    pub(super) const fn has_error(&self) -> bool {
        matches!(self.follower, State::Retrying | State::Failed)
    }

    fn state(&self) -> State {
        match (&self.status, self.follower) {
            (Some(status), _) if status.stale.is_some() => State::Stale,
            (Some(status), State::Following) if !status.is_built => State::Building,
            (None, State::Following) => State::Starting,
            (_, state) => state,
        }
    }

    fn measured_lag(&self) -> Option<&Lag> {
        self.lag
            .as_ref()
            .filter(|(_, time)| time.elapsed() < MAX_LAG_AGE.min(self.max_lag))
            .map(|(lag, _)| lag)
    }

    /// The table's lag as a duration, if it is known. The time since the table was last current is an upper bound, which needs no cluster.
    fn lag_time(&self) -> Option<Duration> {
        let bound = self
            .status
            .as_ref()
            .and_then(Status::current_at)
            .map(|time| SystemClock::new().now().since(time));
        self.measured_lag().map(|lag| lag.time).into_iter().chain(bound).min()
    }

    fn is_healthy(&self) -> bool {
        matches!(self.state(), State::Following | State::Retrying)
            && self.status.as_ref().is_some_and(|status| status.is_built)
            && self.lag_time().is_some_and(|lag| lag <= self.max_lag)
    }

    pub(super) fn health(&self) -> Value {
        json!({
            "healthy": self.is_healthy(),
            "state": self.state().name(),
            "lag_seconds": self.lag_time().map(|lag| lag.as_secs_f64()),
            "lag_records": self.measured_lag().map(|lag| lag.records),
        })
    }

    /// Renders the table's metrics in the Prometheus format. Each call has a new recorder, so a value that has become unknown disappears.
    pub(super) fn metrics(&self) -> String {
        let recorder = PrometheusBuilder::new().add_global_label("table", &self.name).build_recorder();
        metrics::with_local_recorder(&recorder, || self.record_metrics());
        recorder.handle().render()
    }

    fn record_metrics(&self) {
        for (name, value, help) in [
            ("duramen_table_healthy", Some(f64::from(self.is_healthy())), "1 if the health check passes."),
            ("duramen_table_file_bytes", Some(self.file_bytes as f64), "The size of the file and its WAL."),
            (
                "duramen_table_lag_seconds",
                self.lag_time().map(|lag| lag.as_secs_f64()),
                "How old the table's rows may be.",
            ),
            (
                "duramen_table_lag_records",
                self.measured_lag().map(|lag| lag.records as f64),
                "Records that are not applied yet.",
            ),
        ] {
            describe_gauge!(name, help);
            value.into_iter().for_each(|value| gauge!(name).set(value));
        }
        let name = "duramen_table_state";
        describe_gauge!(name, "1 for the current state.");
        for state in State::ALL {
            gauge!(name, "state" => state.name()).set(f64::from(state == self.state()));
        }
        let Some(Status { counters, .. }) = &self.status else { return };
        let name = "duramen_table_applied_records_total";
        describe_counter!(name, "Records that have set or deleted a key since the last rebuild.");
        counter!(name).absolute(counters.records - counters.keyless);
        let name = "duramen_table_rejected_records_total";
        describe_counter!(name, "Records that were skipped or are partly unusable, since the last rebuild.");
        for (reason, count) in [
            ("no_key", counters.keyless),
            ("not_json", counters.not_json),
            ("wrong_type", counters.mismatched.values().sum()),
            ("invalid_expiry", counters.invalid_expiry),
        ] {
            counter!(name, "reason" => reason).absolute(count);
        }
    }
}
