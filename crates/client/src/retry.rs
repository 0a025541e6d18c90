//! Which calls may be retried, and the backoff between attempts.

use std::time::Duration;

use backon::ExponentialBuilder;
use duramen_types::Clock;

const MIN_RETRY_DELAY: Duration = Duration::from_millis(20);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The effect of a call, which determines whether it may be retried after a lost response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The call changes nothing.
    None,
    /// Applying the call twice has the same effect as applying it once.
    Idempotent,
    /// The call must not be applied twice.
    Once,
}

/// Returns an unlimited exponential backoff from 20 ms to 2 s, with jitter.
///
/// The jitter is seeded from the clock, so that a simulation with its own clock is deterministic.
pub(crate) fn backoff(clock: &dyn Clock) -> ExponentialBuilder {
    ExponentialBuilder::new()
        .with_min_delay(MIN_RETRY_DELAY)
        .with_max_delay(MAX_RETRY_DELAY)
        .with_jitter()
        .with_jitter_seed(clock.now().as_micros())
        .without_max_times()
}
