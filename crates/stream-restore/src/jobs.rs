//! Starts, describes and cancels jobs. Requests do that, and so does the root of a linked rollback for its members.

use std::sync::Arc;

use duramen_api::{Code, Error, RestoreRequest, Result, StreamRef, StreamRestore, TopicRestorePlan};
use duramen_replication::time::rfc3339;
use duramen_shards::query::stream::{RunningJob, RunningRestore};
use duramen_state::ShardState;
use duramen_streams::access_control::Access;
use duramen_streams::topics::consumers::subscribed_group;
use duramen_streams::topics::reconciler::reconcile;
use duramen_types::transaction::RollbackRole;
use duramen_types::{ControlOp, RestoreMode, RestoreOp, StreamId};

use super::holds::Holds;
use super::horizon;
use super::new_consumers::NewConsumers;
use super::plan::Source;
use super::planner::{Detail, Planner};
use super::rollback::RollbackJob;
use super::sources::Sources;
use super::topic::{Partitions, wait_for_archive};
use crate::stream_history::describe_job;

/// The restore jobs of the whole cluster.
#[derive(Debug)]
pub struct Jobs {
    pub(super) sources: Sources,
    pub(super) access: Arc<Access>,
    pub(super) holds: Holds,
}

impl Jobs {
    pub(super) fn new(sources: Sources, access: Arc<Access>) -> Self {
        Self { holds: Holds::new(sources.directory.local.clone()), sources, access }
    }

    /// Plans the restore of one stream, and commits the job unless this is a dry run.
    pub(super) async fn start(
        &self,
        request: &RestoreRequest,
        source: &Source,
        detail: Detail,
        role: Option<RollbackRole>,
    ) -> Result<TopicRestorePlan> {
        let target = request.target();
        // The partitions must match their topic first. That includes the deletion of a deleted topic's partitions.
        reconcile(&self.sources.directory, &request.stream).await?;
        reconcile(&self.sources.directory, &target).await?;
        let mut planner = Planner::new(&self.sources, request.stream.clone(), source.time);
        let (mut plan, mut effects) = planner.preview(request, source, detail).await?;
        if request.effective_mode() == RestoreMode::Replace
            && let Some(group) = subscribed_group(&self.sources.directory, &target).await?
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
        let added =
            effects.plan.restore.partitions.saturating_sub(self.sources.partition_count(&target).await?);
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
                Box::pin(horizon::flush(&self.sources.directory, &plan.spec)).await?;
            }
            Box::pin(horizon::check(&self.sources.directory.local, source.time)).await?;
        }
        let partitions = Partitions::of(&self.sources, &plan.spec);
        let id = self
            .sources
            .directory
            .catalog
            .change(&target, ControlOp::Restore(plan.into_op()))
            .await?
            .created_id();
        if let Some(mut partitions) = partitions {
            // This planner has the past states already.
            partitions.planner = planner;
            self.block_partitions(&mut partitions, &target, id).await?;
        }
        effects.plan.restore = self.describe_changed(&target, id).await?;
        Ok(effects)
    }

    /// Starts the jobs of a topic's partitions. The request must not succeed earlier, because they accept appends until then.
    pub(super) async fn block_partitions(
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

    /// The running restore of a stream, or else its last one. With an `id`, only that restore counts.
    pub async fn status(&self, stream: &StreamRef, id: Option<StreamId>) -> Result<StreamRestore> {
        let is_wanted = |restore: &StreamRestore| id.is_none() || restore.id == id;
        self.sources.states().sync(&self.sources.directory.local.shards.route_stream(stream)).await?;
        if let Some(running) = self.running(stream).await?.filter(is_wanted) {
            return Ok(running);
        }
        let ended = self.sources.history.find(stream, |event| event.restore.filter(is_wanted)).await?;
        ended.ok_or_else(|| {
            Error::new(
                Code::UnknownStream,
                format!("no restore of stream {stream} was found within the recovery window"),
            )
        })
    }

    /// Cancels the running restore of a stream, with its partitions and the restore of its `~rescued` stream.
    pub async fn cancel(&self, stream: &StreamRef, id: Option<StreamId>) -> Result<StreamRestore> {
        if let Some((topic, _)) = stream.name.as_partition() {
            return Err(Error::new(
                Code::InvalidArgument,
                format!("stream {stream} is a partition; cancel the restore of topic {topic} instead"),
            ));
        }
        self.sources.states().sync(&self.sources.directory.local.shards.route_stream(stream)).await?;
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
        let spec =
            self.sources.states().query(stream, RunningRestore).await?.ok_or_else(not_running)?.job.spec;
        if let Some(RollbackRole::Member { root, .. }) = &spec.extension.role {
            let message =
                format!("topic {stream} is being rolled back with topic {root}; cancel that restore instead");
            return Err(Error::new(Code::InvalidArgument, message));
        }
        let partitions = Partitions::of_job(&self.sources, stream, id).await?;
        let rollback = RollbackJob::new(self, id, &spec);
        let mut have_all_begun = Box::pin(rollback.have_members_begun()).await.unwrap_or(false);
        if let Some(partitions) = &partitions {
            have_all_begun &= partitions.have_begun(id).await.unwrap_or(false);
        }
        let old_count = self.sources.partition_count(stream).await?;
        let cancel =
            |id| self.sources.directory.catalog.change(stream, ControlOp::Restore(RestoreOp::Cancel(id)));
        cancel(id)
            .await
            .map_err(|error| if error.code == Code::UnknownStream { not_running() } else { error })?;
        rollback.release_groups().await;
        if let Some(partitions) = partitions {
            partitions.cancel(id).await;
            // The topic may have grown. If this fails, its leader creates the partitions.
            let _ = reconcile(&self.sources.directory, stream).await;
            let count = spec.topic.as_ref().map_or(1, |restore| restore.topic.config.partitions);
            let started = async {
                NewConsumers::find(&self.sources.directory, &spec).await?.start(old_count..count).await
            };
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
        let archived = async {
            wait_for_archive(&self.sources.directory, [&self.sources.states().known_of(stream).await?]).await
        };
        archived.await.map_err(|_| {
            let message = format!(
                "the restore of topic {stream} is cancelled, but that is not archived yet, so a loss of all disks would resume it; check the archive"
            );
            Error::new(Code::UnknownOutcome, message)
        })
    }

    /// The known running restore of a name, including the other partitions of its topic.
    pub(super) async fn running(&self, stream: &StreamRef) -> Result<Option<StreamRestore>> {
        let Some(RunningJob { id, job, tail }) = self.sources.states().query(stream, RunningRestore).await?
        else {
            return Ok(None);
        };
        let mut restore = describe_job(id, &job, tail);
        if let Some(partitions) = Partitions::of(&self.sources, &job.spec) {
            partitions.add_progress(id, &mut restore).await?;
        }
        Ok(Some(restore))
    }

    /// The restore of a `~rescued` stream that was started together with `restore`.
    pub(super) async fn running_rescued(&self, restore: &StreamRestore) -> Result<Option<StreamRestore>> {
        let Some(name) = restore.stream.name.rescued() else { return Ok(None) };
        let stream = StreamRef { tenant: restore.stream.tenant.clone(), name };
        Ok(self.running(&stream).await?.filter(|rescued| rescued.as_of == restore.as_of))
    }
}

pub(super) fn describe_running(state: &ShardState, id: StreamId) -> Option<StreamRestore> {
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
