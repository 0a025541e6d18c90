//! Key compaction (ADR 46). A node runs one pass at a time, for the streams of the shards that it leads.
//!
//! | Module | Job |
//! | --- | --- |
//! | `pass`, `input` | reading a stream twice, and committing its next image |
//! | `candidate` | what a stream's state and indexes say about its dirty records |
//! | `policy` | when a pass is due, and whether it pays |
//! | `key_map`, `spill` | finding the overwritten records in bounded memory |
//! | `image_builder` | packing the surviving records into sparse batches |

mod candidate;
mod image_builder;
mod input;
mod key_map;
mod pass;
mod policy;
mod spill;

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, Result};
use duramen_failpoint::Tuning;
use duramen_replication::shard::Shard;
use duramen_replication::time::{Age, HybridClock};
use duramen_shards::query::ShardQuery;
use duramen_state::{Selection, ShardState};
use duramen_types::access::is_reserved;
use duramen_types::compaction::Setback;
use duramen_types::{FeatureLevel, HybridTime, StreamId};
use tokio::time::{Instant, sleep};

use self::candidate::{Candidate, OldestDirty, OldestUnread};
use self::pass::Passes;
use self::policy::SmallImages;
use crate::read::Reads;
use crate::retries::{Failures, stall_report};
use crate::topics::lookup::Directory;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often a running pass checks that it can still finish.
const INTERRUPTION_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A failed pass waits for as long as its stream has been failing, up to this limit. Each abandoned image stays in the archive.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(6 * 3600);
/// The longest retry delay of a pass that has written nothing.
const MAX_READ_RETRY_DELAY: Duration = Duration::from_secs(300);
/// A transient error is reported once it has lasted for this long.
const STALLED_AFTER: Duration = Duration::from_secs(60);

/// What this leader remembers about a stream between its passes.
#[derive(Debug, Default)]
struct StreamMemory {
    oldest_dirty: OldestDirty,
    oldest_unread: OldestUnread,
    small_images: SmallImages,
    backoff: Option<Backoff>,
}

#[derive(Debug, Clone, Copy)]
struct Backoff {
    failures: Failures,
    retry_at: Instant,
    /// A change of the topic's settings ends the delay.
    version: HybridTime,
}

/// Compacts the streams of one shard.
struct ShardCompactor {
    shard: Arc<Shard>,
    passes: Passes,
    streams: BTreeMap<StreamId, StreamMemory>,
}

/// Checks the compacted streams regularly. It never returns.
pub async fn run(directory: Arc<Directory>, reads: Arc<Reads>, rate: Option<NonZeroU64>, mut age: Age) {
    let local = &directory.local;
    let compactor = |shard: &Arc<Shard>| ShardCompactor {
        shard: shard.clone(),
        passes: Passes::new(directory.clone(), reads.clone(), shard.clone(), rate),
        streams: BTreeMap::new(),
    };
    let mut compactors = Vec::from_iter(local.shards.data_replicas().iter().map(compactor));
    let mut is_in_use = false;
    loop {
        sleep(if Tuning::SmallImages.is_on() { CHECK_INTERVAL / 25 } else { CHECK_INTERVAL }).await;
        // The clock needs regular samples, even while this node leads nothing.
        age.now();
        // A pass would make a restored branch that was only inspected look written to (ADR 15).
        is_in_use = is_in_use || is_written_to(&directory).await;
        for compactor in &mut compactors {
            if is_in_use && !directory.cluster.has_wrong_clock() {
                Box::pin(compactor.check_streams(&local.clock, &mut age)).await;
            }
        }
    }
}

impl ShardCompactor {
    async fn check_streams(&mut self, clock: &HybridClock, age: &mut Age) {
        if !self.shard.is_leader() || self.shard.view.level() < FeatureLevel::COMPACTION {
            return self.streams.clear();
        }
        let ids: Vec<StreamId> = {
            let state = self.shard.local_state();
            self.streams.retain(|id, _| state.stream(*id).is_some());
            let topics = state.kafka().topics.stored().iter();
            let compacted = topics.filter(|(id, topic)| {
                topic.config.has_compaction() || state.compaction().pending(**id).is_some()
            });
            compacted.map(|(id, _)| *id).collect()
        };
        for id in ids {
            if let Some(candidate) = Candidate::of(&self.shard, id, clock.cluster_time(), age.now()) {
                self.check_stream(&candidate).await;
            }
            tokio::task::consume_budget().await;
        }
    }

    async fn check_stream(&mut self, stream: &Candidate) {
        let memory = self.streams.entry(stream.id).or_default();
        let started = Instant::now();
        memory.backoff.take_if(|backoff| backoff.version != stream.version);
        if memory.backoff.is_some_and(|backoff| started < backoff.retry_at) {
            return;
        }
        let result = tokio::select! {
            biased;
            () = interrupted(&self.shard, stream) => return,
            result = self.passes.run_if_due(stream, memory) => result,
        };
        match result {
            Ok(()) => memory.backoff = None,
            Err(_) if !stream.is_current(&self.shard) => {}
            // If this fails too, the next failure is reported.
            Err(error) => _ = self.note_failure(stream, started, &error).await,
        }
    }

    /// Delays the stream's next pass, and reports an error that won't go away by itself.
    async fn note_failure(&mut self, stream: &Candidate, started: Instant, error: &Error) -> Result<()> {
        let first = Backoff { failures: Failures::default(), retry_at: started, version: stream.version };
        let backoff = self.streams.entry(stream.id).or_default().backoff.get_or_insert(first);
        let failing_for = backoff.failures.note(started);
        let has_written = self.shard.local_state().compaction().pending(stream.id).is_some();
        backoff.retry_at = Instant::now()
            + failing_for.min(if has_written { MAX_RETRY_DELAY } else { MAX_READ_RETRY_DELAY });
        tracing::warn!(stream = %stream.name, %error, "a compaction pass has failed; retrying");

        // The other codes mean that a trim or another leader's pass has overtaken this one.
        let is_transient = error.code.is_retryable()
            || matches!(error.code, Code::OffsetMismatch | Code::ConfigChanged | Code::UnknownStream);
        let is_stalled = !is_transient || failing_for >= STALLED_AFTER || stream.is_stalled();
        if has_written || (is_stalled && backoff.failures.reported != Some(error.code)) {
            let setback = is_stalled.then(|| Setback::Stalled(stall_report(error)));
            self.passes.abandon(stream, setback).await?;
            backoff.failures.reported = is_stalled.then_some(error.code);
        }
        Ok(())
    }
}

async fn interrupted(shard: &Shard, stream: &Candidate) {
    while stream.is_current(shard) {
        sleep(INTERRUPTION_POLL_INTERVAL).await;
    }
}

/// Whether a client has written since the last cluster restore. Returns false if no shard responds, or if this node has no topic.
async fn is_written_to(directory: &Directory) -> bool {
    let local = &directory.local;
    if local.shards.data_replicas().iter().all(|shard| shard.local_state().kafka().topics.stored().is_empty())
    {
        return false;
    }
    for shard in local.shards.route_data_shards() {
        let state = directory.cluster.states().known(shard, Selection::AllStreams).await;
        if state.is_ok_and(|state| WrittenSince(local.history.id().start).evaluate(&state.get())) {
            return true;
        }
    }
    false
}

/// Whether a client has created, appended to or configured a topic after this time.
struct WrittenSince(HybridTime);

impl ShardQuery for WrittenSince {
    type Response = bool;

    fn evaluate(&self, state: &ShardState) -> bool {
        state
            .streams()
            .any(|(_, stream)| stream.last_append > self.0 && !is_reserved(&stream.tenant, &stream.name))
            || state.kafka().topics.stored().values().any(|topic| topic.version > self.0)
    }
}
