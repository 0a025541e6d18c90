//! Keeps a persistent error from flooding the server log. It is logged once, and then rarely, with a count.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use super::errors::Activity;

/// The minimum time between two log lines for an activity that keeps failing.
const REPEAT_INTERVAL: Duration = Duration::from_secs(600);
/// The minimum time between two log lines for an activity that has succeeded in between, so that a flapping store is reported as one
/// problem.
const FLAPPING_INTERVAL: Duration = Duration::from_secs(60);

/// When each failing activity was last logged.
#[derive(Debug, Default)]
pub(super) struct LogThrottle(Mutex<BTreeMap<Activity, LastLine>>);

#[derive(Debug)]
struct LastLine {
    /// When the line was logged, on the monotonic clock.
    at: Duration,
    /// Failures since then.
    suppressed: u64,
    failing: bool,
}

impl LogThrottle {
    /// Records a failure. If it should be logged, returns the number of failures since the last log line, including this one.
    pub(super) fn fails(&self, part: Activity, now: Duration) -> Option<u64> {
        let mut parts = self.0.lock();
        let Some(last) = parts.get_mut(&part) else {
            parts.insert(part, LastLine { at: now, suppressed: 0, failing: true });
            return Some(1);
        };
        last.suppressed += 1;
        let pause = if last.failing { REPEAT_INTERVAL } else { FLAPPING_INTERVAL };
        last.failing = true;
        if now.saturating_sub(last.at) < pause {
            return None;
        }
        last.at = now;
        Some(std::mem::take(&mut last.suppressed))
    }

    /// Records a success. Returns whether the activity was failing.
    pub(super) fn succeeds(&self, part: Activity) -> bool {
        let mut parts = self.0.lock();
        parts.get_mut(&part).is_some_and(|last| std::mem::take(&mut last.failing))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn persistent_error_is_logged_rarely_with_a_count() {
        let throttle = LogThrottle::default();
        let at = Duration::from_secs;
        // Twice at each attempt, one attempt a second.
        let lines: Vec<_> = (0..1201)
            .flat_map(|second| [second; 2])
            .filter_map(|second| Some((second, throttle.fails(Activity::Closing, at(second))?)))
            .collect();
        assert_eq!(lines, [(0, 1), (600, 1200), (1200, 1200)]);
        assert_eq!(
            throttle.fails(Activity::Store, at(1200)),
            Some(1),
            "each activity is throttled separately"
        );

        assert!(throttle.succeeds(Activity::Closing) && !throttle.succeeds(Activity::Closing));
        assert_eq!(throttle.fails(Activity::Closing, at(1201)), None, "it comes and goes");
        assert!(throttle.succeeds(Activity::Closing));
        assert_eq!(throttle.fails(Activity::Closing, at(1300)), Some(3));
    }
}
