//! The history of streams within the recovery window, from the shards' journals.
//!
//! The current state has a shard's latest events. Each further thousand events costs one past state, so the cost depends on the number of
//! events and not on the size of the archive.

mod partitions;

use std::cmp::Reverse;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, Result, StreamEvent, StreamEvents, StreamRef, StreamRestore, Timeline};
use duramen_shards::catalog::Catalog;
use duramen_shards::cluster::{Cluster, select_stream, select_topic};
use duramen_shards::local::LocalNode;
use duramen_shards::query::stream::TopicOf;
use duramen_shards::shard_map::ShardRef;
use duramen_state::{Change, Event, Restore, Selection};
use duramen_streams::read::Reads;
use duramen_types::kafka::{RestoreTotals, Topic};
use duramen_types::transaction::RollbackRole;
use duramen_types::{
    FeatureLevel, HybridTime, Offset, RestoreSpec, RestoreState, StreamEventKind, StreamId, StreamName,
    TenantName,
};
use futures::future::try_join_all;

/// The maximum number of past states that one request loads for a shard.
const MAX_PAST_STATES: usize = 32;

const ALL_TIMES: RangeInclusive<HybridTime> = HybridTime::ZERO..=HybridTime::MAX;

/// Selects streams of a tenant by name.
pub(crate) type NameFilter<'a> = &'a (dyn Fn(&StreamName) -> bool + Sync);

/// Answers queries about stream events.
#[derive(Debug)]
pub struct StreamHistory {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    catalog: Arc<Catalog>,
    reads: Arc<Reads>,
}

impl StreamHistory {
    pub(crate) const fn new(
        local: Arc<LocalNode>,
        cluster: Arc<Cluster>,
        catalog: Arc<Catalog>,
        reads: Arc<Reads>,
    ) -> Self {
        Self { local, cluster, catalog, reads }
    }

    /// One page of the events of a name, newest first. Those of a topic cover all of its partitions.
    pub async fn events(&self, stream: &StreamRef, page: Option<&str>, limit: usize) -> Result<StreamEvents> {
        Ok(self.events_with_tails(stream, page, limit).await?.0)
    }

    /// Like [`Self::events`], and also returns the tail of each event's own partition. A topic's deletion has a total in its place.
    pub async fn events_with_tails(
        &self,
        stream: &StreamRef,
        page: Option<&str>,
        limit: usize,
    ) -> Result<(StreamEvents, Vec<Offset>)> {
        let before = page.map_or(Ok(u64::MAX), str::parse).map(HybridTime::from_micros);
        let before = before.map_err(|_| {
            Error::new(Code::InvalidArgument, "invalid page token; use the token of the previous page")
        })?;
        let mut events = Vec::new();
        let mut seen = BTreeSet::new();
        let mut listed = 0;
        let mut start = HybridTime::ZERO;
        let mut members = Vec::new();
        let visit = |event: &Event| {
            // An older state has an earlier version of a merged trim.
            if event.name == stream.name && seen.insert(event.began()) {
                members.extend(linked_root(event).map(|root| (events.len(), root)));
                events.push(describe_event(event));
                listed += usize::from(event.time < before);
            }
            if listed <= limit {
                return ControlFlow::Continue(());
            }
            start = event.time;
            ControlFlow::Break(())
        };
        let shard = self.local.shards.route_stream(stream);
        let mut since = self.walk(shard, &stream.tenant, select_stream(stream), ALL_TIMES, visit).await?;
        for (position, (name, job)) in members {
            let root = StreamRef { tenant: stream.tenant.clone(), name };
            let decision = |event: StreamEvent| {
                (event.id == job && event.kind == StreamEventKind::Restored).then_some(event.just_before)
            };
            if let Some(time) = Box::pin(self.find(&root, decision)).await? {
                events[position].just_before = time;
            }
        }
        let live = self.cluster.states().query(stream, TopicOf).await?;
        let own_tails = BTreeMap::from_iter(events.iter().map(|event| (event.time, event.offsets.end)));
        if may_have_had_partitions(live, stream, &events) {
            for shard in self.local.shards.route_data_shards() {
                let (found, complete_since) =
                    self.topic_events(shard, stream, start..=HybridTime::MAX).await?;
                events.extend(found.iter().filter(|event| event.name != stream.name).map(describe_event));
                since = since.max(complete_since);
            }
            self.add_removing_jobs(&stream.tenant, &mut events).await?;
            events = partitions::merge(events);
        }
        events.retain(|event| event.time < before);
        // Events of different shards can have the same time, and must then share a page.
        let last = events.get(limit.saturating_sub(1));
        let limit = last.map_or(limit, |last| events.partition_point(|event| event.time >= last.time));
        let page = first_page(events, limit, since, |last| last.time.as_micros().to_string());
        let tail = |event: &StreamEvent| match own_tails.get(&event.time) {
            Some(tail) if event.stream == stream.name => *tail,
            _ => event.offsets.end,
        };
        let tails = page.events.iter().map(tail).collect();
        Ok((page, tails))
    }

    /// Completes the deletions of the partitions that a [rollback at feature level 2](partitions::period_without_decision) has removed.
    /// Their events lack the job. Those of each shard must be newest first.
    async fn add_removing_jobs(&self, tenant: &TenantName, events: &mut [StreamEvent]) -> Result<()> {
        let rollback =
            |event: &StreamEvent| Some((event.stream.clone(), partitions::period_without_decision(event)?));
        for (name, period) in Vec::from_iter(events.iter().filter_map(rollback)) {
            let topic = &StreamRef { tenant: tenant.clone(), name };
            let mut states = BTreeMap::new();
            for event in events.iter_mut().rev() {
                if event.kind != StreamEventKind::Deleted
                    || !period.contains(&event.time)
                    || event.stream.topic() != topic.name
                {
                    continue;
                }
                let partition = StreamRef { tenant: topic.tenant.clone(), name: event.stream.clone() };
                let shard = self.local.shards.route_stream(&partition);
                let state = match states.entry(shard.id()) {
                    Entry::Occupied(loaded) => loaded.into_mut(),
                    Entry::Vacant(missing) => {
                        match self
                            .reads
                            .as_of
                            .state_at_log_time(shard, select_topic(topic), event.just_before)
                            .await
                        {
                            Err(error) if error.code == Code::NotCovered => continue,
                            state => missing.insert(state?),
                        }
                    }
                };
                let restores = state.restores();
                let job = restores.of_live(event.id).and_then(|copy| restores.jobs().get_key_value(&copy));
                event.restore = job.map(|(copy, job)| describe_job(*copy, job, Offset::ZERO));
            }
        }
        Ok(())
    }

    /// The events of a topic's partitions in one shard, newest first, and the time after which they are complete. That time is later than
    /// the start of the `period` if the history doesn't reach back that far.
    pub(crate) async fn topic_events(
        &self,
        shard: ShardRef,
        topic: &StreamRef,
        period: RangeInclusive<HybridTime>,
    ) -> Result<(Vec<Event>, HybridTime)> {
        let mut events = Vec::new();
        let mut seen = BTreeSet::new();
        let visit = |event: &Event| {
            if (event.name == topic.name || event.name.topic() == topic.name) && seen.insert(event.began()) {
                events.push(event.clone());
            }
            ControlFlow::Continue(())
        };
        let complete_since = self.walk(shard, &topic.tenant, select_topic(topic), period, visit).await?;
        Ok((events, complete_since))
    }

    /// The newest events that changed which records exist. It loads no past state for further events, so it is cheap enough to poll.
    pub async fn timeline(
        &self,
        tenant: &TenantName,
        names: NameFilter<'_>,
        limit: usize,
    ) -> Result<Timeline> {
        self.catalog.check_tenant(tenant).await?;
        let states = self.cluster.states().latest_of_all(Selection::Events(tenant.clone())).await?;
        let mut timeline = Timeline::default();
        timeline.now = self.local.clock.cluster_time();
        timeline.earliest = timeline.now.before(self.local.settings.recovery_window);
        let mut members = Vec::new();
        for state in states {
            let journal = state.get().journal().clone();
            let selected = journal.events().filter(|event| {
                matches!(event.change, Change::Trimmed { .. } | Change::Deleted | Change::Restored(_))
                    && event.time > timeline.earliest
                    && event.tenant == *tenant
                    && names(&event.name)
            });
            for event in selected {
                members.extend(linked_root(event).map(|root| (timeline.events.len(), root)));
                timeline.events.push(describe_event(event));
            }

            // A shard has no journal before the cluster is finalized.
            let missing = journal.opened().map_or(Some(timeline.now), |_| journal.evicted());
            timeline.complete_since = timeline.complete_since.max(missing);
        }
        for (position, (name, job)) in members {
            let mut restores = timeline.events.iter().filter(|event| event.kind == StreamEventKind::Restored);
            if let Some(root) = restores.find(|event| event.id == job && event.stream == name) {
                timeline.events[position].just_before = root.just_before;
            }
        }
        self.add_removing_jobs(tenant, &mut timeline.events).await?;
        partitions::share_times(&mut timeline.events);
        timeline.events.sort_by_key(|event| Reverse(event.time));
        let dropped = timeline.events.get(limit).map(|event| event.time);
        timeline.events.truncate(limit);
        timeline.complete_since = timeline.complete_since.max(dropped);
        timeline.complete_since.take_if(|time| *time <= timeline.earliest);
        Ok(timeline)
    }

    /// The newest event of a name for which `select` returns a value.
    pub(crate) async fn find<T>(
        &self,
        stream: &StreamRef,
        select: impl Fn(StreamEvent) -> Option<T>,
    ) -> Result<Option<T>> {
        let mut found = None;
        let visit = |event: &Event| {
            found = (event.name == stream.name).then(|| describe_event(event)).and_then(&select);
            if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        self.walk(
            self.local.shards.route_stream(stream),
            &stream.tenant,
            select_stream(stream),
            ALL_TIMES,
            visit,
        )
        .await?;
        Ok(found)
    }

    /// The deletions that no restore has undone, by name and then by time. A page may exceed `limit` to hold all deletions of a name.
    pub async fn deleted(
        &self,
        tenant: &TenantName,
        names: NameFilter<'_>,
        limit: usize,
    ) -> Result<StreamEvents> {
        let shards = try_join_all(
            self.local.shards.route_data_shards().into_iter().map(|shard| self.deleted_in(shard, tenant)),
        )
        .await?;
        let since = shards.iter().map(|(_, since)| *since).max().unwrap_or_default();
        let mut events = partitions::merge(shards.into_iter().flat_map(|(events, _)| events).collect());
        events.retain(|event| event.kind == StreamEventKind::Deleted && names(&event.stream));
        events.sort_unstable_by(|one, other| (&one.stream, one.time).cmp(&(&other.stream, other.time)));
        let last = events.get(limit.saturating_sub(1));
        let limit = last.map_or(limit, |last| events.partition_point(|event| event.stream <= last.stream));
        Ok(first_page(events, limit, since, |last| last.stream.to_string()))
    }

    /// A shard's remaining deletions, and the restores of topics, which may explain the deletion of a partition.
    async fn deleted_in(
        &self,
        shard: ShardRef,
        tenant: &TenantName,
    ) -> Result<(Vec<StreamEvent>, HybridTime)> {
        let mut deleted = Vec::new();
        let mut restored = BTreeSet::new();
        let visit = |event: &Event| {
            match &event.change {
                Change::Restored(job) if job.spec.source_name == event.name => {
                    restored.insert(job.spec.source);
                    if job.spec.topic.as_ref().is_some_and(|topic| topic.decided.is_some()) {
                        deleted.push(describe_event(event));
                    }
                }
                Change::Deleted if !restored.contains(&event.stream) => deleted.push(describe_event(event)),
                _ => {}
            }
            ControlFlow::Continue(())
        };
        let since = self.walk(shard, tenant, Selection::Events(tenant.clone()), ALL_TIMES, visit).await?;
        Ok((deleted, since))
    }

    /// Visits a tenant's events in a shard, newest first. Unless `visit` breaks, all selected events after the returned time were visited.
    ///
    /// It begins at the end of the `period`, and loads no past state for the events up to its start.
    async fn walk(
        &self,
        shard: ShardRef,
        tenant: &TenantName,
        selection: Selection,
        period: RangeInclusive<HybridTime>,
        mut visit: impl FnMut(&Event) -> ControlFlow<()>,
    ) -> Result<HybridTime> {
        self.catalog.check_tenant(tenant).await?;
        self.cluster.require_level_of(&shard, FeatureLevel::STREAM_RESTORE).await?;
        let (since, until) = period.into_inner();
        let mut journal = if until == HybridTime::MAX {
            self.cluster.states().latest(shard.clone(), selection.clone()).await?.get().journal().clone()
        } else {
            self.reads
                .as_of
                .state_at_log_time(shard.clone(), selection.clone(), until)
                .await?
                .journal()
                .clone()
        };
        let window_start = self.local.clock.cluster_time().before(self.local.settings.recovery_window);
        let mut past_states = 0;
        loop {
            let is_done = journal
                .events()
                .any(|event| event.time > window_start && event.tenant == *tenant && visit(event).is_break());
            let Some(evicted) = journal.evicted().filter(|evicted| *evicted > window_start) else {
                return Ok(journal.opened().unwrap_or_default().max(window_start));
            };
            if is_done || evicted <= since || past_states == MAX_PAST_STATES {
                return Ok(evicted);
            }
            past_states += 1;
            journal =
                match self.reads.as_of.state_at_log_time(shard.clone(), selection.clone(), evicted).await {
                    Err(error) if error.code == Code::NotCovered => return Ok(evicted),
                    state => state?.journal().clone(),
                };
        }
    }
}

/// The last log time before `time`.
pub(crate) fn just_before(time: HybridTime) -> HybridTime {
    time.before(Duration::from_micros(1))
}

/// The topic and the job that have decided the rollback of this linked topic. Reads of the past see it from that decision on.
fn linked_root(event: &Event) -> Option<(StreamName, StreamId)> {
    match &event.restored()?.spec.extension.role {
        Some(RollbackRole::Member { root, job }) => Some((root.clone(), *job)),
        _ => None,
    }
}

/// A deletion doesn't record the partition count, so any deleted name may have been a topic.
fn may_have_had_partitions(live: Option<Topic>, stream: &StreamRef, events: &[StreamEvent]) -> bool {
    let is_sign = |event: &StreamEvent| {
        event.kind == StreamEventKind::Deleted
            || event.restore.as_ref().is_some_and(|restore| restore.partitions > 1)
    };
    !stream.name.is_system()
        && (live.is_some_and(|topic| topic.config.partitions > 1) || events.iter().any(is_sign))
}

fn first_page(
    mut events: Vec<StreamEvent>,
    limit: usize,
    since: HybridTime,
    token: impl Fn(&StreamEvent) -> String,
) -> StreamEvents {
    let has_more = events.len() > limit;
    events.truncate(limit);
    let next = if has_more { events.last().map(token) } else { None };
    StreamEvents { events, complete_since: (!has_more).then_some(since), next }
}

fn describe_event(event: &Event) -> StreamEvent {
    let ended = |job, state| {
        Some(StreamRestore {
            state,
            ended: Some(event.began()),
            ..describe_job(event.stream, job, event.tail)
        })
    };
    let (trimmed_from, config, restore) = match &event.change {
        Change::Created(config) | Change::Configured(config) => (None, Some(config.clone()), None),
        Change::Trimmed { from, .. } => (Some(*from), None, None),
        Change::Deleted => (None, None, None),
        Change::Restored(job) => (None, None, ended(job, RestoreState::Finished)),
        Change::RestoreCancelled(job) => {
            (None, None, ended(job, RestoreState::Cancelled).map(without_partial_totals))
        }
    };
    StreamEvent {
        stream: event.name.clone(),
        id: event.stream,
        kind: event.kind(),
        time: event.time,
        just_before: just_before(event.began()),
        offsets: event.first..event.tail,
        trimmed_from,
        config,
        restore,
    }
}

/// Describes a running job whose copy ends at `position`.
pub(crate) fn describe_job(id: StreamId, job: &Restore, position: Offset) -> StreamRestore {
    let planned = describe_spec(&job.spec, job.live_first..job.live_tail);
    let is_copied = job.spec.topic.as_ref().is_some_and(|topic| topic.decided.is_some());
    let position = if planned.partitions > 1 { without_gaps(&job.spec, position) } else { position };
    StreamRestore {
        id: Some(id),
        state: if job.error.is_some() { RestoreState::Stalled } else { RestoreState::Running },
        position: if is_copied {
            planned.offsets.end
        } else {
            position.clamp(job.spec.first, planned.offsets.end)
        },
        started: Some(job.started),
        error: job.error.clone(),
        fencing_token: job.new_token.clone(),
        ..planned
    }
}

/// The `live` offsets whose records the source lacks. The restore discards them, or keeps them at other offsets.
pub(crate) fn replaced_offsets(spec: &RestoreSpec, live: Range<Offset>) -> Range<Offset> {
    let shared_end = match spec.continues_live {
        true => spec.end,
        false => spec.extension.shared_end.min(spec.extension.first_undecided.unwrap_or(spec.end)),
    };
    shared_end.max(live.start).min(live.end)..live.end
}

/// Describes a restore that has not begun, given the offsets of the stream that it would replace.
pub(crate) fn describe_spec(spec: &RestoreSpec, live: Range<Offset>) -> StreamRestore {
    let others = decided(spec);
    let replaced = replaced_offsets(spec, live);
    let mut discarded =
        replaced.start..replaced.start.plus(spec.extension.live_reverted.count_outside(replaced));
    let partitions = spec.topic.as_ref().filter(|topic| topic.parent.is_none()).map_or(1, |topic| topic.jobs);
    let end = if partitions > 1 { without_gaps(spec, spec.end) } else { spec.end };
    let kept =
        if spec.extension.keep_new.is_some() { std::mem::take(&mut discarded) } else { Range::default() };
    StreamRestore {
        stream: StreamRef { tenant: spec.tenant.clone(), name: spec.name.clone() },
        source: spec.source_name.clone(),
        id: None,
        mode: spec.requested_mode(),
        state: RestoreState::Planned,
        as_of: spec.as_of,
        offsets: spec.first..end.plus(kept.end.since(kept.start)).plus(others.records),
        partitions,
        position: spec.first,
        bytes: spec.bytes.saturating_add(others.bytes),
        discarded: discarded.start..discarded.end.plus(others.discarded),
        rate: spec.rate,
        config: spec.config.clone(),
        started: None,
        ended: None,
        error: None,
        fencing_token: None,
    }
}

/// Turns the offsets of a partition's restore into its share of the topic's totals.
pub(crate) fn as_totals(spec: &RestoreSpec, mut restore: StreamRestore) -> StreamRestore {
    restore.offsets.end = without_gaps(spec, restore.offsets.end);
    restore.position = without_gaps(spec, restore.position);
    restore
}

/// Where an offset would be if earlier reverts had left no gaps between the restored records.
fn without_gaps(spec: &RestoreSpec, offset: Offset) -> Offset {
    Offset::new(offset.get() - spec.extension.reverted.count_within(spec.first..offset.min(spec.end)))
}

/// The journal has only the numbers of partition 0 for a cancelled restore of a topic, so it reports that nothing was restored.
fn without_partial_totals(restore: StreamRestore) -> StreamRestore {
    if restore.partitions == 1 {
        return restore;
    }
    StreamRestore {
        offsets: Default::default(),
        discarded: Default::default(),
        position: Offset::ZERO,
        bytes: 0,
        ..restore
    }
}

/// The totals of a topic's other partitions, once they are copied.
fn decided(spec: &RestoreSpec) -> RestoreTotals {
    spec.topic.as_ref().and_then(|topic| topic.decided).unwrap_or_default()
}
