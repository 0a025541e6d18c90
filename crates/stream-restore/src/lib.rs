//! Restores streams into the running cluster. `docs/internals/stream-restores.md` describes the protocol.
//!
//! Any node plans a restore ([`planner`]), finds its records ([`pieces`]) and commits the [`job`]. The leader of the target's shard then
//! gives the job turns ([`scheduler`]), in which [`protocol`] chooses each step and [`driver`] performs it. An instant restore only has to
//! confirm that expiry knows of it ([`horizon`]). Any other one protects its source from expiry ([`holds`]), and copies the records
//! ([`copier`]). The `Node` methods document the operations. [`stream_history`] lists the events that show which time to restore.
//!
//! **This crate is internal.** Its items may change in any release, except for those that `duramen-node` re-exports.

#![allow(rustdoc::private_intra_doc_links, reason = "an internal crate is read with its private items")]

mod copier;
mod driver;
mod effects;
mod groups;
mod holds;
mod horizon;
mod job;
mod keep_new;
mod last_states;
mod lineage;
mod linked_groups;
mod linked_producers;
mod links;
mod new_consumers;
mod partitioner;
mod pieces;
mod plan;
mod planner;
mod protocol;
mod records;
mod request;
mod revert;
mod rollback;
mod rollback_plan;
mod router;
mod scheduler;
pub mod stream_history;
mod tenant;
mod topic;
mod untrim;

use std::sync::Arc;

use duramen_api::{
    Code, Error, RestorePlan, RestoreRequest, Result, StreamEvent, StreamRef, StreamRestore, TopicRestorePlan,
};
use duramen_replication::time::rfc3339;
use duramen_shards::catalog::Catalog;
use duramen_shards::cluster::{Cluster, States, select_topic};
use duramen_shards::local::LocalNode;
use duramen_shards::query::ShardQuery;
use duramen_shards::query::stream::{LiveId, RunningJob, RunningRestore, TopicOf};
use duramen_state::{Selection, ShardState};
use duramen_streams::access_control::Access;
use duramen_streams::read::Reads;
use duramen_streams::topics::consumers::subscribed_group;
use duramen_streams::topics::lookup::Directory;
use duramen_streams::topics::reconciler::reconcile;
use duramen_types::transaction::RollbackRole;
use duramen_types::{
    ControlOp, FeatureLevel, HybridTime, RestoreMode, RestoreOp, StreamEventKind, StreamId, StreamName,
    TenantName,
};
use tokio_util::sync::CancellationToken;

use self::holds::Holds;
use self::new_consumers::NewConsumers;
use self::plan::Source;
use self::planner::{Detail, Planner, before_swaps};
use self::request::{check_request, name_taken};
use self::rollback::RollbackJob;
use self::rollback_plan::RollbackPlan;
pub use self::scheduler::Scheduler;
pub use self::tenant::restore_tenant;
use self::topic::{Partitions, wait_for_archive};
use crate::stream_history::{NameFilter, StreamHistory, describe_job};

/// Starts, describes and cancels restores.
#[derive(Debug)]
pub struct StreamRestores {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    catalog: Arc<Catalog>,
    reads: Arc<Reads>,
    access: Arc<Access>,
    directory: Arc<Directory>,
    pub history: StreamHistory,
    holds: Holds,
    /// Cancelled when a shutdown begins, so that the last archive cycle doesn't chase a copy.
    pub stopping: CancellationToken,
}

impl StreamRestores {
    pub fn new(directory: Arc<Directory>, reads: Arc<Reads>, access: Arc<Access>) -> Self {
        let local = directory.local.clone();
        let cluster = directory.cluster.clone();
        let catalog = directory.catalog.clone();
        let history = StreamHistory::new(local.clone(), cluster.clone(), catalog.clone(), reads.clone());
        let holds = Holds::new(local.clone());
        Self {
            local,
            cluster,
            catalog,
            reads,
            access,
            directory,
            history,
            holds,
            stopping: CancellationToken::new(),
        }
    }

    pub async fn restore(&self, request: &RestoreRequest) -> Result<TopicRestorePlan> {
        check_request(request)?;
        self.catalog.check_tenant(&request.stream.tenant).await?;
        let reverts = request.effective_mode() == RestoreMode::Revert;
        if reverts
            || request.keep_new
            || request.restore_cursors
            || request.linked
            || request.split_transactions
        {
            self.require_topic_recovery().await?;
        }
        if let Some(restore) = self.find_same_restore(request).await? {
            let rescued = self.running_rescued(&restore).await?;
            let warnings = vec!["This restore is already running, and keeps its rate.".to_owned()];
            return Ok(RestorePlan { restore, rescued, cursors: Vec::new(), warnings }.into());
        }
        let shard = self.local.shards.route_stream(&request.stream);
        let source = match request.as_of {
            Some(time) => {
                let state =
                    self.reads.as_of.surviving_state(shard, select_topic(&request.stream), time).await?;
                self.settled_source(&request.stream, state, time).await?
            }
            None => self.source_at_log_time(&request.stream, self.default_time(request).await?).await?,
        };
        let mut source = before_swaps(self, &request.stream, source).await?;
        let rollback = Box::pin(RollbackPlan::new(self, request, &mut source)).await?;
        // A linked revert undoes trims, which only a rewound application needs.
        let request = &mut request.clone();
        request.linked &= rollback.has_others();
        let existed = self.exists(&request.stream).await?;
        // A client may create the topic again, or change its settings, while the restore is planned.
        let is_outdated = |error: &Error| {
            error.code == Code::ConfigChanged
                || (error.code == Code::StreamExists && request.keep_new && !existed)
        };
        let mut effects = match self.start(request, &source, Detail::Full, rollback.role.clone()).await {
            Err(error) if is_outdated(&error) => {
                self.start(request, &source, Detail::Full, rollback.role.clone()).await?
            }
            started => started?,
        };
        rollback.add_to(&mut effects);
        let plan = &mut effects.plan;
        if effects.instant && self.local.archive.as_ref().is_some_and(|archive| archive.count_findings() > 0)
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

    /// Fails unless every shard has the feature level for extended jobs. The shards are raised one by one.
    async fn require_topic_recovery(&self) -> Result<()> {
        for shard in self.local.shards.route_data_shards() {
            self.cluster.require_level_of(&shard, FeatureLevel::TOPIC_RECOVERY).await?;
        }
        Ok(())
    }

    /// The running restore that the request repeats. Fails if a different restore has the same target.
    async fn find_same_restore(&self, request: &RestoreRequest) -> Result<Option<StreamRestore>> {
        let target = request.target();
        let shard = self.local.shards.route_stream(&target);
        self.cluster.require_level_of(&shard, FeatureLevel::STREAM_RESTORE).await?;
        self.states().sync(&shard).await?;
        let Some(running) = self.running(&target).await? else { return Ok(None) };
        let extension = self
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
                && let Some(mut partitions) = Partitions::of_job(self, &target, id).await?
            {
                self.block_partitions(&mut partitions, &target, id).await?;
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
        let stream = &request.stream;
        let mode = request.effective_mode();
        let kind =
            if mode == RestoreMode::Untrim { StreamEventKind::Trimmed } else { StreamEventKind::Deleted };
        let select = |event: StreamEvent| (event.kind == kind).then_some(event.just_before);
        let found = if mode == RestoreMode::Untrim && self.partition_count(stream).await? > 1 {
            // A shard whose history is shorter may have forgotten its part of the trim.
            let history = self.history.events(stream, None, usize::MAX).await?;
            history.events.into_iter().find_map(select).filter(|time| Some(*time) >= history.complete_since)
        } else {
            self.history.find(stream, select).await?
        };
        let exists = self.exists(stream).await?;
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

    async fn source_at_log_time(&self, stream: &StreamRef, time: HybridTime) -> Result<Source> {
        let state = self
            .reads
            .as_of
            .state_at_log_time(self.local.shards.route_stream(stream), select_topic(stream), time)
            .await?;
        self.settled_source(stream, state, time).await
    }

    async fn settled_source(
        &self,
        stream: &StreamRef,
        mut state: Arc<ShardState>,
        time: HybridTime,
    ) -> Result<Source> {
        if !state.transactions().open.all().is_empty() {
            state = self
                .reads
                .as_of
                .end_transactions(Arc::new(state.excerpt(&select_topic(stream))), time)
                .await?;
        }
        Ok(Source { time, state })
    }

    async fn start_if_missing(
        &self,
        request: &RestoreRequest,
        source: &Source,
    ) -> Result<Option<StreamRestore>> {
        if self.exists(&request.target()).await? {
            return Ok(None);
        }
        Ok(Some(self.start(request, source, Detail::Brief, None).await?.plan.restore))
    }

    /// Plans the restore of one stream, and commits the job unless this is a dry run.
    async fn start(
        &self,
        request: &RestoreRequest,
        source: &Source,
        detail: Detail,
        role: Option<RollbackRole>,
    ) -> Result<TopicRestorePlan> {
        let target = request.target();
        // The partitions must match their topic first. That includes the deletion of a deleted topic's partitions.
        reconcile(&self.directory, &request.stream).await?;
        reconcile(&self.directory, &target).await?;
        let mut planner = Planner::new(self, request.stream.clone(), source.time);
        let (mut plan, mut effects) = planner.preview(request, source, detail).await?;
        if request.effective_mode() == RestoreMode::Replace
            && let Some(group) = subscribed_group(&self.directory, &target).await?
        {
            let reason = format!(
                "consumer group {:?} has members that subscribe to it; stop them first",
                group.name.as_str()
            );
            if !request.dry_run {
                return Err(Error::new(
                    Code::InvalidArgument,
                    format!("cannot replace topic {target}, because {reason}"),
                ));
            }
            effects.plan.warnings.push(format!("The topic can't be replaced now, because {reason}."));
        }
        let added = effects.plan.restore.partitions.saturating_sub(self.partition_count(&target).await?);
        let _reservation = self.access.quotas.reserve_streams(&target.tenant, added).await?;
        if request.dry_run {
            return Ok(effects);
        }
        plan.spec.extension.role = role;
        if !effects.instant || request.keep_new {
            plan.spec.hold = self.holds.protect(source.time).await?;
        }
        if plan.spec.extension.is_instant {
            // The job repeats both steps. Taking them first keeps a slow store from blocking the writers.
            if plan.live.is_some() {
                Box::pin(horizon::flush(self, &plan.spec)).await?;
            }
            Box::pin(horizon::check(self, source.time)).await?;
        }
        let partitions = Partitions::of(self, &plan.spec);
        let id = self.catalog.change(&target, ControlOp::Restore(plan.into_op())).await?.created_id();
        if let Some(mut partitions) = partitions {
            // This planner has the past states already.
            partitions.planner = planner;
            self.block_partitions(&mut partitions, &target, id).await?;
        }
        effects.plan.restore = self.describe_changed(&target, id).await?;
        Ok(effects)
    }

    /// Starts the jobs of a topic's partitions. The request must not succeed earlier, because they accept appends until then.
    async fn block_partitions(
        &self,
        partitions: &mut Partitions<'_>,
        topic: &StreamRef,
        id: StreamId,
    ) -> Result<()> {
        // The first attempt fails if it is overtaken by the shard's leader, which does the same.
        if partitions.start(id).await.is_ok() {
            return Ok(());
        }
        partitions.start(id).await.map(drop).map_err(|error| {
            Error::new(
                Code::UnknownOutcome,
                format!(
                    "the restore of topic {topic} has begun, but not in all \
                     partitions yet ({}); check its status",
                    error.code
                ),
            )
        })
    }

    fn states(&self) -> States<'_> {
        self.cluster.states()
    }

    /// The known number of partitions of a topic, or 0 if it doesn't exist.
    async fn partition_count(&self, stream: &StreamRef) -> Result<u32> {
        Ok(self.states().query(stream, TopicOf).await?.map_or(0, |topic| topic.config.partitions))
    }

    /// Describes a job after a change to it, so an error must not claim that nothing happened.
    async fn describe_changed(&self, stream: &StreamRef, id: StreamId) -> Result<StreamRestore> {
        match self.running(stream).await.ok().flatten().filter(|running| running.id == Some(id)) {
            Some(running) => Ok(running),
            None => self.status(stream, Some(id)).await.map_err(|_| {
                let message = format!(
                    "stream {stream}: the change was made, but the status of the restore is unavailable"
                );
                Error::new(Code::UnknownOutcome, message)
            }),
        }
    }

    pub async fn status(&self, stream: &StreamRef, id: Option<StreamId>) -> Result<StreamRestore> {
        let is_wanted = |restore: &StreamRestore| id.is_none() || restore.id == id;
        self.states().sync(&self.local.shards.route_stream(stream)).await?;
        if let Some(running) = self.running(stream).await?.filter(is_wanted) {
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

    pub async fn cancel(&self, stream: &StreamRef, id: Option<StreamId>) -> Result<StreamRestore> {
        if let Some((topic, _)) = stream.name.as_partition() {
            return Err(Error::new(
                Code::InvalidArgument,
                format!("stream {stream} is a partition; cancel the restore of topic {topic} instead"),
            ));
        }
        self.states().sync(&self.local.shards.route_stream(stream)).await?;
        let not_running = || {
            Error::new(
                Code::UnknownStream,
                format!("no restore of stream {stream} is running; it may have finished"),
            )
        };
        let running = self
            .running(stream)
            .await?
            .filter(|running| id.is_none() || running.id == id)
            .ok_or_else(not_running)?;
        let id = running.id.ok_or_else(not_running)?;
        let spec = self.states().query(stream, RunningRestore).await?.ok_or_else(not_running)?.job.spec;
        if let Some(RollbackRole::Member { root, .. }) = &spec.extension.role {
            let message =
                format!("topic {stream} is being rolled back with topic {root}; cancel that restore instead");
            return Err(Error::new(Code::InvalidArgument, message));
        }
        let partitions = Partitions::of_job(self, stream, id).await?;
        let rollback = RollbackJob::new(self, id, &spec);
        let mut have_all_begun = Box::pin(rollback.have_members_begun()).await.unwrap_or(false);
        if let Some(partitions) = &partitions {
            have_all_begun &= partitions.have_begun(id).await.unwrap_or(false);
        }
        let old_count = self.partition_count(stream).await?;
        let cancel = |id| self.catalog.change(stream, ControlOp::Restore(RestoreOp::Cancel(id)));
        cancel(id)
            .await
            .map_err(|error| if error.code == Code::UnknownStream { not_running() } else { error })?;
        rollback.release_groups().await;
        if let Some(partitions) = partitions {
            partitions.cancel(id).await;
            // The topic may have grown. If this fails, its leader creates the partitions.
            let _ = reconcile(&self.directory, stream).await;
            let count = spec.topic.as_ref().map_or(1, |restore| restore.topic.config.partitions);
            let started = async { NewConsumers::find(self, &spec).await?.start(old_count..count).await };
            if let Err(error) = Box::pin(started).await {
                tracing::warn!(%stream, %error, "failed to store the groups' offsets in the added partitions");
            }
        }
        if let Some(rescued) =
            self.running_rescued(&running).await.ok().flatten().and_then(|rescued| rescued.id)
        {
            // If this fails, that restore finishes, which replaces nothing.
            let _ = cancel(rescued).await;
        }
        if !have_all_begun {
            self.archive_cancellation(stream).await?;
        }
        self.describe_changed(stream, id).await
    }

    /// A partition that had no job yet has no trace of the cancellation, so its later records are safe only once that is archived.
    async fn archive_cancellation(&self, stream: &StreamRef) -> Result<()> {
        let archived = async { wait_for_archive(self, [&self.states().known_of(stream).await?]).await };
        archived.await.map_err(|_| {
            let message = format!(
                "the restore of topic {stream} is cancelled, but that is not archived yet, so a loss of all disks would resume it; check the archive"
            );
            Error::new(Code::UnknownOutcome, message)
        })
    }

    /// The first `limit` of a tenant's running restores, by name.
    pub async fn list(
        &self,
        tenant: &TenantName,
        names: NameFilter<'_>,
        limit: usize,
    ) -> Result<Vec<StreamRestore>> {
        self.catalog.check_tenant(tenant).await?;
        let states = self.states().latest_of_all(Selection::Events(tenant.clone())).await?;
        let all = states.iter().flat_map(|state| RestoredNames(tenant).evaluate(&state.get()));
        let listed = all.filter(|name| name.as_partition().is_none() && names(name));
        let mut targets: Vec<_> = listed.map(|name| StreamRef { tenant: tenant.clone(), name }).collect();
        targets.sort_unstable();
        let mut running = Vec::new();
        for target in targets {
            if running.len() == limit {
                break;
            }
            running.extend(self.running(&target).await?);
        }
        Ok(running)
    }

    /// The known running restore of a name, including the other partitions of its topic.
    async fn running(&self, stream: &StreamRef) -> Result<Option<StreamRestore>> {
        let Some(RunningJob { id, job, tail }) = self.states().query(stream, RunningRestore).await? else {
            return Ok(None);
        };
        let mut restore = describe_job(id, &job, tail);
        if let Some(partitions) = Partitions::of(self, &job.spec) {
            partitions.add_progress(id, &mut restore).await?;
        }
        Ok(Some(restore))
    }

    /// The restore of a `~rescued` stream that was started together with `restore`.
    async fn running_rescued(&self, restore: &StreamRestore) -> Result<Option<StreamRestore>> {
        let Some(name) = restore.stream.name.rescued() else { return Ok(None) };
        let stream = StreamRef { tenant: restore.stream.tenant.clone(), name };
        Ok(self.running(&stream).await?.filter(|rescued| rescued.as_of == restore.as_of))
    }

    async fn exists(&self, stream: &StreamRef) -> Result<bool> {
        Ok(self.states().query(stream, LiveId).await?.is_some())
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

fn describe_running(state: &ShardState, id: StreamId) -> Option<StreamRestore> {
    Some(describe_job(id, state.restores().jobs().get(&id)?, state.stream(id)?.next))
}

/// The facts about a restore that the audit trail records.
pub fn audit_detail(restore: &StreamRestore) -> String {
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
