//! WAL recovery: finds the valid prefix of the WAL and makes it durable before the WAL is used.
//!
//! Nothing is changed until everything has been checked. Then leftover files are removed, and the valid frames of an unsealed segment are
//! rewritten and fsynced under a new segment id. The rewrite is needed because data that is readable from the page cache after a crash may
//! not be on the disk.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use duramen_types::{Clock, SegmentId};

use crate::catalog::{Catalog, Segment, SegmentIndex};
use crate::disk::{Disk, File};
use crate::format::{BLOCK, FRAME_HEADER_BYTES, FrameHeader, HEADER_BYTES, SegmentHeader};
use crate::segment::{Scan, ScanEnd};
use crate::segment_marker::SegmentMarker;
use crate::space::SEGMENT_OVERHEAD;
use crate::spare::Spare;
use crate::sync_mark::{self, SyncMark, SyncMarkPolicy, TailState, TailStatus};
use crate::table::SegmentTable;
use crate::{Error, SegmentIdSource, WalOptions, durable, segment};

/// What recovery found and did.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// The number of non-empty segments.
    pub segments: usize,
    /// The total size of their files in bytes.
    pub bytes: u64,
    /// Frames that were read one by one, because their segment was not sealed.
    pub frames_scanned: u64,
    /// The data that was truncated after the last valid frame, if any: a torn write, or a corrupted last frame.
    pub cut: Option<TailCut>,
    /// The sequence numbers of the segments whose valid frames were rewritten.
    pub rewritten: Vec<u64>,
    /// The names of the leftover files that were removed.
    pub removed: Vec<String>,
}

/// The unsynced tail of the WAL, which recovery truncated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TailCut {
    pub file: PathBuf,
    /// The position at which the WAL now ends.
    pub offset: u64,
    /// Why the frame there is not valid.
    pub reason: String,
    /// The number of valid frames after that position, which were lost too.
    pub unreachable_frames: u64,
}

/// A recovered WAL that is ready for writes.
#[derive(Debug)]
pub(crate) struct RecoveryResult {
    pub(crate) catalog: Catalog,
    pub(crate) spares: Vec<Spare>,
    pub(crate) next_sequence: u64,
    pub(crate) next_frame: u64,
    pub(crate) segment_marker: SegmentMarker,
    pub(crate) report: RecoveryReport,
    /// Acknowledged frames may be missing from the end.
    pub(crate) is_suspect: bool,
    /// The sync mark was flagged as exact.
    pub(crate) was_mark_exact: bool,
}

/// A segment file that recovery has examined.
struct SegmentFile {
    path: PathBuf,
    file: File,
    len: u64,
    header: SegmentHeader,
    state: SegmentContents,
}

enum SegmentContents {
    Sealed {
        summary: crate::format::Summary,
        end_frame: u64,
    },
    /// The footer is missing or invalid, so the frames were scanned.
    Scanned {
        table: SegmentTable,
        scan: Scan,
    },
}

impl SegmentFile {
    fn end_frame(&self) -> u64 {
        match &self.state {
            SegmentContents::Sealed { end_frame, .. } => *end_frame,
            SegmentContents::Scanned { scan, .. } => scan.end_frame,
        }
    }
}

/// Recovers the WAL in `dir`, which is created if it doesn't exist.
pub(crate) fn recover(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    options: &WalOptions,
    policy: SyncMarkPolicy,
    clock: &dyn Clock,
    ids: &mut SegmentIdSource,
) -> Result<RecoveryResult, Error> {
    disk.create_dir(dir).map_err(|source| Error::io("create", dir, source))?;
    let names = disk.list(dir).map_err(|source| Error::io("list", dir, source))?;
    let mut report = RecoveryReport::default();
    let found = examine_segments(disk, dir, &names, options)?;
    let mut catalog = Catalog::default();
    for segment in &found {
        let sequence = segment.header.sequence;
        let applied = match &segment.state {
            SegmentContents::Sealed { summary, .. } => catalog.apply_summary(summary, sequence),
            SegmentContents::Scanned { table, .. } => catalog.apply_summary(&table.seal(0).1, sequence),
        };
        applied.map_err(|why| Error::corrupt(&segment.path, 0, why))?;
    }
    catalog.check().map_err(|reason| Error::Incomplete { dir: dir.to_owned(), reason })?;
    let mark = (policy == SyncMarkPolicy::Verify).then(|| SyncMark::load(&**disk, dir));
    let is_tail_suspect = mark.map_or(Ok(false), |mark| check_tail(dir, &mark, found.last()))?;
    let was_suspect = mark.is_some() && sync_mark::has_suspect_flag(&names);

    // All checks passed. From here on files are changed, and a power cut at any step recovers to the same WAL.
    for name in names.iter().filter(|name| name.ends_with(durable::TEMPORARY_SUFFIX)) {
        let path = dir.join(name);
        disk.remove(&path).map_err(|source| Error::io("remove", &path, source))?;
        report.removed.push(name.clone());
    }
    if is_tail_suspect && !was_suspect {
        sync_mark::set_suspect_flag(&**disk, dir)?;
    }
    let mut spares = open_spares(disk, dir, &names, options, &mut report)?;
    free_space_for_rewrite(disk, dir, &found, &mut spares, &mut report)?;
    let mut next_sequence = found.first().map_or(1, |first| first.header.sequence);
    let mut next_frame = found.first().map_or(1, |first| first.header.first_frame);
    for segment in found {
        let sequence = segment.header.sequence;
        if let SegmentContents::Scanned { scan, .. } = &segment.state {
            report.frames_scanned += scan.end_frame - segment.header.first_frame;
            if let ScanEnd::Broken(reason) = &scan.tail {
                report.cut = Some(TailCut {
                    file: segment.path.clone(),
                    offset: scan.end,
                    reason: reason.clone(),
                    unreachable_frames: scan.unreachable,
                });
            }
            if scan.end == BLOCK {
                durable::remove_file(&**disk, &segment.path)
                    .map_err(|source| Error::io("remove", &segment.path, source))?;
                report
                    .removed
                    .extend(segment.path.file_name().map(|name| name.to_string_lossy().into_owned()));
                continue;
            }
            report.rewritten.push(sequence);
        }
        next_sequence = sequence + 1;
        next_frame = segment.end_frame();
        let finalized = finalize_segment(disk, segment, options, clock, ids)?;
        report.segments += 1;
        report.bytes += finalized.bytes;
        catalog.segments.insert(sequence, finalized);
    }
    Ok(RecoveryResult {
        catalog,
        spares,
        next_sequence,
        next_frame,
        segment_marker: SegmentMarker::of(&names),
        report,
        is_suspect: is_tail_suspect || was_suspect,
        was_mark_exact: mark.is_some_and(|mark| mark.is_exact),
    })
}

/// Whether the end of the WAL is suspect; an error if fsynced frames are missing from it.
fn check_tail(dir: &Path, mark: &SyncMark, last: Option<&SegmentFile>) -> Result<bool, Error> {
    let frame = last.map_or(0, |last| last.end_frame().saturating_sub(1));
    let mut tail = TailState { frame, synced_through: frame, is_cut: false, unsealed: None };
    let mut end = last.map_or(0, |last| last.len);
    if let Some(SegmentFile { state: SegmentContents::Scanned { scan, .. }, header, len, .. }) = last {
        tail.synced_through = scan.synced_through.max(header.first_frame.saturating_sub(1));
        tail.is_cut = scan.tail != ScanEnd::Clean;
        tail.unsealed = Some((header.sequence, *len));
        end = scan.end;
    }
    match mark.classify(&tail) {
        TailStatus::Intact => Ok(false),
        TailStatus::Suspect => Ok(true),
        TailStatus::Lost => {
            let reason = format!("the WAL ends at frame {frame}, but frame {} was fsynced", mark.frame);
            Err(match last {
                Some(last) => Error::corrupt(&last.path, end, reason),
                None => Error::Incomplete { dir: dir.to_owned(), reason },
            })
        }
    }
}

/// Reads every segment's header and footer, and the frames of unsealed segments. Changes nothing.
fn examine_segments(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    names: &[String],
    options: &WalOptions,
) -> Result<Vec<SegmentFile>, Error> {
    let sequences: Vec<u64> = names.iter().filter_map(|name| segment::sequence_of(name)).collect();
    if let Some(pair) = sequences.windows(2).find(|pair| pair[1] != pair[0] + 1) {
        let reason = format!("segments {} to {} are missing", pair[0] + 1, pair[1] - 1);
        return Err(Error::Incomplete { dir: dir.to_owned(), reason });
    }
    let segment_marker = SegmentMarker::of(names);
    if let Some(reason) = segment_marker.missing_after(sequences.last().copied()) {
        return Err(Error::Incomplete { dir: dir.to_owned(), reason });
    }
    let mut opened = Vec::new();
    for sequence in sequences {
        let path = segment::path(dir, sequence);
        let file = disk.open(&path).map_err(|source| Error::io("open", &path, source))?;
        let len = file.len().map_err(|source| Error::io("get the size of", &path, source))?;
        let header = segment::read_header(&file, &path)?;
        if header.sequence != sequence {
            return Err(Error::corrupt(
                &path,
                0,
                format!("its header identifies it as segment {}", header.sequence),
            ));
        }
        if header.node != options.node {
            let reason = format!("it belongs to node {}, but this is node {}", header.node, options.node);
            return Err(Error::Foreign { file: path, reason });
        }
        opened.push((path, file, len, header));
    }
    let mut found = Vec::new();
    let mut following =
        opened.iter().skip(1).map(|(.., header)| header.first_frame).collect::<Vec<_>>().into_iter();
    for (path, file, len, header) in opened {
        let state = examine_segment(&file, &path, &header, len, following.next(), segment_marker)?;
        found.push(SegmentFile { path, file, len, header, state });
    }
    Ok(found)
}

/// Reads one segment. `next_frame` is the first frame of the following segment, if there is one.
fn examine_segment(
    file: &File,
    path: &Path,
    header: &SegmentHeader,
    len: u64,
    next_frame: Option<u64>,
    segment_marker: SegmentMarker,
) -> Result<SegmentContents, Error> {
    let why_unsealed = match segment::read_footer(file, path, header, len)? {
        Ok(footer) => {
            let end_frame = footer.trailer.end_frame;
            if footer.trailer.first_frame != header.first_frame
                || next_frame.is_some_and(|next| next != end_frame)
            {
                let reason =
                    format!("its frames end at {end_frame}, but the next segment starts at {next_frame:?}");
                return Err(Error::corrupt(path, footer.trailer.footer_at, reason));
            }
            return Ok(SegmentContents::Sealed { summary: footer.summary, end_frame });
        }
        Err((_, cause @ duramen_types::DecodeError::Version { .. })) => {
            return Err(Error::undecodable(path, 0, &cause));
        }
        Err((position, cause)) => (position, cause),
    };
    let mut table = SegmentTable::default();
    let scan = segment::scan(file, path, header, len, &mut |frame| segment::fold(frame, path, &mut table))?;
    // A following segment, or a later frame, proves that these frames were fsynced.
    let proven_end = next_frame.unwrap_or(0).max(segment_marker.synced_end(header));
    let synced_end = proven_end.max(scan.synced_through.saturating_add(1));
    if scan.end_frame < synced_end {
        let reason = match scan.tail {
            ScanEnd::Broken(reason) => reason,
            ScanEnd::Clean => format!("frame {} is missing", scan.end_frame),
        };
        return Err(Error::corrupt(path, scan.end, format!("{reason}, although it was fsynced")));
    }
    if next_frame.is_some_and(|next| next != scan.end_frame) {
        let (position, cause) = why_unsealed;
        return Err(Error::corrupt(
            path,
            position,
            format!("{cause}, and its frames overlap the next segment's"),
        ));
    }
    Ok(SegmentContents::Scanned { table, scan })
}

/// Prepares a segment for the running WAL. An unsealed segment is rewritten and sealed first.
fn finalize_segment(
    disk: &Arc<dyn Disk>,
    found: SegmentFile,
    options: &WalOptions,
    clock: &dyn Clock,
    ids: &mut SegmentIdSource,
) -> Result<Segment, Error> {
    let SegmentFile { path, file, len, header, state } = found;
    let (table, scan) = match state {
        SegmentContents::Sealed { summary, end_frame } => {
            let index = SegmentIndex::Sealed(summary);
            return Ok(Segment { header, path, file, bytes: len, end_frame, index });
        }
        SegmentContents::Scanned { table, scan } => (table, scan),
    };
    let id: SegmentId = ids();
    let new_header =
        SegmentHeader { id, node: options.node, created: clock.now(), recycled: false, ..header };
    let temporary = durable::temporary_path(&path);
    let copy = durable::create_over(&**disk, &temporary)
        .map_err(|source| Error::io("create", &temporary, source))?;
    let mut block = new_header.encode().to_vec();
    block.resize(usize::try_from(BLOCK).unwrap_or(HEADER_BYTES), 0);
    copy.write_all_at(&block, 0).map_err(|source| Error::io("write the header of", &temporary, source))?;
    // A file that was still growing may end in the padding of its last frame.
    segment::scan(&file, &path, &header, scan.end.min(len), &mut |frame| {
        // The rename follows the fsync, so the whole file is durable once it has its final name.
        let head = FrameHeader { synced_through: scan.end_frame - 1, ..frame.header };
        let mut bytes = Vec::with_capacity(usize::try_from(head.size()).unwrap_or(FRAME_HEADER_BYTES));
        bytes.extend_from_slice(&head.encode(id, frame.position));
        bytes.extend_from_slice(&frame.body);
        bytes.resize(usize::try_from(head.size()).unwrap_or(bytes.len()), 0);
        copy.write_all_at(&bytes, frame.position).map_err(|source| Error::io("write to", &temporary, source))
    })?;
    let (summary, bytes) = segment::seal(&copy, &temporary, &new_header, &table, scan.end, scan.end_frame)?;
    durable::publish_segment(&**disk, &temporary, &path)?;
    let index = SegmentIndex::Sealed(summary);
    Ok(Segment { header: new_header, path, file: copy, bytes, end_frame: scan.end_frame, index })
}

/// Opens the existing spare files, and removes those that are incomplete or surplus.
fn open_spares(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    names: &[String],
    options: &WalOptions,
    report: &mut RecoveryReport,
) -> Result<Vec<Spare>, Error> {
    let mut spares = Vec::new();
    for number in names.iter().filter_map(|name| segment::spare_number_of(name)) {
        let path = segment::spare_path(dir, number);
        let file = match disk.open(&path) {
            // Another WAL instance in this process was just dropped and removed the file.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            file => file.map_err(|source| Error::io("open", &path, source))?,
        };
        let bytes = file.len().map_err(|source| Error::io("get the size of", &path, source))?;
        if bytes >= options.segment_bytes && bytes % BLOCK == 0 && spares.len() < options.max_spares() {
            // Whether the file was recycled is no longer known, so assume that it was.
            spares.push(Spare { number, path, file, bytes, preallocated: true, recycled: true });
        } else {
            remove_spare(disk, &path, number, report)?;
        }
    }
    Ok(spares)
}

/// Removes spare files until there is enough free space to rewrite the unsealed segments. Recovery must not fail on a full disk while the
/// WAL's own spares hold the space that it needs.
fn free_space_for_rewrite(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    found: &[SegmentFile],
    spares: &mut Vec<Spare>,
    report: &mut RecoveryReport,
) -> Result<(), Error> {
    let unsealed = found.iter().filter_map(|segment| match &segment.state {
        SegmentContents::Scanned { scan, table } if scan.end > BLOCK => {
            Some(scan.end + table.seal(0).0.len() as u64 + SEGMENT_OVERHEAD)
        }
        SegmentContents::Scanned { .. } | SegmentContents::Sealed { .. } => None,
    });
    // Segments are rewritten one at a time and each copy replaces its original, so only the largest matters.
    let Some(needed) = unsealed.max() else { return Ok(()) };
    while !spares.is_empty() {
        if disk.available(dir).map_err(|source| Error::io("get the free space of", dir, source))? >= needed {
            break;
        }
        let Some(Spare { path, number, .. }) = spares.pop() else { break };
        remove_spare(disk, &path, number, report)?;
    }
    Ok(())
}

fn remove_spare(
    disk: &Arc<dyn Disk>,
    path: &Path,
    number: u64,
    report: &mut RecoveryReport,
) -> Result<(), Error> {
    disk.remove(path).map_err(|source| Error::io("remove", path, source))?;
    report.removed.push(format!("spare-{number}"));
    Ok(())
}
