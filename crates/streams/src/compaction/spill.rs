//! The scratch file of a key map that has outgrown its memory. It holds runs, each of which is divided into the same buckets.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use duramen_wal::{Disk, File};

const FILE_NAME: &str = "compaction.scratch";
/// The scratch file is synced each time it grows by this much, because much unwritten data would delay the WAL's next fsync.
const SYNC_BYTES: u64 = 1 << 20;

#[derive(Debug)]
pub(super) struct Spill {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    /// The free space that is left to the WAL.
    reserve_bytes: u64,
    file: Option<File>,
    len: u64,
    /// The extent of each bucket in each run.
    runs: Vec<Vec<Range<u64>>>,
}

impl Spill {
    pub(super) fn new(disk: Arc<dyn Disk>, directory: PathBuf, reserve_bytes: u64) -> Self {
        Self { disk, directory, reserve_bytes, file: None, len: 0, runs: Vec::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    pub(super) fn write_run(&mut self, buckets: Vec<Vec<u8>>) -> io::Result<()> {
        let bytes: usize = buckets.iter().map(Vec::len).sum();
        if self.disk.available(&self.directory)? < self.reserve_bytes + bytes as u64 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = self.file.take().map_or_else(|| self.create(), Ok)?;
        let mut extents = Vec::with_capacity(buckets.len());
        for mut bucket in buckets {
            bucket.extend(crc32fast::hash(&bucket).to_le_bytes());
            let extent = self.len..self.len + bucket.len() as u64;
            file.write_all_at(&bucket, extent.start)?;
            if extent.start / SYNC_BYTES < extent.end / SYNC_BYTES {
                file.sync_data()?;
            }
            self.len = extent.end;
            extents.push(extent);
        }
        self.file = Some(file);
        self.runs.push(extents);
        Ok(())
    }

    /// Creates the scratch file. The file has no name, so a crash frees its space too.
    fn create(&self) -> io::Result<File> {
        let path = self.directory.join(FILE_NAME);
        let file = self.disk.open(&path).or_else(|_| self.disk.create_private(&path))?;
        self.disk.remove(&path)?;
        Ok(file)
    }

    /// One bucket of every run, oldest first. Each is verified, because a wrong position would remove the latest record of a key.
    pub(super) fn read_bucket(&self, bucket: usize) -> impl Iterator<Item = io::Result<Vec<u8>>> {
        self.runs.iter().map(move |run| {
            let Range { start, end } = run[bucket];
            let mut bytes =
                self.file.as_ref().expect("a run was written").read((end - start) as usize, start)?;
            let checksum = bytes.split_off(bytes.len() - size_of::<u32>());
            if checksum == crc32fast::hash(&bytes).to_le_bytes() {
                Ok(bytes)
            } else {
                Err(io::ErrorKind::InvalidData.into())
            }
        })
    }
}
