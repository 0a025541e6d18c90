//! Tests that corruption in the archive is reported and never silently skipped.

use super::*;
use duramen_state::BatchOutcome;

async fn replace(store: &Store, key: &ObjectKey, bytes: Bytes) {
    store.delete(key).await.unwrap();
    store.create(key, bytes).await.unwrap();
}

struct Fixture {
    store: Store,
    shard: ShardView,
    log: Vec<AppliedEntry>,
    keys: Vec<ObjectKey>,
    view: BranchView,
}

async fn fixture() -> Fixture {
    let store = memory();
    let view = archive(&store).await;
    let log = RandomLog::new(77).take(80);
    write(&view, &ShardState::new(SHARD), &log, &[20]).await;
    let shard = view.shard(SHARD).await.unwrap();
    let mut cursor = shard.cursor(Index::ZERO, None);
    let mut keys = Vec::new();
    while let Some(row) = cursor.next().await.unwrap() {
        keys.push(row.key());
    }
    Fixture { store, shard, log, keys, view }
}

#[tokio::test]
async fn missing_segment_is_reported_and_other_positions_work() {
    let fixture = fixture().await;
    fixture.store.delete(&fixture.keys[1]).await.unwrap();
    let history = history(&fixture.view);
    history.state_at(&fixture.shard, Index::new(20)).await.unwrap();
    let error = history.state_at(&fixture.shard, Index::new(30)).await.unwrap_err();
    assert!(error.to_string().contains(&fixture.keys[1].to_string()), "{error}");
    // Restoring from the snapshot after the third segment needs no earlier segment.
    history.state_at(&fixture.shard, Index::new(70)).await.unwrap();
}

#[tokio::test]
async fn swapped_segment_of_the_same_size_is_reported() {
    let fixture = fixture().await;
    let bytes = fixture.store.get(&fixture.keys[0], 1 << 20).await.unwrap();
    let other = fixture.store.get(&fixture.keys[1], 1 << 20).await.unwrap();
    let mut swapped = other.to_vec();
    swapped.resize(bytes.len(), 0);
    replace(&fixture.store, &fixture.keys[0], swapped.into()).await;
    let error = history(&fixture.view).state_at(&fixture.shard, Index::new(5)).await.unwrap_err();
    assert!(error.to_string().contains(&fixture.keys[0].to_string()), "{error}");
}

#[tokio::test]
async fn corrupt_snapshot_is_reported_and_replay_skips_it() {
    let fixture = fixture().await;
    let snapshot = fixture.shard.snapshot_at(Index::new(70)).await.unwrap().unwrap();
    let state = history(&fixture.view).state_at(&fixture.shard, Index::new(70)).await.unwrap();
    let mut bytes = fixture.store.get(&snapshot.key(), 1 << 20).await.unwrap().to_vec();
    bytes[40] ^= 1;
    replace(&fixture.store, &snapshot.key(), bytes.into()).await;
    let error = history(&fixture.view).snapshot(&snapshot).await.unwrap_err();
    assert!(
        matches!(&error, HistoryError::Snapshot { object, .. } if *object == snapshot.key().to_string()),
        "{error}"
    );
    let without = history(&fixture.view).state_at(&fixture.shard, Index::new(70)).await.unwrap();
    assert_eq!(without, state);
}

#[tokio::test]
async fn outcomes_that_differ_from_replay_are_reported() {
    let store = memory();
    let view = archive(&store).await;
    let mut log = RandomLog::new(78).take(40);
    let at = log
        .iter()
        .position(|logged| matches!(logged.outcomes[..], [BatchOutcome::Appended { .. }, ..]))
        .unwrap();
    let BatchOutcome::Appended { base } = log[at].outcomes[0] else { unreachable!() };
    log[at].outcomes[0] = BatchOutcome::Appended { base: base.next() };
    write(&view, &ShardState::new(SHARD), &log, &[40]).await;
    let shard = view.shard(SHARD).await.unwrap();
    let error = history(&view).state_at(&shard, Index::new(40)).await.unwrap_err();
    assert!(matches!(error, HistoryError::Diverged { entry, .. } if entry == log[at].id), "{error}");
    // The stream now lacks its first offset, and the reader reports the gap.
    let stream = log[at].entry.body().batches()[0].stream;
    let error = history(&view).stream(&shard, stream, base..base.plus(9)).next().await.unwrap_err();
    assert!(matches!(error, HistoryError::Gap { .. }), "{error}");
}

#[tokio::test]
async fn segments_are_read_from_the_mirror() {
    let fixture = fixture().await;
    let folder = tempfile::tempdir().unwrap();
    let options = HistoryOptions { mirror: Some(folder.path().to_owned()), ..HistoryOptions::default() };
    let cache = SegmentCache::new(1 << 20);
    let history = History::new(fixture.store.clone(), fixture.view.identity().archive, cache, options);
    for key in &fixture.keys[..2] {
        let path = folder.path().join(key.to_string());
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::io::Write::write_all(
            &mut std::fs::File::create(path).unwrap(),
            &fixture.store.get(key, 1 << 20).await.unwrap(),
        )
        .unwrap();
        fixture.store.delete(key).await.unwrap();
    }
    let model = Model::of(fixture.log);
    model.check_entries(&history, &fixture.shard).await;
    model.check_streams(&history, &fixture.shard).await;
}
