//! The partitions that a connection keeps fetching. A fetch looks only at the active ones, so that idle partitions cost nothing.
//!
//! A partition becomes quiet when a response finds it at its tail, and active again when it or its position changes. Records are only
//! ever served for an active partition, after all checks. A missed change could therefore delay a consumer, but not mislead it.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use duramen_replication::shard::Shard;
use duramen_streams::topics::KafkaResult;
use duramen_streams::topics::lookup::{Directory, Items, Partition};
use duramen_streams::topics::past::View;
use duramen_types::{Offset, ShardId};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::time::Instant;

use super::routing::is_voting_follower;
use super::{FetchPosition, FetchedPartition, Routing};

/// How often all partitions become active, for the changes that wake no reader, such as the deletion of their topic in another shard.
/// That is also when a follower notices that it receives no entries.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A position with the leader epoch of the record before it.
pub(crate) type Position = (FetchPosition, i32);

/// Checks the client's right to a topic's partition.
pub(crate) type Resolve<'a> = dyn Fn(&str, i32) -> KafkaResult<Partition> + Sync + 'a;

/// Returns the number of its entry when that partition has changed.
type Watcher = Pin<Box<dyn Future<Output = usize> + Send + Sync>>;

#[derive(Debug)]
struct Entry {
    topic: Arc<str>,
    index: i32,
    /// `None` if the client no longer fetches the partition.
    position: Option<Position>,
    /// Active partitions are served in this order.
    rank: u64,
    is_active: bool,
    has_watcher: bool,
    /// The last response without its records, unless that was an error.
    reported: Option<FetchedPartition>,
}

/// What the quiet partitions of a shard rely on.
#[derive(Debug, PartialEq, Eq)]
struct Leadership {
    is_serving: bool,
    term: u64,
    epoch: Option<i32>,
}

impl Leadership {
    fn of(directory: &Directory, shard: &Shard, allows_followers: bool) -> Self {
        let has_role = directory.leads(shard) || (allows_followers && is_voting_follower(directory, shard));
        Self {
            is_serving: has_role && shard.view.pending_epoch().is_none(),
            term: shard.term(),
            epoch: shard.local_state().kafka().epochs.newest(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Watchlist {
    /// The number of each partition's entry, by topic and index.
    numbers: BTreeMap<Arc<str>, BTreeMap<i32, usize>>,
    entries: Vec<Entry>,
    /// The number of entries that have a position.
    fetched: usize,
    /// During a fetch, its items are in this order.
    active: Vec<usize>,
    watchers: FuturesUnordered<Watcher>,
    shards: BTreeMap<ShardId, (Arc<Shard>, Leadership)>,
    /// See [`Routing::allows_followers`].
    allows_followers: bool,
    rechecked: Instant,
    next_rank: u64,
}

impl Watchlist {
    pub(super) fn new() -> Self {
        Self {
            numbers: BTreeMap::new(),
            entries: Vec::new(),
            fetched: 0,
            active: Vec::new(),
            watchers: FuturesUnordered::new(),
            shards: BTreeMap::new(),
            allows_followers: false,
            rechecked: Instant::now(),
            next_rank: 0,
        }
    }

    /// The number of partitions that it has ever had, which determines its memory.
    pub(super) const fn size(&self) -> usize {
        self.entries.len()
    }

    pub(crate) const fn has_quiet_partitions(&self) -> bool {
        self.fetched > self.active.len()
    }

    /// Adds a partition, or moves its position. Returns the number of its entry.
    pub(super) fn set(&mut self, topic: &str, index: i32, position: Position) -> usize {
        let number = self.number_of(topic, index).unwrap_or_else(|| self.add(topic, index));
        let previous = self.entries[number].position.replace(position);
        if previous != Some(position) {
            self.fetched += usize::from(previous.is_none());
            self.activate(number);
        }
        number
    }

    /// Makes it hold exactly these partitions, in this order. Returns the numbers of their entries, or `None` if one is named twice.
    pub(super) fn replace<'a>(
        &mut self,
        positions: impl Iterator<Item = (&'a str, i32, Position)>,
    ) -> Option<Vec<usize>> {
        let first_rank = self.next_rank + 1;
        let mut numbers = Vec::new();
        for (topic, index, position) in positions {
            let is_repeated = |number: usize| self.entries[number].rank >= first_rank;
            let known = self.number_of(topic, index);
            if known.is_some_and(is_repeated) {
                return None;
            }
            let number = match known {
                Some(number) if self.entries[number].position == Some(position) => number,
                _ => self.set(topic, index, position),
            };
            self.move_to_end(number);
            numbers.push(number);
        }
        for number in 0..self.entries.len() {
            if self.entries[number].rank < first_rank {
                self.remove(number);
            }
        }
        Some(numbers)
    }

    pub(super) fn forget(&mut self, topic: &str, index: i32) {
        self.number_of(topic, index).into_iter().for_each(|number| self.remove(number));
    }

    fn number_of(&self, topic: &str, index: i32) -> Option<usize> {
        self.numbers.get(topic)?.get(&index).copied()
    }

    fn add(&mut self, topic: &str, index: i32) -> usize {
        let topic =
            self.numbers.get_key_value(topic).map_or_else(|| topic.into(), |(name, _)| Arc::clone(name));
        let number = self.entries.len();
        self.numbers.entry(Arc::clone(&topic)).or_default().insert(index, number);
        let entry = Entry {
            topic,
            index,
            position: None,
            rank: 0,
            is_active: false,
            has_watcher: false,
            reported: None,
        };
        self.entries.push(entry);
        self.move_to_end(number);
        number
    }

    fn remove(&mut self, number: usize) {
        let entry = &mut self.entries[number];
        entry.reported = None;
        self.fetched -= usize::from(entry.position.take().is_some());
    }

    fn move_to_end(&mut self, number: usize) {
        self.next_rank += 1;
        self.entries[number].rank = self.next_rank;
    }

    fn activate(&mut self, number: usize) {
        let entry = &mut self.entries[number];
        if entry.position.is_some() && !std::mem::replace(&mut entry.is_active, true) {
            self.active.push(number);
        }
    }

    /// Begins a fetch, and returns the active partitions.
    pub(crate) fn select(
        &mut self,
        directory: &Directory,
        routing: &Routing<'_>,
        resolve: &Resolve<'_>,
    ) -> Items<Position> {
        self.allows_followers = routing.allows_followers();
        let is_unchanged = |(shard, known): &(Arc<Shard>, Leadership)| {
            *known == Leadership::of(directory, shard, self.allows_followers)
        };
        if self.rechecked.elapsed() >= RECHECK_INTERVAL || !self.shards.values().all(is_unchanged) {
            self.rechecked = Instant::now();
            self.shards.clear();
            self.watchers.clear();
            (0..self.entries.len()).for_each(|number| self.wake(number));
        }
        self.wake_changed();
        self.active.retain(|number| {
            let entry = &mut self.entries[*number];
            entry.is_active = entry.position.is_some();
            entry.is_active
        });
        self.active.sort_unstable_by_key(|number| self.entries[*number].rank);
        let mut items = Vec::new();
        self.select_more(&mut items, resolve);
        items
    }

    /// Appends the partitions that have become active to the `items` of this fetch.
    pub(super) fn select_more(&mut self, items: &mut Items<Position>, resolve: &Resolve<'_>) {
        for number in &self.active[items.len()..] {
            let Entry { topic, index, position, .. } = &self.entries[*number];
            let position = position.expect("a partition that is not fetched is not selected");
            items.push(resolve(topic, *index).map(|partition| (partition, position)));
        }
    }

    /// Waits until a watched partition has changed. It is cancel-safe.
    pub(super) async fn changed(&mut self) {
        match self.watchers.next().await {
            Some(number) => self.wake(number),
            None => std::future::pending().await,
        }
        self.wake_changed();
    }

    fn wake_changed(&mut self) {
        while let Some(Some(number)) = self.watchers.next().now_or_never() {
            self.wake(number);
        }
    }

    fn wake(&mut self, number: usize) {
        self.entries[number].has_watcher = false;
        self.activate(number);
    }

    /// Ends a fetch. Returns the results that tell the client something new, each with the number of its entry.
    pub(super) fn record(
        &mut self,
        directory: &Directory,
        items: &Items<Position>,
        results: Vec<KafkaResult<FetchedPartition>>,
    ) -> Vec<(usize, KafkaResult<FetchedPartition>)> {
        assert_eq!(self.active.len(), results.len(), "every active partition has a result");
        let bounds = |partition: &FetchedPartition| (partition.first, partition.last_stable, partition.tail);
        let mut news = Vec::new();
        for ((number, item), result) in std::mem::take(&mut self.active).into_iter().zip(items).zip(results) {
            let reported =
                result.as_ref().ok().map(|found| FetchedPartition { records: Vec::new(), ..*found });
            let has_records = result.as_ref().is_ok_and(|found| !found.records.is_empty());
            let is_redirected = result.as_ref().is_ok_and(|found| found.read_replica.is_some());
            let is_quiet = match (item, &reported) {
                (Ok((partition, (position, _))), Some(found))
                    if position.offset == found.tail.get().cast_signed() && !is_redirected =>
                {
                    self.watch(directory, number, partition, found.tail).is_some()
                }
                _ => false,
            };
            if has_records {
                self.move_to_end(number);
            }
            let entry = &mut self.entries[number];
            entry.is_active = !is_quiet;
            if !is_quiet {
                self.active.push(number);
            }
            if has_records
                || is_redirected
                || result.is_err()
                || entry.reported.as_ref().map(bounds) != reported.as_ref().map(bounds)
            {
                news.push((number, result));
            }
            entry.reported = reported;
        }
        news
    }

    /// Subscribes to the partition's changes. Returns `None` if it no longer ends at `tail`.
    fn watch(
        &mut self,
        directory: &Directory,
        number: usize,
        partition: &Partition,
        tail: Offset,
    ) -> Option<()> {
        let found = directory.lookup(&View::Live).local(partition).ok()?;
        let shard = &found.shard;
        let known = self
            .shards
            .entry(shard.id)
            .or_insert_with(|| (Arc::clone(shard), Leadership::of(directory, shard, self.allows_followers)));
        if !known.1.is_serving {
            return None;
        }
        if !std::mem::replace(&mut self.entries[number].has_watcher, true) {
            self.watchers.push(Box::pin(shard.view.follow(found.id).notified_owned().map(move |()| number)));
        }
        (found.current_tail()? == tail).then_some(())
    }

    pub(super) fn name_of(&self, number: usize) -> (Arc<str>, i32) {
        (Arc::clone(&self.entries[number].topic), self.entries[number].index)
    }

    /// The result of a partition that had no news in the last fetch.
    pub(super) fn unchanged(&self, number: usize) -> FetchedPartition {
        self.entries[number].reported.clone().expect("an error is always news")
    }
}
