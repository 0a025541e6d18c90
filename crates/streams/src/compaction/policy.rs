//! When a pass is due, whether its image is worth writing, and which marks it keeps. There is no I/O here.

use std::time::Duration;

use duramen_types::HybridTime;
use duramen_types::compaction::Mark;
use duramen_types::kafka::TopicConfig;
use duramen_types::kafka::settings::{DELETE_RETENTION_MS, MAX_COMPACTION_LAG_MS, MIN_COMPACTION_LAG_MS};

use crate::topics::settings::number;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// The age that a record must have before it is compacted. This and `MIN_DIRTY_BYTES` stand in for Kafka's active segment, unless a topic's
/// segments are shorter or smaller.
const MIN_RECORD_AGE: Duration = Duration::from_secs(300);
const MIN_DIRTY_BYTES: u64 = 16 << 20;
/// Images below this size need not pay for themselves, up to the daily total.
const SMALL_IMAGE_BYTES: u64 = 1 << 20;
const DAILY_SMALL_IMAGE_BYTES: u64 = 16 << 20;
/// How often `max.compaction.lag.ms` can force an image that doesn't pay.
const FORCED_IMAGE_INTERVAL: Duration = DAY.saturating_mul(7);
pub(super) const MAX_POSTPONEMENT: Duration = DAY.saturating_mul(30);
const MAX_MARKS: usize = 32;

/// A topic's compaction settings.
#[derive(Debug, Clone, Copy)]
pub(super) struct Policy {
    pub(super) delete_retention: Duration,
    /// A record is compacted only if it has both of these ages.
    pub(super) min_age: Duration,
    pub(super) min_lag: Duration,
    max_lag: Duration,
    segment_age: Duration,
    min_dirty_bytes: u64,
    min_dirty_ratio: f64,
}

/// The work that a pass would have.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Backlog {
    pub(super) image_bytes: u64,
    /// The batches after the image that are old enough.
    pub(super) dirty_bytes: u64,
    pub(super) expired_tombstone_bytes: u64,
    /// An image batch combines many appends, so only a pass lets erasure remove the trimmed ones.
    pub(super) has_trimmed_records: bool,
    /// The age of the oldest of those batches, tombstones and records.
    pub(super) age: Duration,
}

/// What a scan has found. Sizes are uncompressed, except those of aborted batches, which count as removed.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Savings {
    pub(super) input_bytes: u64,
    pub(super) removed_bytes: u64,
    /// These need an image, because their age starts with it.
    pub(super) has_new_tombstones: bool,
}

impl Savings {
    pub(super) const fn image_bytes(&self) -> u64 {
        self.input_bytes - self.removed_bytes
    }
}

/// The small images that one stream has got on the day that began at `since`.
#[derive(Debug, Default)]
pub(super) struct SmallImages {
    since: HybridTime,
    bytes: u64,
}

impl SmallImages {
    /// Counts an image if it is exempt. Otherwise returns how long it would have to wait for that.
    pub(super) fn admit(&mut self, bytes: u64, now: HybridTime) -> Option<Duration> {
        if bytes >= SMALL_IMAGE_BYTES {
            return Some(Duration::MAX);
        }
        if now.since(self.since) >= DAY {
            *self = Self { since: now, bytes: 0 };
        }
        self.bytes += bytes;
        (self.bytes > DAILY_SMALL_IMAGE_BYTES).then(|| self.since.after(DAY).since(now))
    }
}

impl Policy {
    pub(super) fn of(topic: &TopicConfig) -> Self {
        let duration = |name| Duration::from_millis(number(topic, name));
        let max_lag = duration(MAX_COMPACTION_LAG_MS);
        let segment_age = duration("segment.ms");
        Self {
            delete_retention: duration(DELETE_RETENTION_MS),
            min_age: MIN_RECORD_AGE.min(segment_age).min(max_lag),
            min_lag: duration(MIN_COMPACTION_LAG_MS),
            max_lag,
            segment_age,
            min_dirty_bytes: MIN_DIRTY_BYTES.min(number(topic, "segment.bytes")),
            min_dirty_ratio: number(topic, "min.cleanable.dirty.ratio"),
        }
    }

    pub(super) fn is_due(&self, backlog: Backlog) -> bool {
        let dirty = backlog.dirty_bytes + backlog.expired_tombstone_bytes;
        let reaches_ratio =
            dirty as f64 >= self.min_dirty_ratio * (backlog.image_bytes + backlog.dirty_bytes) as f64;
        let fills_segment = dirty > self.min_dirty_bytes || backlog.age >= self.segment_age;
        (dirty > 0 || backlog.has_trimmed_records)
            && (backlog.age >= self.max_lag || (reaches_ratio && fills_segment))
    }

    /// How long the pass should be postponed; `None` if it should write. The archive keeps every image for the whole retention window,
    /// and forever without one.
    pub(super) fn postponement(
        &self,
        savings: Savings,
        backlog: Backlog,
        image_age: Duration,
        has_window: bool,
    ) -> Option<Duration> {
        let (numerator, denominator) = if has_window { (1, 3) } else { (4, 5) };
        if savings.removed_bytes * denominator >= savings.input_bytes * numerator {
            return None;
        }
        let until_forced =
            self.max_lag.saturating_sub(backlog.age).max(FORCED_IMAGE_INTERVAL.saturating_sub(image_age));
        if !until_forced.is_zero() {
            return Some(until_forced.min(MAX_POSTPONEMENT));
        }
        let is_forced = has_window
            && (savings.removed_bytes > 0 || savings.has_new_tombstones || backlog.has_trimmed_records);
        (!is_forced).then_some(FORCED_IMAGE_INTERVAL)
    }
}

/// Makes room for one more mark. Of those up to `expired`, no limit needs any but the last. Dropping a mark only delays removals.
pub(super) fn thin_marks(marks: &mut Vec<Mark>, expired: HybridTime) {
    marks.drain(..marks.partition_point(|mark| mark.finished <= expired).saturating_sub(1));
    while marks.len() >= MAX_MARKS {
        let closest =
            (1..marks.len() - 1).min_by_key(|at| marks[at + 1].finished.since(marks[at - 1].finished));
        marks.remove(closest.unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {
    use duramen_types::Offset;

    use super::*;

    fn policy(settings: &[(&str, &str)]) -> Policy {
        let settings = settings.iter().map(|(name, value)| (name.to_string(), value.to_string()));
        Policy::of(&TopicConfig { partitions: 1, settings: settings.collect() })
    }

    #[test]
    fn pass_is_due_by_ratio_size_and_age() {
        let lag = [("max.compaction.lag.ms", "86400000")];
        for (case, settings, [image, dirty, tombstones], days, is_due) in [
            ("large and half dirty", &[][..], [17, 17, 0], 0, true),
            ("below the ratio", &[], [18, 17, 0], 99, false),
            ("a lower ratio", &[("min.cleanable.dirty.ratio", "0.1")], [99, 17, 0], 0, true),
            ("small and young", &[], [0, 16, 0], 6, false),
            ("small and old", &[], [0, 1, 0], 7, true),
            ("small segments", &[("segment.bytes", "1000")], [0, 1, 0], 0, true),
            ("only tombstones", &[], [2, 0, 1], 7, true),
            ("overdue", &lag, [99, 1, 0], 1, true),
            ("nothing to do", &lag, [99, 0, 0], 9, false),
        ] {
            let backlog = Backlog {
                image_bytes: image << 20,
                dirty_bytes: dirty << 20,
                has_trimmed_records: false,
                expired_tombstone_bytes: tombstones << 20,
                age: DAY * days,
            };
            assert_eq!(policy(settings).is_due(backlog), is_due, "{case}");
        }
    }

    #[test]
    fn image_must_pay_unless_the_maximum_lag_forces_it() {
        let lag = [("max.compaction.lag.ms", "86400000")];
        for (settings, removed_bytes, image_days, has_window, delay_days) in [
            (&[][..], 34, 0, true, None),
            (&[], 33, 99, true, Some(30)),
            (&[], 80, 0, false, None),
            (&[], 79, 0, false, Some(30)),
            (&lag, 1, 7, true, None),
            (&lag, 1, 5, true, Some(2)),
            (&lag, 0, 7, true, Some(7)),
            (&lag, 1, 7, false, Some(7)),
        ] {
            let savings = Savings { input_bytes: 100, removed_bytes, has_new_tombstones: false };
            let backlog = Backlog { age: DAY, ..Backlog::default() };
            let delay = policy(settings).postponement(savings, backlog, DAY * image_days, has_window);
            assert_eq!(
                delay,
                delay_days.map(|days| DAY * days),
                "{settings:?} {removed_bytes} {image_days} {has_window}"
            );
        }
    }

    /// The design's example: 50 GB of keys, of which 1% is overwritten every day.
    #[test]
    fn archive_of_a_slowly_changing_stream_stays_bounded() {
        const IMAGE: u64 = 50_000_000_000;
        const DAYS: u64 = 3650;
        let policy = policy(&[]);
        let image_days = |has_window| {
            let mut passes = vec![0];
            for day in 1..DAYS {
                let days = day - passes[passes.len() - 1];
                let dirty_bytes = days * IMAGE / 100;
                let backlog = Backlog {
                    image_bytes: IMAGE,
                    dirty_bytes,
                    has_trimmed_records: false,
                    expired_tombstone_bytes: 0,
                    age: DAY * days as u32,
                };
                let savings = Savings {
                    input_bytes: IMAGE + dirty_bytes,
                    removed_bytes: dirty_bytes,
                    has_new_tombstones: false,
                };
                if policy.is_due(backlog)
                    && policy.postponement(savings, backlog, backlog.age, has_window).is_none()
                {
                    passes.push(day);
                }
            }
            passes
        };
        // Dead batches stay for the window of 30 days, and for up to 46 more.
        let passes = image_days(true);
        let stored = |day: u64| {
            let oldest = *passes.iter().rfind(|pass| **pass + 76 <= day).unwrap();
            passes.iter().filter(|pass| (oldest..=day).contains(pass)).count() as u64 * IMAGE
                + (day - oldest) * IMAGE / 100
        };
        assert_eq!((76..DAYS).map(stored).max(), Some(187_500_000_000));
        assert_eq!(((image_days(false).len() as u64 - 1) * IMAGE + DAYS * IMAGE / 100) / 10, 227_500_000_000);
    }

    #[test]
    fn small_images_have_a_daily_limit() {
        let start = HybridTime::ZERO.after(DAY);
        let mut images = SmallImages::default();
        assert_eq!(images.admit(1 << 20, start), Some(Duration::MAX));
        assert!((0..32).all(|_| images.admit(512 << 10, start).is_none()));
        assert_eq!(images.admit(1, start.after(DAY / 4)), Some(DAY * 3 / 4));
        assert_eq!(images.admit(1, start.after(DAY)), None);
    }

    #[test]
    fn frequent_passes_leave_a_mark_that_has_just_expired() {
        let mut marks = Vec::new();
        for minute in 1..10_000 {
            let now = HybridTime::ZERO.after(Duration::from_secs(60 * minute));
            thin_marks(&mut marks, now.before(DAY));
            marks.push(Mark { end: Offset::new(minute), finished: now, tombstone_bytes: 0 });
            assert!(marks.len() <= MAX_MARKS);
            assert!(
                minute <= 1440 || (DAY..DAY * 11 / 10).contains(&now.since(marks[0].finished)),
                "{minute}"
            );
        }
    }
}
