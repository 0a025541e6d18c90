//! Reads entries from the cache if possible, and otherwise from segment files with checksum verification.

mod stored_entries;

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use duramen_types::{EntryId, Index, ShardId, Term};

pub use self::stored_entries::StoredEntries;
use crate::catalog::RecordLocation;
use crate::disk::File;
use crate::format::{MAX_RUN_ROWS, RecordView, Row, Run, decode_page, decode_record};
use crate::shared::Shared;
use crate::stats::add;
use crate::{Error, segment};

/// The maximum size of a file read that covers several entries.
const MAX_READ_BYTES: u64 = 4 * 1024 * 1024;
/// The largest gap between two entries that one read covers. A larger gap ends the read.
const MAX_GAP_BYTES: u64 = 64 * 1024;

/// A request to read entries of one term from one segment.
#[derive(Debug, Clone)]
pub(crate) struct ReadRequest {
    pub(crate) shard: ShardId,
    pub(crate) term: Term,
    pub(crate) range: Range<Index>,
    pub(crate) max_bytes: u64,
}

/// A handle that pins a segment's file: the file is not recycled while the handle exists.
#[derive(Debug, Clone)]
struct PinnedSegment {
    sequence: u64,
    path: PathBuf,
    file: File,
}

enum ReadStep {
    Cached(Vec<(EntryId, Bytes)>),
    File { sequence: u64, request: ReadRequest },
    End,
}

enum Rows {
    Loaded(Vec<Row>),
    Page(Run),
}

impl Shared {
    /// Reads the entries of `range` in order, until the next entry would exceed `max_bytes`. Returns at least one if the range has any.
    pub(crate) fn entries(
        &self,
        shard: ShardId,
        range: Range<Index>,
        max_bytes: u64,
    ) -> Result<Vec<(EntryId, Bytes)>, Error> {
        let mut entries: Vec<(EntryId, Bytes)> = Vec::new();
        let mut bytes = 0_u64;
        let mut next = range.start;
        loop {
            let left = max_bytes.saturating_sub(bytes);
            let step = match self.step(shard, next..range.end, left, entries.is_empty()) {
                // A purge overtook the reader. The entries that were already read are still valid.
                Err(Error::Purged { .. }) if !entries.is_empty() => return Ok(entries),
                step => step?,
            };
            let more = match step {
                ReadStep::End => return Ok(entries),
                ReadStep::Cached(more) => {
                    add(&self.counters.cache_hits, more.len() as u64);
                    more
                }
                ReadStep::File { sequence, request } => {
                    let more = match self.read_segment(sequence, &request) {
                        Ok(more) => more,
                        // The segment was reclaimed between the two catalog lookups, so retry.
                        Err(Error::Incomplete { .. }) if !self.is_current(sequence) => continue,
                        Err(error) => {
                            self.record_unreadable(sequence, &request);
                            return Err(error);
                        }
                    };
                    add(&self.counters.file_reads, more.len() as u64);
                    more
                }
            };
            for (id, payload) in more {
                let len = payload.len() as u64;
                if !entries.is_empty() && bytes.saturating_add(len) > max_bytes {
                    return Ok(entries);
                }
                bytes = bytes.saturating_add(len);
                next = id.index.next();
                entries.push((id, payload));
            }
        }
    }

    /// Returns the cached entries from the start of `range`, or `None` if the first entry is not cached.
    pub(crate) fn entries_in_memory(
        &self,
        shard: ShardId,
        range: Range<Index>,
        max_bytes: u64,
    ) -> Result<Option<Vec<(EntryId, Bytes)>>, Error> {
        let is_first = true;
        Ok(match self.step(shard, range, max_bytes, is_first)? {
            ReadStep::Cached(entries) => {
                add(&self.counters.cache_hits, entries.len() as u64);
                Some(entries)
            }
            ReadStep::End => Some(Vec::new()),
            ReadStep::File { .. } => None,
        })
    }

    /// The total payload size of the entries in `range`.
    pub(crate) fn payload_bytes(&self, shard: ShardId, range: Range<Index>) -> Result<u64, Error> {
        let mut bytes = 0_u64;
        let mut partial_runs = Vec::new();
        {
            let state = self.state.lock();
            let cached_from = state.tails.cached_from(shard);
            bytes = bytes.saturating_add(state.tails.cached_payload_bytes(shard, &range));
            let written = range.start..range.end.min(cached_from);
            let extents = state.catalog.shards.get(&shard).map(|log| log.extents_in(&written));
            for (part, extent) in extents.into_iter().flatten() {
                let Some(segment) = state.catalog.segments.get(&extent.segment) else { continue };
                let (whole, parts) = segment.payload_bytes(shard, extent.term, &part);
                bytes = bytes.saturating_add(whole);
                let pinned = || PinnedSegment {
                    sequence: extent.segment,
                    path: segment.path.clone(),
                    file: segment.file.clone(),
                };
                partial_runs.extend(parts.into_iter().map(|(run, rows)| (pinned(), run, rows)));
            }
        }
        for (pinned, run, rows) in partial_runs {
            let page = self.page(&pinned, &run)?;
            let rows = page.get(rows).unwrap_or_default();
            bytes = rows.iter().fold(bytes, |sum, row| sum.saturating_add(row.length.into()));
        }
        Ok(bytes)
    }

    /// After a read of several entries has failed, finds and records the first entry that can't be read on its own.
    pub(crate) fn record_unreadable(&self, sequence: u64, request: &ReadRequest) {
        let indexes = (request.range.start.get()..request.range.end.get()).take(MAX_RUN_ROWS).map(Index::new);
        for id in indexes.map(|index| EntryId { index, term: request.term }) {
            if let Err(error) = self.read_one(sequence, request.shard, id) {
                let mut state = self.state.lock();
                if state.catalog.segments.contains_key(&sequence) {
                    state.unreadable.insert(request.shard, id, error);
                }
                return;
            }
        }
    }

    fn is_current(&self, sequence: u64) -> bool {
        self.state.lock().catalog.segments.contains_key(&sequence)
    }

    fn step(&self, shard: ShardId, range: Range<Index>, left: u64, first: bool) -> Result<ReadStep, Error> {
        let state = self.state.lock();
        let log = state.tails.state(shard);
        if range.start < log.first && range.start < range.end {
            return Err(Error::Purged { shard, asked: range.start, first: log.first });
        }
        let end = range.end.min(log.end);
        if range.start >= end || (left == 0 && !first) {
            return Ok(ReadStep::End);
        }
        let cached_from = state.tails.cached_from(shard);
        if range.start >= cached_from {
            let mut cached = Vec::new();
            let mut next = range.start;
            let mut bytes = 0_u64;
            while next < end
                && let (Some(payload), Some(term)) =
                    (state.tails.cached(shard, next), state.tails.term(shard, next))
            {
                bytes = bytes.saturating_add(payload.len() as u64);
                if bytes > left && !(first && cached.is_empty()) {
                    break;
                }
                cached.push((EntryId { index: next, term }, payload));
                next = next.next();
            }
            return Ok(if cached.is_empty() { ReadStep::End } else { ReadStep::Cached(cached) });
        }
        let missing = || Error::Incomplete {
            dir: self.dir.clone(),
            reason: format!("shard {shard}: entry {} is not in any WAL segment", range.start),
        };
        let (_, extent) =
            state.catalog.shards.get(&shard).and_then(|log| log.extent(range.start)).ok_or_else(missing)?;
        let request = ReadRequest {
            shard,
            term: extent.term,
            range: range.start..end.min(extent.end).min(cached_from),
            max_bytes: left.max(1),
        };
        Ok(ReadStep::File { sequence: extent.segment, request })
    }

    /// Reads entries from one segment: at least the first, and as many more as one row page and the limit allow.
    pub(crate) fn read_segment(
        &self,
        sequence: u64,
        request: &ReadRequest,
    ) -> Result<Vec<(EntryId, Bytes)>, Error> {
        let stored = self.locate_entries(sequence, request)?;
        stored.segment.read(&stored.rows, request)
    }

    /// See [`crate::Wal::stored_entries`].
    pub(crate) fn stored_entries(&self, shard: ShardId, range: Range<Index>) -> Option<StoredEntries> {
        let is_first = true;
        match self.step(shard, range, 0, is_first).ok()? {
            ReadStep::File { sequence, request } => self.locate_entries(sequence, &request).ok(),
            ReadStep::Cached(_) | ReadStep::End => None,
        }
    }

    /// Finds the first entry of the request, and the following ones in its row page.
    fn locate_entries(&self, sequence: u64, request: &ReadRequest) -> Result<StoredEntries, Error> {
        let first = EntryId { index: request.range.start, term: request.term };
        let (pinned, rows) = {
            let state = self.state.lock();
            let segment = state
                .catalog
                .segments
                .get(&sequence)
                .ok_or_else(|| self.missing_entry(request.shard, first))?;
            let pinned = PinnedSegment { sequence, path: segment.path.clone(), file: segment.file.clone() };
            let rows = match &segment.index {
                crate::catalog::SegmentIndex::Open(table) => Rows::Loaded(table.rows(
                    request.shard,
                    request.term,
                    request.range.start,
                    request.range.end,
                    MAX_RUN_ROWS,
                )),
                crate::catalog::SegmentIndex::Sealed(_) => match segment.locate(request.shard, first) {
                    Some(RecordLocation::Page(run)) => Rows::Page(run),
                    Some(RecordLocation::Row(row)) => Rows::Loaded(vec![row]),
                    None => return Err(self.missing_entry(request.shard, first)),
                },
            };
            (pinned, rows)
        };
        let rows = match rows {
            Rows::Loaded(rows) => rows,
            Rows::Page(run) => {
                let skip = usize::try_from(request.range.start.since(run.first)).unwrap_or(usize::MAX);
                let take =
                    usize::try_from(request.range.end.since(request.range.start)).unwrap_or(usize::MAX);
                self.page(&pinned, &run)?.iter().skip(skip).take(take).copied().collect()
            }
        };
        // An empty result would make the caller retry the same read forever.
        if rows.is_empty() {
            return Err(self.missing_entry(request.shard, first));
        }
        Ok(StoredEntries { segment: pinned, shard: request.shard, first, rows })
    }

    /// Reads one entry, in the log or displaced, from one segment.
    pub(crate) fn read_one(&self, sequence: u64, shard: ShardId, id: EntryId) -> Result<Bytes, Error> {
        let (pinned, location) = {
            let state = self.state.lock();
            let segment =
                state.catalog.segments.get(&sequence).ok_or_else(|| self.missing_entry(shard, id))?;
            let pinned = PinnedSegment { sequence, path: segment.path.clone(), file: segment.file.clone() };
            (pinned, segment.locate(shard, id).ok_or_else(|| self.missing_entry(shard, id))?)
        };
        let row = match location {
            RecordLocation::Row(row) => Some(row),
            RecordLocation::Page(run) => {
                let at = usize::try_from(id.index.since(run.first)).unwrap_or(usize::MAX);
                self.page(&pinned, &run)?.get(at).copied()
            }
        };
        let row = row.ok_or_else(|| self.missing_entry(shard, id))?;
        let request =
            ReadRequest { shard, term: id.term, range: id.index..id.index.next(), max_bytes: u64::MAX };
        let read = pinned.read(&[row], &request)?;
        read.into_iter().next().map(|(_, payload)| payload).ok_or_else(|| self.missing_entry(shard, id))
    }

    fn missing_entry(&self, shard: ShardId, id: EntryId) -> Error {
        let reason =
            format!("shard {shard}: entry {id} is missing from the WAL segment that should contain it");
        Error::Incomplete { dir: self.dir.clone(), reason }
    }

    fn page(&self, pinned: &PinnedSegment, run: &Run) -> Result<Arc<[Row]>, Error> {
        let key = (pinned.sequence, run.page_at);
        if let Some(page) = self.pages.lock().get(key) {
            return Ok(page);
        }
        let length = usize::try_from(run.page_len).unwrap_or(usize::MAX);
        let bytes = segment::read(&pinned.file, &pinned.path, length, run.page_at)?;
        let rows = decode_page(&bytes, run)
            .map_err(|cause| Error::undecodable(&pinned.path, run.page_at, &cause))?;
        let page: Arc<[Row]> = rows.into();
        self.pages.lock().insert(key, page.clone());
        Ok(page)
    }
}

impl PinnedSegment {
    /// Reads a prefix of `rows` with a single file read, taking as many nearby records as the limits allow.
    fn read(&self, rows: &[Row], request: &ReadRequest) -> Result<Vec<(EntryId, Bytes)>, Error> {
        let Some(first) = rows.first() else { return Ok(Vec::new()) };
        let start = first.position;
        let mut end = first.end();
        let mut count = 1;
        let mut payloads = u64::from(first.length);
        for row in rows.iter().skip(1) {
            payloads = payloads.saturating_add(row.length.into());
            let near = row.position >= end && row.position - end <= MAX_GAP_BYTES;
            if !near || payloads > request.max_bytes || row.end() - start > MAX_READ_BYTES {
                break;
            }
            end = row.end();
            count += 1;
        }
        // The row page's checksum was valid, so this is the length of records that were really written, and it is bounded.
        let len = usize::try_from(end - start).unwrap_or(usize::MAX);
        // A read beyond the end fails anyway, so the size is checked only to avoid a large allocation.
        if end - start > MAX_READ_BYTES {
            let file_len =
                self.file.len().map_err(|source| Error::io("get the size of", &self.path, source))?;
            if end > file_len {
                let reason = format!("the file ends at byte {file_len}, inside a record");
                return Err(Error::corrupt(&self.path, start, reason));
            }
        }
        let bytes = segment::read_pooled(&self.file, &self.path, len, start)?;
        let mut entries = Vec::with_capacity(count);
        for (row, n) in rows.iter().take(count).zip(0_u64..) {
            let at = usize::try_from(row.position - start).unwrap_or(usize::MAX);
            let id = EntryId { index: request.range.start.plus(n), term: request.term };
            entries.push((id, self.decode(&bytes, at, row, request.shard, id)?));
        }
        Ok(compact_payloads(entries, len))
    }

    fn decode(
        &self,
        bytes: &Bytes,
        at: usize,
        row: &Row,
        shard: ShardId,
        id: EntryId,
    ) -> Result<Bytes, Error> {
        let record = bytes.get(at..at.saturating_add(segment::record_len(row.length))).unwrap_or_default();
        let (record, _) =
            decode_record(record).map_err(|cause| Error::undecodable(&self.path, row.position, &cause))?;
        match record {
            RecordView::Entry { shard: found_shard, id: found, payload }
            | RecordView::DisplacedCopy { shard: found_shard, id: found, payload }
                if found_shard == shard && found == id =>
            {
                Ok(bytes.slice_ref(payload))
            }
            _ => Err(Error::corrupt(
                &self.path,
                row.position,
                format!("expected entry {id} of shard {shard}, but found a different record"),
            )),
        }
    }
}

/// Copies the payloads into a new buffer if they make up less than half of the `len` bytes that were read. Otherwise a caller that keeps
/// them would also pin the bytes between them: the padding of small frames, and the records of other shards.
fn compact_payloads(mut entries: Vec<(EntryId, Bytes)>, len: usize) -> Vec<(EntryId, Bytes)> {
    let total = entries.iter().map(|(_, payload)| payload.len()).sum();
    if total >= len / 2 {
        return entries;
    }
    let mut all = BytesMut::with_capacity(total);
    for (_, payload) in &mut entries {
        all.extend_from_slice(payload);
        *payload = all.split().freeze();
    }
    entries
}
