//! An output file that gets its name only when it is complete.

use std::fs::File;
use std::path::{Path, PathBuf};

use duramen_archive::Random;
use duramen_restore::{Error, Result};
use duramen_wal::{RealDisk, durable};
use uuid::Uuid;

/// A file under a unique temporary name. Dropping it before [`OutputFile::publish`] removes it.
pub(super) struct OutputFile {
    file: File,
    temporary: PathBuf,
    path: PathBuf,
}

impl OutputFile {
    /// Fails if `path` exists.
    pub(super) fn create(path: &Path, random: &Random) -> Result<Self> {
        check_unused(path)?;
        let id = Uuid::from_bytes(random.bytes16()).simple();
        let temporary = path.with_file_name(format!("duramen-export-{id}{}", durable::TEMPORARY_SUFFIX));
        match File::create_new(&temporary) {
            Ok(file) => Ok(Self { file, temporary, path: path.to_owned() }),
            Err(source) => Err(Error::OutputFile { path: path.to_owned(), source }),
        }
    }

    pub(super) const fn file(&self) -> &File {
        &self.file
    }

    /// Renames the file, unless its name was taken during the export; durable when it returns.
    pub(super) fn publish(self) -> Result<()> {
        // Fsync before the rename, so that a power cut can't leave a truncated export under the final name.
        self.file.sync_data().map_err(Error::Output)?;
        check_unused(&self.path)?;
        // This renames a file in the same way as a directory.
        durable::move_dir(&RealDisk, &self.temporary, &self.path)
            .map_err(|source| Error::OutputFile { path: self.path.clone(), source })
    }
}

impl Drop for OutputFile {
    fn drop(&mut self) {
        // A published file is gone from here. Any other failure must not hide the export's own error.
        let _ = std::fs::remove_file(&self.temporary);
    }
}

fn check_unused(path: &Path) -> Result<()> {
    match path.symlink_metadata() {
        Ok(_) => Err(Error::OutputExists { path: path.to_owned() }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(source) => Err(Error::OutputFile { path: path.to_owned(), source }),
    }
}
