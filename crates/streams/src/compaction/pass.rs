//! One pass: a scan finds the records to remove, and a second read writes the others to a new image.
//!
//! Each batch is appended with `match_offset`, and the state machine accepts only a complete image. So a pass can be dropped at any point.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::Result;
use duramen_failpoint::{Tuning, reached_named};
use duramen_replication::shard::Shard;
use duramen_shards::errors::corrupt;
use duramen_types::batch::{Codec, RecordRef};
use duramen_types::compaction::{CompactionOp, ImageSummary, KeyPlacement, Mark, Setback};
use duramen_types::{AppendItem, BatchHeader, ControlOp, HybridTime, Offset, StreamId};

use super::StreamMemory;
use super::candidate::{Candidate, DuePass};
use super::image_builder::ImageBuilder;
use super::input::{Input, StepError, Visitor, in_background};
use super::key_map::{KeyMap, MAX_KEYS, Removed};
use super::policy::{Savings, SmallImages};
use super::spill::Spill;
use crate::bulk_appends::{BulkAppends, InFlight, RateLimit};
use crate::read::{Reads, indexed_bytes_before};
use crate::topics::lookup::Directory;
use crate::topics::reconciler::is_outdated;

/// The result of a scan.
struct PassPlan {
    end: Offset,
    whole_entries_end: Offset,
    records: u64,
    removed: Removed,
    savings: Savings,
    log_time: HybridTime,
    codec: Codec,
    placement: KeyPlacement,
}

struct Scanner {
    keys: KeyMap,
    tombstone_horizon: Offset,
    dirty_start: Offset,
    partition: u32,
    partitions: u32,
    placement: KeyPlacement,
    savings: Savings,
}

impl Visitor for Scanner {
    fn visit(&mut self, position: u64, record: &RecordRef<'_>) -> std::result::Result<(), StepError> {
        let bytes = record.encoded_len() as u64;
        self.savings.input_bytes += bytes;
        if record.offset >= self.dirty_start {
            self.savings.has_new_tombstones |= record.is_tombstone();
            self.placement.add(record, self.partition, self.partitions);
        }
        let Some(key) = record.key else { return Ok(()) };
        Ok(self.keys.add(
            key,
            position,
            bytes,
            record.is_tombstone() && record.offset < self.tombstone_horizon,
        )?)
    }
}

struct Rewriter {
    removed: Removed,
    image: ImageBuilder,
    marks: Vec<Mark>,
    tombstone_bytes: u64,
    /// Later tombstones can't expire yet, so they are counted separately.
    whole_entries_end: Offset,
    kept_tombstone_bytes: u64,
}

impl Visitor for Rewriter {
    fn visit(&mut self, position: u64, record: &RecordRef<'_>) -> std::result::Result<(), StepError> {
        if self.removed.contains(position) {
            return Ok(());
        }
        if record.is_tombstone() && record.offset >= self.whole_entries_end {
            self.kept_tombstone_bytes += record.encoded_len() as u64;
        } else if record.is_tombstone() {
            self.tombstone_bytes += record.encoded_len() as u64;
            let later = self.marks.iter_mut().rev().take_while(|mark| record.offset < mark.end);
            later.for_each(|mark| mark.tombstone_bytes = self.tombstone_bytes);
        }
        Ok(self.image.push(record)?)
    }
}

/// Runs the passes of one shard.
pub(super) struct Passes {
    directory: Arc<Directory>,
    reads: Arc<Reads>,
    shard: Arc<Shard>,
    appends: BulkAppends,
    rate: RateLimit,
}

impl Passes {
    pub(super) fn new(
        directory: Arc<Directory>,
        reads: Arc<Reads>,
        shard: Arc<Shard>,
        rate: Option<NonZeroU64>,
    ) -> Self {
        let Directory { local, cluster, catalog, .. } = &*directory;
        let appends =
            BulkAppends::new(local.clone(), cluster.clone(), catalog.clone(), shard.clone(), "compaction");
        Self { directory, reads, shard, appends, rate: RateLimit::new(rate) }
    }

    pub(super) async fn run_if_due(&mut self, stream: &Candidate, memory: &mut StreamMemory) -> Result<()> {
        if stream.has_pending_image {
            // An interrupted pass has left it.
            return self.abandon(stream, stream.setback.clone()).await;
        }
        if let Some(op) = self.shard.view.pending_epoch() {
            // Tombstones age again from this entry on.
            return self.directory.catalog.control_shard(&self.shard, op, "leader epoch").await.map(drop);
        }
        let cutoff = stream.cutoff(&self.reads, &mut memory.oldest_unread).await?;
        match stream.due_pass(&self.reads, &mut memory.oldest_dirty, cutoff).await? {
            Some(due) => Box::pin(self.run(stream, due, &mut memory.small_images)).await,
            None if stream.is_stalled() => self.abandon(stream, None).await,
            None => Ok(()),
        }
    }

    async fn run(&mut self, stream: &Candidate, due: DuePass, small_images: &mut SmallImages) -> Result<()> {
        let DuePass { end, end_bytes, backlog, .. } = due;
        self.directory.cluster.check_appendable(&self.shard)?;
        if is_outdated(self.directory.states(), &stream.name, stream.version).await? {
            return Ok(());
        }
        let has_window = match &self.directory.local.archive {
            Some(archive) => archive.cold.has_window().await?,
            None => false,
        };
        let plan = self.scan(stream, due).await?;
        let image_age =
            stream.image.as_ref().map_or(Duration::MAX, |image| stream.now.since(image.mark().finished));
        // A scan that has ended early would find the same records again.
        if plan.end == end
            && let Some(delay) = stream.policy.postponement(plan.savings, backlog, image_age, has_window)
            && let Some(until_exempt) = small_images.admit(plan.savings.image_bytes(), stream.now)
        {
            let time = stream.now.after(delay.min(until_exempt));
            let appended_bytes = end_bytes + (backlog.image_bytes + backlog.dirty_bytes).div_ceil(2);
            return self.abandon(stream, Some(Setback::Postponed { time, appended_bytes })).await;
        }
        self.write(stream, plan).await
    }

    async fn scan(&self, stream: &Candidate, due: DuePass) -> Result<PassPlan> {
        let DuePass { end, whole_entries_end, .. } = due;
        let local = &self.directory.local;
        // The scratch file may take half of the space that the WAL could still use.
        let available = local.disk.available(&local.root).unwrap_or(0);
        let spill = Spill::new(
            local.disk.clone(),
            local.root.clone(),
            available - available.min(local.wal.space().headroom) / 2,
        );
        let mut scanner = Scanner {
            keys: KeyMap::new(
                local.random.bytes16(),
                if Tuning::SmallImages.is_on() { 20 } else { MAX_KEYS },
                spill,
            ),
            tombstone_horizon: stream.tombstone_horizon().min(whole_entries_end),
            dirty_start: stream.dirty_start(),
            partition: stream.name.name.partition_index(),
            partitions: stream.partitions,
            placement: stream.key_placement,
            savings: Savings::default(),
        };
        let mut input = Input::open(&self.reads, stream, end);
        while !input.is_finished() {
            scanner = input.step(scanner).await?;
        }
        let mut keys = scanner.keys;
        let removed = loop {
            // The last step also drops the map, because freeing a large file blocks.
            let resolve = move || Ok(keys.resolve_some()?.ok_or(keys));
            match in_background(local.blocking, &stream.name, resolve).await? {
                Ok(removed) => break removed,
                Err(unresolved) => keys = unresolved,
            }
        };
        let previous_time = stream.image.as_ref().map(|image| image.summary.log_time);
        let end = input.offsets.end;
        let splits_entry =
            whole_entries_end < end || stream.layout.piece_at(end).time == input.last_dirty_time;
        Ok(PassPlan {
            end,
            whole_entries_end: whole_entries_end.min(end),
            records: input.records,
            savings: Savings {
                input_bytes: scanner.savings.input_bytes + input.hidden_bytes(),
                removed_bytes: removed.bytes + input.hidden_bytes(),
                ..scanner.savings
            },
            removed,
            log_time: input
                .last_dirty_time
                .map(|time| if splits_entry { time } else { time.next() })
                .or(previous_time)
                .expect("a due pass has an input"),
            codec: input.codec,
            placement: scanner.placement,
        })
    }

    async fn write(&mut self, stream: &Candidate, plan: PassPlan) -> Result<()> {
        let PassPlan { end, whole_entries_end, removed, log_time, .. } = plan;
        let source_bytes = self.bytes_before(stream, end).await?;
        let first = stream.offsets.start;
        let previous = stream.image.as_ref().map(|image| image.id);
        let image = self
            .commit(
                stream,
                CompactionOp::Begin { stream: stream.id, version: stream.version, previous, first, end },
            )
            .await?;

        let mut rewriter = Rewriter {
            removed,
            image: ImageBuilder::new(
                first,
                plan.codec,
                if Tuning::SmallImages.is_on() { 200 } else { stream.batch_bytes },
            ),
            marks: stream
                .marks_to_keep()
                .into_iter()
                .map(|mark| Mark { tombstone_bytes: 0, ..mark })
                .collect(),
            tombstone_bytes: 0,
            whole_entries_end,
            kept_tombstone_bytes: 0,
        };
        let mut in_flight = InFlight::new(stream.name.clone(), plan.savings.image_bytes());
        let mut input = Input::open(&self.reads, stream, end);
        while !input.is_finished() {
            rewriter = input.step(rewriter).await?;
            self.append(image, &mut rewriter.image, &mut in_flight).await?;
        }
        if (input.records, input.offsets.end) != (plan.records, end) {
            return Err(corrupt(
                &stream.name,
                &"the two reads of a compaction pass have returned different records",
            ));
        }
        rewriter.image.fill_to(end).map_err(|error| corrupt(&stream.name, &error))?;
        self.append(image, &mut rewriter.image, &mut in_flight).await?;
        self.appends.commit_all(&mut in_flight).await?;
        reached_named("compaction.written");

        let Rewriter { removed, marks, tombstone_bytes, kept_tombstone_bytes, .. } = rewriter;
        let summary = ImageSummary {
            first,
            log_time,
            whole_entries_end,
            kept_tombstone_bytes,
            source_bytes,
            records: plan.records - removed.records,
            removed_records: removed.records,
            keys: plan.placement,
        };
        self.commit(
            stream,
            CompactionOp::Finish { stream: stream.id, image, summary, marks, tombstone_bytes },
        )
        .await?;
        self.directory.local.metrics.compaction_finished(summary.removed_records);
        tracing::debug!(stream = %stream.name, %end, kept = summary.records, removed = summary.removed_records, "compacted a stream");
        Ok(())
    }

    async fn append(
        &mut self,
        image: StreamId,
        builder: &mut ImageBuilder,
        in_flight: &mut InFlight,
    ) -> Result<()> {
        for (base, batch) in builder.finished.drain(..) {
            let header =
                BatchHeader { match_offset: Some(base), is_image: true, ..BatchHeader::of(image, &batch) };
            self.rate.charge(header.bytes.into());
            self.rate.wait().await;
            self.directory.local.metrics.compaction_wrote(header.bytes.into());
            self.appends.submit(in_flight, AppendItem { header, batch: batch.into_bytes() }).await?;
        }
        Ok(())
    }

    /// The stream's appended bytes at `end`. If the hot index doesn't know them, it reads the later batches.
    async fn bytes_before(&self, stream: &Candidate, end: Offset) -> Result<u64> {
        let shard = self.shard.clone();
        let id = stream.id;
        if let Ok(Some(bytes)) =
            self.directory.local.blocking.run(move || indexed_bytes_before(&shard, id, end)).await
        {
            return Ok(bytes);
        }
        let mut bytes = stream.appended_bytes;
        let mut later = stream.read(&self.reads, stream.unfiltered(), end..stream.tail);
        while let Some(read) = later.next().await.transpose()? {
            if !stream.layout.piece_at(read.from).is_gap() {
                bytes = bytes.saturating_sub(read.batch.len() as u64);
            }
            tokio::task::consume_budget().await;
        }
        Ok(bytes)
    }

    pub(super) async fn abandon(&self, stream: &Candidate, setback: Option<Setback>) -> Result<()> {
        self.commit(stream, CompactionOp::Abandon { stream: stream.id, version: stream.version, setback })
            .await
            .map(drop)
    }

    /// Returns the index of the entry, which is the id of the image that it may have created.
    async fn commit(&self, stream: &Candidate, op: CompactionOp) -> Result<StreamId> {
        let (outcome, _) =
            self.directory.catalog.control(&self.shard, ControlOp::Compaction(op), &stream.name).await?;
        Ok(StreamId::new(outcome.id.index.get()))
    }
}
