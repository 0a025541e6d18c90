//! The progress of restores on standard error: a bar on a terminal, and otherwise a periodic line.

use std::time::Duration;

use duramen_client::StreamRestore;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

const REPORT_INTERVAL: Duration = Duration::from_secs(5);

pub struct Progress {
    /// It is hidden if standard error is not a terminal.
    bar: ProgressBar,
    /// The records of all restores, and of those that have ended.
    total: u64,
    completed: u64,
    /// When the next line is due, if lines are printed.
    next_line: Option<Duration>,
}

impl Progress {
    pub fn new(total: u64, as_json: bool) -> Self {
        let bar = ProgressBar::new(total).with_finish(ProgressFinish::AndClear);
        if let Ok(style) =
            ProgressStyle::with_template("{msg} {wide_bar} {human_pos}/{human_len} offsets, ETA {eta}")
        {
            bar.set_style(style);
        }
        let next_line = (bar.is_hidden() && !as_json).then_some(REPORT_INTERVAL);
        Self { bar, total, completed: 0, next_line }
    }

    pub fn show(&mut self, restore: &StreamRestore) {
        let copied = self.completed + restore.position.since(restore.offsets.start);
        let elapsed = self.bar.elapsed();
        self.bar.set_message(restore.stream.to_string());
        self.bar.set_position(copied);
        if let Some(due) = self.next_line.as_mut().filter(|due| elapsed >= **due) {
            *due = elapsed + REPORT_INTERVAL;
            eprintln!("copied {copied} of {} offsets after {} s", self.total, elapsed.as_secs());
        }
    }

    pub const fn complete(&mut self, restore: &StreamRestore) {
        self.completed += restore.offsets.end.since(restore.offsets.start);
    }
}
