//! Checksums of archived segments (`crates/archive/src/segment/format.rs`) and snapshots (`crates/archive/src/snapshot.rs`).

use std::ops::Range;

use duramen_archive::Trailer;

use super::{CRC, Check, number, position, range};

const LEAD: usize = 16;
/// Offsets in the trailer: the object's length field, and the end of the bytes that the trailer's checksum covers.
const LENGTH: usize = 240;
const CHECKED: usize = 312;
/// For each directory: the trailer offset of its extent, and the length of its rows. Each row begins with the location of a part.
const DIRECTORIES: [(usize, usize); 3] = [(248, 26), (264, 73), (280, 41)];

pub fn segment(bytes: &[u8]) -> Option<Vec<Check>> {
    let trailer = bytes.len().checked_sub(Trailer::LEN)?;
    let mut checks = Vec::new();
    for (extent, row) in DIRECTORIES {
        let extent = trailer + extent;
        let directory = range(bytes, position(bytes, extent)?, number(bytes, extent + 8)?);
        let Some(directory) = directory else { continue };
        for row in rows(&directory, row) {
            let part = range(bytes, position(bytes, row)?, number(bytes, row + 8)?);
            checks.extend(part.map(|part| Check::new(part, row + 17)));
        }
        checks.push(Check::new(directory, extent + 12));
    }
    checks.push(Check::behind(trailer..trailer + CHECKED));
    Some(checks)
}

fn rows(directory: &Range<usize>, row: usize) -> impl DoubleEndedIterator<Item = usize> + use<> {
    let first = directory.start + 4;
    let rows = directory.end.saturating_sub(first) / row;
    (0..rows).map(move |number| first + number * row)
}

/// Fixes the offsets in a segment whose actual length differs from its stated length because bytes were inserted or removed. The first part
/// absorbs the difference.
pub fn place(bytes: &mut [u8]) -> Option<()> {
    let trailer = bytes.len().checked_sub(Trailer::LEN)?;
    if position(bytes, trailer + LENGTH)? == bytes.len() {
        return None;
    }
    put(bytes, trailer + LENGTH, bytes.len());
    let (mut end, mut parts) = (trailer, Vec::new());
    for (extent, row) in DIRECTORIES.into_iter().rev() {
        let start = end.checked_sub(number(bytes, trailer + extent + 8)?)?;
        put(bytes, trailer + extent, start);
        parts.extend(rows(&(start..end), row).rev());
        end = start;
    }
    let first = parts.last().copied();
    for part in parts {
        let stored = number(bytes, part + 8)?;
        let start = if Some(part) == first { LEAD } else { end.checked_sub(stored)? };
        let stored = u32::try_from(end.checked_sub(start)?).ok()?.to_le_bytes();
        put(bytes, part, start);
        bytes[part + 8..part + 12].copy_from_slice(&stored);
        let is_compressed = bytes[part + 16] != 0;
        if !is_compressed {
            bytes[part + 12..part + 16].copy_from_slice(&stored);
        }
        end = start;
    }
    Some(())
}

fn put(bytes: &mut [u8], at: usize, position: usize) {
    let position = u64::try_from(position).unwrap_or(u64::MAX);
    bytes[at..at + 8].copy_from_slice(&position.to_le_bytes());
}

/// Recomputes a snapshot's hash and frame length and, if the frame is uncompressed, the checksum of the state inside it.
pub fn snapshot(bytes: &mut [u8]) -> Option<()> {
    const BRANCH: usize = 31;
    const HASH: usize = 32;
    let end = bytes.len().checked_sub(HASH)?;
    let stored = BRANCH + 1 + usize::from(*bytes.get(BRANCH)?) + 8 + HASH + 8;
    let frame = stored + 8;
    put(bytes.get_mut(..end)?, stored, end.checked_sub(frame)?);
    if bytes[frame..end].get(12..)?.starts_with(b"DURSTATE") {
        let state = Check::behind(frame + 12..end - CRC);
        let computed = state.computed(bytes);
        bytes[state.stored()].copy_from_slice(&computed);
    }
    let hash = blake3::hash(&bytes[..end]);
    bytes[end..].copy_from_slice(hash.as_bytes());
    Some(())
}
