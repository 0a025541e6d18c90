//! `wal/synced` and `wal/suspect`: how a replica tells a torn write from lost acknowledged frames.
//!
//! A corrupted last frame looks like one that a power cut tore, and a segment has no recorded length. So the writer overwrites the
//! *sync mark* with the frame number after each fsync, before it acknowledges the frame. The mark is normally synced within a second,
//! which makes it a lower bound. An *exact* mark is synced before every acknowledgement.
//!
//! ```text
//! magic "DURSYNCD" | frame u64 | segment u64 | segment bytes u64 | exact u8 | crc32 u32
//! ```

use std::path::{Path, PathBuf};
use std::time::Duration;

use duramen_types::{Reader, Writer};

use crate::disk::{Disk, File};
use crate::{Error, durable};

const MARK_FILE: &str = "synced";
const SUSPECT_FILE: &str = "suspect";
const MAGIC: &[u8; 8] = b"DURSYNCD";
const MARK_BYTES: u64 = 37;
/// How long a busy writer leaves a mark that is not exact unsynced.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// Whether a WAL keeps a sync mark, and whether recovery checks the WAL against it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SyncMarkPolicy {
    /// No mark: a single node has no peer that could repair its tail.
    Off,
    /// The mark is kept but not checked: a single node that may become a cluster member while it runs.
    Keep,
    /// The mark is kept and checked: a cluster member.
    Verify,
}

/// The content of the mark.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SyncMark {
    /// The last fsynced frame; 0 for none.
    pub(crate) frame: u64,
    /// The open segment's sequence number and file length; both 0 if no segment is open.
    pub(crate) segment: u64,
    pub(crate) segment_bytes: u64,
    /// No frame after `frame` was acknowledged.
    pub(crate) is_exact: bool,
}

/// What recovery found at the end of the WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TailState {
    /// The last valid frame; 0 for none.
    pub(crate) frame: u64,
    /// The highest frame that the segments themselves show to have been fsynced.
    pub(crate) synced_through: u64,
    /// The last valid frame is followed by invalid data.
    pub(crate) is_cut: bool,
    /// The sequence number and file length of the last segment, if it is not sealed.
    pub(crate) unsealed: Option<(u64, u64)>,
}

/// Whether the WAL may lack acknowledged frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TailStatus {
    Intact,
    /// A torn write and a corrupted acknowledged frame can't be told apart.
    Suspect,
    /// Fsynced frames are missing.
    Lost,
}

impl SyncMark {
    /// The mark in `dir`. A missing or invalid mark proves nothing, and reads as the default.
    pub(crate) fn load(disk: &dyn Disk, dir: &Path) -> Self {
        let bytes = durable::read_file(disk, &dir.join(MARK_FILE), MARK_BYTES);
        bytes.ok().and_then(|bytes| Self::decode(&bytes)).unwrap_or_default()
    }

    pub(crate) fn classify(&self, tail: &TailState) -> TailStatus {
        if tail.frame < self.frame {
            return TailStatus::Lost;
        }
        let is_shortened = tail
            .unsealed
            .is_some_and(|(segment, bytes)| segment == self.segment && bytes < self.segment_bytes);
        // A release that keeps no mark may have written to this WAL since, which leaves the flag stale.
        let is_exact = self.is_exact && tail.synced_through <= self.frame;
        if (tail.is_cut || is_shortened) && !is_exact { TailStatus::Suspect } else { TailStatus::Intact }
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Writer::new();
        out.put(MAGIC).u64(self.frame).u64(self.segment).u64(self.segment_bytes).bool(self.is_exact);
        let mut bytes = out.into_bytes();
        let crc = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, crc) = bytes.split_last_chunk::<4>()?;
        let fields = body.strip_prefix(MAGIC)?;
        if crc32fast::hash(body) != u32::from_le_bytes(*crc) {
            return None;
        }
        let mut reader = Reader::new("sync mark", fields);
        Some(Self {
            frame: reader.u64().ok()?,
            segment: reader.u64().ok()?,
            segment_bytes: reader.u64().ok()?,
            is_exact: reader.bool().ok()?,
        })
    }
}

/// The open mark file. After an error the WAL must stop, as after a failed fsync of a segment.
#[derive(Debug)]
pub(crate) struct SyncMarkFile {
    path: PathBuf,
    file: File,
    mark: SyncMark,
    is_dirty: bool,
    /// When the file was last synced, on the monotonic clock.
    synced_at: Duration,
}

impl SyncMarkFile {
    /// Opens or creates the file in `dir` and stores `mark` durably. The caller syncs the directory.
    pub(crate) fn open(disk: &dyn Disk, dir: &Path, mark: SyncMark, now: Duration) -> Result<Self, Error> {
        let path = dir.join(MARK_FILE);
        // Overwriting an existing file needs no free space.
        let file = match disk.open(&path) {
            Ok(file) if file.len().is_ok_and(|bytes| bytes == MARK_BYTES) => Ok(file),
            _ => durable::create_over(disk, &path),
        };
        let file = file.map_err(|source| Error::io("create", &path, source))?;
        file.write_all_at(&mark.encode(), 0).map_err(|source| Error::io("write to", &path, source))?;
        let mut opened = Self { path, file, mark, is_dirty: true, synced_at: now };
        opened.sync(now)?;
        Ok(opened)
    }

    /// Records that `frame` is fsynced. Call it before the frame is acknowledged.
    ///
    /// The write survives a crash of the process at once. It survives a power cut at once only if the mark is exact.
    pub(crate) fn record(
        &mut self,
        frame: u64,
        open: Option<(u64, u64)>,
        now: Duration,
    ) -> Result<(), Error> {
        let (segment, segment_bytes) = open.unwrap_or_default();
        self.store(SyncMark { frame, segment, segment_bytes, ..self.mark })?;
        if self.mark.is_exact || now.saturating_sub(self.synced_at) >= SYNC_INTERVAL {
            self.sync(now)?;
        }
        Ok(())
    }

    /// Sets or clears the exact flag. It is durable on return, so no power cut leaves the flag on a mark that lags.
    pub(crate) fn set_exact(&mut self, is_exact: bool, now: Duration) -> Result<(), Error> {
        if self.mark.is_exact == is_exact {
            return Ok(());
        }
        self.store(SyncMark { is_exact, ..self.mark })?;
        self.sync(now)
    }

    /// Makes the mark survive a power cut.
    pub(crate) fn sync(&mut self, now: Duration) -> Result<(), Error> {
        if self.is_dirty {
            self.file.sync_data().map_err(|source| Error::io("fsync", &self.path, source))?;
            self.is_dirty = false;
            self.synced_at = now;
        }
        Ok(())
    }

    fn store(&mut self, mark: SyncMark) -> Result<(), Error> {
        // Reported as a failed fsync, which is never retried: the frame is in the segment already.
        let written = self.file.write_all_at(&mark.encode(), 0);
        written.map_err(|source| Error::io("fsync the sync mark in", &self.path, source))?;
        self.mark = mark;
        self.is_dirty = true;
        Ok(())
    }
}

/// The last frame that the sync mark in the WAL directory `dir` shows to have been fsynced; 0 without a valid mark.
pub fn marked_frame(disk: &dyn Disk, dir: &Path) -> u64 {
    SyncMark::load(disk, dir).frame
}

/// Whether `names`, the files of the WAL's directory, include the suspect flag.
pub(crate) fn has_suspect_flag(names: &[String]) -> bool {
    names.iter().any(|name| name == SUSPECT_FILE)
}

/// Creates the suspect flag. It is durable on return, so it outlives the evidence that recovery is about to remove.
pub(crate) fn set_suspect_flag(disk: &dyn Disk, dir: &Path) -> Result<(), Error> {
    let path = dir.join(SUSPECT_FILE);
    durable::write_file(disk, &path, &[]).map_err(|source| Error::io("create", &path, source))
}

/// Removes the suspect flag durably.
pub(crate) fn clear_suspect_flag(disk: &dyn Disk, dir: &Path) -> Result<(), Error> {
    let path = dir.join(SUSPECT_FILE);
    durable::remove_file(disk, &path).map_err(|source| Error::io("remove", &path, source))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARK: SyncMark = SyncMark { frame: 10, segment: 3, segment_bytes: 65_536, is_exact: false };

    #[test]
    fn mark_has_fixed_bytes_and_rejects_any_corruption() {
        let bytes = MARK.encode();
        assert_eq!(bytes[..33], *b"DURSYNCD\x0a\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0");
        assert_eq!((bytes.len() as u64, SyncMark::decode(&bytes)), (MARK_BYTES, Some(MARK)));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!((SyncMark::decode(&flipped), SyncMark::decode(&bytes[..bit / 8])), (None, None));
        }
    }

    #[test]
    fn tail_is_classified_by_mark_and_evidence() {
        let clean = TailState { frame: 10, synced_through: 9, is_cut: false, unsealed: Some((3, 65_536)) };
        let cut = TailState { is_cut: true, ..clean };
        let exact = SyncMark { is_exact: true, ..MARK };
        for (mark, tail, expected) in [
            (MARK, clean, TailStatus::Intact),
            (MARK, TailState { frame: 9, ..clean }, TailStatus::Lost),
            (exact, TailState { frame: 9, ..cut }, TailStatus::Lost),
            (MARK, cut, TailStatus::Suspect),
            (SyncMark::default(), cut, TailStatus::Suspect),
            (MARK, TailState { unsealed: Some((3, 49_152)), ..clean }, TailStatus::Suspect),
            (MARK, TailState { unsealed: Some((4, 49_152)), ..clean }, TailStatus::Intact),
            (exact, cut, TailStatus::Intact),
            (exact, TailState { frame: 20, synced_through: 19, ..cut }, TailStatus::Suspect),
        ] {
            assert_eq!(mark.classify(&tail), expected, "{mark:?} {tail:?}");
        }
    }
}
