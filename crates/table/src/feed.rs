//! Reads all partitions in the background, within bounded memory, while the previous transaction is written.

use std::sync::Arc;

use duramen_client::Client;
use duramen_types::{Clock as _, SystemClock};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::apply::Update;
use crate::partition_reader::{PartitionReader, ReadEnd};
use crate::source::Partition;
use crate::{Error, Position};

/// The most bytes that wait for the next transaction.
const QUEUE_BYTES: u32 = 8 << 20;
/// A record counts at least this much, which bounds the duration of a transaction if records are tiny or compress well.
const MIN_RECORD_BYTES: usize = 128;
/// How many partitions are read at once while the table catches up. Each read buffers up to 8 MiB in the client.
const CONCURRENT_READS: usize = 2;

/// Dropping the feed ends its reads.
#[derive(Debug)]
pub struct Feed {
    pub queue: Arc<Queue>,
    reads: JoinSet<Result<(), Error>>,
}

impl Feed {
    /// Starts to read the partitions. With [`ReadEnd::Never`], all partitions are read at once. If there are many, the feed ends as soon as
    /// it falls behind, because each read would fill its own buffer.
    pub fn start(client: &Client, partitions: Vec<Partition>, end: ReadEnd) -> Self {
        let slots = if end == ReadEnd::Never { partitions.len() } else { CONCURRENT_READS };
        let queue = Arc::new(Queue {
            updates: Mutex::default(),
            pushed: Notify::new(),
            free_bytes: Semaphore::new(QUEUE_BYTES as usize),
            has_been_full: CancellationToken::new(),
        });
        let ends_if_full = slots > CONCURRENT_READS;
        let slots = Arc::new(Semaphore::new(slots));
        let mut reads = JoinSet::new();
        for partition in partitions {
            let client = client.clone();
            let queue = Arc::clone(&queue);
            let slots = Arc::clone(&slots);
            reads.spawn(async move {
                let _slot = slots.acquire().await;
                tokio::select! {
                    biased;
                    () = queue.has_been_full.cancelled(), if ends_if_full => Ok(()),
                    result = read(&client, &partition, end, &queue) => result,
                }
            });
        }
        Self { queue, reads }
    }

    /// Waits until the queue has an update. Returns `false` once it is empty and every read has ended successfully.
    pub async fn wait(&mut self) -> Result<bool, Error> {
        loop {
            // A busy partition must not hide the error of another one.
            while let Some(read) = self.reads.try_join_next() {
                read.map_err(std::io::Error::from)??;
            }
            let has_updates = !self.queue.updates.lock().is_empty();
            if has_updates || self.reads.is_empty() {
                return Ok(has_updates);
            }
            tokio::select! {
                Some(read) = self.reads.join_next() => read.map_err(std::io::Error::from)??,
                () = self.queue.pushed.notified() => {}
            }
        }
    }
}

async fn read(client: &Client, partition: &Partition, end: ReadEnd, queue: &Queue) -> Result<(), Error> {
    if end != ReadEnd::Never && partition.is_current(client).await? {
        let after = Position { current_at: SystemClock::new().now(), ..partition.position };
        queue.push(Update { before: partition.position, after, batches: Vec::new() }).await;
        return Ok(());
    }
    let mut reader = PartitionReader::new(client, partition, end);
    while let Some(update) = reader.next().await? {
        queue.push(update).await;
    }
    Ok(())
}

/// The updates that wait for a transaction, which takes them once it has the write lock.
#[derive(Debug)]
pub struct Queue {
    updates: Mutex<Vec<Update>>,
    pushed: Notify,
    free_bytes: Semaphore,
    has_been_full: CancellationToken,
}

impl Queue {
    async fn push(&self, update: Update) {
        let cost = cost(&update);
        if self.free_bytes.available_permits() < cost as usize {
            self.has_been_full.cancel();
        }
        self.free_bytes.acquire_many(cost).await.expect("the semaphore is never closed").forget();
        self.updates.lock().push(update);
        self.pushed.notify_one();
    }

    pub fn take(&self) -> Vec<Update> {
        let updates = std::mem::take(&mut *self.updates.lock());
        self.free_bytes.add_permits(updates.iter().map(|update| cost(update) as usize).sum());
        updates
    }
}

fn cost(update: &Update) -> u32 {
    let batches = update.batches.iter().map(|timed| &timed.batch);
    let bytes = batches
        .map(|batch| batch.bytes().len().max(batch.count() as usize * MIN_RECORD_BYTES))
        .sum::<usize>();
    u32::try_from(bytes + size_of::<Update>()).map_or(QUEUE_BYTES, |bytes| bytes.min(QUEUE_BYTES))
}
