//! Finds out how far each shard's log had reached, in a WAL that has lost frames.
//!
//! A shard's last entry leaves no hole among its neighbours if it is lost. So after a lost frame, the end of a log is known only from the
//! segment's footer, or from a later entry of the same shard.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use duramen_types::{Index, ShardId};

use crate::disk::{Disk, File};
use crate::format::{Record, SegmentHeader, Summary};
use crate::inspect::{open_all, read_error_reason, visit_records};
use crate::segment_marker::SegmentMarker;
use crate::{Error, Report, segment};

/// What the valid frames and footers say about the ends of the logs.
#[derive(Debug, Default)]
pub struct LogEnds {
    ends: BTreeMap<ShardId, Index>,
    /// The sequence number after the last frame that was read or found to be lost.
    next_frame: Option<u64>,
    /// The segment in which the last loss was noticed.
    lost_in: Option<PathBuf>,
    /// The shards that have shown their end since that loss.
    confirmed: BTreeSet<ShardId>,
}

impl LogEnds {
    /// Reads the footers in `dir`, and the frames of the segments that have none. Changes nothing.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Self, Error> {
        let marker = SegmentMarker::of(&disk.list(dir).map_err(|source| Error::io("list", dir, source))?);
        let mut found = Self::default();
        let repair_headers = true;
        for (path, file, header) in open_all(disk, dir, &mut Report::default(), repair_headers)? {
            found.expect_frames_before(header.first_frame, &path);
            if let Err(error) = found.read_segment(&path, &file, &header) {
                read_error_reason(error)?;
            }
            found.expect_frames_before(marker.synced_end(&header), &path);
        }
        Ok(found)
    }

    /// The index after the last entry that the shard is known to have had.
    pub fn end_of(&self, shard: ShardId) -> Index {
        self.ends.get(&shard).copied().unwrap_or_default()
    }

    /// The segment in or before which a lost frame may have had later entries of the shard.
    pub fn unknown_after(&self, shard: ShardId) -> Option<&Path> {
        if self.confirmed.contains(&shard) { None } else { self.lost_in.as_deref() }
    }

    fn read_segment(&mut self, path: &Path, file: &File, header: &SegmentHeader) -> Result<(), Error> {
        let len = file.len().map_err(|source| Error::io("get the size of", path, source))?;
        if let Ok(footer) = segment::read_footer(file, path, header, len)? {
            self.apply_summary(&footer.summary);
            self.next_frame = Some(footer.trailer.end_frame);
            return Ok(());
        }
        segment::scan_all(file, path, header, len, &mut |frame, is_valid| {
            self.expect_frames_before(frame.header.sequence, path);
            if !is_valid {
                return Ok(());
            }
            self.next_frame = Some(frame.header.sequence.saturating_add(1));
            visit_records(frame, path, &mut |_, _, record| {
                match record {
                    // The commit index in a single frame may lag behind the lost entry, so it doesn't count.
                    Record::Entry { shard, id, .. } => self.reach(shard, id.index.next()),
                    Record::Truncate { shard, from } => self.truncate(shard, from),
                    _ => {}
                }
                Ok(())
            })
        })
    }

    fn apply_summary(&mut self, Summary(shards): &Summary) {
        for (&shard, summary) in shards {
            if let Some(from) = summary.truncated_from {
                self.truncate(shard, from);
            }
            let committed = summary.committed.map(|id| id.index.next());
            for end in summary.runs.iter().map(|run| run.end()).chain(committed) {
                self.reach(shard, end);
            }
        }
    }

    fn expect_frames_before(&mut self, sequence: u64, path: &Path) {
        if self.next_frame.is_some_and(|next| next < sequence) {
            self.lost_in = Some(path.to_owned());
            self.confirmed.clear();
        }
        self.next_frame = self.next_frame.max(Some(sequence));
    }

    /// An older entry that was copied forward says nothing about the end.
    fn reach(&mut self, shard: ShardId, end: Index) {
        if end >= self.end_of(shard) {
            self.ends.insert(shard, end);
            self.confirmed.insert(shard);
        }
    }

    fn truncate(&mut self, shard: ShardId, from: Index) {
        self.ends.entry(shard).and_modify(|end| *end = from.min(*end));
    }
}
