//! Restores all partitions of a topic, or none of them.
//!
//! The job of partition 0 is the parent. Each other partition gets a job in its own shard, which copies the records and then waits. When all
//! are copied, the parent's leader commits the decision, swaps the other partitions in, and swaps partition 0 last. Every step can be
//! repeated, so any leader can continue. A job whose parent is gone cancels itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_api::{Code, Error, RestorePlan, RestoreRequest, Result, StreamRef, StreamRestore};
use duramen_state::ShardState;
use duramen_types::kafka::{RestoreTotals, TopicRestore};
use duramen_types::{
    ControlOp, RestoreMode, RestoreOp, RestoreSpec, RestoreState, ShardId, StreamEventKind, StreamId,
};
use futures::future::{BoxFuture, join_all};

use super::plan::Plan;
use super::{StreamRestores, describe_running};

/// The other partitions of one restore.
pub(super) struct Partitions<'a> {
    restores: &'a StreamRestores,
    parent: RestoreSpec,
    topic: TopicRestore,
    /// The states of the shards at the restored time, as far as they were needed.
    sources: BTreeMap<ShardId, Arc<ShardState>>,
}

impl<'a> Partitions<'a> {
    /// `None` unless the job is a parent.
    pub(super) fn of(restores: &'a StreamRestores, parent: &RestoreSpec) -> Option<Self> {
        let topic = parent.topic.clone().filter(|topic| topic.parent.is_none() && topic.jobs > 1)?;
        Some(Self { restores, parent: parent.clone(), topic, sources: BTreeMap::new() })
    }

    /// Like [`Self::of`], for a running job in this node's replica.
    pub(super) fn of_job(restores: &'a StreamRestores, stream: &StreamRef, id: StreamId) -> Option<Self> {
        Self::of(
            restores,
            &restores.local.shards.of_stream(stream).view.state.read().restores().jobs().get(&id)?.spec,
        )
    }

    fn target(&self, index: u32) -> StreamRef {
        StreamRef { tenant: self.parent.tenant.clone(), name: self.parent.name.partition(index) }
    }

    /// A partition's running job in this node's replica, with the id of its parent.
    fn job(&self, index: u32) -> Option<(StreamId, StreamRestore)> {
        let target = self.target(index);
        let state = self.restores.local.shards.of_stream(&target).view.state.read();
        let copy = state.restores().of_name(&target.tenant, &target.name)?;
        Some((
            state.restores().jobs().get(&copy)?.spec.topic.as_ref()?.parent?,
            describe_running(&state, copy)?,
        ))
    }

    fn jobs(&self, id: StreamId) -> Vec<StreamRestore> {
        (1..self.topic.jobs)
            .filter_map(|index| self.job(index))
            .filter(|(parent, _)| *parent == id)
            .map(|(_, job)| job)
            .collect()
    }

    /// Plans every partition before anything changes, and turns the effects on partition 0 into those on the topic.
    pub(super) fn preview<'b>(
        &'b mut self,
        first: &'b Plan,
        effects: &'b mut RestorePlan,
    ) -> BoxFuture<'b, Result<()>> {
        Box::pin(async move {
            let mut untrims = first.untrims();
            for index in 1..self.topic.jobs {
                let plan = self.plan(index, StreamId::ZERO).await?;
                untrims |= plan.untrims();
                add(&mut effects.restore, &plan.describe());
            }
            if self.parent.mode == RestoreMode::Untrim && !untrims {
                return Err(Error::new(
                    Code::InvalidArgument,
                    format!("no partition of topic {} was trimmed after that time", self.target(0)),
                ));
            }
            let (kept, all) = (self.topic.topic.config.partitions, self.topic.jobs);
            if !effects.warnings.is_empty() || !effects.cursors.is_empty() {
                effects.warnings.push(format!(
                    "The cursors and warnings describe partition 0. \
                     All {all} partitions are restored in the same way."
                ));
            }
            if kept < all {
                effects.warnings.push(format!(
                    "The partition count returns from {all} to {kept}, which deletes the later partitions. \
                     Restart the topic's clients afterwards."
                ));
            }
            Ok(())
        })
    }

    /// Starts the jobs that the parent `id` still lacks. A decided parent lacks none.
    pub(super) fn start(&mut self, id: StreamId) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.restores.sync_all_shards().await?;
            let Some(started) = Self::of_job(self.restores, &self.target(0), id)
                .filter(|started| started.topic.decided.is_none())
            else {
                return Ok(());
            };
            (self.parent, self.topic) = (started.parent, started.topic);
            let mut begins = Vec::new();
            for index in 1..self.topic.jobs {
                match self.job(index) {
                    Some((parent, _)) if parent >= id => continue,
                    Some((_, orphan)) => self.end(&[orphan], RestoreOp::Cancel).await?,
                    None => {}
                }
                begins.push((self.target(index), self.plan(index, id).await?.into_op()));
            }
            // The requesting node and the parent's leader may both be doing this.
            commit_all(self.restores, begins)
                .await
                .or_else(|error| if self.has_all(&self.jobs(id)) { Ok(()) } else { Err(error) })
        })
    }

    fn has_all(&self, jobs: &[StreamRestore]) -> bool {
        jobs.len() + 1 == self.topic.jobs as usize
    }

    async fn plan(&mut self, index: u32, id: StreamId) -> Result<Plan> {
        let (restores, target, is_untrim) =
            (self.restores, self.target(index), self.parent.mode == RestoreMode::Untrim);
        let mut request = RestoreRequest::new(StreamRef {
            name: self.parent.source_name.partition(index),
            ..target.clone()
        });
        // A leftover of an earlier topic is replaced in any mode.
        request.mode = Some(if is_untrim { RestoreMode::Untrim } else { RestoreMode::Replace });
        request.new_name = Some(target.name.clone());
        let (mut as_of, mut state) = (self.parent.as_of, self.source_state(&request.stream).await?);
        let first = StreamRef { name: self.parent.source_name.clone(), ..target.clone() };
        let source_topic =
            self.source_state(&first).await?.kafka().topics.get(self.parent.source).map(|topic| topic.id);
        let source = state.find(&target.tenant, &request.stream.name).map(|(id, stream)| (id, stream.next));
        let source =
            source.filter(|(id, _)| state.kafka().topics.get(*id).map(|topic| topic.id) == source_topic);
        if let Some((source, tail)) = source.filter(|_| self.topic.until_deletion) {
            let deletion = restores
                .history
                .find(&request.stream, |event| {
                    (event.id == source && event.kind == StreamEventKind::Deleted).then_some(event)
                })
                .await?;
            // The partition may have acknowledged records between the topic's deletion and its own.
            if let Some(deletion) = deletion.filter(|deletion| deletion.offsets.end > tail) {
                as_of = deletion.just_before;
                state = restores.source_at_log_time(&request.stream, as_of).await?.state;
            }
        }
        let mut plan = {
            let now = restores.local.shards.of_stream(&target).view.state.read();
            match source {
                Some(_) => Plan::from_state(&request, as_of, &state, &now)?,
                // An untrim keeps the partitions that were added later.
                None if is_untrim => Plan::from_state(&request, as_of, &now, &now)?,
                None => Plan::empty(&request, &self.parent, &now),
            }
        };
        restores.align(&request.stream, &mut plan).await?;
        let RestoreSpec { mode, config, rate, hold, .. } = self.parent.clone();
        let metadata = plan.spec.topic.take().map(|topic| topic.metadata).unwrap_or_default();
        let topic = Some(TopicRestore { parent: Some(id), metadata, ..self.topic.clone() });
        plan.spec = RestoreSpec { mode, config, rate, hold, topic, ..plan.spec };
        Ok(plan)
    }

    async fn source_state(&mut self, stream: &StreamRef) -> Result<Arc<ShardState>> {
        let shard = self.restores.local.shards.of_stream(stream).id;
        if let Some(state) = self.sources.get(&shard) {
            return Ok(Arc::clone(state));
        }
        let state = self.restores.source_at_log_time(stream, self.parent.as_of).await?.state;
        Ok(Arc::clone(self.sources.entry(shard).or_insert(state)))
    }

    /// Swaps the partitions in if all of them are copied, and returns whether it did. Partition 0 must be copied already.
    pub(super) async fn finish(&self, id: StreamId) -> Result<bool> {
        self.restores.sync_all_shards().await?;
        let jobs = self.jobs(id);
        if self.topic.decided.is_none() {
            if !self.has_all(&jobs) || jobs.iter().any(|job| job.position < job.offsets.end) {
                return Ok(false);
            }
            let totals = RestoreTotals {
                records: jobs.iter().map(|job| job.offsets.end.since(job.offsets.start)).sum(),
                bytes: jobs.iter().map(|job| job.bytes).sum(),
                discarded: jobs.iter().map(|job| job.discarded.end.since(job.discarded.start)).sum(),
            };
            commit_all(self.restores, vec![(self.target(0), RestoreOp::Decide(id, totals))]).await?;
        }
        self.end(&jobs, RestoreOp::Finish).await.map(|()| true)
    }

    /// Unblocks the partitions of a cancelled parent. If this fails, their jobs cancel themselves.
    pub(super) async fn cancel(&self, id: StreamId) {
        if self.restores.sync_all_shards().await.is_ok() {
            let _ = self.end(&self.jobs(id), RestoreOp::Cancel).await;
        }
    }

    async fn end(&self, jobs: &[StreamRestore], op: fn(StreamId) -> RestoreOp) -> Result<()> {
        commit_all(
            self.restores,
            jobs.iter().filter_map(|job| Some((job.stream.clone(), op(job.id?)))).collect(),
        )
        .await
    }

    /// Adds the progress of the partitions to that of their parent. A decided parent includes it already.
    pub(super) fn add_progress(&self, id: StreamId, parent: &mut StreamRestore) {
        if self.topic.decided.is_none() {
            self.jobs(id).iter().for_each(|job| add(parent, job));
        }
    }
}

/// Whether the job belongs to a parent that has ended.
pub(super) async fn is_orphan(restores: &StreamRestores, spec: &RestoreSpec) -> Result<bool> {
    let Some((parent, (name, _))) =
        spec.topic.as_ref().and_then(|topic| topic.parent).zip(spec.name.as_partition())
    else {
        return Ok(false);
    };
    let shard = restores.local.shards.of_stream(&StreamRef { tenant: spec.tenant.clone(), name });
    let is_gone = || !shard.view.state.read().restores().jobs().contains_key(&parent);
    if !is_gone() {
        return Ok(false);
    }
    restores.cluster.read_barrier(shard).await?;
    Ok(is_gone())
}

/// Commits the steps concurrently. A step of a job that has ended meanwhile is a transient failure.
async fn commit_all(restores: &StreamRestores, steps: Vec<(StreamRef, RestoreOp)>) -> Result<()> {
    let commits: Vec<_> = steps
        .iter()
        .map(|(stream, op)| {
            restores.catalog.control(
                restores.local.shards.of_stream(stream),
                ControlOp::Restore(op.clone()),
                stream,
            )
        })
        .collect();
    match join_all(commits).await.into_iter().find_map(Result::err) {
        Some(error) if error.code == Code::UnknownStream => Err(Error::new(Code::Unavailable, error.message)),
        error => error.map_or(Ok(()), Err),
    }
}

fn add(total: &mut StreamRestore, partition: &StreamRestore) {
    let StreamRestore { offsets, position, bytes, discarded, error, .. } = partition;
    total.offsets.end = total.offsets.end.plus(offsets.end.since(offsets.start));
    total.position = total.position.plus(position.since(offsets.start));
    total.discarded.end = total.discarded.end.plus(discarded.end.since(discarded.start));
    total.bytes = total.bytes.saturating_add(*bytes);
    if total.error.is_none() && error.is_some() {
        (total.state, total.error) = (RestoreState::Stalled, error.clone());
    }
}
