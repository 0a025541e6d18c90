//! The steps of a mirror in shard 0.

use std::collections::BTreeMap;

use duramen_types::mirror::{
    Baseline, ChangeKind, CycleStatus, CycleStep, MirrorStatus, PendingChange, StatusStep, TopicPatterns,
};
use duramen_types::{HybridTime, Offset, StreamName};

use super::{MirrorId, cycles, require};
use crate::Rejection;
use crate::catalog::check_limit;
use crate::limits::{MAX_MIRROR_ITEMS, MAX_MIRRORS_PER_TENANT};

pub(super) fn apply(
    statuses: &mut BTreeMap<MirrorId, MirrorStatus>,
    mirror: MirrorId,
    generation: Option<HybridTime>,
    time: HybridTime,
    step: &StatusStep,
) -> Result<(), Rejection> {
    if let Some(status) = statuses.get_mut(&mirror) {
        require(generation.is_none_or(|generation| generation == status.generation))?;
        return change(status, time, step);
    }
    require(matches!(step, StatusStep::Acquire(_)))?;
    let others = statuses.keys().filter(|(tenant, _)| *tenant == mirror.0).count();
    check_limit(others, "mirrors in the tenant", MAX_MIRRORS_PER_TENANT)?;
    let status = statuses.entry(mirror).or_default();
    status.resumed = time;
    status.reset = time;
    change(status, time, step)
}

fn change(status: &mut MirrorStatus, time: HybridTime, step: &StatusStep) -> Result<(), Rejection> {
    match step {
        StatusStep::Acquire(registration) => {
            require(!status.is_running(time) && !status.has_ended)?;
            let earlier = std::mem::replace(&mut status.registration, registration.clone());
            if earlier.filters != registration.filters || earlier.cluster_id != registration.cluster_id {
                reset(status, time);
            }
            if earlier.cluster_id != registration.cluster_id {
                status.covered_topics = TopicPatterns::default();
            }
            status.generation = time;
            status.heartbeat = time;
        }
        StatusStep::Heartbeat { delay } => {
            status.heartbeat = time;
            status.delay.clone_from(delay);
        }
        StatusStep::Release => release(status),
        StatusStep::SyncPoint(point) if (status.reset..=time).contains(point) => {
            status.sync_point = status.sync_point.max(Some(*point));
            status.delay.clear();
            // This process stores group offsets only when it has covered every topic.
            status.cycles = CycleStatus::default();
            forget_baselines(status);
        }
        StatusStep::Cycle(CycleStep::FallBehind(topics)) => cycles::fall_behind(status, time, topics.iter())?,
        StatusStep::Cycle(CycleStep::Finish { time: point, behind })
            if (status.reset..=time).contains(point) =>
        {
            cycles::finish(status, time, *point, behind)?;
            forget_baselines(status);
        }
        StatusStep::SyncPoint(_) | StatusStep::Cycle(CycleStep::Finish { .. }) => {}
        StatusStep::Cycle(CycleStep::Acls(acls)) => status.cycles.acls = Some(acls.clone()),
        StatusStep::Cover => status.covered_topics.clone_from(&status.registration.topics),
        StatusStep::Reset => reset(status, time),
        StatusStep::SetBaseline(topic, baseline) => {
            // The limit must not block a copy or an acceptance. Without the entry, too many offsets may count as lost.
            if status.baselines.len() < MAX_MIRROR_ITEMS {
                status.baselines.insert(topic.clone(), baseline.clone());
            }
        }
        StatusStep::Raise(topic, ..) if status.promoted.contains(topic) => {}
        StatusStep::Raise(topic, kind, change) => {
            check_limit(status.pending.len(), "pending changes", MAX_MIRROR_ITEMS)?;
            let replaced = if kind.freezes() { status.freeze_of(topic).unwrap_or(*kind) } else { *kind };
            let mut change = PendingChange {
                since: time,
                sync_point: status.unfrozen_sync_point_of(topic),
                ..change.clone()
            };
            if let Some(earlier) = status.pending.remove(&(topic.clone(), replaced)) {
                change.since = earlier.since;
                change.sync_point = earlier.sync_point;
                // Each partition reports its own divergence.
                if *kind == ChangeKind::Diverged {
                    change.offsets.extend(earlier.offsets);
                }
            }
            status.pending.insert((topic.clone(), *kind), change);
        }
        StatusStep::Clear(topic, kind) => _ = status.pending.remove(&(topic.clone(), *kind)),
        StatusStep::Skip(skipped) => status.skipped.clone_from(skipped),
        StatusStep::Lose { stream, id, offsets } => {
            check_limit(status.losses.len(), "partitions with losses", MAX_MIRROR_ITEMS)?;
            let loss = status.losses.entry(stream.clone()).or_default();
            let counted_end = if loss.stream == *id { loss.end } else { Offset::ZERO };
            loss.offsets = loss.offsets.saturating_add(offsets.end.since(offsets.start.max(counted_end)));
            loss.stream = *id;
            loss.end = counted_end.max(offsets.end);
        }
        StatusStep::Promote { topics, is_all } | StatusStep::Cycle(CycleStep::Promote { topics, is_all }) => {
            promote(status, topics, *is_all)?;
        }
        StatusStep::Resume => {
            if std::mem::take(&mut status.has_ended) {
                status.promoted.clear();
                reset(status, time);
            }
            status.resumed = time;
            release(status);
        }
    }
    Ok(())
}

/// A topic needs no baseline once a cycle has covered its copy.
fn forget_baselines(status: &mut MirrorStatus) {
    let mut baselines = std::mem::take(&mut status.baselines);
    baselines.retain(|topic, _| {
        status.promoted.contains(topic)
            || status.freeze_of(topic).is_some()
            || status.skip_of(topic).is_some()
            || status.cycles.behind.contains_key(topic)
    });
    status.baselines = baselines;
}

fn promote(
    status: &mut MirrorStatus,
    topics: &BTreeMap<StreamName, Baseline>,
    is_all: bool,
) -> Result<(), Rejection> {
    check_limit(status.promoted.len(), "promoted topics", MAX_MIRROR_ITEMS)?;
    status.pending.retain(|(topic, _), _| !topics.contains_key(topic));
    for (topic, baseline) in topics {
        if status.promoted.insert(topic.clone()) && !is_all {
            status.baselines.insert(topic.clone(), baseline.clone());
        }
    }
    if is_all {
        status.has_ended = true;
        status.cycles.behind.clear();
        release(status);
    }
    Ok(())
}

const fn reset(status: &mut MirrorStatus, time: HybridTime) {
    status.sync_point = None;
    status.cycles.last = None;
    status.reset = time;
}

const fn release(status: &mut MirrorStatus) {
    status.generation = HybridTime::ZERO;
    status.heartbeat = HybridTime::ZERO;
}
