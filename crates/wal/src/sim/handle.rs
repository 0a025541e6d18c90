//! Open files and locks of a simulated disk. They become invalid after a crash.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use super::state::{DataChange, DiskState, position};
use super::sync_stall;
use crate::disk::DiskFile;

#[derive(Debug)]
pub(super) struct SimLock {
    pub(super) inner: Arc<Mutex<DiskState>>,
    pub(super) path: PathBuf,
    pub(super) generation: u64,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut inner = self.inner.lock();
        if inner.generation == self.generation {
            inner.locks.remove(&self.path);
        }
    }
}

#[derive(Debug)]
pub(super) struct SimFile {
    pub(super) inner: Arc<Mutex<DiskState>>,
    pub(super) inode: u64,
    pub(super) generation: u64,
    pub(super) writable: bool,
}

impl SimFile {
    fn lock_for_read(&self) -> io::Result<parking_lot::MutexGuard<'_, DiskState>> {
        let inner = self.inner.lock();
        inner.check_power()?;
        if inner.generation != self.generation {
            return Err(io::Error::other("the file handle was opened before a crash"));
        }
        Ok(inner)
    }

    fn lock_for_write(&self) -> io::Result<parking_lot::MutexGuard<'_, DiskState>> {
        let inner = self.lock_for_read()?;
        if self.writable { Ok(inner) } else { Err(io::ErrorKind::PermissionDenied.into()) }
    }
}

impl DiskFile for SimFile {
    fn identity(&self) -> io::Result<Option<u64>> {
        Ok(Some(self.inode))
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let inner = self.lock_for_read()?;
        let inode = inner.inodes.get(&self.inode).ok_or(io::ErrorKind::NotFound)?;
        if inner.unreadable.contains(&self.inode) {
            return Err(io::Error::other("the disk failed to read"));
        }
        let start = position(offset)?;
        let bytes = inode.live.get(start..start.saturating_add(buffer.len()));
        buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let offset = position(offset)?;
        self.lock_for_write()?.change_data(self.inode, DataChange::Write { offset, bytes: bytes.to_vec() })
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut inner = self.lock_for_write()?;
        sync_stall::wait(&mut inner, self.inode);
        if inner.begin()? {
            return inner.check_power();
        }
        let fails = inner.sync_fails();
        let DiskState { rng, inodes, .. } = &mut *inner;
        let inode = inodes.get_mut(&self.inode).ok_or(io::ErrorKind::NotFound)?;
        if fails {
            inode.fail_sync(rng);
            return Err(io::Error::other("the disk failed to sync"));
        }
        for change in std::mem::take(&mut inode.pending) {
            change.apply(&mut inode.durable);
        }
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        let inner = self.lock_for_read()?;
        Ok(inner.inodes.get(&self.inode).map_or(0, |inode| inode.live.len() as u64))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let len = position(len)?;
        self.lock_for_write()?.change_data(self.inode, DataChange::Length(len))
    }
}
