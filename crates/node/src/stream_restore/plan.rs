//! The rules that turn a request into the restore job of one stream or partition. There is no I/O here.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Arc;

use duramen_api::{Code, Error, ReadBatch, RestoreRequest, Result, StreamRef, StreamRestore};
use duramen_replication::time::rfc3339;
use duramen_state::{Change, Event, Layout, ShardState, Stream};
use duramen_types::access::RESERVED_TENANT;
use duramen_types::kafka::settings::CLEANUP_POLICY;
use duramen_types::kafka::{Topic, TopicConfig, TopicRestore};
use duramen_types::{
    CursorName, FeatureLevel, Gaps, HybridTime, KeepNew, Offset, Piece, RestoreExtension, RestoreMode,
    RestoreOp, RestoreSpec, StreamConfig, StreamId, TenantName,
};

use super::pieces::PieceFinder;
use super::{lineage, revert};
use crate::errors::{mirrored, missing_at, reject_system_stream};
use crate::stream_history::{describe_spec, replaced_offsets};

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
    pub(super) cursors: BTreeMap<CursorName, Offset>,
    /// The stream that the restore replaces.
    pub(super) live: Option<Stream>,
    pub(super) live_layout: Layout,
    /// The `cleanup.policy` of the live topic, if it is set.
    pub(super) live_policy: Option<String>,
    /// The events of the source's name, newest first.
    pub(super) events: Vec<Event>,
    /// An untrim brings back records that compaction has removed.
    pub(super) undoes_compaction: bool,
    /// A revert omits records that were trimmed after the restored time.
    pub(super) keeps_later_trim: bool,
    /// The most that the stream can grow to, if an untrim or a revert replaces its image with the original records.
    pub(super) expanded_bytes: Option<u64>,
    /// The size limit that was enforced at the restored time.
    pub(super) past_size_limit: Option<u64>,
    /// The shard knows all transactions that were undecided at the source's deletion, and have committed since.
    pub(super) has_late_commits: bool,
    pub(super) finder: PieceFinder,
}

fn invalid<T>(message: impl Into<String>) -> Result<T> {
    Err(Error::new(Code::InvalidArgument, message))
}

pub(super) fn name_taken(stream: &StreamRef) -> Error {
    Error::new(
        Code::StreamExists,
        format!(
            "stream {stream} exists, so a restore must revert it, replace it, keep its new records (`keep_new`), or use another name"
        ),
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
    let mode = request.effective_mode();
    if request.keep_new && (mode != RestoreMode::Undelete || request.stream.name.is_system()) {
        return invalid("`keep_new` applies only to the undelete of an ordinary stream or a topic");
    }
    if request.partitioner.is_some() && !request.keep_new {
        return invalid("`partitioner` requires `keep_new`");
    }
    if request.restore_cursors && mode != RestoreMode::Replace {
        return invalid("`restore_cursors` requires the mode `replace`");
    }
    if (request.linked || request.split_transactions) && mode.released() != RestoreMode::Replace {
        return invalid("`linked` and `split_transactions` require the mode `replace` or `revert`");
    }
    if mode == RestoreMode::Revert {
        revert::check_request(request)?;
    }
    if request.linked && request.split_transactions {
        return invalid("`linked` can't be combined with `split_transactions`");
    }
    match (mode, &request.new_name) {
        (RestoreMode::Copy, Some(_)) => reject_system_stream(&request.target()),
        (RestoreMode::Copy, None) => invalid("the mode `copy` requires `new_name`"),
        (mode, Some(_)) => invalid(format!("`new_name` can't be combined with the mode `{mode}`")),
        (RestoreMode::Replace | RestoreMode::Revert, None) if request.as_of.is_none() => {
            invalid(format!("the mode `{mode}` requires `as_of`"))
        }
        (_, None) => Ok(()),
    }
}

impl Plan {
    /// `source` is the state of the source's shard at `as_of`, and `now` is the current state of the target's shard. Without `source`, it
    /// plans the untrim of a partition that was added after that time.
    ///
    /// `last` has the same stream just before its deletion, and supplies the tail, the cursors and the transactions. Its trims are ignored,
    /// because retention may have made them while the deletion was delayed.
    pub(super) fn new(
        request: &RestoreRequest,
        as_of: HybridTime,
        source: Option<&ShardState>,
        last: Option<&Source>,
        now: &ShardState,
        events: Vec<Event>,
    ) -> Result<Self> {
        let mode = request.effective_mode().released();
        let target = request.target();
        let live = find(now, &target);
        if live.is_some_and(|(id, _)| now.mirrors().partition(id).is_some()) {
            return Err(mirrored(&target));
        }
        if live.is_some() && matches!(mode, RestoreMode::Undelete | RestoreMode::Copy) && !request.keep_new {
            return Err(name_taken(&target));
        }
        let past_state = source.unwrap_or(now);
        let (past_id, past) =
            find(past_state, &request.stream).ok_or_else(|| missing_at(&request.stream, as_of))?;
        let last_state = last.map_or(past_state, |last| &last.state);
        let last_stream = last_state.stream(past_id).expect("the last state has the same stream");
        let live_topic = live.map(|(id, live)| now.kafka().topics.of(id, live));
        let past_topic = past_state.kafka().topics.of(past_id, past);
        let mut topic = restored_topic(request, &past_topic, live_topic.as_deref())?;
        let was_compacted = live_topic.as_ref().is_some_and(|live| live.config.is_or_was_compacted());
        if was_compacted && now.level() >= FeatureLevel::COMPACTION {
            topic.topic.config.remember_compaction();
        }
        check_has_originals(request, now)?;
        topic.until_deletion |= mode != RestoreMode::Untrim
            && deletion_of(&events, past_id).is_some_and(|deletion| deletion.time == as_of.next());
        let readable = source.map_or(Offset::ZERO, |_| past.trimmed);
        let mut first = request.from_offset.unwrap_or(readable);
        let mut extension = RestoreExtension::default();
        extension.keep_new = request.keep_new.then_some(KeepNew { partitioner: request.partitioner });
        extension.restores_cursors = request.restore_cursors;
        // The version of the source whose tail and settings the restored stream gets.
        let (id, latest) = match mode {
            RestoreMode::Untrim => live.ok_or_else(|| cannot_untrim(&target, as_of))?,
            _ => (past_id, last_stream),
        };
        extension.is_instant = mode != RestoreMode::Copy
            && request.rate.is_none_or(|rate| rate == 0)
            && now.level() >= FeatureLevel::INSTANT_RESTORE;
        let live_layout = live.map(|(id, _)| now.layout(id)).unwrap_or_default();
        extension.live_reverted = live_layout.reverted().clone();
        extension.reverted = past_state.layout(past_id).reverted().clone();
        let mut finder = PieceFinder::new(&events);
        last.iter().for_each(|last| finder.add_state(&last.state, past_id));
        finder.add_state(past_state, past_id);
        let mut layout =
            source.map_or_else(|| Layout::stored(id, None), |source| source.compaction().layout(past_id));
        let mut undoes_compaction = false;
        let mut expands_image = false;
        if mode == RestoreMode::Untrim {
            first = first.min(latest.trimmed);
            extension.reverted = extension.live_reverted.clone();
            finder.add_state(now, id);
            finder.ancestors = lineage::ancestors(&events, id, source.map(|_| past_id), first)
                .ok_or_else(|| has_other_lineage(&target, &events, id, as_of))?;
            let current = now.compaction().layout(id);
            let has_later_pass =
                current.gaps_end() > layout.gaps_end().max(first) || (id == past_id && current != layout);
            expands_image = has_later_pass;
            undoes_compaction = has_later_pass && !topic.topic.config.has_compaction();
            if undoes_compaction && first < readable {
                return Err(cannot_undo_compaction(&target, as_of, readable));
            }
            // After a rollback into it, that image lacks the records that the discarded ones had overwritten.
            let is_past_usable = layout.gaps_end() <= first
                || lineage::has_same_records(&events, id, past_id, layout.gaps_end());
            if first == latest.trimmed && !undoes_compaction {
                // The other partitions of a topic may have something to untrim.
                if topic.jobs == 1 {
                    return invalid(format!(
                        "stream {target} is readable from offset {first}, so there is nothing to untrim as of {}{}",
                        rfc3339(as_of),
                        compaction_advice(Some(&topic))
                    ));
                }
                if first < readable || !is_past_usable {
                    finder.ancestors.clear();
                    layout = current;
                    expands_image = false;
                }
            } else if !is_past_usable {
                return Err(cannot_untrim(&target, as_of));
            }
        }
        let ancestor_bytes = if finder.ancestors.is_empty() { 0 } else { past.appended_bytes };
        let compacted_bytes =
            source.and_then(|source| source.compacted_bytes(past_id)).filter(|_| id == past_id);
        let removed_bytes = compacted_bytes.map_or(0, |bytes| past.appended_bytes.saturating_sub(bytes));
        if layout.gaps_end() > first {
            extension.gaps_end = layout.gaps_end();
            lineage::start_with_gaps_of(&mut finder.ancestors, &layout);
        }
        // Even a copy without records needs the ranges, for a later untrim.
        if mode != RestoreMode::Untrim && latest.next > Offset::ZERO {
            extension.aborted = last_state.transactions().aborted.get(&id).cloned();
            extension.first_undecided = last_state.transactions().first_undecided.get(&id).copied();
        }
        let end = latest.next;
        // A job's time must cover its records and their visibility. Otherwise it is that of the topic, which a repeated restore needs.
        let later =
            last.filter(|_| end > past.next || past_state.transactions().first_undecided.contains_key(&id));
        if request.from_offset.is_some() && !(readable..=end).contains(&first) {
            let message =
                format!("stream {}: offset {first} was not readable at {}", request.stream, rfc3339(as_of));
            return Err(Error::new(Code::OutOfRange, message).with_first_readable(readable).with_tail(end));
        }
        let continues_live = target == request.stream
            && live.is_some_and(|(live_id, _)| lineage::has_same_records(&events, live_id, id, end));
        if mode == RestoreMode::Replace
            && !continues_live
            && now.level() >= FeatureLevel::INSTANT_RESTORE
            && let Some((live_id, _)) = live.filter(|(_, live)| first <= live.trimmed)
        {
            extension.shared_end = lineage::shared_end(&events, live_id, id);
        }
        let cursors = match live {
            Some((_, live)) if continues_live && !request.restore_cursors => &live.cursors,
            _ => {
                topic.metadata = last_state.kafka().metadata.of_stream(past_id);
                &last_stream.cursors
            }
        };
        let cursors = cursors.iter().map(|(name, cursor)| (name.clone(), cursor.offset.min(end))).collect();
        let spec = RestoreSpec {
            topic: target.name.rescued().map(|_| topic),
            tenant: target.tenant,
            name: target.name,
            mode,
            live: live.map(|(id, _)| id),
            continues_live,
            source_name: request.stream.name.clone(),
            source: id,
            as_of: later.map_or(as_of, |last| last.time),
            base: first,
            first,
            end,
            bytes: if first < end {
                latest.appended_bytes.saturating_add(ancestor_bytes).saturating_sub(removed_bytes)
            } else {
                0
            },
            config: StreamConfig {
                // An untrim must neither repeat its trim nor cause another one.
                retention: past.config.retention.looser(latest.config.retention),
                ..latest.config.clone()
            },
            was_fenced: last_stream.fencing_token.is_some(),
            rate: NonZeroU64::new(request.rate.unwrap_or(DEFAULT_RATE)),
            hold: None,
            extension,
        };
        let expanded_bytes = expands_image.then_some(spec.bytes);
        let has_late_commits = now.transactions().late_commits.are_complete_after(as_of);
        let live_policy = live_topic.and_then(|topic| topic.config.settings.get(CLEANUP_POLICY).cloned());
        let live = live.map(|(_, live)| live.clone());
        Ok(Self {
            spec,
            cursors,
            live,
            live_policy,
            live_layout,
            events,
            undoes_compaction,
            keeps_later_trim: false,
            expanded_bytes,
            past_size_limit: past.config.retention.bytes.filter(|_| past_topic.config.allows_deletion()),
            has_late_commits,
            finder,
        })
    }

    /// The plan for a partition that didn't exist at the restored time. `now` is the current state of its shard.
    pub(super) fn empty(
        request: &RestoreRequest,
        parent: &RestoreSpec,
        now: &ShardState,
        events: Vec<Event>,
    ) -> Result<Self> {
        check_has_originals(request, now)?;
        let target = request.target();
        let (id, live) = find(now, &target).unzip();
        let mut extension = parent.extension.clone();
        extension.pieces.clear();
        extension.is_instant &= now.level() >= FeatureLevel::INSTANT_RESTORE;
        let live_layout = id.map(|id| now.layout(id)).unwrap_or_default();
        extension.live_reverted = live_layout.reverted().clone();
        extension.reverted = Gaps::default();
        extension.shared_end = Offset::ZERO;
        extension.gaps_end = Offset::ZERO;
        extension.aborted = None;
        extension.first_undecided = None;
        extension.role = None;
        let spec = RestoreSpec {
            name: target.name,
            live: id,
            continues_live: false,
            source_name: request.stream.name.clone(),
            source: StreamId::ZERO,
            base: Offset::ZERO,
            first: Offset::ZERO,
            end: Offset::ZERO,
            bytes: 0,
            was_fenced: false,
            topic: None,
            extension,
            ..parent.clone()
        };
        Ok(Self {
            spec,
            cursors: BTreeMap::new(),
            live: live.cloned(),
            live_policy: None,
            live_layout,
            events,
            undoes_compaction: false,
            keeps_later_trim: false,
            expanded_bytes: None,
            past_size_limit: None,
            has_late_commits: false,
            finder: PieceFinder::default(),
        })
    }

    /// Sets the job's pieces. It falls back to a copy if the restored stream can't refer to them.
    pub(super) fn find_pieces(&mut self) -> Result<()> {
        let spec = &mut self.spec;
        if spec.source == StreamId::ZERO {
            return Ok(());
        }
        let (mut pieces, are_usable) = self.finder.find(spec);
        spec.extension.is_instant &= are_usable;
        if spec.extension.is_instant {
            spec.bytes = pieces.iter().map(Piece::bytes).sum();
        } else if spec.extension.revert.is_some() {
            return Err(revert::too_many_pieces(spec));
        } else {
            // A copy reads the source's own records without a piece, so that feature level 2 can run it.
            pieces.pop();
        }
        spec.extension.pieces = pieces;
        Ok(())
    }

    /// Gives the live stream's cursors and these groups an offset, unless the source has one for them. Without one, a consumer could start
    /// at the tail, and skip the kept records. Returns the names that got one.
    pub(super) fn add_new_consumers(&mut self, groups: &BTreeSet<CursorName>) -> Vec<CursorName> {
        let names = self.live.iter().flat_map(|live| live.cursors.keys()).chain(groups);
        let added: Vec<_> = names.filter(|name| !self.cursors.contains_key(*name)).cloned().collect();
        self.cursors.extend(added.iter().map(|name| (name.clone(), self.spec.first)));
        added
    }

    /// Gives the restored topic the live topic's `cleanup.policy`, instead of that of the restored time.
    pub(super) fn keep_live_policy(&mut self) {
        let Some(restore) = &mut self.spec.topic else { return };
        let settings = &mut restore.topic.config.settings;
        match &self.live_policy {
            Some(policy) => settings.insert(CLEANUP_POLICY.to_owned(), policy.clone()),
            None => settings.remove(CLEANUP_POLICY),
        };
    }

    /// The `cleanup.policy` of the restored topic, if it differs from the live topic's.
    pub(super) fn changed_policy(&self) -> Option<&str> {
        const DEFAULT: &str = "delete";
        let settings = &self.spec.topic.as_ref()?.topic.config.settings;
        let policy = settings.get(CLEANUP_POLICY).map_or(DEFAULT, String::as_str);
        (self.live.is_some() && policy != self.live_policy.as_deref().unwrap_or(DEFAULT)).then_some(policy)
    }

    /// Whether the restore makes trimmed records readable again.
    pub(super) fn untrims(&self) -> bool {
        self.live.as_ref().is_some_and(|live| self.spec.first < live.trimmed)
    }

    fn live_offsets(&self) -> Range<Offset> {
        self.live.as_ref().map(|live| live.trimmed..live.next).unwrap_or_default()
    }

    /// The offsets of the live stream whose records the source lacks.
    pub(super) fn replaced_offsets(&self) -> Range<Offset> {
        replaced_offsets(&self.spec, self.live_offsets())
    }

    pub(super) fn describe(&self) -> StreamRestore {
        describe_spec(&self.spec, self.live_offsets())
    }

    /// Starts the copy with the whole batch that holds the first record. If that omits batches, its size gives the estimate.
    pub(super) fn align_with(&mut self, first: &ReadBatch) {
        self.spec.base = first.base;
        if first.base > Offset::ZERO && first.base >= self.spec.extension.gaps_end {
            let record_bytes = (first.batch.len() as u64).div_ceil(first.records.max(1).into());
            self.spec.bytes =
                self.spec.bytes.min(record_bytes.saturating_mul(self.spec.end.since(first.base)));
        }
    }

    pub(super) fn into_op(self) -> RestoreOp {
        let cursors = if self.spec.keeps_live_cursors() { BTreeMap::new() } else { self.cursors };
        RestoreOp::Begin { spec: Box::new(self.spec), cursors }
    }
}

/// A copied image may lack the tombstones that must hide restored records.
fn check_has_originals(request: &RestoreRequest, now: &ShardState) -> Result<()> {
    let target = request.target();
    if request.keep_new
        && find(now, &target).is_some_and(|(id, live)| now.compaction().copied_gaps_end(id) > live.trimmed)
    {
        return invalid(format!(
            "stream {target} was restored from compacted records, so deleted keys could return; first run `duramenctl stream set \
             --no-compact`, and untrim it as of its creation"
        ));
    }
    Ok(())
}

/// The end of the message for an untrim without an effect.
pub(super) fn compaction_advice(restore: Option<&TopicRestore>) -> &'static str {
    match restore.is_some_and(|restore| restore.topic.config.has_compaction()) {
        true => "; to undo compaction, first switch it off with `duramenctl stream set --no-compact`",
        false => "",
    }
}

fn cannot_untrim(stream: &StreamRef, time: HybridTime) -> Error {
    let message = format!(
        "stream {stream} was deleted after {}, or rolled back past that time, so it can't be untrimmed; restore it under another name",
        rfc3339(time)
    );
    Error::new(Code::InvalidArgument, message)
}

/// A revert keeps later trims, so an untrim with the revert's time can still undo them.
fn has_other_lineage(stream: &StreamRef, events: &[Event], live: StreamId, time: HybridTime) -> Error {
    let Some(reverted) = lineage::reverted_past(events, live, time) else {
        return cannot_untrim(stream, time);
    };
    let message = format!(
        "stream {stream} was reverted past {}, so it can't be untrimmed as of that time; to undo all trims since the reverted time, use \
         --as-of {}",
        rfc3339(time),
        rfc3339(reverted)
    );
    Error::new(Code::InvalidArgument, message)
}

fn cannot_undo_compaction(stream: &StreamRef, time: HybridTime, readable: Offset) -> Error {
    let message = format!(
        "stream {stream} was trimmed to offset {readable} at {}, so that time lacks records that are needed to undo its compaction; use a time before the trim or after its untrim, or restore a copy under another name",
        rfc3339(time)
    );
    Error::new(Code::InvalidArgument, message)
}

fn deletion_of(events: &[Event], stream: StreamId) -> Option<&Event> {
    events.iter().find(|event| event.stream == stream && event.change == Change::Deleted)
}

/// The topic that the restored stream belongs to, given the topics of the source and of the live stream.
fn restored_topic(request: &RestoreRequest, past: &Topic, live: Option<&Topic>) -> Result<TopicRestore> {
    let mode = request.effective_mode();
    if request.keep_new && mode == RestoreMode::Undelete && live.is_some_and(|live| live.id <= past.id) {
        let message = format!(
            "stream {} is not a new stream: it was restored already, or was not deleted after that \
             time; restore a copy under another name instead",
            request.stream
        );
        return Err(Error::new(Code::StreamExists, message));
    }
    let mut topic =
        live.filter(|_| matches!(mode, RestoreMode::Untrim | RestoreMode::Revert)).unwrap_or(past).clone();
    topic.config.settings.remove(TopicConfig::MIRROR);
    if mode != RestoreMode::Revert && !past.config.allows_deletion() {
        // An untrim must not keep the policy that has caused the trim.
        topic.config.settings.extend(past.config.settings.clone().remove_entry(CLEANUP_POLICY));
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

fn find<'a>(state: &'a ShardState, stream: &StreamRef) -> Option<(StreamId, &'a Stream)> {
    state.find(&stream.tenant, &stream.name)
}
