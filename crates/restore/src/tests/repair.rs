use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use duramen_archive::{Closed, ObjectKey};
use duramen_types::{Clock, Entry, EntryBody, EntryHead, Index, NodeId, SegmentId, ShardId};
use duramen_wal::datadir::{DataDir, FORMAT_VERSION, NodeDescription};
use duramen_wal::{Progress, RealDisk, Record, Wal, WalOptions};

use super::world::*;
use crate::{Error, RepairOptions, repair};

fn open(dir: &Path, clock: &Arc<TestClock>) -> Wal {
    let options = WalOptions {
        segment_bytes: 1 << 20,
        max_frame_bytes: 64 << 10,
        reserve_bytes: 0,
        ..WalOptions::new(NodeId::new(1))
    };
    let clock = Arc::clone(clock) as Arc<dyn Clock>;
    Wal::open(Arc::new(RealDisk), dir, options, clock, Box::new(|| SegmentId::from_random([9; 16])))
        .unwrap()
        .0
}

/// Creates a node's directory whose WAL holds every entry, each in its own frame.
fn node(world: &World, root: &Path) {
    node_with(world, root, |wal| {
        for (shard, log) in (0..).map(ShardId::new).zip(&world.logs) {
            wal.submit(vec![Record::Vote { shard, bytes: "vote".into() }], Box::new(|done| done.unwrap()));
            for logged in log {
                let id = logged.id;
                let payload = logged.entry.payload().clone();
                wal.submit(vec![Record::Entry { shard, id, payload }], Box::new(|done| done.unwrap()));
                while wal.drive().unwrap() == Progress::Wrote {}
            }
        }
    });
}

/// Creates a node's directory with the WAL that `write` produces.
fn node_with(world: &World, root: &Path, write: impl FnOnce(&Wal)) {
    let dir = DataDir::open(Arc::new(RealDisk), root).unwrap();
    dir.bind(&NodeDescription {
        format_version: FORMAT_VERSION,
        node: NodeId::new(1),
        cluster: world.cluster,
        archive: Some(world.view.identity().archive),
        branch: Some("main".to_owned()),
        shards: SHARDS,
        created: world.now(),
        cut: None,
    })
    .unwrap();
    let wal = open(&dir.wal(), &world.clock);
    write(&wal);
    wal.shutdown().unwrap();
}

/// Flips a byte of the frame that holds the entry.
fn damage(root: &Path, shard: u16, index: Index) {
    let mut at = None;
    duramen_wal::salvage(&RealDisk, &root.join("wal"), &mut |path, position, record| {
        if let Record::Entry { shard: found, id, .. } = &record
            && *found == ShardId::new(shard)
            && id.index == index
        {
            at = Some((path.to_owned(), position));
        }
        Ok(())
    })
    .unwrap();
    let (path, position) = at.unwrap();
    let file = std::fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
    use std::os::unix::fs::FileExt;
    let mut byte = [0];
    file.read_exact_at(&mut byte, position + 12).unwrap();
    file.write_all_at(&[byte[0] ^ 0x40], position + 12).unwrap();
}

async fn world() -> World {
    let (mut world, _) = World::filled().await;
    for round in 0..4 {
        for stream in ["a", "b", "c", "d"] {
            world.append(stream, &[&format!("tail {round}")]);
        }
    }
    world
}

#[tokio::test]
async fn corruption_in_archived_entries_loses_no_data() {
    let world = world().await;
    let dir = tempfile::tempdir().unwrap();
    node(&world, dir.path());
    let sound = repair(&world.store, dir.path(), &RepairOptions::default()).await.unwrap();
    assert!(sound.sound && sound.moved_aside.is_none());
    damage(dir.path(), 1, Index::new(2));
    let dry = RepairOptions { dry_run: true, ..RepairOptions::default() };
    let planned = repair(&world.store, dir.path(), &dry).await.unwrap();
    assert!(planned.lost_nothing() && !planned.damage.is_empty() && planned.moved_aside.is_none());
    let report = repair(&world.store, dir.path(), &RepairOptions::default()).await.unwrap();
    assert_eq!((&report.shards, &report.gone), (&planned.shards, &planned.gone));
    assert!(report.moved_aside.unwrap().is_dir());
    let opened = DataDir::open(Arc::new(RealDisk), dir.path()).unwrap();
    let wal = open(&opened.wal(), &world.clock);
    for shard in 0..=SHARDS {
        let at = usize::from(shard);
        let id = ShardId::new(shard);
        let state = wal.log_state(id);
        assert_eq!(state.end, world.end(at));
        assert_eq!(state.vote.as_deref(), Some(&b"vote"[..]));
        let archived = world.logs[at][world.archived[at] - 1].id;
        assert_eq!(state.purged, Some(archived));
        let kept = wal.entries(id, archived.index.next()..state.end, 1 << 20).unwrap();
        let expected: Vec<_> =
            world.logs[at][world.archived[at]..].iter().map(|l| (l.id, l.entry.payload().clone())).collect();
        assert_eq!(kept, expected, "shard {shard}");
    }
    drop(opened);
    let again = repair(&world.store, dir.path(), &RepairOptions::default()).await.unwrap();
    assert!(again.sound);
}

#[tokio::test]
async fn new_history_follows_closed_timestamp_and_kept_entries() {
    let world = world().await;
    let closed = Closed::last_of(&world.view, NodeId::new(1)).await.unwrap().unwrap();
    let dir = tempfile::tempdir().unwrap();
    node(&world, dir.path());
    damage(dir.path(), 1, Index::new(2));
    let cut = || DataDir::open(Arc::new(RealDisk), dir.path()).unwrap().node().unwrap().unwrap().cut;
    let dry = RepairOptions { dry_run: true, ..RepairOptions::default() };
    repair(&world.store, dir.path(), &dry).await.unwrap();
    assert_eq!(cut(), None);
    repair(&world.store, dir.path(), &RepairOptions::default()).await.unwrap();
    let latest_entry = world.logs.iter().flatten().map(|logged| logged.time).max();
    assert_eq!(cut(), Some(closed).max(latest_entry));
}

#[tokio::test]
async fn repair_reports_exact_range_of_lost_entries() {
    let world = world().await;
    let dir = tempfile::tempdir().unwrap();
    node(&world, dir.path());
    let lost = world.logs[1][world.archived[1] + 1].id.index;
    damage(dir.path(), 1, lost);
    let report = repair(&world.store, dir.path(), &RepairOptions::default()).await.unwrap();
    let [gone] = &report.gone[..] else { panic!("{report:?}") };
    assert_eq!((gone.shard, gone.first, gone.end), (ShardId::new(1), lost, world.end(1)));
    assert!(!report.lost_nothing() && gone.unknown == 1 && gone.records > 0, "{gone:?}");
    let opened = DataDir::open(Arc::new(RealDisk), dir.path()).unwrap();
    let wal = open(&opened.wal(), &world.clock);
    assert_eq!(wal.log_state(ShardId::new(1)).end, lost);
    assert_eq!(wal.log_state(ShardId::new(2)).end, world.end(2));
}

#[tokio::test]
async fn loss_of_the_last_entry_of_a_shard_is_reported() {
    for is_sealed in [true, false] {
        let world = world().await;
        let dir = tempfile::tempdir().unwrap();
        node(&world, dir.path());
        if !is_sealed {
            let found = duramen_wal::inspect(&RealDisk, &dir.path().join("wal")).unwrap();
            let last = found.segments.last().unwrap();
            let file = std::fs::File::options().write(true).open(&last.path).unwrap();
            file.set_len(last.good_through).unwrap();
        }
        let lost = world.logs[1].last().unwrap().id.index;
        damage(dir.path(), 1, lost);
        let report = repair(&world.store, dir.path(), &RepairOptions::default()).await.unwrap();
        // Only a footer can identify the entry.
        let gone = report.gone.first().map(|gone| gone.first..gone.end);
        assert_eq!(gone, is_sealed.then_some(lost..world.end(1)));
        assert_eq!((report.unread.is_none(), report.lost_nothing()), (is_sealed, false));
    }
}

#[tokio::test]
async fn repair_keeps_intact_entry_in_corrupt_frame() {
    let world = world().await;
    let dir = tempfile::tempdir().unwrap();
    // One frame holds an archived entry of shard 1 and an unarchived entry of shard 2.
    let one = &world.logs[1];
    let other = &world.logs[2];
    let archived = 2;
    let local = world.archived[2];
    node_with(&world, dir.path(), |wal| {
        let entry = |shard, at: usize, log: &[LogEntry]| Record::Entry {
            shard: ShardId::new(shard),
            id: log[at].id,
            payload: log[at].entry.payload().clone(),
        };
        for at in 0..archived {
            wal.submit(vec![entry(1, at, one)], Box::new(|done| done.unwrap()));
        }
        for at in 0..local {
            wal.submit(vec![entry(2, at, other)], Box::new(|done| done.unwrap()));
        }
        while wal.drive().unwrap() == Progress::Wrote {}
        wal.submit(vec![entry(1, archived, one), entry(2, local, other)], Box::new(|done| done.unwrap()));
        while wal.drive().unwrap() == Progress::Wrote {}
        for at in archived + 1..one.len() {
            wal.submit(vec![entry(1, at, one)], Box::new(|done| done.unwrap()));
        }
        for at in local + 1..other.len() {
            wal.submit(vec![entry(2, at, other)], Box::new(|done| done.unwrap()));
        }
        while wal.drive().unwrap() == Progress::Wrote {}
    });
    damage(dir.path(), 1, one[archived].id.index);
    let report = repair(&world.store, dir.path(), &RepairOptions::default()).await.unwrap();
    assert!(report.lost_nothing() && report.gone.is_empty(), "{report:?}");
    let opened = DataDir::open(Arc::new(RealDisk), dir.path()).unwrap();
    assert_eq!(open(&opened.wal(), &world.clock).log_state(ShardId::new(2)).end, world.end(2));
}

/// Copies an archived segment into the directory, with a bit flipped near its end.
async fn damaged_copy(world: &World, root: &Path) -> (ObjectKey, PathBuf) {
    let keys = world.keys().await;
    let key = keys.into_iter().find(|key| matches!(key, ObjectKey::Segment { .. })).unwrap();
    let mut bytes = world.read(&key).await.to_vec();
    let at = bytes.len() - 20;
    bytes[at] ^= 1;
    let path = root.join("hydrated").join(key.to_string());
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::File::create(&path).unwrap().write_all(&bytes).unwrap();
    (key, path)
}

#[tokio::test]
async fn corrupt_local_copy_is_removed_only_if_archive_is_intact() {
    let world = world().await;
    let dir = tempfile::tempdir().unwrap();
    node(&world, dir.path());
    let (key, path) = damaged_copy(&world, dir.path()).await;
    let good = world.read(&key).await;
    let mut altered = good.to_vec();
    altered[100] ^= 1;
    for bad in [good.slice(..good.len() / 2), altered.into()] {
        world.replace(&key, Some(bad)).await;
        let report = repair(&world.store, dir.path(), &RepairOptions::default()).await.unwrap();
        assert!(path.exists() && !report.lost_nothing(), "{report:?}");
        assert_eq!((&report.left[..], &report.removed[..]), (&[path.clone()][..], &[][..]));
    }
    world.replace(&key, Some(good)).await;
    let report = repair(&world.store, dir.path(), &RepairOptions::default()).await.unwrap();
    assert!(!path.exists() && report.lost_nothing() && report.removed == [path], "{report:?}");
}

#[tokio::test]
async fn repair_rejects_wal_that_diverged_from_archive() {
    let mut world = world().await;
    let dir = tempfile::tempdir().unwrap();
    let last = world.archived[1] - 1;
    let theirs = world.logs[1][last].clone();
    // A valid entry in the same term, but with different content.
    let head = EntryHead { time: theirs.time.next(), body: EntryBody::Tick };
    world.logs[1][last].entry = Entry::with_batches(head, &[]);
    node(&world, dir.path());
    damage(dir.path(), 1, Index::new(2));
    let before = std::fs::read_dir(dir.path()).unwrap().count();
    let error = repair(&world.store, dir.path(), &RepairOptions::default()).await.unwrap_err();
    let Error::NotRepairable { reason, .. } = &error else { panic!("{error}") };
    for fact in [theirs.id.to_string().as_str(), "shard 1", "duramen-restore hydrate"] {
        assert!(reason.contains(fact), "{fact}: {error}");
    }
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), before, "nothing was changed");
}

#[tokio::test]
async fn repair_rejects_directory_of_another_cluster() {
    let mut world = world().await;
    let dir = tempfile::tempdir().unwrap();
    let owner = world.cluster.to_string();
    world.cluster = duramen_types::ClusterId::from_bytes([5; 16]);
    node(&world, dir.path());
    damage(dir.path(), 1, Index::new(2));
    let error = repair(&world.store, dir.path(), &RepairOptions::default()).await.unwrap_err();
    let Error::NotRepairable { reason, .. } = &error else { panic!("{error}") };
    assert!(reason.contains(&owner) && reason.contains(&world.cluster.to_string()), "{error}");
    let error =
        repair(&world.store, &dir.path().join("nowhere"), &RepairOptions::default()).await.unwrap_err();
    assert!(matches!(error, Error::Io { action: "list", .. }), "{error}");
}
