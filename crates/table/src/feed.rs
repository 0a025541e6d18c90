//! Reads all partitions in the background, within bounded memory, while the previous transaction is written.

use std::sync::Arc;

use duramen_client::Client;
use duramen_types::{Clock as _, SystemClock};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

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
    updates: mpsc::UnboundedReceiver<Update>,
    free_bytes: Arc<Semaphore>,
    reads: JoinSet<Result<(), Error>>,
}

#[derive(Debug, Clone)]
struct Sender {
    updates: mpsc::UnboundedSender<Update>,
    free_bytes: Arc<Semaphore>,
}

impl Feed {
    pub fn start(client: &Client, partitions: Vec<Partition>, end: ReadEnd) -> Self {
        let (sender, updates) = mpsc::unbounded_channel();
        let free_bytes = Arc::new(Semaphore::new(QUEUE_BYTES as usize));
        let sender = Sender { updates: sender, free_bytes: Arc::clone(&free_bytes) };
        let slots = if end == ReadEnd::Never { partitions.len() } else { CONCURRENT_READS };
        let (slots, mut reads) = (Arc::new(Semaphore::new(slots)), JoinSet::new());
        for partition in partitions {
            let (client, sender, slots) = (client.clone(), sender.clone(), Arc::clone(&slots));
            reads.spawn(async move {
                if end != ReadEnd::Never && partition.is_current() {
                    let after = Position { current_at: SystemClock::new().now(), ..partition.position };
                    sender.send(Update { before: partition.position, after, batches: Vec::new() }).await;
                    return Ok(());
                }
                let _slot = slots.acquire().await;
                let mut reader = PartitionReader::new(&client, &partition, end);
                while let Some(update) = reader.next().await? {
                    sender.send(update).await;
                }
                Ok(())
            });
        }
        Self { updates, free_bytes, reads }
    }

    /// Waits for an update, and returns all that are queued. Returns `None` once every read has ended successfully.
    pub async fn next(&mut self) -> Result<Option<Vec<Update>>, Error> {
        let mut updates = Vec::new();
        while updates.is_empty() {
            tokio::select! {
                biased;
                Some(read) = self.reads.join_next() => read.map_err(std::io::Error::from)??,
                1.. = self.updates.recv_many(&mut updates, usize::MAX) => {}
                else => return Ok(None),
            }
        }
        self.free_bytes.add_permits(updates.iter().map(|update| cost(update) as usize).sum());
        Ok(Some(updates))
    }
}

impl Sender {
    async fn send(&self, update: Update) {
        self.free_bytes.acquire_many(cost(&update)).await.expect("the semaphore is never closed").forget();
        // This fails only if the feed was dropped, which also aborts the calling task.
        let _ = self.updates.send(update);
    }
}

fn cost(update: &Update) -> u32 {
    let batches = update.batches.iter().map(|timed| &timed.batch);
    let bytes = batches
        .map(|batch| batch.bytes().len().max(batch.count() as usize * MIN_RECORD_BYTES))
        .sum::<usize>();
    u32::try_from(bytes + size_of::<Update>()).map_or(QUEUE_BYTES, |bytes| bytes.min(QUEUE_BYTES))
}
