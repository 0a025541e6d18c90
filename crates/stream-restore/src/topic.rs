//! The steps with which the job of partition 0 restores all partitions of its topic, or none of them.
//!
//! That job is the coordinator, and the `parent` of the other jobs. Each step is archived before the next one begins. Wherever the
//! archive's shards end, a cluster that is restored from it therefore continues the restore, or has none of it.

use std::ops::Range;
use std::time::Duration;

use duramen_api::{Code, Error, Result, StreamRef, StreamRestore};
use duramen_shards::cluster::{StateRef, TopicStates};
use duramen_shards::query::StreamQuery;
use duramen_shards::query::stream::{LiveId, OriginalsOf, RunningJob, RunningRestore, TopicOf};
use duramen_state::{Layout, ShardState};
use duramen_streams::bulk_appends::archive_is_lagging;
use duramen_streams::topics::lookup::Directory;
use duramen_types::kafka::{KafkaOp, RestoreTotals, TopicRestore};
use duramen_types::{ControlOp, HybridTime, Offset, RestoreOp, RestoreSpec, RestoreState, StreamId};
use futures::future::{BoxFuture, join_all};

use super::copier::{JOB, Pace, Turn};
use super::job::{Kind, Role};
use super::keep_new::NewRecords;
use super::new_consumers::NewConsumers;
use super::planner::Planner;
use super::protocol::Participants;
use super::sources::Sources;
use crate::stream_history::{as_totals, describe_job, replaced_offsets};

/// How long a turn waits for the archive before it fails.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(15);

/// The running job of one partition.
#[derive(Debug)]
pub(super) struct PartitionJob {
    pub(super) id: StreamId,
    /// The id of the parent job, which is `id` for partition 0.
    parent: StreamId,
    pub(super) restore: StreamRestore,
    /// The end of the source's records, and the tail of the copy.
    pub(super) source_end: Offset,
    pub(super) tail: Offset,
    /// The live stream, and its offsets that the source lacks.
    pub(super) live: Layout,
    pub(super) replaced: Range<Offset>,
}

/// The other partitions of one restore.
pub(super) struct Partitions<'a> {
    sources: &'a Sources,
    parent: RestoreSpec,
    topic: TopicRestore,
    pub(super) planner: Planner<'a>,
}

impl<'a> Partitions<'a> {
    /// `None` unless the job [coordinates](Role::coordinates) a topic.
    pub(super) fn of(sources: &'a Sources, parent: &RestoreSpec) -> Option<Self> {
        if !Role::of(parent).coordinates() {
            return None;
        }
        let topic = parent.topic.clone()?;
        let source = StreamRef { tenant: parent.tenant.clone(), name: parent.source_name.clone() };
        Some(Self {
            sources,
            parent: parent.clone(),
            topic,
            planner: Planner::new(sources, source, parent.as_of),
        })
    }

    /// Like [`Self::of`], for a job that is known to be running.
    pub(super) async fn of_job(
        sources: &'a Sources,
        stream: &StreamRef,
        id: StreamId,
    ) -> Result<Option<Self>> {
        let running = sources.states().query(stream, RunningRestore).await?;
        Ok(running
            .filter(|running| running.id == id)
            .and_then(|running| Self::of(sources, &running.job.spec)))
    }

    /// The states of the first `partitions`. An unavailable shard is an error, or else only a part of the topic would be swapped.
    async fn states(&self, partitions: u32) -> Result<TopicStates<'a>> {
        self.sources.states().known_of_topic(&self.target(0), partitions).await
    }

    fn target(&self, index: u32) -> StreamRef {
        StreamRef { tenant: self.parent.tenant.clone(), name: self.parent.name.partition(index) }
    }

    /// A partition's running job.
    fn job(&self, states: &TopicStates<'_>, index: u32) -> Option<PartitionJob> {
        let RunningJob { id, job, tail } = states.query(&self.target(index), RunningRestore)?;
        let restore = describe_job(id, &job, tail);
        Some(PartitionJob {
            id,
            parent: job.spec.topic.as_ref()?.parent.unwrap_or(id),
            restore: if index == 0 { restore } else { as_totals(&job.spec, restore) },
            source_end: job.spec.end,
            tail,
            live: states.query(&self.target(index), OriginalsOf),
            replaced: replaced_offsets(&job.spec, job.live_first..job.live_tail),
        })
    }

    /// The jobs of the other partitions.
    async fn jobs(&self, id: StreamId) -> Result<Vec<PartitionJob>> {
        let states = self.states(self.topic.jobs).await?;
        Ok((1..self.topic.jobs)
            .filter_map(|index| self.job(&states, index))
            .filter(|job| job.parent == id)
            .collect())
    }

    /// Starts the jobs that the parent `id` still lacks. A decided parent lacks none.
    pub(super) fn start(&mut self, id: StreamId) -> BoxFuture<'_, Result<Participants>> {
        Box::pin(async move {
            self.sources.states().sync_all().await?;
            let Some(started) = Self::of_job(self.sources, &self.target(0), id)
                .await?
                .filter(|started| started.topic.decided.is_none())
            else {
                return Ok(Participants::NotCancelled);
            };
            self.parent = started.parent;
            self.topic = started.topic;
            let states = self.states(self.topic.jobs).await?;
            let began = self.topic.topic.version;
            if has_cancellation(&states, &self.target(0), began) {
                return Ok(Participants::Cancelled);
            }
            self.finish_deletion(&states).await?;
            self.planner.last_states.forget_leftovers();
            let mut begins = Vec::new();
            for index in 1..self.topic.jobs {
                match self.job(&states, index) {
                    Some(job) if job.parent >= id => continue,
                    Some(orphan) => self.end(&[orphan], RestoreOp::Cancel).await?,
                    None if states.query(&self.target(index), HasForgotten(began)) => {
                        return Ok(Participants::Cancelled);
                    }
                    None => {}
                }
                begins.push((
                    self.target(index),
                    self.planner.partition(&self.parent, id, index).await?.into_op(),
                ));
            }
            // The requesting node and the parent's leader may both be doing this.
            match commit_all(&self.sources.directory, begins).await {
                Err(error) if !self.has_all(&self.jobs(id).await?) => Err(error),
                _ => Ok(Participants::NotCancelled),
            }
        })
    }

    /// Deletes the partitions that have outlived their topic, before an undelete plans them. A cluster restore can lose their deletions
    /// and keep the parent. Without `keep_new`, their jobs would discard whatever they accept after the plan.
    async fn finish_deletion(&self, states: &TopicStates<'_>) -> Result<()> {
        if Kind::of(&self.parent) != Kind::Undelete {
            return Ok(());
        }
        // A partition with a later version has not missed that deletion. Its own undelete is what partition 0 has lost.
        let version = states.query(&self.target(0), LastDeletion).unwrap_or(self.parent.as_of);
        for index in 1..self.topic.jobs {
            let partition = self.target(index);
            if let Some(stream) = states.query(&partition, LiveId)
                && states.query(&partition, TopicOf).is_some_and(|own| own.version <= version)
                && self.job(states, index).is_none()
            {
                self.sources
                    .directory
                    .catalog
                    .change(&partition, KafkaOp::DeletePartition { stream, version }.into())
                    .await?;
                self.sources
                    .states()
                    .sync(&self.sources.directory.local.shards.route_stream(&partition))
                    .await?;
            }
        }
        Ok(())
    }

    pub(super) async fn have_begun(&self, id: StreamId) -> Result<bool> {
        Ok(self.topic.decided.is_some() || self.has_all(&self.jobs(id).await?))
    }

    fn has_all(&self, jobs: &[PartitionJob]) -> bool {
        jobs.len() + 1 == self.topic.jobs as usize
    }

    /// Commits the decision if all partitions are full, and returns whether it did. Partition 0 must be full already.
    ///
    /// `kept` has this leader's progress with the new records between the calls.
    pub(super) async fn decide(
        &self,
        id: StreamId,
        kept: &mut Option<NewRecords>,
        pace: &mut Pace,
    ) -> Result<bool> {
        self.sources.states().sync_all().await?;
        let jobs = self.jobs(id).await?;
        if !self.has_all(&jobs) || jobs.iter().any(|job| job.tail < job.source_end) {
            return Ok(false);
        }
        // The time at which the last partition was blocked must precede the decision, because it can undo the restore.
        for started in jobs.iter().filter_map(|job| job.restore.started) {
            self.sources.directory.local.clock.adopt(started);
        }
        let mut totals = RestoreTotals::default();
        for StreamRestore { offsets, bytes, discarded, .. } in jobs.iter().map(|job| &job.restore) {
            totals.records += offsets.end.since(offsets.start);
            totals.bytes += bytes;
            totals.discarded += discarded.end.since(discarded.start);
        }
        if let Some(keep) = self.parent.extension.keep_new {
            let Some(own) = self.job(&self.states(1).await?, 0).filter(|job| job.id == id) else {
                return Ok(false);
            };
            let all: Vec<_> = [own].into_iter().chain(jobs).collect();
            // After the loss of all disks, no copy has a record that the live partitions lack.
            self.archive(self.topic.jobs).await?;
            let mut records = kept.take().unwrap_or_else(|| {
                NewRecords::new(self.sources, &all, self.topic.topic.config.partitions, keep)
            });
            let turn = Box::pin(records.append(self.sources, pace)).await?;
            *kept = Some(records);
            if turn == Turn::Paused {
                return Ok(false);
            }
        }
        // After the loss of all disks, a decided restore has every copy.
        self.archive(self.topic.jobs).await?;
        commit_all(&self.sources.directory, vec![(self.target(0), RestoreOp::Decide(id, totals))]).await?;
        Ok(true)
    }

    /// Swaps the other partitions of a decided restore in, and waits until that is archived. Call it after [`Self::start`] or
    /// [`Self::decide`], which make sure that this node knows all jobs.
    pub(super) async fn swap(&self, id: StreamId) -> Result<()> {
        // After the loss of all disks, a swapped partition has the decision, and a swapped partition 0 has all the others.
        self.archive(1).await?;
        let groups = Box::pin(NewConsumers::find(&self.sources.directory, &self.parent)).await?;
        // A swap may remove a group's only offset. Another leader then still finds the group in partition 0.
        Box::pin(groups.start(0..1)).await?;
        self.end(&self.jobs(id).await?, RestoreOp::Finish).await?;
        // No consumer sees the swapped partitions before partition 0.
        Box::pin(groups.start(1..self.topic.topic.config.partitions)).await?;
        self.archive(self.topic.jobs).await
    }

    /// Waits until the archive has everything that this node knows of the shards of the first `partitions`.
    async fn archive(&self, partitions: u32) -> Result<()> {
        if self.topic.jobs == 1 && self.parent.extension.role.is_none() {
            return Ok(());
        }
        wait_for_archive(&self.sources.directory, self.states(partitions).await?.by_shard.values()).await
    }

    /// Unblocks the partitions of a cancelled parent. If this fails, their jobs cancel themselves.
    pub(super) async fn cancel(&self, id: StreamId) {
        if self.sources.states().sync_all().await.is_ok()
            && let Ok(jobs) = self.jobs(id).await
        {
            let _ = self.end(&jobs, RestoreOp::Cancel).await;
        }
    }

    async fn end(&self, jobs: &[PartitionJob], op: fn(StreamId) -> RestoreOp) -> Result<()> {
        commit_all(
            &self.sources.directory,
            jobs.iter().map(|job| (job.restore.stream.clone(), op(job.id))).collect(),
        )
        .await
    }

    /// Adds the progress of the partitions to that of their parent. A decided parent includes it already.
    pub(super) async fn add_progress(&self, id: StreamId, parent: &mut StreamRestore) -> Result<()> {
        if self.topic.decided.is_none() {
            self.jobs(id).await?.iter().for_each(|job| add_partition(parent, &job.restore));
        }
        Ok(())
    }
}

/// Waits until the archive, if there is one, has everything in these states.
pub(super) fn wait_for_archive<'a, 's>(
    directory: &'a Directory,
    states: impl IntoIterator<Item = &'s StateRef>,
) -> BoxFuture<'a, Result<()>> {
    let upload =
        |state: &StateRef| directory.cluster.wait_for_archive_of(state.shard(), state.get().user_end());
    let uploads = if directory.local.has_archive() {
        Vec::from_iter(states.into_iter().map(upload))
    } else {
        Vec::new()
    };
    Box::pin(async {
        tokio::time::timeout(ARCHIVE_TIMEOUT, join_all(uploads))
            .await
            .map(drop)
            .map_err(|_| archive_is_lagging(JOB))
    })
}

/// Whether the job belongs to a parent that has ended.
pub(super) async fn is_orphan(directory: &Directory, spec: &RestoreSpec) -> Result<bool> {
    let Some((parent, (name, _))) =
        spec.topic.as_ref().and_then(|topic| topic.parent).zip(spec.name.as_partition())
    else {
        return Ok(false);
    };
    let topic = StreamRef { tenant: spec.tenant.clone(), name };
    let state = directory.states().known_of(&topic).await?;
    let is_gone = || !state.query(&topic, HasJob(parent));
    if !is_gone() {
        return Ok(false);
    }
    directory.states().sync(&state.shard()).await?;
    Ok(is_gone())
}

/// Whether a partition has cancelled its part of a restore of the topic that began at or after `since`.
pub(super) fn has_cancellation(states: &TopicStates<'_>, topic: &StreamRef, since: HybridTime) -> bool {
    states
        .by_shard
        .values()
        .any(|state| state.get().lineage().has_cancellation(&topic.tenant, &topic.name, since))
}

/// Whether a partition may have forgotten that it has cancelled a restore that began at this time. A second job would then discard the
/// records that it has accepted since.
pub(super) struct HasForgotten(pub(super) HybridTime);

impl StreamQuery for HasForgotten {
    type Response = bool;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response {
        state.lineage().may_lack_cancellation(&stream.tenant, &stream.name, self.0)
    }
}

/// The time of the name's last deletion, if the journal has it.
struct LastDeletion;

impl StreamQuery for LastDeletion {
    type Response = Option<HybridTime>;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response {
        state.journal().last_deletion(&stream.tenant, &stream.name).map(|event| event.time)
    }
}

/// Whether the job with this id is running.
struct HasJob(StreamId);

impl StreamQuery for HasJob {
    type Response = bool;

    fn evaluate(&self, state: &ShardState, _: &StreamRef) -> Self::Response {
        state.restores().jobs().contains_key(&self.0)
    }
}

/// Commits the steps concurrently. A step of a job that has ended meanwhile is a transient failure.
async fn commit_all(directory: &Directory, steps: Vec<(StreamRef, RestoreOp)>) -> Result<()> {
    let commits: Vec<_> = steps
        .iter()
        .map(|(stream, op)| directory.catalog.change(stream, ControlOp::Restore(op.clone())))
        .collect();
    match join_all(commits).await.into_iter().find_map(Result::err) {
        Some(error) if error.code == Code::UnknownStream => Err(Error::new(Code::Unavailable, error.message)),
        error => error.map_or(Ok(()), Err),
    }
}

/// Adds the numbers of a partition to those of its topic.
pub(super) fn add_partition(total: &mut StreamRestore, partition: &StreamRestore) {
    let StreamRestore { offsets, position, bytes, discarded, error, .. } = partition;
    total.offsets.end = total.offsets.end.plus(offsets.end.since(offsets.start));
    total.position = total.position.plus(position.since(offsets.start));
    total.discarded.end = total.discarded.end.plus(discarded.end.since(discarded.start));
    total.bytes = total.bytes.saturating_add(*bytes);
    if total.error.is_none() && error.is_some() {
        total.state = RestoreState::Stalled;
        total.error = error.clone();
    }
}
