//! The group-commit writer: one frame at a time, one write and one fsync each.

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

use duramen_types::SegmentId;

use crate::catalog::{Segment, SegmentIndex};
use crate::disk::File;
use crate::format::{
    BLOCK, FRAME_HEADER_BYTES, FrameEncoder, FrameHeader, Record, SegmentHeader, align, encoded_len,
};
use crate::options::{FrameWritten, Fsync};
use crate::recovery::RecoveryResult;
use crate::segment_marker::SegmentMarker;
use crate::shared::{QueueItem, Shared};
use crate::space::SEGMENT_OVERHEAD;
use crate::spare::{self, Preallocation};
use crate::stats::{add, nanos};
use crate::sync_mark::SyncMarkFile;
use crate::table::SegmentTable;
use crate::tail::Ticket;
use crate::{Error, SegmentIdSource, segment};

/// How much of the first segment is preallocated if no spare is ready, as in a new WAL. Writing it takes a few milliseconds.
const FIRST_SEGMENT_BYTES: u64 = 16 << 20;

/// The outcome of one turn of the writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// There is no work.
    Idle,
    /// A frame was written or a segment was reclaimed. There may be more work.
    Wrote,
    /// The disk is too full to write. The queued records are kept, so call again once space is freed.
    Blocked,
}

impl Progress {
    /// The outcome of a write and the maintenance after it. On a full disk, reclaiming a segment is what lets the WAL continue.
    pub(crate) const fn then(self, maintenance: Self) -> Self {
        match (self, maintenance) {
            (Self::Idle, _) | (_, Self::Wrote) => maintenance,
            _ => self,
        }
    }
}

/// The write side of the WAL. The thread that holds its lock drives the WAL.
pub(crate) struct Writer {
    ids: SegmentIdSource,
    open: Option<OpenSegment>,
    next_sequence: u64,
    /// The sequence number of the next frame.
    next_frame: u64,
    /// The last frame known to be fsynced.
    synced_frame: u64,
    /// The highest `synced_through` that a written frame carries.
    published: u64,
    /// The last frame with records. The sync position of later, empty frames doesn't need to be published.
    last_nonempty_frame: u64,
    written_ticket: Ticket,
    synced_ticket: Ticket,
    last_sync: Duration,
    segment_marker: SegmentMarker,
    mark: Option<SyncMarkFile>,
    buffer: Vec<u8>,
}

impl std::fmt::Debug for Writer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Writer")
            .field("open", &self.open)
            .field("next_sequence", &self.next_sequence)
            .field("next_frame", &self.next_frame)
            .field("synced_frame", &self.synced_frame)
            .finish_non_exhaustive()
    }
}

/// The segment that is being written.
#[derive(Debug)]
struct OpenSegment {
    header: SegmentHeader,
    path: PathBuf,
    file: File,
    /// The position of the next frame.
    position: u64,
    /// The size at which the segment is full.
    capacity: u64,
    /// The guaranteed length of the file, which is its capacity if it was preallocated.
    allocated: u64,
}

impl Writer {
    pub(crate) fn new(
        ids: SegmentIdSource,
        recovered: &RecoveryResult,
        mark: Option<SyncMarkFile>,
        now: Duration,
    ) -> Self {
        let RecoveryResult { next_sequence, next_frame, segment_marker, .. } = *recovered;
        Self {
            ids,
            open: None,
            next_sequence,
            next_frame,
            segment_marker,
            mark,
            synced_frame: next_frame - 1,
            published: next_frame - 1,
            last_nonempty_frame: next_frame - 1,
            written_ticket: 0,
            synced_ticket: 0,
            last_sync: now,
            buffer: Vec::new(),
        }
    }

    pub(crate) fn new_id(&mut self) -> SegmentId {
        (self.ids)()
    }

    /// Writes one frame with the queued records, or does an fsync that is due. Then reclaims a segment if possible.
    pub(crate) fn drive(&mut self, shared: &Shared) -> Result<Progress, Error> {
        Ok(self.write_queued(shared)?.then(self.maintain(shared)?))
    }

    /// Writes one frame if an urgent submission is queued. Its last step is to run the completions.
    pub(crate) fn write_queued(&mut self, shared: &Shared) -> Result<Progress, Error> {
        let group = {
            let mut state = shared.state.lock();
            if let Some(cause) = &state.stopped {
                return Err(cause.clone());
            }
            if state.urgent == 0 { Vec::new() } else { state.take_group(shared.options.max_frame_bytes) }
        };
        if group.is_empty() {
            return Ok(Progress::Idle);
        }
        let sync = true;
        self.write_group(shared, group, sync)
    }

    /// Does an fsync that is due, and reclaims at most one segment, so that a busy WAL is neither stalled nor starved of space.
    pub(crate) fn maintain(&mut self, shared: &Shared) -> Result<Progress, Error> {
        // After a failed fsync, another fsync could falsely succeed.
        if let Some(cause) = &shared.state.lock().stopped {
            return Err(cause.clone());
        }
        self.sync_if_due(shared)?;
        self.reclaim(shared)
    }

    /// Publishes the sync position and writes the queued records. The frame is fsynced only if it contains an urgent submission.
    pub(crate) fn publish(&mut self, shared: &Shared) -> Result<Progress, Error> {
        let group = {
            let mut state = shared.state.lock();
            if let Some(cause) = &state.stopped {
                return Err(cause.clone());
            }
            state.take_group(shared.options.max_frame_bytes)
        };
        if group.is_empty()
            && let Some(mark) = &mut self.mark
        {
            // An idle writer must not leave the mark unsynced until the next frame.
            mark.sync(shared.clock.monotonic()).map_err(|error| self.stop(shared, error))?;
        }
        let fits = self.open.as_ref().is_some_and(|open| open.position + BLOCK <= open.capacity);
        if group.is_empty() && (self.published >= self.synced_frame.min(self.last_nonempty_frame) || !fits) {
            return Ok(Progress::Idle);
        }
        let sync = group.iter().any(|item| item.urgent);
        let progress = self.write_group(shared, group, sync)?;
        self.sync_if_due(shared).map(|()| progress)
    }

    /// Fsyncs all written frames. After an error, the caller must stop the WAL.
    pub(crate) fn sync(&mut self, shared: &Shared) -> Result<Duration, Error> {
        let Some(open) = &self.open else { return Ok(Duration::ZERO) };
        if self.synced_frame + 1 == self.next_frame {
            return Ok(Duration::ZERO);
        }
        let start = shared.clock.monotonic();
        shared.counters.sync_started.store(nanos(start).saturating_add(1), Ordering::Relaxed);
        let synced = open.file.sync_data();
        let now = shared.clock.monotonic();
        shared.counters.sync_started.store(0, Ordering::Relaxed);
        // After a failed fsync the state on disk is unknown, and a retry could falsely succeed. So the callers stop the WAL.
        synced.map_err(|source| Error::io("fsync", &open.path, source))?;
        let took = now.saturating_sub(start);
        add(&shared.counters.syncs, 1);
        add(&shared.counters.sync_nanos, nanos(took));
        let sequence = open.header.sequence;
        self.synced(shared)?;
        self.segment_marker.record(&*shared.disk, &shared.dir, sequence);
        Ok(took)
    }

    /// See [`crate::Wal::set_exact_mark`].
    pub(crate) fn set_exact_mark(&mut self, shared: &Shared, is_exact: bool) -> Result<(), Error> {
        let Some(mark) = &mut self.mark else { return Ok(()) };
        mark.set_exact(is_exact, shared.clock.monotonic()).map_err(|error| self.stop(shared, error))
    }

    fn synced(&mut self, shared: &Shared) -> Result<(), Error> {
        self.last_sync = shared.clock.monotonic();
        self.synced_frame = self.next_frame - 1;
        if let Some(mark) = &mut self.mark {
            let open = self.open.as_ref().map(|open| (open.header.sequence, open.allocated));
            mark.record(self.synced_frame, open, self.last_sync)?;
        }
        self.synced_ticket = self.written_ticket;
        let mut state = shared.state.lock();
        state.tails.synced(self.synced_ticket);
        state.tails.evict(self.synced_ticket);
        Ok(())
    }

    fn sync_if_due(&mut self, shared: &Shared) -> Result<(), Error> {
        if let Fsync::Interval(interval) = shared.options.fsync
            && shared.clock.monotonic().saturating_sub(self.last_sync) >= interval
        {
            self.sync(shared).map_err(|error| self.stop(shared, error))?;
        }
        Ok(())
    }

    /// Stops the WAL permanently. All queued and future submissions fail with this cause.
    pub(crate) fn stop(&self, shared: &Shared, cause: Error) -> Error {
        let mut state = shared.state.lock();
        if state.stopped.is_none() {
            state.stopped = Some(cause.clone());
        }
        let waiting = state.take_group(u64::MAX);
        let result = state.check_running();
        drop(state);
        complete(waiting, &result);
        shared.work.notify_all();
        shared.wake();
        shared.spare_wanted.notify_all();
        cause
    }

    fn write_group(
        &mut self,
        shared: &Shared,
        mut group: Vec<QueueItem>,
        sync: bool,
    ) -> Result<Progress, Error> {
        let records: Vec<&[Record]> = group.iter().map(|item| item.records.as_slice()).collect();
        match self.write_frame(shared, &records, group.len() as u64, sync) {
            Ok(()) => {}
            Err(error) if error.is_no_space() => {
                shared.refresh_space();
                let mut state = shared.state.lock();
                // Nothing waits for a frame that only publishes the sync position, so it doesn't block the WAL.
                if !group.is_empty() {
                    state.space.block();
                }
                state.put_back(group);
                return Ok(Progress::Blocked);
            }
            Err(error) => {
                // Return the group to the front of the queue, so that all completions fail in submission order.
                shared.state.lock().put_back(group);
                return Err(self.stop(shared, error));
            }
        }
        if let Some(last) = group.last() {
            self.written_ticket = last.ticket;
        }
        if sync && shared.options.fsync == Fsync::Always {
            self.synced_ticket = self.written_ticket;
        }
        let mut state = shared.state.lock();
        state.space.written();
        state.tails.synced(self.synced_ticket);
        state.tails.evict(self.synced_ticket);
        state.reclaim |= group.iter().flat_map(|item| &item.records).any(|record| {
            matches!(record, Record::Purged { .. } | Record::Released { .. } | Record::Truncate { .. })
        });
        drop(state);
        group.retain(|item| item.completion.is_some());
        complete(group, &Ok(()));
        Ok(Progress::Wrote)
    }

    /// Writes records as one frame and adds them to the catalog. The frame is fsynced if `sync` is set and the policy is `Fsync::Always`.
    pub(crate) fn write_frame(
        &mut self,
        shared: &Shared,
        records: &[&[Record]],
        group: u64,
        sync: bool,
    ) -> Result<(), Error> {
        let length: u64 = records.iter().copied().flatten().map(|record| encoded_len(record) as u64).sum();
        let hard_state = self.make_room(shared, length)?;
        let records = hard_state.iter().chain(records.iter().copied().flatten());
        let open = self.open.as_mut().expect("make_room opened a segment");
        let mut encoder = FrameEncoder::new(&mut self.buffer);
        records.clone().for_each(|record| encoder.push(record));
        let (frame, mut slices) =
            encoder.finish(self.next_frame, self.synced_frame, open.header.id, open.position);
        let count = frame.records;

        let start = shared.clock.monotonic();
        open.file
            .write_all_vectored_at(&mut slices, open.position)
            .map_err(|source| Error::io("write to", &open.path, source))?;
        let write = shared.clock.monotonic().saturating_sub(start);
        let position = open.position;
        if position == BLOCK {
            // The new segment now has a copy of the hard state, so older segments may be reclaimable.
            shared.state.lock().reclaim = true;
        }
        open.position += frame.size();
        self.next_frame += 1;
        self.published = self.published.max(frame.synced_through);
        if count > 0 {
            self.last_nonempty_frame = frame.sequence;
        }
        let sync =
            if sync && shared.options.fsync == Fsync::Always { Some(self.sync(shared)?) } else { None };
        self.add_to_catalog(shared, records, position)?;
        self.buffer.shrink_to(usize::try_from(2 * shared.options.max_frame_bytes).unwrap_or(usize::MAX));

        add(&shared.counters.frames, 1);
        add(&shared.counters.records, count.into());
        add(&shared.counters.submissions, group);
        add(&shared.counters.frame_bytes, frame.size());
        if let Some(observe) = &shared.options.on_frame {
            observe(&FrameWritten { records: count.into(), group, bytes: frame.size(), write, sync });
        }
        Ok(())
    }

    /// Adds the records of the frame at `position` to the catalog.
    fn add_to_catalog<'r>(
        &self,
        shared: &Shared,
        records: impl Iterator<Item = &'r Record>,
        position: u64,
    ) -> Result<(), Error> {
        let open = self.open.as_ref().expect("a frame was just written to it");
        let sequence = open.header.sequence;
        let mut state = shared.state.lock();
        state.space.wrote(position, open.position, open.capacity);
        let catalog = &mut state.catalog;
        let mut at = position + FRAME_HEADER_BYTES as u64;
        for record in records {
            let view = record.view();
            let segment = catalog.segments.get_mut(&sequence).expect("the open segment is in the catalog");
            segment.end_frame = self.next_frame;
            let SegmentIndex::Open(table) = &mut segment.index else {
                return Err(Error::corrupt(&open.path, at, "the segment being written is already sealed"));
            };
            table
                .apply(&view, at)
                .and_then(|()| catalog.apply(&view, sequence))
                .map_err(|why| Error::corrupt(&open.path, at, why))?;
            at += encoded_len(record) as u64;
        }
        if let Some(segment) = catalog.segments.get_mut(&sequence) {
            segment.end_frame = self.next_frame;
            segment.bytes = segment.bytes.max(open.position);
        }
        Ok(())
    }

    /// Makes sure that a frame with `length` bytes of records fits, sealing and opening segments as needed.
    ///
    /// Returns the hard state records if the frame is the first of its segment, because that frame must start with them.
    fn make_room(&mut self, shared: &Shared, length: u64) -> Result<Vec<Record>, Error> {
        if let Some(open) = &self.open {
            if open.position == BLOCK {
                return Ok(hard_state(shared));
            }
            let bytes = FrameHeader::size_of(length);
            let is_growing = open.allocated < open.capacity;
            let is_rotated = shared.state.lock().rotated == Some(open.header.sequence);
            if open.position + bytes <= open.capacity
                && !is_rotated
                && !(is_growing && spare::is_preferable(shared, bytes))
            {
                return Ok(Vec::new());
            }
            self.seal(shared)?;
        }
        let hard_state = hard_state(shared);
        let hard_bytes: u64 = hard_state.iter().map(|record| encoded_len(record) as u64).sum();
        self.open_segment(shared, BLOCK + FrameHeader::size_of(length + hard_bytes))?;
        Ok(hard_state)
    }

    /// The additional disk space needed to write `bytes` of records. It is zero if they fit in the open segment.
    pub(crate) fn space_needed(&self, shared: &Shared, bytes: u64) -> u64 {
        let fits = |open: &OpenSegment| open.position + FrameHeader::size_of(bytes) <= open.capacity;
        if self.open.as_ref().is_some_and(fits) {
            return 0;
        }
        let hard_state: u64 = hard_state(shared).iter().map(|record| encoded_len(record) as u64).sum();
        FrameHeader::size_of(bytes + hard_state).saturating_add(SEGMENT_OVERHEAD)
    }

    fn open_segment(&mut self, shared: &Shared, needed: u64) -> Result<(), Error> {
        let spare = shared.state.lock().take_spare();
        let spare = match spare {
            Some(spare) => spare,
            None => {
                let available = shared.refresh_space();
                let above = available.saturating_sub(shared.options.reserve_bytes);
                // If there is no space above the reserve, only records that may use the reserve get here. Take a part of the reserve that
                // holds several frames but leaves most of it free.
                let part = if above >= needed { above } else { available / 4 };
                let spares = shared.options.spare_files > 0;
                let threads = shared.state.lock().threads > 0;
                // Right after opening, the first spare is still being preallocated. Use a smaller segment until the spare is ready.
                let first =
                    spares && threads && self.written_ticket == 0 && above >= FIRST_SEGMENT_BYTES.max(needed);
                let wanted =
                    shared.options.segment_bytes.min(if first { FIRST_SEGMENT_BYTES } else { u64::MAX });
                let bytes = wanted.min(part / BLOCK * BLOCK).max(align(needed));
                // A busy writer has no time to write a file twice. Without preallocation each fsync costs more, but no append stalls. The
                // reserve is never preallocated, because preallocated space counts as available to all entries.
                let mode = if spares && (first || !threads) && above >= needed {
                    Preallocation::Immediate
                } else {
                    Preallocation::Off
                };
                spare::prepare(shared, bytes, mode)?
            }
        };
        shared.spare_wanted.notify_all();
        let header = SegmentHeader {
            id: self.new_id(),
            node: shared.options.node,
            created: shared.clock.now(),
            sequence: self.next_sequence,
            first_frame: self.next_frame,
            recycled: spare.recycled,
        };
        let path = match spare::promote(shared, &spare, &header) {
            Ok(path) => path,
            Err(error) => {
                shared.state.lock().spares.push(spare);
                return Err(error);
            }
        };
        self.next_sequence += 1;
        shared.refresh_space();
        let allocated = if spare.preallocated { spare.bytes } else { BLOCK };
        let mut state = shared.state.lock();
        state.space.opened(&spare);
        state.catalog.segments.insert(
            header.sequence,
            Segment {
                header,
                path: path.clone(),
                file: spare.file.clone(),
                bytes: allocated,
                end_frame: header.first_frame,
                index: SegmentIndex::Open(SegmentTable::default()),
            },
        );
        drop(state);
        self.open = Some(OpenSegment {
            header,
            path,
            file: spare.file,
            position: BLOCK,
            capacity: spare.bytes,
            allocated,
        });
        Ok(())
    }

    /// Seals the open segment; an empty one stays open.
    pub(crate) fn seal(&mut self, shared: &Shared) -> Result<(), Error> {
        let Some(open) = self.open.take_if(|open| open.position > BLOCK) else { return Ok(()) };
        // Only this writer changes the table, so a copy stays valid after the state lock is released.
        let table = {
            let state = shared.state.lock();
            let segment = state.catalog.segments.get(&open.header.sequence);
            match segment.map(|segment| &segment.index) {
                Some(SegmentIndex::Open(table)) => table.clone(),
                _ => return Err(Error::corrupt(&open.path, 0, "the open segment is not in the catalog")),
            }
        };
        let sealed =
            segment::seal(&open.file, &open.path, &open.header, &table, open.position, self.next_frame);
        let (summary, bytes) = match sealed {
            Ok(sealed) => sealed,
            Err(error) => {
                self.open = Some(open);
                return Err(error);
            }
        };
        self.synced(shared)?;
        self.segment_marker.record(&*shared.disk, &shared.dir, open.header.sequence);
        add(&shared.counters.sealed, 1);
        let mut state = shared.state.lock();
        state.space.sealed();
        state.reclaim = true;
        if let Some(segment) = state.catalog.segments.get_mut(&open.header.sequence) {
            segment.index = SegmentIndex::Sealed(summary);
            segment.bytes = bytes;
        }
        Ok(())
    }

    /// Whether the open segment holds an fsynced frame, so that older segments are no longer needed for the hard state.
    pub(crate) fn has_synced_hard_state(&self) -> bool {
        self.open
            .as_ref()
            .is_some_and(|open| open.position > BLOCK && self.synced_frame >= open.header.first_frame)
    }
}

/// Every shard's vote, committed and purged records, as written so far.
fn hard_state(shared: &Shared) -> Vec<Record> {
    let state = shared.state.lock();
    let mut records = Vec::new();
    for (shard, log) in &state.catalog.shards {
        let shard = *shard;
        records.extend(log.vote.clone().map(|bytes| Record::Vote { shard, bytes }));
        records.extend(log.committed.map(|id| Record::Committed { shard, id }));
        records.extend(log.purged.map(|id| Record::Purged { shard, id }));
    }
    records
}

/// Runs completions in order; no lock but the writer's is held.
fn complete(group: Vec<QueueItem>, result: &Result<(), Error>) {
    for item in group {
        if let Some(completion) = item.completion {
            completion(result.clone());
        }
    }
}
