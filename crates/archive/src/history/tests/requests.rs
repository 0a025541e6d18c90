//! Tests of how many store requests a read makes.

use std::sync::atomic::Ordering;

use object_store::ObjectStore;
use object_store::memory::InMemory;

use super::*;
use crate::store::tests::faults::FaultyStore;
use crate::store::tests::over;

#[tokio::test]
async fn stream_read_coalesces_and_caches_block_requests() {
    let counting = Arc::new(FaultyStore::new(Arc::new(InMemory::new())));
    let store = over(Arc::clone(&counting) as Arc<dyn ObjectStore>);
    let view = archive(&store).await;
    let log = RandomLog::new(5).take(3000);
    write(&view, &ShardState::new(SHARD), &log, &[1000]).await;
    let model = Model::of(log);
    let shard = view.shard(SHARD).await.unwrap();
    let cache = SegmentCache::new(64 << 20);
    let history = History::new(store, view.identity().archive, cache, HistoryOptions::default());
    let gets = || counting.gets.load(Ordering::Relaxed);
    let streams = model.streams();
    let (stream, batches) = streams.iter().max_by_key(|(_, batches)| batches.len()).unwrap();
    let tail = batches.last().map(|(base, _, _, batch)| base.plus(count(batch))).unwrap();
    let middle = Offset::new(tail.get() / 2);
    let read = async |range: Range<Offset>| {
        let before = gets();
        let mut reader = history.stream(&shard, *stream, range.clone());
        let mut batches = 0;
        while reader.next().await.unwrap().is_some() {
            batches += 1;
        }
        assert!(batches > 0 && reader.position() >= range.end);
        gets() - before
    };
    // Warm the cache with every segment's directories, and with the stream pages at the segments' ends.
    history.offset_at_timestamp(&shard, *stream, Offset::ZERO..tail, i64::MAX).await.unwrap();
    for segment in 0..3 {
        let row = shard.containing(Index::new(segment * 1000)).await.unwrap().unwrap();
        history.open(&row).await.unwrap();
    }
    // A bulk copy leaves its block out of the cache.
    history.for_bulk_copy().stream(&shard, *stream, middle..middle.next()).next().await.unwrap().unwrap();
    assert_eq!(read(middle..middle.next()).await, 1, "one block");
    assert_eq!(read(middle..middle.next()).await, 0, "it is cached");
    let cold = read(Offset::ZERO..tail).await;
    assert!((1..12).contains(&cold), "{cold} requests for three segments");
    assert_eq!(read(Offset::ZERO..tail).await, 0, "all is cached");
    assert!(history.cache().usage() <= history.cache().capacity());
}

#[tokio::test]
async fn paused_readers_have_bounded_read_ahead_and_block_nobody() {
    let counting = Arc::new(FaultyStore::new(Arc::new(InMemory::new())));
    let store = over(Arc::clone(&counting) as Arc<dyn ObjectStore>);
    let view = archive(&store).await;
    let log = RandomLog::new(5).take(2000);
    write(&view, &ShardState::new(SHARD), &log, &[50]).await;
    let model = Model::of(log);
    let shard = view.shard(SHARD).await.unwrap();
    let streams = model.streams();
    let (stream, batches) = streams.iter().max_by_key(|(_, batches)| batches.len()).unwrap();
    let tail = batches.last().map(|(base, _, _, batch)| base.plus(count(batch))).unwrap();

    let mut fetched = Vec::new();
    for blocks_ahead in [1000, 8] {
        let options =
            HistoryOptions { blocks_ahead, blocking: Blocking::Inline, ..HistoryOptions::default() };
        // An empty cache, so that readers cannot share blocks.
        let history = History::new(store.clone(), view.identity().archive, SegmentCache::new(0), options);
        let gets = || counting.gets.load(Ordering::Relaxed);
        let before = gets();
        let mut stopped = Vec::new();
        for _ in 0..20 {
            let mut reader = history.stream(&shard, *stream, Offset::ZERO..tail);
            reader.next().await.unwrap().unwrap();
            stopped.push(reader);
        }
        for _ in 0..10_000 {
            tokio::task::yield_now().await;
        }
        fetched.push(gets() - before);
        let mut reader = history.stream(&shard, *stream, Offset::ZERO..tail);
        while reader.next().await.unwrap().is_some() {}
        assert_eq!(reader.position(), tail);
    }
    assert!(fetched[1] * 2 < fetched[0], "{fetched:?}");
}

#[tokio::test]
async fn concurrent_readers_share_their_requests() {
    let counting = Arc::new(FaultyStore::new(Arc::new(InMemory::new())));
    let store = over(Arc::clone(&counting) as Arc<dyn ObjectStore>);
    let view = archive(&store).await;
    let log = RandomLog::new(5).take(1000);
    write(&view, &ShardState::new(SHARD), &log, &[1000]).await;
    let shard = view.shard(SHARD).await.unwrap();
    let streams = Model::of(log).streams();
    let (stream, _) = streams.iter().max_by_key(|(_, batches)| batches.len()).unwrap();
    let decoders = Arc::new(Semaphore::new(1));
    let mut requests = Vec::new();
    for readers in [1, 20] {
        let cache = SegmentCache::new(64 << 20);
        let history = History::new(store.clone(), view.identity().archive, cache, HistoryOptions::default());
        let scan = history.scan(&shard, *stream, Offset::ZERO..Offset::MAX, None, 1).await;
        let before = counting.gets.load(Ordering::Relaxed);
        // With its only permit taken, no block reaches the cache before every reader has asked for it.
        let permit = decoders.acquire().await.unwrap();
        let downloads = (0..readers).map(|_| history.download(&scan.slices[0], 1, &decoders));
        let mut downloads = std::pin::pin!(tokio::task::unconstrained(futures::future::join_all(downloads)));
        assert!(futures::poll!(&mut downloads).is_pending());
        drop(permit);
        assert!(downloads.await.into_iter().all(|blocks| blocks.unwrap()[0].is_ok()));
        requests.push(counting.gets.load(Ordering::Relaxed) - before);
    }
    assert_eq!(requests, [1, 1]);
}
