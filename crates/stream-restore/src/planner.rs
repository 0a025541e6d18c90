//! Plans the restore of a whole topic. It loads the past states and the events that [`Plan`] needs, once for each shard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use duramen_api::{Code, Error, RestoreRequest, Result, StreamRef, TopicRestorePlan};
use duramen_replication::time::rfc3339;
use duramen_shards::cluster::TopicStates;
use duramen_shards::query::StreamQuery;
use duramen_shards::query::stream::{BoundsOf, CursorOffsets, LiveId, TopicOf};
use duramen_state::{Change, Event, Layout, ShardState};
use duramen_streams::topics::consumers::consuming_groups;
use duramen_streams::topics::lookup::Partition;
use duramen_types::kafka::TopicRestore;
use duramen_types::{
    CursorName, FeatureLevel, HybridTime, Index, KeepNew, Offset, RestoreMode, RestoreSpec, Revert, ShardId,
    StreamId, StreamName, Term, counted,
};
use futures::future::BoxFuture;

use super::effects::{Effects, count_deleted, deletion_after};
use super::job::Job;
use super::last_states::{DeletedTopic, LastStates};
use super::plan::{Plan, Source};
use super::sources::Sources;
use super::untrim::compaction_advice;
use super::{links, partitioner, revert};
use crate::stream_history::just_before;

/// Which warnings a plan has. The full ones may need further past states, which would make a tenant restore slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Detail {
    Full,
    /// Only those about missing records, with the same text for all streams.
    Brief,
}

pub(super) struct Planner<'a> {
    sources: &'a Sources,
    /// The source's name.
    topic: StreamRef,
    as_of: HybridTime,
    /// The states at the restored time.
    states: BTreeMap<ShardId, Arc<ShardState>>,
    pub(super) last_states: LastStates,
    /// The events of the source's partitions, newest first.
    events: BTreeMap<ShardId, Vec<Event>>,
    /// Some of the events after the restored time are unknown.
    lacks_events: bool,
    /// The events say where each deleted partition has ended, so they are loaded however many there are.
    needs_all_events: bool,
    /// A cluster restore has lost a partition's deletion, and its end is unknown.
    lacks_deletions: bool,
    /// The groups that consume the live topic.
    groups: Option<BTreeSet<CursorName>>,
    /// The cursors that any partition had at the restored time.
    past_cursors: Option<BTreeSet<CursorName>>,
    /// See [`Effects::rewound`].
    rewound: BTreeSet<CursorName>,
}

impl<'a> Planner<'a> {
    pub(super) fn new(sources: &'a Sources, topic: StreamRef, as_of: HybridTime) -> Self {
        Self {
            sources,
            topic,
            as_of,
            states: BTreeMap::new(),
            last_states: LastStates::default(),
            events: BTreeMap::new(),
            lacks_events: false,
            needs_all_events: false,
            lacks_deletions: false,
            groups: None,
            past_cursors: None,
            rewound: BTreeSet::new(),
        }
    }

    /// Plans every partition before anything changes. Returns the plan of partition 0, and the effects on the topic.
    pub(super) fn preview<'b>(
        &'b mut self,
        request: &'b RestoreRequest,
        source: &'b Source,
        detail: Detail,
    ) -> BoxFuture<'b, Result<(Plan, TopicRestorePlan)>> {
        Box::pin(async move {
            let sources = self.sources;
            let shard = sources.directory.local.shards.id_of_stream(&self.topic);
            self.states.insert(shard, Arc::clone(&source.state));
            let partitions =
                TopicOf.evaluate(&source.state, &self.topic).map_or(1, |topic| topic.config.partitions);
            let events = if detail == Detail::Full || partitions > 1 {
                self.events_of(&request.stream).await?
            } else {
                let (events, evicted) =
                    sources.states().query(&request.stream, EventsOf(&self.topic)).await?;
                self.lacks_events |= evicted > Some(self.as_of);
                events
            };
            let plan = NewPlan {
                request,
                as_of: self.as_of,
                source: Some(&source.state),
                last: None,
                events: &events,
            };
            let mut first = sources.states().query(&request.target(), plan).await??;
            let jobs = first.spec.topic.as_ref().map_or(1, |topic| topic.jobs);
            (0..jobs).try_for_each(|index| {
                sources.directory.local.shards.check_recovered(&Partition::new(&self.topic, index).stream)
            })?;
            if jobs > 1 || request.keep_new || first.spec.mode == RestoreMode::Replace {
                sources.states().sync_all().await?;
            }
            self.keep_transactions_whole(&mut first.spec).await?;
            self.remember_compaction(&mut first).await?;
            if request.effective_mode() == RestoreMode::Revert {
                revert::convert(&mut first, Revert { undoes_trims: request.linked })?;
            }
            first.find_pieces()?;
            self.align(&mut first).await?;
            self.add_new_consumers(&mut first).await?;
            self.complete_restored_cursors(&mut first).await?;
            let mut plans = vec![first];
            for index in 1..jobs {
                let plan = self.partition(&plans[0].spec, StreamId::ZERO, index).await?;
                plans.push(plan);
            }
            check(&plans)?;
            if plans[0].spec.mode == RestoreMode::Untrim && !plans.iter().any(Plan::untrims) {
                // It undoes only compaction, so the present policy has caused no trim.
                plans[0].keep_live_policy();
            }
            check_size_limit(&plans)?;
            check_keeps_all_keys(&plans)?;
            if request.keep_new && request.partitioner.is_none() {
                let partitioner = partitioner::choose(sources, &plans).await?;
                plans[0].spec.extension.keep_new = Some(KeepNew { partitioner });
            }
            let omitted = self.count_omitted(&plans, detail).await?;
            let present = sources.states().known_of_topic(&self.topic, jobs).await?;
            let rescued = plans.iter().filter_map(|plan| plan.spec.source_name.rescued());
            let rescued = rescued
                .filter(|name| {
                    self.has_later_records(
                        &present,
                        &StreamRef { tenant: self.topic.tenant.clone(), name: name.clone() },
                    )
                })
                .collect();
            let omitted_rescued =
                plans[1..].iter().filter_map(|plan| self.omitted_rescued(&present, &plan.spec)).collect();
            let dropped = self.count_dropped(&present, &plans);
            let loss =
                sources.directory.local.shards.loss_at(self.as_of, |shard| self.states.contains_key(&shard));
            let effects = Effects {
                plans: &plans,
                omitted,
                // Without a time, the restore starts just before the deletion of partition 0. The others were deleted later.
                may_omit: self.lacks_events && (request.as_of.is_some() || jobs > 1),
                lacks_deletions: self.lacks_deletions,
                dropped,
                rewound: &self.rewound,
                rescued,
                omitted_rescued,
                loss,
            }
            .describe(detail);
            Ok((plans.swap_remove(0), effects))
        })
    }

    /// Plans a further partition of the job `parent`, which has this `id`.
    pub(super) async fn partition(&mut self, parent: &RestoreSpec, id: StreamId, index: u32) -> Result<Plan> {
        let topic = parent.topic.as_ref().expect("only a topic has partitions");
        let is_untrim = parent.mode == RestoreMode::Untrim;
        let mut request = RestoreRequest::new(Partition::new(&self.topic, index).stream);
        // The partition may exist in any mode, as a leftover or as a part of the live topic.
        request.mode = Some(if is_untrim { RestoreMode::Untrim } else { RestoreMode::Replace });
        request.new_name = Some(parent.name.partition(index));
        request.as_of = (!topic.until_deletion).then_some(self.as_of);
        request.restore_cursors = parent.extension.restores_cursors;
        let (source, last) = self.sources_of(index, topic).await?;
        let events = self.events_of(&request.stream).await?;
        let present = self.sources.states().known_of(&request.target()).await?;
        let mut plan = if source.is_some() || is_untrim {
            let as_of = source.as_ref().map_or(self.as_of, |source| source.time);
            let source = source.as_ref().map(|source| &*source.state);
            present.query(
                &request.target(),
                NewPlan { request: &request, as_of, source, last: last.as_ref(), events: &events },
            )?
        } else {
            present.query(&request.target(), EmptyPlan { request: &request, parent, events: &events })?
        };
        // If the source is the live stream, the plan counts its later records as kept or discarded.
        self.lacks_deletions |= topic.until_deletion
            && index < topic.topic.config.partitions
            && last.is_none()
            && source.is_some_and(|source| source.time == self.as_of)
            && plan.spec.live != Some(plan.spec.source);
        plan.spec.extension.is_instant &= parent.extension.is_instant;
        if let Some(revert) = parent.extension.revert {
            revert::convert(&mut plan, revert)?;
        }
        plan.find_pieces()?;
        // Offset 0 always starts a batch, and reading it would cost a request to the archive for each partition.
        if plan.spec.first > Offset::ZERO {
            self.align(&mut plan).await?;
        }
        let RestoreSpec { mode, config, rate, hold, .. } = parent.clone();
        let metadata = plan.spec.topic.take().map(|topic| topic.metadata).unwrap_or_default();
        let own = Some(TopicRestore { parent: Some(id), metadata, ..topic.clone() });
        plan.spec = RestoreSpec { mode, config, rate, hold, topic: own, ..plan.spec };
        plan.spec.extension.keep_new = parent.extension.keep_new;
        if index < topic.topic.config.partitions {
            self.add_new_consumers(&mut plan).await?;
            self.complete_restored_cursors(&mut plan).await?;
        }
        // The parent must not begin unless every partition can.
        if !plan.spec.extension.pieces.is_empty() && !plan.spec.extension.is_instant {
            self.sources.require_topic_recovery().await?;
        }
        Ok(plan)
    }

    /// The state in which a further partition belongs to the source topic, and any later one up to which `restore` covers it.
    async fn sources_of(
        &mut self,
        index: u32,
        restore: &TopicRestore,
    ) -> Result<(Option<Source>, Option<Source>)> {
        let topic_of =
            |state: &ShardState, stream: &StreamRef| TopicOf.evaluate(state, stream).map(|topic| topic.id);
        let (first, partition) = (self.topic.clone(), &Partition::new(&self.topic, index).stream);
        let topic = topic_of(&*self.state_of(&first).await?, &first);
        let belongs = |source: &Source| topic_of(&source.state, partition) == topic;
        let past = Some(Source { time: self.as_of, state: self.state_of(partition).await? }).filter(belongs);
        let partitions = restore.topic.config.partitions;
        if !restore.until_deletion || index >= partitions {
            return Ok((past, None));
        }
        if !std::mem::replace(&mut self.needs_all_events, true) && std::mem::take(&mut self.lacks_events) {
            self.events.clear();
        }
        self.events_of(partition).await?;
        let events = &self.events[&self.sources.directory.local.shards.id_of_stream(partition)];
        let deleted = DeletedTopic { name: &first, partitions, as_of: self.as_of };
        let last = self.last_states.get(self.sources, deleted, partition, events).await?;
        // With a later version, it has missed the deletion, and is a part of the undeleted topic or of another one.
        let is_unchanged = |last: &Source| {
            TopicOf.evaluate(&last.state, partition).is_some_and(|own| own.version <= self.as_of)
        };
        let last = last.filter(belongs).filter(is_unchanged);
        // The partition may have been created between the topic's deletion and its own.
        let Some(past) = past else { return Ok((last, None)) };
        let id = LiveId.evaluate(&past.state, partition);
        Ok((Some(past), last.filter(|last| LiveId.evaluate(&last.state, partition) == id)))
    }

    async fn state_of(&mut self, stream: &StreamRef) -> Result<Arc<ShardState>> {
        let shard = self.sources.directory.local.shards.id_of_stream(stream);
        if let Some(state) = self.states.get(&shard) {
            return Ok(Arc::clone(state));
        }
        let state = self.sources.at_log_time(stream, self.as_of).await?.state;
        Ok(Arc::clone(self.states.entry(shard).or_insert(state)))
    }

    async fn events_of(&mut self, stream: &StreamRef) -> Result<Vec<Event>> {
        let shard = self.sources.directory.local.shards.route_stream(stream);
        if !self.events.contains_key(&shard.id()) {
            let mut events = Vec::<Event>::new();
            let mut until = HybridTime::MAX;
            let complete_since = loop {
                let (mut older, complete_since) =
                    self.sources.history.topic_events(shard.clone(), &self.topic, self.as_of..=until).await?;
                // An older state has an earlier version of a merged trim.
                older.retain(|old| !events.iter().any(|event| event.began() == old.began()));
                events.extend(older);
                if !self.needs_all_events || complete_since <= self.as_of || complete_since >= until {
                    break complete_since;
                }
                until = complete_since;
            };
            self.lacks_events |= complete_since > self.as_of;
            self.events.insert(shard.id(), events);
        }
        Ok(self.events[&shard.id()].iter().filter(|event| event.name == stream.name).cloned().collect())
    }

    /// Ends all partitions of a copy or a rollback at the restored time, if a transaction may have committed between their deletions.
    /// Only an undelete can include such a transaction in all of them.
    async fn keep_transactions_whole(&self, spec: &mut RestoreSpec) -> Result<()> {
        if spec.mode != RestoreMode::Undelete
            && let Some(topic) = spec.topic.as_mut().filter(|topic| topic.until_deletion && topic.jobs > 1)
        {
            topic.until_deletion = match links::find(self.sources, &self.topic, self.as_of).await {
                // The cluster has forgotten the links, or the inputs of a deleted group.
                Err(error) if matches!(error.code, Code::InvalidArgument | Code::NotCovered) => false,
                found => found?.is_none(),
            };
        }
        Ok(())
    }

    /// Records that the topic was compacted when it was deleted, even if the restored time is earlier. The erasure check needs that.
    async fn remember_compaction(&self, plan: &mut Plan) -> Result<()> {
        let Some(deleted) = deletion_after(&plan.events, self.as_of) else { return Ok(()) };
        let is_later_change =
            |event: &Event| event.time > self.as_of && matches!(event.change, Change::Configured(_));
        if plan.spec.mode == RestoreMode::Copy || !plan.events.iter().any(is_later_change) {
            return Ok(());
        }
        let state = self.sources.at_log_time(&self.topic, just_before(deleted.time)).await?.state;
        let last = state.kafka().topics.get(deleted.stream);
        if let Some(restored) = &mut plan.spec.topic
            && state.level() >= FeatureLevel::COMPACTION
            && last.is_some_and(|topic| topic.config.is_or_was_compacted())
        {
            restored.topic.config.remember_compaction();
        }
        Ok(())
    }

    /// Makes a copy start with the whole batch that holds its first record.
    async fn align(&self, plan: &mut Plan) -> Result<()> {
        if plan.spec.extension.is_instant {
            return Ok(());
        }
        let name = StreamRef { tenant: plan.spec.tenant.clone(), name: plan.spec.source_name.clone() };
        let offsets = plan.spec.first..plan.spec.end;
        if let Some(batch) =
            self.sources.reads.range(&name, Layout::of_restore(&plan.spec), offsets).next().await
        {
            plan.align_with(&batch?);
        }
        Ok(())
    }

    async fn add_new_consumers(&mut self, plan: &mut Plan) -> Result<()> {
        if plan.spec.extension.keep_new.is_none() {
            return Ok(());
        }
        if self.groups.is_none() {
            self.groups = Some(consuming_groups(&self.sources.directory, &self.topic).await?);
        }
        let added = plan.add_new_consumers(self.groups.get_or_insert_default());
        if plan.spec.first < plan.spec.end {
            self.rewound.extend(added);
        }
        Ok(())
    }

    /// Keeps `--restore-cursors` from removing the offset of a consumer that existed at the restored time, but had committed only in other
    /// partitions. Without an offset, it could start at the tail and skip new records.
    async fn complete_restored_cursors(&mut self, plan: &mut Plan) -> Result<()> {
        if !plan.spec.extension.restores_cursors {
            return Ok(());
        }
        let Some((live, restore)) = plan.live.as_ref().zip(plan.spec.topic.as_ref()) else {
            return Ok(());
        };
        let past = self.past_cursors(restore).await?;
        let missing =
            live.cursors.keys().filter(|name| past.contains(*name) && !plan.cursors.contains_key(*name));
        for name in missing.cloned().collect::<Vec<_>>() {
            plan.cursors.insert(name.clone(), plan.spec.first);
            if plan.spec.first < plan.spec.end {
                self.rewound.insert(name);
            }
        }
        Ok(())
    }

    async fn past_cursors(&mut self, restore: &TopicRestore) -> Result<&BTreeSet<CursorName>> {
        if self.past_cursors.is_none() {
            let topic = self.topic.clone();
            let mut names = BTreeSet::from_iter(
                CursorOffsets.evaluate(&*self.state_of(&topic).await?, &topic).into_keys(),
            );
            for index in 1..restore.topic.config.partitions {
                let (past, last) = self.sources_of(index, restore).await?;
                let Some(source) = last.or(past) else { continue };
                names.extend(
                    CursorOffsets.evaluate(&source.state, &Partition::new(&topic, index).stream).into_keys(),
                );
            }
            self.past_cursors = Some(names);
        }
        Ok(self.past_cursors.get_or_insert_default())
    }

    /// The number of records that the topic got between the restored time and its next deletion, including those of added partitions.
    async fn count_omitted(&mut self, plans: &[Plan], detail: Detail) -> Result<u64> {
        let first = &plans[0];
        if first.spec.mode == RestoreMode::Untrim {
            return Ok(0);
        }
        let Some(deleted) = deletion_after(&first.events, self.as_of) else {
            return Ok(0);
        };
        let mut omitted = count_deleted(&first.events, deleted, first.spec.end);
        let is_complete = first.spec.topic.as_ref().is_none_or(|topic| topic.until_deletion);
        if self.topic.name.is_system() || (is_complete && deleted.time == self.as_of.next()) {
            return Ok(omitted);
        }
        let partitions = match detail {
            Detail::Full => {
                let state = self.sources.at_log_time(&self.topic, just_before(deleted.time)).await?.state;
                state.kafka().topics.get(deleted.stream).map_or(1, |topic| topic.config.partitions)
            }
            Detail::Brief => self.count_deleted_partitions(deleted.time).await?,
        };
        for index in 1..partitions {
            let events = self.events_of(&Partition::new(&self.topic, index).stream).await?;
            let restored = plans.get(index as usize).map_or(Offset::ZERO, |plan| plan.spec.end);
            omitted += deletion_after(&events, deleted.time)
                .map_or(0, |deletion| count_deleted(&events, deletion, restored));
        }
        Ok(omitted)
    }

    /// An upper bound for the partition count of the topic that was deleted at `time`, which needs no past state.
    async fn count_deleted_partitions(&mut self, time: HybridTime) -> Result<u32> {
        let mut count = 1;
        while deletion_after(&self.events_of(&Partition::new(&self.topic, count).stream).await?, time)
            .is_some()
        {
            count += 1;
        }
        Ok(count)
    }

    /// The dropped records of the terms that ended while a deleted partition existed. A shard doesn't record which stream they belong to.
    fn count_dropped(&self, sources: &TopicStates<'_>, plans: &[Plan]) -> u64 {
        let mut by_window = BTreeMap::new();
        for Plan { spec, events, .. } in plans {
            let Some(deletion) = deletion_after(events, self.as_of) else { continue };
            let name = StreamRef { tenant: spec.tenant.clone(), name: spec.source_name.clone() };
            let query = RejectedRescues { stream: spec.source, before: deletion.time };
            by_window.extend(sources.query(&name, query));
        }
        by_window.values().sum()
    }

    /// The partition's `~rescued` stream at the restored time, if the restored partition has none. Only partition 0 gets its own back.
    fn omitted_rescued(&self, sources: &TopicStates<'_>, spec: &RestoreSpec) -> Option<StreamName> {
        let stream = StreamRef { tenant: spec.tenant.clone(), name: spec.source_name.rescued()? };
        let past = self.states.get(&self.sources.directory.local.shards.id_of_stream(&stream))?;
        past.stream_id(&stream.tenant, &stream.name)?;
        let is_missing = spec.mode == RestoreMode::Copy || sources.query(&stream, BoundsOf).is_none();
        is_missing.then_some(stream.name)
    }

    fn has_later_records(&self, sources: &TopicStates<'_>, stream: &StreamRef) -> bool {
        sources.query(stream, BoundsOf).is_some_and(|found| found.last_append > self.as_of)
    }
}

/// [`Plan::new`] with the present of the target's shard.
struct NewPlan<'a> {
    request: &'a RestoreRequest,
    as_of: HybridTime,
    source: Option<&'a ShardState>,
    last: Option<&'a Source>,
    events: &'a [Event],
}

impl StreamQuery for NewPlan<'_> {
    type Response = Result<Plan>;

    fn evaluate(&self, state: &ShardState, _: &StreamRef) -> Self::Response {
        Plan::new(self.request, self.as_of, self.source, self.last, state, self.events.to_vec())
    }
}

/// [`Plan::empty`] with the present of the target's shard.
struct EmptyPlan<'a> {
    request: &'a RestoreRequest,
    parent: &'a RestoreSpec,
    events: &'a [Event],
}

impl StreamQuery for EmptyPlan<'_> {
    type Response = Result<Plan>;

    fn evaluate(&self, state: &ShardState, _: &StreamRef) -> Self::Response {
        Plan::empty(self.request, self.parent, state, self.events.to_vec())
    }
}

/// The journal's events of a name, newest first, and the time of the last event that it has evicted.
struct EventsOf<'a>(&'a StreamRef);

impl StreamQuery for EventsOf<'_> {
    type Response = (Vec<Event>, Option<HybridTime>);

    fn evaluate(&self, state: &ShardState, _: &StreamRef) -> Self::Response {
        let is_own = |event: &&Event| event.name == self.0.name && event.tenant == self.0.tenant;
        (state.journal().events().filter(is_own).cloned().collect(), state.journal().evicted())
    }
}

/// The number of rejected rescues of each provisional window that may have had records of `stream`, and ended before `before`.
/// It needs the selection of a topic.
struct RejectedRescues {
    stream: StreamId,
    before: HybridTime,
}

impl StreamQuery for RejectedRescues {
    type Response = Vec<((ShardId, Term), u64)>;

    fn evaluate(&self, state: &ShardState, _: &StreamRef) -> Self::Response {
        let created = state.term_at(Index::new(self.stream.get())).unwrap_or_default();
        let ended = state.windows().range(created..).filter(|(_, window)| window.ended < Some(self.before));
        ended.map(|(term, window)| ((state.shard(), *term), window.refused)).collect()
    }
}

/// Rejects an untrim without an effect, and any restore except a rollback that would discard records.
fn check(plans: &[Plan]) -> Result<()> {
    let spec = &plans[0].spec;
    if spec.mode == RestoreMode::Untrim && !plans.iter().any(|plan| plan.untrims() || plan.undoes_compaction)
    {
        let message = format!(
            "no partition of topic {}/{} was trimmed after that time; for an earlier trim, give the time that \
             the history shows just before it{}",
            spec.tenant,
            spec.name,
            compaction_advice(spec.topic.as_ref())
        );
        return Err(Error::new(Code::InvalidArgument, message));
    }
    match plans.iter().map(Plan::describe).find(|restore| !restore.discarded.is_empty()) {
        Some(leftover) if spec.mode != RestoreMode::Replace => {
            let records = counted(leftover.discarded.end.since(leftover.discarded.start), "record");
            let message = format!(
                "partition {} exists without its topic, and the restore would discard {records} of it",
                leftover.stream
            );
            Err(Error::new(Code::StreamExists, message))
        }
        _ => Ok(()),
    }
}

/// Rejects an untrim or a revert after which retention by size could trim a key's only value, because the overwritten records count again.
fn check_size_limit(plans: &[Plan]) -> Result<()> {
    let spec = &plans[0].spec;
    let is_enforced = spec.topic.as_ref().is_none_or(|restore| restore.topic.config.allows_deletion());
    let needed = plans.iter().filter_map(|plan| plan.expanded_bytes).max().unwrap_or(0);
    let Some(limit) = spec.config.retention.bytes.filter(|limit| is_enforced && *limit < needed) else {
        return Ok(());
    };
    let message = format!(
        "with the records that compaction has removed, a partition of {}/{} may need {needed} bytes, so its size limit of {limit} bytes \
         could trim the only value of a key; first raise or remove that limit with `duramenctl stream set`",
        spec.tenant, spec.name
    );
    Err(Error::new(Code::InvalidArgument, message))
}

/// Rejects `--keep-new` for a compacted topic if some new records were trimmed. Those may have deleted or overwritten restored keys.
fn check_keeps_all_keys(plans: &[Plan]) -> Result<()> {
    let spec = &plans[0].spec;
    let is_keyed = spec.topic.as_ref().is_some_and(|restore| restore.topic.config.is_or_was_compacted());
    let restores_records = plans.iter().any(|plan| plan.spec.first < plan.spec.end);
    let is_trimmed =
        plans.iter().filter_map(|plan| plan.live.as_ref()).any(|live| live.trimmed > Offset::ZERO);
    if !(spec.extension.keep_new.is_some() && is_keyed && restores_records && is_trimmed) {
        return Ok(());
    }
    let message = format!(
        "the new topic {}/{} was trimmed, so deleted keys could return; first raise any retention limit that has trimmed it, and untrim \
         it as of its creation",
        spec.tenant, spec.name
    );
    Err(Error::new(Code::InvalidArgument, message))
}

/// Moves a time at which a restore was swapping the topic's partitions in to before the first swap. Otherwise the undo of a rollback, whose
/// event is the last swap, would bring back only partition 0.
pub(super) async fn before_swaps(sources: &Sources, topic: &StreamRef, source: Source) -> Result<Source> {
    let jobs = source.state.restores();
    let job = jobs.of_name(&topic.tenant, &topic.name).and_then(|copy| jobs.jobs().get(&copy));
    let Some(job) = job.filter(|job| Job::of(&job.spec).is_decided) else {
        return Ok(source);
    };
    if let Some(decided) = job.spec.extension.decided {
        return sources.at_log_time(topic, just_before(decided)).await;
    }
    let mut time = source.time;
    for shard in sources.directory.local.shards.route_data_shards() {
        let (events, complete_since) =
            sources.history.topic_events(shard, topic, job.started..=source.time).await?;
        if complete_since > job.started {
            let message = format!(
                "topic {topic} was being restored at that time, and the history lacks the steps of that restore; choose a time before its \
                 start at {}, or after its end",
                rfc3339(job.started)
            );
            return Err(Error::new(Code::NotCovered, message));
        }
        let swaps = events.iter().filter(|event| {
            event.time > job.started && matches!(event.change, Change::Restored(_) | Change::Deleted)
        });
        time = swaps.map(|swap| just_before(swap.time)).fold(time, HybridTime::min);
    }
    sources.at_log_time(topic, time).await
}
