//! Rescues: re-appending batches that a leader acknowledged at level `local` and that the next leader's log displaced.
//!
//! All batches of a rescue belong to one stream, the origin. They are appended to the stream `{origin}~rescued` in the same tenant and
//! shard, or to the origin itself if its rescue policy says so. The rules are:
//!
//! - If the origin no longer exists, the batches are rejected, because deleting a stream deletes its records.
//! - If a restore is replacing, undeleting or removing the origin, or has done so, the batches go to `~rescued`, whatever the policy.
//! - From feature level 3, the same applies to a compacted topic, because an old record at its tail would replace a newer value.
//! - An entry that is in the Raft log or was already rescued is not appended again. Rescues are remembered for as long as the origin
//!   exists, even if `~rescued` is deleted.
//! - `~rescued` is created by the first entry that needs it, and that entry's index becomes its id. It copies the origin's current
//!   retention and compression, except limits that its cleanup policy suspends. [`MAX_STREAMS_PER_SHARD`](crate::MAX_STREAMS_PER_SHARD)
//!   doesn't prevent its creation, because a limit must never lose acknowledged data. There is at most one such stream for each stream
//!   ever created.
//! - From feature level 3, a later rescue raises the retention of `~rescued` to the origin's, which may have grown since.
//! - Conditions are not checked and producer state is not changed, because the producers have since moved on or given up.

use duramen_types::{
    BatchHeader, EntryId, FeatureLevel, HybridTime, Index, Offset, RescueOrigin, RescuePolicy,
    RetentionPolicy, StreamConfig, StreamId, StreamName, TenantName, Term,
};

use crate::restore::undeleted_by;
use crate::{BatchOutcome, Change, Event, Rejection, ShardState, Stream};

/// The origin of a rescue, or the stream that stands for it after a restore.
struct RescueSource {
    id: StreamId,
    tenant: TenantName,
    name: StreamName,
    config: StreamConfig,
    tail: Offset,
}

impl ShardState {
    /// Applies the batches of one rescue in order, and returns the outcome of each.
    pub(crate) fn rescue(
        &mut self,
        id: EntryId,
        time: HybridTime,
        origin: RescueOrigin,
        batches: &[BatchHeader],
    ) -> Vec<BatchOutcome> {
        let Some(origin_stream) = batches.first().map(|batch| batch.stream) else { return Vec::new() };
        let all = |outcome: BatchOutcome| vec![outcome; batches.len()];
        let last = self.restores.successor(origin_stream).unwrap_or(origin_stream);
        let undelete = self.restores.jobs.iter().find(|(_, job)| {
            undeleted_by(self, &job.spec) == Some(last) && job.spec.name.rescued().is_some()
        });
        let current = undelete.map_or(last, |(copy, _)| *copy);
        let found = match self.rescue_source(current) {
            Some(found) if self.precedes(origin_stream, origin) => found,
            _ => return all(BatchOutcome::Rejected(Rejection::UnknownStream(origin_stream))),
        };
        let key = (origin_stream, origin.term, origin.index);
        if self.term_at(origin.index) == Some(origin.term) || self.rescued.contains(&key) {
            return all(BatchOutcome::Duplicate { base: found.tail, time });
        }
        let may_append = current == origin_stream
            && self.restores.check_writable(origin_stream).is_ok()
            && self.mirrors.partition(origin_stream).is_none();
        let target = self.rescue_target(id, time, found, may_append);
        let Some(stream) = self.streams.get_mut(&target) else {
            return all(BatchOutcome::Rejected(Rejection::UnknownStream(target)));
        };
        let outcomes = batches.iter().map(|batch| {
            let base = stream.next;
            stream.accept(time, batch);
            if target == origin_stream {
                BatchOutcome::Appended { base }
            } else {
                BatchOutcome::Rescued { stream: target, base }
            }
        });
        let outcomes = outcomes.collect();
        self.rescued.insert(key);
        outcomes
    }

    /// Returns whether `stream` can be the same stream that had this id in the origin's log. A different leader may have created a
    /// different stream at that index.
    fn precedes(&self, stream: StreamId, origin: RescueOrigin) -> bool {
        let created = Index::new(stream.get());
        created < origin.index && self.term_at(created).is_some_and(|term| term <= origin.term)
    }

    fn rescue_source(&self, id: StreamId) -> Option<RescueSource> {
        if self.restores.has_removed(id) {
            let deletion = self.journal.events().find(|event| event.stream == id)?;
            let Event { tenant, name, tail, .. } = deletion.clone();
            let config = StreamConfig::default();
            return Some(RescueSource { id, tenant, name, config, tail });
        }
        let stream = self.streams.get(&id)?;
        let name = self.restores.jobs.get(&id).map_or(&stream.name, |job| &job.spec.name).clone();
        let mut config = stream.config.clone();
        if let Some(topic) = self.kafka.topics.get(id).filter(|topic| topic.config.is_compacted())
            && self.level >= FeatureLevel::COMPACTION
        {
            config.rescue = Some(RescuePolicy::Separate);
            if !topic.config.allows_deletion() {
                config.retention = RetentionPolicy::default();
            }
        }
        Some(RescueSource { id, tenant: stream.tenant.clone(), name, config, tail: stream.next })
    }

    /// Returns the stream that receives the rescued batches of `origin`, and creates it if necessary.
    fn rescue_target(
        &mut self,
        id: EntryId,
        time: HybridTime,
        origin: RescueSource,
        may_append: bool,
    ) -> StreamId {
        // Batches that were already rescued and are displaced again stay in their `~rescued` stream.
        let Some(name) = origin.name.rescued() else { return origin.id };
        if may_append && origin.config.rescue_policy() == RescuePolicy::Append {
            return origin.id;
        }
        if let Some(existing) = self.stream_id(&origin.tenant, &name) {
            self.raise_retention(time, existing, origin.config.retention);
            return existing;
        }
        let config = StreamConfig {
            retention: origin.config.retention,
            compression: origin.config.compression,
            ..StreamConfig::default()
        };
        let created = Stream::new(origin.tenant, name, config.clone(), time);
        let target = StreamId::new(id.index.get());
        self.insert_stream(target, created);
        self.record(time, target, Change::Created(config));
        target
    }

    fn raise_retention(&mut self, time: HybridTime, id: StreamId, retention: RetentionPolicy) {
        if self.level < FeatureLevel::TOPIC_RECOVERY {
            return;
        }
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let raised = stream.config.retention.looser(retention);
        if raised != stream.config.retention {
            stream.config.retention = raised;
            let config = stream.config.clone();
            self.record(time, id, Change::Configured(config));
        }
    }

    pub(crate) fn forget_rescues(&mut self, stream: StreamId) {
        let all = (stream, Term::ZERO, Index::ZERO)..=(stream, Term::MAX, Index::MAX);
        let origins: Vec<_> = self.rescued.range(all).copied().collect();
        for origin in origins {
            self.rescued.remove(&origin);
        }
    }
}
