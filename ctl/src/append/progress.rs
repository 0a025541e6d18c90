//! Progress reporting for `append`.

use std::io::IsTerminal as _;
use std::time::Duration;

use bytesize::ByteSize;
use duramen_types::counted;
use indicatif::{ProgressBar, ProgressStyle};

/// How often a progress line is printed if standard error is not a terminal.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// A progress display on standard error: a bar on a terminal, and otherwise a periodic line.
pub enum Progress {
    Bar(ProgressBar),
    Lines { next: Duration },
    Silent,
}

impl Progress {
    pub fn new(size: Option<u64>, as_json: bool) -> Self {
        if !std::io::stderr().is_terminal() {
            return if as_json { Self::Silent } else { Self::Lines { next: REPORT_INTERVAL } };
        }
        let (bar, template) = match size {
            Some(size) => {
                (ProgressBar::new(size), "{wide_bar} {bytes}/{total_bytes} {bytes_per_sec} {msg} ETA {eta}")
            }
            None => (ProgressBar::no_length(), "{spinner} {bytes} {bytes_per_sec} {msg}"),
        };
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        Self::Bar(bar)
    }

    pub fn show(&mut self, records: u64, bytes: u64, elapsed: Duration) {
        match self {
            Self::Bar(bar) => {
                bar.set_position(bytes);
                if records.is_multiple_of(1000) {
                    bar.set_message(counted(records, "record"));
                }
            }
            Self::Lines { next } if elapsed >= *next => {
                *next = elapsed + REPORT_INTERVAL;
                let records = counted(records, "record");
                eprintln!("{records}, {} after {:.0} s", ByteSize(bytes), elapsed.as_secs_f64());
            }
            Self::Lines { .. } | Self::Silent => {}
        }
    }

    pub fn finish(&self) {
        if let Self::Bar(bar) = self {
            bar.finish_and_clear();
        }
    }
}
