//! Stalls file syncs until a test releases them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Condvar, MutexGuard};

use super::SimDisk;
use super::state::DiskState;

/// The directory whose file syncs are stalled, and the threads that wait for them.
#[derive(Debug, Default)]
pub(super) struct SyncStall {
    below: Option<PathBuf>,
    waiting: usize,
    released: Arc<Condvar>,
}

impl SimDisk {
    /// Blocks every sync of a file below `directory` until [`SimDisk::release_syncs`]. For tests with threads.
    pub fn hold_syncs(&self, directory: &Path) {
        self.inner.lock().stall.below = Some(directory.to_owned());
    }

    /// The number of syncs that are currently blocked.
    pub fn held_syncs(&self) -> usize {
        self.inner.lock().stall.waiting
    }

    /// Unblocks the syncs that [`SimDisk::hold_syncs`] blocked.
    pub fn release_syncs(&self) {
        let mut inner = self.inner.lock();
        inner.stall.below = None;
        inner.stall.released.notify_all();
    }
}

/// Blocks while syncs of the file are stalled.
pub(super) fn wait(inner: &mut MutexGuard<'_, DiskState>, inode: u64) {
    let is_held = |inner: &DiskState| {
        let below = inner.stall.below.as_ref();
        below
            .is_some_and(|below| inner.names.iter().any(|(path, of)| *of == inode && path.starts_with(below)))
    };
    while is_held(inner) {
        let released = Arc::clone(&inner.stall.released);
        inner.stall.waiting += 1;
        released.wait(inner);
        inner.stall.waiting -= 1;
    }
}
