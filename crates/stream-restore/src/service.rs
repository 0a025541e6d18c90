//! Turns a client's request into jobs: it finds the time to restore, the linked topics, and the stream's rescued records.

use std::sync::Arc;

use duramen_api::{
    Code, Error, RestorePlan, RestoreRequest, Result, StreamEvent, StreamRef, StreamRestore, TopicRestorePlan,
};
use duramen_replication::shard::Shard;
use duramen_replication::time::rfc3339;
use duramen_shards::cluster::select_topic;
use duramen_shards::query::ShardQuery;
use duramen_shards::query::stream::RunningRestore;
use duramen_state::{Selection, ShardState};
use duramen_streams::access_control::Access;
use duramen_streams::read::Reads;
use duramen_streams::topics::lookup::Directory;
use duramen_types::transaction::RollbackRole;
use duramen_types::{FeatureLevel, HybridTime, RestoreMode, StreamEventKind, StreamName, TenantName};
use tokio_util::sync::CancellationToken;

use super::jobs::Jobs;
use super::plan::Source;
use super::planner::{Detail, before_swaps};
use super::request::{check_request, name_taken};
use super::rollback_plan::RollbackPlan;
use super::scheduler::Scheduler;
use super::sources::Sources;
use super::topic::Partitions;
use crate::stream_history::{NameFilter, StreamHistory};

/// A node's entry point for stream restores.
#[derive(Debug)]
pub struct StreamRestores {
    pub jobs: Arc<Jobs>,
    /// Cancelled when a shutdown begins, so that the last archive cycle doesn't chase a copy.
    pub stopping: CancellationToken,
}

impl StreamRestores {
    pub fn new(directory: Arc<Directory>, reads: Arc<Reads>, access: Arc<Access>) -> Self {
        let jobs = Arc::new(Jobs::new(Sources::new(directory, reads), access));
        Self { jobs, stopping: CancellationToken::new() }
    }

    pub fn history(&self) -> &StreamHistory {
        &self.jobs.sources.history
    }

    /// Creates the task that runs a shard's jobs while this node leads it.
    pub fn scheduler(&self, shard: Arc<Shard>) -> Scheduler {
        Scheduler::new(self.jobs.clone(), shard, self.stopping.clone())
    }

    /// Plans a restore, and starts it unless the request is a dry run. Repeating a request returns the running restore.
    pub async fn restore(&self, request: &RestoreRequest) -> Result<TopicRestorePlan> {
        let sources = &self.jobs.sources;
        check_request(request)?;
        sources.directory.catalog.check_tenant(&request.stream.tenant).await?;
        let reverts = request.effective_mode() == RestoreMode::Revert;
        if reverts
            || request.keep_new
            || request.restore_cursors
            || request.linked
            || request.split_transactions
        {
            sources.require_topic_recovery().await?;
        }
        if let Some(restore) = self.find_same_restore(request).await? {
            let rescued = self.jobs.running_rescued(&restore).await?;
            let warnings = vec!["This restore is already running, and keeps its rate.".to_owned()];
            return Ok(RestorePlan { restore, rescued, cursors: Vec::new(), warnings }.into());
        }
        let shard = sources.directory.local.shards.route_stream(&request.stream);
        let source = match request.as_of {
            Some(time) => {
                let state =
                    sources.reads.as_of.surviving_state(shard, select_topic(&request.stream), time).await?;
                sources.settled(&request.stream, state, time).await?
            }
            None => sources.at_log_time(&request.stream, self.default_time(request).await?).await?,
        };
        let mut source = before_swaps(sources, &request.stream, source).await?;
        let rollback = Box::pin(RollbackPlan::new(&self.jobs, request, &mut source)).await?;
        // A linked revert undoes trims, which only a rewound application needs.
        let request = &mut request.clone();
        request.linked &= rollback.has_others();
        let existed = sources.exists(&request.stream).await?;
        // A client may create the topic again, or change its settings, while the restore is planned.
        let is_outdated = |error: &Error| {
            error.code == Code::ConfigChanged
                || (error.code == Code::StreamExists && request.keep_new && !existed)
        };
        let mut effects = match self.jobs.start(request, &source, Detail::Full, rollback.role.clone()).await {
            Err(error) if is_outdated(&error) => {
                self.jobs.start(request, &source, Detail::Full, rollback.role.clone()).await?
            }
            started => started?,
        };
        rollback.add_to(&mut effects);
        let plan = &mut effects.plan;
        if effects.instant
            && sources.directory.local.archive.as_ref().is_some_and(|archive| archive.count_findings() > 0)
        {
            let warning = "The archive has corrupt or missing objects, and this restore reads no record. With --rate, it reads all of them \
                           before it changes the stream.";
            plan.warnings.push(warning.to_owned());
        }
        if let Some(rescued) = request_for_rescued(request, &source) {
            match self.start_if_missing(&rescued, &source).await {
                Ok(started) => plan.rescued = started,
                // The first restore has begun, so the request must not fail any more.
                Err(error) => plan.warnings.push(format!(
                    "The restore of {} did not start ({}). Restore that stream separately.",
                    rescued.stream.name, error.code
                )),
            }
        }
        Ok(effects)
    }

    /// The running restore that the request repeats. Fails if a different restore has the same target.
    pub(super) async fn find_same_restore(&self, request: &RestoreRequest) -> Result<Option<StreamRestore>> {
        let sources = &self.jobs.sources;
        let target = request.target();
        let shard = sources.directory.local.shards.route_stream(&target);
        sources.directory.cluster.require_level_of(&shard, FeatureLevel::STREAM_RESTORE).await?;
        sources.states().sync(&shard).await?;
        let Some(running) = self.jobs.running(&target).await? else { return Ok(None) };
        let extension = sources
            .states()
            .query(&target, RunningRestore)
            .await?
            .filter(|found| running.id == Some(found.id))
            .map(|found| found.job.spec.extension)
            .unwrap_or_default();
        if (&running.source, running.mode) == (&request.stream.name, request.effective_mode())
            && request.keep_new == extension.keep_new.is_some()
            && request
                .partitioner
                .is_none_or(|given| extension.keep_new.is_some_and(|keep| keep.partitioner == Some(given)))
            && !matches!(extension.role, Some(RollbackRole::Member { .. }))
            && request.split_transactions == (extension.role == Some(RollbackRole::Split))
            && request.restore_cursors == extension.restores_cursors
            && request.as_of.is_none_or(|time| time == running.as_of)
            && request.from_offset.is_none_or(|offset| offset == running.offsets.start)
        {
            if let Some(id) = running.id
                && !request.dry_run
                && let Some(mut partitions) = Partitions::of_job(sources, &target, id).await?
            {
                self.jobs.block_partitions(&mut partitions, &target, id).await?;
            }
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
        let sources = &self.jobs.sources;
        let stream = &request.stream;
        let mode = request.effective_mode();
        let kind =
            if mode == RestoreMode::Untrim { StreamEventKind::Trimmed } else { StreamEventKind::Deleted };
        let select = |event: StreamEvent| (event.kind == kind).then_some(event.just_before);
        let found = if mode == RestoreMode::Untrim && sources.partition_count(stream).await? > 1 {
            // A shard whose history is shorter may have forgotten its part of the trim.
            let history = sources.history.events(stream, None, usize::MAX).await?;
            history.events.into_iter().find_map(select).filter(|time| Some(*time) >= history.complete_since)
        } else {
            sources.history.find(stream, select).await?
        };
        let exists = sources.exists(stream).await?;
        found.ok_or_else(|| {
            let message = format!(
                "give the time to restore, because the history of stream {stream} has no `{kind}` event"
            );
            match exists {
                true if mode == RestoreMode::Undelete && !request.keep_new => name_taken(stream),
                true => Error::new(Code::InvalidArgument, message),
                false => Error::new(Code::UnknownStream, format!("check the name, or {message}")),
            }
        })
    }

    async fn start_if_missing(
        &self,
        request: &RestoreRequest,
        source: &Source,
    ) -> Result<Option<StreamRestore>> {
        if self.jobs.sources.exists(&request.target()).await? {
            return Ok(None);
        }
        Ok(Some(self.jobs.start(request, source, Detail::Brief, None).await?.plan.restore))
    }

    /// The first `limit` of a tenant's running restores, by name.
    pub async fn list(
        &self,
        tenant: &TenantName,
        names: NameFilter<'_>,
        limit: usize,
    ) -> Result<Vec<StreamRestore>> {
        let sources = &self.jobs.sources;
        sources.directory.catalog.check_tenant(tenant).await?;
        let states = sources.states().latest_of_all(Selection::Events(tenant.clone())).await?;
        let all = states.iter().flat_map(|state| RestoredNames(tenant).evaluate(&state.get()));
        let listed = all.filter(|name| name.as_partition().is_none() && names(name));
        let mut targets: Vec<_> = listed.map(|name| StreamRef { tenant: tenant.clone(), name }).collect();
        targets.sort_unstable();
        let mut running = Vec::new();
        for target in targets {
            if running.len() == limit {
                break;
            }
            running.extend(self.jobs.running(&target).await?);
        }
        Ok(running)
    }
}

/// The request that brings back the source's `~rescued` stream, if it has one.
fn request_for_rescued(request: &RestoreRequest, source: &Source) -> Option<RestoreRequest> {
    let tenant = request.stream.tenant.clone();
    let name = request.stream.name.rescued()?;
    source.state.stream_id(&tenant, &name)?;
    let mut rescued = RestoreRequest::new(StreamRef { tenant, name });
    rescued.new_name = request.new_name.as_ref().and_then(|name| name.rescued());
    rescued.rate = request.rate;
    rescued.dry_run = request.dry_run;
    Some(rescued)
}

/// The names that a tenant's running jobs restore.
struct RestoredNames<'a>(&'a TenantName);

impl ShardQuery for RestoredNames<'_> {
    type Response = Vec<StreamName>;

    fn evaluate(&self, state: &ShardState) -> Self::Response {
        let specs = state.restores().jobs().values().map(|job| &job.spec);
        specs.filter(|spec| spec.tenant == *self.0).map(|spec| spec.name.clone()).collect()
    }
}
