//! Reading the past: a client id that contains `as-of-20261220T140000Z` sees the cluster as it was at that time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use duramen_replication::shard::Shard;
use duramen_shards::cluster::StateRef;
use duramen_shards::local::LocalNode;
use duramen_state::{Selection, ShardState};
use duramen_types::{HybridTime, ShardId};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::{ErrorCode, KafkaResult};
use crate::read::Reads;

const MARKER: &str = "as-of-";
/// The number of points in time whose states are cached. Loading one replays every shard.
const CACHED_TIMES: usize = 8;
const CACHE_IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// The state of every data shard.
type States = Arc<BTreeMap<ShardId, StateRef>>;

/// The version of the cluster that a request sees.
#[derive(Debug, Clone)]
pub enum View {
    /// The present, of which a lookup loads what it needs.
    Live,
    /// The present of one tenant's topics, which is loaded already.
    Present(States),
    Past(States),
}

impl View {
    /// The loaded states. [`Self::Live`] has none.
    pub fn states(&self) -> impl Iterator<Item = &StateRef> {
        self.loaded().into_iter().flat_map(|states| states.values())
    }

    pub(crate) fn state(&self, shard: ShardId) -> Option<&StateRef> {
        self.loaded()?.get(&shard)
    }

    const fn loaded(&self) -> Option<&States> {
        match self {
            Self::Live => None,
            Self::Present(states) | Self::Past(states) => Some(states),
        }
    }

    /// In the live view, this node must serve the shard.
    pub fn read_replica<T>(&self, shard: &Shard, look: impl FnOnce(&ShardState) -> T) -> T {
        match self.state(shard.id) {
            Some(state) => look(&state.get()),
            None => look(&shard.local_state()),
        }
    }

    pub const fn is_live(&self) -> bool {
        !matches!(self, Self::Past(_))
    }
}

/// The time that a client id selects. A malformed time is an error, because the client must never get the present instead.
pub fn requested_time(client_id: &str) -> KafkaResult<Option<HybridTime>> {
    let id = client_id.to_ascii_lowercase();
    let mut candidates = id.match_indices(MARKER).map(|(at, _)| (&id[..at], &id[at + MARKER.len()..]));
    // The marker also occurs in names such as `replicas-of-orders`.
    let found = candidates.find(|(before, after)| {
        !before.ends_with(char::is_alphabetic) || after.starts_with(char::is_numeric)
    });
    let malformed = || {
        ErrorCode::TopicAuthorizationFailed
            .with("the time in the client id is malformed; write it in UTC, like as-of-20261220T140000Z")
    };
    found.map(|(_, time)| parse_time(time).ok_or_else(malformed)).transpose()
}

/// Parses the start of `text` as `yyyymmddthhmmss[.fraction]z`.
fn parse_time(text: &str) -> Option<HybridTime> {
    let (date, time) = text.split_once('z')?.0.split_once('t')?;
    let date = [date.get(..4)?, date.get(4..6)?, date.get(6..)?].join("-");
    let time = [time.get(..2)?, time.get(2..4)?, time.get(4..)?].join(":");
    time.bytes().all(|byte| byte.is_ascii_digit() || b":.".contains(&byte)).then_some(())?;
    let since = humantime::parse_rfc3339(&format!("{date}T{time}Z"))
        .ok()?
        .duration_since(SystemTime::UNIX_EPOCH)
        .ok()?;
    Some(HybridTime::ZERO.after(since))
}

#[derive(Debug)]
struct Cached {
    used: Instant,
    states: Arc<OnceCell<States>>,
}

/// Loads and caches views of the past.
#[derive(Debug)]
pub struct PastViews {
    local: Arc<LocalNode>,
    reads: Arc<Reads>,
    cache: Mutex<BTreeMap<HybridTime, Cached>>,
}

impl PastViews {
    pub fn new(local: Arc<LocalNode>, reads: Arc<Reads>) -> Self {
        Self { local, reads, cache: Mutex::default() }
    }

    /// The view at `time`. `before_loading` runs only if the view is not cached.
    pub async fn at(&self, time: HybridTime, before_loading: impl Future<Output = ()>) -> KafkaResult<View> {
        let cell = {
            let mut cache = self.cache.lock();
            let used = Instant::now();
            let cached = cache.entry(time).or_insert_with(|| Cached { used, states: Arc::default() });
            cached.used = used;
            Arc::clone(&cached.states)
        };
        let load = async {
            before_loading.await;
            let states = self.reads.as_of.all_states(Selection::AllStreamsAndGroups, time).await?;
            KafkaResult::Ok(Arc::new(
                states.into_iter().map(|state| (state.shard(), StateRef::Excerpt(state))).collect(),
            ))
        };
        let states = cell.get_or_try_init(|| load).await.cloned();
        let mut cache = self.cache.lock();
        if states.is_err() {
            cache.remove(&time);
        }
        while cache.len() > CACHED_TIMES
            && let Some((&oldest, _)) = cache.iter().min_by_key(|(_, cached)| cached.used)
        {
            cache.remove(&oldest);
        }
        states.map(View::Past)
    }

    /// Drops the views that are unused, or have left the recovery window.
    pub fn sweep(&self) {
        let start = self.local.clock.cluster_time().before(self.local.settings.recovery_window);
        self.cache.lock().retain(|time, cached| *time >= start && cached.used.elapsed() < CACHE_IDLE_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_id_selects_a_time_or_fails() {
        let micros = |id| requested_time(id).ok().map(|time| time.map(HybridTime::as_micros));
        for id in ["", "rdkafka", "replicas-of-orders"] {
            assert_eq!(micros(id), Some(None), "{id}");
        }
        for id in
            ["as-of-20260101T000001Z", "app-as-of-20260101T000001Z-consumer-2", "appAS-OF-20260101t000001z"]
        {
            assert_eq!(micros(id), Some(Some(1_767_225_601_000_000)), "{id}");
        }
        assert_eq!(micros("as-of-20260101T000001.25Z"), Some(Some(1_767_225_601_250_000)));
        for time in [
            "",
            "yesterday",
            "20260101T000001",
            "2026-01-01T00:00:01Z",
            "20260230T000001Z",
            "20260101T0000019Z",
            "202é0101T000001Z",
        ] {
            assert!(requested_time(&format!("app-as-of-{time}")).is_err(), "{time}");
        }
    }
}
