//! Runs parts of a test binary in parallel, each in its own process.

use std::num::NonZeroUsize;
use std::ops::Range;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, Result, ensure};

/// Calls `work` for each number, on one thread per CPU. Stops at the first failure.
pub fn for_each(numbers: Range<u64>, work: impl Fn(u64) -> Result<()> + Sync) -> Result<()> {
    let next = AtomicU64::new(numbers.start);
    let work = || {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= numbers.end {
                return Ok(());
            }
            work(number).inspect_err(|_| next.store(numbers.end, Ordering::Relaxed))?;
        }
    };
    std::thread::scope(|scope| {
        let threads = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        threads.into_iter().try_for_each(|thread| match thread.join() {
            Ok(done) => done,
            Err(panic) => std::panic::resume_unwind(panic),
        })
    })
}

/// Runs this binary in a child process with `variable` set to `value`, and returns its standard output.
pub fn run_child(variable: &str, value: u64) -> Result<String> {
    let mut program = Command::new(std::env::current_exe()?);
    let output = program.env(variable, value.to_string()).output().context("cannot run this test binary")?;
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "{variable}={value} failed ({}):\n{stdout}{stderr}", output.status);
    Ok(stdout.trim_end().to_owned())
}
