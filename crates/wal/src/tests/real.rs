//! The WAL on the real disk, driven by its writer thread.

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use duramen_types::{EntryId, Index, NodeId, SegmentId, ShardId, SystemClock, Term};

use crate::{Disk as _, Error, RealDisk, Record, RecoveryReport, Wal, WalOptions};

const SHARD: ShardId = ShardId::new(3);

fn id(index: u64) -> EntryId {
    EntryId { index: Index::new(index), term: Term::new(1) }
}

fn open(dir: &Path, options: WalOptions) -> (Wal, RecoveryReport) {
    let mut n = 0_u128;
    let ids = Box::new(move || {
        n += 1;
        SegmentId::from_bytes(n.to_le_bytes())
    });
    Wal::open(Arc::new(RealDisk::new()), dir, options, Arc::new(SystemClock::new()), ids).unwrap()
}

fn append(wal: &Wal, range: std::ops::Range<u64>, size: usize) {
    let (done, acknowledged) = mpsc::channel();
    for index in range.clone() {
        let payload = Bytes::from(vec![index.to_le_bytes()[0]; size]);
        let done = done.clone();
        let record = Record::Entry { shard: SHARD, id: id(index), payload };
        wal.submit(vec![record], Box::new(move |result| done.send((index, result)).unwrap()));
    }
    for index in range {
        let (acknowledged, result) = acknowledged.recv().unwrap();
        result.unwrap();
        assert_eq!(acknowledged, index, "completions run in order");
    }
}

#[test]
fn writer_thread_entries_survive_shutdown_and_crash() {
    let dir = tempfile::tempdir().unwrap();
    let options = WalOptions {
        segment_bytes: 256 * 1024,
        max_frame_bytes: 64 * 1024,
        cache_bytes: 0,
        ..WalOptions::new(NodeId::new(1))
    };
    let (wal, _) = open(dir.path(), options.clone());
    wal.spawn_writer().unwrap();
    append(&wal, 0..2000, 1000);
    assert!(wal.segments().len() > 4, "{:?}", wal.segments());
    wal.shutdown().unwrap();

    let (wal, report) = open(dir.path(), options.clone());
    assert_eq!(report.frames_scanned, 0, "a clean restart reads footers only");
    wal.spawn_writer().unwrap();
    append(&wal, 2000..2500, 100);
    drop(wal);
    // No shutdown: as after kill -9, the open segment has no footer.
    let (wal, report) = open(dir.path(), options);
    assert!(report.frames_scanned > 0);
    let mut next = 0;
    while next < 2500 {
        for (found, payload) in wal.entries(SHARD, Index::new(next)..Index::MAX, 1 << 20).unwrap() {
            assert_eq!(found, id(next));
            assert!(payload.iter().all(|byte| *byte == next.to_le_bytes()[0]));
            next += 1;
        }
    }
    assert_eq!(wal.log_state(SHARD).flushed, Index::new(2500));
}

#[test]
fn panic_in_the_writer_thread_stops_the_wal() {
    let dir = tempfile::tempdir().unwrap();
    let (wal, _) = open(dir.path(), WalOptions::new(NodeId::new(1)));
    wal.spawn_writer().unwrap();
    let entry =
        |index| vec![Record::Entry { shard: SHARD, id: id(index), payload: Bytes::from_static(b"x") }];
    let (running, is_running) = mpsc::channel();
    wal.submit(
        entry(0),
        Box::new(move |_| {
            running.send(()).unwrap();
            panic!("a bug on the writer thread");
        }),
    );
    is_running.recv().unwrap();

    let (done, result) = mpsc::channel();
    wal.submit(entry(1), Box::new(move |result| done.send(result).unwrap()));
    let result = result.recv_timeout(Duration::from_secs(20)).expect("a later submission completes");
    assert!(matches!(result, Err(Error::Stopped { .. })), "{result:?}");
    assert!(wal.failure().is_some());
    assert!(wal.shutdown().is_err());
    let (wal, _) = open(dir.path(), WalOptions::new(NodeId::new(1)));
    assert_eq!(wal.log_state(SHARD).flushed, Index::new(1));
}

#[test]
fn first_segment_of_a_new_wal_is_preallocated() {
    let dir = tempfile::tempdir().unwrap();
    let (wal, _) = open(dir.path(), WalOptions::new(NodeId::new(1)));
    wal.spawn_writer().unwrap();
    append(&wal, 0..1, 100);
    let first = wal.segments().remove(0);
    // If a spare was already ready, the file has the full segment size.
    assert!(first.bytes >= 16 << 20, "each fsync writes metadata too: {first:?}");
    assert_eq!(std::fs::metadata(&first.path).unwrap().len(), first.bytes);
}

#[test]
fn lock_waits_briefly_for_the_previous_holder() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("lock");
    let held = RealDisk.lock(&path).unwrap();
    let asked = Arc::new(std::sync::Barrier::new(2));
    let asking = Arc::clone(&asked);
    let ending = std::thread::spawn(move || {
        asking.wait();
        std::thread::yield_now();
        drop(held);
    });
    asked.wait();
    RealDisk.lock(&path).unwrap();
    ending.join().unwrap();
}
