//! The public handle to a WAL.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use duramen_types::{Clock, EntryId, HybridTime, Index, SegmentId, ShardId, Term};
use parking_lot::{Condvar, Mutex};

use crate::disk::Disk;
use crate::format::{FrameHeader, RECORD_HEAD_BYTES, Record};
use crate::incomplete_terms::IncompleteTerms;
use crate::page_cache::PageCache;
use crate::recovery::{self, RecoveryReport};
use crate::shared::{Shared, State, Wake};
use crate::stats::{Stats, add};
use crate::sync_mark::{self, SyncMark, SyncMarkFile, SyncMarkPolicy};
use crate::writer::{Progress, Writer};
use crate::{Error, Keep, UnreadableEntry, WalOptions, durable, spare, threads};

/// Called once with the outcome of a submission. On success it runs after the fsync (see [`Fsync`](crate::Fsync)), on the driving thread, in submission
/// order. It may submit to the WAL, but must not drive, seal or shut down the WAL.
pub type Completion = Box<dyn FnOnce(Result<(), Error>) + Send>;

/// The source of new segment ids. Each id is 16 fresh random bytes from the node's seeded generator.
pub type SegmentIdSource = Box<dyn FnMut() -> SegmentId + Send>;

/// Disk space reserved for entries. Dropping the reservation releases the space.
///
/// Keep it until the entries have been submitted, and then drop it. From then on the queued entries are counted instead.
#[derive(Debug)]
#[must_use = "dropping the reservation releases the space"]
pub struct Reservation {
    shared: Arc<Shared>,
    cost: u64,
    tight: bool,
}

impl Reservation {
    /// Whether the WAL was running out of space above the reserve when this reservation was made.
    pub const fn is_tight(&self) -> bool {
        self.tight
    }

    /// Merges two reservations into one.
    pub fn and(mut self, mut other: Self) -> Self {
        self.cost = self.cost.saturating_add(std::mem::take(&mut other.cost));
        self
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shared.state.lock().space.release(self.cost);
    }
}

/// The write-ahead log of one disk, shared by all shards on it. Clones are handles to the same WAL.
///
/// The WAL must be driven. [`Wal::spawn_writer`] starts threads that do so. Without them, the owner calls [`Wal::drive`], which runs every
/// step on the calling thread in a fixed order.
#[derive(Debug, Clone)]
pub struct Wal {
    shared: Arc<Shared>,
    _stop: Arc<StopOnDrop>,
}

duramen_types::impl_send_and_sync!(Wal { shared, _stop });

/// Stops the threads when the last handle is dropped.
#[derive(Debug)]
struct StopOnDrop(Arc<Shared>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        threads::stop(&self.0);
    }
}

/// The state of one shard's log, including submitted records that are not written yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogState {
    /// The last entry that was purged.
    pub purged: Option<EntryId>,
    /// The first index that is, or would be, in the log.
    pub first: Index,
    /// The index after the last entry, which the next entry must have.
    pub end: Index,
    /// The last entry, if the log holds any.
    pub last: Option<EntryId>,
    pub vote: Option<Bytes>,
    pub committed: Option<EntryId>,
    /// The index after the last locally fsynced entry.
    pub flushed: Index,
}

/// One segment file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentInfo {
    pub sequence: u64,
    pub id: SegmentId,
    pub path: PathBuf,
    pub sealed: bool,
    /// The file's length in bytes.
    pub bytes: u64,
    pub created: HybridTime,
    /// For each shard, the range from the first to the last index in this segment, excluding entries that were truncated before it was
    /// sealed.
    pub ranges: BTreeMap<ShardId, Range<Index>>,
}

/// The WAL's disk usage, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// The size of the segment files and spare files.
    pub used: u64,
    /// The free space on the file system.
    pub available: u64,
    /// The space left for entries that may not use the reserve. It includes preallocated files and the free space above the reserve.
    pub headroom: u64,
    /// Whether such entries are currently rejected.
    pub full: bool,
}

impl Wal {
    /// Opens or creates the WAL in `dir`, and recovers it from any crash.
    ///
    /// When it returns, everything that the WAL reports is durable. Corruption of fsynced data is reported as [`Error::Corrupt`] or
    /// [`Error::Incomplete`], and in that case no file has been changed.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: WalOptions,
        clock: Arc<dyn Clock>,
        ids: SegmentIdSource,
    ) -> Result<(Self, RecoveryReport), Error> {
        Self::open_with_mark(disk, dir, options, SyncMarkPolicy::Off, clock, ids)
    }

    /// Like [`Wal::open`], for a WAL that may keep a sync mark.
    ///
    /// With [`SyncMarkPolicy::Verify`], a WAL that ends before its mark is corrupt, and one that may have lost acknowledged frames
    /// opens as [suspect](Wal::is_suspect).
    pub fn open_with_mark(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: WalOptions,
        policy: SyncMarkPolicy,
        clock: Arc<dyn Clock>,
        mut ids: SegmentIdSource,
    ) -> Result<(Self, RecoveryReport), Error> {
        options.validate()?;
        let recovered = recovery::recover(&disk, dir, &options, policy, &*clock, &mut ids)?;
        // A recovery that was interrupted before its last fsync may have left names that exist only in the page cache.
        let sync_dir = || disk.sync_dir(dir).map_err(|source| Error::io("fsync", dir, source));
        sync_dir()?;
        let mut mark = None;
        if policy != SyncMarkPolicy::Off {
            let frame = recovered.next_frame - 1;
            let is_exact = recovered.was_mark_exact;
            let content = SyncMark { frame, is_exact, ..SyncMark::default() };
            mark = Some(SyncMarkFile::open(&*disk, dir, content, clock.monotonic())?);
            // A new mark file must survive a power cut like the frames that it will vouch for.
            sync_dir()?;
        }
        let writer = Writer::new(ids, &recovered, mark, clock.monotonic());
        let mut state = State::new(recovered.catalog, recovered.spares, &options);
        state.is_suspect = recovered.is_suspect;
        let shared = Arc::new(Shared {
            incomplete_terms: Mutex::new(IncompleteTerms::load(&*disk, dir)),
            disk,
            dir: dir.to_owned(),
            clock,
            counters: Default::default(),
            writer: Mutex::new(writer),
            state: Mutex::new(state),
            work: Condvar::new(),
            wake: OnceLock::new(),
            spare_wanted: Condvar::new(),
            pages: Mutex::new(PageCache::new(options.index_cache_bytes)),
            options,
        });
        shared.refresh_space();
        let stop = Arc::new(StopOnDrop(shared.clone()));
        Ok((Self { shared, _stop: stop }, recovered.report))
    }

    /// Whether this or an earlier recovery truncated frames that may have been acknowledged.
    pub fn is_suspect(&self) -> bool {
        self.shared.state.lock().is_suspect
    }

    /// Durably clears the suspect flag. Call it once the WAL again holds, durably, everything that it may have lost.
    pub fn clear_suspect(&self) -> Result<(), Error> {
        sync_mark::clear_suspect_flag(&*self.shared.disk, &self.shared.dir)?;
        self.shared.state.lock().is_suspect = false;
        Ok(())
    }

    /// Records that uncommitted entries of each shard's term, or of earlier ones, may be lost; durable when it returns.
    pub fn record_incomplete(&self, terms: &[(ShardId, Term)]) -> Result<(), Error> {
        self.shared.incomplete_terms.lock().extend(&*self.shared.disk, &self.shared.dir, terms)
    }

    /// Whether uncommitted entries of a shard's term may be lost, because the WAL is suspect or the term was recorded as incomplete.
    pub fn is_incomplete(&self, shard: ShardId, term: Term) -> bool {
        self.is_suspect() || self.shared.incomplete_terms.lock().covers(shard, term)
    }

    /// Sets whether the sync mark is fsynced before every acknowledgement, at the cost of a second fsync. With an exact mark, a torn write
    /// doesn't make the WAL suspect. Blocks until the setting is durable. An error means that the WAL has stopped.
    pub fn set_exact_mark(&self, is_exact: bool) -> Result<(), Error> {
        let mut writer = self.shared.writer.lock();
        self.shared.state.lock().check_running()?;
        writer.set_exact_mark(&self.shared, is_exact)
    }

    /// The highest entry of a shard's log that a read has found corrupt, until it is purged or truncated.
    pub fn unreadable(&self, shard: ShardId) -> Option<UnreadableEntry> {
        let State { unreadable, tails, .. } = &mut *self.shared.state.lock();
        unreadable.highest(shard, |id| tails.term(shard, id.index) == Some(id.term))
    }

    /// Queues records; never blocks on the disk. They are visible to readers at once.
    ///
    /// The records of one submission are written in order. Up to `max_frame_bytes` they share one frame, so a crash keeps all of them or
    /// none. `completion` runs when they are durable. If they are rejected ([`Error::OutOfOrder`], …), nothing is queued and `completion`
    /// runs before this call returns.
    ///
    /// A full disk causes no rejection here, because a consensus library can't handle a rejected append. Call [`Wal::reserve`] before
    /// proposing entries instead. Records that still find no space wait until space is freed.
    pub fn submit(&self, records: Vec<Record>, completion: Completion) {
        if let Err(error) = self.enqueue(records, &mut Some(completion)) {
            let (error, completion) = error;
            if let Some(completion) = completion {
                completion(Err(error));
            }
        }
    }

    /// Queues records without triggering a frame. They are written with the next frame, or when the writer is idle.
    ///
    /// Use this for records that may be lost in a crash, such as [`Record::Committed`].
    pub fn note(&self, records: Vec<Record>) -> Result<(), Error> {
        self.enqueue(records, &mut None).map_err(|(error, _)| error)
    }

    /// Queues records for the writer. Records without a `completion` don't trigger a frame.
    fn enqueue(
        &self,
        records: Vec<Record>,
        completion: &mut Option<Completion>,
    ) -> Result<(), (Error, Option<Completion>)> {
        let shared = &self.shared;
        let urgent = completion.is_some();
        let payload: u64 = records.iter().map(|record| record.payload().len() as u64).sum();
        let mut state = shared.state.lock();
        state
            .check_running()
            .and_then(|()| state.tails.admit(&records))
            .map_err(|error| (error, completion.take()))?;
        state.enqueue(records, shared.options.max_frame_bytes, urgent, completion.take());
        drop(state);
        add(&shared.counters.payload_bytes, payload);
        if urgent {
            shared.work.notify_one();
        }
        shared.wake();
        Ok(())
    }

    /// Reserves disk space for an entry with a payload of `bytes`. Call it before proposing the entry.
    ///
    /// Fails with [`Error::DiskFull`] if the entry would use the part of the reserve that `keep` protects. Queued records and all other
    /// reservations are counted, so there is space for all outstanding reservations at once.
    pub fn reserve(&self, bytes: u64, keep: Keep) -> Result<Reservation, Error> {
        let cost = FrameHeader::size_of(bytes.saturating_add(RECORD_HEAD_BYTES as u64));
        let mut state = self.shared.admit(cost, keep)?;
        state.space.reserve(cost);
        let tight = self.shared.shortage(&state) > 0;
        drop(state);
        Ok(Reservation { shared: Arc::clone(&self.shared), cost, tight })
    }

    /// Checks whether an entry that fits in a frame and may not use the reserve would be accepted now.
    pub fn check_space(&self) -> Result<(), Error> {
        self.shared.admit(0, Keep::All).map(drop)
    }

    /// How many bytes of segments should be reclaimed to leave ample space above the reserve, or 0 if there is enough.
    pub fn shortage(&self) -> u64 {
        self.shared.refresh_space();
        self.shared.shortage(&self.shared.state.lock())
    }

    /// Returns the error if the WAL can't write because even the reserve is used up. Writing resumes automatically once space is freed.
    pub fn blocked(&self) -> Option<Error> {
        let state = self.shared.state.lock();
        state.space.is_blocked().then(|| self.shared.disk_full(&state))
    }

    /// Submits [`Record::Purged`]. Segments that are no longer needed are then reclaimed.
    pub fn purge(&self, shard: ShardId, through: EntryId, completion: Completion) {
        self.submit(vec![Record::Purged { shard, id: through }], completion);
    }

    /// Starts the writer thread and the preallocation thread. They exit on [`Wal::shutdown`] or when the last handle is dropped. Don't call
    /// [`Wal::drive`] once they are started. If either thread panics, the WAL stops, and [`Wal::failure`] reports it.
    pub fn spawn_writer(&self) -> Result<(), Error> {
        self.spawn_writer_with(|write| _ = write())
    }

    /// Like [`Wal::spawn_writer`], and lets the owner use the writer thread between frames.
    ///
    /// `turn` must call its argument once, which writes a frame and runs the completions. If that call returns true, the frame was
    /// small, and `turn` may briefly do the work that the completions have made ready. No lock of the WAL is held then.
    pub fn spawn_writer_with(
        &self,
        turn: impl Fn(&mut dyn FnMut() -> bool) + Send + 'static,
    ) -> Result<(), Error> {
        threads::spawn(&self.shared, "wal-writer", move |shared| {
            threads::write_until_stopped(shared, &turn)
        })?;
        threads::spawn(&self.shared, "wal-prepare", spare::keep_ready)
    }

    /// Registers `wake` to be called whenever records are queued, and when the WAL stops. This is for an owner that calls [`Wal::drive`]
    /// and [`Wal::publish`] from its own task and sleeps in between.
    ///
    /// `wake` runs on the thread that submits or drives, and must not call the WAL. Only the first registration takes effect.
    pub fn wake_with(&self, wake: impl Fn() + Send + Sync + 'static) {
        let _ = self.shared.wake.set(Wake(Box::new(wake)));
    }

    /// Runs one turn of the writer on this thread. If records are queued, it writes a frame, fsyncs it and runs the completions. Otherwise
    /// it does any fsync or reclamation that is due.
    ///
    /// An error means that the WAL has stopped permanently.
    pub fn drive(&self) -> Result<Progress, Error> {
        self.shared.writer.lock().drive(&self.shared)
    }

    /// Writes the records queued by [`Wal::note`] and the sync position. An owner that drives the WAL inline calls this when it is idle.
    pub fn publish(&self) -> Result<Progress, Error> {
        self.shared.writer.lock().publish(&self.shared)
    }

    /// Fsyncs everything that was written, whatever the [`Fsync`](crate::Fsync) policy; for inline use.
    pub fn sync(&self) -> Result<(), Error> {
        let mut writer = self.shared.writer.lock();
        // After a failed fsync, another fsync would succeed even though the data of the first is lost.
        if let Some(cause) = &self.shared.state.lock().stopped {
            return Err(cause.clone());
        }
        writer.sync(&self.shared).map(drop).map_err(|error| writer.stop(&self.shared, error))
    }

    /// Makes entries leave the disk with their segment: files are deleted instead of recycled, and entries are copied to a newer segment
    /// only on a full disk. Call it before the first write.
    pub fn limit_age(&self) -> Result<(), Error> {
        let mut state = self.shared.state.lock();
        state.limits_age = true;
        let recycled = Vec::from_iter(state.spares.extract_if(.., |spare| spare.recycled));
        drop(state);
        for spare in recycled {
            durable::remove_file(&*self.shared.disk, &spare.path)
                .map_err(|source| Error::io("remove", &spare.path, source))?;
        }
        self.shared.refresh_space();
        Ok(())
    }

    /// Asks the writer to seal this segment if it is open, and to open the next one. It doesn't block.
    pub fn rotate(&self, sequence: u64) {
        self.shared.state.lock().rotated = Some(sequence);
        self.submit(Vec::new(), Box::new(drop));
    }

    /// The segments and spare files that may hold bytes of a former segment.
    pub fn recycled_files(&self) -> Vec<PathBuf> {
        let state = self.shared.state.lock();
        let segments = state
            .catalog
            .segments
            .values()
            .filter(|segment| segment.header.recycled)
            .map(|segment| &segment.path);
        segments
            .chain(state.spares.iter().filter(|spare| spare.recycled).map(|spare| &spare.path))
            .cloned()
            .collect()
    }

    /// Writes the queued records and seals the open segment. The next frame opens a new segment.
    pub fn seal(&self) -> Result<(), Error> {
        let mut writer = self.shared.writer.lock();
        while writer.drive(&self.shared)? == Progress::Wrote {}
        while writer.publish(&self.shared)? == Progress::Wrote {}
        match writer.seal(&self.shared) {
            Err(error) if !error.is_no_space() => Err(writer.stop(&self.shared, error)),
            sealed => sealed,
        }
    }

    /// Writes the queued records, seals the open segment, stops the threads and rejects all further writes.
    ///
    /// The next start then reads only footers. On a full disk some of these steps may fail, but acknowledged records are still durable.
    pub fn shutdown(&self) -> Result<(), Error> {
        self.shared.state.lock().closed = true;
        let sealed = self.seal();
        threads::stop(&self.shared);
        let mut state = self.shared.state.lock();
        while state.threads > 0 {
            self.shared.work.wait(&mut state);
        }
        drop(state);
        let writer = self.shared.writer.lock();
        // Fail any records that are still queued, which happens only on a full disk.
        writer.stop(&self.shared, Error::Closed);
        sealed
    }

    /// Entries of `range` in index order, those not yet written included.
    ///
    /// Stops before `max_bytes` of payload would be exceeded, but returns at least one entry if the range has any. Recent entries come from
    /// memory without a copy. Older entries are read from their files, and their checksums are verified. Fails with [`Error::Purged`] if
    /// the range starts with purged entries.
    pub fn entries(
        &self,
        shard: ShardId,
        range: Range<Index>,
        max_bytes: u64,
    ) -> Result<Vec<(EntryId, Bytes)>, Error> {
        self.shared.entries(shard, range, max_bytes)
    }

    /// Like [`Wal::entries`], but never reads a file. Returns `None` if the first entry is not in memory.
    pub fn entries_in_memory(
        &self,
        shard: ShardId,
        range: Range<Index>,
        max_bytes: u64,
    ) -> Result<Option<Vec<(EntryId, Bytes)>>, Error> {
        self.shared.entries_in_memory(shard, range, max_bytes)
    }

    /// The first entries of `range`, for reading parts of them. It is `None` if the first one is in memory or can't be found. It may block.
    pub fn stored_entries(&self, shard: ShardId, range: Range<Index>) -> Option<crate::StoredEntries> {
        self.shared.stored_entries(shard, range)
    }

    /// The total payload size of the entries of `range` that are in the log, including entries that are not written yet.
    ///
    /// It is computed from the indexes. No entry is read, and at most two row pages per segment.
    pub fn payload_bytes(&self, shard: ShardId, range: Range<Index>) -> Result<u64, Error> {
        self.shared.payload_bytes(shard, range)
    }

    /// The state of a shard's log. It is empty for an unknown shard.
    pub fn log_state(&self, shard: ShardId) -> LogState {
        self.shared.state.lock().tails.state(shard)
    }

    /// All shards for which the WAL has ever received a record.
    pub fn shards(&self) -> Vec<ShardId> {
        self.shared.state.lock().tails.shards()
    }

    /// The term of an entry in the log, or of the last purged one.
    pub fn term_of(&self, shard: ShardId, index: Index) -> Option<Term> {
        let state = self.shared.state.lock();
        let purged = || state.tails.state(shard).purged.filter(|purged| purged.index == index);
        state.tails.term(shard, index).or_else(|| purged().map(|purged| purged.term))
    }

    /// The displaced entries of a shard whose bytes are kept.
    pub fn displaced(&self, shard: ShardId) -> Vec<EntryId> {
        self.shared.state.lock().tails.displaced(shard)
    }

    /// The payload of a displaced entry; [`Error::UnknownEntry`] while its displacement isn't written yet.
    pub fn displaced_entry(&self, shard: ShardId, id: EntryId) -> Result<Bytes, Error> {
        let held = {
            let state = self.shared.state.lock();
            state.catalog.shards.get(&shard).and_then(|log| log.displaced.get(&id).copied())
        };
        self.shared.read_one(held.ok_or(Error::UnknownEntry { shard, id })?, shard, id)
    }

    /// The segments, oldest first.
    pub fn segments(&self) -> Vec<SegmentInfo> {
        let state = self.shared.state.lock();
        let info = |(sequence, segment): (&u64, &crate::catalog::Segment)| SegmentInfo {
            sequence: *sequence,
            id: segment.header.id,
            path: segment.path.clone(),
            sealed: segment.is_sealed(),
            bytes: segment.bytes,
            created: segment.header.created,
            ranges: segment.ranges(),
        };
        state.catalog.segments.iter().map(info).collect()
    }

    /// The WAL's disk usage and remaining space.
    pub fn space(&self) -> Space {
        let available = self.shared.refresh_space();
        let full = self.check_space().is_err();
        let state = self.shared.state.lock();
        let segments: u64 = state.catalog.segments.values().map(|segment| segment.bytes).sum();
        let spares: u64 = state.spares.iter().map(|spare| spare.bytes).sum();
        let headroom = state.headroom(self.shared.options.reserve_bytes);
        Space { used: segments + spares, available, headroom, full }
    }

    /// Counters since the WAL was opened.
    pub fn stats(&self) -> Stats {
        let (cached, queued) = {
            let state = self.shared.state.lock();
            (state.tails.cached_bytes(), state.space.queued())
        };
        self.shared.counters.snapshot(cached, queued, self.shared.clock.monotonic())
    }

    /// The error that stopped the WAL permanently, if any.
    pub fn failure(&self) -> Option<Error> {
        self.shared.state.lock().stopped.clone().filter(|cause| !matches!(cause, Error::Closed))
    }
}

#[cfg(test)]
impl Wal {
    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }
}
