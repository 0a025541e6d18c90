//! Tests of clock jumps, and of clients that push the clock forward.

use parking_lot::Mutex;

use super::*;

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// A wall clock and a monotonic clock that the test sets.
#[derive(Debug)]
struct ManualClock(Mutex<(HybridTime, Duration)>);

impl ManualClock {
    fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new((HybridTime::ZERO.after(20_000 * DAY), Duration::from_secs(7)))))
    }

    fn pass(&self, time: Duration) {
        let mut clocks = self.0.lock();
        *clocks = (clocks.0.after(time), clocks.1 + time);
    }

    fn jump(&self, ahead: Duration) {
        let mut clocks = self.0.lock();
        clocks.0 = clocks.0.after(ahead);
    }

    fn set_back(&self, by: Duration) {
        let mut clocks = self.0.lock();
        clocks.0 = clocks.0.before(by);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> HybridTime {
        self.0.lock().0
    }

    fn monotonic(&self) -> Duration {
        self.0.lock().1
    }
}

#[test]
fn jump_ages_records_only_after_a_day() {
    let clock = ManualClock::new();
    let mut age = Age::new(Arc::clone(&clock) as _, clock.now());
    clock.pass(HOUR);
    assert_eq!(age.now(), clock.now());
    clock.jump(60 * DAY);
    for _ in 0..24 {
        assert_eq!(age.now(), clock.now().before(60 * DAY));
        clock.pass(HOUR);
    }
    clock.pass(HOUR);
    assert_eq!(age.now(), clock.now(), "it has stood for a day");
    clock.set_back(60 * DAY);
    assert_eq!(age.now(), clock.now(), "nothing grows old by a time that has not come");
}

#[test]
fn jump_during_downtime_does_not_age_records() {
    let clock = ManualClock::new();
    let last = clock.now();
    clock.pass(HOUR);
    clock.jump(60 * DAY);
    let mut age = Age::new(Arc::clone(&clock) as _, last);
    assert_eq!(age.now(), last);
    clock.pass(HOUR);
    assert_eq!(age.now(), last.after(HOUR));
    let mut fresh = Age::new(Arc::clone(&clock) as _, HybridTime::ZERO);
    assert_eq!(fresh.now(), clock.now(), "an empty log has nothing to say");
}

#[test]
fn large_jump_is_followed_only_after_a_minute() {
    const SECOND: Duration = Duration::from_secs(1);
    let clock = ManualClock::new();
    let hybrid = HybridClock::new(Arc::clone(&clock) as _);
    let stamp = || hybrid.stamp(HybridTime::ZERO);
    for _ in 0..3 {
        clock.jump(60 * DAY);
        for _ in 0..59 {
            assert_eq!(stamp(), clock.now().before(60 * DAY));
            assert!(hybrid.observe(clock.now()).is_err(), "nor on the word of others");
            clock.pass(SECOND);
        }
        clock.set_back(60 * DAY);
        assert_eq!(stamp(), clock.now(), "as if nothing had been");
        clock.pass(HOUR);
    }
    clock.jump(60 * DAY);
    stamp();
    clock.pass(60 * SECOND);
    assert_eq!(stamp(), clock.now(), "it has stood for a minute");
    // Neither days of idleness nor a small jump cause a delay.
    clock.pass(9 * DAY);
    assert_eq!(stamp(), clock.now());
    clock.jump(HOUR);
    assert_eq!(stamp(), clock.now(), "a small one");
}

#[test]
fn clients_cannot_push_the_clock_in_small_steps() {
    let clock = ManualClock::new();
    let hybrid = HybridClock::new(Arc::clone(&clock) as _);
    let begin = clock.now();
    for _ in 0..100 {
        let _ = hybrid.observe(hybrid.latest().max(clock.now()).after(LARGEST_SKEW));
        hybrid.stamp(HybridTime::ZERO);
    }
    assert!(hybrid.latest().since(begin) <= LARGEST_SKEW + Duration::from_millis(1));
    // The limit also holds for a log that is ahead because its clock was wrong.
    hybrid.recover(begin.after(DAY));
    let recovered = hybrid.latest();
    for _ in 0..100 {
        let _ = hybrid.observe(hybrid.latest().after(LARGEST_SKEW));
        hybrid.stamp(HybridTime::ZERO);
    }
    assert!(hybrid.latest().since(recovered) <= LARGEST_SKEW + Duration::from_millis(1));
}

#[test]
fn adopted_time_does_not_raise_the_allowance_for_clients() {
    let clock = HybridClock::new(Arc::new(duramen_types::SystemClock::new()));
    let ahead = clock.cluster_time().after(DAY);
    clock.adopt(ahead);
    assert_eq!(clock.observe(ahead), Ok(()));
    assert!(clock.observe(ahead.after(Duration::from_millis(400))).is_err());
    assert_eq!(clock.latest(), ahead);
}
