//! The outcomes of the input lines after a failure: which line failed first, and which lines must be sent again.

use std::fmt::Write as _;

use serde_json::{Value, json};

use crate::failure::Failure;

/// The number of line ranges that a message lists before it skips to the last one. The JSON output has all ranges.
const LISTED: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Missing,
    /// The record may have been appended, or may still be.
    Unknown,
    /// The record was appended, but is not in the archive yet.
    NotArchived,
}

/// A range of lines with the same outcome. It may include blank or skipped lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Span {
    fate: Fate,
    first: u64,
    /// `None` means that the range extends to the end of the input.
    last: Option<u64>,
}

/// The outcomes of the input lines, which must be recorded in line order.
#[derive(Debug, Default)]
pub struct Fates {
    failed: Vec<Span>,
    /// Whether a line was appended after the last range in `failed`, so that this range can't be extended.
    is_parted: bool,
    first: Option<Failure>,
}

impl Fates {
    pub const fn appended(&mut self) {
        self.is_parted = true;
    }

    /// Records that a line was not acknowledged. `why` is called only for the first such line.
    pub fn failed(&mut self, line: u64, fate: Fate, why: impl FnOnce() -> Failure) {
        self.first.get_or_insert_with(why);
        match self.failed.last_mut() {
            Some(span) if span.fate == fate && !self.is_parted => span.last = Some(line),
            _ => self.failed.push(Span { fate, first: line, last: Some(line) }),
        }
        self.is_parted = false;
    }

    pub const fn has_failed(&self) -> bool {
        self.first.is_some()
    }

    /// Returns the error of the first failed line, if any, extended with the ranges of all failed lines. `unread` is the first line that
    /// was not processed, if the input may have more lines. That line and all later ones count as not appended.
    pub fn verdict(mut self, unread: Option<u64>) -> Result<(), Failure> {
        let Some(first) = self.first.take() else { return Ok(()) };
        match (self.failed.last_mut(), unread) {
            (Some(span), _) if span.fate == Fate::Missing && !self.is_parted => span.last = None,
            (_, Some(first)) => self.failed.push(Span { fate: Fate::Missing, first, last: None }),
            (_, None) => {}
        }
        let is_unknown = self.failed.iter().any(|span| span.fate != Fate::Missing);
        let sentence =
            self.sentence(if first.may_follow_restore() { "were acknowledged" } else { "are appended" });
        Err(first.with_lines(&sentence, self.document(), is_unknown))
    }

    fn sentence(&self, of_others: &str) -> String {
        if let [Span { fate: Fate::Missing, first, last: None }] = self.failed[..] {
            return match first {
                1 => "nothing was appended".to_owned(),
                _ => format!("all lines before {first} {of_others}, and none from there on"),
            };
        }
        let said = [
            ("appended, not archived yet", Fate::NotArchived),
            ("appended or not", Fate::Unknown),
            ("not appended", Fate::Missing),
        ]
        .map(|(word, fate)| {
            Some(self.list(fate)).filter(|lines| !lines.is_empty()).map(|lines| format!("{word}: {lines}"))
        });
        said.into_iter().flatten().collect::<Vec<_>>().join("; ")
    }

    fn of(&self, fate: Fate) -> impl Iterator<Item = &Span> {
        self.failed.iter().filter(move |span| span.fate == fate)
    }

    /// Formats the ranges with this outcome, such as "lines 2, 4-7, 9 to the end".
    fn list(&self, fate: Fate) -> String {
        let (mut text, count) = (String::new(), self.of(fate).count());
        for (at, span) in self.of(fate).enumerate().filter(|(at, _)| *at < LISTED || at + 1 == count) {
            text.push_str(match at {
                0 => "lines ",
                _ if at < LISTED => ", ",
                _ => ", …, ",
            });
            // Writing to a string can't fail.
            let _ = match span.last {
                Some(last) if last == span.first => write!(text, "{last}"),
                Some(last) => write!(text, "{}-{last}", span.first),
                None => write!(text, "{} to the end", span.first),
            };
        }
        text
    }

    /// Returns the ranges as JSON pairs of first and last line, with `null` for the end of the input.
    fn document(&self) -> Value {
        let spans = |fate| self.of(fate).map(|span| json!([span.first, span.last])).collect::<Vec<_>>();
        let mut document = json!({ "missing": spans(Fate::Missing), "unknown": spans(Fate::Unknown) });
        if self.of(Fate::NotArchived).next().is_some() {
            document["not_archived"] = json!(spans(Fate::NotArchived));
        }
        document
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::{FAILED, UNKNOWN_OUTCOME};

    /// Builds the error for a pattern with one character per line, starting at line 1: `+` is appended, `-` missing, `?` unknown, `a` not
    /// archived and a space is blank. A final `.` marks the end of the input.
    fn verdict(fates: &str) -> Failure {
        let mut told = Fates::default();
        for (fate, line) in fates.chars().zip(1..) {
            let why = || Failure::failed("x", format!("line {line} fails"), "mend it");
            match fate {
                '+' => told.appended(),
                '-' => told.failed(line, Fate::Missing, why),
                '?' => told.failed(line, Fate::Unknown, why),
                'a' => told.failed(line, Fate::NotArchived, why),
                _ => {}
            }
        }
        let unread = u64::try_from(fates.len()).unwrap() + 1;
        told.verdict((!fates.ends_with('.')).then_some(unread)).unwrap_err()
    }

    #[test]
    fn the_first_line_that_failed_is_named_with_what_is_there() {
        for (fates, first, said) in [
            ("--", 1, "; nothing was appended"),
            ("++-", 3, "; all lines before 3 are appended, and none from there on"),
            ("+- -.", 2, "; all lines before 2 are appended, and none from there on"),
            ("+-+", 2, "; not appended: lines 2, 4 to the end"),
            ("+-+.", 2, "; not appended: lines 2"),
            ("+--+-", 2, "; not appended: lines 2-3, 5 to the end"),
            ("+??-", 2, "; appended or not: lines 2-3; not appended: lines 4 to the end"),
            ("+??.", 2, "; appended or not: lines 2-3"),
            ("+aa-.", 2, "; appended, not archived yet: lines 2-3; not appended: lines 4 to the end"),
            ("-+-+-+-+-+-+-+", 1, "; not appended: lines 1, 3, 5, 7, 9, …, 15 to the end"),
        ] {
            let failure = verdict(fates);
            let text = failure.to_string();
            assert!(text.contains(&format!("line {first} fails")) && text.ends_with(said), "{fates}: {text}");
            assert_eq!(
                failure.exit,
                if fates.contains(['?', 'a']) { UNKNOWN_OUTCOME } else { FAILED },
                "{fates}"
            );
        }
        let document = json!({ "missing": [[2, 2], [5, null]], "unknown": [[3, 3]] });
        assert_eq!(verdict("+-?+-").document()["lines"], document);
        assert!(Fates::default().verdict(Some(1)).is_ok());
    }

    #[test]
    fn lines_that_a_restore_may_have_taken_back_are_not_called_appended() {
        let mut told = Fates::default();
        told.failed(3, Fate::Missing, || Failure::failed("out_of_order_sequence", "refused", "look"));
        let said = told.verdict(Some(4)).unwrap_err().to_string();
        assert!(said.contains("all lines before 3 were acknowledged"), "{said}");
    }
}
