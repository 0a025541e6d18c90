//! Notices a consumer that its read replica could not serve, for example because the records are only in an unavailable archive there.
//!
//! Such a consumer returns to the leader with the same offset. Sending it away again would stall it for as long as the fault lasts.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_streams::read::StreamKey;
use duramen_types::Offset;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long the leader serves a consumer that has returned, before it names a read replica again.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// By default, a client returns to the leader after at most five minutes.
const RETENTION: Duration = Duration::from_secs(900);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    Redirected(Offset),
    Returned,
}

/// The last event of each partition of one connection.
#[derive(Debug, Default)]
pub(super) struct Redirects(Mutex<BTreeMap<StreamKey, (Event, Instant)>>);

impl Redirects {
    /// Whether a fetch from this offset may be sent to a read replica.
    pub(super) fn allows(&self, partition: StreamKey, offset: Offset) -> bool {
        let mut events = self.0.lock();
        let Some((event, time)) = events.get_mut(&partition) else { return true };
        if *event == Event::Redirected(offset) {
            *event = Event::Returned;
            *time = Instant::now();
        }
        *event != Event::Returned || time.elapsed() >= RETRY_INTERVAL
    }

    /// Records the partitions for which a response names a read replica.
    pub(super) fn record(&self, redirected: impl Iterator<Item = (StreamKey, Offset)>) {
        let mut redirected = redirected.peekable();
        if redirected.peek().is_some() {
            let now = Instant::now();
            let mut events = self.0.lock();
            events.retain(|_, (_, time)| now.duration_since(*time) < RETENTION);
            events
                .extend(redirected.map(|(partition, offset)| (partition, (Event::Redirected(offset), now))));
        }
    }
}
