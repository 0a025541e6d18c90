//! Describes the archive for operators: its restorable range, its reports and its branches.

use std::time::Duration;

use duramen_api::{ArchiveBranch, Encryption, Maintenance, Recovery, Result, SecondArchive};
use duramen_archive::{Branch, ClosedTimes, DeletionMarker, Store};
use duramen_types::{BranchName, HybridTime, ShardId};
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::ArchiveTask;

/// How long a result is reused, so that the number of store requests doesn't depend on the number of callers.
const MAX_AGE: Duration = Duration::from_secs(10);
const CONCURRENT_BRANCHES: usize = 16;

#[derive(Debug, Default)]
pub(super) struct BackupCache {
    recovery: Cached<Recovery>,
    branches: Cached<Vec<ArchiveBranch>>,
}

#[derive(Debug, Default)]
struct Cached<T>(Mutex<Option<(Instant, Result<T>)>>);

impl<T: Clone> Cached<T> {
    async fn get_or(&self, load: impl Future<Output = Result<T>>) -> Result<T> {
        let mut cached = self.0.lock().await;
        if let Some((_, result)) = cached.as_ref().filter(|(loaded, _)| loaded.elapsed() < MAX_AGE) {
            return result.clone();
        }
        let result = load.await;
        *cached = Some((Instant::now(), result.clone()));
        result
    }
}

impl ArchiveTask {
    #[doc(hidden)]
    pub fn recovery(&self) -> BoxFuture<'_, Result<Recovery>> {
        Box::pin(async move {
            let opened = self.context.opened().await?;
            let load = async {
                self.reports.refresh().await;
                let first = opened.view.shard(ShardId::META).await?.first_after(HybridTime::ZERO).await?;
                // The first entries of a shard may have no time. This node's view lacks them if another node has just archived them.
                let first = first.map(|first| first.row.first_time).filter(|time| *time > HybridTime::ZERO);
                let first = match (first, opened.view.branch().ancestry.first()) {
                    (Some(time), _) => time,
                    (None, Some(root)) => Branch::open(&self.context.store, &root.branch).await?.created,
                    (None, None) => opened.view.branch().created,
                };
                let latest = match self.closing.through() {
                    Some(time) => time,
                    None => ClosedTimes::of(&opened.view).await?.latest(),
                };
                let mut recovery = Recovery::default();
                let earliest = self.horizon.expiry().map_or(first, |expiry| expiry.earliest.max(first));
                let range = (latest > HybridTime::ZERO)
                    .then(|| (earliest.min(latest).as_micros(), latest.as_micros()));
                (recovery.earliest, recovery.latest) = range.unzip();
                Ok(recovery)
            };
            let mut recovery = self.backups.recovery.get_or(self.context.bounded(load)).await?;
            // These bypass the cache, so that they never contradict the health checks.
            self.refresh_evidence().await;
            let reports = self.reports.outcome();
            recovery.verified = reports.verified.map(HybridTime::as_micros);
            recovery.findings = reports.findings;
            if let Some(drill) = reports.drills.last {
                recovery.drilled = Some(drill.time.as_micros());
                recovery.drill_records = Some(drill.records);
                recovery.drill_failure = drill.failure;
            }
            if let Some(sample) = reports.samples.last {
                recovery.sampled = Some(sample.time.as_micros());
                recovery.writable_after_ms = sample.passed().then_some(sample.restore_ms);
                recovery.sample_failure = sample.failure;
            }
            Ok(recovery)
        })
    }

    #[doc(hidden)]
    pub async fn maintenance(&self) -> Maintenance {
        self.refresh_evidence().await;
        self.maintenance.status()
    }

    /// As of the last lookup. It sends no request.
    #[doc(hidden)]
    pub fn second_archives(&self) -> Vec<SecondArchive> {
        self.reports.second_archives()
    }

    #[doc(hidden)]
    pub async fn encryption(&self) -> Encryption {
        self.refresh_evidence().await;
        self.key.describe(self.context.opening.opened().is_some())
    }

    #[doc(hidden)]
    pub fn branches(&self) -> BoxFuture<'_, Result<Vec<ArchiveBranch>>> {
        let store = &self.context.store;
        let current = &self.context.settings.branch;
        let load = async move {
            let described = futures::stream::iter(Branch::list(store).await?)
                .map(|name| describe_branch(store, name, current));
            Ok(described.buffered(CONCURRENT_BRANCHES).try_collect().await?)
        };
        Box::pin(self.backups.branches.get_or(self.context.bounded(load)))
    }
}

/// Describes one branch of the archive. An unreadable branch is described by its error, so that it doesn't hide the other branches.
async fn describe_branch(
    store: &Store,
    name: BranchName,
    current: &BranchName,
) -> duramen_archive::Result<ArchiveBranch> {
    let mut described = ArchiveBranch::default();
    described.name = name.to_string();
    described.current = name == *current;
    match futures::try_join!(Branch::open(store, &name), DeletionMarker::read(store, &name)) {
        Ok((branch, marker)) => {
            described.parent = branch.ancestry.last().map(|parent| parent.branch.to_string());
            described.forked = branch.cut.map(|cut| cut.time.as_micros());
            described.created = Some(branch.created.as_micros());
            described.creator = Some(branch.creator);
            described.deleted = marker.map(|marker| marker.deleted.as_micros());
        }
        Err(error) if error.is_retryable() => return Err(error),
        Err(error) => described.error = Some(error.to_string()),
    }
    Ok(described)
}
