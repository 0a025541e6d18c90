//! The units of numeric timestamps: seconds, milliseconds, microseconds or nanoseconds since 1970.

use std::fmt;

/// The unit of a numeric timestamp, counted from 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    Seconds,
    Milliseconds,
    Microseconds,
    Nanoseconds,
}

impl fmt::Display for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Seconds => "seconds",
            Self::Milliseconds => "milliseconds",
            Self::Microseconds => "microseconds",
            Self::Nanoseconds => "nanoseconds",
        })
    }
}

impl Unit {
    /// Guesses the unit in which the number is a time between 1973 and 5138. Returns `None` for smaller numbers, which are ambiguous.
    pub fn likely(number: &str) -> Option<Self> {
        match Self::Milliseconds.millis(number)?.unsigned_abs() {
            0..100_000_000 => None,
            100_000_000..100_000_000_000 => Some(Self::Seconds),
            100_000_000_000..100_000_000_000_000 => Some(Self::Milliseconds),
            100_000_000_000_000..100_000_000_000_000_000 => Some(Self::Microseconds),
            _ => Some(Self::Nanoseconds),
        }
    }

    /// Whether the number looks like a date, such as 20171101 or 20171101120000. As milliseconds, these would be implausible times in 1970
    /// and 2609.
    pub fn is_date(number: &str) -> bool {
        let is_long = matches!(number.len(), 8 | 14) && number.bytes().all(|byte| byte.is_ascii_digit());
        let date = |day| jiff::civil::Date::strptime("%Y%m%d", day).is_ok_and(|date| date.year() >= 1900);
        is_long && number.get(..8).is_some_and(date)
    }

    /// Parses a whole number of milliseconds in any decimal notation, such as `1509575121000.0`. Returns `None` if it has a fractional
    /// part.
    pub fn whole_millis(number: &str) -> Option<i64> {
        let is_whole = number.parse::<f64>().is_ok_and(|number| number.fract() == 0.0);
        if is_whole { Self::Milliseconds.millis(number) } else { None }
    }

    /// Converts a decimal number in this unit, such as `1509575121.648` or `-1.5e9`, to milliseconds since 1970, rounding down. Returns
    /// `None` if the text is not a number or is out of range.
    pub fn millis(self, number: &str) -> Option<i64> {
        let (digits, exponent) = match number.split_once(['e', 'E']) {
            Some((digits, exponent)) => (digits, exponent.parse::<i32>().ok()?),
            None => (number, 0),
        };
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        let is_number = |digits: &str| !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        if !is_number(whole.strip_prefix('-').unwrap_or(whole))
            || (digits.contains('.') && !is_number(fraction))
        {
            return None;
        }
        let number: i128 = format!("{whole}{fraction}").parse().ok()?;
        let shift = match self {
            Self::Seconds => 3,
            Self::Milliseconds => 0,
            Self::Microseconds => -3,
            Self::Nanoseconds => -6,
        };
        let power = exponent.checked_add(shift)?.checked_sub(i32::try_from(fraction.len()).ok()?)?;
        let factor = 10_i128.checked_pow(power.unsigned_abs())?;
        let millis = if power < 0 { number.div_euclid(factor) } else { number.checked_mul(factor)? };
        i64::try_from(millis).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_millis_accepts_any_decimal_notation() {
        for number in ["1509575121000", "1509575121000.0", "1.509575121e12"] {
            assert_eq!(Unit::whole_millis(number), Some(1_509_575_121_000), "{number}");
        }
        assert_eq!((Unit::whole_millis("1.5"), Unit::whole_millis("x")), (None, None));
    }

    #[test]
    fn is_date_recognises_compact_dates() {
        for (number, expected) in [
            ("20171101", true),
            ("20171101120000", true),
            ("20171301", false),
            ("10000000", false),
            ("1517363399650", false),
            ("-2017110", false),
        ] {
            assert_eq!(Unit::is_date(number), expected, "{number}");
        }
    }

    #[test]
    fn every_unit_converts_to_milliseconds() {
        use Unit::{Microseconds, Milliseconds, Nanoseconds, Seconds};
        for (unit, number, expected) in [
            (Seconds, "1509575121", Some(1_509_575_121_000)),
            (Seconds, "1509575121.648", Some(1_509_575_121_648)),
            (Seconds, "1509575121.6489", Some(1_509_575_121_648)),
            (Seconds, "1.509575121648e9", Some(1_509_575_121_648)),
            (Seconds, "-0.0005", Some(-1)),
            (Milliseconds, "-5", Some(-5)),
            (Milliseconds, "9007199254740993", Some(9_007_199_254_740_993)),
            (Microseconds, "1509575121648999", Some(1_509_575_121_648)),
            (Nanoseconds, "1509575121648999999", Some(1_509_575_121_648)),
            (Seconds, "9223372036854775807", None),
            (Seconds, "1e99", None),
            (Seconds, "1e-99", None),
            (Seconds, "", None),
            (Seconds, "-", None),
            (Seconds, "1.", None),
            (Seconds, ".5", None),
            (Seconds, "+5", None),
            (Seconds, "2017-11-01", None),
        ] {
            assert_eq!(unit.millis(number), expected, "{number} {unit}");
        }
    }

    #[test]
    fn likely_unit_follows_from_the_magnitude() {
        use Unit::{Microseconds, Milliseconds, Nanoseconds, Seconds};
        for (number, expected) in [
            ("0", None),
            ("17", None),
            ("1509575121", Some(Seconds)),
            ("1509575121.648", Some(Seconds)),
            ("1509575121648", Some(Milliseconds)),
            ("1509575121648000", Some(Microseconds)),
            ("1509575121648000000", Some(Nanoseconds)),
        ] {
            assert_eq!(Unit::likely(number), expected, "{number}");
        }
    }
}
