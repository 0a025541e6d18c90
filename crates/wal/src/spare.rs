//! Preallocated spare files, which let a frame's fsync avoid writing file metadata.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::disk::File;
use crate::format::{BLOCK, HEADER_BYTES, SegmentHeader};
use crate::shared::Shared;
use crate::space::SpaceAccount;
use crate::{Error, durable, segment};

/// Aligned for direct I/O.
#[repr(align(4096))]
struct Zeros([u8; 256 * 1024]);

static ZEROS: Zeros = Zeros([0; 256 * 1024]);
/// The size of one preallocation write while the WAL may be in use. Each chunk uses direct I/O or is fsynced. A single fsync of the whole
/// file would stall the WAL's own fsyncs until it finished.
const CHUNK_BYTES: u64 = 256 * 1024;
/// The number of bytes between fsyncs when direct I/O is used.
const DIRECT_SYNC_BYTES: u64 = 4 * 1024 * 1024;
/// The minimum pause between two chunks. The pause is skipped if the open segment would fill up before the spare is ready.
const MIN_CHUNK_PAUSE: Duration = Duration::from_millis(3);
/// The pause while the writer is active and the spare is ahead of schedule. Each chunk delays a frame, so the work is spread over the life
/// of the open segment, or left for an idle moment.
const ACTIVE_CHUNK_PAUSE: Duration = Duration::from_millis(30);

/// The average frame size at which preallocation pauses. Fsyncs of a growing file take longer, but a disk that is saturated by large frames
/// then writes each byte once instead of twice. Actual disk load is not checked, because a less busy disk has time for longer fsyncs.
const LARGE_FRAME_BYTES: u64 = 128 * 1024;
/// How long preallocation pauses for large frames. The frames written during the pause then decide whether it continues.
pub(crate) const LARGE_FRAME_PAUSE: Duration = Duration::from_secs(1);

/// The delay before retrying a preallocation that failed for lack of space, or was abandoned because another spare became available.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// A file that is waiting to become a segment, normally preallocated.
#[derive(Debug)]
pub(crate) struct Spare {
    pub(crate) number: u64,
    pub(crate) path: PathBuf,
    pub(crate) file: File,
    /// The size it has, or will have once it is full.
    pub(crate) bytes: u64,
    pub(crate) preallocated: bool,
    /// Whether it may hold bytes of a former segment.
    pub(crate) recycled: bool,
}

/// How a file is preallocated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Preallocation {
    /// Not at all. The file grows as it is written.
    Off,
    /// In one go, because the writer is waiting for the file.
    Immediate,
    /// In chunks, with pauses if time allows, so that an active writer gets most of the disk's bandwidth. Suspended while the writer writes
    /// large frames.
    Chunked,
}

/// Creates a file for a segment of `bytes` bytes. It is filled with zeros if it is preallocated, and empty otherwise.
pub(crate) fn prepare(shared: &Shared, bytes: u64, mode: Preallocation) -> Result<Spare, Error> {
    let number = {
        let mut state = shared.state.lock();
        state.next_spare += 1;
        state.next_spare
    };
    let path = segment::spare_path(&shared.dir, number);
    let created =
        durable::create_over(&*shared.disk, &path).map_err(|source| Error::io("create", &path, source))?;
    let filled = match mode {
        Preallocation::Off => sync(&created, &path),
        Preallocation::Immediate => fill(&created, &path, 0, bytes).and_then(|()| sync(&created, &path)),
        Preallocation::Chunked => fill_in_chunks(shared, &created, &path, bytes),
    };
    if let Err(error) = filled {
        // Don't delay a shutdown with more I/O. The next start removes the partial file.
        if matches!(error, Error::Closed) {
            return Err(error);
        }
        // Free the space, which others may be waiting for. If this fails too, the next start finds the file.
        let _ = shared.disk.remove(&path);
        return Err(error);
    }
    Ok(Spare {
        number,
        path,
        file: created,
        bytes,
        preallocated: mode != Preallocation::Off,
        recycled: false,
    })
}

fn sync(file: &File, path: &Path) -> Result<(), Error> {
    file.sync_data().map_err(|source| Error::io("flush", path, source))
}

/// Writes zeros from `from` to `to`.
pub(crate) fn fill(file: &File, path: &Path, from: u64, to: u64) -> Result<(), Error> {
    let mut at = from;
    while at < to {
        let part = &ZEROS.0[..ZEROS.0.len().min(usize::try_from(to - at).unwrap_or(usize::MAX))];
        file.write_all_at(part, at).map_err(|source| Error::io("preallocate", path, source))?;
        at += part.len() as u64;
    }
    Ok(())
}

/// Writes zeros from 0 to `to` in chunks; durable when it returns.
///
/// Fails with [`Error::Closed`] if the WAL stops meanwhile. Fails with [`Error::DiskFull`] if finishing would use the reserve, or if a
/// recycled segment has made this file unnecessary.
fn fill_in_chunks(shared: &Shared, file: &File, path: &Path, to: u64) -> Result<(), Error> {
    let mut direct = shared.disk.open_direct(path).map_err(|source| Error::io("open", path, source))?;
    let mut at = 0;
    let mut seen = frames(shared);
    loop {
        let next = to.min(at + CHUNK_BYTES);
        let start = shared.clock.monotonic();
        match fill(direct.as_ref().unwrap_or(file), path, at, next) {
            // A file system that needs a larger alignment for direct I/O reports that only on a write.
            Err(Error::Io { source, .. })
                if direct.is_some() && source.kind() == io::ErrorKind::InvalidInput =>
            {
                direct = None;
                continue;
            }
            filled => filled?,
        }
        at = next;
        if at == to {
            return sync(file, path);
        }
        // Some file systems accept direct writes but cache them anyway, so sync periodically to limit the dirty data.
        if direct.is_none() || at.is_multiple_of(DIRECT_SYNC_BYTES) {
            sync(file, path)?;
        }
        let took = shared.clock.monotonic().saturating_sub(start);
        wait_for_turn(shared, at, to, took, &mut seen)?;
    }
}

/// The number of frames written, and their total size in bytes.
fn frames(shared: &Shared) -> (u64, u64) {
    let counters = &shared.counters;
    (counters.frames.load(Ordering::Relaxed), counters.frame_bytes.load(Ordering::Relaxed))
}

/// The pause after a chunk that `took` this long, for a file that has `at` of its `to` bytes.
pub(crate) fn chunk_pause(
    space: &SpaceAccount,
    at: u64,
    to: u64,
    took: Duration,
    is_writer_active: bool,
) -> Duration {
    // The margin lets the spare be ready shortly before it is needed.
    let is_ahead = !space.fills_before(at.saturating_sub(to / 32), to);
    if space.fills_before(at, to) {
        Duration::ZERO
    } else {
        took.max(if is_ahead && is_writer_active { ACTIVE_CHUNK_PAUSE } else { MIN_CHUNK_PAUSE })
    }
}

/// Waits until the next chunk may be written to a file that has `at` of its `to` bytes. `took` is the duration of the last chunk, and
/// `seen` is the value of [`frames`] at the last check.
fn wait_for_turn(
    shared: &Shared,
    at: u64,
    to: u64,
    took: Duration,
    seen: &mut (u64, u64),
) -> Result<(), Error> {
    let mut state = shared.state.lock();
    let mut pause =
        chunk_pause(&state.space, at, to, took, frames(shared) != *seen || state.space.claimed() > 0);
    loop {
        if !state.stop_threads && !pause.is_zero() {
            shared.spare_wanted.wait_for(&mut state, pause);
        }
        if state.stop_threads || state.stopped.is_some() {
            return Err(Error::Closed);
        }
        drop(state);
        let has_space = shared.refresh_space() >= (to - at) + shared.options.reserve_bytes;
        state = shared.state.lock();
        // The writer can't use an unfinished file, so entries that are already admitted would otherwise go to the reserve.
        let is_unclaimed = state.headroom(shared.options.reserve_bytes) >= to - at;
        if !has_space || !is_unclaimed || state.spares.len() >= shared.options.spare_files {
            return Err(shared.disk_full(&state));
        }
        let now = frames(shared);
        let count = now.0 - seen.0;
        let bytes = now.1 - seen.1;
        *seen = now;
        if bytes < count.max(1) * LARGE_FRAME_BYTES {
            return Ok(());
        }
        pause = LARGE_FRAME_PAUSE;
    }
}

/// Whether a frame of `bytes` should go to the next spare, although it fits in an open segment that is not preallocated.
///
/// A burst of large frames leaves such a segment open. Without an early rotation, every fsync would write metadata until it is full.
pub(crate) fn is_preferable(shared: &Shared, bytes: u64) -> bool {
    let state = shared.state.lock();
    bytes < LARGE_FRAME_BYTES
        && state.spares.first().is_some_and(|spare| spare.preallocated)
        // The footer of the open segment needs space.
        && shared.shortage(&state) == 0
}

/// Makes a spare the segment that `header` describes; its name and header are durable when it returns.
pub(crate) fn promote(shared: &Shared, spare: &Spare, header: &SegmentHeader) -> Result<PathBuf, Error> {
    let mut block = header.encode().to_vec();
    block.resize(usize::try_from(BLOCK).unwrap_or(HEADER_BYTES), 0);
    spare
        .file
        .write_all_at(&block, 0)
        .map_err(|source| Error::io("write the header of", &spare.path, source))?;
    // Fsync before the rename, because a power cut must not leave a segment without a valid header. That would look like corruption.
    spare.file.sync_data().map_err(|source| Error::io("fsync", &spare.path, source))?;
    let path = segment::path(&shared.dir, header.sequence);
    durable::publish_segment(&*shared.disk, &spare.path, &path)?;
    Ok(path)
}

/// The body of the preallocation thread. Keeps `spare_files` files ready until the WAL stops.
pub(crate) fn keep_ready(shared: &Arc<Shared>) {
    loop {
        {
            let mut state = shared.state.lock();
            while !state.stop_threads
                && state.stopped.is_none()
                && state.spares.len() >= shared.options.spare_files
            {
                shared.spare_wanted.wait(&mut state);
            }
            if state.stop_threads || state.stopped.is_some() {
                return;
            }
        }
        let bytes = shared.options.segment_bytes;
        let enough = shared.refresh_space() >= bytes.saturating_add(shared.options.reserve_bytes);
        let prepared = if enough { prepare(shared, bytes, Preallocation::Chunked).ok() } else { None };
        let mut state = shared.state.lock();
        match prepared {
            Some(spare) => state.spares.push(spare),
            // This is harmless, because the writer creates its own file if no spare exists at the next rotation. Retry later, because a
            // recycled segment that made this file unnecessary may already be in use.
            None if !state.stop_threads => drop(shared.spare_wanted.wait_for(&mut state, RETRY_INTERVAL)),
            None => {}
        }
    }
}
