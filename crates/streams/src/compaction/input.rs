//! Reads the input of a pass, and hands its records to a visitor at a low CPU priority.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use duramen_api::{Code, Error, Result, StreamRef};
use duramen_archive::Blocking;
use duramen_shards::errors::corrupt;
use duramen_state::Layout;
use duramen_types::batch::{self, Batch, Codec, RecordRef};
use duramen_types::{HybridTime, Offset};

use super::candidate::Candidate;
use crate::bulk_appends::stored_batch;
use crate::read::{ReadSession, Reads};

/// A step ends after this many stored or decompressed bytes.
const STEP_BYTES: usize = 1 << 20;
/// A pass ends early after this many dirty records, which bounds its memory and its scratch space.
const MAX_DIRTY_RECORDS: u64 = 1 << 28;

#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error(transparent)]
    Batch(#[from] batch::Error),
    #[error("cannot use the scratch file in the leader's data directory: {0}")]
    Scratch(#[from] io::Error),
}

pub(super) trait Visitor: Send + 'static {
    /// `position` counts the records of the input. It may block.
    fn visit(&mut self, position: u64, record: &RecordRef<'_>) -> std::result::Result<(), StepError>;
}

pub(super) struct Input {
    name: StreamRef,
    session: ReadSession,
    blocking: Blocking,
    dirty_start: Offset,
    dirty_records: u64,
    layout: Layout,
    /// The batches that are read but not visited, each with its first offset.
    queue: VecDeque<(Offset, Batch)>,
    /// The offsets to read. Their end moves back if there are too many dirty records.
    pub(super) offsets: Range<Offset>,
    /// The number of visited records.
    pub(super) records: u64,
    pub(super) last_dirty_time: Option<HybridTime>,
    /// The codec of the last batch that had records.
    pub(super) codec: Codec,
}

impl Input {
    pub(super) fn open(reads: &Arc<Reads>, stream: &Candidate, end: Offset) -> Self {
        let offsets = stream.offsets.start..end;
        Self {
            name: stream.name.clone(),
            session: stream.read(reads, stream.layout.clone(), offsets.clone()),
            blocking: reads.local.blocking,
            dirty_start: stream.dirty_start(),
            dirty_records: 0,
            layout: stream.layout.clone(),
            queue: VecDeque::new(),
            offsets,
            records: 0,
            last_dirty_time: None,
            codec: Codec::None,
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.queue.is_empty() && self.session.position() >= self.offsets.end
    }

    /// The stored size of the aborted batches and pages so far. No visitor gets their records.
    pub(super) const fn hidden_bytes(&self) -> u64 {
        self.session.hidden_bytes()
    }

    /// Visits the next records.
    pub(super) async fn step<V: Visitor>(&mut self, mut visitor: V) -> Result<V> {
        if self.queue.is_empty() {
            self.read().await?;
        }
        let mut queue = std::mem::take(&mut self.queue);
        let mut position = self.records;
        let first = self.offsets.start;
        let visit = move || {
            let mut bytes = 0;
            while bytes < STEP_BYTES
                && let Some((base, batch)) = queue.pop_front()
            {
                let records = batch.records(base)?;
                for record in &records {
                    let record = record?;
                    if record.offset >= first {
                        visitor.visit(position, &record)?;
                        position += 1;
                    }
                }
                bytes += records.size();
            }
            Ok((visitor, queue, position))
        };
        (visitor, self.queue, self.records) = in_background(self.blocking, &self.name, visit).await?;
        Ok(visitor)
    }

    async fn read(&mut self) -> Result<()> {
        let mut bytes = 0;
        while bytes < STEP_BYTES && self.session.position() < self.offsets.end {
            let position = self.session.position();
            let read = self.session.next().await.transpose()?;
            let is_first = position == self.offsets.start;
            let read = read
                .filter(|read| {
                    read.from == position
                        && (is_first || read.base == position)
                        && read.base.plus(read.records.into()) == read.end
                })
                .ok_or_else(|| {
                    corrupt(&self.name, &format_args!("no whole batch starts at offset {position}"))
                })?;
            let batch = stored_batch(&self.name, read.batch)?;
            if position >= self.dirty_start {
                // A restore may have given one log time to any number of records.
                let may_end =
                    Some(read.time) > self.last_dirty_time || self.layout.piece_at(position).time.is_some();
                if self.dirty_records >= MAX_DIRTY_RECORDS && may_end {
                    self.offsets.end = position;
                    break;
                }
                self.dirty_records += u64::from(batch.count());
                self.last_dirty_time = Some(read.time);
            }
            if batch.count() > 0 {
                self.codec = batch.compression();
            }
            bytes += batch.bytes().len();
            self.queue.push_back((read.base, batch));
            tokio::task::consume_budget().await;
        }
        Ok(())
    }
}

pub(super) async fn in_background<T: Send + 'static>(
    blocking: Blocking,
    stream: &StreamRef,
    work: impl FnOnce() -> std::result::Result<T, StepError> + Send + 'static,
) -> Result<T> {
    match blocking.run_in_background(work).await {
        Ok(Ok(result)) => Ok(result),
        Ok(Err(StepError::Batch(error))) => Err(corrupt(stream, &error)),
        Ok(Err(error)) => Err(Error::new(Code::Unavailable, error.to_string())),
        Err(error) => {
            Err(Error::new(Code::Unavailable, format!("the compaction pass was interrupted: {error}")))
        }
    }
}
