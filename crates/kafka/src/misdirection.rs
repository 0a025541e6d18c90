//! Detects a client that takes this node for another broker.
//!
//! A restored cluster assigns new node ids, so a broker id can move to another address. Java and kafka-python keep their connection for
//! that id even after the metadata has changed, and would send their requests to the wrong node forever. Closing it makes them reconnect.

use std::time::Duration;

/// After an ordinary change of leader, a client sends its pipelined requests and a few retries. It doesn't exceed both of these limits.
const MAX_REQUESTS: u32 = 5;
const MAX_DURATION: Duration = Duration::from_secs(2);

/// A connection's current run of requests whose partitions or groups are all led by other nodes.
#[derive(Debug, Default)]
pub(crate) struct Misdirection {
    requests: u32,
    /// The node's uptime at the first and the last of them.
    first: Duration,
    last: Duration,
}

impl Misdirection {
    pub(crate) const fn record(&mut self, uptime: Duration) {
        if self.requests == 0 {
            self.first = uptime;
        }
        self.last = uptime;
        self.requests = self.requests.saturating_add(1);
    }

    pub(crate) const fn reset(&mut self) {
        self.requests = 0;
    }

    pub(crate) fn is_persistent(&self) -> bool {
        self.requests > MAX_REQUESTS && self.last > self.first + MAX_DURATION
    }
}
