//! The rules that turn a request into a restore job, and that predict its effects. There is no I/O here.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Arc;

use duramen_api::{
    Code, CursorChange, Error, ReadBatch, RestorePlan, RestoreRequest, Result, StreamRef, StreamRestore,
};
use duramen_replication::time::rfc3339;
use duramen_state::{Change, Event, ShardState, Stream};
use duramen_types::access::RESERVED_TENANT;
use duramen_types::kafka::{Topic, TopicRestore};
use duramen_types::{
    CursorName, HybridTime, Offset, RestoreMode, RestoreOp, RestoreSpec, RetentionPolicy, StreamConfig,
    StreamId, TenantName, counted,
};

use crate::errors::{missing_at, reject_system_stream};
use crate::stream_history::describe_spec;

/// The default limit of a restore, in bytes per second.
const DEFAULT_RATE: u64 = 100 << 20;

/// The state of the source's shard at the time that is restored.
#[derive(Debug, Clone)]
pub(super) struct Source {
    pub(super) time: HybridTime,
    pub(super) state: Arc<ShardState>,
}

/// A restore that has not begun.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) spec: RestoreSpec,
    /// The cursors that the restored stream would have if the restore finished now.
    cursors: BTreeMap<CursorName, Offset>,
    /// The stream that the restore replaces.
    live: Option<Stream>,
}

fn invalid<T>(message: impl Into<String>) -> Result<T> {
    Err(Error::new(Code::InvalidArgument, message))
}

pub(super) fn name_taken(stream: &StreamRef) -> Error {
    Error::new(
        Code::StreamExists,
        format!("stream {stream} exists, so a restore must replace it or use another name"),
    )
}

pub(super) fn check_tenant(tenant: &TenantName) -> Result<()> {
    if tenant.as_str() != RESERVED_TENANT {
        return Ok(());
    }
    let message = format!(
        "the streams of tenant {tenant} can't be restored, because that could make revoked tokens valid again"
    );
    Err(Error::new(Code::PermissionDenied, message))
}

pub(super) fn check_request(request: &RestoreRequest) -> Result<()> {
    check_tenant(&request.stream.tenant)?;
    if let Some((topic, _)) = request.stream.name.as_partition().filter(|_| request.new_name.is_none()) {
        return invalid(format!(
            "stream {} is a partition; restore the whole topic {topic}, or copy the partition to another name",
            request.stream
        ));
    }
    match (request.effective_mode(), &request.new_name) {
        (RestoreMode::Copy, Some(_)) => reject_system_stream(&request.target()),
        (RestoreMode::Copy, None) => invalid("the mode `copy` requires `new_name`"),
        (mode, Some(_)) => invalid(format!("`new_name` can't be combined with the mode `{mode}`")),
        (RestoreMode::Replace, None) if request.as_of.is_none() => {
            invalid("the mode `replace` requires `as_of`")
        }
        (_, None) => Ok(()),
    }
}

impl Plan {
    /// `now` is the current state of the target's shard.
    pub(super) fn new(request: &RestoreRequest, source: &Source, now: &ShardState) -> Result<Self> {
        Self::from_state(request, source.time, &source.state, now)
    }

    pub(super) fn from_state(
        request: &RestoreRequest,
        as_of: HybridTime,
        source: &ShardState,
        now: &ShardState,
    ) -> Result<Self> {
        let (mode, target, time) = (request.effective_mode(), request.target(), rfc3339(as_of));
        let live = find(now, &target);
        if live.is_some() && matches!(mode, RestoreMode::Undelete | RestoreMode::Copy) {
            return Err(name_taken(&target));
        }
        let (id, past) = find(source, &request.stream).ok_or_else(|| missing_at(&request.stream, as_of))?;
        let live_topic = live.map(|(id, live)| now.kafka().topics.of(id, live));
        let mut topic = restored_topic(request, &source.kafka().topics.of(id, past), live_topic.as_deref())?;
        let first = request.from_offset.unwrap_or(past.trimmed);
        // The version of the source whose tail and settings the restored stream gets.
        let latest = match live {
            _ if mode != RestoreMode::Untrim => past,
            // The other partitions of a topic may have something to untrim.
            Some((live_id, live)) if live_id == id && (first < live.trimmed || topic.jobs > 1) => live,
            Some((live_id, _)) if live_id == id => {
                return invalid(format!(
                    "stream {target} is readable from offset {first}, so there is nothing to untrim as of {time}"
                ));
            }
            _ => {
                return invalid(format!(
                    "stream {target} was deleted or restored after {time}, so it can't be untrimmed; restore it under another name"
                ));
            }
        };
        let end = latest.next;
        if !(past.trimmed..=end).contains(&first) {
            let message = format!("stream {}: offset {first} was not readable at {time}", request.stream);
            return Err(Error::new(Code::OutOfRange, message)
                .with_first_readable(past.trimmed)
                .with_tail(end));
        }
        let continued =
            live.filter(|(live_id, _)| has_same_records(now, *live_id, id, end)).map(|(_, live)| live);
        let cursors = continued
            .unwrap_or(past)
            .cursors
            .iter()
            .map(|(name, cursor)| (name.clone(), cursor.offset.min(end)));
        if continued.is_none() {
            topic.metadata = source.kafka().metadata.of_stream(id);
        }
        let topic = target.name.rescued().map(|_| topic);
        let spec = RestoreSpec {
            tenant: target.tenant,
            name: target.name,
            mode,
            live: live.map(|(id, _)| id),
            continues_live: continued.is_some(),
            source_name: request.stream.name.clone(),
            source: id,
            as_of,
            base: first,
            first,
            end,
            bytes: if first < end { latest.appended_bytes } else { 0 },
            config: StreamConfig {
                retention: looser(past.config.retention, latest.config.retention),
                ..latest.config.clone()
            },
            was_fenced: past.fencing_token.is_some(),
            rate: NonZeroU64::new(request.rate.unwrap_or(DEFAULT_RATE)),
            hold: None,
            topic,
        };
        Ok(Self { spec, cursors: cursors.collect(), live: live.map(|(_, live)| live.clone()) })
    }

    /// The plan for a partition that didn't exist at the restored time. `now` is the current state of its shard.
    pub(super) fn empty(request: &RestoreRequest, parent: &RestoreSpec, now: &ShardState) -> Self {
        let (target, zero) = (request.target(), Offset::ZERO);
        let (id, live) = find(now, &target).unzip();
        let spec = RestoreSpec {
            name: target.name,
            live: id,
            continues_live: false,
            source_name: request.stream.name.clone(),
            source: StreamId::ZERO,
            base: zero,
            first: zero,
            end: zero,
            bytes: 0,
            was_fenced: false,
            topic: None,
            ..parent.clone()
        };
        Self { spec, cursors: BTreeMap::new(), live: live.cloned() }
    }

    /// Whether the restore makes trimmed records readable again.
    pub(super) fn untrims(&self) -> bool {
        self.live.as_ref().is_some_and(|live| self.spec.first < live.trimmed)
    }

    pub(super) fn describe(&self) -> StreamRestore {
        let (live_first, live_tail) =
            self.live.as_ref().map(|live| (live.trimmed, live.next)).unwrap_or_default();
        describe_spec(&self.spec, live_first, live_tail)
    }

    /// Starts the copy with the whole batch that holds the first record. If that omits batches, its size gives the estimate.
    pub(super) fn align_with(&mut self, first: &ReadBatch) {
        self.spec.base = first.base;
        if first.base > Offset::ZERO {
            let record_bytes = (first.batch.len() as u64).div_ceil(first.records.max(1).into());
            self.spec.bytes =
                self.spec.bytes.min(record_bytes.saturating_mul(self.spec.end.since(first.base)));
        }
    }

    pub(super) fn into_op(self) -> RestoreOp {
        let cursors = if self.spec.continues_live { BTreeMap::new() } else { self.cursors };
        RestoreOp::Begin { spec: Box::new(self.spec), cursors }
    }

    /// `now` is the current state of the source's shard.
    pub(super) fn effects(&self, source: &Source, now: &ShardState) -> RestorePlan {
        let names: BTreeSet<_> =
            self.live.iter().flat_map(|live| live.cursors.keys()).chain(self.cursors.keys()).collect();
        let cursors = names.into_iter().map(|name| CursorChange {
            cursor: name.clone(),
            before: self.live.as_ref().and_then(|live| Some(live.cursors.get(name)?.offset)),
            after: self.cursors.get(name).copied(),
        });
        RestorePlan {
            restore: self.describe(),
            rescued: None,
            cursors: cursors.filter(|change| change.before != change.after).collect(),
            warnings: self.warnings(source, now),
        }
    }

    fn warnings(&self, source: &Source, now: &ShardState) -> Vec<String> {
        let (spec, mut warnings) = (&self.spec, Vec::new());
        let deletion = now
            .journal()
            .events()
            .find(|event| event.stream == spec.source && event.change == Change::Deleted);
        let omitted = deletion.map_or(0, |deletion| deletion.tail.since(spec.end));
        if omitted > 0 {
            warnings.push(format!(
                "The restore omits {} appended between that time and the deletion.",
                counted(omitted, "record")
            ));
        }
        if spec.mode == RestoreMode::Replace || (spec.mode == RestoreMode::Undelete && omitted > 0) {
            warnings.push(format!(
                "Offsets from {} on will be reused. Stop any consumers that don't check the stream's id, reset any offsets that consumers keep themselves, and restart idempotent producers.",
                if self.live.is_some() && !spec.continues_live { spec.first } else { spec.end }
            ));
        }
        if let Some(live) = &self.live {
            if !spec.continues_live && live.trimmed < live.next {
                warnings.push("The stream was recreated or rolled back after that time, so all of its current records are replaced. To keep them, copy the stream to another name first.".to_owned());
            } else if live.trimmed < spec.first.min(live.next) {
                warnings.push(format!("The records before offset {} will be trimmed.", spec.first));
            }
            if live.config != spec.config {
                warnings.push(
                    "The restore undoes later changes to the stream's settings, as the plan shows."
                        .to_owned(),
                );
            }
        }
        let passed = self.cursors.values().filter(|offset| **offset < spec.first).count();
        if passed > 0 {
            warnings.push(format!(
                "The restored stream starts at offset {}, so the consumers of {} will skip records.",
                spec.first,
                counted(passed as u64, "cursor")
            ));
        }
        let is_earlier_deletion = |event: &&Event| {
            event.change == Change::Deleted
                && event.time < source.time
                && (&event.tenant, &event.name) == (&spec.tenant, &spec.name)
        };
        if let Some(earlier) =
            now.journal().events().find(is_earlier_deletion).filter(|_| spec.mode == RestoreMode::Undelete)
        {
            warnings.push(format!(
                "A stream of this name was also deleted at {}, with {}. Check the stream's history.",
                rfc3339(earlier.time),
                counted(earlier.tail.since(earlier.first), "record")
            ));
        }
        if spec.config.retention.age_seconds.is_some() {
            warnings.push("Retention by age starts again for the restored records.".to_owned());
        }
        if spec.config.retention.bytes.is_some_and(|limit| limit < spec.bytes) {
            warnings.push("The records exceed the stream's retention by size, so the oldest ones will be trimmed again.".to_owned());
        }
        if spec.was_fenced
            && !spec.continues_live
            && self.live.as_ref().is_none_or(|live| live.fencing_token.is_none())
        {
            warnings.push(
                "The stream gets a new fencing token, which the status of the finished restore shows."
                    .to_owned(),
            );
        }
        let rescued = spec.source_name.rescued().map(|name| StreamRef { tenant: spec.tenant.clone(), name });
        if let Some(rescued) = rescued
            .filter(|rescued| find(now, rescued).is_some_and(|(_, stream)| stream.last_append > source.time))
        {
            warnings.push(format!(
                "Records that were rescued after that time are not restored. They are in {}.",
                rescued.name
            ));
        }
        warnings
    }
}

/// The topic that the restored stream belongs to, given the topics of the source and of the live stream.
fn restored_topic(request: &RestoreRequest, past: &Topic, live: Option<&Topic>) -> Result<TopicRestore> {
    let mode = request.effective_mode();
    let mut topic = live.filter(|_| mode == RestoreMode::Untrim).unwrap_or(past).clone();
    if !past.config.allows_deletion() {
        // An untrim must not keep the policy that has caused the trim.
        topic.config.settings.extend(past.config.settings.clone().remove_entry("cleanup.policy"));
    }
    if mode == RestoreMode::Copy && request.stream.name.is_system() {
        topic.config.partitions = 1;
    }
    let jobs = topic.config.partitions.max(live.map_or(1, |live| live.config.partitions));
    if jobs > 1 && request.from_offset.is_some() {
        return invalid(format!(
            "topic {} has several partitions, so it can't be restored from an offset",
            request.stream
        ));
    }
    let until_deletion = request.as_of.is_none() && mode != RestoreMode::Untrim;
    Ok(TopicRestore { topic, jobs, parent: None, until_deletion, decided: None, metadata: BTreeMap::new() })
}

/// The retention that keeps everything that either policy keeps. An untrim must neither repeat its trim nor cause another one.
fn looser(one: RetentionPolicy, other: RetentionPolicy) -> RetentionPolicy {
    let max = |one: Option<u64>, other: Option<u64>| Some(one?.max(other?));
    RetentionPolicy {
        age_seconds: max(one.age_seconds, other.age_seconds),
        bytes: max(one.bytes, other.bytes),
    }
}

fn find<'a>(state: &'a ShardState, stream: &StreamRef) -> Option<(StreamId, &'a Stream)> {
    state.find(&stream.tenant, &stream.name)
}

/// Whether the offsets below `end` are known to mean the same in both streams: `live` is `source`, or descends from it through restores.
fn has_same_records(state: &ShardState, mut live: StreamId, source: StreamId, end: Offset) -> bool {
    for event in state.journal().events() {
        if let Change::Restored(job) = &event.change
            && event.stream == live
            && live != source
            && job.spec.source_name == job.spec.name
            && job.spec.end >= end
        {
            live = job.spec.source;
        }
    }
    live == source
}
