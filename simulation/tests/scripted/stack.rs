//! Runs a test on a thread of its own.

use anyhow::Result;

/// Without optimisation, a node's start needs more stack than a test thread has.
pub fn on_large_stack(test: impl FnOnce() -> Result<()> + Send + 'static) -> Result<()> {
    let thread = std::thread::Builder::new().stack_size(16 << 20).spawn(test)?;
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
