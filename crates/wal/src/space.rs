//! Disk space accounting and admission control.

use parking_lot::MutexGuard;

use crate::format::{BLOCK, FrameHeader};
use crate::shared::{Shared, State};
use crate::spare::Spare;
use crate::{Error, Keep};

/// The maximum size of a segment beyond its frames: the header, the footer and their padding.
pub(crate) const SEGMENT_OVERHEAD: u64 = 4 * BLOCK;

/// The WAL reports a shortage when its headroom is less than this many segments.
const TARGET_HEADROOM_SEGMENTS: u64 = 2;

/// The disk space account of one WAL. All amounts are in file bytes.
#[derive(Debug)]
pub(crate) struct SpaceAccount {
    /// An upper bound on the space that queued records need.
    queued: u64,
    /// An upper bound on the space that the group being written needs.
    writing: u64,
    /// An upper bound on the space needed by entries that have a reservation but are not queued yet.
    reserved: u64,
    /// The free space in the open segment.
    open: u64,
    /// The size that the open segment has, or will have once it is full.
    open_size: u64,
    /// Whether the open segment is preallocated.
    is_open_preallocated: bool,
    /// The disk's free space at the last check, minus what the WAL has used since.
    available: u64,
    /// The space requested since the last check.
    requested_since_check: u64,
    /// The disk has no space for the queued records, not even in the reserve.
    is_blocked: bool,
}

impl SpaceAccount {
    /// Creates the account of a WAL with no open segment, before the first check of free space.
    pub(crate) const fn new() -> Self {
        Self {
            queued: 0,
            writing: 0,
            reserved: 0,
            open: 0,
            open_size: 0,
            is_open_preallocated: false,
            available: u64::MAX,
            requested_since_check: 0,
            is_blocked: false,
        }
    }

    pub(crate) const fn queue(&mut self, cost: u64) {
        self.queued += cost;
    }

    pub(crate) const fn queued(&self) -> u64 {
        self.queued
    }

    /// Moves `cost` from the queue to the group being written.
    pub(crate) const fn begin(&mut self, cost: u64) {
        self.queued -= cost;
        self.writing += cost;
    }

    /// Returns the group being written, whose total cost is `cost`, to the queue.
    pub(crate) const fn put_back(&mut self, cost: u64) {
        self.writing = 0;
        self.queued += cost;
    }

    /// Records that the current group has been written.
    pub(crate) const fn written(&mut self) {
        self.writing = 0;
        self.is_blocked = false;
    }

    /// Records that there is no space for the queued records.
    pub(crate) const fn block(&mut self) {
        self.is_blocked = true;
    }

    pub(crate) const fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    pub(crate) const fn reserve(&mut self, cost: u64) {
        self.reserved = self.reserved.saturating_add(cost);
    }

    pub(crate) const fn release(&mut self, cost: u64) {
        self.reserved = self.reserved.saturating_sub(cost);
    }

    /// Records that `file` is now the open segment, and contains only its header.
    pub(crate) const fn opened(&mut self, file: &Spare) {
        self.open = file.bytes - BLOCK;
        self.open_size = file.bytes;
        self.is_open_preallocated = file.preallocated;
    }

    /// Records that a frame was written to `from..to` of the open segment, whose size is `capacity`.
    pub(crate) fn wrote(&mut self, from: u64, to: u64, capacity: u64) {
        self.open = capacity.saturating_sub(to);
        let preallocated = if self.is_open_preallocated { capacity } else { 0 };
        self.available = self.available.saturating_sub(to.saturating_sub(from.max(preallocated)));
    }

    pub(crate) const fn sealed(&mut self) {
        self.open = 0;
    }

    /// Whether the open segment will be full before a spare file that has `at` of its `to` bytes, if both advance at the same relative
    /// rate.
    pub(crate) const fn fills_before(&self, at: u64, to: u64) -> bool {
        self.open * to < (to - at) * self.open_size
    }

    /// The space that queued, in-flight and reserved records may still need.
    pub(crate) const fn claimed(&self) -> u64 {
        self.queued.saturating_add(self.writing).saturating_add(self.reserved)
    }

    /// The total space for records, before subtracting claims: the preallocated files, plus the disk's free space above `kept` bytes.
    fn total(&self, spares: &[Spare], kept: u64) -> u64 {
        let spares = spares.iter().filter(|spare| spare.preallocated);
        let spares: u64 = spares.map(|spare| spare.bytes.saturating_sub(BLOCK)).sum();
        // If the open segment is not preallocated, its remainder is already part of the disk's free space.
        let open = if self.is_open_preallocated { self.open } else { 0 };
        open.saturating_add(spares).saturating_add(self.available.saturating_sub(kept))
    }
}

impl State {
    /// The unclaimed space for new records, if `kept` bytes of the disk must stay free.
    pub(crate) fn headroom(&self, kept: u64) -> u64 {
        self.space.total(&self.spares, kept).saturating_sub(self.space.claimed())
    }
}

impl Shared {
    /// Queries the disk's free space and returns it.
    pub(crate) fn refresh_space(&self) -> u64 {
        // A failure to query free space must not block appends. If the disk is full, the write itself will fail.
        let available = self.disk.available(&self.dir).unwrap_or(u64::MAX);
        let space = &mut self.state.lock().space;
        space.available = available;
        space.requested_since_check = 0;
        available
    }

    /// Checks that there is space for `cost` more file bytes while the part of the reserve given by `keep` stays free. The space remains
    /// available while the returned guard is held.
    pub(crate) fn admit(&self, cost: u64, keep: Keep) -> Result<MutexGuard<'_, State>, Error> {
        let options = &self.options;
        let kept = keep.of(options.reserve_bytes);
        // Require space for a full frame, so that large and small appends are rejected from the same moment, as reported by `Space::full`.
        let least = if keep == Keep::All { FrameHeader::size_of(options.max_frame_bytes) } else { 0 };
        let fits = |state: &State, margin: u64| {
            let wanted = state.space.claimed().saturating_add(cost.max(least));
            // Every segment has a header and a footer too, and is at least half full of frames.
            let segments = wanted / (options.segment_bytes / 2);
            let overhead = segments.saturating_mul(SEGMENT_OVERHEAD);
            let wanted = wanted.saturating_add(overhead).saturating_add(margin);
            wanted <= state.space.total(&state.spares, kept)
        };
        let mut state = self.state.lock();
        state.check_running()?;
        if state.space.is_blocked {
            // The queued records are already blocked, so the accounted space doesn't really exist.
            return Err(self.disk_full(&state));
        }
        state.space.requested_since_check = state.space.requested_since_check.saturating_add(cost);
        // Other processes write to the disk too, so query the free space again periodically and when close to the reserve.
        if !fits(&state, options.segment_bytes)
            || state.space.requested_since_check > options.segment_bytes / 8
        {
            drop(state);
            self.refresh_space();
            state = self.state.lock();
            if !fits(&state, 0) {
                return Err(self.disk_full(&state));
            }
        }
        Ok(state)
    }

    /// How many bytes must be freed to leave space for [`TARGET_HEADROOM_SEGMENTS`] segments above the reserve.
    pub(crate) fn shortage(&self, state: &State) -> u64 {
        let ample = TARGET_HEADROOM_SEGMENTS * self.options.segment_bytes;
        ample.saturating_sub(state.headroom(self.options.reserve_bytes))
    }

    pub(crate) fn disk_full(&self, state: &State) -> Error {
        Error::DiskFull {
            dir: self.dir.clone(),
            available: state.space.available,
            reserve: self.options.reserve_bytes,
        }
    }
}
