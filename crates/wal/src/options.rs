//! WAL options.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use duramen_types::NodeId;

use crate::Error;
use crate::format::{BLOCK, MAX_FRAME_BODY_BYTES};

const MIB: u64 = 1024 * 1024;

/// When a frame is fsynced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fsync {
    /// Every frame is fsynced before its completions run, so acknowledged records survive a power cut.
    Always,
    /// A frame is fsynced at most this long after it was written, and its completions run without waiting for that. A power cut can lose
    /// the records acknowledged in this interval, but a process crash can't.
    Interval(Duration),
}

/// How much of the disk's reserve ([`WalOptions::reserve_bytes`]) an entry must leave free.
///
/// Entries that leave less are still accepted on a fuller disk. No number of entries at one level can use the space that the next level
/// needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keep {
    All,
    Half,
    Quarter,
    Eighth,
}

impl Keep {
    pub(crate) const fn of(self, reserve: u64) -> u64 {
        match self {
            Self::All => reserve,
            Self::Half => reserve / 2,
            Self::Quarter => reserve / 4,
            Self::Eighth => reserve / 8,
        }
    }
}

/// One frame that was written, for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameWritten {
    /// The number of records in the frame.
    pub records: u64,
    /// The number of submissions in the frame.
    pub group: u64,
    /// Bytes written, with header and padding.
    pub bytes: u64,
    /// How long the write took.
    pub write: Duration,
    /// How long the fsync took; `None` if the frame was not fsynced by itself.
    pub sync: Option<Duration>,
}

/// Called by the writer after each frame. It must return quickly and must not call the WAL.
pub type FrameObserver = Arc<dyn Fn(&FrameWritten) + Send + Sync>;

/// The options of a WAL. Sizes are in bytes, and defaults are given in parentheses.
#[derive(Clone)]
pub struct WalOptions {
    /// The node that owns the WAL. Another node's WAL is rejected.
    pub node: NodeId,
    /// The size to which files are preallocated, and at which a segment is sealed (64 MiB).
    pub segment_bytes: u64,
    /// The maximum size of the records that group commit puts in one frame (4 MiB). A larger record gets its own frame.
    pub max_frame_bytes: u64,
    /// Payload bytes of the newest entries that are kept in memory for readers (64 MiB).
    pub cache_bytes: u64,
    /// Memory for row pages of sealed segments (16 MiB).
    pub index_cache_bytes: u64,
    /// Free disk space that entries must not use (256 MiB). Some entries may use part of it ([`Keep`]), and votes and purges may use all of
    /// it.
    pub reserve_bytes: u64,
    /// The maximum size of the live entries that are copied forward to free the oldest segment (1 MiB).
    pub copy_forward_bytes: u64,
    /// How many preallocated files, zeroed or recycled, are kept ready (1). One additional recycled file may be kept. Preallocation pauses
    /// while the writer writes large frames. With 0 nothing is preallocated, which makes each fsync more expensive.
    pub spare_files: usize,
    /// When frames are fsynced ([`Fsync::Always`]).
    pub fsync: Fsync,
    /// How long the writer thread spins for more records after a small frame before it sleeps (zero).
    pub spin: Duration,
    /// Called after each frame (none).
    pub on_frame: Option<FrameObserver>,
}

impl WalOptions {
    /// The defaults, for one node.
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            segment_bytes: 64 * MIB,
            max_frame_bytes: 4 * MIB,
            cache_bytes: 64 * MIB,
            index_cache_bytes: 16 * MIB,
            reserve_bytes: 256 * MIB,
            copy_forward_bytes: MIB,
            spare_files: 1,
            fsync: Fsync::Always,
            spin: Duration::ZERO,
            on_frame: None,
        }
    }

    /// The maximum number of spare files. A segment is typically reclaimed just after the preallocation of a new spare has started. Without
    /// one extra slot, the reclaimed file would be deleted every time and another file would be written instead.
    pub(crate) fn max_spares(&self) -> usize {
        if self.spare_files == 0 { 0 } else { self.spare_files + 1 }
    }

    pub(crate) fn validate(&self) -> Result<(), Error> {
        let fail = |option, reason: String| Err(Error::Options { option, reason });
        if self.segment_bytes < 4 * BLOCK || !self.segment_bytes.is_multiple_of(BLOCK) {
            return fail(
                "segment_bytes",
                format!("{} must be a multiple of 4096, and at least 16384", self.segment_bytes),
            );
        }
        if self.segment_bytes > 1024 * MIB {
            return fail("segment_bytes", format!("{} exceeds 1 GiB", self.segment_bytes));
        }
        if self.max_frame_bytes == 0
            || self.max_frame_bytes > (self.segment_bytes / 2).min(MAX_FRAME_BODY_BYTES / 4)
        {
            return fail(
                "max_frame_bytes",
                format!("{} is not in 1..={}", self.max_frame_bytes, self.segment_bytes / 2),
            );
        }
        Ok(())
    }
}

impl fmt::Debug for WalOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WalOptions")
            .field("node", &self.node)
            .field("segment_bytes", &self.segment_bytes)
            .field("max_frame_bytes", &self.max_frame_bytes)
            .field("cache_bytes", &self.cache_bytes)
            .field("index_cache_bytes", &self.index_cache_bytes)
            .field("reserve_bytes", &self.reserve_bytes)
            .field("copy_forward_bytes", &self.copy_forward_bytes)
            .field("spare_files", &self.spare_files)
            .field("fsync", &self.fsync)
            .finish_non_exhaustive()
    }
}
