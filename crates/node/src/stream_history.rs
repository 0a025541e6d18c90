//! The history of streams within the recovery window, from the shards' journals.
//!
//! The current state has a shard's latest events. Each further thousand events costs one past state, so the cost depends on the number of
//! events and not on the size of the archive.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, Result, StreamEvent, StreamEvents, StreamRef, StreamRestore, Timeline};
use duramen_replication::shard::Shard;
use duramen_state::{Change, Event, Restore};
use duramen_types::kafka::RestoreTotals;
use duramen_types::{
    FeatureLevel, HybridTime, Offset, RestoreSpec, RestoreState, StreamId, StreamName, TenantName,
};
use futures::future::try_join_all;

use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::local::LocalNode;
use crate::read::Reads;

/// The maximum number of past states that one request loads for a shard.
const MAX_PAST_STATES: usize = 32;

/// Selects streams of a tenant by name.
pub(crate) type NameFilter<'a> = &'a (dyn Fn(&StreamName) -> bool + Sync);

/// Answers queries about stream events.
#[derive(Debug)]
pub(crate) struct StreamHistory {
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

    /// One page of the events of a name, newest first.
    pub(crate) async fn events(
        &self,
        stream: &StreamRef,
        page: Option<&str>,
        limit: usize,
    ) -> Result<StreamEvents> {
        let before = page.map_or(Ok(u64::MAX), str::parse).map(HybridTime::from_micros);
        let before = before.map_err(|_| {
            Error::new(Code::InvalidArgument, "invalid page token; use the token of the previous page")
        })?;
        let (mut events, mut seen) = (Vec::new(), BTreeSet::new());
        let visit = |event: &Event| {
            // An older state has an earlier version of a merged trim.
            if event.name == stream.name && seen.insert(event.began()) && event.time < before {
                events.push(describe_event(event));
            }
            if events.len() > limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        let since = self.walk(self.local.shards.of_stream(stream), &stream.tenant, visit).await?;
        Ok(first_page(events, limit, since, |last| last.time.as_micros().to_string()))
    }

    /// The newest events that changed which records exist. It loads no past state, so it is cheap enough to poll.
    pub(crate) async fn timeline(
        &self,
        tenant: &TenantName,
        names: NameFilter<'_>,
        limit: usize,
    ) -> Result<Timeline> {
        self.catalog.check_tenant(tenant).await?;
        let shards = self.local.shards.data();
        try_join_all(shards.iter().map(|shard| self.cluster.read_barrier(shard))).await?;
        let mut timeline = Timeline::default();
        timeline.now = self.local.clock.cluster_time();
        timeline.earliest = timeline.now.before(self.local.settings.recovery_window);
        for shard in shards {
            let journal = shard.view.state.read().journal().clone();
            let selected = journal.events().filter(|event| {
                matches!(event.change, Change::Trimmed { .. } | Change::Deleted | Change::Restored(_))
                    && event.time > timeline.earliest
                    && event.tenant == *tenant
                    && names(&event.name)
            });
            timeline.events.extend(selected.map(describe_event));
            timeline.events.sort_by_key(|event| Reverse(event.time));
            let dropped = timeline.events.get(limit).map(|event| event.time);
            timeline.events.truncate(limit);
            // A shard has no journal before the cluster is finalized.
            let missing = journal.opened().map_or(Some(timeline.now), |_| journal.evicted());
            timeline.complete_since = timeline.complete_since.max(dropped).max(missing);
        }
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
        self.walk(self.local.shards.of_stream(stream), &stream.tenant, visit).await?;
        Ok(found)
    }

    /// The deletions that no restore has undone, by name and then by time. A page may exceed `limit` to hold all deletions of a name.
    pub(crate) async fn deleted(
        &self,
        tenant: &TenantName,
        names: NameFilter<'_>,
        limit: usize,
    ) -> Result<StreamEvents> {
        let shards =
            try_join_all(self.local.shards.data().iter().map(|shard| self.deleted_in(shard, tenant, names)))
                .await?;
        let since = shards.iter().map(|(_, since)| *since).max().unwrap_or_default();
        let events = merge_partitions(shards.into_iter().flat_map(|(events, _)| events));
        let last = events.get(limit.saturating_sub(1));
        let limit = last.map_or(limit, |last| events.partition_point(|event| event.stream <= last.stream));
        Ok(first_page(events, limit, since, |last| last.stream.to_string()))
    }

    async fn deleted_in(
        &self,
        shard: &Arc<Shard>,
        tenant: &TenantName,
        names: NameFilter<'_>,
    ) -> Result<(Vec<StreamEvent>, HybridTime)> {
        let (mut deleted, mut restored) = (Vec::new(), BTreeSet::new());
        let visit = |event: &Event| {
            match &event.change {
                Change::Restored(job) if job.spec.source_name == event.name => {
                    restored.extend([job.spec.source])
                }
                Change::Deleted if names(&event.name) && !restored.contains(&event.stream) => {
                    deleted.push(describe_event(event))
                }
                _ => {}
            }
            ControlFlow::Continue(())
        };
        let since = self.walk(shard, tenant, visit).await?;
        Ok((deleted, since))
    }

    /// Visits a tenant's events in a shard, newest first. Unless `visit` breaks, all events after the returned time were visited.
    async fn walk(
        &self,
        shard: &Arc<Shard>,
        tenant: &TenantName,
        mut visit: impl FnMut(&Event) -> ControlFlow<()>,
    ) -> Result<HybridTime> {
        self.catalog.check_tenant(tenant).await?;
        self.cluster.require_level(shard, FeatureLevel::STREAM_RESTORE).await?;
        self.cluster.read_barrier(shard).await?;
        let window_start = self.local.clock.cluster_time().before(self.local.settings.recovery_window);
        let (mut journal, mut past_states) = (shard.view.state.read().journal().clone(), 0);
        loop {
            let is_done = journal
                .events()
                .any(|event| event.time > window_start && event.tenant == *tenant && visit(event).is_break());
            let Some(evicted) = journal.evicted().filter(|evicted| *evicted > window_start) else {
                return Ok(journal.opened().unwrap_or_default().max(window_start));
            };
            if is_done || past_states == MAX_PAST_STATES {
                return Ok(evicted);
            }
            past_states += 1;
            journal = match self.reads.as_of.state_at_log_time(shard, evicted).await {
                Err(error) if error.code == Code::NotCovered => return Ok(evicted),
                state => state?.journal().clone(),
            };
        }
    }
}

fn first_page(
    mut events: Vec<StreamEvent>,
    limit: usize,
    since: HybridTime,
    token: impl Fn(&StreamEvent) -> String,
) -> StreamEvents {
    let has_more = events.len() > limit;
    events.truncate(limit);
    let next = events.last().filter(|_| has_more).map(token);
    StreamEvents { events, complete_since: (!has_more).then_some(since), next }
}

fn describe_event(event: &Event) -> StreamEvent {
    let ended = |job, state| {
        Some(StreamRestore { state, ended: Some(event.time), ..describe_job(event.stream, job, event.tail) })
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
        just_before: event.began().before(Duration::from_micros(1)),
        offsets: event.first..event.tail,
        trimmed_from,
        config,
        restore,
    }
}

/// Describes a running job whose copy ends at `position`.
pub(crate) fn describe_job(id: StreamId, job: &Restore, position: Offset) -> StreamRestore {
    StreamRestore {
        id: Some(id),
        state: if job.error.is_some() { RestoreState::Stalled } else { RestoreState::Running },
        position: position.max(job.spec.first).plus(decided(&job.spec).records),
        started: Some(job.started),
        error: job.error.clone(),
        fencing_token: job.new_token.clone(),
        ..describe_spec(&job.spec, job.live_first, job.live_tail)
    }
}

/// Describes a restore that has not begun, given the offsets of the stream that it would replace.
pub(crate) fn describe_spec(spec: &RestoreSpec, live_first: Offset, live_tail: Offset) -> StreamRestore {
    let others = decided(spec);
    let kept_until = if spec.continues_live { spec.end.max(live_first).min(live_tail) } else { live_first };
    StreamRestore {
        stream: StreamRef { tenant: spec.tenant.clone(), name: spec.name.clone() },
        source: spec.source_name.clone(),
        id: None,
        mode: spec.mode,
        state: RestoreState::Planned,
        as_of: spec.as_of,
        offsets: spec.first..spec.end.plus(others.records),
        partitions: spec.topic.as_ref().filter(|topic| topic.parent.is_none()).map_or(1, |topic| topic.jobs),
        position: spec.first,
        bytes: spec.bytes.saturating_add(others.bytes),
        discarded: kept_until..live_tail.plus(others.discarded),
        rate: spec.rate,
        config: spec.config.clone(),
        started: None,
        ended: None,
        error: None,
        fencing_token: None,
    }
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

/// Sorts deletions by name and time, and adds the records of each deleted partition to the deletion of its topic.
fn merge_partitions(events: impl Iterator<Item = StreamEvent>) -> Vec<StreamEvent> {
    let (partitions, mut events): (Vec<_>, Vec<_>) =
        events.partition(|event| event.stream.as_partition().is_some());
    events.sort_unstable_by(|one, other| (&one.stream, one.time).cmp(&(&other.stream, other.time)));
    for partition in partitions {
        let Some((name, _)) = partition.stream.as_partition() else { continue };
        let end = events.partition_point(|event| (&event.stream, event.time) <= (&name, partition.time));
        if let Some(topic) = events[..end].last_mut().filter(|topic| topic.stream == name) {
            topic.offsets.end = topic.offsets.end.plus(partition.offsets.end.since(partition.offsets.start));
        }
    }
    events
}
