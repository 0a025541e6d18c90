//! Runs a shard's restore jobs while this node leads the shard.
//!
//! One job copies at a time. The jobs take turns, so that a large or stalled restore doesn't block the writers of a small one.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, Result, StreamRef};
use duramen_replication::shard::Shard;
use duramen_streams::access_control::{Entry, Limit};
use duramen_streams::retries::stall_report;
use duramen_types::{ControlOp, RestoreOp, RestoreSpec, StreamId};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::copier::{Copier, Pace, Turn};
use super::driver::{Driver, Progress};
use super::jobs::{Jobs, audit_detail, describe_running};
use super::rollback::RollbackJob;

/// How often the leadership and the jobs are checked, while the shard has jobs.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const HOLD_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The range of the delay before a failed job is retried. In between, the delay is the time since its first failure.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);
/// A transient error is reported once the job has made no progress for this long.
const STALLED_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct Scheduler {
    jobs: Arc<Jobs>,
    shard: Arc<Shard>,
    copier: Copier,
    stopping: CancellationToken,
    progress: BTreeMap<StreamId, Progress>,
    /// The job that had the last turn.
    last: StreamId,
}

impl Scheduler {
    pub(super) fn new(jobs: Arc<Jobs>, shard: Arc<Shard>, stopping: CancellationToken) -> Self {
        let copier = Copier::new(jobs.sources.directory.clone(), jobs.sources.reads.clone(), shard.clone());
        Self { jobs, shard, copier, stopping, progress: BTreeMap::new(), last: StreamId::ZERO }
    }

    /// Runs until the node begins to shut down.
    pub async fn run(mut self) {
        let jobs = self.jobs.clone();
        let shard = self.shard.clone();
        let stopping = self.stopping.clone();
        let work = async {
            loop {
                tokio::select! {
                    biased;
                    () = Box::pin(self.run_jobs()) => {}
                    () = Box::pin(renew_holds(&jobs, &shard)) => {}
                }
                self.progress.clear();
                shard.view.restores_changed().await;
            }
        };
        stopping.run_until_cancelled(work).await;
    }

    /// Returns when the shard has no job.
    async fn run_jobs(&mut self) {
        while !self.shard.local_state().restores().jobs().is_empty() {
            let Some(id) = self.next_job() else {
                sleep(POLL_INTERVAL).await;
                continue;
            };
            self.last = id;
            let shard = self.shard.clone();
            let turn = tokio::select! {
                biased;
                turn = self.take_turn(id) => turn,
                () = interrupted(&shard, id) => continue,
            };
            let result = match turn {
                Ok(Turn::Complete) => self.finish(id).await,
                Ok(Turn::Paused) => Ok(()),
                Err(error) => Err(error),
            };
            if let Err(error) = result {
                self.note_failure(id, &error).await;
            }
        }
    }

    /// The next job in round-robin order that is not waiting.
    fn next_job(&mut self) -> Option<StreamId> {
        if !self.shard.is_leader() {
            self.progress.clear();
            return None;
        }
        let state = self.shard.local_state();
        let now = Instant::now();
        let jobs = state.restores().jobs();
        self.progress.retain(|id, _| jobs.contains_key(id));
        let mut order = jobs.range(self.last.next()..).chain(jobs.range(..=self.last)).map(|(id, _)| *id);
        order.find(|id| self.progress.get(id).is_none_or(|job| job.pace.rate.resume_at <= now))
    }

    async fn take_turn(&mut self, id: StreamId) -> Result<Turn> {
        let found =
            self.shard.local_state().restores().jobs().get(&id).map(|job| (job.spec.clone(), job.started));
        let Some((spec, began)) = found else { return Ok(Turn::Paused) };
        let jobs = &*self.jobs;
        let progress = self.progress.entry(id).or_insert_with(|| {
            let rate = share_of_rate(&spec, jobs.sources.directory.local.description.shards);
            Progress::new(Pace::new(rate, jobs.access.quotas.throttle(&spec.tenant, Limit::AppendRate)))
        });
        Driver::new(jobs, &self.shard, &mut self.copier, progress, id, &spec).run(began).await
    }

    async fn finish(&self, id: StreamId) -> Result<()> {
        let Some(restore) = describe_running(&self.shard.local_state(), id) else { return Ok(()) };
        let stream = &restore.stream;
        let spec = self.shard.local_state().restores().jobs().get(&id).map(|job| job.spec.clone());
        let result = self.commit(RestoreOp::Finish(id), stream).await;
        if let Some(spec) = spec
            && result.is_ok()
        {
            RollbackJob::new(&self.jobs, id, &spec).release_groups().await;
        }
        let failure = result.as_ref().err().map(|error| error.code);
        if failure.is_none_or(Code::may_have_had_effect) {
            let outcome = failure.map_or("ok", Code::as_str);
            let detail = Some(audit_detail(&restore));
            self.jobs.access.trail.record(&Entry { outcome, detail, ..Entry::on("finish_restore", stream) });
        }
        if failure == Some(Code::StreamExists) {
            let message = format!(
                "records were rescued into stream {stream} during its restore; cancel the restore, and use another name"
            );
            return Err(Error::new(Code::StreamExists, message));
        }
        result
    }

    /// Delays the job's next turn, and reports an error that won't go away by itself.
    async fn note_failure(&mut self, id: StreamId, error: &Error) {
        let restore = describe_running(&self.shard.local_state(), id);
        let Some((job, restore)) = self.progress.get_mut(&id).zip(restore) else { return };
        let failing_for = job.failures.note(Instant::now());
        job.pace.rate.resume_at = Instant::now() + failing_for.clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        // An offset mismatch means that batches of an earlier turn or leader were committed late.
        let is_transient = error.code.is_retryable() || error.code == Code::OffsetMismatch;
        if (is_transient && failing_for < STALLED_AFTER)
            || (job.failures.reported == Some(error.code) && restore.error.is_some())
        {
            return tracing::debug!(stream = %restore.stream, %error, "retrying a stream restore");
        }
        job.failures.reported = Some(error.code);
        tracing::error!(stream = %restore.stream, %error, "a stream restore has stalled; retrying");
        let error = Some(stall_report(error));
        // If this fails, the next failure of the job is reported.
        let _ = self.commit(RestoreOp::Report { copy: id, error }, &restore.stream).await;
    }

    async fn commit(&self, op: RestoreOp, stream: &StreamRef) -> Result<()> {
        self.jobs
            .sources
            .directory
            .catalog
            .control(&self.shard, ControlOp::Restore(op), stream)
            .await
            .map(drop)
    }
}

/// The partitions of a topic share the rate of its restore. One of them copies at a time in each shard.
fn share_of_rate(spec: &RestoreSpec, shards: u16) -> Option<NonZeroU64> {
    let concurrent = spec.topic.as_ref().map_or(1, |topic| topic.jobs.min(shards.into()));
    NonZeroU64::new(spec.rate?.get().div_ceil(concurrent.into()))
}

/// Waits until the job has ended, or another node leads the shard.
async fn interrupted(shard: &Shard, id: StreamId) {
    while shard.is_leader() && shard.local_state().restores().jobs().contains_key(&id) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Keeps the holds of the shard's jobs from lapsing. This function never returns.
async fn renew_holds(jobs: &Jobs, shard: &Shard) {
    loop {
        sleep(HOLD_CHECK_INTERVAL).await;
        let holds: BTreeSet<_> =
            shard.local_state().restores().jobs().values().filter_map(|job| job.spec.hold.clone()).collect();
        for (branch, id) in holds {
            if shard.is_leader()
                && let Err(error) = jobs.holds.renew(branch, id).await
            {
                tracing::warn!(%error, hold = %id, "failed to renew the hold of a stream restore; retrying");
            }
        }
    }
}
