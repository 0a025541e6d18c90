//! Measures the machine's own pauses: how long a thread that only reads the clock, one per core, is kept from running.
//!
//! Gil Tene's jHiccup shows the same about the host of a virtual machine. Every latency measured here includes these pauses.

use std::time::Duration;

use anyhow::{Context, Result};
use duramen_types::{Clock as _, SystemClock};

use super::Pauses;

/// A longer gap between two clock readings counts as a pause.
const PAUSE_THRESHOLD: Duration = Duration::from_micros(500);
/// Minimum length of a measurement, because there are only a few pauses per second.
const MIN_DURATION: Duration = Duration::from_secs(5);

pub fn measure(each: Duration) -> Result<Pauses> {
    let time = each.max(MIN_DURATION);
    let cores = std::thread::available_parallelism().context("cannot determine the number of cores")?.get();
    let threads: Vec<_> = (0..cores).map(|_| std::thread::spawn(move || spin(time))).collect();
    let mut all = Vec::new();
    for thread in threads {
        all.extend(thread.join().ok().context("a thread that measures pauses panicked")?);
    }
    let seconds = time.as_secs_f64();
    let sum: Duration = all.iter().sum();
    Ok(Pauses {
        per_second: f64::from(u32::try_from(all.len()).unwrap_or(u32::MAX)) / seconds,
        longest_ms: all.iter().max().copied().unwrap_or_default().as_secs_f64() * 1e3,
        ms_per_second: sum.as_secs_f64() * 1e3 / seconds,
    })
}

fn spin(time: Duration) -> Vec<Duration> {
    let clock = SystemClock::new();
    let mut pauses = Vec::new();
    let mut last = clock.monotonic();
    while last < time {
        let now = clock.monotonic();
        if now.saturating_sub(last) > PAUSE_THRESHOLD {
            pauses.push(now.saturating_sub(last));
        }
        last = now;
    }
    pauses
}
