//! Cron expressions with seconds and an optional year, in UTC.

use chrono::{DateTime, Utc};
use croner::parser::{CronParser, Seconds};
use duramen_types::HybridTime;

/// A recurring schedule.
#[derive(Debug, Clone)]
pub struct Cron(croner::Cron);

impl Cron {
    /// Parses an expression with the fields second, minute, hour, day, month, weekday and an optional year, or returns `None` if it is
    /// invalid. A date must match both the day of the month and the weekday.
    pub fn parse(text: &str) -> Option<Self> {
        let parser = CronParser::builder().seconds(Seconds::Required).dom_and_dow(true).build();
        parser.parse(text).ok().map(Self)
    }

    /// The first occurrence after `time`, if there is one.
    pub fn next_after(&self, time: HybridTime) -> Option<HybridTime> {
        // Truncate to whole seconds, because the library would carry the fraction over into its result.
        let time = DateTime::<Utc>::from_timestamp(i64::try_from(time.as_micros() / 1_000_000).ok()?, 0)?;
        let next = self.0.find_next_occurrence(&time, false).ok()?;
        u64::try_from(next.timestamp_micros()).ok().map(HybridTime::from_micros)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn micros(time: &str) -> HybridTime {
        let time: jiff::Timestamp = time.parse().unwrap();
        HybridTime::from_micros(u64::try_from(time.as_microsecond()).unwrap())
    }

    #[test]
    fn next_after_returns_the_following_occurrence() {
        // 2026-01-01 is a Thursday.
        for (expression, time, next) in [
            ("0 0 * * * *", "2026-01-01T00:00:00Z", "2026-01-01T01:00:00Z"),
            ("0 0 * * * *", "2026-01-01T00:59:59.999999Z", "2026-01-01T01:00:00Z"),
            ("*/5 * * * * *", "2026-01-01T00:00:03.5Z", "2026-01-01T00:00:05Z"),
            ("0 30 2 * * Mon-Fri", "2026-01-02T02:30:00Z", "2026-01-05T02:30:00Z"),
            ("0 0 0 1 * Mon", "2026-01-01T00:00:00Z", "2026-06-01T00:00:00Z"),
            ("0 0 0 L * *", "2026-02-01T00:00:00Z", "2026-02-28T00:00:00Z"),
            ("0 0 0 1 1 * 2030", "2026-01-01T00:00:00Z", "2030-01-01T00:00:00Z"),
            ("@daily", "2026-01-01T10:00:00Z", "2026-01-02T00:00:00Z"),
        ] {
            let cron = Cron::parse(expression).expect(expression);
            assert_eq!(cron.next_after(micros(time)), Some(micros(next)), "{expression}");
        }
    }

    #[test]
    fn next_after_is_none_for_a_past_schedule() {
        let past = Cron::parse("0 0 0 1 1 * 2020").unwrap();
        assert_eq!(past.next_after(micros("2026-01-01T00:00:00Z")), None);
    }

    #[test]
    fn parse_rejects_malformed_or_five_field_expressions() {
        for wrong in ["", "hourly", "0 * * * *", "60 * * * * *", "0 0 0 1 1 * 2030 0"] {
            assert!(Cron::parse(wrong).is_none(), "{wrong:?}");
        }
    }
}
