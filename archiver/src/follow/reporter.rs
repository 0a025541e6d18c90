//! `--report`: tells the source how its copy is doing.

use std::time::Duration;

use anyhow::Context as _;
use duramen_archive::second_archive::{ReportName, SecondArchiveReport};
use duramen_archive::{Identity, Store};
use duramen_restore_core::copy_service::CopyMonitor;
use tokio::time::{Instant, sleep, timeout};

use super::health::Health;
use super::log;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The least time between two attempts, so that a flapping problem doesn't flood the source.
const MIN_INTERVAL: Duration = Duration::from_secs(10);
/// The source is often gone when its copy is detached.
const LAST_REPORT_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Reporter {
    source: Store,
    copy: Store,
    name: ReportName,
    monitor: CopyMonitor,
    /// The number of the last report that this process has stored.
    number: Option<u64>,
}

impl Reporter {
    pub(super) fn new(source: &Store, copy: &Store, name: ReportName, monitor: &CopyMonitor) -> Self {
        Self { source: source.clone(), copy: copy.clone(), name, monitor: monitor.clone(), number: None }
    }

    /// Reports hourly, and when the problem changes. It never returns, because reports decide nothing.
    pub(super) async fn run(&mut self, json: bool) {
        let mut last: Option<(Instant, Option<String>)> = None;
        let mut is_failing = false;
        loop {
            sleep(POLL_INTERVAL).await;
            let status = self.monitor.status();
            let report = self.current();
            // The lag is unknown before the first pass has ended.
            let is_known = status.has_caught_up || (status.state.is_some() && report.problem.is_some());
            let is_due = last.as_ref().is_none_or(|(time, problem)| {
                time.elapsed() >= SecondArchiveReport::INTERVAL || *problem != report.problem
            });
            if !is_known || !is_due {
                continue;
            }
            let written = self.write(&report).await;
            match &written {
                Ok(()) => last = Some((Instant::now(), report.problem)),
                Err(error) if !is_failing => log("warning", &format!("{error:#}"), json),
                Err(_) => {}
            }
            is_failing = written.is_err();
            sleep(MIN_INTERVAL).await;
        }
    }

    pub(super) async fn report(&mut self) -> anyhow::Result<()> {
        self.write(&self.current()).await
    }

    pub(super) async fn report_detachment(&mut self) {
        // A service that is restarted on a detached copy has nothing new to say.
        if self.monitor.status().state.is_some() {
            let report = SecondArchiveReport { is_detached: true, problem: None, ..self.current() };
            let _ = timeout(LAST_REPORT_TIMEOUT, self.write(&report)).await;
        }
    }

    fn current(&self) -> SecondArchiveReport {
        let status = self.monitor.status();
        let now = self.copy.clock().now();
        SecondArchiveReport {
            written: now,
            url: self.copy.url().to_string(),
            recovery_point: status.state.as_ref().map(|state| state.recovery_point()).unwrap_or_default(),
            lag_seconds: status.lag(now).as_secs(),
            problem: Health::of(&status, &self.copy).problems.into_iter().next(),
            is_detached: false,
        }
    }

    async fn write(&mut self, report: &SecondArchiveReport) -> anyhow::Result<()> {
        let written = async {
            // A report in an emptied location would keep it from becoming an archive again.
            if Identity::open(&self.source).await? != Identity::open(&self.copy).await? {
                anyhow::bail!("it holds another archive");
            }
            Ok(report.write(&self.source, &self.name, self.number).await?)
        };
        self.number = Some(written.await.context("cannot report to the source")?);
        Ok(())
    }
}
