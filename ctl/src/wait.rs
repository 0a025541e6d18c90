//! Waiting for a node's response, with a notice if it is slow and a timeout.

use std::io::IsTerminal as _;
use std::sync::Once;
use std::time::Duration;

use tokio::time::Instant;

use duramen_client::{Client, when};

use crate::error::CommandError;

/// How long to wait before printing a notice.
const NOTICE_DELAY: Duration = Duration::from_secs(3);

/// A command mentions throttling only once.
static THROTTLING_NOTICE: Once = Once::new();

/// Waits for responses up to a timeout, and prints a notice if one is slow.
#[derive(Debug, Clone)]
pub struct ResponseWaiter {
    pub timeout: Duration,
    is_quiet: bool,
    /// The timeout starts again while a quota is throttling this client.
    client: Option<Client>,
}

/// Measures how long the node has been silent. [`SilenceTimer::restart`] restarts it.
#[derive(Debug)]
pub struct SilenceTimer {
    since: Instant,
    is_notice_printed: bool,
}

impl SilenceTimer {
    pub fn start() -> Self {
        Self { since: Instant::now(), is_notice_printed: false }
    }

    /// Restarts the timer, because the node has responded or a new response has become due.
    pub fn restart(&mut self) {
        *self = Self::start();
    }
}

/// A description of the awaited response, for the notice and the timeout error.
#[derive(Clone, Copy)]
pub struct AwaitedResponse<'a> {
    /// Completes "waiting for …". It is called only if a message is needed.
    pub what: &'a dyn Fn() -> String,
    /// Gives the possible reasons for the delay. It is called only if a notice is printed.
    pub why: &'a dyn Fn() -> String,
    /// Whether the request changes something, so that a timeout leaves its outcome unknown.
    pub is_change: bool,
}

impl ResponseWaiter {
    /// Creates a waiter. It prints no notices if the output is JSON and standard error is not a terminal.
    pub fn new(timeout: Duration, as_json: bool) -> Self {
        Self { timeout, is_quiet: as_json && !std::io::stderr().is_terminal(), client: None }
    }

    /// Keeps waiting beyond the timeout for as long as a quota is throttling `client`.
    pub fn allowing_throttling(self, client: &Client) -> Self {
        Self { client: Some(client.clone()), ..self }
    }

    /// Returns the future's output, or an error if it takes longer than the timeout.
    pub async fn wait<T>(
        &self,
        awaited: AwaitedResponse<'_>,
        response: impl Future<Output = T>,
    ) -> Result<T, CommandError> {
        self.wait_since(&mut SilenceTimer::start(), awaited, response).await
    }

    /// Like [`Self::wait`], but measures the timeout from the start of `silence`, which may be earlier than this call.
    pub async fn wait_since<T>(
        &self,
        silence: &mut SilenceTimer,
        awaited: AwaitedResponse<'_>,
        response: impl Future<Output = T>,
    ) -> Result<T, CommandError> {
        tokio::pin!(response);
        loop {
            let (until, is_last) = match silence.is_notice_printed {
                false if NOTICE_DELAY < self.timeout => (silence.since + NOTICE_DELAY, false),
                _ => (silence.since + self.timeout, true),
            };
            tokio::select! {
                biased;
                response = &mut response => return Ok(response),
                () = tokio::time::sleep_until(until) => {}
            }
            if self.client.as_ref().is_some_and(Client::is_throttled) {
                if !self.is_quiet {
                    THROTTLING_NOTICE.call_once(|| eprintln!("note: a quota is slowing this command down; `duramenctl tenant limit TENANT` shows the limits"));
                }
                silence.restart();
                continue;
            }
            if is_last {
                return Err(CommandError::timeout(&awaited, self.timeout));
            }
            silence.is_notice_printed = true;
            if !self.is_quiet {
                let longest = when::format_duration(self.timeout);
                eprintln!("waiting for {}: {} (--timeout {longest})", (awaited.what)(), (awaited.why)());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiter(seconds: u64) -> ResponseWaiter {
        ResponseWaiter { timeout: Duration::from_secs(seconds), is_quiet: true, client: None }
    }

    fn awaited(is_change: bool) -> AwaitedResponse<'static> {
        AwaitedResponse { what: &|| "the response".to_owned(), why: &|| "a reason".to_owned(), is_change }
    }

    #[tokio::test(start_paused = true)]
    async fn wait_returns_timely_response_and_times_out_late_one() {
        let after = |seconds| async move { tokio::time::sleep(Duration::from_secs(seconds)).await };
        assert!(waiter(10).wait(awaited(false), after(9)).await.is_ok());
        let began = Instant::now();
        let failure = waiter(10).wait(awaited(false), after(11)).await.unwrap_err();
        assert_eq!((failure.exit, began.elapsed()), (crate::error::FAILED, Duration::from_secs(10)));
        // A change that times out has an unknown outcome. A timeout that is shorter than the notice delay still applies.
        let began = Instant::now();
        let failure = waiter(1).wait(awaited(true), after(2)).await.unwrap_err();
        assert_eq!((failure.exit, began.elapsed()), (crate::error::UNKNOWN_OUTCOME, Duration::from_secs(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_spans_waits_until_the_timer_restarts() {
        let mut silence = SilenceTimer::start();
        let after = |seconds| async move { tokio::time::sleep(Duration::from_secs(seconds)).await };
        assert!(waiter(10).wait_since(&mut silence, awaited(false), after(6)).await.is_ok());
        assert!(waiter(10).wait_since(&mut silence, awaited(false), after(6)).await.is_err());
        silence.restart();
        assert!(waiter(10).wait_since(&mut silence, awaited(false), after(6)).await.is_ok());
    }
}
