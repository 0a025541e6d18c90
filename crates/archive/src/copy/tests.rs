//! Tests of a move under crashes, concurrent runs, writers and restores.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_types::{BranchName, ClusterId, FeatureLevel, Index, ManifestNumber, SegmentId, ShardId};
use futures::TryStreamExt as _;
use object_store::memory::InMemory;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use tokio::time::sleep;

use super::*;
use crate::encryption::KeySource;
use crate::manifest::tests::{committer, row_after, rows};
use crate::store::tests::{crashing, limits, listing_by_folder, memory, slowed};
use crate::{AccessProblem, Branch, BranchView, Cut, Expired, Hold, LogOptions, ManifestLog, Noted, Owner};

const SHARD: ShardId = ShardId::new(1);
const HOUR: Duration = Duration::from_secs(3600);

fn name(text: &str) -> BranchName {
    BranchName::parse(text).unwrap()
}

async fn writer(store: &Store, branch: &str) -> ManifestLog {
    let options = LogOptions { checkpoint_every: 3, rows_per_page: 2 };
    BranchView::open_with(store, &name(branch), options).await.unwrap().log(SHARD).await.unwrap().clone()
}

/// Uploads and commits a segment, and returns its key.
async fn archive_at(log: &ManifestLog, level: FeatureLevel) -> crate::Result<ObjectKey> {
    let row = row_after(log.tip(), 2, &[1], 100);
    let key = row.key(log.branch(), SHARD);
    log.store().create(&key, key.to_string()).await?;
    log.commit_at(level, committer(), rows(vec![row])).await.map(|_| key)
}

async fn archive(log: &ManifestLog) -> crate::Result<ObjectKey> {
    archive_at(log, FeatureLevel::NEWEST).await
}

/// Creates a branch without looking for `moved.json`, as an older release does.
async fn new_branch(store: &Store, branch: &str, segments: usize) -> ManifestLog {
    Branch::open_or_create_root(store, &name(branch), "test").await.unwrap();
    Owner::claim(store, &name(branch), ClusterId::from_bytes([1; 16])).await.unwrap();
    let log = writer(store, branch).await;
    for _ in 0..segments {
        archive(&log).await.unwrap();
    }
    log
}

fn empty(prefix: &str) -> Store {
    let like = memory();
    Store::new(Arc::new(InMemory::new()), prefix.into(), Arc::clone(like.clock()), like.random().clone())
        .with_limits(limits())
}

/// The same location as a new process sees it.
fn with_key(store: &Store) -> Store {
    store.with_key(KeySource::from_bytes([1; 32]))
}

/// Returns a source, its writer, and an empty encrypted destination.
async fn setup(segments: usize) -> (Store, ManifestLog, Store) {
    let source = memory();
    Identity::open_or_create(&source, 1).await.unwrap();
    let log = new_branch(&source, "main", segments).await;
    (source, log, with_key(&empty("new")))
}

async fn open<'a>(source: &'a Store, destination: &'a Store) -> ArchiveCopy<'a> {
    ArchiveCopy::open(source, destination, &drop).await.unwrap()
}

async fn finish(source: &Store, destination: &Store) -> Result<CopyReport> {
    ArchiveCopy::open(source, &with_key(destination), &drop).await?.finish(false).await
}

/// The plaintext of all objects that belong to a branch, except fence markers.
async fn history(store: &Store) -> BTreeMap<String, Bytes> {
    let mut objects = BTreeMap::new();
    let mut listed = store.list("", None);
    while let Some(object) = listed.try_next().await.unwrap() {
        if let Some(key) = object.key.filter(|key| key.branch().is_some()) {
            objects.insert(object.path, store.get(&key, object.bytes).await.unwrap());
        }
    }
    objects.retain(|_, bytes| Relocation::from_marker(bytes).is_none());
    objects
}

#[tokio::test(start_paused = true)]
async fn crash_at_any_write_leaves_one_writable_archive() {
    for crashes_at_source in [false, true] {
        for puts in 0.. {
            let (source, log, destination) = setup(4).await;
            let first = match crashes_at_source {
                true => finish(&crashing(&source, puts), &destination).await,
                false => finish(&source, &crashing(&destination, puts)).await,
            };
            assert!(archive(&log).await.is_err() || Identity::open(&with_key(&destination)).await.is_err());
            assert!(finish(&source, &destination).await.unwrap().finished);
            let uncommitted = row_after(log.tip(), 2, &[1], 100).key(log.branch(), SHARD);
            source.delete(&uncommitted).await.unwrap();
            destination.delete(&uncommitted).await.unwrap();
            assert_eq!(history(&destination).await, history(&source).await);
            assert!(matches!(archive(&log).await, Err(Error::Lost { .. })));
            open(&source, &destination).await.check().await.unwrap();
            if first.is_ok() {
                assert!(puts >= 3);
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_runs_keep_every_commit_of_a_busy_writer() {
    for delay in 1..12 {
        let (source, _, destination) = setup(1).await;
        let log = writer(&slowed(&source, 10), "main").await;
        let mut committed = Vec::new();
        let write = async {
            while let Ok(key) = archive(&log).await {
                committed.push(key);
                assert!(committed.len() < 500, "the writer was not fenced");
            }
        };
        let run =
            async |delay| finish(&slowed(&source, delay), &slowed(&destination, delay)).await.unwrap().key_id;
        let ((), one, other) = tokio::join!(write, run(delay), run(7));
        assert_eq!(one, other);
        assert_eq!(writer(&destination, "main").await.tip(), log.tip());
        assert!(!committed.is_empty());
        for key in committed {
            assert_eq!(destination.get(&key, 1000).await.unwrap(), key.to_string());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_one_of_two_destinations_finishes() {
    let (source, _, one) = setup(2).await;
    let source = slowed(&source, 1);
    let other = with_key(&empty("other"));
    let (won, lost) = tokio::join!(biased; finish(&source, &one), finish(&source, &other));
    won.unwrap();
    assert!(
        matches!(lost, Err(CopyError::Archive(error)) if error.access_problem() == Some(AccessProblem::Moved))
    );
    let unfinished = Identity::open_or_create(&other, 1).await.unwrap_err();
    assert_eq!(unfinished.access_problem(), Some(AccessProblem::CopyUnfinished));
}

#[tokio::test(start_paused = true)]
async fn hold_prevents_the_fence_unless_a_node_placed_it() {
    let (source, log, destination) = setup(1).await;
    let of_node = Hold::place(&source, log.branch(), Hold::STREAM_RESTORE, HOUR).await.unwrap();
    let hold = Hold::place(&source, log.branch(), "restore", HOUR).await.unwrap();
    assert!(matches!(finish(&source, &destination).await, Err(CopyError::Held { id, .. }) if id == hold.id));
    assert_eq!(Relocation::read(&source).await.unwrap(), None);
    Hold::release(&source, hold.id).await.unwrap();
    finish(&source, &destination).await.unwrap();
    assert_eq!(Hold::list(&destination).await.unwrap(), [of_node]);
}

#[tokio::test(start_paused = true)]
async fn branch_of_a_restore_in_progress_is_fenced_and_copied() {
    let (source, log, destination) = setup(1).await;
    let slow = slowed(&source, 10);
    let view = BranchView::open(&source, log.branch()).await.unwrap();
    let cut = Cut { time: log.tip().time, shards: vec![view.end(ShardId::META).await.unwrap(), log.tip()] };
    let restore = async {
        while Relocation::read(&source).await.unwrap().is_none() {
            sleep(Duration::from_millis(1)).await;
        }
        let hold = Hold::place(&source, log.branch(), "restore", HOUR).await.unwrap();
        sleep(HOLD_TIMEOUT / 2).await;
        let restored = new_branch(&source, "restored", 2).await;
        Hold::release(&source, hold.id).await.unwrap();
        restored
    };
    let (restored, finished) = tokio::join!(restore, finish(&slow, &destination));
    finished.unwrap();
    assert!(archive(&restored).await.is_err());
    assert_eq!(writer(&destination, "restored").await.tip(), restored.tip());
    let late = Branch::child(&source, view.branch(), name("late"), cut, "test").unwrap();
    assert_eq!(late.create(&source).await.unwrap_err().access_problem(), Some(AccessProblem::Moved));
}

#[tokio::test]
async fn check_finds_late_branches_and_lost_but_not_expired_segments() {
    let (source, log, destination) = setup(0).await;
    let expired = archive(&log).await.unwrap();
    let lost = archive(&log).await.unwrap();
    let check = async || open(&source, &destination).await.check().await;
    assert!(matches!(check().await, Err(CopyError::Unfinished)));
    finish(&source, &destination).await.unwrap();
    archive(&writer(&destination, "main").await).await.unwrap();
    let ranges = vec![Noted { first: Index::ZERO, end: Index::new(2), due: 0 }];
    Expired { branch: name("main"), shard: SHARD, number: 1, ranges }.write(&destination).await.unwrap();
    destination.delete(&expired).await.unwrap();
    destination.delete(&lost).await.unwrap();
    assert!(
        matches!(check().await, Err(CopyError::Incomplete { count: 1, first }) if first == lost.to_string())
    );

    let late = new_branch(&source, "late", 2).await;
    assert!(matches!(check().await, Err(CopyError::Unfenced { branch, .. }) if branch == name("late")));
    finish(&source, &destination).await.unwrap();
    check().await.unwrap();
    assert_eq!(writer(&destination, "late").await.tip(), late.tip());

    new_branch(&source, "twice", 2).await;
    new_branch(&destination, "twice", 0).await;
    assert!(matches!(finish(&source, &destination).await, Err(CopyError::Conflict { .. })));
    assert!(matches!(check().await, Err(CopyError::Conflict { .. })));
}

#[tokio::test(start_paused = true)]
async fn abort_reopens_the_source_until_the_move_has_finished() {
    let (source, log, destination) = setup(2).await;
    let deletion = DocumentKey::DeletionMarker(name("main"));
    source.create_document(&deletion, "deleted".into()).await.unwrap();
    open(&source, &destination).await.copy().await.unwrap();
    finish(&source, &crashing(&destination, 1)).await.unwrap_err();
    assert_eq!(log.refresh().await.unwrap_err().access_problem(), Some(AccessProblem::Moved));
    log.check_whole().expect("a running node still serves cold reads");

    open(&source, &destination).await.abort(false).await.unwrap();
    finish(&source, &destination).await.unwrap_err();
    archive(&log).await.unwrap();

    // The branch is undeleted before the copy is resumed. Its stale marker would let expiry delete it.
    source.delete_document(&deletion).await.unwrap();
    destination.delete(&ObjectKey::Archive).await.unwrap();
    assert!(
        matches!(finish(&source, &destination).await, Err(CopyError::Conflict { path }) if path == deletion.to_string())
    );
    destination.delete_document(&deletion).await.unwrap();
    finish(&source, &destination).await.unwrap();
    assert!(matches!(open(&source, &destination).await.abort(false).await, Err(CopyError::AlreadyFinished)));
    assert!(archive(&log).await.is_err());
}

#[tokio::test]
async fn unmounted_destination_is_neither_aborted_nor_copied_again() {
    let (source, log, destination) = setup(1).await;
    finish(&source, &destination).await.unwrap();
    let unmounted = empty("new");
    assert!(matches!(open(&source, &unmounted).await.abort(false).await, Err(CopyError::Vanished)));
    assert!(matches!(finish(&source, &unmounted).await, Err(CopyError::Vanished)));
    assert!(archive(&log).await.is_err());
    open(&source, &unmounted).await.abort(true).await.unwrap();
    archive(&log).await.unwrap();
}

#[tokio::test]
async fn writer_is_fenced_despite_lost_and_stray_objects() {
    let (source, log, destination) = setup(5).await;
    let manifest = |number| ObjectKey::Manifest {
        branch: name("main"),
        shard: SHARD,
        number: ManifestNumber::new(number),
    };
    source.create(&manifest(99), source.get(&manifest(0), 1000).await.unwrap()).await.unwrap();
    source.delete(&manifest(3)).await.unwrap();
    source.delete(&ObjectKey::Branch(name("main"))).await.unwrap();
    source.create_at("notes.txt", "x".into()).await.unwrap();
    assert_eq!(finish(&source, &destination).await.unwrap().ignored, ["notes.txt"]);
    assert!(matches!(archive(&log).await, Err(Error::Lost { .. })));
}

#[tokio::test]
async fn unsuitable_destinations_are_rejected_before_the_fence() {
    let (source, log, destination) = setup(0).await;
    archive_at(&log, FeatureLevel::BASE).await.unwrap();
    assert!(matches!(finish(&source, &destination).await, Err(CopyError::Level(_))));
    let segment = archive(&log).await.unwrap();
    assert!(matches!(finish(&source, &empty("some/prefix/new")).await, Err(CopyError::Overlapping)));
    let used = empty("used");
    used.create(
        &ObjectKey::Page { branch: name("main"), shard: SHARD, id: SegmentId::from_bytes([1; 16]) },
        "x",
    )
    .await
    .unwrap();
    for occupied in [&used, &source] {
        assert!(matches!(finish(&source, occupied).await, Err(CopyError::Occupied { .. })));
    }
    let preview = open(&source, &destination).await.preview().await.unwrap();
    assert_eq!(destination.list("", None).try_next().await.unwrap(), None);
    assert_eq!(open(&source, &destination).await.copy().await.unwrap().copied, preview.copied);
    let plain = empty("plain");
    open(&source, &plain).await.copy().await.unwrap();
    assert!(matches!(finish(&source, &plain).await, Err(CopyError::OtherEncryption { is_encrypted: false })));
    destination.delete(&segment).await.unwrap();
    destination.create(&segment, "short").await.unwrap();
    assert!(matches!(finish(&source, &destination).await, Err(CopyError::Conflict { .. })));
    archive(&log).await.unwrap();
}

#[tokio::test]
async fn restored_branch_moves_between_stores_that_list_by_folder() {
    let (source, _, destination) = setup(2).await;
    new_branch(&source, "main-2", 2).await;
    finish(&listing_by_folder(&source), &listing_by_folder(&destination)).await.unwrap();
    assert_eq!(history(&destination).await, history(&source).await);
}

fn with_slow_deletes(store: &Store, delay: Duration) -> Store {
    let config = ThrottleConfig { wait_delete_per_call: delay, ..ThrottleConfig::default() };
    store.wrapped(|objects| Arc::new(ThrottledStore::new(objects, config)))
}

#[tokio::test(start_paused = true)]
async fn second_abort_is_rejected_until_the_first_has_ended() {
    let (source, log, destination) = setup(1).await;
    let slow = with_slow_deletes(&source, Duration::from_secs(10));
    for expected in [1, 3] {
        open(&source, &destination).await.fence.raise(None).await.unwrap();
        let first = open(&slow, &destination).await;
        let second = open(&source, &destination).await;
        let (first, second) = tokio::join!(biased; first.abort(true), second.abort(true));
        first.unwrap();
        assert!(
            matches!(second, Err(CopyError::AbortRunning { number }) if number == expected),
            "{second:?}"
        );
        archive(&log).await.unwrap();
    }
    assert_eq!(finish(&source, &destination).await.unwrap().ignored, [""; 0]);
    assert_eq!(writer(&destination, "main").await.tip(), log.tip());
}

#[tokio::test(start_paused = true)]
async fn abort_with_a_timed_out_delete_must_be_taken_over() {
    let (source, log, destination) = setup(1).await;
    open(&source, &destination).await.fence.raise(None).await.unwrap();
    open(&with_slow_deletes(&source, HOUR), &destination).await.abort(true).await.unwrap_err();
    let copy = open(&source, &destination).await;
    for wrong in [None, Some(2)] {
        assert!(matches!(
            copy.abort_taking_over(true, wrong).await,
            Err(CopyError::AbortRunning { number: 1 })
        ));
    }
    copy.abort_taking_over(true, Some(1)).await.unwrap();
    archive(&log).await.unwrap();
}

#[tokio::test]
async fn outdated_abort_leaves_the_fence_in_place() {
    let (source, log, destination) = setup(1).await;
    open(&source, &destination).await.fence.raise(None).await.unwrap();
    let outdated = open(&source, &destination).await;
    let lock = AbortLock::acquire(&source, None).await.unwrap();
    AbortLock::acquire(&source, Some(1)).await.unwrap().release().await.unwrap();
    assert!(matches!(outdated.fence.remove(&lock).await, Err(CopyError::AbortTakenOver)));
    assert!(archive(&log).await.is_err());

    open(&source, &destination).await.abort(true).await.unwrap();
    let next_move = Relocation::to(&empty("other"));
    next_move.write(&source).await.unwrap();
    outdated.abort(true).await.unwrap_err();
    assert_eq!(Relocation::read(&source).await.unwrap(), Some(next_move));
}
