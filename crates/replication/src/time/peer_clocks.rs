//! Estimates of the other nodes' wall clocks, from which a node derives the *cluster time*.
//!
//! The cluster time is the latest time that a majority of the voters' clocks has reached, so no minority can move it. If fewer clocks
//! than a majority are known, the earliest one counts. The exception is a minority of clocks that the log itself shows to be behind.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_types::HybridTime;

use super::JUMP_THRESHOLD;
use crate::peers::ReplicaId;

/// How far a node's stamps may differ from the cluster time.
const TOLERANCE: Duration = Duration::from_millis(250);
/// A clock that was ahead when its node fell silent is dropped after this time: it may have been corrected since.
const OUTLIER_LIFETIME: Duration = Duration::from_secs(2);

/// A wall clock, as its difference from the local monotonic clock in microseconds. It stays right while the local wall clock jumps.
type Offset = i128;

fn micros(duration: Duration) -> i128 {
    i128::try_from(duration.as_micros()).unwrap_or(i128::MAX / 4)
}

fn offset_of(wall: HybridTime, monotonic: Duration) -> Offset {
    i128::from(wall.as_micros()) - micros(monotonic)
}

/// The range in which the cluster time lies, whatever the local wall clock shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockBounds {
    earliest: Option<Offset>,
    latest: Offset,
}

impl ClockBounds {
    /// The time closest to `local` that is within [`TOLERANCE`] of the cluster time.
    pub(super) fn clamp(self, local: HybridTime, monotonic: Duration) -> HybridTime {
        let raised =
            offset_of(local, monotonic).max(self.earliest.map_or(Offset::MIN, |at| at - micros(TOLERANCE)));
        let time = raised.min(self.latest + micros(TOLERANCE)) + micros(monotonic);
        HybridTime::from_micros(u64::try_from(time.max(0)).unwrap_or(u64::MAX))
    }
}

/// What a node reads from its own clocks at one moment.
#[derive(Debug, Clone, Copy)]
pub struct LocalClocks {
    pub wall: HybridTime,
    /// The highest hybrid time that the node has stamped or seen.
    pub log: HybridTime,
    pub monotonic: Duration,
}

#[derive(Debug, Clone, Copy)]
struct Estimate {
    offset: Offset,
    process: u64,
    /// When the node last reported its time, on the monotonic clock.
    reported_at: Duration,
}

#[derive(Debug, Default)]
pub struct PeerClocks(BTreeMap<ReplicaId, Estimate>);

impl PeerClocks {
    /// Records a wall time that arrived `now`, at most `delay` after it was read. The delay of a request is unknown.
    ///
    /// The estimate moves only as far as the report proves it wrong, so a slow message doesn't set it back.
    pub fn record(
        &mut self,
        node: ReplicaId,
        process: u64,
        wall: HybridTime,
        delay: Option<Duration>,
        now: Duration,
    ) {
        let least = offset_of(wall, now);
        let most = delay.map_or(Offset::MAX, |delay| least + micros(delay));
        let previous = self.0.get(&node).filter(|estimate| estimate.process == process);
        let offset = previous.map_or(least, |estimate| estimate.offset.clamp(least, most));
        self.0.insert(node, Estimate { offset, process, reported_at: now });
    }

    /// Drops the clocks of silent nodes that are ahead of `cluster_time`. With a second wrong clock they would form a majority.
    pub fn drop_silent_outliers(&mut self, cluster_time: HybridTime, now: Duration) {
        let limit = offset_of(cluster_time, now) + micros(TOLERANCE);
        self.0
            .retain(|_, estimate| estimate.offset <= limit || now < estimate.reported_at + OUTLIER_LIFETIME);
    }

    /// The bounds for the node `me`; `None` while no other voter's clock is known.
    pub fn bounds(
        &self,
        me: ReplicaId,
        voters: &BTreeSet<ReplicaId>,
        local: LocalClocks,
    ) -> Option<ClockBounds> {
        let others = voters.iter().filter(|voter| **voter != me);
        let mut offsets: Vec<Offset> = others.filter_map(|voter| Some(self.0.get(voter)?.offset)).collect();
        offsets.sort_unstable_by(|one, other| other.cmp(one));
        let majority = voters.len() / 2 + 1;
        let own = offset_of(local.wall, local.monotonic);
        let known: Vec<Offset> = offsets.iter().copied().chain(voters.contains(&me).then_some(own)).collect();
        if let Some(time) = time_without_slow_clocks(&known, majority, offset_of(local.log, local.monotonic))
        {
            return Some(ClockBounds { earliest: Some(time), latest: time });
        }
        // A voter's own clock completes a majority for any time up to that of the peer before.
        let with_own_clock = if voters.contains(&me) { majority.saturating_sub(1) } else { majority };
        let nth_latest = |n: usize| offsets.get(n.checked_sub(1)?).copied();
        Some(ClockBounds {
            earliest: nth_latest(majority),
            latest: nth_latest(with_own_clock).or(offsets.last().copied())?,
        })
    }
}

/// The earliest clock that is not far behind the `log`, if the clocks that are would otherwise hold the log's time back.
///
/// That happens while nodes are down, so that neither group is a majority. Either the slow clocks are wrong, or the log has jumped
/// ahead and the other clocks are wrong. The group that is closer to the log wins, so following it at most doubles such a jump.
fn time_without_slow_clocks(known: &[Offset], majority: usize, log: Offset) -> Option<Offset> {
    let (slow, others): (Vec<Offset>, Vec<Offset>) =
        known.iter().partition(|clock| **clock < log - micros(JUMP_THRESHOLD));
    let latest_slow = slow.iter().max()?;
    let earliest_other = others.iter().min()?;
    let is_undecided = slow.len() < majority && others.len() < majority;
    (is_undecided && earliest_other - log < log - latest_slow).then_some(*earliest_other)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(100);
    const HOUR: i64 = 3_600_000;

    fn at(millis: i64) -> HybridTime {
        HybridTime::from_micros(1_800_000_000_000_000_u64.saturating_add_signed(millis * 1000))
    }

    /// What node 1 of `voters` stamps with at `now`, if its wall clock shows `wall` and its log has reached `log`.
    fn stamp(
        clocks: &PeerClocks,
        voters: u64,
        wall: HybridTime,
        log: HybridTime,
        now: Duration,
    ) -> HybridTime {
        let bounds = clocks.bounds(
            ReplicaId::new(1),
            &(1..=voters).map(ReplicaId::new).collect(),
            LocalClocks { wall, log, monotonic: now },
        );
        bounds.map_or(wall, |bounds| bounds.clamp(wall, now))
    }

    /// The clocks of nodes 2, 3, …, which are so many milliseconds off.
    fn peers(errors: &[i64]) -> PeerClocks {
        let mut clocks = PeerClocks::default();
        (2..)
            .zip(errors)
            .for_each(|(node, error)| clocks.record(ReplicaId::new(node), 1, at(*error), None, NOW));
        clocks
    }

    #[test]
    fn minority_of_clocks_cannot_move_the_time() {
        for (voters, own, others, expected) in [
            (1, HOUR, &[][..], HOUR),
            (3, 100, &[0, 0], 100),
            (3, HOUR, &[0, 0], 250),
            (3, -HOUR, &[0, 0], -250),
            (3, 0, &[HOUR, 0], 0),
            (3, 0, &[-HOUR, 0], 0),
            (3, HOUR, &[HOUR, 0], HOUR),
            // Of two known clocks the earlier wins.
            (3, HOUR, &[0], 250),
            (3, 0, &[HOUR], 0),
            (5, HOUR, &[HOUR, 0, 0, 0], 250),
            (5, HOUR, &[HOUR, 0], 250),
            (5, -HOUR, &[-HOUR, 0, 0, 0], -250),
        ] {
            let time = stamp(&peers(others), voters, at(own), at(0), NOW);
            assert_eq!(time, at(expected), "{voters} voters, {own} and {others:?}");
        }
    }

    #[test]
    fn log_decides_between_clocks_without_a_majority() {
        for (voters, log, own, others, expected) in [
            (3, -60_000, 0, &[-HOUR][..], 0),
            (3, -60_000, -HOUR, &[0], -250),
            (5, -60_000, 0, &[-HOUR, 0], 0),
            (5, -60_000, HOUR, &[-HOUR, 0], 250),
            // The slow clock is closer to the log, which may have jumped.
            (3, 60_000, 0, &[HOUR], 0),
            (3, 60_000, HOUR, &[0], 250),
            // A majority says that the log has jumped.
            (3, HOUR, HOUR, &[0, 0], 250),
            // The cluster was down for longer than the clock is behind.
            (3, -2 * HOUR, 0, &[-HOUR], 250 - HOUR),
        ] {
            let time = stamp(&peers(others), voters, at(own), at(log), NOW);
            assert_eq!(time, at(expected), "{voters} voters, log at {log}, {own} and {others:?}");
        }
    }

    #[test]
    fn slow_message_does_not_set_an_estimate_back() {
        let mut clocks = PeerClocks::default();
        let limit = |clocks: &PeerClocks| stamp(clocks, 2, at(60_000), at(0), NOW);
        clocks.record(ReplicaId::new(2), 1, at(0), Some(Duration::ZERO), NOW);
        clocks.record(ReplicaId::new(2), 1, at(-9000), None, NOW);
        clocks.record(ReplicaId::new(2), 1, at(-900), Some(Duration::from_secs(1)), NOW);
        assert_eq!(limit(&clocks), at(250));
        clocks.record(ReplicaId::new(2), 1, at(-5000), Some(Duration::from_millis(10)), NOW);
        assert_eq!(limit(&clocks), at(-4740), "a prompt response proves that the clock was set back");
    }

    #[test]
    fn wrong_clock_of_a_dead_node_forms_no_majority() {
        let mut clocks = peers(&[0, 60_000]);
        let later = NOW + OUTLIER_LIFETIME;
        clocks.drop_silent_outliers(at(2000), later);
        assert_eq!(stamp(&clocks, 3, at(62_000), at(0), later), at(2250));
    }
}
