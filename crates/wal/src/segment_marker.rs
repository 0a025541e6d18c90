//! A marker file whose name records the newest segment, so that the loss of that segment can be detected.
//!
//! Sequence numbers are consecutive, so a missing segment in the middle shows as a gap. Only this marker shows that the last segment is
//! missing. The empty file `newest-{sequence}` is renamed after the first fsync of a segment. The rename is not fsynced, so after a power
//! cut the marker may name an earlier segment, but never a segment without durable data.

use std::path::{Path, PathBuf};

use crate::disk::Disk;
use crate::format::SegmentHeader;
use crate::{durable, segment};

const PREFIX: &str = "newest-";

/// The sequence number that the marker file records, if there is a marker.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SegmentMarker {
    recorded: Option<u64>,
}

impl SegmentMarker {
    /// Finds the marker among the file names of the WAL's directory. If there are several, the highest wins.
    pub(crate) fn of(names: &[String]) -> Self {
        Self { recorded: names.iter().filter_map(|name| sequence_of(name)).max() }
    }

    /// Describes the missing segments, given that `last` is the last existing segment. Returns `None` if none is missing.
    pub(crate) fn missing_after(self, last: Option<u64>) -> Option<String> {
        let recorded = self.recorded?;
        let first = last.map_or(recorded, |last| last + 1);
        (first <= recorded).then(|| match recorded - first {
            0 => format!("segment {recorded} is missing, and was the newest segment"),
            _ => format!("segments {first} to {recorded} are missing, including the newest segment"),
        })
    }

    /// The path of the segment that the marker names.
    pub(crate) fn segment(self, dir: &Path) -> PathBuf {
        segment::path(dir, self.recorded.unwrap_or_default())
    }

    /// A lower bound on the end of the segment's fsynced frames. The marker proves that the first frame of its segment was fsynced.
    pub(crate) fn synced_end(self, header: &SegmentHeader) -> u64 {
        if self.recorded == Some(header.sequence) { header.first_frame + 1 } else { 0 }
    }

    /// Records that segment `sequence` holds durable data. A failure is ignored because the fsynced data is safe regardless, and the next
    /// call tries again.
    pub(crate) fn record(&mut self, disk: &dyn Disk, dir: &Path, sequence: u64) {
        if self.recorded.is_some_and(|recorded| recorded >= sequence) {
            return;
        }
        let to = path(dir, sequence);
        let written = match self.recorded {
            Some(recorded) => disk.rename(&path(dir, recorded), &to),
            None => durable::create_over(disk, &to).map(drop),
        };
        match written {
            Ok(()) => self.recorded = Some(sequence),
            // The marker was removed. The next call creates it again.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => self.recorded = None,
            Err(_) => {}
        }
    }
}

fn path(dir: &Path, sequence: u64) -> PathBuf {
    dir.join(format!("{PREFIX}{sequence:020}"))
}

fn sequence_of(name: &str) -> Option<u64> {
    name.strip_prefix(PREFIX)?.parse().ok()
}
