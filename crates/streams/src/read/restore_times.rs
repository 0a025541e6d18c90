//! Finds out when a restore made a stream. The records that it copied have log times up to then, instead of their own.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_api::{Code, Result, StreamRef};
use duramen_shards::cluster::{StateRef, select_stream};
use duramen_shards::shard_map::ShardRef;
use duramen_state::{Origin, ShardState};
use duramen_types::{HybridTime, ShardId, StreamId};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::as_of::AsOf;

const MAX_CACHED: usize = 10_000;
const REPLAY_TIMEOUT: Duration = Duration::from_secs(10);

/// The results that needed a replay.
#[derive(Debug, Default)]
pub struct RestoreTimes(Mutex<BTreeMap<(ShardId, StreamId), HybridTime>>);

/// What one state says about the end of a stream's restore.
#[derive(Debug)]
pub enum RestoreTime {
    /// The time is zero if no restore has made the stream.
    Known(HybridTime),
    /// The stream's origin is unknown, and is not after this time.
    AtMost(HybridTime),
}

impl RestoreTime {
    pub fn of(state: &ShardState, stream: StreamId, created: HybridTime) -> Self {
        let Origin::Unknown(bound) = state.lineage().origin(stream) else {
            return Self::Known(state.lineage().restored_until(stream));
        };
        // A restored stream always has a topic, which keeps the creation time of the original.
        let is_original = state.stream(stream).is_some()
            && state.kafka().topics.get(stream).is_none_or(|topic| topic.id.0 == created);
        if is_original || bound < created { Self::Known(HybridTime::ZERO) } else { Self::AtMost(bound) }
    }
}

impl RestoreTimes {
    /// Returns zero if no restore has made the stream, and an upper bound while the archive can't be read.
    pub async fn get(
        &self,
        as_of: &AsOf,
        state: &StateRef,
        name: &StreamRef,
        stream: StreamId,
        created: HybridTime,
    ) -> HybridTime {
        let shard = state.shard();
        let bound = match RestoreTime::of(&state.get(), stream, created) {
            RestoreTime::Known(time) => return time,
            RestoreTime::AtMost(bound) => bound,
        };
        if let Some(time) = self.0.lock().get(&(shard.id(), stream)) {
            return *time;
        }
        let Ok(Ok(time)) = timeout(REPLAY_TIMEOUT, replay(as_of, &shard, name, stream, created, bound)).await
        else {
            return bound;
        };
        let mut cache = self.0.lock();
        if cache.len() == MAX_CACHED {
            cache.pop_first();
        }
        cache.insert((shard.id(), stream), time);
        time
    }
}

async fn replay(
    as_of: &AsOf,
    shard: &ShardRef,
    name: &StreamRef,
    stream: StreamId,
    created: HybridTime,
    mut bound: HybridTime,
) -> Result<HybridTime> {
    loop {
        let state = match as_of.state_at_log_time(shard.clone(), select_stream(name), bound).await {
            // Only the start of such an old restore is still known.
            Err(error) if error.code == Code::NotCovered => return Ok(created),
            state => state?,
        };
        match RestoreTime::of(&state, stream, created) {
            RestoreTime::AtMost(earlier) if earlier < bound => bound = earlier,
            RestoreTime::Known(time) | RestoreTime::AtMost(time) => return Ok(time),
        }
    }
}
