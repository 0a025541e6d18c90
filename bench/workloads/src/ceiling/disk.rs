//! Measures the raw disk with the write pattern of the WAL.

use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use duramen_types::{Clock as _, SystemClock};

use super::Disk;
use crate::latency::{From, Latencies};

/// Size of the preallocated file. Longer runs wrap around to its start.
const FILE_BYTES: u64 = 512 << 20;
const MIB: u64 = 1 << 20;

/// Measures writes of `size` bytes, each followed by an fdatasync, for about `each`.
#[expect(clippy::cast_precision_loss, reason = "a report has fewer digits than that")]
pub fn measure(directory: &Path, size: usize, each: Duration) -> Result<Disk> {
    let file = tempfile::tempfile_in(directory).context("cannot create a file for the disk measurement")?;
    let zeros = vec![0_u8; MIB as usize];
    for at in (0..FILE_BYTES).step_by(MIB as usize) {
        file.write_all_at(&zeros, at).context("cannot preallocate the file")?;
    }
    file.sync_all().context("cannot preallocate the file")?;

    let data: Vec<u8> = (0..size).map(|at| (at * 31 % 251) as u8).collect();
    let clock = SystemClock::new();
    let mut latencies = Latencies::new()?;
    let mut writes = 0_u64;
    let mut at = 0_u64;
    while clock.monotonic() < each {
        let begun = clock.monotonic();
        file.write_all_at(&data, at).context("writing")?;
        file.sync_data().context("fdatasync")?;
        latencies.record(clock.monotonic().saturating_sub(begun));
        writes += 1;
        at = (at + size as u64) % FILE_BYTES;
    }
    let rate = writes as f64 / clock.monotonic().as_secs_f64();
    Ok(Disk {
        writes_per_second: rate,
        mib_per_second: rate * size as f64 / MIB as f64,
        latency: latencies.summary(From::Call),
    })
}
