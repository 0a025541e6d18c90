//! One attempt to bring a generation up to date. It starts from the stored positions, and ends at the first error.

use std::sync::Arc;
use std::time::Duration;

use duramen_client::Client;
use duramen_types::{Clock as _, SystemClock};

use crate::apply::{Update, apply};
use crate::database::AsyncDatabase;
use crate::feed::Feed;
use crate::follower::Listener;
use crate::generation::Generation;
use crate::partition_reader::ReadEnd;
use crate::source::Partition;
use crate::{Error, Event, Lag, Source, inspect};

/// How often a follower checks whether the topic has new partitions.
const DESCRIBE_INTERVAL: Duration = Duration::from_secs(5);
/// A follower reads all partitions at once only if its backlog is at most this size, because every read needs a buffer.
const MAX_TAILING_BACKLOG_BYTES: u64 = 8 << 20;
/// While no rows are served, a transaction empties the queue up to this many times. With keys in random order, every commit rewrites much
/// of the index, so fewer commits make a large build much faster.
const BULK_QUEUES: usize = 8;
/// Such a transaction must still end before another writer stops waiting for the lock.
const BULK_DURATION: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    CatchUp,
    /// Like `CatchUp`, but a failure leaves no trace in the file.
    Read,
    Follow,
    Rebuild {
        generation: i64,
    },
}

pub struct Attempt<'a> {
    client: &'a Client,
    source: &'a Source,
    database: &'a AsyncDatabase,
    listener: &'a Listener,
    pub has_found_stream: bool,
    /// Whether any record was applied.
    pub has_progressed: bool,
}

impl<'a> Attempt<'a> {
    pub fn new(
        client: &'a Client,
        source: &'a Source,
        database: &'a AsyncDatabase,
        listener: &'a Listener,
    ) -> Self {
        Self { client, source, database, listener, has_found_stream: false, has_progressed: false }
    }

    pub async fn run(&mut self, goal: Goal) -> Result<(), Error> {
        let generation = if let Goal::Rebuild { generation } = goal {
            // If the old rows are stale, they must be hidden now, and the new rows must not wait to overtake them.
            match self.check_served().await {
                Ok(()) | Err(Error::Stale(_) | Error::Superseded) => generation,
                Err(error) => return Err(error),
            }
        } else {
            let Some(generation) = self.served_unless_final().await? else { return Ok(()) };
            generation
        };
        let result = self.reach(goal, generation).await;
        if goal == Goal::Read {
            return result;
        }
        self.mark_if_stale(generation, result).await
    }

    pub async fn lag(&self) -> Result<Lag, Error> {
        let Some(generation) = self.served_unless_final().await? else { return Ok(Lag::default()) };
        inspect::lag(self.client, &self.partitions(generation).await?).await
    }

    async fn check_served(&self) -> Result<(), Error> {
        let Some(generation) = self.served_unless_final().await? else { return Ok(()) };
        let result = async { inspect::compare(self.client, &self.partitions(generation).await?).await }.await;
        self.mark_if_stale(generation, result).await.map(drop)
    }

    /// The served generation, unless it is a complete table of a point in time.
    async fn served_unless_final(&self) -> Result<Option<i64>, Error> {
        let served = self.database.read(Generation::served).await?.unless_stale()?;
        Ok((!served.is_built || self.source.as_of.is_none()).then_some(served.number))
    }

    async fn mark_if_stale<T>(&self, generation: i64, result: Result<T, Error>) -> Result<T, Error> {
        if let Err(Error::Stale(reason)) = result {
            let mark = move |sql: &_| {
                Generation { stale: Some(reason), ..Generation::load(sql, generation)? }.save(sql)
            };
            self.database.write(mark).await?;
        }
        result
    }

    async fn reach(&mut self, goal: Goal, generation: i64) -> Result<(), Error> {
        let mut partitions = self.partitions(generation).await?;
        self.has_found_stream = true;
        if goal == Goal::Read && partitions.len() > 1 {
            // No partition may get records from a cluster in which another partition has a different history.
            inspect::compare(self.client, &partitions).await?;
        }
        let positions = |partitions: &[Partition]| {
            Vec::from_iter(partitions.iter().map(|partition| partition.position.next))
        };
        loop {
            let before = positions(&partitions);
            let is_built = self.catch_up(generation, partitions).await?;
            if is_built && goal != Goal::Follow {
                return Ok(());
            }
            partitions = self.partitions(generation).await?;
            // An open transaction can hold back a backlog of any size.
            let is_held = positions(&partitions) == before;
            if (is_held || backlog_bytes(&partitions) <= MAX_TAILING_BACKLOG_BYTES)
                && self.source.as_of.is_none()
            {
                self.tail(goal, generation, partitions).await?;
                partitions = self.partitions(generation).await?;
            }
        }
    }

    /// Describes the source's partitions, with the generation's position in each. The positions are loaded first, so a competing follower
    /// can't make them newer than the description.
    async fn partitions(&self, generation: i64) -> Result<Vec<Partition>, Error> {
        let load = move |sql: &_| Generation::load(sql, generation)?.unless_stale()?.positions(sql);
        let positions = self.database.read(load).await?;
        self.source.partitions(self.client, &positions).await
    }

    /// Applies the backlog. Returns whether the generation is served afterwards.
    async fn catch_up(&mut self, generation: i64, partitions: Vec<Partition>) -> Result<bool, Error> {
        (self.listener)(Event::CatchingUp {
            records: partitions.iter().map(Partition::backlog).sum(),
            bytes: backlog_bytes(&partitions),
            partitions: partitions.len(),
            has_retention: partitions.iter().any(Partition::has_retention),
        });
        let mut feed = Feed::start(self.client, partitions, ReadEnd::Tail);
        while feed.wait().await? {
            self.commit(generation, &feed, false).await?;
        }
        self.commit(generation, &feed, true).await
    }

    /// Applies new records as they arrive, until the topic gets more partitions, the feed falls behind, or a rebuild is served.
    async fn tail(&mut self, goal: Goal, generation: i64, partitions: Vec<Partition>) -> Result<(), Error> {
        let client = self.client;
        let source = self.source;
        let count = partitions.len();
        let new_partition = async {
            loop {
                tokio::time::sleep(DESCRIBE_INTERVAL).await;
                if source.partitions(client, &[]).await?.len() != count {
                    return Ok(());
                }
            }
        };
        if goal == Goal::Follow {
            (self.listener)(Event::Following);
        }
        let mut feed = Feed::start(client, partitions, ReadEnd::Never);
        let records = async {
            while feed.wait().await? {
                if self.commit(generation, &feed, true).await? && goal != Goal::Follow {
                    break;
                }
            }
            Ok(())
        };
        tokio::select! {
            result = new_partition => result,
            result = records => result,
        }
    }

    /// Applies the queued updates in one transaction. Returns whether the generation is served afterwards.
    async fn commit(&mut self, generation: i64, feed: &Feed, has_caught_up: bool) -> Result<bool, Error> {
        let queue = Arc::clone(&feed.queue);
        // Deleting an expired row can't be undone, so the cluster's clock must agree with this machine's.
        let now = self.source.as_of.unwrap_or_else(|| SystemClock::new().now().min(self.client.seen()));
        let transaction = move |sql: &_| {
            let mut generation = Generation::load(sql, generation)?.unless_stale()?;
            let is_bulk = !generation.is_built && !Generation::served(sql)?.serves_rows();
            let clock = SystemClock::new();
            let mut records = 0;
            for _ in 0..if is_bulk { BULK_QUEUES } else { 1 } {
                let updates = queue.take();
                apply(sql, &mut generation, &updates, now)?;
                records += updates.iter().map(Update::records).sum::<u64>();
                if updates.is_empty() || clock.monotonic() > BULK_DURATION {
                    break;
                }
            }
            if has_caught_up {
                generation.publish(sql)?;
            }
            Ok((generation, records))
        };
        let (generation, records) = self.database.write(transaction).await?;
        if records > 0 {
            self.has_progressed = true;
            (self.listener)(Event::Applied { records, counters: &generation.counters });
        }
        Ok(generation.is_built)
    }
}

fn backlog_bytes(partitions: &[Partition]) -> u64 {
    partitions.iter().map(Partition::backlog_bytes).fold(0, u64::saturating_add)
}
