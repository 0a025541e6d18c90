//! The node's hybrid clock: one highest time seen, shared by all shards.

mod peer_clocks;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use duramen_types::{Clock, HybridTime};
use parking_lot::Mutex;

pub use self::peer_clocks::PeerClocks;
use self::peer_clocks::{ClockBounds, LocalClocks};

/// A client's time that is further ahead than this is rejected. Adopting it would push every later entry into the future.
pub const LARGEST_SKEW: Duration = Duration::from_millis(500);

/// A log whose time is further ahead of the wall clock than this has been moved by a clock jump.
pub const JUMP_THRESHOLD: Duration = Duration::from_secs(5);

/// If the wall clock jumps ahead by more than [`LARGE_JUMP`] while the node runs, it is followed only after it has stayed there for this long.
/// The log's time can't go back, and state that is a week older than the log's time is dropped.
const JUMP_FOLLOW_DELAY: Duration = Duration::from_secs(60);
const LARGE_JUMP: Duration = Duration::from_secs(24 * 3600);

/// The wall clock and the highest hybrid time that this node has stamped or seen.
#[derive(Debug)]
pub struct HybridClock {
    clock: Arc<dyn Clock>,
    highest: AtomicU64,
    /// The highest time that was recovered at startup.
    recovered: AtomicU64,
    /// The wall time at which the monotonic clock was zero, ignoring jumps that are not followed yet.
    origin: AtomicU64,
    /// When the current jump was first seen, on the monotonic clock. 0 if there is none.
    jumped_at: AtomicU64,
    /// What the other voters' clocks allow; `None` on a single node.
    bounds: Mutex<Option<ClockBounds>>,
}

impl HybridClock {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let origin = clock.now().before(clock.monotonic());
        Self {
            clock,
            highest: AtomicU64::new(0),
            recovered: AtomicU64::new(0),
            origin: AtomicU64::new(origin.as_micros()),
            jumped_at: AtomicU64::new(0),
            bounds: Mutex::new(None),
        }
    }

    /// The underlying machine clock.
    pub fn wall(&self) -> &Arc<dyn Clock> {
        &self.clock
    }

    /// The wall clock, kept within 250 ms of the time that a majority of the voters' clocks has reached.
    pub fn cluster_time(&self) -> HybridTime {
        let local = self.clock.now();
        let bounds = *self.bounds.lock();
        bounds.map_or(local, |bounds| bounds.clamp(local, self.clock.monotonic()))
    }

    pub fn local_clocks(&self) -> LocalClocks {
        LocalClocks { wall: self.clock.now(), log: self.latest(), monotonic: self.clock.monotonic() }
    }

    /// Replaces what [`Self::cluster_time`] knows of the other voters' clocks.
    pub fn set_bounds(&self, bounds: Option<ClockBounds>) {
        *self.bounds.lock() = bounds;
    }

    /// How far the log's time is ahead of the cluster's, if that is more than [`JUMP_THRESHOLD`].
    pub fn jump(&self) -> Option<Duration> {
        Some(self.latest().since(self.cluster_time())).filter(|ahead| *ahead > JUMP_THRESHOLD)
    }

    /// The cluster time, ignoring a large forward jump that may be a mistake.
    fn now(&self) -> HybridTime {
        let shown = self.cluster_time();
        let jumped_at = self.jumped_at.load(Ordering::Relaxed);
        // The common case doesn't read the monotonic clock.
        if jumped_at == 0 && shown.since(self.latest()) <= LARGE_JUMP {
            return shown;
        }
        let monotonic = self.clock.monotonic();
        let expected = HybridTime::from_micros(self.origin.load(Ordering::Relaxed)).after(monotonic);
        if shown.since(expected) <= LARGE_JUMP {
            self.jumped_at.store(0, Ordering::Relaxed);
            return shown;
        }
        let micros = u64::try_from(monotonic.as_micros()).unwrap_or(u64::MAX).max(1);
        if jumped_at == 0 {
            tracing::warn!(
                clock = rfc3339(shown),
                expected = rfc3339(expected),
                "the system clock has jumped forward by more than a day; the node will adopt the new time \
                 if it persists for a minute"
            );
            self.jumped_at.store(micros, Ordering::Relaxed);
        } else if Duration::from_micros(micros.saturating_sub(jumped_at)) >= JUMP_FOLLOW_DELAY {
            self.origin.store(shown.before(monotonic).as_micros(), Ordering::Relaxed);
            self.jumped_at.store(0, Ordering::Relaxed);
            return shown;
        }
        expected
    }

    /// Like [`Self::cluster_time`], but it ignores a jump until the log follows it. So it can be compared with the times of entries.
    pub fn followed_time(&self) -> HybridTime {
        self.now().max(self.latest()).min(self.cluster_time())
    }

    /// A new time: later than `last_in_log`, than every stamp and than everything seen.
    pub fn stamp(&self, last_in_log: HybridTime) -> HybridTime {
        let time = HybridTime::stamp(self.now(), last_in_log, self.latest());
        self.highest.fetch_max(time.as_micros(), Ordering::Relaxed);
        time
    }

    /// The highest time stamped or seen.
    pub fn latest(&self) -> HybridTime {
        HybridTime::from_micros(self.highest.load(Ordering::Relaxed))
    }

    /// Adopts a time from this node's own history.
    pub fn recover(&self, time: HybridTime) {
        self.recovered.fetch_max(time.as_micros(), Ordering::Relaxed);
        self.highest.fetch_max(time.as_micros(), Ordering::Relaxed);
    }

    /// Adopts a peer's hybrid time. Unlike [`Self::recover`] it doesn't raise the allowance for clients' times, because a client could
    /// then move two nodes forward in turns.
    pub fn adopt(&self, time: HybridTime) {
        self.highest.fetch_max(time.as_micros(), Ordering::Relaxed);
    }

    /// Merges a time that a client has seen. If it is too far ahead, returns by how much.
    ///
    /// The limit is relative to the wall clock or this node's recovered history, and not to the highest time seen. Otherwise a client could
    /// push this node into the future in small steps. The history counts because a crash may have lost an entry whose time a client already
    /// knows.
    pub fn observe(&self, seen: HybridTime) -> Result<(), Duration> {
        if seen <= self.latest() {
            return Ok(());
        }
        let recovered = HybridTime::from_micros(self.recovered.load(Ordering::Relaxed));
        let ahead = seen.since(self.now().max(recovered));
        if ahead > LARGEST_SKEW {
            return Err(ahead);
        }
        self.highest.fetch_max(seen.as_micros(), Ordering::Relaxed);
        Ok(())
    }
}

/// How long a forward jump of the clock must last before it counts towards the age of records.
const JUMP_TRUST_DELAY: Duration = Duration::from_secs(24 * 3600);

/// The clock for retention by age: the wall clock, ignoring forward jumps of the last day.
///
/// A clock can be wrong for a while, especially just after a boot. Records that were deleted by a wrong clock can't be brought back.
#[derive(Debug, Clone)]
pub struct Age {
    clock: Arc<dyn Clock>,
    /// Samples of the monotonic clock, each with the wall time at which that clock was zero. Both values increase, because an older sample
    /// with a later origin can no longer be the minimum.
    samples: VecDeque<(Duration, HybridTime)>,
}

impl Age {
    /// Starts the clock at `last`, which is the latest time in the log and the only evidence of how long the node was down. That time is
    /// trusted, so a jump that outlasts a restart of the node is trusted too.
    pub fn new(clock: Arc<dyn Clock>, last: HybridTime) -> Self {
        let mut age = Self { clock, samples: VecDeque::new() };
        let monotonic = age.clock.monotonic();
        if last > HybridTime::ZERO {
            age.sample(monotonic, last);
        }
        age
    }

    fn sample(&mut self, monotonic: Duration, shown: HybridTime) {
        let origin = shown.before(monotonic);
        while self.samples.back().is_some_and(|(_, earlier)| *earlier >= origin) {
            self.samples.pop_back();
        }
        self.samples.push_back((monotonic, origin));
    }

    /// The current time for the age of records. It increases with each call, unless the clock is set back.
    pub fn now(&mut self) -> HybridTime {
        let monotonic = self.clock.monotonic();
        let shown = self.clock.now();
        self.sample(monotonic, shown);
        while let Some((sampled_at, origin)) = self.samples.front() {
            if monotonic.saturating_sub(*sampled_at) <= JUMP_TRUST_DELAY {
                return origin.after(monotonic).min(shown);
            }
            self.samples.pop_front();
        }
        shown
    }
}

/// What an operator is told about a log whose time is `ahead` of the wall clock.
pub fn describe_jump(ahead: Duration) -> String {
    format!(
        "log time is {} s ahead of the system clock, because a clock was ahead earlier or is behind now. \
         Recent records cannot be restored by timestamp (runbook, \"Log time ahead\")",
        ahead.as_secs()
    )
}

/// Formats a time as RFC 3339 in UTC, with microseconds. A time beyond the year 9999 is printed as a number.
pub fn rfc3339(time: HybridTime) -> String {
    let instant = i64::try_from(time.as_micros()).ok();
    let instant = instant.and_then(|micros| jiff::Timestamp::from_microsecond(micros).ok());
    instant.map_or_else(|| time.to_string(), |instant| instant.to_string())
}

#[cfg(test)]
mod tests;
