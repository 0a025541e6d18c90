//! `archive.key-id`: one line with the archive's id, a space, and its key id. A plain archive has no such file.

use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use duramen_types::ArchiveId;

use super::ARCHIVE_KEY_ID;
use crate::{Disk, durable};

const MAX_FILE_BYTES: u64 = 256;

/// The key id that a data directory has seen for its archive.
#[derive(Debug, Clone)]
pub struct KeyIdFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    archive: ArchiveId,
}

impl KeyIdFile {
    pub fn new(disk: &Arc<dyn Disk>, root: &Path, archive: ArchiveId) -> Self {
        Self { disk: Arc::clone(disk), path: root.join(ARCHIVE_KEY_ID), archive }
    }

    /// Returns `None` if the file is absent, unreadable or about another archive. The node is then in the position of a new node.
    pub fn read<T: FromStr>(&self) -> Option<T> {
        let text =
            String::from_utf8(durable::read_file(&*self.disk, &self.path, MAX_FILE_BYTES).ok()?).ok()?;
        text.strip_prefix(&self.archive.to_string())?.trim().parse().ok()
    }

    /// Records the key id, or that there is none; durable when it returns.
    pub fn write(&self, key_id: Option<String>) -> io::Result<()> {
        match key_id {
            _ if self.read() == key_id => Ok(()),
            Some(id) => {
                durable::write_file(&*self.disk, &self.path, format!("{} {id}\n", self.archive).as_bytes())
            }
            None => durable::remove_file(&*self.disk, &self.path),
        }
    }
}
