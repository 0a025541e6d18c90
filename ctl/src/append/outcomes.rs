//! The outcomes of the input lines after a failure: which line failed first, and which lines must be sent again.

use std::fmt::Write as _;

use serde_json::{Value, json};

use crate::error::CommandError;

/// The number of line ranges that a message lists before it skips to the last one. The JSON output has all ranges.
const MAX_LISTED_RANGES: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LineOutcome {
    Missing,
    /// The record may have been appended, or may still be.
    Unknown,
    /// The record was appended, but is not in the archive yet.
    NotArchived,
}

/// A range of lines with the same outcome. It may include blank or skipped lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LineRange {
    outcome: LineOutcome,
    first: u64,
    /// `None` means that the range extends to the end of the input.
    last: Option<u64>,
}

/// The outcomes of the input lines, which must be recorded in line order.
#[derive(Debug, Default)]
pub struct LineOutcomes {
    failed: Vec<LineRange>,
    /// Whether a line was appended after the last range in `failed`, so that this range can't be extended.
    is_range_closed: bool,
    first: Option<CommandError>,
}

impl LineOutcomes {
    pub const fn appended(&mut self) {
        self.is_range_closed = true;
    }

    /// Records that a line was not acknowledged. `why` is called only for the first such line.
    pub fn failed(&mut self, line: u64, outcome: LineOutcome, why: impl FnOnce() -> CommandError) {
        self.first.get_or_insert_with(why);
        match self.failed.last_mut() {
            Some(range) if range.outcome == outcome && !self.is_range_closed => range.last = Some(line),
            _ => self.failed.push(LineRange { outcome, first: line, last: Some(line) }),
        }
        self.is_range_closed = false;
    }

    pub const fn has_failed(&self) -> bool {
        self.first.is_some()
    }

    /// Returns the error of the first failed line, if any, extended with the ranges of all failed lines. `unread` is the first line that
    /// was not processed, if the input may have more lines. That line and all later ones count as not appended.
    pub fn into_result(mut self, unread: Option<u64>) -> Result<(), CommandError> {
        let Some(first) = self.first.take() else { return Ok(()) };
        match (self.failed.last_mut(), unread) {
            (Some(range), _) if range.outcome == LineOutcome::Missing && !self.is_range_closed => {
                range.last = None
            }
            (_, Some(first)) => {
                self.failed.push(LineRange { outcome: LineOutcome::Missing, first, last: None })
            }
            (_, None) => {}
        }
        let is_unknown = self.failed.iter().any(|range| range.outcome != LineOutcome::Missing);
        let sentence =
            self.sentence(if first.may_follow_restore() { "were acknowledged" } else { "were appended" });
        Err(first.with_lines(&sentence, self.document(), is_unknown))
    }

    fn sentence(&self, of_others: &str) -> String {
        if let [LineRange { outcome: LineOutcome::Missing, first, last: None }] = self.failed[..] {
            return match first {
                1 => "nothing was appended".to_owned(),
                _ => format!("all lines before line {first} {of_others}, and the rest were not"),
            };
        }
        let summary = [
            ("appended but not yet archived", LineOutcome::NotArchived),
            ("outcome unknown", LineOutcome::Unknown),
            ("not appended", LineOutcome::Missing),
        ]
        .map(|(word, outcome)| {
            Some(self.list(outcome)).filter(|lines| !lines.is_empty()).map(|lines| format!("{word}: {lines}"))
        });
        summary.into_iter().flatten().collect::<Vec<_>>().join("; ")
    }

    fn of(&self, outcome: LineOutcome) -> impl Iterator<Item = &LineRange> {
        self.failed.iter().filter(move |range| range.outcome == outcome)
    }

    /// Formats the ranges with this outcome, such as "lines 2, 4-7, 9 to the end".
    fn list(&self, outcome: LineOutcome) -> String {
        let mut text = String::new();
        let count = self.of(outcome).count();
        for (at, range) in
            self.of(outcome).enumerate().filter(|(at, _)| *at < MAX_LISTED_RANGES || at + 1 == count)
        {
            text.push_str(match at {
                0 => "lines ",
                _ if at < MAX_LISTED_RANGES => ", ",
                _ => ", …, ",
            });
            // Writing to a string can't fail.
            let _ = match range.last {
                Some(last) if last == range.first => write!(text, "{last}"),
                Some(last) => write!(text, "{}-{last}", range.first),
                None => write!(text, "{} to the end", range.first),
            };
        }
        text
    }

    /// Returns the ranges as JSON pairs of first and last line, with `null` for the end of the input.
    fn document(&self) -> Value {
        let ranges =
            |outcome| self.of(outcome).map(|range| json!([range.first, range.last])).collect::<Vec<_>>();
        let mut document =
            json!({ "missing": ranges(LineOutcome::Missing), "unknown": ranges(LineOutcome::Unknown) });
        if self.of(LineOutcome::NotArchived).next().is_some() {
            document["not_archived"] = json!(ranges(LineOutcome::NotArchived));
        }
        document
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::{FAILED, UNKNOWN_OUTCOME};

    /// Builds the error for a pattern with one character per line, starting at line 1: `+` is appended, `-` missing, `?` unknown, `a` not
    /// archived and a space is blank. A final `.` marks the end of the input.
    fn error_for(pattern: &str) -> CommandError {
        let mut outcomes = LineOutcomes::default();
        for (outcome, line) in pattern.chars().zip(1..) {
            let why = || CommandError::failed("x", format!("line {line} fails"), "fix it");
            match outcome {
                '+' => outcomes.appended(),
                '-' => outcomes.failed(line, LineOutcome::Missing, why),
                '?' => outcomes.failed(line, LineOutcome::Unknown, why),
                'a' => outcomes.failed(line, LineOutcome::NotArchived, why),
                _ => {}
            }
        }
        let unread = u64::try_from(pattern.len()).unwrap() + 1;
        outcomes.into_result((!pattern.ends_with('.')).then_some(unread)).unwrap_err()
    }

    /// Returns the part of the message that follows the first failed line's own advice.
    fn summary_of(failure: &CommandError) -> String {
        failure.to_string().split_once("fix it").unwrap().1.to_owned()
    }

    #[test]
    fn error_names_first_failed_line_and_all_ranges() {
        let many = json!([[1, 1], [3, 3], [5, 5], [7, 7], [9, 9], [11, 11], [13, 13], [15, null]]);
        for (pattern, first, missing, unknown, named_lines) in [
            ("--", 1, json!([[1, null]]), json!([]), ""),
            ("++-", 3, json!([[3, null]]), json!([]), "3"),
            ("+- -.", 2, json!([[2, null]]), json!([]), "2"),
            ("+-+", 2, json!([[2, 2], [4, null]]), json!([]), "2 4"),
            ("+-+.", 2, json!([[2, 2]]), json!([]), "2"),
            ("+--+-", 2, json!([[2, 3], [5, null]]), json!([]), "2 3 5"),
            ("+??-", 2, json!([[4, null]]), json!([[2, 3]]), "2 3 4"),
            ("+??.", 2, json!([]), json!([[2, 3]]), "2 3"),
            ("+aa-.", 2, json!([[4, null]]), json!([]), "2 3 4"),
            ("-+-+-+-+-+-+-+", 1, many, json!([]), "1 3 5 7 9 15"),
        ] {
            let failure = error_for(pattern);
            let text = failure.to_string();
            assert!(text.contains(&format!("line {first} fails")), "{pattern}: {text}");
            let document = failure.document();
            assert_eq!(document["lines"]["missing"], missing, "{pattern}");
            assert_eq!(document["lines"]["unknown"], unknown, "{pattern}");
            let summary = summary_of(&failure);
            let numbers: Vec<_> =
                summary.split(|c: char| !c.is_ascii_digit()).filter(|digits| !digits.is_empty()).collect();
            assert_eq!(numbers.join(" "), named_lines, "{pattern}: {text}");
            assert_eq!(
                failure.exit,
                if pattern.contains(['?', 'a']) { UNKNOWN_OUTCOME } else { FAILED },
                "{pattern}"
            );
        }
        let document = json!({ "missing": [[2, 2], [5, null]], "unknown": [[3, 3]] });
        assert_eq!(error_for("+-?+-").document()["lines"], document);
        assert_eq!(error_for("+aa-.").document()["lines"]["not_archived"], json!([[2, 3]]));
        assert!(LineOutcomes::default().into_result(Some(1)).is_ok());
    }

    #[test]
    fn summary_distinguishes_outcomes_and_open_ranges() {
        let [missing, unknown, not_archived] =
            ["+-+.", "+?+.", "+a+."].map(|pattern| summary_of(&error_for(pattern)));
        assert_ne!(missing, unknown);
        assert!(not_archived.contains("archived"), "{not_archived}");
        assert!(!missing.contains("archived") && !unknown.contains("archived"), "{missing}, {unknown}");
        // Both summaries name lines 2 and 4, but only the first range from line 4 extends to the end of the input.
        assert_ne!(summary_of(&error_for("+-+")), summary_of(&error_for("+-+-+.")));
    }

    #[test]
    fn possibly_rolled_back_lines_are_called_acknowledged() {
        let mut outcomes = LineOutcomes::default();
        outcomes.failed(3, LineOutcome::Missing, || {
            CommandError::failed("out_of_order_sequence", "rejected", "check")
        });
        let summary = outcomes.into_result(Some(4)).unwrap_err().to_string();
        assert!(summary.contains('3') && summary.contains("acknowledged"), "{summary}");
    }
}
