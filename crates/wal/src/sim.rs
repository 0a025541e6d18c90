//! A simulated disk that can lose unsynced changes and inject faults.
//!
//! It is deterministic: the same calls with the same seed have the same result. A power cut has these effects:
//!
//! - writes and length changes since a file's last [`DiskFile::sync_data`](crate::DiskFile::sync_data) are each kept, dropped, or torn at
//!   512-byte sectors, and where they overlap any of them may have come last;
//! - creates, renames and removes since a directory's last [`Disk::sync_dir`] are each kept or dropped.
//!
//! A failed sync has these effects, and the next sync succeeds without reporting them:
//!
//! - for a file, each unsynced change is kept, dropped or torn, and is never written again. Dropped data may or may not remain readable
//!   from the cache;
//! - for a directory, the changes stay pending. File systems journal them, and the next sync makes them durable.
//!
//! On a full disk, creating a file or a directory fails, and a write that extends a file stops at a random point. Some renames fail,
//! because directories need space too. Writes within a file's length succeed, and no existing data is lost.

mod handle;
mod state;
mod sync_stall;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use self::handle::{SimFile, SimLock};
use self::state::{DiskState, Inode, NameChange, SplitMix, position};
use crate::disk::{Disk, File, LockGuard};

/// A simulated disk; clones are the same disk.
#[derive(Debug, Clone)]
pub struct SimDisk {
    inner: Arc<Mutex<DiskState>>,
    /// The process generation in which this handle is valid, or `None` for all generations.
    generation: Option<u64>,
}

#[derive(Clone, Copy)]
enum Access {
    Read,
    Write,
}

impl SimDisk {
    /// An empty disk of unlimited size.
    pub fn new(seed: u64) -> Self {
        Self {
            inner: Arc::new(Mutex::new(DiskState {
                rng: SplitMix(seed),
                inodes: BTreeMap::new(),
                next_inode: 0,
                names: BTreeMap::new(),
                durable_names: BTreeMap::new(),
                pending_names: Vec::new(),
                dirs: BTreeSet::new(),
                locks: BTreeSet::new(),
                unreadable: BTreeSet::new(),
                stall: Default::default(),
                capacity: u64::MAX,
                operations: 0,
                power_until: None,
                sync_fails_from: None,
                failed_sync: None,
                full_from: None,
                has_direct: seed.is_multiple_of(2),
                generation: 0,
                powered: true,
            })),
            generation: None,
        }
    }

    /// Returns a handle for the current process, which stops working after a kill or a power cut.
    ///
    /// Use it for code with threads. They may keep running briefly after the test has killed the process, and must not access the files of
    /// the next process.
    #[must_use]
    pub fn of_process(&self) -> Self {
        let generation = Some(self.inner.lock().generation);
        Self { inner: Arc::clone(&self.inner), generation }
    }

    /// Returns an independent copy of the disk, including unsynced changes. The copy has no open files or locks.
    ///
    /// `seed` decides which unsynced changes survive the next power cut.
    #[must_use]
    pub fn fork(&self, seed: u64) -> Self {
        let inner = self.inner.lock();
        let inner = DiskState {
            rng: SplitMix(seed),
            inodes: inner.inodes.clone(),
            names: inner.names.clone(),
            durable_names: inner.durable_names.clone(),
            pending_names: inner.pending_names.clone(),
            dirs: inner.dirs.clone(),
            locks: BTreeSet::new(),
            unreadable: inner.unreadable.clone(),
            stall: Default::default(),
            ..*inner
        };
        Self { inner: Arc::new(Mutex::new(inner)), generation: None }
    }

    /// How many operations changed, or tried to change, the disk: writes, length changes, syncs of files and
    /// directories, creates, renames, removes.
    pub fn operations(&self) -> u64 {
        self.inner.lock().operations
    }

    /// Makes the power fail during the operation with this number (see [`SimDisk::operations`]). That operation and all later ones fail
    /// until [`SimDisk::power_cut`]. An interrupted write or rename may still take effect.
    pub fn fail_power_at(&self, operation: u64) {
        self.inner.lock().power_until = Some(operation);
    }

    /// Whether the power failed and [`SimDisk::power_cut`] was not called since.
    pub fn is_off(&self) -> bool {
        !self.inner.lock().powered
    }

    /// Cuts the power, if it is still on, and switches it on again. All open handles become invalid.
    pub fn power_cut(&self) {
        let mut inner = self.inner.lock();
        let DiskState { rng, inodes, durable_names, pending_names, .. } = &mut *inner;
        for inode in inodes.values_mut() {
            inode.lose_power(rng);
        }
        for change in std::mem::take(pending_names) {
            if rng.chance(2) {
                change.apply(durable_names);
            }
        }
        inner.names = inner.durable_names.clone();
        let named: BTreeSet<u64> = inner.names.values().copied().collect();
        inner.inodes.retain(|inode, _| named.contains(inode));
        inner.locks.clear();
        inner.power_until = None;
        inner.sync_fails_from = None;
        inner.failed_sync = None;
        inner.powered = true;
        inner.generation += 1;
    }

    /// Kills the process but not the machine. Handles and locks become invalid, and all written data remains.
    pub fn kill(&self) {
        let mut inner = self.inner.lock();
        inner.locks.clear();
        inner.sync_fails_from = None;
        inner.failed_sync = None;
        inner.generation += 1;
    }

    /// Makes one file or directory sync fail: the first one at or after this operation number. A kill or a power cut cancels the fault.
    pub fn fail_sync_at(&self, operation: u64) {
        self.inner.lock().sync_fails_from = Some(operation);
    }

    /// The operation number of the sync that [`SimDisk::fail_sync_at`] made fail. A kill or a power cut resets it.
    pub fn failed_sync(&self) -> Option<u64> {
        self.inner.lock().failed_sync
    }

    /// Makes the disk full from the operation with this number on (see [`SimDisk::operations`]), until [`SimDisk::give_space`]. Removing
    /// files frees no space during that time.
    pub fn fail_space_at(&self, operation: u64) {
        self.inner.lock().full_from = Some(operation);
    }

    /// Cancels [`SimDisk::fail_space_at`], whether or not it has taken effect.
    pub fn give_space(&self) {
        self.inner.lock().full_from = None;
    }

    /// Whether [`SimDisk::fail_space_at`] has taken effect.
    pub fn is_full(&self) -> bool {
        self.inner.lock().is_full()
    }

    /// Limits the total size of all files.
    pub fn set_capacity(&self, bytes: u64) {
        self.inner.lock().capacity = bytes;
    }

    /// The total size of all files.
    pub fn used(&self) -> u64 {
        self.inner.lock().used()
    }

    /// Flips one bit of a file, durably; [`io::ErrorKind::NotFound`] if it isn't there.
    pub fn flip_bit(&self, path: &Path, byte: u64, bit: u8) -> io::Result<()> {
        let at = position(byte)?;
        self.corrupt(path, |data| {
            if let Some(byte) = data.get_mut(at) {
                *byte ^= 1 << (bit % 8);
            }
        })
    }

    /// Truncates a file to `length` bytes, durably. A shorter file is unchanged.
    pub fn truncate(&self, path: &Path, length: u64) -> io::Result<()> {
        let length = position(length)?;
        self.corrupt(path, |data| data.truncate(length))
    }

    /// Overwrites these bytes of a file with zeros, durably. The file doesn't grow.
    pub fn zero(&self, path: &Path, bytes: Range<u64>) -> io::Result<()> {
        let start = position(bytes.start)?;
        let end = position(bytes.end)?;
        self.corrupt(path, |data| data.iter_mut().take(end).skip(start).for_each(|byte| *byte = 0))
    }

    /// Changes both the cached and the durable content of a file.
    fn corrupt(&self, path: &Path, change: impl Fn(&mut Vec<u8>)) -> io::Result<()> {
        let mut inner = self.inner.lock();
        let inode = *inner.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        let inode = inner.inodes.get_mut(&inode).ok_or(io::ErrorKind::NotFound)?;
        change(&mut inode.live);
        change(&mut inode.durable);
        Ok(())
    }

    /// Makes every unsynced change durable, as the operating system does after a while.
    pub fn write_back(&self) {
        let mut inner = self.inner.lock();
        let DiskState { inodes, durable_names, pending_names, .. } = &mut *inner;
        for Inode { durable, pending, .. } in inodes.values_mut() {
            pending.drain(..).for_each(|change| change.apply(durable));
        }
        pending_names.drain(..).for_each(|change| change.apply(durable_names));
    }

    /// Removes a directory and everything in it, as `rm -rf` followed by `sync` does.
    pub fn remove_tree(&self, dir: &Path) {
        self.write_back();
        let mut inner = self.inner.lock();
        inner.names.retain(|path, _| !path.starts_with(dir));
        inner.durable_names.retain(|path, _| !path.starts_with(dir));
        inner.dirs.retain(|path| !path.starts_with(dir));
    }

    /// Makes every read of a file fail, as with bad sectors, or makes reads succeed again.
    pub fn set_unreadable(&self, path: &Path, unreadable: bool) -> io::Result<()> {
        let mut inner = self.inner.lock();
        let inode = *inner.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        if unreadable {
            inner.unreadable.insert(inode);
        } else {
            inner.unreadable.remove(&inode);
        }
        Ok(())
    }

    /// Every file, as the running system sees them.
    pub fn files(&self) -> Vec<PathBuf> {
        self.inner.lock().names.keys().cloned().collect()
    }

    /// The content of a file as the running system sees it.
    pub fn content(&self, path: &Path) -> io::Result<Vec<u8>> {
        let inner = self.inner.lock();
        let inode = inner.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(inner.inodes.get(inode).map(|inode| inode.live.clone()).unwrap_or_default())
    }

    /// Locks the disk. Fails if the power is off or this handle's process was killed.
    fn alive(&self) -> io::Result<MutexGuard<'_, DiskState>> {
        let inner = self.inner.lock();
        inner.check_power()?;
        match self.generation {
            Some(generation) if generation != inner.generation => {
                Err(io::Error::other("the process was killed"))
            }
            _ => Ok(inner),
        }
    }

    fn handle(&self, inode: u64, generation: u64, writable: bool) -> File {
        Arc::new(SimFile { inner: self.inner.clone(), inode, generation, writable })
    }

    fn open_as(&self, path: &Path, access: Access) -> io::Result<File> {
        let writable = matches!(access, Access::Write);
        let inner = self.alive()?;
        let inode = *inner.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(self.handle(inode, inner.generation, writable))
    }
}

impl Disk for SimDisk {
    fn create(&self, path: &Path) -> io::Result<File> {
        let mut inner = self.alive()?;
        if inner.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        if !path.parent().is_some_and(|dir| inner.dirs.contains(dir)) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let inode = inner.next_inode;
        inner.next_inode += 1;
        inner.inodes.insert(inode, Inode::default());
        inner.change_name(NameChange::Create { path: path.to_owned(), inode })?;
        let writable = true;
        Ok(self.handle(inode, inner.generation, writable))
    }

    fn open(&self, path: &Path) -> io::Result<File> {
        self.open_as(path, Access::Write)
    }

    fn open_read(&self, path: &Path) -> io::Result<File> {
        self.open_as(path, Access::Read)
    }

    fn open_direct(&self, path: &Path) -> io::Result<Option<File>> {
        let file = self.open_as(path, Access::Write)?;
        Ok(self.inner.lock().has_direct.then_some(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut inner = self.alive()?;
        if inner.dirs.contains(from) {
            if inner.names.keys().any(|path| path.starts_with(to)) {
                return Err(io::ErrorKind::DirectoryNotEmpty.into());
            }
            let from = from.to_owned();
            let to = to.to_owned();
            return inner.change_name(NameChange::RenameDir { from, to });
        }
        let inode = *inner.names.get(from).ok_or(io::ErrorKind::NotFound)?;
        inner.change_name(NameChange::Rename { from: from.to_owned(), to: to.to_owned(), inode })
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.alive()?;
        if !inner.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        inner.change_name(NameChange::Remove { path: path.to_owned() })
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let inner = self.alive()?;
        if !inner.dirs.contains(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let names = inner.names.keys().filter(|path| path.parent() == Some(dir));
        Ok(names.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect())
    }

    fn list_dirs(&self, dir: &Path) -> io::Result<Vec<String>> {
        let inner = self.alive()?;
        if !inner.dirs.contains(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let names = inner.dirs.iter().filter(|path| path.parent() == Some(dir));
        Ok(names.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect())
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        let mut inner = self.alive()?;
        if inner.is_full() && !inner.dirs.contains(dir) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        inner.dirs.extend(dir.ancestors().map(Path::to_owned));
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut inner = self.alive()?;
        if inner.begin()? {
            return inner.check_power();
        }
        if inner.sync_fails() {
            return Err(io::Error::other("the disk failed to sync"));
        }
        let DiskState { durable_names, pending_names, .. } = &mut *inner;
        pending_names.retain(|change| {
            let done = change.is_in(dir);
            if done {
                change.apply(durable_names);
            }
            !done
        });
        Ok(())
    }

    fn available(&self, _dir: &Path) -> io::Result<u64> {
        let inner = self.alive()?;
        Ok(if inner.is_full() { 0 } else { inner.capacity.saturating_sub(inner.used()) })
    }

    fn lock(&self, path: &Path) -> io::Result<LockGuard> {
        match self.create(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        let mut inner = self.alive()?;
        if !inner.locks.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(SimLock {
            inner: self.inner.clone(),
            path: path.to_owned(),
            generation: inner.generation,
        }))
    }
}

#[cfg(test)]
mod tests;
