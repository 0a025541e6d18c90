//! Restores streams into the running cluster (ADR 28).
//!
//! Any node plans a restore ([`plan`]), protects its source from expiry ([`holds`]) and commits the job. The leader of the target's shard
//! then schedules it ([`scheduler`]) and copies the records ([`copier`]). The `Node` methods document the operations.

mod copier;
mod holds;
mod plan;
mod scheduler;
mod tenant;

use std::sync::Arc;

use duramen_api::{Code, Error, RestorePlan, RestoreRequest, Result, StreamRef, StreamRestore};
use duramen_replication::time::rfc3339;
use duramen_state::ShardState;
use duramen_types::{
    ControlOp, FeatureLevel, HybridTime, RestoreMode, RestoreOp, StreamEventKind, StreamId, TenantName,
};
use futures::future::try_join_all;
use tokio_util::sync::CancellationToken;

use self::holds::Holds;
use self::plan::{Plan, Source};
pub(crate) use self::scheduler::Scheduler;
pub(crate) use self::tenant::restore_tenant;
use crate::access_control::Access;
use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::local::LocalNode;
use crate::read::Reads;
use crate::stream_history::{NameFilter, StreamHistory, describe_job};

/// Starts, describes and cancels restores.
#[derive(Debug)]
pub(crate) struct StreamRestores {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    catalog: Arc<Catalog>,
    reads: Arc<Reads>,
    access: Arc<Access>,
    pub(crate) history: StreamHistory,
    holds: Holds,
    /// Cancelled when a shutdown begins, so that the last archive cycle doesn't chase a copy.
    pub(crate) stopping: CancellationToken,
}

impl StreamRestores {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        cluster: Arc<Cluster>,
        catalog: Arc<Catalog>,
        reads: Arc<Reads>,
        access: Arc<Access>,
    ) -> Self {
        let history = StreamHistory::new(local.clone(), cluster.clone(), catalog.clone(), reads.clone());
        let holds = Holds::new(local.clone());
        Self { local, cluster, catalog, reads, access, history, holds, stopping: CancellationToken::new() }
    }

    pub(crate) async fn restore(&self, request: &RestoreRequest) -> Result<RestorePlan> {
        plan::check_request(request)?;
        self.catalog.check_tenant(&request.stream.tenant).await?;
        if let Some(restore) = self.find_same_restore(request).await? {
            let rescued = self.running_rescued(&restore);
            let warnings = vec!["This restore is already running, and keeps its rate.".to_owned()];
            return Ok(RestorePlan { restore, rescued, cursors: Vec::new(), warnings });
        }
        let shard = self.local.shards.of_stream(&request.stream);
        let source = match request.as_of {
            Some(time) => Source { time, state: self.reads.as_of.state_as_of(shard, time).await? },
            None => self.source_at_log_time(&request.stream, self.default_time(request).await?).await?,
        };
        let mut plan = self.start(request, &source).await?;
        if let Some(rescued) = self.request_for_rescued(request, &source) {
            match self.start(&rescued, &source).await {
                Ok(started) => plan.rescued = Some(started.restore),
                // The first restore has begun, so the request must not fail any more.
                Err(error) => plan.warnings.push(format!(
                    "The restore of {} did not start ({}). Restore that stream separately.",
                    rescued.stream.name, error.code
                )),
            }
        }
        Ok(plan)
    }

    /// The running restore that the request repeats. Fails if a different restore has the same target.
    async fn find_same_restore(&self, request: &RestoreRequest) -> Result<Option<StreamRestore>> {
        let target = request.target();
        let shard = self.local.shards.of_stream(&target);
        self.cluster.require_level(shard, FeatureLevel::STREAM_RESTORE).await?;
        self.cluster.read_barrier(shard).await?;
        let Some(running) = self.running(&target) else { return Ok(None) };
        if (&running.source, running.mode) == (&request.stream.name, request.effective_mode())
            && request.as_of.is_none_or(|time| time == running.as_of)
            && request.from_offset.is_none_or(|offset| offset == running.offsets.start)
        {
            return Ok(Some(running));
        }
        let message = format!(
            "another restore of stream {target} is running ({} as of {}); wait for it, or cancel it",
            running.mode,
            rfc3339(running.as_of)
        );
        Err(Error::new(Code::StreamExists, message))
    }

    /// The time just before the event that the request undoes.
    async fn default_time(&self, request: &RestoreRequest) -> Result<HybridTime> {
        let (stream, mode) = (&request.stream, request.effective_mode());
        let kind =
            if mode == RestoreMode::Untrim { StreamEventKind::Trimmed } else { StreamEventKind::Deleted };
        let found =
            self.history.find(stream, |event| (event.kind == kind).then_some(event.just_before)).await?;
        found.ok_or_else(|| {
            let message = format!(
                "give the time to restore, because the history of stream {stream} has no `{kind}` event"
            );
            match self.exists(stream) {
                true if mode == RestoreMode::Undelete => plan::name_taken(stream),
                true => Error::new(Code::InvalidArgument, message),
                false => Error::new(Code::UnknownStream, format!("check the name, or {message}")),
            }
        })
    }

    async fn source_at_log_time(&self, stream: &StreamRef, time: HybridTime) -> Result<Source> {
        let state = self.reads.as_of.state_at_log_time(self.local.shards.of_stream(stream), time).await?;
        Ok(Source { time, state })
    }

    /// The request that brings back the source's `~rescued` stream, if the target lacks one.
    fn request_for_rescued(&self, request: &RestoreRequest, source: &Source) -> Option<RestoreRequest> {
        let (tenant, name) = (request.stream.tenant.clone(), request.stream.name.rescued()?);
        source.state.stream_id(&tenant, &name)?;
        let mut rescued = RestoreRequest::new(StreamRef { tenant, name });
        rescued.new_name = request.new_name.as_ref().and_then(|name| name.rescued());
        (rescued.rate, rescued.dry_run) = (request.rate, request.dry_run);
        (!self.exists(&rescued.target())).then_some(rescued)
    }

    /// Plans the restore of one stream, and commits the job unless this is a dry run.
    async fn start(&self, request: &RestoreRequest, source: &Source) -> Result<RestorePlan> {
        let target = request.target();
        let shard = self.local.shards.of_stream(&target);
        let mut plan = Plan::new(request, source, &shard.view.state.read())?;
        let spec = &plan.spec;
        if let Some(batch) = self.reads.range(&request.stream, spec.source, spec.first..spec.end).next().await
        {
            plan.align_with(&batch?);
        }
        let mut effects =
            plan.effects(source, &self.local.shards.of_stream(&request.stream).view.state.read());
        let _reservation = self.access.quotas.reserve_stream(&target).await?;
        if request.dry_run {
            return Ok(effects);
        }
        plan.spec.hold = self.holds.protect(source.time).await?;
        let (outcome, _) = self.catalog.control(shard, ControlOp::Restore(plan.into_op()), &target).await?;
        effects.restore = self.describe_changed(&target, StreamId::new(outcome.id.index.get())).await?;
        Ok(effects)
    }

    /// Describes a job after a change to it, so an error must not claim that nothing happened.
    async fn describe_changed(&self, stream: &StreamRef, id: StreamId) -> Result<StreamRestore> {
        match self.running(stream).filter(|running| running.id == Some(id)) {
            Some(running) => Ok(running),
            None => self.status(stream, Some(id)).await.map_err(|_| {
                let message = format!(
                    "stream {stream}: the change was made, but the status of the restore is unavailable"
                );
                Error::new(Code::UnknownOutcome, message)
            }),
        }
    }

    pub(crate) async fn status(&self, stream: &StreamRef, id: Option<StreamId>) -> Result<StreamRestore> {
        let is_wanted = |restore: &StreamRestore| id.is_none() || restore.id == id;
        self.cluster.read_barrier(self.local.shards.of_stream(stream)).await?;
        if let Some(running) = self.running(stream).filter(is_wanted) {
            return Ok(running);
        }
        let ended = self.history.find(stream, |event| event.restore.filter(is_wanted)).await?;
        ended.ok_or_else(|| {
            Error::new(
                Code::UnknownStream,
                format!("no restore of stream {stream} was found within the recovery window"),
            )
        })
    }

    pub(crate) async fn cancel(&self, stream: &StreamRef, id: Option<StreamId>) -> Result<StreamRestore> {
        let shard = self.local.shards.of_stream(stream);
        self.cluster.read_barrier(shard).await?;
        let not_running = || {
            Error::new(
                Code::UnknownStream,
                format!("no restore of stream {stream} is running; it may have finished"),
            )
        };
        let running = self
            .running(stream)
            .filter(|running| id.is_none() || running.id == id)
            .ok_or_else(not_running)?;
        let copy = running.id.ok_or_else(not_running)?;
        let cancel = |copy| self.catalog.control(shard, ControlOp::Restore(RestoreOp::Cancel(copy)), stream);
        cancel(copy)
            .await
            .map_err(|error| if error.code == Code::UnknownStream { not_running() } else { error })?;
        if let Some(rescued) = self.running_rescued(&running).and_then(|rescued| rescued.id) {
            // If this fails, that restore finishes, which replaces nothing.
            let _ = cancel(rescued).await;
        }
        self.describe_changed(stream, copy).await
    }

    /// The first `limit` of a tenant's running restores, by name.
    pub(crate) async fn list(
        &self,
        tenant: &TenantName,
        names: NameFilter<'_>,
        limit: usize,
    ) -> Result<Vec<StreamRestore>> {
        self.catalog.check_tenant(tenant).await?;
        try_join_all(self.local.shards.data().iter().map(|shard| self.cluster.read_barrier(shard))).await?;
        let mut restores = Vec::new();
        for shard in self.local.shards.data() {
            let state = shard.view.state.read();
            let jobs = state
                .restores()
                .jobs()
                .iter()
                .filter(|(_, job)| job.spec.tenant == *tenant && names(&job.spec.name));
            restores.extend(jobs.filter_map(|(copy, _)| describe_running(&state, *copy)));
        }
        restores.sort_unstable_by(|one, other| one.stream.cmp(&other.stream));
        restores.truncate(limit);
        Ok(restores)
    }

    /// The running restore of a name in this node's replica.
    fn running(&self, stream: &StreamRef) -> Option<StreamRestore> {
        let state = self.local.shards.of_stream(stream).view.state.read();
        describe_running(&state, state.restores().of_name(&stream.tenant, &stream.name)?)
    }

    /// The restore of a `~rescued` stream that was started together with `restore`.
    fn running_rescued(&self, restore: &StreamRestore) -> Option<StreamRestore> {
        let stream =
            StreamRef { tenant: restore.stream.tenant.clone(), name: restore.stream.name.rescued()? };
        self.running(&stream).filter(|rescued| rescued.as_of == restore.as_of)
    }

    fn exists(&self, stream: &StreamRef) -> bool {
        self.local
            .shards
            .of_stream(stream)
            .view
            .state
            .read()
            .stream_id(&stream.tenant, &stream.name)
            .is_some()
    }
}

fn describe_running(state: &ShardState, copy: StreamId) -> Option<StreamRestore> {
    Some(describe_job(copy, state.restores().jobs().get(&copy)?, state.stream(copy)?.next))
}

/// The facts about a restore that the audit trail records.
pub(crate) fn audit_detail(restore: &StreamRestore) -> String {
    let StreamRestore { mode, source, as_of, offsets, discarded, .. } = restore;
    format!(
        "id={} mode={mode} source={source} as_of={} offsets={}..{} discarded={}..{}",
        restore.id.unwrap_or_default(),
        rfc3339(*as_of),
        offsets.start,
        offsets.end,
        discarded.start,
        discarded.end
    )
}
