//! Finds an offset by its position or by a timestamp.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, StreamRef};
use duramen_state::Selection;
use duramen_streams::read::Reads;
use duramen_streams::topics::lookup::{Items, Located};
use duramen_streams::topics::past::View;
use duramen_types::{HybridTime, Offset, TenantName};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::time::{Instant, timeout_at};

use super::connection::Requester;
use super::restart_watch::{RestartWatch, Sender};
use super::{Isolation, Kafka, KafkaResult};

/// How many of a request's searches overlap. A search in the archive takes several round trips.
const MAX_CONCURRENT_SEARCHES: usize = 16;
/// The time limit for finding a former tail. A client gets that offset only once, so the response must arrive before it gives up.
const FORMER_TAIL_TIMEOUT: Duration = Duration::from_secs(5);
const FORMER_STATE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum OffsetQuery {
    Earliest,
    Latest,
    /// The first record whose timestamp is at least this many milliseconds.
    Timestamp(i64),
    /// The first record that has the highest timestamp.
    MaxTimestamp,
    /// The offset at which this leader epoch ends.
    EndOfEpoch(i32),
    /// The tail at this log time, or the first readable offset if that is higher.
    LatestAt(HybridTime),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct FoundOffset {
    pub offset: Offset,
    /// The record's timestamp, if the query was about timestamps.
    pub timestamp: Option<i64>,
    pub leader_epoch: i32,
}

type Search = KafkaResult<(StreamRef, Located, OffsetQuery)>;

/// The sender and the partition of a search, with the query that the client has sent. A search that has already failed has none.
type Original = Option<((Sender, StreamRef), OffsetQuery)>;

/// Returns one result for each query, in order. A query comes with the leader epoch that the client assumes, or -1.
pub async fn serve(
    requester: Requester<'_>,
    view: &View,
    isolation: Isolation,
    queries: Items<(i32, OffsetQuery)>,
) -> Vec<KafkaResult<Option<FoundOffset>>> {
    let Kafka { directory, reads, restart_watch, transactions, .. } = requester.kafka;
    let mut lookup = directory.lookup(view);
    let mut searches = Vec::<Search>::new();
    for item in queries {
        let locate = async {
            let (partition, (epoch, query)) = item?;
            let mut found = lookup.latest_led(&partition).await?.in_epoch(epoch)?;
            if isolation == Isolation::ReadCommitted && !matches!(query, OffsetQuery::EndOfEpoch(_)) {
                lookup.require_settled(&partition, &found)?;
                found.tail = found.stable;
            }
            Ok((partition.stream, found, query))
        };
        searches.push(locate.await);
    }
    let sender = requester.sender();
    let originals =
        if view.is_live() { apply_resume_points(restart_watch, &sender, &mut searches) } else { Vec::new() };
    if isolation == Isolation::ReadCommitted {
        include_formerly_open(reads, &mut searches, transactions.coordinator.max_timeout).await;
    }
    let results = find_all(Arc::clone(reads), searches).await;
    note_results(restart_watch, &sender, &originals, &results);
    results
}

/// Replaces the latest offset with a former tail if the sender is expected to reset its position after a restart.
/// Returns one item for each search.
fn apply_resume_points(watch: &RestartWatch, sender: &Sender, searches: &mut [Search]) -> Vec<Original> {
    let mut originals = Vec::new();
    for search in searches {
        let Ok((name, _, query)) = search else {
            originals.push(None);
            continue;
        };
        let key = (sender.clone(), name.clone());
        let original = *query;
        if original == OffsetQuery::Latest
            && let Some(time) = watch.resume_points.time_of(&key)
        {
            *query = OffsetQuery::LatestAt(time);
        }
        originals.push(Some((key, original)));
    }
    originals
}

/// Tells the restart watch which offsets the sender has got, and whether a search for the latest one has failed.
fn note_results(
    watch: &RestartWatch,
    sender: &Sender,
    originals: &[Original],
    results: &[KafkaResult<Option<FoundOffset>>],
) {
    let has_failed = |(original, result): (&Original, &KafkaResult<_>)| {
        matches!((original, result), (Some((_, OffsetQuery::Latest)), Err(_)))
    };
    if originals.iter().zip(results).any(has_failed) {
        watch.resume_points.note_failure(sender);
    }
    for (original, result) in originals.iter().zip(results) {
        let (Some((key, query)), Ok(Some(found))) = (original, result) else { continue };
        if matches!(query, OffsetQuery::Earliest | OffsetQuery::Latest) {
            watch.resume_points.note_reset(key);
        }
        if !matches!(query, OffsetQuery::EndOfEpoch(_)) {
            watch.note_listed(sender, &key.1, found.offset);
        }
    }
}

/// Makes each search for a former tail end at the last stable offset of that time, where a `read_committed` consumer has started.
///
/// If the state of that time is unavailable, the search goes back by the longest timeout of a transaction instead.
async fn include_formerly_open(reads: &Reads, searches: &mut [Search], max_timeout: Duration) {
    let deadline = Instant::now() + FORMER_STATE_TIMEOUT;
    let mut has_commits = BTreeMap::new();
    let mut states = BTreeMap::new();
    for (name, found, query) in searches.iter_mut().flatten() {
        let OffsetQuery::LatestAt(time) = query else { continue };
        if !*has_commits.entry(*time).or_insert_with(|| has_commits_after(reads, &name.tenant, *time)) {
            continue;
        }
        let state = match states.entry((found.shard.id, *time)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let selection = Selection::Tenant(name.tenant.clone());
                let load = reads.as_of.state_at_log_time((&found.shard).into(), selection, *time);
                unknown.insert(timeout_at(deadline, load).await)
            }
        };
        let Ok(Ok(state)) = state else {
            *time = time.before(max_timeout);
            continue;
        };
        if let Some((id, stream)) = state.find(&name.tenant, &name.name) {
            found.tail = found.tail.min(state.stable_offset(id, stream)).max(found.first);
        }
    }
}

/// Whether a transaction of the tenant may have committed after `time`. Only a single node searches for former tails, so it has all shards.
fn has_commits_after(reads: &Reads, tenant: &TenantName, time: HybridTime) -> bool {
    reads.local.shards.data_replicas().iter().any(|shard| {
        shard.local_state().transactions().links.after(tenant, time).is_none_or(|links| !links.is_empty())
    })
}

/// Returns one result for each search, in order. It is `None` if no record or epoch matches.
fn find_all(
    reads: Arc<Reads>,
    searches: Vec<Search>,
) -> BoxFuture<'static, Vec<KafkaResult<Option<FoundOffset>>>> {
    let started = Instant::now();
    let start = move |search: Search| {
        let reads = Arc::clone(&reads);
        async move {
            let (name, found, query) = search?;
            find(&reads, &name, &found, query, started).await
        }
    };
    stream::iter(searches).map(start).buffered(MAX_CONCURRENT_SEARCHES).collect().boxed()
}

async fn find(
    reads: &Arc<Reads>,
    name: &StreamRef,
    found: &Located,
    query: OffsetQuery,
    started: Instant,
) -> KafkaResult<Option<FoundOffset>> {
    let at = |offset, timestamp| FoundOffset { offset, timestamp, leader_epoch: found.epochs.at(offset) };
    let record = match query {
        OffsetQuery::Earliest => return Ok(Some(at(found.first, None))),
        OffsetQuery::Latest => return Ok(Some(at(found.tail, None))),
        OffsetQuery::LatestAt(time) => {
            let tail = reads.first_original_after(
                (&found.shard).into(),
                name,
                &found.layout,
                found.first..found.tail,
                time,
            );
            let too_slow =
                |_| Error::new(Code::Unavailable, "the archive is too slow to find the offset; try again");
            let tail = timeout_at(started + FORMER_TAIL_TIMEOUT, tail).await.map_err(too_slow)??;
            return Ok(Some(at(tail, None)));
        }
        OffsetQuery::EndOfEpoch(epoch) => {
            let (leader_epoch, offset) = found.restored_end_of_epoch(epoch);
            return Ok((epoch >= 0).then_some(FoundOffset { offset, timestamp: None, leader_epoch }));
        }
        OffsetQuery::Timestamp(timestamp) => {
            reads
                .find_timestamp(
                    (&found.shard).into(),
                    name,
                    found.layout.clone(),
                    found.first..found.tail,
                    timestamp,
                )
                .await?
        }
        OffsetQuery::MaxTimestamp => max_timestamp(reads, name, found).await?,
    };
    Ok(record.map(|(offset, timestamp)| at(offset, Some(timestamp))))
}

/// Finds the first record with the highest timestamp.
///
/// The indexes only find the first record at or after a time. So this starts with the last record, which usually has the highest timestamp,
/// and doubles its step for as long as it finds higher ones.
async fn max_timestamp(
    reads: &Arc<Reads>,
    name: &StreamRef,
    found: &Located,
) -> KafkaResult<Option<(Offset, i64)>> {
    let search = |from: Offset, timestamp| {
        reads.find_timestamp(
            (&found.shard).into(),
            name,
            found.layout.clone(),
            from.max(found.first)..found.tail,
            timestamp,
        )
    };
    let known = match search(found.tail.previous().unwrap_or_default(), i64::MIN).await? {
        // The partition may end with a gap.
        None => search(found.first, i64::MIN).await?,
        last => last,
    };
    let Some((_, mut highest)) = known else { return Ok(None) };
    let mut step = 1_i64;
    while step > 0 && highest < i64::MAX {
        match search(found.first, highest.saturating_add(step)).await? {
            Some((_, higher)) => (highest, step) = (higher, step.saturating_mul(2)),
            None => step /= 2,
        }
    }
    Ok(search(found.first, highest).await?)
}
