//! Lookups that read index files. All of them block.
//!
//! Chunks can be sealed and files purged during a lookup. A lookup works on one snapshot of the list of chunks, and then checks that the
//! open chunk still continues that list. If a purge removed one of its files, the lookup restarts. So it sees each row that existed at its
//! start exactly once, unless the row was purged.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use duramen_types::{HybridTime, Index, Offset, StreamId};

use super::chunk::{StreamEnd, StreamItem};
use super::{Error, HotIndex, Parts, ROWS_PER_LOOKUP, Row, SealedChunk};

/// The number of files, starting with the current one, that a sequential reader tries before a binary search.
const FILES_AHEAD: usize = 2;

/// The result of [`HotIndex::locate_timestamp`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimestampHit {
    /// The first row that ends after the requested offset. Any records between the two are not in the index.
    pub first: Option<Row>,
    /// The first row that reaches the timestamp.
    pub found: Option<Row>,
}

/// A retention limit. It keeps a suffix of a stream's rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    /// Keeps rows that are preceded by at least this many bytes of the stream.
    Bytes(u64),
    /// Keeps rows that were appended after this time.
    Later(HybridTime),
}

impl Limit {
    pub const fn keeps(&self, row: &Row) -> bool {
        match self {
            Self::Bytes(bytes) => row.before >= *bytes,
            Self::Later(time) => row.time.as_micros() > time.as_micros(),
        }
    }

    /// Whether a stream that ends at `end` can have a row that is kept.
    const fn may_keep(&self, end: &StreamEnd) -> bool {
        match self {
            Self::Bytes(bytes) => end.bytes > *bytes,
            Self::Later(time) => end.last.as_micros() > time.as_micros(),
        }
    }
}

/// The result of [`HotIndex::first_kept`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kept {
    /// Everything from this row on, and nothing before it.
    From(Row),
    /// No row is kept. `last` is the stream's last row, if the index has it.
    Nothing { last: Option<Row> },
    /// All indexed rows are kept, starting with `first`. The index doesn't cover earlier rows, so it can't tell whether those are kept.
    NotCovered { first: Option<Row> },
}

impl HotIndex {
    /// Appends up to 512 rows of `stream` from one chunk to `rows`, starting with the row that holds `offset`. Returns false if the index
    /// doesn't cover that offset.
    ///
    /// `hint` is an entry at or before the wanted one, which a sequential reader knows. Without a useful hint, the files are searched in
    /// binary, reading a few pages per step.
    pub fn locate(
        &self,
        stream: StreamId,
        offset: Offset,
        hint: Option<Index>,
        rows: &mut VecDeque<Row>,
    ) -> Result<bool, Error> {
        let given = rows.len();
        self.retry_if_purged(|| {
            rows.truncate(given);
            if self.locate_in_memory(stream, offset, rows) {
                return Ok(true);
            }
            let parts = self.sealed();
            if let Some(hint) = hint {
                let from = parts.partition_point(|part| part.end <= hint);
                for part in parts.iter().skip(from).take(FILES_AHEAD) {
                    if self.rows_at(part, stream, offset, rows)? {
                        return Ok(true);
                    }
                }
            }
            let at = self.search(&parts, stream, |end| end.next > offset)?;
            match parts.get(at) {
                Some(part) => self.rows_at(part, stream, offset, rows),
                None => Ok(false),
            }
        })
    }

    /// Like [`Self::locate`], within one sealed chunk.
    fn rows_at(
        &self,
        part: &SealedChunk,
        stream: StreamId,
        offset: Offset,
        rows: &mut VecDeque<Row>,
    ) -> Result<bool, Error> {
        let Some(item) = self.item(part, stream)? else { return Ok(false) };
        let from = self.partition(part, &item, |row| row.end() <= offset)?;
        let before = rows.len();
        self.rows(part, &item, from, &mut |found| {
            if rows.len() == before && found.first().is_none_or(|row| row.base > offset) {
                return false;
            }
            let left = ROWS_PER_LOOKUP.saturating_sub(rows.len() - before);
            rows.extend(found.iter().take(left));
            rows.len() - before < ROWS_PER_LOOKUP
        })?;
        Ok(rows.len() > before)
    }

    /// Finds the first row of `stream` at or after `from` with a record timestamp of at least `timestamp` (milliseconds). Also returns the
    /// first row at or after `from`, whatever its timestamp.
    ///
    /// Timestamps are unordered, so every file from the one that holds `from` is visited. For most files that takes one page.
    pub fn locate_timestamp(
        &self,
        stream: StreamId,
        from: Offset,
        timestamp: i64,
    ) -> Result<TimestampHit, Error> {
        self.retry_if_purged(|| {
            let first: Cell<Option<Row>> = Cell::new(None);
            let mut found = None;
            let mut look = |rows: &[Row]| {
                let skip = rows.partition_point(|row| row.end() <= from);
                let rows = rows.get(skip..).unwrap_or(&[]);
                first.set(first.get().or_else(|| rows.first().copied()));
                found = rows.iter().find(|row| row.max_timestamp >= timestamp).copied();
                found.is_none()
            };
            let part = |part: &SealedChunk, item: &StreamItem, look: &mut dyn FnMut(&[Row]) -> bool| {
                // Once the first row is found, all later rows are past `from`.
                let skip = match first.get() {
                    Some(_) => 0,
                    None => self.partition(part, item, |row| row.end() <= from)?,
                };
                let mut more = true;
                if item.max_timestamp >= timestamp {
                    self.rows(part, item, skip, &mut |rows| {
                        more = look(rows);
                        more
                    })?;
                } else if first.get().is_none() && skip < item.rows {
                    more = look(&[self.row(part, item, skip)?]);
                }
                Ok(more)
            };
            let parts = self.sealed();
            self.walk(parts, stream, |end| end.next > from, part, &mut look)?;
            Ok(TimestampHit { first: first.get(), found })
        })
    }

    /// The first row of `stream` that `limit` keeps.
    pub fn first_kept(&self, stream: StreamId, limit: Limit) -> Result<Kept, Error> {
        self.retry_if_purged(|| {
            let (parts, begin) = {
                let inner = self.inner.read();
                let begin = inner.sealed.front().map_or(inner.open.entries.start, |part| part.first);
                (Arc::clone(&inner.sealed), begin)
            };
            // Rows from before the index don't matter in two cases: the search skipped a chunk, so all older rows are beyond the limit
            // too, or the stream was created after the index began.
            let passed = self.search(&parts, stream, |end| limit.may_keep(end))? > 0;
            let mut known = passed || stream.get() >= begin.get();
            let mut kept: Option<(Row, bool)> = None;
            let mut last: Option<Row> = None;
            let mut look = |rows: &[Row]| {
                let rejected = rows.partition_point(|row| !limit.keeps(row));
                known |= rejected > 0;
                last = rows.last().copied().or(last);
                kept = rows.get(rejected).map(|row| (*row, known));
                kept.is_none()
            };
            let part = |part: &SealedChunk, item: &StreamItem, look: &mut dyn FnMut(&[Row]) -> bool| {
                let rejected = self.partition(part, item, |row| !limit.keeps(row))?;
                let before = match rejected.checked_sub(1) {
                    Some(before) => look(&[self.row(part, item, before)?]),
                    None => true,
                };
                Ok(before && (rejected == item.rows || look(&[self.row(part, item, rejected)?])))
            };
            self.walk(parts, stream, |end| limit.may_keep(end), part, &mut look)?;
            Ok(match kept {
                Some((row, true)) => Kept::From(row),
                Some((row, false)) => Kept::NotCovered { first: Some(row) },
                None if known => Kept::Nothing { last },
                None => Kept::NotCovered { first: None },
            })
        })
    }

    /// The first of `parts` at whose end `beyond` is true of the stream. It counts as true for a deleted stream.
    fn search(
        &self,
        parts: &Parts,
        stream: StreamId,
        beyond: impl Fn(&StreamEnd) -> bool,
    ) -> Result<usize, Error> {
        let mut low = 0;
        let mut high = parts.len();
        while low < high {
            let middle = low + (high - low) / 2;
            let Some(part) = parts.get(middle) else { break };
            let is_beyond = match self.item(part, stream)? {
                Some(item) => beyond(&item.end),
                // The stream is either deleted or not yet created. Its id is the index of the entry that created it.
                None => stream.get() < part.end.get(),
            };
            if is_beyond {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        Ok(low)
    }

    /// Visits the stream's rows, starting with the first of `parts` at whose end `beyond` is true. Calls `part` for each sealed chunk with
    /// rows, which passes the relevant ones to `look`. Then calls `look` for the open chunk. Stops when either returns false.
    fn walk(
        &self,
        mut parts: Parts,
        stream: StreamId,
        beyond: impl Fn(&StreamEnd) -> bool,
        part: impl Fn(&SealedChunk, &StreamItem, &mut dyn FnMut(&[Row]) -> bool) -> Result<bool, Error>,
        look: &mut dyn FnMut(&[Row]) -> bool,
    ) -> Result<(), Error> {
        let mut from = self.search(&parts, stream, &beyond)?;
        loop {
            for sealed in parts.iter().skip(from) {
                if let Some(item) = self.item(sealed, stream)?.filter(|item| item.rows > 0)
                    && !part(sealed, &item, look)?
                {
                    return Ok(());
                }
            }
            let inner = self.inner.read();
            let reached = parts.back().map(|part| part.end);
            if reached.is_none_or(|reached| inner.open.entries.start == reached)
                && inner.sealed.len() <= parts.len()
            {
                look(inner.open.stream(stream));
                return Ok(());
            }
            // The open chunk was sealed in the meantime, so continue with the new list.
            parts = Arc::clone(&inner.sealed);
            let continued = parts.front().map_or(inner.open.entries.start, |part| part.first);
            drop(inner);
            if reached.is_some_and(|reached| continued > reached) {
                let source = io::ErrorKind::NotFound.into();
                return Err(Error::Io { path: self.directory.clone(), source });
            }
            from = reached.map_or(0, |reached| parts.partition_point(|part| part.end <= reached));
        }
    }

    /// Retries a lookup that failed because a concurrent purge removed a file.
    fn retry_if_purged<T>(&self, mut look: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        let first = || self.inner.read().sealed.front().map(|part| part.first);
        loop {
            let before = first();
            match look() {
                Err(Error::Io { source, .. })
                    if source.kind() == io::ErrorKind::NotFound && first() != before => {}
                done => return done,
            }
        }
    }
}
