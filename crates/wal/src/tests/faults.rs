//! Fault tests: failed fsyncs, full disks, flipped bits, missing files and invalid input.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use duramen_types::{Index, NodeId};
use parking_lot::Mutex;

use super::fixture::{DIR, all, drive, entry, file, fresh, id, open, options, shard, write};
use crate::sim::SimDisk;
use crate::{Disk, Error, Fsync, Keep, Progress, Record, WalOptions, inspect, salvage};

#[test]
fn failed_fsync_stops_the_wal_and_fails_pending_submissions() {
    let disk = SimDisk::new(1);
    let wal = fresh(&disk);
    write(&wal, vec![entry(1, 0, 1, 10)]).unwrap();
    disk.fail_sync_at(disk.operations());
    let outcomes = Arc::new(Mutex::new(Vec::new()));
    for index in 1..4 {
        let outcomes = outcomes.clone();
        let records = vec![entry(1, index, 1, 6000)];
        wal.submit(records, Box::new(move |result| outcomes.lock().push((index, result.unwrap_err()))));
    }
    assert!(matches!(wal.drive(), Err(Error::Io { action: "fsync", .. })));
    let outcomes = outcomes.lock();
    assert_eq!(outcomes.iter().map(|(index, _)| *index).collect::<Vec<_>>(), [1, 2, 3], "in order");
    assert!(
        outcomes
            .iter()
            .all(|(_, error)| matches!(error, Error::Stopped { .. }) && error.may_have_had_effect())
    );
    // A second fsync would succeed, but the dropped data would still be lost.
    assert!(matches!(write(&wal, vec![entry(1, 4, 1, 10)]), Err(Error::Stopped { .. })));
    assert!(wal.failure().is_some());
    assert!(wal.drive().is_err());
    drop(wal);
    disk.power_cut();
    // Part of the failed frame may have reached the disk.
    assert!(!all(&open(&disk, options(), 2).unwrap().0, 1).is_empty());
}

/// The archiver calls `sync` so that it never uploads entries that a power cut could lose.
#[test]
fn sync_keeps_failing_after_a_failed_fsync() {
    let disk = SimDisk::new(1);
    let options = WalOptions { fsync: Fsync::Interval(Duration::from_secs(1)), ..options() };
    let (wal, _) = open(&disk, options, 1).unwrap();
    write(&wal, vec![entry(1, 0, 1, 10)]).unwrap();
    disk.fail_sync_at(disk.operations());
    assert!(matches!(wal.sync(), Err(Error::Io { action: "fsync", .. })));
    assert!(wal.sync().is_err(), "the disk says yes now, to what it has dropped");
    assert_eq!(wal.log_state(shard(1)).flushed, Index::ZERO);
}

/// A start can fail on the fsync after a rename. The next start sees the renamed file and relies on it.
#[test]
fn entries_seen_after_open_survive_a_power_cut() {
    let unsynced = || WalOptions { fsync: Fsync::Interval(Duration::from_secs(1)), ..options() };
    for (seed, at) in (0..8).flat_map(|seed| (1..12).map(move |at| (seed, at))) {
        let disk = SimDisk::new(seed);
        let (wal, _) = open(&disk, unsynced(), 1).unwrap();
        write(&wal, vec![entry(1, 0, 1, 10)]).unwrap();
        drop(wal);
        disk.kill();
        disk.fail_sync_at(disk.operations() + at);
        drop(open(&disk, options(), 2));
        disk.kill();
        let found = all(&open(&disk, options(), 3).unwrap().0, 1);
        disk.power_cut();
        assert_eq!(all(&open(&disk, options(), 4).unwrap().0, 1), found, "seed {seed}, operation {at}");
    }
}

#[test]
fn full_disk_rejects_entries_but_accepts_votes_and_purges() {
    let disk = SimDisk::new(1);
    disk.set_capacity(300 * 1024);
    let options = || WalOptions { reserve_bytes: 128 * 1024, copy_forward_bytes: 0, ..options() };
    let (wal, _) = open(&disk, options(), 1).unwrap();
    let mut index = 0;
    let rejection = loop {
        match wal.reserve(2000, Keep::All) {
            Ok(reserved) => {
                write(&wal, vec![entry(1, index, 1, 2000)]).unwrap();
                drop(reserved);
                index += 1;
            }
            Err(error) => break error,
        }
        assert!(index < 1000, "it must fill up");
    };
    assert!(matches!(&rejection, Error::DiskFull { reserve: 131_072, .. }), "{rejection}");
    assert!(rejection.is_retryable() && !rejection.may_have_had_effect());
    assert!(wal.check_space().is_err() && wal.space().full);
    assert!(disk.available(Path::new(DIR)).unwrap() >= 128 * 1024 - 4096, "the reserve is whole");
    assert!(index > 20);
    assert_eq!(all(&wal, 1).len(), usize::try_from(index).unwrap(), "reads continue");
    for _ in 0..10 {
        write(&wal, vec![Record::Vote { shard: shard(1), bytes: "vote".into() }]).unwrap();
    }
    write(&wal, vec![Record::Purged { shard: shard(1), id: id(index - 1, 1) }]).unwrap();
    drive(&wal);
    for next in index..index + 20 {
        drop(wal.reserve(2000, Keep::All).unwrap());
        write(&wal, vec![entry(1, next, 1, 2000)]).unwrap();
    }
    drop(wal);
    disk.power_cut();
    assert_eq!(all(&open(&disk, options(), 2).unwrap().0, 1).len(), 20);
}

/// The `Keep` levels are rejected one after another, and no level uses the space that the next level needs.
#[test]
fn each_keep_level_leaves_its_part_of_the_reserve() {
    let disk = SimDisk::new(1);
    disk.set_capacity(1024 * 1024);
    let options = WalOptions { reserve_bytes: 512 * 1024, copy_forward_bytes: 0, ..options() };
    let (wal, _) = open(&disk, options, 1).unwrap();
    let mut index = 0;
    let mut left = Vec::new();
    for keep in [Keep::All, Keep::Half, Keep::Quarter, Keep::Eighth] {
        let before = index;
        while let Ok(reservation) = wal.reserve(100, keep) {
            write(&wal, vec![entry(1, index, 1, 100)]).unwrap();
            drop(reservation);
            index += 1;
            assert!(index < 1000, "it must fill up");
        }
        assert!(index >= before + 10, "{keep:?}: {} entries", index - before);
        assert!(wal.check_space().is_err() && wal.blocked().is_none());
        left.push(disk.available(Path::new(DIR)).unwrap() / 1024);
    }
    assert!(left[0] >= 480 && left[1] >= 240 && left[2] >= 112 && left[3] >= 48, "{left:?} KiB were left");
    write(&wal, vec![Record::Purged { shard: shard(1), id: id(index - 1, 1) }]).unwrap();
    drive(&wal);
    assert!(wal.shortage() == 0 && !wal.reserve(100, Keep::All).unwrap().is_tight());
}

#[test]
fn all_outstanding_reservations_can_be_written() {
    const SIZES: [usize; 5] = [100, 6000, 40_000, 3000, 9000];
    for seed in 0..20 {
        let disk = SimDisk::new(seed);
        disk.set_capacity(1024 * 1024 + seed * 4096);
        let options = WalOptions { reserve_bytes: 96 * 1024, copy_forward_bytes: 0, ..options() };
        let (wal, _) = open(&disk, options, seed).unwrap();
        let mut ends = [0; 8];
        for round in 0..4 {
            let mut reservations = Vec::new();
            let mut sizes = SIZES.iter().cycle();
            let rejection = loop {
                let size = *sizes.next().unwrap();
                match wal.reserve(size as u64, Keep::All) {
                    Ok(reservation) => reservations.push((size, reservation)),
                    Err(error) => break error,
                }
                assert!(reservations.len() < 1000, "it must fill up");
            };
            assert!(matches!(rejection, Error::DiskFull { .. }), "{rejection}");
            assert!(reservations.len() > 8, "{} promises in round {round}", reservations.len());
            let outcomes = Arc::new(Mutex::new(Vec::new()));
            let asked = reservations.len();
            for (at, (size, reservation)) in reservations.into_iter().enumerate() {
                let n = at % ends.len();
                let sink = outcomes.clone();
                let records = vec![entry(u16::try_from(n).unwrap(), ends[n], 1, size)];
                wal.submit(records, Box::new(move |result| sink.lock().push(result)));
                drop(reservation);
                ends[n] += 1;
            }
            loop {
                match wal.drive().unwrap() {
                    Progress::Wrote => {}
                    Progress::Idle => break,
                    Progress::Blocked => panic!("seed {seed}, round {round}: what was promised has no place"),
                }
            }
            assert_eq!(outcomes.lock().len(), asked);
            assert!(outcomes.lock().iter().all(Result::is_ok));
            for (n, end) in ends.iter().enumerate() {
                let n = u16::try_from(n).unwrap();
                write(&wal, vec![Record::Purged { shard: shard(n), id: id(end - 1, 1) }]).unwrap();
            }
            drive(&wal);
        }
    }
}

#[test]
fn dropped_reservation_releases_its_space() {
    let disk = SimDisk::new(1);
    let wal = fresh(&disk);
    disk.set_capacity(disk.used() + 128 * 1024);
    let all = wal.reserve(50 * 1024, Keep::All).unwrap();
    assert!(matches!(wal.reserve(40 * 1024, Keep::All), Err(Error::DiskFull { .. })));
    drop(all);
    drop(wal.reserve(40 * 1024, Keep::All).unwrap());
}

#[test]
fn wal_reports_blocked_until_space_is_freed() {
    let disk = SimDisk::new(1);
    let wal = fresh(&disk);
    disk.set_capacity(0);
    wal.submit(vec![Record::Vote { shard: shard(1), bytes: "vote".into() }], Box::new(|_| {}));
    assert_eq!(wal.drive().unwrap(), Progress::Blocked);
    assert!(wal.blocked().unwrap().is_disk_full());
    disk.set_capacity(u64::MAX);
    drive(&wal);
    assert!(wal.blocked().is_none());
}

#[test]
fn blocked_records_are_written_once_space_is_freed() {
    let disk = SimDisk::new(1);
    let wal = fresh(&disk);
    write(&wal, vec![entry(1, 0, 1, 100)]).unwrap();
    let outcome = Arc::new(Mutex::new(None));
    let sink = outcome.clone();
    let records = (0..3).map(|_| Record::Vote { shard: shard(1), bytes: vec![7; 20_000].into() }).collect();
    disk.set_capacity(0);
    wal.submit(records, Box::new(move |result| *sink.lock() = Some(result)));
    loop {
        match wal.drive().unwrap() {
            Progress::Blocked => break,
            progress => assert_eq!(progress, Progress::Wrote),
        }
    }
    assert_eq!(wal.drive().unwrap(), Progress::Blocked);
    assert!(outcome.lock().is_none());
    disk.set_capacity(u64::MAX);
    drive(&wal);
    outcome.lock().take().unwrap().unwrap();
    disk.power_cut();
    let (wal, _) = open(&disk, options(), 2).unwrap();
    assert_eq!(wal.log_state(shard(1)).vote.unwrap().len(), 20_000);
}

/// Writes five frames to the first segment and leaves it unsealed.
fn five_frames(disk: &SimDisk) {
    let wal = fresh(disk);
    for index in 0..5 {
        write(&wal, vec![entry(1, index, 1, 100)]).unwrap();
    }
    disk.kill();
}

#[test]
fn bit_flip_in_synced_frame_is_reported_with_its_position() {
    for bit in 0..(40 + 27 + 100) * 8 {
        let disk = SimDisk::new(1);
        five_frames(&disk);
        let start = 3 * 4096;
        disk.flip_bit(&file(1), start + bit / 8, u8::try_from(bit % 8).unwrap()).unwrap();
        let before = disk.content(&file(1)).unwrap();
        match open(&disk, options(), 2) {
            Err(Error::Corrupt { file: at, offset, .. }) => assert_eq!((at, offset), (file(1), start)),
            other => panic!("bit {bit}: {other:?}"),
        }
        assert!(disk.content(&file(1)).unwrap() == before, "nothing was changed");
        let report = inspect(&disk, Path::new(DIR)).unwrap();
        assert_eq!((&report.damage[0].file, report.damage[0].offset), (&file(1), start));
        let mut found = Vec::new();
        salvage(&disk, Path::new(DIR), &mut |_, _, record| {
            found.extend(match record {
                Record::Entry { id, .. } => Some(id.index.get()),
                _ => None,
            });
            Ok(())
        })
        .unwrap();
        assert_eq!(found, [0, 1, 3, 4], "frames after the corruption are readable");
    }
}

#[test]
fn bit_flip_in_last_frame_is_truncated_and_reported() {
    for bit in 0..(40 + 27 + 100) * 8 {
        let disk = SimDisk::new(1);
        five_frames(&disk);
        let start = 5 * 4096;
        disk.flip_bit(&file(1), start + bit / 8, u8::try_from(bit % 8).unwrap()).unwrap();
        let cut = inspect(&disk, Path::new(DIR)).unwrap().cut.unwrap();
        let (wal, report) = open(&disk, options(), 2).unwrap();
        assert_eq!(report.cut.as_ref().map(|cut| cut.offset), Some(start), "bit {bit}");
        assert_eq!(report.cut, Some(cut));
        assert_eq!(all(&wal, 1).len(), 4);
    }
}

#[test]
fn idle_writer_publishes_its_sync_position() {
    let disk = SimDisk::new(1);
    let wal = fresh(&disk);
    write(&wal, vec![entry(1, 0, 1, 100)]).unwrap();
    assert_eq!(wal.publish().unwrap(), Progress::Wrote);
    assert_eq!(wal.publish().unwrap(), Progress::Idle, "once is enough");
    disk.kill();
    disk.flip_bit(&file(1), 4096 + 50, 1).unwrap();
    assert!(matches!(open(&disk, options(), 2), Err(Error::Corrupt { offset: 4096, .. })));
}

#[test]
fn idle_wal_with_interval_fsync_stops_writing_frames() {
    let disk = SimDisk::new(1);
    let always_due = WalOptions { fsync: Fsync::Interval(Duration::ZERO), ..options() };
    let (wal, _) = open(&disk, always_due, 1).unwrap();
    write(&wal, vec![entry(1, 0, 1, 100)]).unwrap();
    let idle = || {
        drive(&wal);
        wal.publish().unwrap();
        wal.stats().frames
    };
    let frames = idle();
    for _ in 0..10 {
        assert_eq!(idle(), frames, "how far it is synced is said once");
    }
}

#[test]
fn bit_flip_in_sealed_segment_is_detected_on_read() {
    let disk = SimDisk::new(1);
    five_frames(&disk);
    open(&disk, options(), 2).unwrap().0.shutdown().unwrap();
    disk.flip_bit(&file(1), 3 * 4096 + 80, 3).unwrap();
    let (wal, _) = open(&disk, options(), 3).unwrap();
    let read = |index: u64| wal.entries(shard(1), Index::new(index)..Index::new(index + 1), u64::MAX);
    assert!(matches!(read(2), Err(Error::Corrupt { file: at, offset: 12_328, .. }) if at == file(1)));
    read(3).unwrap();
    assert!(!inspect(&disk, Path::new(DIR)).unwrap().is_sound());
}

#[test]
fn corrupt_footer_is_rebuilt_from_the_frames() {
    for byte in 1..=64 {
        let disk = SimDisk::new(1);
        let wal = fresh(&disk);
        for index in 0..60 {
            write(&wal, vec![entry(1, index, 1, 2000)]).unwrap();
        }
        wal.shutdown().unwrap();
        let len = disk.content(&file(2)).unwrap().len() as u64;
        disk.flip_bit(&file(2), len - byte, 0).unwrap();
        let (wal, report) = open(&disk, options(), 2).unwrap();
        assert_eq!(report.rewritten, [2]);
        assert_eq!(all(&wal, 1).len(), 60);
    }
}

/// Asserts that the error reports these segments as missing, and whether the newest segment is among them.
#[track_caller]
fn assert_missing_segments(error: &Error, expected: &[u64], includes_newest: bool) {
    let Error::Incomplete { reason, .. } = error else { panic!("{error}") };
    let mut named: Vec<u64> =
        reason.split(|c: char| !c.is_ascii_digit()).filter_map(|digits| digits.parse().ok()).collect();
    named.dedup();
    assert_eq!(named, expected, "{error}");
    assert_eq!(reason.contains("newest"), includes_newest, "{error}");
}

#[test]
fn missing_segment_is_reported() {
    let disk = SimDisk::new(1);
    let wal = fresh(&disk);
    for index in 0..60 {
        write(&wal, vec![entry(1, index, 1, 2000)]).unwrap();
    }
    drop(wal);
    disk.kill();
    disk.remove(&file(2)).unwrap();
    let error = open(&disk, options(), 2).unwrap_err();
    assert_missing_segments(&error, &[2], false);
    disk.remove(&file(1)).unwrap();
    let error = open(&disk, options(), 2).unwrap_err();
    let Error::Incomplete { reason, .. } = &error else { panic!("{error}") };
    assert!(reason.contains("shard 1") && reason.contains("entries 0"), "{error}");
    assert!(!inspect(&disk, Path::new(DIR)).unwrap().is_sound());
}

/// Writes a WAL whose newest segment holds one frame, and returns that segment's sequence number.
fn one_frame_in_newest_segment(disk: &SimDisk) -> u64 {
    let wal = fresh(disk);
    let mut index = 0;
    loop {
        write(&wal, vec![entry(1, index, 1, 2000)]).unwrap();
        index += 1;
        let segments = wal.segments();
        if segments.len() == 3 {
            drop(wal);
            disk.kill();
            return segments[2].sequence;
        }
    }
}

#[test]
fn missing_newest_segment_is_detected() {
    let disk = SimDisk::new(1);
    let newest = one_frame_in_newest_segment(&disk);
    disk.remove(&file(newest)).unwrap();
    let error = open(&disk, options(), 2).unwrap_err();
    assert_missing_segments(&error, &[3], true);
    let report = inspect(&disk, Path::new(DIR)).unwrap();
    assert_eq!((report.damage.len(), report.unread), (1, Some(file(newest))), "{:?}", report.damage);
    disk.remove(&file(2)).unwrap();
    let error = open(&disk, options(), 2).unwrap_err();
    assert_missing_segments(&error, &[2, 3], true);
}

#[test]
fn missing_newest_segment_is_detected_if_synced_only_by_seal() {
    let disk = SimDisk::new(1);
    let seldom = WalOptions { fsync: Fsync::Interval(Duration::from_secs(3600)), ..options() };
    let (wal, _) = open(&disk, seldom.clone(), 1).unwrap();
    for index in 0..20 {
        write(&wal, vec![entry(1, index, 1, 2000)]).unwrap();
    }
    wal.shutdown().unwrap();
    let newest = wal.segments().last().unwrap().sequence;
    drop(wal);
    disk.remove(&file(newest)).unwrap();
    let error = open(&disk, seldom, 2).unwrap_err();
    assert_missing_segments(&error, &[newest], true);
}

#[test]
fn corrupt_synced_first_frame_is_not_treated_as_torn() {
    let disk = SimDisk::new(1);
    let newest = one_frame_in_newest_segment(&disk);
    disk.flip_bit(&file(newest), crate::format::BLOCK + 100, 0).unwrap();
    let error = open(&disk, options(), 2).unwrap_err();
    let Error::Corrupt { file: path, offset, .. } = error else { panic!("{error}") };
    assert_eq!((path, offset), (file(newest), crate::format::BLOCK));
    assert!(!inspect(&disk, Path::new(DIR)).unwrap().is_sound());
}

/// A power cut can cause this if the file was not preallocated, for example on a full disk.
#[test]
fn file_ending_in_frame_padding_opens() {
    let disk = SimDisk::new(1);
    write(&fresh(&disk), vec![entry(1, 0, 1, 10)]).unwrap();
    disk.kill();
    disk.open(&file(1)).unwrap().set_len(crate::format::BLOCK + 512).unwrap();
    assert_eq!(all(&open(&disk, options(), 2).unwrap().0, 1).len(), 1);
}

#[test]
fn empty_newest_segment_is_not_reported_missing() {
    let disk = SimDisk::new(1);
    one_frame_in_newest_segment(&disk);
    // A segment is opened by its first frame after each start. Here that frame is never fsynced.
    let (wal, _) = open(&disk, options(), 2).unwrap();
    wal.note(vec![Record::Committed { shard: shard(1), id: id(0, 1) }]).unwrap();
    drop(wal);
    disk.power_cut();
    for seed in 3..5 {
        let (wal, _) = open(&disk, options(), seed).unwrap();
        drop(wal);
        disk.kill();
    }
}

#[test]
fn wal_of_another_node_is_rejected() {
    let disk = SimDisk::new(1);
    five_frames(&disk);
    let error = open(&disk, WalOptions { node: NodeId::new(2), ..options() }, 2).unwrap_err();
    let Error::Foreign { file: path, reason } = error else { panic!("{error}") };
    assert_eq!(path, file(1));
    assert!(reason.contains("node 1") && reason.contains("node 2"), "{reason}");
}

#[test]
fn out_of_order_records_are_rejected_without_effect() {
    let disk = SimDisk::new(1);
    let wal = fresh(&disk);
    write(&wal, vec![entry(1, 0, 1, 10), entry(1, 1, 1, 10)]).unwrap();
    let before = wal.log_state(shard(1));
    let hole = write(&wal, vec![entry(1, 2, 1, 10), entry(1, 4, 1, 10)]).unwrap_err();
    assert!(matches!(hole, Error::OutOfOrder { expected, .. } if expected == Index::new(3)), "{hole}");
    let unknown = write(&wal, vec![Record::Displaced { shard: shard(1), id: id(1, 9) }]).unwrap_err();
    assert!(matches!(unknown, Error::UnknownEntry { .. }), "{unknown}");
    assert_eq!(wal.log_state(shard(1)), before);
    write(&wal, vec![Record::Purged { shard: shard(1), id: id(0, 1) }]).unwrap();
    let purged = wal.entries(shard(1), Index::ZERO..Index::MAX, 1).unwrap_err();
    assert!(matches!(purged, Error::Purged { first, .. } if first == Index::new(1)), "{purged}");
    assert_eq!(wal.term_of(shard(1), Index::ZERO), Some(duramen_types::Term::new(1)));
    assert_eq!(wal.entries(shard(1), Index::new(5)..Index::MAX, 1).unwrap(), []);
}
