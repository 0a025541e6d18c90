//! Checksums and layout of a WAL segment (`crates/wal/src/format.rs`).

use std::ops::Range;

use duramen_types::{DecodeError, Reader};

use super::{CRC, Check, number, position, range};

const BLOCK: usize = 4096;
const HEADER: usize = 64;
const FRAME: usize = 40;
const FRAME_MAGIC: &[u8] = b"DFRM";
const RECORD: usize = 27;
const TRAILER: usize = 64;
const TRAILER_MAGIC: &[u8] = b"DEND";

pub fn checks(bytes: &[u8]) -> Option<Vec<Check>> {
    let segment = bytes.get(8..24)?;
    // A checksum that is seeded with the segment's id and the position, so that it is valid only there.
    let placed = |of: Range<usize>| {
        let position = u64::try_from(of.start).unwrap_or(u64::MAX);
        Check::behind(of).seeded([segment, &position.to_le_bytes()].concat())
    };
    let mut checks = vec![Check::behind(0..HEADER - CRC)];
    let mut at = BLOCK;
    while let Some(header) = range(bytes, at, FRAME) {
        at += BLOCK;
        if !bytes[header.clone()].starts_with(FRAME_MAGIC) {
            continue;
        }
        if let Some(body) = range(bytes, header.end, number(bytes, header.start + 4)?) {
            checks.extend(records(bytes, body.clone()));
            at = body.end.next_multiple_of(BLOCK);
            checks.push(Check::new(body, header.start + 28));
        }
        checks.push(placed(header.start..header.end - CRC));
    }
    if let Some(trailer) = trailer(bytes) {
        let summary = range(bytes, position(bytes, trailer + 16)?, number(bytes, trailer + 40)?);
        if let Some(summary) = summary {
            // If the summary is malformed, keep the checksums of the pages that were found before the error.
            let _ = pages(bytes, &summary, &mut checks);
            checks.push(Check::new(summary, trailer + 44));
        }
        checks.push(placed(trailer..bytes.len() - CRC));
    }
    Some(checks)
}

/// The offset of the trailer, if the segment is sealed.
fn trailer(bytes: &[u8]) -> Option<usize> {
    let at = bytes.len().checked_sub(TRAILER)?;
    bytes[at..].starts_with(TRAILER_MAGIC).then_some(at)
}

fn records(bytes: &[u8], body: Range<usize>) -> impl Iterator<Item = Check> {
    let mut at = body.start;
    std::iter::from_fn(move || {
        let of = range(&bytes[..body.end], at + 8, RECORD - 8 + number(bytes, at)?)?;
        let check = Check::new(of.clone(), at + 4).seeded(bytes[at..at + 4].to_vec());
        at = of.end;
        Some(check)
    })
}

/// Adds the checksums of the row pages that the summary lists.
fn pages(bytes: &[u8], summary: &Range<usize>, checks: &mut Vec<Check>) -> Result<(), DecodeError> {
    let mut reader = Reader::new("summary", &bytes[summary.clone()]);
    for _ in 0..reader.u16()? {
        reader.u16()?;
        let flags = reader.u8()?;
        for (flag, size) in [(1, 8), (2, 16), (4, 16)] {
            reader.take(if flags & flag != 0 { size } else { 0 })?;
        }
        if flags & 8 != 0 {
            reader.long_bytes()?;
        }
        for _ in 0..reader.count(44)? {
            let run = summary.end - reader.remaining();
            reader.take(44)?;
            let page = position(bytes, run + 24).zip(number(bytes, run + 32));
            let page = page.and_then(|(at, length)| range(bytes, at, length));
            checks.extend(page.map(|page| Check::new(page, run + 36)));
        }
        for size in [28, 16] {
            let count = reader.count(size)?;
            reader.take(count * size)?;
        }
    }
    Ok(())
}

/// Builds a segment from concatenated parts by aligning each part to its block boundary.
///
/// This lets an input omit the zero padding, which would otherwise absorb most mutations. It also keeps an insertion or removal in one part
/// from shifting the following parts.
pub fn laid_out(parts: &[u8]) -> Vec<u8> {
    let (frames, trailer) = parts.split_at(trailer(parts).unwrap_or(parts.len()));
    let begins = |at: &usize| frames[*at..].starts_with(FRAME_MAGIC);
    let mut bounds: Vec<usize> = (1..frames.len()).filter(begins).collect();
    bounds.push(frames.len());
    let (mut segment, mut begin) = (Vec::new(), 0);
    let mut put = |part: &[u8]| {
        segment.extend_from_slice(part);
        segment.resize(segment.len().next_multiple_of(BLOCK), 0);
    };
    let mut footer = &[][..];
    for end in bounds {
        let part = &frames[begin..end];
        let length = if begin == 0 { HEADER } else { FRAME + number(part, 4).unwrap_or_default() };
        let (part, rest) = part.split_at(length.min(part.len()));
        put(part);
        (footer, begin) = (rest, end);
    }
    // The footer is whatever follows the last frame, if anything does.
    let from = footer.iter().position(|byte| *byte != 0).unwrap_or(footer.len());
    let end = footer.iter().rposition(|byte| *byte != 0).map_or(from, |last| last + 1);
    if from < end || !trailer.is_empty() {
        put(&[&footer[from..end], &vec![0; trailer.len()]].concat());
    }
    let at = segment.len().saturating_sub(trailer.len());
    segment.truncate(at);
    segment.extend_from_slice(trailer);
    segment
}
