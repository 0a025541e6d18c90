//! Files with valid checksums and impossible contents.

use std::path::Path;

use duramen_types::Index;

use super::fixture::{DIR, entry, file, fresh, open, options, shard, write};
use crate::format::{HEADER_BYTES, SegmentHeader, Summary, TRAILER_BYTES, Trailer};
use crate::sim::SimDisk;
use crate::{Disk, inspect};

/// A WAL with one sealed segment, whose header, trailer and summary were modified by `change`. It holds entry 0 of term 1 and entries 1 to
/// 3 of term 2.
fn modified_wal(change: impl Fn(&mut SegmentHeader, &mut Trailer, &mut Summary)) -> SimDisk {
    let disk = SimDisk::new(1);
    let wal = fresh(&disk);
    write(&wal, [(0, 1), (1, 2), (2, 2), (3, 2)].map(|(index, term)| entry(0, index, term, 10)).into())
        .unwrap();
    wal.shutdown().unwrap();
    let file = disk.open(&file(1)).unwrap();
    let mut head = [0; HEADER_BYTES];
    let mut end = [0; TRAILER_BYTES];
    let at = file.len().unwrap() - TRAILER_BYTES as u64;
    file.read_exact_at(&mut head, 0).unwrap();
    file.read_exact_at(&mut end, at).unwrap();
    let mut header = SegmentHeader::decode(&head).unwrap();
    let mut trailer = Trailer::decode(&end, header.id, at).unwrap();
    let mut summary = vec![0; trailer.summary_len as usize];
    file.read_exact_at(&mut summary, trailer.summary_at).unwrap();
    let mut summary = Summary::decode(&summary).unwrap();
    change(&mut header, &mut trailer, &mut summary);
    trailer.summary_crc = crc32fast::hash(&summary.encode());
    file.write_all_at(&summary.encode(), trailer.summary_at).unwrap();
    file.write_all_at(&header.encode(), 0).unwrap();
    file.write_all_at(&trailer.encode(header.id, at), at).unwrap();
    disk
}

#[test]
fn segment_with_max_frame_number_is_rejected() {
    let disk = modified_wal(|header, trailer, _| {
        header.first_frame = u64::MAX;
        trailer.first_frame = u64::MAX;
        trailer.end_frame = u64::MAX;
    });
    assert!(!inspect(&disk, Path::new(DIR)).unwrap().is_sound());
    open(&disk, options(), 2).unwrap_err();
}

#[test]
fn footer_with_max_end_frame_is_rebuilt_from_the_frames() {
    let disk = modified_wal(|_, trailer, _| trailer.end_frame = u64::MAX);
    assert!(inspect(&disk, Path::new(DIR)).unwrap().is_sound());
    let (wal, _) = open(&disk, options(), 2).unwrap();
    write(&wal, vec![entry(0, 4, 2, 10)]).unwrap();
}

#[test]
fn file_with_max_number_in_its_name_is_ignored() {
    let disk = modified_wal(|_, _, _| {});
    for name in ["18446744073709551615.wal", "spare-18446744073709551615"] {
        let file = disk.create(&Path::new(DIR).join(name)).unwrap();
        file.set_len(options().segment_bytes).unwrap();
    }
    assert!(inspect(&disk, Path::new(DIR)).unwrap().is_sound());
    let (wal, _) = open(&disk, options(), 2).unwrap();
    write(&wal, vec![entry(0, 4, 2, 10)]).unwrap();
}

#[test]
fn row_page_of_another_run_fails_instead_of_looping() {
    let disk = modified_wal(|_, _, summary| {
        let runs = &mut summary.0.get_mut(&shard(0)).unwrap().runs;
        runs[1].page_at = runs[0].page_at;
    });
    let (wal, _) = open(&disk, options(), 2).unwrap();
    let read = |first, end| wal.entries(shard(0), Index::new(first)..Index::new(end), 1000);
    read(0, 1).unwrap();
    read(2, 4).unwrap_err();
}
