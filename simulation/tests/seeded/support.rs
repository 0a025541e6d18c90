//! Makes a test binary deterministic by replacing the operating system's random bytes with seeded ones.
//!
//! Hash maps, the runtime's scheduling and all libraries draw from those bytes. With a paused clock and one thread, the same seed therefore
//! gives the same history. This binary doesn't use the standard test harness, because it would run other tests concurrently.

use std::ffi::c_uint;
use std::sync::atomic::{AtomicU64, Ordering};

static STATE: AtomicU64 = AtomicU64::new(0);

/// Overrides the C library's `getrandom`, which is the source of all randomness in the process.
#[expect(unsafe_code, reason = "the C library's interface: a pointer and a length")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: c_uint) -> isize {
    if buffer.is_null() {
        return -1;
    }
    // SAFETY: the contract of `getrandom` requires the caller to pass a buffer of `length` writable bytes.
    let buffer = unsafe { std::slice::from_raw_parts_mut(buffer, length) };
    for piece in buffer.chunks_mut(8) {
        let bytes = next().to_le_bytes();
        piece.copy_from_slice(bytes.get(..piece.len()).unwrap_or_default());
    }
    isize::try_from(length).unwrap_or(-1)
}

/// Source: Steele, Lea, Flood, "Fast Splittable Pseudorandom Number Generators" (2014).
fn next() -> u64 {
    const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
    let z = STATE.fetch_add(STEP, Ordering::Relaxed).wrapping_add(STEP);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Runs `body` so that it draws the same random bytes on every run with the same `seed`.
///
/// It runs on a new thread, because a thread caches the random keys of its hash maps for its whole lifetime.
pub fn seeded<T: Send>(seed: u64, body: impl FnOnce() -> T + Send) -> T {
    STATE.store(seed, Ordering::Relaxed);
    // Use the stack size of a main thread. In an unoptimised build, starting a node needs megabytes of stack.
    let thread = std::thread::Builder::new().stack_size(8 << 20);
    std::thread::scope(|scope| match thread.spawn_scoped(scope, body).expect("a thread can be had").join() {
        Ok(result) => result,
        Err(panic) => std::panic::resume_unwind(panic),
    })
}

/// Prints logs to standard error if `DURAMEN_SIM_LOG` has a filter, such as `info` or `duramen=debug`.
pub fn log() {
    if let Ok(filter) = std::env::var("DURAMEN_SIM_LOG") {
        let filter = tracing_subscriber::EnvFilter::new(filter);
        let logs = tracing_subscriber::fmt().with_env_filter(filter).without_time().with_ansi(false);
        logs.with_writer(std::io::stderr).init();
    }
}

/// Reads a test setting from the environment. Panics if the value is invalid.
pub fn setting<T: std::str::FromStr>(name: &str) -> Option<T> {
    let value = std::env::var(name).ok()?;
    match value.parse() {
        Ok(value) => Some(value),
        Err(_) => panic!("{name}={value} is invalid"),
    }
}

/// The `count` seeds that start at `DURAMEN_SIM_FIRST`, or else at 1.
pub fn seed_range(count: u64) -> std::ops::Range<u64> {
    let first: u64 = setting("DURAMEN_SIM_FIRST").unwrap_or(1);
    first..first.saturating_add(count)
}

/// The size of a sample: the setting `name`, or else that of the tier.
pub fn sample<T: std::str::FromStr>(name: &str, default: T, full: T) -> T {
    setting(name).unwrap_or_else(|| duramen_testing::sample(default, full))
}
