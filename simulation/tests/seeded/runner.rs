//! Runs parts of a test binary in parallel, each in its own process.

use std::num::NonZeroUsize;
use std::ops::Range;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The CPU time after which the kernel ends a child with `SIGXCPU`. Simulated timeouts can't end a busy loop, because it stops the clock.
const CPU_LIMIT_SECONDS: u64 = 600;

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

/// Runs this suite in a child process with `variable` set to `value`, and returns its standard output.
pub fn run_child(variable: &str, value: u64) -> Result<String> {
    // Each child inherits the limit.
    setrlimit(Resource::Cpu, Rlimit { current: Some(CPU_LIMIT_SECONDS), ..getrlimit(Resource::Cpu) })?;
    let mut program = Command::new(std::env::current_exe()?);
    // The arguments select the suite.
    program.args(std::env::args_os().skip(1));
    let output = program.env(variable, value.to_string()).output().context("cannot run this test binary")?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{variable}={value} failed ({}):\n{stdout}{stderr}", output.status);
    Ok(stdout.trim_end().to_owned())
}
