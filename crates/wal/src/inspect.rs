//! Offline, read-only inspection of a WAL: its contents, its valid prefix and any corruption.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use duramen_types::{HybridTime, Index, NodeId, SegmentId, ShardId};

use crate::catalog::Catalog;
use crate::disk::{Disk, File};
use crate::format::{Record, RecordView, SegmentHeader, Summary, decode_page, decode_record};
use crate::segment::{Footer, Frame, ScanEnd};
use crate::segment_marker::SegmentMarker;
use crate::table::SegmentTable;
use crate::{Error, LogState, TailCut, segment};

/// The contents of a WAL directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The segments, oldest first.
    pub segments: Vec<SegmentReport>,
    /// Each shard's log, as replayed from all valid records up to the first corruption.
    pub shards: BTreeMap<ShardId, LogState>,
    /// Every corruption that was found. If this is empty, the WAL can be opened.
    pub damage: Vec<Damage>,
    /// The newest segment, if it is missing or is partly or completely unreadable. It may have held entries that exist nowhere else.
    pub unread: Option<PathBuf>,
    /// The unsynced tail that opening the WAL would truncate. It is not known to have been fsynced, so it is not reported as corruption.
    pub cut: Option<TailCut>,
}

impl Report {
    /// Whether the WAL can be opened without repair.
    pub fn is_sound(&self) -> bool {
        self.damage.is_empty()
    }
}

/// The contents of one segment file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentReport {
    pub path: PathBuf,
    pub sequence: u64,
    pub id: SegmentId,
    pub node: NodeId,
    pub created: HybridTime,
    /// The file's length in bytes.
    pub bytes: u64,
    /// Whether the segment has a valid footer.
    pub sealed: bool,
    /// The sequence numbers of the frames before the first invalid frame.
    pub frames: Range<u64>,
    /// The position after those frames.
    pub good_through: u64,
    /// For each shard, the range from the first to the last entry in those frames, excluding entries that those frames truncate.
    pub ranges: BTreeMap<ShardId, Range<Index>>,
}

/// Corruption: data that was once durable and can't be read back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    pub file: PathBuf,
    /// The position at which the corruption starts.
    pub offset: u64,
    pub kind: DamageKind,
    pub reason: String,
}

/// The part of the WAL that is corrupt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DamageKind {
    /// The segment header. Nothing in the file can be trusted.
    Header,
    /// A frame that was fsynced.
    Frame,
    /// A footer. The frames may be intact.
    Footer,
    /// A required file or required entries are missing.
    Missing,
}

/// Reads the whole WAL in `dir` and reports its contents. Changes nothing.
///
/// An error means that the directory can't be read at all. Corruption and unreadable files are part of the report.
pub fn inspect(disk: &dyn Disk, dir: &Path) -> Result<Report, Error> {
    let mut report = Report::default();
    let mut catalog = Catalog::default();
    // After the first corruption, replaying further records would not give the real log.
    let mut is_intact = true;
    let repair_headers = false;
    let opened = open_all(disk, dir, &mut report, repair_headers)?;
    let marker = SegmentMarker::of(&disk.list(dir).map_err(|source| Error::io("list", dir, source))?);
    for (at, (path, file, header)) in opened.iter().enumerate() {
        let next_frame = opened.get(at + 1).map(|(.., header)| header.first_frame);
        let before = report.damage.len();
        let table = match inspect_segment(
            path,
            file,
            header,
            next_frame.max(Some(marker.synced_end(header))),
            &mut report,
        ) {
            Err(error) => {
                let reason = read_error_reason(error)?;
                if at + 1 == opened.len() && report.unread.is_none() {
                    report.unread = Some(path.clone());
                }
                report.damage.push(Damage { file: path.clone(), offset: 0, kind: DamageKind::Frame, reason });
                SegmentTable::default()
            }
            Ok(table) => table,
        };
        if is_intact && let Err(reason) = catalog.apply_summary(&table.seal(0).1, header.sequence) {
            report.damage.push(Damage { file: path.clone(), offset: 0, kind: DamageKind::Frame, reason });
        }
        is_intact &= report.damage.len() == before;
    }
    if is_intact && let Err(reason) = catalog.check() {
        report.damage.push(Damage { file: dir.to_owned(), offset: 0, kind: DamageKind::Missing, reason });
    }
    let tails = crate::tail::Tails::recovered(&catalog, 0);
    report.shards = tails.shards().into_iter().map(|shard| (shard, tails.state(shard))).collect();
    Ok(report)
}

/// Passes every record of every valid frame to `visit` in write order, even if the WAL is corrupt. Changes nothing.
///
/// Frames after a corrupt frame are visited too, so the records may have gaps. Intact entries of corrupt frames are also included. `visit`
/// receives the file, the record's position and the record.
pub fn salvage(
    disk: &dyn Disk,
    dir: &Path,
    visit: &mut dyn FnMut(&Path, u64, Record) -> Result<(), Error>,
) -> Result<(), Error> {
    let repair_headers = true;
    for (path, file, header) in open_all(disk, dir, &mut Report::default(), repair_headers)? {
        let len = file.len().map_err(|source| Error::io("get the size of", &path, source))?;
        let scanned = segment::scan_all(&file, &path, &header, len, &mut |frame, valid| {
            if valid { visit_records(frame, &path, visit) } else { visit_entries(frame, &path, visit) }
        });
        // Treat a read error like corruption, and continue with the next segment.
        if let Err(error) = scanned {
            read_error_reason(error)?;
        }
    }
    Ok(())
}

/// Converts a read error into a reason for the report, and passes any other error through.
pub(crate) fn read_error_reason(error: Error) -> Result<String, Error> {
    match error {
        Error::Io { action: "read", source, .. } => Ok(format!("cannot read the file: {source}")),
        error => Err(error),
    }
}

pub(crate) fn visit_records(
    frame: &Frame,
    path: &Path,
    visit: &mut dyn FnMut(&Path, u64, Record) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut at = 0;
    while at < frame.body.len() {
        // The frame's checksum is valid, so this is a record of an unknown kind. Skip the rest of the frame.
        let Ok((record, len)) = decode_record(&frame.body[at..]) else { return Ok(()) };
        visit(path, frame.position_of(at), record.to_record(&frame.body))?;
        at += len;
    }
    Ok(())
}

/// Visits the entries of a corrupt frame whose own checksums are valid.
///
/// Other records are skipped. An entry carries its id, so the caller can check whether it continues the log. A truncation or a vote in a
/// corrupt frame could be stale data from an earlier use of the file.
fn visit_entries(
    frame: &Frame,
    path: &Path,
    visit: &mut dyn FnMut(&Path, u64, Record) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut at = 0;
    while let Some(rest) = frame.body.get(at..)
        && let Some((length, _)) = rest.split_first_chunk::<4>()
    {
        if let Ok((record @ RecordView::Entry { .. }, _)) = decode_record(rest) {
            visit(path, frame.position_of(at), record.to_record(&frame.body))?;
        }
        at = at.saturating_add(segment::record_len(u32::from_le_bytes(*length)));
    }
    Ok(())
}

/// Opens the segments whose headers are valid, and reports the others as corrupt. With `repair_headers`, a segment whose header has one
/// flipped bit is returned too, with the repaired header.
pub(crate) fn open_all(
    disk: &dyn Disk,
    dir: &Path,
    report: &mut Report,
    repair_headers: bool,
) -> Result<Vec<(PathBuf, File, SegmentHeader)>, Error> {
    let names = disk.list(dir).map_err(|source| Error::io("list", dir, source))?;
    let mut opened = Vec::new();
    let mut expected = None;
    let mut last = None;
    for sequence in names.iter().filter_map(|name| segment::sequence_of(name)) {
        let path = segment::path(dir, sequence);
        if expected.is_some_and(|expected| expected != sequence) {
            let reason = format!("the segments before {sequence} are missing");
            report.damage.push(Damage { file: path.clone(), offset: 0, kind: DamageKind::Missing, reason });
        }
        expected = Some(sequence + 1);
        last = Some(sequence);
        report.unread = None;
        let file = disk.open_read(&path).map_err(|source| Error::io("open", &path, source))?;
        match segment::read_header(&file, &path) {
            Ok(header) => opened.push((path, file, header)),
            Err(error @ (Error::Corrupt { .. } | Error::Foreign { .. })) => {
                let reason = match error {
                    Error::Corrupt { reason, .. } => reason,
                    other => other.to_string(),
                };
                let damage = Damage { file: path.clone(), offset: 0, kind: DamageKind::Header, reason };
                report.damage.push(damage);
                match segment::repair_header(&file, &path) {
                    Some(header) if repair_headers => opened.push((path, file, header)),
                    Some(_) => {}
                    None => report.unread = Some(path),
                }
            }
            Err(error) => {
                let reason = read_error_reason(error)?;
                report.unread = Some(path.clone());
                report.damage.push(Damage { file: path, offset: 0, kind: DamageKind::Header, reason });
            }
        }
    }
    let marker = SegmentMarker::of(&names);
    if let Some(reason) = marker.missing_after(last) {
        let file = marker.segment(dir);
        report.unread = Some(file.clone());
        report.damage.push(Damage { file, offset: 0, kind: DamageKind::Missing, reason });
    }
    Ok(opened)
}

fn inspect_segment(
    path: &Path,
    file: &File,
    header: &SegmentHeader,
    next_frame: Option<u64>,
    report: &mut Report,
) -> Result<SegmentTable, Error> {
    let len = file.len().map_err(|source| Error::io("get the size of", path, source))?;
    let footer = segment::read_footer(file, path, header, len)?;
    let frames_end = footer.as_ref().map_or(len, |footer| footer.trailer.footer_at);
    let mut table = SegmentTable::default();
    let mut replay_error = None;
    let scan = segment::scan(file, path, header, frames_end, &mut |frame| {
        if replay_error.is_none() {
            replay_error = segment::fold(frame, path, &mut table).err();
        }
        Ok(())
    })?;
    let mut damage =
        |offset, kind, reason| report.damage.push(Damage { file: path.to_owned(), offset, kind, reason });
    if let Some(Error::Corrupt { offset, reason, .. }) = replay_error {
        damage(offset, DamageKind::Frame, reason);
    }
    let sealed_end = footer.as_ref().map_or(0, |footer| footer.trailer.end_frame);
    let synced_end = next_frame.unwrap_or(0).max(sealed_end).max(scan.synced_through.saturating_add(1));
    let reason = match &scan.tail {
        ScanEnd::Broken(reason) => reason.clone(),
        ScanEnd::Clean => format!("frame {} is missing", scan.end_frame),
    };
    if scan.end_frame < synced_end {
        damage(scan.end, DamageKind::Frame, format!("{reason}, although it was fsynced"));
    } else if scan.tail != ScanEnd::Clean && footer.is_err() {
        report.cut = Some(TailCut {
            file: path.to_owned(),
            offset: scan.end,
            reason,
            unreachable_frames: scan.unreachable,
        });
    }
    if let Ok(footer) = &footer {
        inspect_pages(path, file, footer, report)?;
    }
    report.segments.push(SegmentReport {
        path: path.to_owned(),
        sequence: header.sequence,
        id: header.id,
        node: header.node,
        created: header.created,
        bytes: len,
        sealed: footer.is_ok(),
        frames: header.first_frame..scan.end_frame,
        good_through: scan.end,
        ranges: table.ranges(),
    });
    Ok(table)
}

fn inspect_pages(path: &Path, file: &File, footer: &Footer, report: &mut Report) -> Result<(), Error> {
    let Summary(shards) = &footer.summary;
    for run in shards.values().flat_map(|summary| &summary.runs) {
        let length = usize::try_from(run.page_len).unwrap_or(usize::MAX);
        let reason = match segment::read(file, path, length, run.page_at) {
            Ok(bytes) => decode_page(&bytes, run).err().map(|cause| cause.to_string()),
            Err(Error::Corrupt { reason, .. }) => Some(reason),
            Err(error) => return Err(error),
        };
        if let Some(reason) = reason {
            let damage =
                Damage { file: path.to_owned(), offset: run.page_at, kind: DamageKind::Footer, reason };
            report.damage.push(damage);
        }
    }
    Ok(())
}
