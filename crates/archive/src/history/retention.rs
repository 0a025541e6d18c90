//! Finds the first batch that a stream's retention policy keeps, by age or by size.

use std::ops::Range;

use duramen_types::{EntryBody, HybridTime, Index, Offset, StreamId};

use super::stream::batches_of;
use super::{History, Result};
use crate::{Fate, ShardView, ViewRow};

/// A batch boundary in a stream, with the total bytes appended to the stream before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BytesBefore {
    pub offset: Offset,
    pub bytes: u64,
}

/// The offsets and size of a batch, taken from its entry's head.
#[derive(Debug, Clone, Copy)]
struct BatchExtent {
    base: Offset,
    end: Offset,
    bytes: u64,
}

impl History {
    /// Returns the base offset of the stream's first batch in `range` that was appended after `time`, or `None`.
    ///
    /// The manifests suffice to skip segments that end before `time`. Of the remaining segments, one page and one block are read.
    pub async fn first_later(
        &self,
        view: &ShardView,
        stream: StreamId,
        range: Range<Offset>,
        time: HybridTime,
    ) -> Result<Option<Offset>> {
        let range = &range;
        view.retrying(move |view| async move {
            let view = &view;
            let Some(first) = view.first_after(time).await? else { return Ok(None) };
            match self.first_later_from(view, stream, range, time, first.visible.start).await {
                // The stream's records in an expired segment are already trimmed, so resume the search at `range.start`.
                Err(error) if self.has_expired(&error).await? => {
                    let start = self.position_of(view, stream, range.start).await?;
                    self.first_later_from(view, stream, range, time, start).await
                }
                found => found,
            }
        })
        .await
    }

    async fn first_later_from(
        &self,
        view: &ShardView,
        stream: StreamId,
        range: &Range<Offset>,
        time: HybridTime,
        start: Index,
    ) -> Result<Option<Offset>> {
        let mut cursor = view.cursor(start, Some(stream));
        while let Some(row) = cursor.next().await? {
            let reader = self.open(&row).await?;
            let rows = self.stream_rows(&row, &reader, stream, range.start).await?;
            for stream_row in rows.iter().filter(|row| row.last_time > time) {
                if stream_row.first >= range.end {
                    return Ok(None);
                }
                if stream_row.first_time > time && !row.is_clipped() {
                    return Ok(Some(stream_row.first.max(range.start)));
                }
                for block in &self.blocks(&row, &reader, &[*stream_row]).await? {
                    let batches = batches_of(&row, stream_row, block)?.iter();
                    let mut later = batches.filter(|batch| {
                        row.visible.contains(&batch.index) && batch.time > time && batch.end() > range.start
                    });
                    if let Some(batch) = later.next() {
                        return Ok((batch.base < range.end).then(|| batch.base.max(range.start)));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Returns the first batch boundary at or after `from` that has at least `bytes` bytes before it, or the boundary at `end` if there is
    /// no earlier one.
    ///
    /// Reads the entry tables in between, but no batches. `from` must not be trimmed.
    pub async fn forward_to_bytes(
        &self,
        view: &ShardView,
        stream: StreamId,
        from: BytesBefore,
        end: Offset,
        bytes: u64,
    ) -> Result<BytesBefore> {
        view.retrying(move |view| async move {
            let view = &view;
            let mut at = from;
            let start = self.position_of(view, stream, from.offset).await?;
            let mut cursor = view.cursor(start, Some(stream));
            while at.bytes < bytes
                && at.offset < end
                && let Some(row) = cursor.next().await?
            {
                for extent in self.batch_extents(view, &row, stream).await? {
                    if extent.base >= end || at.bytes >= bytes {
                        break;
                    }
                    if extent.end > at.offset {
                        at = BytesBefore { offset: extent.end, bytes: at.bytes.saturating_add(extent.bytes) };
                    }
                }
            }
            Ok(at)
        })
        .await
    }

    /// Like [`History::forward_to_bytes`], but searches backward from `from`, and no further than `begin`. Use it when the byte count is
    /// known only for a later boundary. If `begin` is inside a batch, it stands for the start of that batch.
    pub async fn back_to_bytes(
        &self,
        view: &ShardView,
        stream: StreamId,
        begin: Offset,
        from: BytesBefore,
        bytes: u64,
    ) -> Result<BytesBefore> {
        view.retrying(move |view| async move {
            let view = &view;
            let start = self.position_of(view, stream, begin).await?;
            let end = self.position_of(view, stream, from.offset).await?;
            let mut cursor = view.cursor(start, Some(stream));
            let mut rows = Vec::new();
            while let Some(row) = cursor.next().await? {
                let last = row.visible.start > end;
                rows.push(row);
                if last {
                    break;
                }
            }
            let mut at = from;
            for row in rows.iter().rev() {
                let batch_extents = self.batch_extents(view, row, stream).await?;
                for extent in batch_extents.iter().rev().filter(|extent| extent.end <= from.offset) {
                    let before = at.bytes.saturating_sub(extent.bytes);
                    if extent.end <= begin || before < bytes {
                        return Ok(at);
                    }
                    at = BytesBefore { offset: extent.base.max(begin), bytes: before };
                }
            }
            Ok(at)
        })
        .await
    }

    /// Returns the size of the stream's records in `range`, or `None` if they are spread over more than `max_segments` segments.
    ///
    /// A batch that is partly in the range counts in proportion. Reads entry tables, but no batches. `range` must not be trimmed.
    pub async fn bytes_in(
        &self,
        view: &ShardView,
        stream: StreamId,
        range: Range<Offset>,
        max_segments: usize,
    ) -> Result<Option<u64>> {
        let range = &range;
        view.retrying(move |view| async move {
            let view = &view;
            let mut cursor = view.cursor(self.position_of(view, stream, range.start).await?, Some(stream));
            let mut bytes = 0_u64;
            for _ in 0..max_segments {
                let Some(row) = cursor.next().await? else { break };
                for extent in self.batch_extents(view, &row, stream).await? {
                    let records = extent.end.min(range.end).since(extent.base.max(range.start));
                    bytes = bytes.saturating_add(
                        extent.bytes.saturating_mul(records) / extent.end.since(extent.base).max(1),
                    );
                    if extent.end >= range.end {
                        return Ok(Some(bytes));
                    }
                }
            }
            Ok(None)
        })
        .await
    }

    /// Returns the extents of the stream's batches in one segment, in order.
    async fn batch_extents(
        &self,
        view: &ShardView,
        row: &ViewRow,
        stream: StreamId,
    ) -> Result<Vec<BatchExtent>> {
        let mut pages = self.pages(view, row.visible.clone());
        let mut batch_extents = Vec::new();
        while let Some(pages) = pages.next().await? {
            for entry in &pages.entries {
                let (EntryBody::Append(headers) | EntryBody::Rescue { batches: headers, .. }) =
                    &entry.head.body
                else {
                    continue;
                };
                for (header, batch) in headers.iter().zip(&entry.batches) {
                    let (into, base) = match batch.fate {
                        Fate::Appended { base } => (header.stream, base),
                        Fate::Rescued { stream, base } => (stream, base),
                        _ => continue,
                    };
                    if into == stream {
                        let end = base.plus(header.records.into());
                        batch_extents.push(BatchExtent { base, end, bytes: header.bytes.into() });
                    }
                }
            }
        }
        Ok(batch_extents)
    }
}
