mod rescued;

use duramen_types::{EntryBody, EntryHead, Term};

use std::path::Path;
use std::time::Duration;

use duramen_archive::Blocking;
use duramen_types::{NodeId, Offset, SegmentId, ShardId, SystemClock};
use duramen_wal::sim::SimDisk;
use duramen_wal::{Disk, Wal, WalOptions, durable};
use futures::stream;

use super::super::raft::sole_voter;
use super::*;
use crate::index::page_cache;

const SHARD: ShardId = ShardId::new(1);
const CHECKPOINT: &str = "/checkpoint/0001.checkpoint";

/// Pushes rows for the entries from `n` onwards, until they fill a chunk of the hot index.
fn fill_index(view: &View, mut n: u64) {
    while view.full_chunks() == 0 {
        let row = Row {
            base: Offset::new(n),
            records: 1,
            index: Index::new(n),
            item: 0,
            time: HybridTime::from_micros(n),
            max_timestamp: 0,
            before: n,
        };
        view.index.push(Index::new(n), [(StreamId::new(0), row)]);
        n += 1;
    }
}

/// The view and the state machine of an empty shard.
fn machine(disk: &SimDisk, blocking: Blocking) -> (Arc<View>, Machine) {
    let index = Path::new("/index");
    let checkpoints = Path::new("/checkpoint");
    disk.create_dir(index).unwrap();
    disk.create_dir(checkpoints).unwrap();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let hot = HotIndex::open(Arc::clone(&shared), index, SHARD, Index::ZERO, page_cache(1 << 20)).unwrap();
    let view = Arc::new(View::new(ShardState::new(SHARD), hot));
    let options = WalOptions { reserve_bytes: 0, ..WalOptions::new(NodeId::new(1)) };
    let ids = Box::new(|| SegmentId::from_random([1; 16]));
    let wal = Wal::open(Arc::clone(&shared), Path::new("/wal"), options, Arc::new(SystemClock::new()), ids);
    let checkpoints = Checkpoints::new(shared, wal.unwrap().0, checkpoints.to_owned(), 256 << 20, blocking);
    let membership = sole_voter(1, None);
    let metrics = Arc::new(Metrics::new());
    let machine = Machine::new(Arc::clone(&view), membership, Arc::default(), checkpoints, metrics);
    (view, machine)
}

/// Applies the first entry, and returns the end of the Raft log.
fn apply_tick(view: &View) -> Index {
    let id = EntryId { index: Index::ZERO, term: Term::new(1) };
    let head = EntryHead { time: HybridTime::from_micros(1), body: EntryBody::Tick };
    view.apply(id, &Entry::new(head)).unwrap();
    id.index.next()
}

/// Waits until the Raft log before `end` may be purged.
async fn beyond(machine: &mut Machine, end: Index) -> io::Result<()> {
    while let Some(mut done) = machine.checkpoint_beyond(end).await? {
        let _ = done.changed().await;
    }
    Ok(())
}

#[tokio::test]
async fn failed_checkpoint_blocks_purge_but_not_apply() {
    let disk = SimDisk::new(1);
    let (view, mut machine) = machine(&disk, Blocking::Threads);
    let end = apply_tick(&view);
    disk.set_capacity(disk.used());
    fill_index(&view, 1);
    let metrics = Arc::clone(&machine.metrics);
    let failed = || metrics.render().contains("duramen_checkpoint_failures_total 1");
    let wait = async {
        while !failed() {
            // An error here would make the Raft library stop the shard.
            machine.apply(stream::empty()).await.expect("applying continues");
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait).await.expect("the failure is counted");
    beyond(&mut machine, end).await.expect_err("nothing may be purged");
    assert!(durable::read_file(&disk, Path::new(CHECKPOINT), u64::MAX).is_err());

    disk.set_capacity(u64::MAX);
    beyond(&mut machine, end).await.unwrap();
    assert!(durable::read_file(&disk, Path::new(CHECKPOINT), u64::MAX).is_ok());
    assert_eq!(disk.list(Path::new("/index")).unwrap().len(), 1, "the index file was written after all");
}

#[tokio::test]
async fn index_file_does_not_count_as_a_checkpoint() {
    let disk = SimDisk::new(1);
    let (view, mut machine) = machine(&disk, Blocking::Inline);
    let end = apply_tick(&view);
    disk.set_capacity(disk.used());
    beyond(&mut machine, end).await.expect_err("there is no space for it");

    disk.set_capacity(u64::MAX);
    let files = disk.list(Path::new("/index")).unwrap().len();
    fill_index(&view, 1);
    for _ in 0..3 {
        machine.apply(stream::empty()).await.unwrap();
    }
    assert!(
        disk.list(Path::new("/index")).unwrap().len() > files,
        "an index file was written, and no checkpoint is due"
    );
    beyond(&mut machine, end).await.unwrap();
    assert!(
        durable::read_file(&disk, Path::new(CHECKPOINT), u64::MAX).is_ok(),
        "the log may be purged, and nothing replaces it"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_index_fsync_does_not_block_apply() {
    let disk = SimDisk::new(1);
    let (view, mut machine) = machine(&disk, Blocking::Threads);
    disk.hold_syncs(Path::new("/index"));
    let apply = async {
        for chunk in 0..3 {
            fill_index(&view, chunk * 100_000);
            machine.apply(stream::empty()).await.unwrap();
            while disk.held_syncs() == 0 {
                tokio::task::yield_now().await;
            }
        }
    };
    let applied = tokio::time::timeout(Duration::from_secs(60), apply).await;
    disk.release_syncs();
    applied.expect("entries are held up");
}
