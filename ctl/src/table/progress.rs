//! Prints a follower's progress and warnings to standard error.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytesize::ByteSize;
use duramen_table::{Counters, Event};
use duramen_types::counted;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use crate::output;

/// How often a progress line is printed if standard error is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// A backlog of this many records takes long enough to need a progress display.
const LARGE_BACKLOG: u64 = 50_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verbosity {
    Full,
    /// For queries, which only explain why they are slow, and print nothing with `--json`.
    Delays,
}

pub fn listener(verbosity: Verbosity, as_json: bool) -> impl Fn(Event<'_>) + Send + Sync {
    let reporter =
        Mutex::new(Reporter { is_full: verbosity == Verbosity::Full, as_json, ..Reporter::default() });
    move |event| reporter.lock().unwrap_or_else(PoisonError::into_inner).report(&event)
}

#[derive(Debug, Default)]
struct Reporter {
    is_full: bool,
    as_json: bool,
    bar: Option<ProgressBar>,
    next_line: Duration,
    /// Whether the last message about the backlog said that it is gone.
    is_following: bool,
    partitions: Option<usize>,
    /// The warnings that are not repeated.
    warned: BTreeSet<String>,
    /// The last error since the follower made progress.
    last_error: Option<String>,
}

impl Reporter {
    fn report(&mut self, event: &Event<'_>) {
        match *event {
            Event::CatchingUp { records, bytes, partitions, has_retention } => {
                let previous = self.partitions.replace(partitions);
                if has_retention {
                    self.warn_once("the stream has a retention, so a key leaves the table when its latest record is trimmed");
                }
                if previous.is_some_and(|previous| previous < partitions) {
                    self.warn_once("the topic has new partitions; a key that moves keeps its old row until you delete it there");
                }
                self.start(records, bytes, previous.is_none());
            }
            Event::Applied { records, counters } => {
                self.last_error = None;
                self.advance(records);
                for (_, problem) in problems(counters) {
                    self.warn_once(&format!("some records {problem}"));
                }
            }
            Event::Following => {
                self.bar = None;
                self.last_error = None;
                if !std::mem::replace(&mut self.is_following, true) {
                    self.print("note", "the table has caught up, and is following new records");
                }
            }
            Event::Retrying(error) if self.last_error != Some(error.to_string()) => {
                self.last_error = Some(error.to_string());
                self.is_following = false;
                self.print("warning", &format!("retrying automatically after an error: {error}"));
            }
            Event::CursorFailed(error) => {
                self.print(
                    "warning",
                    &format!("can't commit the cursor that reports the table's lag: {error}"),
                );
            }
            _ => {}
        }
    }

    fn start(&mut self, records: u64, bytes: u64, is_first: bool) {
        self.bar = None;
        self.next_line = LINE_INTERVAL;
        let is_large = records >= LARGE_BACKLOG;
        if (is_large && self.last_error.is_none()) || (is_first && self.is_full && records > 0) {
            self.is_following = false;
            self.print("note", &format!("reading {}, about {}", counted(records, "record"), ByteSize(bytes)));
        }
        if is_large && !self.as_json {
            let style = ProgressStyle::with_template("{wide_bar} {human_pos}/{human_len} records, ETA {eta}");
            self.bar = style.ok().map(|style| ProgressBar::new(records).with_style(style));
        }
    }

    fn advance(&mut self, records: u64) {
        let Some(bar) = &self.bar else { return };
        bar.inc(records);
        if bar.is_hidden() && bar.elapsed() >= self.next_line {
            self.next_line = bar.elapsed() + LINE_INTERVAL;
            let done = bar.position();
            let total = bar.length().unwrap_or_default();
            let eta = bar.eta().as_secs();
            self.print("note", &format!("applied {done} of {} records, ETA {eta} s", total.max(done)));
        }
    }

    fn warn_once(&mut self, message: &str) {
        if self.is_full && self.warned.insert(message.to_owned()) {
            self.print("warning", message);
        }
    }

    fn print(&self, level: &str, message: &str) {
        let line = match (self.as_json, self.is_full) {
            (false, _) => format!("{level}: {}", output::escaped(message)),
            (true, true) => json!({ level: message }).to_string(),
            (true, false) => return,
        };
        // `eprintln!` would panic if the log is on the full disk that the message is about.
        let write = || drop(writeln!(std::io::stderr(), "{line}"));
        self.bar.as_ref().map_or_else(write, |bar| bar.suspend(write));
    }
}

/// The counters that are above zero, each with a phrase that completes "some records …".
pub fn problems(counters: &Counters) -> impl Iterator<Item = (u64, String)> {
    let general = [
        (counters.keyless, "have no key, and are skipped (see `append --key-field`)"),
        (counters.not_json, "are not JSON, so their columns are NULL"),
        (counters.invalid_expiry, "have an invalid expiry header, and never expire"),
    ];
    let general =
        general.into_iter().filter(|(count, _)| *count > 0).map(|(count, text)| (count, text.to_owned()));
    general.chain(
        counters
            .mismatched
            .iter()
            .map(|(name, count)| (*count, format!("have the wrong type for column {name:?}, so it is NULL"))),
    )
}
