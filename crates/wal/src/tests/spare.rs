//! Tests of preallocating files while the WAL is in use.

use std::thread;
use std::time::Duration;

use duramen_types::{Clock as _, SystemClock};

use super::fixture::{all, drive, entry, fresh, id, open, options, shard, write};
use crate::sim::SimDisk;
use crate::space::SpaceAccount;
use crate::spare::{self, LARGE_FRAME_PAUSE, Preallocation};
use crate::stats::add;
use crate::{Error, Record, WalOptions};

/// Large enough for several chunks.
const BYTES: u64 = 1 << 20;

fn spares(disk: &SimDisk) -> usize {
    disk.files().iter().filter(|path| path.to_string_lossy().contains("spare-")).count()
}

#[test]
fn chunked_preallocation_zeroes_the_whole_file() {
    let operations = [1, 2].map(|seed| {
        let disk = SimDisk::new(seed);
        let wal = fresh(&disk);
        let before = disk.operations();
        let spare = spare::prepare(wal.shared(), BYTES, Preallocation::Chunked).unwrap();
        let operations = disk.operations() - before;
        assert!(spare.preallocated);
        let content = disk.content(&spare.path).unwrap();
        assert_eq!(content.len() as u64, BYTES);
        assert!(content.iter().all(|byte| *byte == 0));
        operations
    });
    assert_eq!(operations[0], operations[1] + 3, "past the page cache one fsync is enough for four pieces");
}

#[test]
fn preallocation_pauses_during_large_frames() {
    let disk = SimDisk::new(1);
    let wal = fresh(&disk);
    let shared = wal.shared();
    // Stall the fsync of the first chunk.
    disk.hold_syncs(&shared.dir);
    thread::scope(|scope| {
        let preparing = scope.spawn(|| spare::prepare(shared, BYTES, Preallocation::Chunked));
        while disk.held_syncs() == 0 {
            thread::yield_now();
        }
        add(&shared.counters.frames, 1);
        add(&shared.counters.frame_bytes, 1 << 20);
        let clock = SystemClock::new();
        disk.release_syncs();
        // Once the WAL is idle, preallocation resumes, whatever the size of the earlier frames.
        assert!(preparing.join().unwrap().unwrap().preallocated);
        assert!(clock.monotonic() >= LARGE_FRAME_PAUSE, "each byte of such a log is written twice");
    });
}

#[test]
fn preallocation_yields_to_the_writer_only_while_it_is_ahead() {
    let wal = fresh(&SimDisk::new(1));
    let mut space = SpaceAccount::new();
    space.opened(&spare::prepare(wal.shared(), BYTES, Preallocation::Off).unwrap());
    space.wrote(0, BYTES / 2, BYTES);
    for (percent, is_writer_active, millis) in [(49, true, 0), (51, true, 3), (60, true, 30), (60, false, 3)]
    {
        let pause =
            spare::chunk_pause(&space, BYTES * percent / 100, BYTES, Duration::ZERO, is_writer_active);
        assert_eq!(pause.as_millis(), millis, "{percent}% of the spare");
    }
}

#[test]
fn small_frames_leave_a_growing_segment_for_a_spare() {
    let disk = SimDisk::new(1);
    let options = WalOptions { segment_bytes: BYTES, max_frame_bytes: BYTES / 4, ..options() };
    let (wal, _) = open(&disk, options.clone(), 1).unwrap();
    // Each step adds a spare or not, writes an entry of some size, and expects a number of segments.
    let steps = [
        (Some(Preallocation::Off), 100, 1),
        (None, 100, 1),
        (Some(Preallocation::Immediate), 200_000, 1),
        (None, 100, 2),
        (Some(Preallocation::Immediate), 100, 2),
    ];
    for (index, (mode, size, segments)) in (0..).zip(steps) {
        let spare = mode.map(|mode| spare::prepare(wal.shared(), BYTES, mode).unwrap());
        wal.shared().state.lock().spares.extend(spare);
        write(&wal, vec![entry(1, index, 1, size)]).unwrap();
        assert_eq!(wal.segments().len(), segments, "step {index}");
    }
    disk.kill();
    assert_eq!(all(&open(&disk, options, 2).unwrap().0, 1).len(), steps.len());
}

#[test]
fn stop_aborts_preallocation_and_restart_removes_the_file() {
    let disk = SimDisk::new(1);
    let options = || WalOptions { segment_bytes: BYTES, ..options() };
    let (wal, _) = open(&disk, options(), 1).unwrap();
    wal.shared().state.lock().stop_threads = true;
    let error = spare::prepare(wal.shared(), BYTES, Preallocation::Chunked).unwrap_err();
    assert!(matches!(error, Error::Closed), "{error}");
    assert_eq!(spares(&disk), 1);
    drop(wal);
    let (_wal, report) = open(&disk, options(), 2).unwrap();
    assert_eq!((spares(&disk), report.removed.len()), (0, 1), "{report:?}");
}

#[test]
fn preallocation_aborts_if_a_recycled_spare_exists() {
    let disk = SimDisk::new(1);
    let wal = fresh(&disk);
    for index in 0..100 {
        write(&wal, vec![entry(1, index, 1, 2000)]).unwrap();
    }
    write(&wal, vec![Record::Purged { shard: shard(1), id: id(98, 1) }]).unwrap();
    drive(&wal);
    let before = spares(&disk);
    assert!(before >= options().spare_files);
    spare::prepare(wal.shared(), BYTES, Preallocation::Chunked).unwrap_err();
    assert_eq!(spares(&disk), before);
}

#[test]
fn preallocation_does_not_use_the_reserve() {
    let disk = SimDisk::new(1);
    let options = WalOptions { reserve_bytes: 8 << 20, ..options() };
    let (wal, _) = open(&disk, options.clone(), 1).unwrap();
    // The file alone would fit, but not together with the reserve.
    disk.set_capacity(disk.used() + options.reserve_bytes + (5 << 20));
    let error = spare::prepare(wal.shared(), 8 << 20, Preallocation::Chunked).unwrap_err();
    assert!(matches!(error, Error::DiskFull { .. }), "{error}");
    assert_eq!(spares(&disk), 0, "what was begun is given back");
}

#[test]
fn preallocation_leaves_the_space_of_admitted_entries() {
    let disk = SimDisk::new(1);
    let options = WalOptions { reserve_bytes: 8 << 20, ..options() };
    let (wal, _) = open(&disk, options.clone(), 1).unwrap();
    disk.set_capacity(disk.used() + options.reserve_bytes + (8 << 20));
    let reservation = wal.reserve(3 << 20, crate::Keep::All).unwrap();
    // An unfinished file is of no use to the writer, which would then write these entries to the reserve.
    let error = spare::prepare(wal.shared(), 6 << 20, Preallocation::Chunked).unwrap_err();
    assert!(matches!(error, Error::DiskFull { .. }), "{error}");
    drop(reservation);
    spare::prepare(wal.shared(), 6 << 20, Preallocation::Chunked).unwrap();
}

#[test]
fn recovery_on_a_full_disk_removes_spares_for_space() {
    let disk = SimDisk::new(1);
    let wal = fresh(&disk);
    for index in 0..100 {
        write(&wal, vec![entry(1, index, 1, 2000)]).unwrap();
    }
    write(&wal, vec![Record::Purged { shard: shard(1), id: id(98, 1) }]).unwrap();
    drive(&wal);
    write(&wal, vec![entry(1, 100, 1, 2000)]).unwrap();
    assert_eq!(spares(&disk), 2);
    disk.kill();
    disk.set_capacity(disk.used());
    // Recovery must rewrite the last segment while the original file still exists.
    let (wal, report) = open(&disk, options(), 2).unwrap();
    assert_eq!((report.rewritten.len(), all(&wal, 1).len()), (1, 2), "{report:?}");
    assert!(spares(&disk) < 2);
}
