//! The steps that keep the list of a mirror's topics that are behind.

use std::collections::BTreeMap;

use duramen_types::mirror::{BehindTopic, Lag, MirrorStatus};
use duramen_types::{HybridTime, StreamName};

use crate::Rejection;
use crate::catalog::check_limit;
use crate::limits::MAX_MIRROR_ITEMS;

pub(super) fn fall_behind<'a>(
    status: &mut MirrorStatus,
    time: HybridTime,
    topics: impl Iterator<Item = &'a StreamName> + Clone,
) -> Result<(), Rejection> {
    let added = topics.clone().filter(|name| !status.cycles.behind.contains_key(*name)).count();
    let total = status.cycles.behind.len() + added;
    check_limit(total.saturating_sub(1), "topics that are behind", MAX_MIRROR_ITEMS)?;

    let safe_time = status.cycles.safe_time(time);
    let earlier_cycle = status.last_cycle();
    for name in topics {
        let sync_point = status.sync_point_of(name);
        let freeze = status.pending_of(name).find(|(kind, _)| kind.freezes());
        // The freeze is much older than this step if the feature level was raised in between.
        let since = freeze.map_or(time, |(_, change)| change.since);
        let topic = status.cycles.behind.entry(name.clone()).or_insert_with(|| BehindTopic {
            lag: Lag::Ended,
            reason: String::new(),
            sync_point,
            since,
            safe_time: safe_time.min(since),
            counts_since: time,
            earlier_cycle,
        });
        if !topic.lag.counts() {
            topic.lag = Lag::Delayed;
            topic.counts_since = time;
            topic.earlier_cycle = earlier_cycle;
        }
    }
    Ok(())
}

/// Stores the cycle that began at `point`. The mirror's own sync point advances only to the last cycle before the safe time.
pub(super) fn finish(
    status: &mut MirrorStatus,
    time: HybridTime,
    point: HybridTime,
    behind: &BTreeMap<StreamName, (Lag, String)>,
) -> Result<(), Rejection> {
    let is_new = |name: &StreamName| !status.cycles.behind.contains_key(name);
    let fallen = behind.iter().filter(|(name, (lag, _))| lag.counts() || is_new(name));
    let fallen = Vec::from_iter(fallen.map(|(name, _)| name));
    fall_behind(status, time, fallen.into_iter())?;

    let mut topics = std::mem::take(&mut status.cycles.behind);
    topics.retain(|name, topic| {
        let Some((lag, reason)) = behind.get(name) else { return false };
        if status.skip_of(name).is_some() {
            topic.sync_point = None;
        }
        topic.lag = *lag;
        topic.reason.clone_from(reason);
        true
    });
    status.cycles.behind = topics;
    status.cycles.last = status.cycles.last.max(Some(point));

    let oldest = status.cycles.counting().map(|(_, topic)| topic.earlier_cycle).min();
    if oldest.is_none() {
        status.delay.clear();
    }
    let complete = oldest.unwrap_or(Some(point)).filter(|complete| *complete >= status.reset);
    status.sync_point = status.sync_point.max(complete);
    Ok(())
}
