//! The file system abstraction. All of the WAL's file operations go through [`Disk`].

mod real;

use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::sync::Arc;

pub use real::RealDisk;

/// An open file, shared by the writer and by readers. It stays valid until the last handle is dropped, even if the file is removed.
pub type File = Arc<dyn DiskFile>;

/// A held lock on a file; dropping it releases the lock.
pub type LockGuard = Box<dyn Debug + Send + Sync>;

/// A file system, real ([`RealDisk`]) or simulated ([`crate::sim::SimDisk`]).
///
/// A create, rename or remove survives a power cut only after [`Disk::sync_dir`] on its directory. Data written to a file survives only
/// after [`DiskFile::sync_data`].
pub trait Disk: Debug + Send + Sync + 'static {
    /// Creates an empty file for reading and writing; fails if one exists.
    fn create(&self, path: &Path) -> io::Result<File>;

    /// Like [`Disk::create`], for a file that only its owner may read.
    fn create_private(&self, path: &Path) -> io::Result<File> {
        self.create(path)
    }

    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<File>;

    /// Opens an existing file for reading only.
    fn open_read(&self, path: &Path) -> io::Result<File>;

    /// Opens an existing file for direct writes, which bypass the page cache. Returns `None` if direct I/O is not supported.
    ///
    /// Positions, lengths and buffer addresses must be multiples of 4 KiB. The data is still not durable before [`DiskFile::sync_data`],
    /// but that call has little left to do.
    fn open_direct(&self, path: &Path) -> io::Result<Option<File>>;

    /// Renames a file atomically, replacing the target.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file's name; open handles stay valid.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// The names of the files (not directories) in a directory, sorted; names that are not UTF-8 are left out.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// The names of the directories in a directory, sorted; names that are not UTF-8 are left out.
    fn list_dirs(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Creates a directory and its missing parents; fine if it exists. Durable when it returns.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;

    /// Makes the directory's creates, renames and removes durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// How many bytes can still be written to the file system that holds `dir`.
    fn available(&self, dir: &Path) -> io::Result<u64>;

    /// Takes an exclusive lock on a file, which is created if necessary. Doesn't wait indefinitely for another holder.
    ///
    /// Fails with [`io::ErrorKind::WouldBlock`] if another process holds the lock. The lock is released when the guard is dropped or the
    /// process exits.
    fn lock(&self, path: &Path) -> io::Result<LockGuard>;
}

/// A file of a [`Disk`]; positions are in bytes, all calls may run concurrently.
pub trait DiskFile: Debug + Send + Sync {
    /// Fills `buffer` from `offset`. Fails with [`io::ErrorKind::UnexpectedEof`] if the file is too short.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Reads `length` bytes at `offset`. Fails with [`io::ErrorKind::UnexpectedEof`] if the file is too short.
    fn read(&self, length: usize, offset: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(length);
        self.read_into(&mut bytes, length, offset)?;
        Ok(bytes)
    }

    /// Like [`DiskFile::read`], but replaces the content of `bytes`.
    fn read_into(&self, bytes: &mut Vec<u8>, length: usize, offset: u64) -> io::Result<()> {
        bytes.resize(length, 0);
        self.read_exact_at(bytes, offset)
    }

    /// Writes all of `bytes` at `offset`, extending the file if necessary. After an error, any part of them may have been written.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Like [`DiskFile::write_all_at`], for bytes in several slices. It may change `slices`.
    fn write_all_vectored_at(&self, slices: &mut [io::IoSlice<'_>], offset: u64) -> io::Result<()> {
        match slices {
            [only] => self.write_all_at(only, offset),
            _ => self.write_all_at(&slices.iter().map(|slice| &**slice).collect::<Vec<_>>().concat(), offset),
        }
    }

    /// Makes the written data and the length durable. After an error, the state on disk is unknown.
    fn sync_data(&self) -> io::Result<()>;

    /// The file's length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        self.len().map(|len| len == 0)
    }

    /// Truncates the file or extends it with zeros; durable after [`DiskFile::sync_data`].
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// A number that a rename or a restart keeps, and that a copy of the file doesn't share. `None` if the file system has none.
    fn identity(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }
}

#[cfg(test)]
mod conformance;
