//! Stream restores: a job fills a hidden copy, and one entry swaps the copy in (ADR 28). The copy of an instant restore is
//! complete from the start, because it refers to stored batches (ADR 52).
//!
//! The copy is an ordinary stream, except that it can't be found by name. While the job runs, its target name can't be created, and the
//! live stream of that name can't be appended to, configured, trimmed or deleted. So the swap discards nothing that was committed after
//! the job began.

mod instant;

use std::collections::BTreeMap;

use duramen_types::kafka::settings::CLEANUP_POLICY;
use duramen_types::kafka::{TopicConfig, TopicId};
use duramen_types::transaction::RollbackRole;
use duramen_types::{
    CursorName, FeatureLevel, FencingToken, HybridTime, Index, Offset, RestoreMode, RestoreOp, RestoreSpec,
    StreamConfig, StreamId, StreamName, TenantName,
};

use crate::catalog::check_limit;
use crate::{
    Change, ControlResult, Cursor, MAX_STREAMS_PER_SHARD, Origin, Rejection, ShardState, Stream, Swap,
    compaction,
};

/// A restore job.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restore {
    pub spec: RestoreSpec,
    pub started: HybridTime,
    /// The live stream's first readable offset and tail when the job began. Both are zero if there is no live stream.
    pub live_first: Offset,
    pub live_tail: Offset,
    /// The cursors that the copy gets in the swap. It is empty once the job has ended, unless its cancellation
    /// has added partitions.
    pub cursors: BTreeMap<CursorName, Offset>,
    /// The error that has stalled the job, or that has cancelled an instant one.
    pub error: Option<String>,
    /// The fencing token that the swap has created, if any.
    pub new_token: Option<FencingToken>,
}

impl Restore {
    /// The streams whose open transactions must end before the swap, because the restored stream lacks their writes.
    pub fn discarded_streams(&self) -> impl Iterator<Item = StreamId> {
        let discards = !matches!(self.spec.mode, RestoreMode::Untrim | RestoreMode::Copy);
        self.spec.live.into_iter().chain([self.spec.source]).filter(move |_| discards)
    }

    /// Whether this is an undecided untrim that would undo a change of settings between its plan and its start. Only feature level 2 lets
    /// such a job begin.
    pub fn has_outdated_settings(&self, state: &ShardState) -> bool {
        let spec = &self.spec;
        let live = spec.live.and_then(|id| state.streams.get_key_value(&id));
        let parent = spec.topic.as_ref().filter(|topic| topic.parent.is_none() && topic.decided.is_none());
        let is_unchecked = spec.mode == RestoreMode::Untrim && state.level < FeatureLevel::TOPIC_RECOVERY;
        is_unchecked
            && live.zip(parent).is_some_and(|((id, live), restore)| {
                // An untrim may bring back an earlier policy that doesn't trim.
                let kept = |config: &TopicConfig| {
                    let mut config = config.clone();
                    if !restore.topic.config.allows_deletion() {
                        config.settings.remove(CLEANUP_POLICY);
                    }
                    config
                };
                let current = state.kafka.topics.of(*id, live);
                !keeps_config(spec, live) || kept(&current.config) != kept(&restore.topic.config)
            })
    }
}

/// A shard's running restores, and the streams that finished restores have replaced.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Restores {
    /// The jobs, by the id of their copy.
    pub(crate) jobs: BTreeMap<StreamId, Restore>,
    by_name: BTreeMap<TenantName, BTreeMap<StreamName, StreamId>>,
    by_live: BTreeMap<StreamId, StreamId>,
    /// For each replaced or undeleted stream, the stream that continues it. Late rescues and appends still carry the old id.
    /// A partition that a restore has removed maps to itself.
    pub(crate) successors: BTreeMap<StreamId, StreamId>,
}

impl Restores {
    /// The running jobs by the id of their copy, which is also the order in which they began.
    pub const fn jobs(&self) -> &BTreeMap<StreamId, Restore> {
        &self.jobs
    }

    /// The id of the job whose target is this name.
    pub fn of_name(&self, tenant: &TenantName, name: &StreamName) -> Option<StreamId> {
        self.by_name.get(tenant)?.get(name).copied()
    }

    /// The id of the job that is about to replace this stream.
    pub fn of_live(&self, stream: StreamId) -> Option<StreamId> {
        self.by_live.get(&stream).copied()
    }

    /// Whether a job is about to replace the stream with other records, so that its open transactions can't continue.
    pub fn is_discarding(&self, stream: StreamId) -> bool {
        let job = self.of_live(stream).and_then(|copy| self.jobs.get(&copy));
        job.is_some_and(|job| job.spec.mode != RestoreMode::Untrim)
    }

    /// The stream that has replaced this one.
    pub fn successor(&self, stream: StreamId) -> Option<StreamId> {
        self.successors.get(&stream).copied().filter(|successor| *successor != stream)
    }

    /// Whether a restore has deleted this partition, because the restored topic has fewer.
    pub(crate) fn has_removed(&self, stream: StreamId) -> bool {
        self.successors.get(&stream) == Some(&stream)
    }

    /// The number of streams that the running jobs will add to the tenant.
    pub(crate) fn count_new_streams(&self, tenant: &TenantName) -> usize {
        let copies = self.by_name.get(tenant).into_iter().flat_map(BTreeMap::values);
        copies.filter(|copy| self.jobs.get(copy).is_some_and(|job| job.spec.live.is_none())).count()
    }

    /// Rejects a write to a stream that is being replaced, or has been replaced.
    pub(crate) fn check_writable(&self, stream: StreamId) -> Result<(), Rejection> {
        self.of_live(stream)
            .or_else(|| self.successor(stream))
            .map_or(Ok(()), |copy| Err(Rejection::Restoring(copy)))
    }

    pub(crate) fn insert(&mut self, copy: StreamId, job: Restore) {
        self.by_name.entry(job.spec.tenant.clone()).or_default().insert(job.spec.name.clone(), copy);
        self.by_live.extend(job.spec.live.map(|live| (live, copy)));
        self.jobs.insert(copy, job);
    }

    fn remove(&mut self, copy: StreamId) -> Option<Restore> {
        let job = self.jobs.remove(&copy)?;
        if let Some(live) = job.spec.live {
            self.by_live.remove(&live);
        }
        if let Some(names) = self.by_name.get_mut(&job.spec.tenant) {
            names.remove(&job.spec.name);
            if names.is_empty() {
                self.by_name.remove(&job.spec.tenant);
            }
        }
        Some(job)
    }

    fn note_replaced(&mut self, old: StreamId, new: StreamId) {
        self.successors
            .values_mut()
            .filter(|successor| **successor == old)
            .for_each(|successor| *successor = new);
        self.successors.insert(old, new);
    }

    /// Forgets the streams that a deleted stream had replaced, and returns them.
    pub(crate) fn forget_predecessors(&mut self, deleted: StreamId) -> Vec<StreamId> {
        self.successors.extract_if(.., |_, successor| *successor == deleted).map(|(old, _)| old).collect()
    }
}

/// Applies one step. `entry` is the entry's index as a stream id.
pub(crate) fn apply(
    state: &mut ShardState,
    entry: StreamId,
    time: HybridTime,
    op: &RestoreOp,
) -> Result<ControlResult, Rejection> {
    match op {
        RestoreOp::Begin { spec, cursors } => {
            begin(state, entry, time, spec, cursors)?;
            return Ok(ControlResult::Created(entry));
        }
        RestoreOp::Finish(copy) => finish(state, *copy, time)?,
        RestoreOp::Cancel(copy) => {
            if state
                .restores
                .jobs
                .get(copy)
                .and_then(|job| job.spec.topic.as_ref())
                .is_some_and(|topic| topic.decided.is_some())
            {
                return Err(Rejection::RestoreDecided);
            }
            let instant = state.restores.jobs.get(copy).filter(|job| job.spec.extension.is_instant);
            let error = instant.and_then(|job| job.error.clone());
            let (mut job, stream) = take(state, *copy)?;
            job.error = error;
            if !keep_announced_partitions(state, &job.spec, time) {
                job.cursors.clear();
            }
            job.spec.topic.iter_mut().for_each(|topic| topic.metadata.clear());
            let evicted = state.journal.record(
                state.level,
                time,
                *copy,
                &stream,
                Change::RestoreCancelled(Box::new(job)),
            );
            state.note_evicted(evicted);
        }
        RestoreOp::Decide(copy, totals) => {
            let job = state.restores.jobs.get_mut(copy).ok_or(Rejection::UnknownStream(*copy))?;
            job.spec.topic.iter_mut().for_each(|topic| topic.decided = topic.decided.or(Some(*totals)));
            if job.spec.mode == RestoreMode::Replace && state.level >= FeatureLevel::TOPIC_RECOVERY {
                job.spec.extension.decided.get_or_insert(time);
            }
        }
        RestoreOp::Report { copy, error } => {
            state.restores.jobs.get_mut(copy).ok_or(Rejection::UnknownStream(*copy))?.error.clone_from(error);
        }
    }
    Ok(ControlResult::Done)
}

fn begin(
    state: &mut ShardState,
    copy: StreamId,
    time: HybridTime,
    spec: &RestoreSpec,
    cursors: &BTreeMap<CursorName, Offset>,
) -> Result<(), Rejection> {
    if let Some(other) = state.restores.of_name(&spec.tenant, &spec.name) {
        return Err(Rejection::Restoring(other));
    }
    spec.live.map_or(Ok(()), |live| state.mirrors.check_ordinary(live))?;
    let (live_first, live_tail) =
        expected_live(state, spec)?.map(|live| (live.trimmed, live.next)).unwrap_or_default();
    check_limit(state.streams.len(), "streams in the shard", MAX_STREAMS_PER_SHARD)?;
    if state.level >= FeatureLevel::TOPIC_RECOVERY {
        check_kept_settings(state, spec)?;
    }
    let mut spec = spec.clone();
    bind_to_topic(state, &mut spec, time)?;
    if spec.mode == RestoreMode::Untrim {
        spec.end = spec.end.max(live_tail);
    }
    let empty = Stream::new(spec.tenant.clone(), spec.name.restoring(), spec.config.clone(), time);
    let mut hidden = Stream { next: spec.base, trimmed: spec.base, ..empty };
    if spec.extension.is_instant {
        instant::begin(state, &mut spec, &mut hidden, Index::new(copy.get()), time)?;
    }
    state.streams.insert(copy, hidden);
    let cursors = cursors.clone();
    state.restores.insert(
        copy,
        Restore { spec, started: time, live_first, live_tail, cursors, error: None, new_token: None },
    );
    Ok(())
}

/// Grows the live topic of a cancelled `--keep-new` to the restored partition count. Producers have seen that count since the job began,
/// and they can't recover from a decrease. Returns whether it added partitions.
fn keep_announced_partitions(state: &mut ShardState, spec: &RestoreSpec, time: HybridTime) -> bool {
    let parent =
        spec.topic.as_ref().filter(|topic| topic.parent.is_none() && spec.extension.keep_new.is_some());
    let live = spec.live.and_then(|id| state.streams.get_key_value(&id));
    parent.zip(live).is_some_and(|(parent, (id, live))| {
        state.kafka.topics.grow(*id, live, parent.topic.config.partitions, time)
    })
}

/// Fails if the settings that an untrim keeps have changed since its plan. The other partitions get theirs from partition 0.
fn check_kept_settings(state: &ShardState, spec: &RestoreSpec) -> Result<(), Rejection> {
    let live = spec.live.and_then(|id| state.streams.get_key_value(&id));
    let parent = spec.topic.as_ref().filter(|restore| restore.parent.is_none());
    if let Some(((id, live), restore)) = live.zip(parent)
        && spec.mode == RestoreMode::Untrim
    {
        let is_current = state.kafka.topics.of(*id, live).version == restore.topic.version;
        if !is_current || !keeps_config(spec, live) {
            return Err(Rejection::ConfigChanged(Box::new(live.config.clone())));
        }
    }
    Ok(())
}

fn keeps_config(untrim: &RestoreSpec, live: &Stream) -> bool {
    let retention = untrim.config.retention.looser(live.config.retention);
    untrim.config == StreamConfig { retention, ..live.config.clone() }
}

/// Gives the topic of a parent job its version. Fails if the job was planned for an outdated version of the topic.
fn bind_to_topic(state: &ShardState, spec: &mut RestoreSpec, time: HybridTime) -> Result<(), Rejection> {
    let Some(restore) = &mut spec.topic else { return Ok(()) };
    if let Some(live) = spec.live
        && let Some(current) = state.kafka.topics.get(live)
    {
        // A repeated job must not roll back a partition that was swapped in, and a parent must cover every partition.
        let is_outdated = match restore.parent {
            Some(_) => current.version >= restore.topic.version,
            None => current.config.partitions > restore.jobs,
        };
        if is_outdated {
            return Err(Rejection::ConfigChanged(Box::new(spec.config.clone())));
        }
    }
    if restore.parent.is_none() {
        restore.topic.version = time;
        if spec.mode == RestoreMode::Copy {
            restore.topic.id = TopicId(time);
        }
    }
    Ok(())
}

/// The stream that has the target name. Fails unless the restore was planned for that very stream, or for a free name.
fn expected_live<'a>(state: &'a ShardState, spec: &RestoreSpec) -> Result<Option<&'a Stream>, Rejection> {
    match (state.stream_id(&spec.tenant, &spec.name), spec.live) {
        (Some(found), expected) if expected != Some(found) => Err(Rejection::StreamExists(found)),
        (None, Some(expected)) => Err(Rejection::UnknownStream(expected)),
        (found, _) => Ok(found.and_then(|id| state.stream(id))),
    }
}

fn finish(state: &mut ShardState, copy: StreamId, time: HybridTime) -> Result<(), Rejection> {
    let (job, stream) =
        state.restores.jobs.get(&copy).zip(state.stream(copy)).ok_or(Rejection::UnknownStream(copy))?;
    let keeps_new = job.spec.extension.keep_new.is_some();
    let reverts = job.spec.extension.revert.is_some();
    if stream.next < job.spec.end || (stream.next > job.spec.end && !keeps_new && !reverts) {
        return Err(Rejection::OffsetMismatch { expected: job.spec.end, tail: stream.next });
    }
    // Nothing blocks a rescue, so one may have created or extended a `~rescued` target. Its records must not be discarded.
    if let Some((id, live)) = job.spec.live.zip(expected_live(state, &job.spec)?)
        && live.next != job.live_tail
    {
        return Err(Rejection::StreamExists(id));
    }
    let mut aborted = job.spec.extension.aborted.clone();
    let (mut job, mut stream) = take(state, copy)?;
    state.transactions.late_commits.add_to(&mut job, &mut aborted);
    if let Some(((_, index), restore)) = job.spec.name.as_partition().zip(job.spec.topic.as_ref())
        && index >= restore.topic.config.partitions
    {
        // The partition was added after the restored time.
        let Some(live) = job.spec.live else { return Ok(()) };
        state.delete_stream(time, live)?;
        if state.level >= FeatureLevel::TOPIC_RECOVERY {
            state.restores.successors.insert(live, live);
        }
        return Ok(());
    }
    let RestoreSpec { first, end, continues_live, was_fenced, .. } = job.spec;
    stream.trimmed = stream.trimmed.max(first);
    let cursors = std::mem::take(&mut job.cursors).into_iter();
    stream.cursors = cursors.map(|(name, offset)| (name, Cursor { offset, committed: time })).collect();
    let stores_lineage = state.level >= FeatureLevel::LINEAGE;
    if let Some(deleted) = undeleted_by(state, &job.spec) {
        if stores_lineage {
            // The shard may have forgotten that stream, and a predecessor without an origin would count as created.
            state.keep_origin(deleted);
        }
        state.restores.note_replaced(deleted, copy);
    }
    let created_live =
        job.spec.live.filter(|live| stores_lineage && state.lineage().origin(*live) == Origin::Created);
    let live_creation = created_live.and_then(|live| Some(state.stream(live)?.created));
    if let Some((id, live)) = job.spec.live.and_then(|id| state.streams.remove_entry(&id)) {
        state.restores.note_replaced(id, copy);
        state.references.forget(id);
        state.evicted_facts.forget(id);
        if reverts && state.level >= FeatureLevel::REVERT_KEEPS_TIMES {
            stream.last_append = live.last_append;
            // Retention by age starts again if the revert undoes a trim.
            if stream.trimmed >= live.trimmed {
                state.record_ages.inherit(copy, id, state.compaction.image(id), stream.trimmed..end);
            }
        }
        compaction::forget(state, id);
        stream.fencing_token = live.fencing_token;
        if job.spec.keeps_live_cursors() {
            stream.cursors = live.cursors;
        } else if keeps_new {
            // These cursors were created during the copy.
            for name in live.cursors.into_keys() {
                stream.cursors.entry(name).or_insert(Cursor { offset: first, committed: time });
            }
        }
        if continues_live || keeps_new {
            stream.producers = live.producers;
        }
        if continues_live && !reverts {
            // The retry of a discarded batch must not be acknowledged with offsets that other records get.
            stream.producers.retain(|_, producer| producer.batches.iter().all(|batch| batch.base < end));
        }
    }
    let deleted = state.deleted_namesake(&stream.tenant, &stream.name);
    state.transactions.swap_in(copy, &job.spec, aborted);
    state.kafka.swap_in(copy, &stream, &mut job.spec, deleted, state.level, time);
    state.references.swap_in(copy, state.end(), &job.spec);
    for cursor in stream.cursors.values_mut().filter(|cursor| cursor.offset >= end) {
        cursor.offset = if reverts { stream.next } else { end };
    }
    if was_fenced && !continues_live && stream.fencing_token.is_none() {
        // The writer that had the source's token may have been deposed since.
        job.new_token = FencingToken::parse(&format!("restored-{}", time.as_micros())).ok();
        stream.fencing_token.clone_from(&job.new_token);
    }
    if job.spec.extension.gaps_end > first {
        state.compaction.copied_gaps.insert(copy, job.spec.extension.gaps_end);
    }
    job.spec.bytes = stream.appended_bytes;
    if stores_lineage {
        let mut swap = Swap::new(&job, time, stream.next);
        swap.live_creation = live_creation;
        state.origins.insert(copy, Origin::Restored(swap));
    }
    let evicted = state.journal.record(state.level, time, copy, &stream, Change::Restored(Box::new(job)));
    state.note_evicted(evicted);
    state.insert_stream(copy, stream);
    Ok(())
}

/// The deleted stream that a job brings back, which is its source or the source's successor. Feature level 2 doesn't track that.
pub(crate) fn undeleted_by(state: &ShardState, spec: &RestoreSpec) -> Option<StreamId> {
    let last = state.restores.successor(spec.source).unwrap_or(spec.source);
    let is_undelete = spec.source_name == spec.name && last != StreamId::ZERO && state.stream(last).is_none();
    (is_undelete && state.level >= FeatureLevel::TOPIC_RECOVERY).then_some(last)
}

/// Removes a job and its copy from the state. The returned copy has the target name.
fn take(state: &mut ShardState, copy: StreamId) -> Result<(Restore, Stream), Rejection> {
    let mut job = state.restores.remove(copy).ok_or(Rejection::UnknownStream(copy))?;
    // These are too large for the journal.
    job.spec.extension.aborted = None;
    if let Some(RollbackRole::Root(rollback)) = &mut job.spec.extension.role {
        rollback.offsets.clear();
    }
    let stream = state.streams.remove(&copy).ok_or(Rejection::UnknownStream(copy))?;
    let stream = Stream { name: job.spec.name.clone(), ..stream };
    Ok((Restore { error: None, ..job }, stream))
}
