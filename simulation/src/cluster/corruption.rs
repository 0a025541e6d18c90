//! Corruption of a machine's files: which files there are, where their WAL frames lie, and what can happen to them.

use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use super::Machine;

/// The WAL format's alignment. A segment's header takes the first block.
const BLOCK_BYTES: usize = 4096;
const FRAME_HEADER_BYTES: usize = 40;

/// A kind of file in a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FileKind {
    /// The last WAL segment. It is open unless the node has stopped cleanly.
    NewestSegment,
    /// Any earlier WAL segment.
    SealedSegment,
    Index,
    Checkpoint,
    /// `wal/synced`, which records how far the WAL was synced.
    SyncMark,
}

/// A durable change to a file that the file system doesn't report.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Corruption {
    FlipBit { byte: u64, bit: u8 },
    Truncate { length: u64 },
    Zero(Range<u64>),
}

/// Where a frame lies in its segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// The first byte of its header.
    pub start: u64,
    /// Its records, without the padding. Empty in a frame that only publishes a sync.
    pub body: Range<u64>,
}

impl Machine {
    /// The files of one kind in the data directory, sorted by name.
    pub fn files(&self, kind: FileKind) -> Vec<PathBuf> {
        let (directory, suffix) = match kind {
            FileKind::NewestSegment | FileKind::SealedSegment => ("wal", ".wal"),
            FileKind::Index => ("index", ".index"),
            FileKind::Checkpoint => ("checkpoint", ".checkpoint"),
            FileKind::SyncMark => ("wal", "/synced"),
        };
        let directory = self.config.node.data.join(directory);
        let mut files = self.disk.files();
        files.retain(|file| file.starts_with(&directory) && file.to_string_lossy().ends_with(suffix));
        let newest = files.len().saturating_sub(1);
        match kind {
            FileKind::NewestSegment => drop(files.drain(..newest)),
            FileKind::SealedSegment => files.truncate(newest),
            FileKind::Index | FileKind::Checkpoint | FileKind::SyncMark => {}
        }
        files
    }

    /// The frames of a WAL segment, in order. Checksums are not verified.
    pub fn frames(&self, segment: &Path) -> Result<Vec<Frame>> {
        let bytes = self.disk.content(segment).with_context(|| segment.display().to_string())?;
        let mut frames = Vec::new();
        let mut start = BLOCK_BYTES;
        // A recycled file holds stale frames after the current ones. Their sequence numbers are lower.
        let first_sequence = field(&bytes, 48).map_or(0, u64::from_le_bytes);
        while field(&bytes, start) == Some(*b"DFRM")
            && field(&bytes, start + 8).map(u64::from_le_bytes) == Some(first_sequence + frames.len() as u64)
            && let Some(length) = field(&bytes, start + 4).map(u32::from_le_bytes)
        {
            let body = start + FRAME_HEADER_BYTES;
            let end = body + usize::try_from(length)?;
            if end > bytes.len() {
                break;
            }
            frames.push(Frame { start: start as u64, body: body as u64..end as u64 });
            start = end.next_multiple_of(BLOCK_BYTES);
        }
        Ok(frames)
    }
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}
