//! Appends the records of a recreated topic to the copies of its undelete (ADR 36).
//!
//! The parent's leader does this for all partitions, once they are copied and before it decides. The live partitions are blocked by then,
//! so every leader reads the same records. It merges them by log time, which keeps the order of a key that has changed its partition.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use duramen_api::{Code, Error, ReadBatch, Result, StreamRef};
use duramen_shards::errors::corrupt;
use duramen_state::Layout;
use duramen_streams::bulk_appends::{stored_batch, wait_for_disk_space};
use duramen_types::{AppendItem, BatchHeader, HybridTime, KeepNew, Offset, StreamId};
use futures::future::join_all;
use tokio::time::Instant;

use super::copier::{JOB, Pace, TURN_DURATION, Turn};
use super::partitioner;
use super::router::{Output, RecordRouter, RouteError};
use super::sources::Sources;
use super::topic::PartitionJob;

/// The bytes that are read ahead for all live partitions together, in addition to one batch for each.
const READ_AHEAD_BYTES: usize = 32 << 20;
/// The decompressed bytes that are routed before they are appended.
const STEP_BYTES: usize = 4 << 20;
/// Kafka consumers fetch 1 MiB from each partition by default.
const BATCH_BYTES: usize = 256 << 10;

/// The unrouted records of one live partition.
#[derive(Debug)]
struct Input {
    name: StreamRef,
    layout: Layout,
    unread: Range<Offset>,
    read: VecDeque<ReadBatch>,
}

/// The progress of one leader. It must be dropped after an error or a cancellation.
#[derive(Debug)]
pub(super) struct NewRecords {
    inputs: Vec<Input>,
    /// The inputs that have records left, each with a lower bound for the log time of its next batch.
    order: BTreeSet<(HybridTime, u32)>,
    copies: Vec<StreamId>,
    router: RecordRouter,
}

impl NewRecords {
    /// `jobs` are those of all partitions in order, of which the restored topic has the first `partitions`.
    pub(super) fn new(sources: &Sources, jobs: &[PartitionJob], partitions: u32, keep: KeepNew) -> Self {
        let input = |job: &PartitionJob| Input {
            name: job.restore.stream.clone(),
            layout: job.live.clone(),
            unread: job.replaced.clone(),
            read: VecDeque::new(),
        };
        // Retention deletes whole batches, so each must be a small part of a size limit.
        let retained =
            jobs[0].restore.config.retention.bytes.and_then(|bytes| usize::try_from(bytes / 16).ok());
        let restored = &jobs[..partitions as usize];
        let with_records = (0..).zip(jobs).filter(|(_, job)| !job.replaced.is_empty());
        Self {
            inputs: jobs.iter().map(input).collect(),
            order: with_records.map(|(index, _)| (HybridTime::ZERO, index)).collect(),
            copies: restored.iter().map(|job| job.id).collect(),
            router: RecordRouter {
                partitioner: keep.partitioner,
                outputs: restored.iter().map(|job| Output::new(job.source_end, job.tail)).collect(),
                batch_bytes: BATCH_BYTES
                    .min(sources.directory.local.settings.limits.max_batch_bytes)
                    .min(retained.unwrap_or(usize::MAX)),
            },
        }
    }

    /// Takes one turn.
    pub(super) async fn append(&mut self, sources: &Sources, pace: &mut Pace) -> Result<Turn> {
        let started = Instant::now();
        while !self.order.is_empty() {
            if started.elapsed() > TURN_DURATION || !pace.wait().await {
                return Ok(Turn::Paused);
            }
            let mut routed = 0;
            while routed < STEP_BYTES
                && let Some((index, read)) = self.next_batch(sources).await?
            {
                let batch = stored_batch(&self.inputs[index as usize].name, read.batch)?;
                routed += self
                    .router
                    .route(index, &batch, read.from.since(read.base))
                    .map_err(|error| self.describe(error))?;
                tokio::task::consume_budget().await;
            }
            wait_for_disk_space(&sources.directory.local, routed as u64, JOB).await?;
            self.commit(sources, pace).await?;
        }
        if !self.router.covers_copies() {
            let message = format!(
                "topic {} no longer has the new records that the restore has kept; cancel it",
                self.inputs[0].name
            );
            return Err(Error::new(Code::NotCovered, message));
        }
        Ok(Turn::Complete)
    }

    /// The unrouted batch with the lowest log time, and its partition.
    async fn next_batch(&mut self, sources: &Sources) -> Result<Option<(u32, ReadBatch)>> {
        while let Some((time, index)) = self.order.pop_first() {
            let input = &mut self.inputs[index as usize];
            if input.read.is_empty() {
                input.fill(sources, READ_AHEAD_BYTES / (self.order.len() + 1)).await?;
            }
            let Some(next) = input.read.front().map(|batch| batch.time) else { continue };
            self.order.insert((next, index));
            if next == time {
                return Ok(input.read.pop_front().map(|batch| (index, batch)));
            }
        }
        Ok(None)
    }

    async fn commit(&mut self, sources: &Sources, pace: &mut Pace) -> Result<()> {
        let mut by_partition = BTreeMap::<_, Vec<_>>::new();
        for (index, base, batch) in self.router.take_batches() {
            let header =
                BatchHeader { match_offset: Some(base), ..BatchHeader::of(self.copies[index], &batch) };
            pace.charge(header.bytes.into());
            by_partition.entry(index).or_default().push(AppendItem { header, batch: batch.into_bytes() });
        }
        let appends = by_partition
            .into_iter()
            .map(|(index, items)| sources.directory.catalog.append_own(&self.inputs[index].name, items));
        join_all(appends).await.into_iter().collect()
    }

    fn describe(&self, error: RouteError) -> Error {
        let topic = &self.inputs[0].name;
        match error {
            RouteError::UnknownPartitioner => {
                let error = partitioner::unknown(topic);
                Error::new(error.code, format!("{}, after you have cancelled this one", error.message))
            }
            RouteError::Batch(error) => corrupt(topic, &error),
        }
    }
}

impl Input {
    /// Reads about `bytes`. The read is closed again, because an open one for each partition would take too much memory.
    async fn fill(&mut self, sources: &Sources, mut bytes: usize) -> Result<()> {
        // The job's hold keeps all originals of the new topic. Its image may lack a tombstone that hides a restored record.
        let mut session = sources.reads.range(&self.name, self.layout.clone(), self.unread.clone());
        while bytes > 0
            && let Some(batch) = session.next().await.transpose()?
        {
            bytes = bytes.saturating_sub(batch.batch.len() + size_of::<ReadBatch>());
            self.unread.start = batch.end;
            self.read.push_back(batch);
        }
        Ok(())
    }
}
