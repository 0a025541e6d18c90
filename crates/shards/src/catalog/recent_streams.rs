//! Remembers for a moment which streams of remote shards exist, so that a tenant's limit of streams costs no call for each append.

use std::collections::BTreeSet;
use std::time::Duration;

use duramen_api::StreamRef;
use tokio::time::Instant;

const LIFETIME: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct RecentStreams {
    names: BTreeSet<StreamRef>,
    /// When the first of them was seen.
    since: Option<Instant>,
}

impl RecentStreams {
    pub(super) fn contains(&mut self, stream: &StreamRef) -> bool {
        if self.since.take_if(|since| since.elapsed() >= LIFETIME).is_some() {
            self.names.clear();
        }
        self.names.contains(stream)
    }

    pub(super) fn insert(&mut self, stream: StreamRef) {
        self.since.get_or_insert_with(Instant::now);
        self.names.insert(stream);
    }

    pub(super) fn remove(&mut self, stream: &StreamRef) {
        self.names.remove(stream);
    }
}
