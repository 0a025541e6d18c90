//! Progress of a long-running command: a bar with rate and ETA on a terminal, and plain lines otherwise.

mod counts;

use std::io::IsTerminal as _;
use std::time::Duration;

use duramen_types::{Clock as _, SystemClock, counted};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use parking_lot::Mutex;

#[doc(hidden)]
pub use self::counts::CountDisplay;

/// How often a plain line is printed.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Shows the progress of one task on standard error.
#[derive(Debug)]
pub struct ProgressDisplay {
    what: &'static str,
    bar: Option<ProgressBar>,
    counts: Mutex<Counts>,
    clock: SystemClock,
}

impl ProgressDisplay {
    pub fn new(what: &'static str) -> Self {
        let bar = std::io::stderr().is_terminal().then(|| {
            ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr())
                .with_style(style("{msg} {spinner} {bytes} {bytes_per_sec}, {elapsed}"))
                .with_message(what)
        });
        Self { what, bar, counts: Mutex::default(), clock: SystemClock::new() }
    }

    /// Sets the total amount of work.
    pub fn plan(&self, objects: u64, bytes: u64) {
        self.counts.lock().total = Some((objects, bytes));
        if let Some(bar) = &self.bar {
            bar.set_style(style("{msg} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec} ETA {eta}"));
            bar.set_length(bytes);
        }
    }

    /// Adds completed work.
    pub fn advance(&self, objects: u64, bytes: u64) {
        let mut counts = self.counts.lock();
        let now = self.clock.monotonic();
        counts.objects = counts.objects.saturating_add(objects);
        counts.bytes = counts.bytes.saturating_add(bytes);
        if let Some(bar) = &self.bar {
            bar.inc(bytes);
            if objects > 0 {
                bar.set_message(format!("{}, {}", self.what, counted(counts.objects, "object")));
            }
        } else if now.saturating_sub(counts.printed) >= LINE_INTERVAL {
            counts.printed = now;
            crate::eprintln!("{}: {}", self.what, counts.text(now));
        }
    }

    /// Removes the bar. Dropping the display does so too.
    pub fn clear(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}

#[derive(Debug, Default)]
struct Counts {
    total: Option<(u64, u64)>,
    objects: u64,
    bytes: u64,
    printed: Duration,
}

impl Counts {
    fn text(&self, elapsed: Duration) -> String {
        let rate = self.bytes.checked_div(elapsed.as_secs().max(1)).unwrap_or_default();
        let mib = |bytes: u64| bytes >> 20;
        match self.total {
            Some((objects, bytes)) => {
                let left = bytes.saturating_sub(self.bytes).checked_div(rate.max(1)).unwrap_or_default();
                let done = mib(self.bytes);
                let size = mib(bytes);
                let rate = mib(rate);
                // The rate says nothing until an object is complete.
                let eta = if self.objects == 0 { String::new() } else { format!(", ETA {left} s") };
                format!(
                    "{} of {}, {done} of {size} MiB, {rate} MiB/s{eta}",
                    self.objects,
                    counted(objects, "object")
                )
            }
            None => {
                let objects = counted(self.objects, "object");
                format!("{objects}, {} MiB, {} MiB/s", mib(self.bytes), mib(rate))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_appears_after_the_first_object() {
        let text = |objects, bytes| {
            Counts { total: Some((2, 2000)), objects, bytes, ..Counts::default() }
                .text(Duration::from_secs(10))
        };
        assert!(!text(0, 10).contains("ETA"));
        assert!(text(1, 1000).ends_with("ETA 10 s"));
    }
}
