//! Operations on segment files: reading headers and footers, scanning frames, and sealing.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use duramen_types::{DecodeError, READ_BUFFERS};

use crate::Error;
use crate::disk::File;
use crate::format::{
    BLOCK, FRAME_HEADER_BYTES, FrameHeader, HEADER_BYTES, RECORD_HEAD_BYTES, SEQUENCE_LIMIT, SegmentHeader,
    Summary, TRAILER_BYTES, Trailer, align, body_crc, decode_record,
};
use crate::table::SegmentTable;

const SUFFIX: &str = ".wal";
const SPARE_PREFIX: &str = "spare-";

/// The file of the segment with this sequence number.
pub(crate) fn path(dir: &Path, sequence: u64) -> PathBuf {
    dir.join(format!("{sequence:020}{SUFFIX}"))
}

/// The sequence number in a segment's file name.
pub(crate) fn sequence_of(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SUFFIX)?;
    let is_sequence = digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|sequence| is_sequence && *sequence < SEQUENCE_LIMIT)
}

/// The path of a spare file, which is waiting to become a segment.
pub(crate) fn spare_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{SPARE_PREFIX}{number}"))
}

/// The number in a spare file's name.
pub(crate) fn spare_number_of(name: &str) -> Option<u64> {
    name.strip_prefix(SPARE_PREFIX)?.parse().ok().filter(|number| *number < SEQUENCE_LIMIT)
}

/// Reads the header at the start of a segment file.
pub(crate) fn read_header(file: &File, path: &Path) -> Result<SegmentHeader, Error> {
    let mut bytes = [0; HEADER_BYTES];
    fill(file, path, &mut bytes, 0)?;
    SegmentHeader::decode(&bytes).map_err(|cause| Error::undecodable(path, 0, &cause))
}

/// Repairs a header with a single flipped bit, by trying each bit until the checksum matches. Returns `None` for other corruption.
pub(crate) fn repair_header(file: &File, path: &Path) -> Option<SegmentHeader> {
    let mut bytes = [0; HEADER_BYTES];
    fill(file, path, &mut bytes, 0).ok()?;
    (0..HEADER_BYTES * 8).find_map(|bit| {
        let mut repaired = bytes;
        repaired[bit / 8] ^= 1 << (bit % 8);
        SegmentHeader::decode(&repaired).ok()
    })
}

/// The end of a sealed segment.
#[derive(Debug)]
pub(crate) struct Footer {
    pub(crate) trailer: Trailer,
    pub(crate) summary: Summary,
}

/// Reads the footer at the end of a segment file; the inner error says why there is no valid one.
pub(crate) fn read_footer(
    file: &File,
    path: &Path,
    header: &SegmentHeader,
    len: u64,
) -> Result<Result<Footer, (u64, DecodeError)>, Error> {
    if len < 2 * BLOCK {
        let cause =
            DecodeError::invalid("WAL segment", format!("{len} bytes are too few to contain a footer"));
        return Ok(Err((0, cause)));
    }
    let position = len - TRAILER_BYTES as u64;
    let mut bytes = [0; TRAILER_BYTES];
    fill(file, path, &mut bytes, position)?;
    let trailer = match Trailer::decode(&bytes, header.id, position) {
        Ok(trailer) => trailer,
        Err(cause) => return Ok(Err((position, cause))),
    };
    // The trailer's positions were checked against its own, so this is bounded by the file's length.
    let bytes =
        read(file, path, usize::try_from(trailer.summary_len).unwrap_or(usize::MAX), trailer.summary_at)?;
    let computed = crc32fast::hash(&bytes);
    let decoded = if computed == trailer.summary_crc {
        Summary::decode(&bytes)
    } else {
        Err(DecodeError::Checksum { what: "WAL segment summary", stored: trailer.summary_crc, computed })
    };
    Ok(decoded.map(|summary| Footer { trailer, summary }).map_err(|cause| (trailer.summary_at, cause)))
}

/// Writes the footer after the frames, which end at `footer_at`, and truncates the file after it; durable when it returns.
pub(crate) fn seal(
    file: &File,
    path: &Path,
    header: &SegmentHeader,
    table: &SegmentTable,
    footer_at: u64,
    end_frame: u64,
) -> Result<(Summary, u64), Error> {
    let (mut bytes, summary) = table.seal(footer_at);
    let summary_at = footer_at + bytes.len() as u64;
    let encoded = summary.encode();
    bytes.extend_from_slice(&encoded);
    let len = align(footer_at + (bytes.len() + TRAILER_BYTES) as u64);
    let trailer = Trailer {
        footer_at,
        summary_at,
        first_frame: header.first_frame,
        end_frame,
        summary_len: u32::try_from(encoded.len()).expect("a summary is far smaller than its segment"),
        summary_crc: crc32fast::hash(&encoded),
    };
    let trailer_at = len - TRAILER_BYTES as u64;
    let io = |action| move |source| Error::io(action, path, source);
    file.write_all_at(&bytes, footer_at).map_err(io("write the footer of"))?;
    file.set_len(len).map_err(io("cut"))?;
    // A valid trailer implies that everything before it is durable. If it were written in the same fsync, it could survive a power cut that
    // loses unsynced frames or a row page.
    file.sync_data().map_err(io("fsync"))?;
    file.write_all_at(&trailer.encode(header.id, trailer_at), trailer_at)
        .map_err(io("write the trailer of"))?;
    // After this fsync, the segment is known to be complete without reading its frames. An earlier power cut may leave it unsealed, and
    // recovery then scans it.
    file.sync_data().map_err(io("fsync"))?;
    Ok((summary, len))
}

/// One valid frame.
#[derive(Debug, Clone)]
pub(crate) struct Frame {
    pub(crate) position: u64,
    pub(crate) header: FrameHeader,
    pub(crate) body: Bytes,
}

impl Frame {
    /// The position in the file of the record at `at` of the body.
    pub(crate) fn position_of(&self, at: usize) -> u64 {
        self.position + (FRAME_HEADER_BYTES + at) as u64
    }
}

/// The result of scanning a segment: where its valid frames end, and what follows them.
#[derive(Debug)]
pub(crate) struct Scan {
    /// The position after the last frame of the valid prefix.
    pub(crate) end: u64,
    /// The sequence number after that frame.
    pub(crate) end_frame: u64,
    /// The highest `synced_through` found anywhere in the file.
    pub(crate) synced_through: u64,
    pub(crate) tail: ScanEnd,
    /// The number of valid frames after the first invalid frame.
    pub(crate) unreachable: u64,
}

/// The content at the position where the next frame would start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ScanEnd {
    /// No trace of a frame of this segment.
    Clean,
    /// Invalid data, with a description.
    Broken(String),
}

/// Reads a segment's frames in order, and passes each to `visit` until it reaches an invalid frame.
///
/// It then searches the rest of the file for frames of this segment, because a later frame may prove that the invalid frame was fsynced.
pub(crate) fn scan(
    file: &File,
    path: &Path,
    header: &SegmentHeader,
    limit: u64,
    visit: &mut dyn FnMut(&Frame) -> Result<(), Error>,
) -> Result<Scan, Error> {
    let mut scan = Scan {
        end: BLOCK,
        end_frame: header.first_frame,
        synced_through: 0,
        tail: ScanEnd::Clean,
        unreachable: 0,
    };
    while scan.end < limit {
        match read_frame(file, path, header, scan.end, limit)? {
            FrameSlot::Frame(frame) if frame.header.sequence == scan.end_frame => {
                scan.synced_through = scan.synced_through.max(frame.header.synced_through);
                visit(&frame)?;
                scan.end += frame.header.size();
                scan.end_frame += 1;
                continue;
            }
            FrameSlot::Frame(frame) => {
                scan.tail = ScanEnd::Broken(format!(
                    "found frame {} where frame {} was expected",
                    frame.header.sequence, scan.end_frame
                ));
            }
            FrameSlot::Torn(_, reason) => scan.tail = ScanEnd::Broken(reason),
            FrameSlot::NoFrame { resembles, .. } if resembles.contains(&scan.end_frame) => {
                scan.tail = ScanEnd::Broken(format!("the header of frame {} is invalid", scan.end_frame));
            }
            FrameSlot::NoFrame { zero, .. } if zero || header.recycled => {}
            FrameSlot::NoFrame { .. } => {
                scan.tail = ScanEnd::Broken("expected a frame or zeros, but found other data".to_owned());
            }
        }
        break;
    }
    let end = scan.end;
    let end_frame = scan.end_frame;
    for_each_slot(file, path, header, end, limit, &mut |_, found| {
        match found {
            FrameSlot::Frame(frame) => {
                scan.synced_through = scan.synced_through.max(frame.header.synced_through);
                scan.unreachable += u64::from(frame.header.sequence > end_frame);
            }
            // The header is intact, so its `synced_through` can be trusted.
            FrameSlot::Torn(torn, _) => scan.synced_through = scan.synced_through.max(torn.synced_through),
            FrameSlot::NoFrame { .. } => {}
        }
        Ok(())
    })?;
    if scan.unreachable > 0 && scan.tail == ScanEnd::Clean {
        scan.tail = ScanEnd::Broken(format!("frame {} is missing, but later frames exist", scan.end_frame));
    }
    Ok(scan)
}

/// Passes every frame with a valid header to `visit`, with a flag that says whether its body is valid. Skips any invalid data in between.
pub(crate) fn scan_all(
    file: &File,
    path: &Path,
    header: &SegmentHeader,
    limit: u64,
    visit: &mut dyn FnMut(&Frame, bool) -> Result<(), Error>,
) -> Result<(), Error> {
    for_each_slot(file, path, header, BLOCK, limit, &mut |position, found| match found {
        FrameSlot::Frame(frame) => {
            let is_valid = true;
            visit(frame, is_valid)
        }
        FrameSlot::Torn(header, _) => {
            let body_at = position + FRAME_HEADER_BYTES as u64;
            // Read only up to the end of the file, which also bounds the allocation.
            let length = limit.saturating_sub(body_at).min(header.length.into());
            let body = read(file, path, usize::try_from(length).unwrap_or(usize::MAX), body_at)?;
            let is_valid = false;
            visit(&Frame { position, header: *header, body: Bytes::from(body) }, is_valid)
        }
        FrameSlot::NoFrame { .. } => Ok(()),
    })
}

/// Searches for frames from `position` on. After a valid frame it continues at the frame's end, and otherwise at the next block.
fn for_each_slot(
    file: &File,
    path: &Path,
    header: &SegmentHeader,
    mut position: u64,
    limit: u64,
    visit: &mut dyn FnMut(u64, &FrameSlot) -> Result<(), Error>,
) -> Result<(), Error> {
    while position < limit {
        let found = read_frame(file, path, header, position, limit)?;
        visit(position, &found)?;
        position += match &found {
            FrameSlot::Frame(frame) => frame.header.size(),
            FrameSlot::Torn(..) | FrameSlot::NoFrame { .. } => BLOCK,
        };
    }
    Ok(())
}

enum FrameSlot {
    Frame(Frame),
    /// A header that is valid for this position, with an incomplete or invalid body.
    Torn(FrameHeader, String),
    NoFrame {
        zero: bool,
        /// See [`FrameHeader::resembled_frames`].
        resembles: [u64; 2],
    },
}

fn read_frame(
    file: &File,
    path: &Path,
    header: &SegmentHeader,
    position: u64,
    limit: u64,
) -> Result<FrameSlot, Error> {
    let mut block = [0; BLOCK as usize];
    let available = usize::try_from(limit - position).unwrap_or(usize::MAX).min(block.len());
    let block = &mut block[..available];
    fill(file, path, block, position)?;
    let Some((head, rest)) = block.split_first_chunk::<FRAME_HEADER_BYTES>() else {
        return Ok(FrameSlot::NoFrame { zero: block.iter().all(|byte| *byte == 0), resembles: [0; 2] });
    };
    let Ok(frame) = FrameHeader::decode(head, header.id, position) else {
        let zero = block.iter().all(|byte| *byte == 0);
        return Ok(FrameSlot::NoFrame { zero, resembles: FrameHeader::resembled_frames(head) });
    };
    let length = usize::try_from(frame.length).unwrap_or(usize::MAX);
    if position.saturating_add(FRAME_HEADER_BYTES as u64).saturating_add(frame.length.into()) > limit {
        return Ok(FrameSlot::Torn(
            frame,
            format!("frame {} extends past the end of the file", frame.sequence),
        ));
    }
    let body = if length <= rest.len() {
        Bytes::copy_from_slice(&rest[..length])
    } else {
        // Bounded by the file's length, which was just checked.
        let mut body = vec![0; length];
        body[..rest.len()].copy_from_slice(rest);
        fill(file, path, &mut body[rest.len()..], position + BLOCK)?;
        Bytes::from(body)
    };
    if body_crc(&body) != frame.body_crc {
        return Ok(FrameSlot::Torn(
            frame,
            format!("checksum mismatch in the records of frame {}", frame.sequence),
        ));
    }
    Ok(FrameSlot::Frame(Frame { position, header: frame, body }))
}

/// Applies a frame's records to a table, with their positions in the file.
pub(crate) fn fold(frame: &Frame, path: &Path, table: &mut SegmentTable) -> Result<(), Error> {
    let mut at = 0;
    let mut records = 0_u64;
    while at < frame.body.len() {
        let position = frame.position_of(at);
        let (record, len) =
            decode_record(&frame.body[at..]).map_err(|cause| Error::undecodable(path, position, &cause))?;
        table.apply(&record, position).map_err(|why| Error::corrupt(path, position, why))?;
        at += len;
        records += 1;
    }
    if records != u64::from(frame.header.records) {
        let reason = format!(
            "frame {} has {records} records, but its header declares {}",
            frame.header.sequence, frame.header.records
        );
        return Err(Error::corrupt(path, frame.position, reason));
    }
    Ok(())
}

/// Reads `length` bytes at `offset`. A file that is too short is reported as corrupt.
pub(crate) fn read(file: &File, path: &Path, length: usize, offset: u64) -> Result<Vec<u8>, Error> {
    file.read(length, offset).map_err(|source| read_error(path, length, offset, source))
}

/// Like [`read`], but reuses a buffer.
pub(crate) fn read_pooled(file: &File, path: &Path, length: usize, offset: u64) -> Result<Bytes, Error> {
    let read = READ_BUFFERS.fill(length, |buffer| file.read_into(buffer, length, offset));
    read.map_err(|source| read_error(path, length, offset, source))
}

/// Like [`read`], but fills `buffer`.
fn fill(file: &File, path: &Path, buffer: &mut [u8], offset: u64) -> Result<(), Error> {
    file.read_exact_at(buffer, offset).map_err(|source| read_error(path, buffer.len(), offset, source))
}

fn read_error(path: &Path, length: usize, offset: u64, source: io::Error) -> Error {
    if source.kind() == io::ErrorKind::UnexpectedEof {
        Error::corrupt(
            path,
            offset,
            format!("the file is truncated: expected {length} bytes at this position"),
        )
    } else {
        Error::io("read", path, source)
    }
}

/// The encoded size of a record whose payload has `length` bytes.
pub(crate) fn record_len(length: u32) -> usize {
    RECORD_HEAD_BYTES + usize::try_from(length).unwrap_or(usize::MAX - RECORD_HEAD_BYTES)
}
