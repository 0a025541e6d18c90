//! Reads the records of one partition that a restore writes. Every attempt gets the same ones.

use std::collections::VecDeque;

use duramen_types::batch::{Codec, Record};
use duramen_types::{HybridTime, Offset, ReadView, StreamName};

use super::progress::{PartitionProgress, SourcePosition};
use crate::{Backup, Batches, Result};

#[derive(Debug)]
pub(super) struct SourceRecord {
    pub(super) offset: Offset,
    pub(super) record: Record,
    /// The codec of its batch.
    pub(super) codec: Codec,
}

impl SourceRecord {
    /// About the encoded size.
    pub(super) fn weight(&self) -> usize {
        let Record { key, value, headers, .. } = &self.record;
        let size = |part: &Option<bytes::Bytes>| part.as_ref().map_or(0, bytes::Bytes::len);
        16 + size(key)
            + size(value)
            + headers.iter().map(|(name, value)| name.len() + size(value)).sum::<usize>()
    }
}

/// A topic in a backup, at the restored time.
#[derive(Debug, Clone, Copy)]
pub(super) struct SourceTopic<'a> {
    pub(super) backup: &'a dyn Backup,
    pub(super) name: &'a StreamName,
    pub(super) as_of: HybridTime,
    pub(super) before_timestamp: Option<i64>,
}

impl<'a> SourceTopic<'a> {
    pub(super) fn open(self, index: u32, partition: &PartitionProgress, from: SourcePosition) -> Source<'a> {
        Source {
            topic: self,
            stream: self.name.partition(index),
            unread: from.offset.max(partition.first.offset),
            skip: from.skip,
            end: partition.end,
            uncompacted_from: partition.uncompacted_from.unwrap_or(Offset::MAX),
            batches: None,
            records: VecDeque::new(),
        }
    }
}

/// Reads the compacted view up to an offset, and the uncompacted one from there on.
pub(super) struct Source<'a> {
    topic: SourceTopic<'a>,
    stream: StreamName,
    /// The first offset that is not decoded yet.
    unread: Offset,
    skip: u64,
    /// `before_timestamp` lowers this when its record is found.
    end: Offset,
    uncompacted_from: Offset,
    /// The open reader, and the offset at which its view ends.
    batches: Option<(Box<dyn Batches>, Offset)>,
    records: VecDeque<SourceRecord>,
}

impl Source<'_> {
    /// The offset at which the restored records end. It is final once [`Self::next`] has returned `None`.
    pub(super) const fn end(&self) -> Offset {
        self.end
    }

    pub(super) fn skip(&mut self, records: u64) {
        self.skip += records;
    }

    pub(super) async fn next(&mut self) -> Result<Option<SourceRecord>> {
        loop {
            let skipped = self.skip.min(self.records.len() as u64);
            self.records.drain(..skipped as usize);
            self.skip -= skipped;
            if !self.records.is_empty() || self.unread >= self.end {
                return Ok(self.records.pop_front());
            }
            self.decode_batch().await?;
        }
    }

    async fn decode_batch(&mut self) -> Result {
        let (mut batches, view_end) = match self.batches.take() {
            Some(open) => open,
            None => self.open().await?,
        };
        let Some((base, batch)) = batches.next().await? else {
            self.unread = view_end;
            return Ok(());
        };
        for record in &batch.records(base)? {
            let record = record?;
            if !(self.unread..view_end).contains(&record.offset) {
                continue;
            }
            if self.topic.before_timestamp.is_some_and(|before| record.timestamp >= before) {
                self.end = record.offset;
                self.unread = record.offset;
                return Ok(());
            }
            let codec = batch.compression();
            self.records.push_back(SourceRecord { offset: record.offset, record: record.to_record(), codec });
        }
        self.unread = self.unread.max(base.plus(batch.span().into())).min(view_end);
        if self.unread < view_end {
            self.batches = Some((batches, view_end));
        }
        Ok(())
    }

    async fn open(&self) -> Result<(Box<dyn Batches>, Offset)> {
        let (view, end) = if self.unread < self.uncompacted_from {
            (ReadView::Compacted, self.uncompacted_from.min(self.end))
        } else {
            (ReadView::Uncompacted, self.end)
        };
        Ok((self.topic.backup.read(&self.stream, self.topic.as_of, self.unread, view).await?, end))
    }
}
