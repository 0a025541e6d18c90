//! Atomic file replacement: after a power cut, a file has either its old content or its new content.
//!
//! This is the only module that writes whole files and renames them into place. The steps are: write a temporary file, fsync it, rename it,
//! and fsync the directory.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::Error;
use crate::disk::{Disk, File};

/// The suffix of a file that is still being written. Such files may be removed at startup.
pub const TEMPORARY_SUFFIX: &str = ".tmp";

/// Replaces (or creates) the file at `path` with `bytes`.
///
/// Once this returns, the new content survives a power cut. An earlier power cut leaves the old content or the new content.
pub fn write_file(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = temporary_path(path);
    let file = create_over(disk, &temporary)?;
    file.write_all_at(bytes, 0)?;
    // Fsync before the rename, so that a power cut can't leave the name pointing to unwritten data.
    file.sync_data()?;
    publish(disk, &temporary, path)
}

/// Like [`write_file`], for a secret. Only its owner can open the file, even while it is being written.
pub fn write_private(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = temporary_path(path);
    remove_file(disk, &temporary)?;
    let file = disk.create_private(&temporary)?;
    file.write_all_at(bytes, 0)?;
    file.sync_data()?;
    publish(disk, &temporary, path)
}

/// Creates a file for a secret that must never replace another one. Fails with [`io::ErrorKind::AlreadyExists`] if `path` exists.
///
/// Once this returns, the file survives a power cut. An earlier power cut may leave it incomplete.
pub fn create_private(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = disk.create_private(path)?;
    file.write_all_at(bytes, 0).and_then(|()| file.sync_data()).inspect_err(|_| drop(disk.remove(path)))?;
    disk.sync_dir(directory_of(path))
}

/// Reads a whole file of at most `limit` bytes; [`io::ErrorKind::InvalidData`] if it is longer.
pub fn read_file(disk: &dyn Disk, path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let file = disk.open_read(path)?;
    let len = file.len()?;
    if len > limit {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the file has {len} bytes, which exceeds the limit of {limit}"),
        ));
    }
    let len = usize::try_from(len).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    file.read(len, 0)
}

/// A file that is written incrementally and appears under its final name only when it is complete.
///
/// If it is dropped before [`Staged::publish`], the temporary file remains. The next `Staged` for the same path replaces it.
#[derive(Debug)]
pub struct Staged {
    disk: Arc<dyn Disk>,
    file: File,
    path: PathBuf,
}

impl Staged {
    /// Creates the temporary file for `path`. The directory must exist.
    pub fn create(disk: Arc<dyn Disk>, path: &Path) -> io::Result<Self> {
        let file = create_over(&*disk, &temporary_path(path))?;
        Ok(Self { disk, file, path: path.to_owned() })
    }

    /// The file under its temporary name, to be written and read back.
    pub const fn file(&self) -> &File {
        &self.file
    }

    /// Renames the file to its final name, replacing any existing file; durable when it returns.
    pub fn publish(self) -> io::Result<()> {
        // Fsync before the rename, so that a power cut can't leave the name pointing to unwritten data.
        self.file.sync_data()?;
        publish(&*self.disk, &temporary_path(&self.path), &self.path)
    }

    /// Removes the temporary file without publishing it.
    pub fn discard(self) -> io::Result<()> {
        self.disk.remove(&temporary_path(&self.path))
    }
}

/// Renames a directory to an unused name in the same parent; durable when it returns.
pub fn move_dir(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    publish(disk, from, to)
}

/// Moves the files `names` from one directory to another, skipping those that don't exist; durable when it returns.
pub fn move_files(disk: &dyn Disk, from: &Path, to: &Path, names: &[&str]) -> io::Result<()> {
    // An earlier rename without an fsync could otherwise bring a moved file back after a power cut.
    disk.sync_dir(from)?;
    for name in names {
        match disk.rename(&from.join(name), &to.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }
    }
    // Sync the new names first, so that a power cut in between can't leave a file without any name.
    disk.sync_dir(to)?;
    disk.sync_dir(from)
}

/// Removes a file if it exists; durable when it returns.
pub fn remove_file(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove(path) {
        Ok(()) => disk.sync_dir(directory_of(path)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Like [`publish`], for a WAL file. The error distinguishes a failed rename, which changes nothing, from a failed fsync of the directory,
/// which leaves the state unknown.
pub(crate) fn publish_segment(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), Error> {
    disk.rename(from, to).map_err(|source| Error::io("rename", from, source))?;
    disk.sync_dir(directory_of(to)).map_err(|source| Error::io("fsync the directory of", to, source))
}

/// Renames `from`, whose content the caller has fsynced, to `to` in the same directory; durable when it returns.
fn publish(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    disk.rename(from, to)?;
    // A rename survives a power cut only after its directory has been fsynced.
    disk.sync_dir(directory_of(to))
}

/// Creates an empty file, replacing any file that an interrupted attempt left behind.
pub(crate) fn create_over(disk: &dyn Disk, path: &Path) -> io::Result<File> {
    match disk.create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            disk.remove(path)?;
            disk.create(path)
        }
        other => other,
    }
}

/// The name under which the file at `path` is written before it is renamed.
pub(crate) fn temporary_path(path: &Path) -> PathBuf {
    let mut name = path.file_name().map_or_else(OsString::new, OsString::from);
    name.push(TEMPORARY_SUFFIX);
    path.with_file_name(name)
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
