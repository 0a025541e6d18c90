//! Finds the segment that holds an offset, and the first offset at or after a timestamp.

use std::collections::BTreeMap;
use std::ops::Range;

use duramen_types::batch::Batch;
use duramen_types::{HybridTime, Index, Offset, SegmentId, StreamId};
use parking_lot::Mutex;

use super::stream::{batches_of, creation_index};
use super::{History, HistoryError, Result};
use crate::{BlockBatch, ShardView, ViewRow};

/// How many corrupt segments a read looks past for its first offset. Each one costs another search.
const MAX_SKIPPED_SEGMENTS: usize = 4;

/// The result of a search for an offset.
#[derive(Debug)]
pub(super) struct SearchResult {
    /// No earlier segment holds the offset.
    pub position: Index,
    /// A later segment that may hold the offset but is unreadable.
    pub unreadable: Option<ViewRow>,
}

/// The errors of segments that searches could not read. Each such segment is requested only once.
pub(super) type SegmentErrors = Mutex<BTreeMap<SegmentId, HistoryError>>;

impl History {
    /// Returns a log index from which to read `offset` of `stream`. The index is at or before the segment that holds the offset, and not
    /// before the stream's previous readable segment.
    pub(super) async fn position_of(
        &self,
        view: &ShardView,
        stream: StreamId,
        offset: Offset,
    ) -> Result<Index> {
        let errors = SegmentErrors::default();
        let mut to = view.search_end();
        let mut skipped = 0;
        loop {
            let SearchResult { position, unreadable } =
                self.search(view, stream, offset, to, &errors).await?;
            let unreadable = unreadable.and_then(|row| Some((errors.lock().remove(&row.row.id)?, row)));
            match unreadable {
                Some((error, row)) if self.has_expired(&error).await? => return Ok(row.visible.end),
                Some((error, _)) if skipped == MAX_SKIPPED_SEGMENTS => return Err(error),
                // An earlier segment may hold the offset. If none does, the caller reaches the corrupt segment and fails there.
                Some((_, row)) => (to, skipped) = (row.visible.start, skipped + 1),
                None => return Ok(position),
            }
        }
    }

    /// Returns the offset of the stream's first record ever, which is above 0 if the stream was restored without its trimmed records.
    ///
    /// Returns `None` if no record is archived, or if the first segment is corrupt or has expired. Costs about one request.
    pub async fn first_offset(&self, view: &ShardView, stream: StreamId) -> Result<Option<Offset>> {
        let range = creation_index(stream)..view.tip().end;
        let found = self.first_segment_with(view, stream, range, &SegmentErrors::default()).await?;
        Ok(found.and_then(|(_, first)| first))
    }

    /// Runs a binary search over the segments before `to` that may hold the stream. Each step costs about one request, or none if the
    /// segment's directories are cached.
    ///
    /// The search continues after an unreadable segment, because a stream's retained records always come after its expired segments.
    /// For a piece, that holds only up to its `until`.
    pub(super) async fn search(
        &self,
        view: &ShardView,
        stream: StreamId,
        offset: Offset,
        mut to: Index,
        errors: &SegmentErrors,
    ) -> Result<SearchResult> {
        let mut from = creation_index(stream);
        let mut found = SearchResult { position: from, unreadable: None };
        while offset > Offset::ZERO && from < to {
            let middle = from.plus(to.since(from) / 2);
            match self.first_segment_with(view, stream, middle..to, errors).await? {
                Some((row, None)) => (from, found.unreadable) = (row.visible.end, Some(row)),
                Some((row, Some(first))) if first <= offset => {
                    found = SearchResult { position: row.visible.start, unreadable: None };
                    from = row.visible.end;
                }
                Some((row, _)) => to = middle.min(row.visible.start),
                None => to = middle,
            }
        }
        Ok(found)
    }

    /// Returns the first segment in `range` that holds records of the stream, with their first offset. An unreadable segment is returned
    /// with `None` as its offset.
    async fn first_segment_with(
        &self,
        view: &ShardView,
        stream: StreamId,
        range: Range<Index>,
        errors: &SegmentErrors,
    ) -> Result<Option<(ViewRow, Option<Offset>)>> {
        let mut cursor = view.cursor(range.start, Some(stream));
        while let Some(row) = cursor.next().await?.filter(|row| row.visible.start < range.end) {
            if errors.lock().contains_key(&row.row.id) {
                return Ok(Some((row, None)));
            }
            let rows = async { self.stream_rows(&row, &self.open(&row).await?, stream, Offset::ZERO).await };
            match rows.await.map(|rows| rows.first().map(|first| first.first)) {
                Ok(None) => {}
                Err(error) if error.is_damage() => {
                    errors.lock().insert(row.row.id, error);
                    return Ok(Some((row, None)));
                }
                first => return Ok(Some((row, first?))),
            }
        }
        Ok(None)
    }

    /// Estimates the stream's first offset that was appended after `time`. It reads no block, but assumes a steady rate within each.
    pub async fn estimate_first_later(
        &self,
        view: &ShardView,
        stream: StreamId,
        time: HybridTime,
    ) -> Result<Option<Offset>> {
        view.retrying(move |view| async move {
            let view = &view;
            let Some(first) = view.first_after(time).await? else { return Ok(None) };
            let mut cursor = view.cursor(first.visible.start.max(creation_index(stream)), Some(stream));
            while let Some(row) = cursor.next().await? {
                let rows = self.stream_rows(&row, &self.open(&row).await?, stream, Offset::ZERO).await?;
                if let Some(later) = rows.iter().find(|row| row.last_time > time) {
                    // The last record is known to be later.
                    let passed = u128::from(later.end.since(later.first) - 1)
                        * time.since(later.first_time).as_micros();
                    let records = passed.div_ceil(later.last_time.since(later.first_time).as_micros().max(1));
                    return Ok(Some(later.first.plus(records as u64)));
                }
            }
            Ok(None)
        })
        .await
    }

    /// The first offset in `range` whose record has a timestamp of at least `timestamp` (ms since 1970), or `None`.
    ///
    /// Records need not be in the order of their timestamps. Segments and blocks whose largest timestamp is smaller
    /// are not read.
    pub async fn offset_at_timestamp(
        &self,
        view: &ShardView,
        stream: StreamId,
        range: Range<Offset>,
        timestamp: i64,
    ) -> Result<Option<Offset>> {
        let range = &range;
        view.retrying(move |view| async move {
            let view = &view;
            if range.is_empty() {
                return Ok(None);
            }
            let start = self.position_of(view, stream, range.start).await?;
            let mut cursor = view.cursor(start, Some(stream));
            while let Some(row) = cursor.next().await? {
                if row.row.record_times.is_none_or(|(_, max)| max < timestamp) {
                    continue;
                }
                let reader = self.open(&row).await?;
                let rows = self.stream_rows(&row, &reader, stream, range.start).await?;
                for stream_row in rows.iter().filter(|row| row.max_timestamp >= timestamp) {
                    if stream_row.first >= range.end {
                        return Ok(None);
                    }
                    let blocks = self.blocks(&row, &reader, &[*stream_row]).await?;
                    for block in &blocks {
                        let batches = batches_of(&row, stream_row, block)?;
                        let in_view = batches.iter().filter(|batch| row.visible.contains(&batch.index));
                        for batch in in_view {
                            if let Some(offset) = first_record_at(batch, timestamp, range)? {
                                return Ok(Some(offset));
                            }
                        }
                    }
                }
            }
            Ok(None)
        })
        .await
    }
}

fn first_record_at(found: &BlockBatch, timestamp: i64, range: &Range<Offset>) -> Result<Option<Offset>> {
    let broken = |error: duramen_types::batch::Error| HistoryError::Batch {
        stream: found.stream,
        offset: found.base,
        reason: error.to_string(),
    };
    let batch = Batch::from_trusted(found.batch.clone()).map_err(broken)?;
    if batch.max_timestamp() < timestamp || found.end() <= range.start || found.base >= range.end {
        return Ok(None);
    }
    for record in batch.records(found.base).map_err(broken)?.iter() {
        let record = record.map_err(broken)?;
        if record.timestamp >= timestamp && range.contains(&record.offset) {
            return Ok(Some(record.offset));
        }
    }
    Ok(None)
}
