//! Writes a WAL from scratch, for a directory that no node runs on.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use duramen_archive::Random;
use duramen_types::{Clock, NodeId, SegmentId};
use duramen_wal::{Disk, Progress, Record, Wal, WalOptions, durable};
use parking_lot::Mutex;

use crate::{Error, Result};

/// A WAL under construction. Every method blocks on the disk.
#[derive(Debug)]
pub(crate) struct NewWal {
    folder: PathBuf,
    wal: Wal,
    rejected: Arc<Mutex<Option<duramen_wal::Error>>>,
}

impl NewWal {
    /// Starts an empty WAL in `folder`, in place of whatever an interrupted attempt left there.
    pub(crate) fn create(
        disk: Arc<dyn Disk>,
        folder: &Path,
        node: NodeId,
        clock: Arc<dyn Clock>,
        random: Random,
    ) -> Result<Self> {
        clear(&*disk, folder)?;
        let ids = Box::new(move || SegmentId::from_random(random.bytes16()));
        // Preallocated files make small fsyncs cheaper, which a bulk copy doesn't need.
        let options = WalOptions { spare_files: 0, ..WalOptions::new(node) };
        let (wal, _) = Wal::open(disk, folder, options, clock, ids)?;
        Ok(Self { folder: folder.to_owned(), wal, rejected: Arc::default() })
    }

    /// Writes records, which survive a power cut on `Ok`.
    pub(crate) fn write(&self, records: Vec<Record>) -> Result<()> {
        let rejected = Arc::clone(&self.rejected);
        self.wal.submit(
            records,
            Box::new(move |result| {
                if let Err(error) = result {
                    rejected.lock().get_or_insert(error);
                }
            }),
        );
        loop {
            match self.wal.drive()? {
                Progress::Wrote => {}
                Progress::Idle => break,
                // A node would wait for space. A command that did the same would exit without the waiting records.
                Progress::Blocked => {
                    let reason = "the disk is full; free some space, and run the command again";
                    return Err(Error::Io {
                        action: "write the new WAL in",
                        path: self.folder.clone(),
                        source: io::Error::new(io::ErrorKind::StorageFull, reason),
                    });
                }
            }
        }
        self.rejected.lock().take().map_or(Ok(()), |error| Err(error.into()))
    }

    /// Seals the last segment, so that a node finds no torn end.
    pub(crate) fn finish(&self) -> Result<()> {
        Ok(self.wal.shutdown()?)
    }
}

/// Removes the files that an interrupted attempt wrote.
pub(crate) fn clear(disk: &dyn Disk, folder: &Path) -> Result<()> {
    let io = |action, path: &Path, source| Error::Io { action, path: path.to_owned(), source };
    disk.create_dir(folder).map_err(|source| io("create", folder, source))?;
    for name in disk.list(folder).map_err(|source| io("list", folder, source))? {
        let path = folder.join(name);
        durable::remove_file(disk, &path).map_err(|source| io("remove", &path, source))?;
    }
    // A killed attempt may have removed a file without syncing. A power cut must not bring that file back among the new ones.
    disk.sync_dir(folder).map_err(|source| io("fsync", folder, source))
}
