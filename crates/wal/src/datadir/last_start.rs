//! `last-start.json`: what a node knows about its previous start.
//!
//! The file contains its own [identity](crate::DiskFile::identity), which a copy of it doesn't have. Each start writes a new file, so a
//! copy is also recognised if it overwrites the original in place.

use std::io;
use std::sync::Arc;

use duramen_types::HybridTime;
use serde::{Deserialize, Serialize};

use super::{DataDir, Error, FORMAT_VERSION, LAST_START, MAX_JSON_BYTES};
use crate::durable::{self, Staged};

/// One start of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LastStart {
    pub time: HybridTime,
    /// The `cut` in `node.json` at that start.
    pub cut: Option<HybridTime>,
    /// The time of the first start with that `cut`.
    pub first_start: HybridTime,
}

impl LastStart {
    /// Describes a start at `time` that follows `previous`.
    pub fn new(time: HybridTime, cut: Option<HybridTime>, previous: Option<Self>) -> Self {
        let same_history = previous.filter(|previous| previous.cut == cut);
        Self { time, cut, first_start: same_history.map_or(time, |previous| previous.first_start) }
    }
}

/// Whether a directory is the one in which its node last ran.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Provenance {
    /// A block-level snapshot looks like the original too.
    Original,
    Copy,
}

#[derive(Debug, Serialize, Deserialize)]
struct Content {
    format_version: u32,
    file: Option<u64>,
    #[serde(flatten)]
    start: LastStart,
}

impl DataDir {
    /// Returns `None` if the file is absent or unreadable. The node is then in the position of one that an earlier release has run.
    pub fn last_start(&self) -> Option<(LastStart, Provenance)> {
        let path = self.root.join(LAST_START);
        let bytes = durable::read_file(&*self.disk, &path, MAX_JSON_BYTES).ok()?;
        let content: Content = serde_json::from_slice(&bytes).ok()?;
        let identity = self.disk.open_read(&path).ok()?.identity().ok()?;
        let provenance = if content.file == identity { Provenance::Original } else { Provenance::Copy };
        Some((content.start, provenance))
    }

    /// Records a start, and makes this directory the original; durable when it returns.
    pub fn note_start(&self, start: LastStart) -> Result<(), Error> {
        let path = self.root.join(LAST_START);
        let write = || -> io::Result<()> {
            let staged = Staged::create(Arc::clone(&self.disk), &path)?;
            let content = Content { format_version: FORMAT_VERSION, file: staged.file().identity()?, start };
            staged.file().write_all_at(&serde_json::to_vec_pretty(&content)?, 0)?;
            staged.publish()
        };
        write().map_err(|source| Error::Io { action: "write", path: path.clone(), source })
    }
}
