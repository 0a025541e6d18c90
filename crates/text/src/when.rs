//! Parses and formats points in time, such as `2026-11-21T14:29:59Z`, `-15m`, `now` or microseconds since 1970.
//!
//! ```
//! use duramen_text::when;
//! use duramen_types::HybridTime;
//!
//! let now = HybridTime::from_micros(1_763_735_399_000_000);
//! assert_eq!(when::format(now), "2025-11-21T14:29:59Z");
//! let earlier = when::parse("-15m", now)?;
//! assert_eq!(when::format(earlier), "2025-11-21T14:14:59Z");
//! # Ok::<(), when::Error>(())
//! ```

mod unit;

use std::time::Duration;

use duramen_types::HybridTime;
use jiff::Timestamp;

pub use self::unit::Unit;

/// The error for text that is not a valid time. Its message lists the accepted formats.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid time{reason}; use a time like 2026-11-21T14:29:59Z{others}")]
pub struct Error {
    text: String,
    /// The accepted formats other than RFC 3339.
    others: &'static str,
    /// The specific cause with a leading colon, or an empty string if there is none.
    reason: String,
}

/// The smallest number that is accepted as microseconds since 1970, which is a time in 2001. A smaller number is most likely in seconds or
/// milliseconds, and no Duramen data is that old.
const MIN_NUMERIC_MICROS: u64 = 1_000_000_000_000_000;

/// Parses a point in time. The accepted formats are RFC 3339 with a time zone, `now`, a duration before `now` (such as `-15m`, `-1h30m` or
/// `-2days`), and microseconds since 1970, as in a node's responses.
///
/// Fractions of a microsecond are truncated. Times in the future are accepted, so a caller that needs a past time must check that.
pub fn parse(text: &str, now: HybridTime) -> Result<HybridTime, Error> {
    let text = text.trim();
    if text == "now" {
        return Ok(now);
    }
    if let Some(ago) = text.strip_prefix('-') {
        let ago = humantime::parse_duration(ago).map_err(|error| invalid_time(text, error.to_string()))?;
        return match u64::try_from(ago.as_micros()) {
            Ok(ago) if ago <= now.as_micros() => Ok(now.before(std::time::Duration::from_micros(ago))),
            _ => Err(invalid_time(text, "it is before 1970")),
        };
    }
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return match text.parse::<u64>() {
            Ok(micros) if micros >= MIN_NUMERIC_MICROS => Ok(HybridTime::from_micros(micros)),
            Ok(_) => Err(invalid_time(
                text,
                "the number is too small to be microseconds since 1970 (it may be seconds or milliseconds)",
            )),
            Err(error) => Err(invalid_time(text, error.to_string())),
        };
    }
    // Discard jiff's error, which describes the expected digits and not the expected time format.
    let timestamp: Timestamp = text.parse().map_err(|_| invalid_time(text, without_zone(text)))?;
    match u64::try_from(timestamp.as_microsecond()) {
        Ok(micros) => Ok(HybridTime::from_micros(micros)),
        Err(_) => Err(invalid_time(text, "it is before 1970")),
    }
}

/// Parses a record timestamp into milliseconds since 1970. The text is that number, or RFC 3339 with a time zone.
pub fn parse_millis(text: &str) -> Result<i64, Error> {
    let text = text.trim();
    if let Ok(millis) = text.parse() {
        return Ok(millis);
    }
    let others = " or milliseconds since 1970";
    let timestamp: Timestamp =
        text.parse().map_err(|_| Error { others, ..invalid_time(text, without_zone(text)) })?;
    Ok(timestamp.as_millisecond())
}

fn without_zone(text: &str) -> &'static str {
    let is_local = text.parse::<jiff::civil::DateTime>().is_ok();
    if is_local { "it has no time zone (add Z for UTC)" } else { "" }
}

/// Formats a time as RFC 3339 in UTC with microsecond precision, which [`parse`] reads back exactly. A time after the year 9999 is
/// formatted as a plain number.
pub fn format(time: HybridTime) -> String {
    let timestamp =
        i64::try_from(time.as_micros()).ok().and_then(|micros| Timestamp::from_microsecond(micros).ok());
    timestamp.map_or_else(|| time.to_string(), |timestamp| timestamp.to_string())
}

/// Formats a record timestamp, in milliseconds since 1970, as RFC 3339 in UTC. A value out of that range is formatted as a plain number.
pub fn format_millis(millis: i64) -> String {
    Timestamp::from_millisecond(millis).map_or_else(|_| millis.to_string(), |timestamp| timestamp.to_string())
}

/// Formats a duration for people, such as "7 days" or "1h 30m".
pub fn format_duration(duration: Duration) -> String {
    let text = humantime::format_duration(duration).to_string();
    let parts = text.split(' ').map(|part| {
        let unit = part.find(|c: char| !c.is_ascii_digit()).unwrap_or(part.len());
        let (number, unit) = part.split_at(unit);
        // Put a space before a unit that is a word, but not before an abbreviation.
        if ["day", "month", "year"].iter().any(|word| unit.starts_with(word)) {
            format!("{number} {unit}")
        } else {
            part.to_owned()
        }
    });
    parts.collect::<Vec<_>>().join(" ")
}

/// Formats a duration in whole seconds as a user would type it, with days as the largest unit, such as "45d 6h".
pub fn format_days(duration: Duration) -> String {
    const DAY: u64 = 24 * 3600;
    let rest = Duration::from_secs(duration.as_secs() % DAY);
    match duration.as_secs() / DAY {
        0 => format_duration(rest),
        days if rest.is_zero() => format!("{days}d"),
        days => format!("{days}d {}", format_duration(rest)),
    }
}

fn invalid_time(text: &str, reason: impl Into<String>) -> Error {
    let reason = reason.into();
    let reason = if reason.is_empty() { reason } else { format!(": {reason}") };
    // Untrusted input may be long, so the error shows only its beginning.
    Error { text: text.chars().take(80).collect(), others: ", -15m, now or microseconds since 1970", reason }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const NOW: HybridTime = HybridTime::from_micros(1_763_735_399_123_456);

    #[test]
    fn duration_has_a_space_before_word_units() {
        let format = |seconds| format_duration(Duration::from_secs(seconds));
        assert_eq!(format(7 * 86_400), "7 days");
        assert_eq!(format(86_400 + 5400), "1 day 1h 30m");
        assert_eq!(format(32_000_000), "1 year 5 days 2h 53m 20s");
        assert_eq!(format(0), "0s");
        assert_eq!(format_duration(Duration::from_millis(1500)), "1s 500ms");
    }

    fn micros(text: &str) -> u64 {
        parse(text, NOW).unwrap().as_micros()
    }

    #[test]
    fn rfc_3339_is_parsed_in_any_time_zone() {
        assert_eq!(micros("2025-11-21T14:29:59Z"), 1_763_735_399_000_000);
        assert_eq!(micros("2025-11-21T16:29:59.5+02:00"), 1_763_735_399_500_000);
        assert_eq!(micros("2025-11-21 14:29:59.000001Z"), 1_763_735_399_000_001);
        assert_eq!(micros("1970-01-01T00:00:00Z"), 0);
    }

    #[test]
    fn number_is_parsed_as_microseconds() {
        assert_eq!(micros("1763735399000001"), 1_763_735_399_000_001);
        assert_eq!(micros(&NOW.to_string()), NOW.as_micros());
        for (text, part) in [
            ("1763735399", "milliseconds"),
            ("1763735399123", "milliseconds"),
            ("0", "milliseconds"),
            ("99999999999999999999", "too large"),
        ] {
            let message = parse(text, NOW).unwrap_err().to_string();
            assert!(message.contains(part), "{text:?} gave {message}");
        }
    }

    #[test]
    fn relative_time_counts_back_from_now() {
        assert_eq!(micros("now"), NOW.as_micros());
        assert_eq!(micros("-15m"), NOW.as_micros() - 900_000_000);
        assert_eq!(micros("-1h30m"), NOW.as_micros() - 5_400_000_000);
        assert_eq!(micros("-2days"), NOW.as_micros() - 2 * 86_400_000_000);
        assert_eq!(micros("-0s"), NOW.as_micros());
    }

    #[test]
    fn invalid_time_is_rejected_with_the_accepted_formats() {
        // `None` means that the error gives no specific cause, and an empty string accepts any cause.
        for (text, cause) in [
            ("", None),
            ("-", Some("")),
            ("-15", Some("time unit needed")),
            ("15m", None),
            ("yesterday", None),
            ("10 minutes ago", None),
            ("2025-11-21T14:29:59", Some("zone")),
            ("2025-02-30T00:00:00Z", None),
            ("1969-12-31T23:59:59Z", Some("1970")),
            ("-600years", Some("1970")),
            ("-99999999999999999999s", Some("")),
        ] {
            let error = parse(text, NOW).unwrap_err();
            let message = error.to_string();
            assert_eq!(error.reason.is_empty(), cause.is_none(), "{message}");
            assert!(error.reason.contains(cause.unwrap_or_default()), "{message}");
            assert!(message.contains(&format!("{text:?}")) && message.contains(&error.reason), "{message}");
            for accepted in ["2026-11-21T14:29:59Z", "-15m", "now", "microseconds"] {
                assert!(message.contains(accepted), "{message}");
            }
        }
    }

    #[test]
    fn timestamps_are_milliseconds_or_rfc_3339() {
        assert_eq!(parse_millis("1517363399650"), Ok(1_517_363_399_650));
        assert_eq!(parse_millis("-1"), Ok(-1));
        assert_eq!(parse_millis("2018-01-31T01:49:59.650Z"), Ok(1_517_363_399_650));
        for (text, part) in [("soon", "milliseconds"), ("2018-01-31T01:49:59", "zone")] {
            let message = parse_millis(text).unwrap_err().to_string();
            assert!(message.contains(part) && !message.contains("-15m"), "{message}");
        }
    }

    proptest! {
        #[test]
        fn formatted_time_round_trips(micros in 0_u64..253_402_300_799_000_000) {
            let time = HybridTime::from_micros(micros);
            prop_assert_eq!(parse(&format(time), NOW).unwrap(), time);
        }

        #[test]
        fn parsing_never_panics(text in "\\PC*") {
            let _ = parse(&text, NOW);
            let _ = parse(&format!("-{text}"), NOW);
            let _ = parse_millis(&text);
        }
    }
}
