//! The reports and markers that other binaries write to the archive.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::SecondArchive;
use duramen_archive::second_archive::{ReportName, SecondArchiveReport};
use duramen_archive::{DrillKind, DrillReport, DrillStatus, Standing, Verdict};
use duramen_types::HybridTime;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::context::Context;
use super::deleted_branch::is_branch_deleted;
use super::moved::refresh_fence;
use super::retention_horizon::Horizon;

#[derive(Debug)]
pub(super) struct Reports {
    context: Arc<Context>,
    horizon: Arc<Horizon>,
    standing: Mutex<Standing>,
    drills: DrillReports,
    samples: DrillReports,
    /// The newest report of each second archive, with its number.
    copies: Mutex<BTreeMap<ReportName, (u64, SecondArchiveReport)>>,
    /// The verification reports that were read, by id.
    verdicts: tokio::sync::Mutex<BTreeMap<uuid::Uuid, Verdict>>,
}

/// The reports of one kind of drill.
#[derive(Debug, Default)]
struct DrillReports {
    kind: DrillKind,
    status: Mutex<DrillStatus>,
    /// See [`DrillStatus::read_cached`].
    passed: tokio::sync::Mutex<BTreeMap<u64, DrillReport>>,
}

impl DrillReports {
    async fn refresh(&self, context: &Context) {
        let mut passed = self.passed.lock().await;
        let store = &context.store;
        let branch = &context.settings.branch;
        let read = async {
            DrillStatus::read_of(self.kind, store, branch, &mut passed)
                .await?
                .or_inherited_failure(store, branch)
                .await
        };
        match read.await {
            Ok(status) => *self.status.lock() = status,
            Err(error) => tracing::warn!(%error, "failed to read the last drill report"),
        }
    }
}

/// The results of the verifications and drills, as they were last read.
#[derive(Debug)]
pub(super) struct Outcome {
    /// When the branch was last verified in full, by any process.
    pub(super) verified: Option<HybridTime>,
    /// The number of objects that verifications or this node's reads have found altered or missing, and that are not cleared yet.
    pub(super) findings: u64,
    pub(super) drills: DrillStatus,
    pub(super) samples: DrillStatus,
}

impl Reports {
    pub(super) fn new(context: Arc<Context>, horizon: Arc<Horizon>) -> Self {
        Self {
            context,
            horizon,
            standing: Mutex::default(),
            drills: DrillReports::default(),
            samples: DrillReports { kind: DrillKind::Sample, ..DrillReports::default() },
            copies: Mutex::default(),
            verdicts: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn outcome(&self) -> Outcome {
        let standing = self.standing.lock();
        let unreported = self.context.read_damage.count(|key| standing.findings.contains(key));
        Outcome {
            verified: standing.full,
            findings: (standing.findings.len() + unreported) as u64,
            drills: self.drills.status.lock().clone(),
            samples: self.samples.status.lock().clone(),
        }
    }

    /// Reads the retention horizon, the markers of a deletion or a move, and the reports that other binaries write.
    pub(super) fn refresh(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.horizon.refresh(Duration::ZERO).await;
            self.refresh_verification().await;
            if let Err(error) = is_branch_deleted(&self.context).await {
                tracing::warn!(%error, "failed to check whether the branch is deleted");
            }
            futures::join!(self.refresh_drills(), self.refresh_copies());
            refresh_fence(&self.context).await;
        })
    }

    pub(super) async fn refresh_drills(&self) {
        futures::join!(self.drills.refresh(&self.context), self.samples.refresh(&self.context));
    }

    /// Costs one listing, and another for each second archive.
    pub(super) async fn refresh_copies(&self) {
        let known = self.copies.lock().clone();
        match SecondArchiveReport::newest(&self.context.store, &known).await {
            Ok(newest) => *self.copies.lock() = newest,
            Err(error) => tracing::warn!(%error, "failed to read the reports of second archives"),
        }
    }

    /// The second archives that still follow this one, as they last reported.
    pub(super) fn second_archives(&self) -> Vec<SecondArchive> {
        let now = self.context.clock.wall().now();
        let describe = |(name, (_, report)): (&ReportName, &(u64, SecondArchiveReport))| {
            let mut described = SecondArchive::default();
            described.name = name.to_string();
            described.url.clone_from(&report.url);
            described.reported = report.written.as_micros();
            described.overdue = now.since(report.written) > SecondArchiveReport::INTERVAL * 3;
            described.recovery_point = report.recovery_point.as_micros();
            described.lag_seconds = report.lag_seconds;
            described.problem.clone_from(&report.problem);
            described
        };
        self.copies.lock().iter().filter(|(_, (_, report))| !report.is_detached).map(describe).collect()
    }

    /// Updates the branch's verification status, with one listing and a read of each new report since the last full verification.
    pub(super) async fn refresh_verification(&self) {
        let mut known = self.verdicts.lock().await;
        match Verdict::standing_with_ancestors(&self.context.store, &self.context.settings.branch, &mut known)
            .await
        {
            Ok(standing) => {
                let mut last = self.standing.lock();
                if last.full != standing.full
                    && let Some(report) = known.values().find(|report| Some(report.time) == standing.full)
                {
                    self.context.read_damage.note_verification(report);
                }
                *last = standing;
            }
            Err(error) => tracing::warn!(%error, "failed to read the last verification report"),
        }
    }
}
