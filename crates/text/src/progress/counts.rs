//! The progress of a count, on standard error: a bar on a terminal, and otherwise a periodic line.

use std::cell::Cell;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

const REPORT_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub struct CountDisplay {
    /// The progress bar, which is hidden if standard error is not a terminal.
    bar: ProgressBar,
    verb: &'static str,
    unit: &'static str,
    /// When the next line is due, if lines are printed.
    next_line: Cell<Option<Duration>>,
}

impl CountDisplay {
    pub fn new(verb: &'static str, unit: &'static str, as_json: bool) -> Self {
        let bar = ProgressBar::new(0).with_finish(ProgressFinish::AndClear);
        if let Ok(style) = ProgressStyle::with_template(&format!(
            "{{msg}} {{wide_bar}} {{human_pos}}/{{human_len}} {unit}, ETA {{eta}}"
        )) {
            bar.set_style(style);
        }
        let next_line = Cell::new((bar.is_hidden() && !as_json).then_some(REPORT_INTERVAL));
        Self { bar, verb, unit, next_line }
    }

    pub fn set_label(&self, label: String) {
        self.bar.set_message(label);
    }

    /// Hides the bar while `print` writes to the terminal.
    pub fn suspend<T>(&self, print: impl FnOnce() -> T) -> T {
        self.bar.suspend(print)
    }

    pub fn show(&self, done: u64, total: u64) {
        if self.bar.length() != Some(total) {
            self.bar.set_length(total);
        }
        self.bar.set_position(done);
        let elapsed = self.bar.elapsed();
        if self.next_line.get().is_some_and(|due| elapsed >= due) {
            self.next_line.set(Some(elapsed + REPORT_INTERVAL));
            crate::eprintln!("{} {done} of {total} {} after {} s", self.verb, self.unit, elapsed.as_secs());
        }
    }
}
