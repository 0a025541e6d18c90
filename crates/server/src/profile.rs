//! Profiles of the running process as folded stacks, with one `outermost;…;innermost weight` entry per line.

mod heap;

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::time::Duration;

use duramen_api::{Code, Error, Result};
pub use heap::Allocator;
use parking_lot::Mutex;

const MAX_PROFILE_SECONDS: u64 = 3600;
/// Samples per second of CPU time. The odd number avoids running in lockstep with timers.
const SAMPLES_PER_SECOND: i32 = 199;

static PROFILER_LOCK: Mutex<()> = Mutex::new(());

/// Call stacks, innermost function first, each with its weight.
type Stacks = Vec<(Vec<String>, usize)>;

/// Records a profile for `seconds`. Dropping the future stops the profiling early.
pub(crate) async fn take(kind: &str, seconds: u64) -> Result<String> {
    let watch = match (kind, seconds) {
        ("cpu", 1..=MAX_PROFILE_SECONDS) => cpu,
        ("heap", 1..=MAX_PROFILE_SECONDS) => heap::watch,
        _ => {
            return Err(Error::new(
                Code::InvalidArgument,
                format!(
                    "the profile kind must be cpu or heap, and the duration must be 1 to \
                     {MAX_PROFILE_SECONDS} seconds"
                ),
            ));
        }
    };
    let (_waiting, cancelled) = mpsc::channel::<()>();
    let taken = tokio::task::spawn_blocking(move || {
        let _exclusive = PROFILER_LOCK.try_lock().ok_or("another profile is already being recorded")?;
        let stacks = watch(&|| _ = cancelled.recv_timeout(Duration::from_secs(seconds)));
        backtrace::clear_symbol_cache();
        stacks.map(folded)
    });
    let taken = taken.await.unwrap_or_else(|error| Err(error.to_string()));
    taken.map_err(|reason| Error::new(Code::Unavailable, format!("can't record a profile: {reason}")))
}

fn cpu(wait: &dyn Fn()) -> std::result::Result<Stacks, String> {
    // Unwinding from inside these can deadlock, so time in the C library and in system calls is left out.
    let builder = pprof::ProfilerGuardBuilder::default()
        .frequency(SAMPLES_PER_SECOND)
        .blocklist(&["libc", "libgcc", "pthread", "vdso", "ld-linux"]);
    let sampling = builder.build().map_err(|error| error.to_string())?;
    wait();
    let report = sampling.report().build().map_err(|error| error.to_string())?;
    let stack = |(frames, samples): (pprof::Frames, isize)| {
        let functions = frames.frames.iter().flatten().map(pprof::Symbol::name);
        (functions.chain([frames.thread_name_or_id()]).collect(), samples.unsigned_abs())
    };
    Ok(report.data.into_iter().map(stack).collect())
}

fn folded(stacks: Stacks) -> String {
    let mut lines = BTreeMap::<_, usize>::new();
    for (functions, weight) in stacks {
        let functions: Vec<_> = functions.iter().rev().map(|name| name.replace(';', ",")).collect();
        *lines.entry(functions.join(";")).or_default() += weight;
    }
    lines.into_iter().map(|(stack, weight)| format!("{stack} {weight}\n")).collect()
}
