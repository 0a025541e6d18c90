//! Counts the requests with which readers, `verify` and `hydrate` fetch the small segments of a slow stream.

mod traffic;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use duramen_archive::{
    Blocking, Depth, History, HistoryError, HistoryOptions, ObjectKey, SegmentCache, ShardView, Store,
};
use duramen_types::{Index, NodeId, Offset, StreamId};
use futures::TryStreamExt as _;
use parking_lot::Mutex;

use super::world::*;
use crate::{HydrateOptions, Target, VerifyOptions, hydrate, verify};
use traffic::{MeteredStore, Traffic};

const SEGMENTS: usize = 90;

/// An archive in which segment `n` holds only offset `n` of one stream.
struct SlowStream {
    world: World,
    store: Store,
    traffic: Arc<Mutex<BTreeMap<String, Traffic>>>,
    rows: ShardView,
    stream: StreamId,
    keys: Vec<ObjectKey>,
}

impl SlowStream {
    async fn new() -> Self {
        let mut world = World::new().await;
        // The default options, with which these manifests need no checkpoint.
        world.view = duramen_archive::BranchView::open(&world.store, &name("main")).await.unwrap();
        let (shard, stream) = world.create("slow");
        for _ in 0..SEGMENTS {
            world.append("slow", &["value"]);
            world.archive(shard.get(), false).await;
        }
        let rows = world.view.shard(shard).await.unwrap();
        let keys = rows.cursor(Index::ZERO, None).until(rows.tip().end).map_ok(|row| row.key());
        let traffic = Arc::default();
        let store = world
            .store
            .wrapped(|objects| Arc::new(MeteredStore { objects, by_folder: Arc::clone(&traffic) }));
        Self { world, store, traffic, rows, stream, keys: keys.try_collect().await.unwrap() }
    }

    /// A reader without a cache.
    fn history(&self, blocks_ahead: usize) -> History {
        let options =
            HistoryOptions { blocks_ahead, blocking: Blocking::Inline, ..HistoryOptions::default() };
        History::new(self.store.clone(), self.world.view.identity().archive, SegmentCache::new(0), options)
    }

    /// Returns the offset that the read reached, and its error.
    async fn read(&self, history: &History, range: Range<usize>) -> (usize, Option<HistoryError>) {
        let offset = |at: usize| Offset::new(at as u64);
        let mut reader = history.stream(&self.rows, self.stream, offset(range.start)..offset(range.end));
        let mut next = range.start;
        loop {
            match reader.next().await {
                Ok(Some(batch)) => assert_eq!(batch.base, offset(next)),
                last => return (next, last.err()),
            }
            next += 1;
        }
    }

    fn take_traffic(&self, folder: &str) -> Traffic {
        self.traffic.lock().remove(folder).unwrap()
    }
}

#[tokio::test]
async fn read_and_replay_get_each_segment_once_and_32_at_a_time() {
    let slow = SlowStream::new().await;
    assert_eq!(slow.read(&slow.history(64), 0..SEGMENTS).await.0, SEGMENTS);
    let traffic = slow.take_traffic("segments");
    assert_eq!(traffic.total_and_peak(), (SEGMENTS, 32));
    assert_eq!(traffic.in_flight[..3], [1, 1, 2]);
    slow.history(64).state_at(&slow.rows, slow.rows.tip().end).await.unwrap();
    assert_eq!(slow.take_traffic("segments").total_and_peak(), (SEGMENTS, 32));
}

#[tokio::test]
async fn short_read_wastes_fewer_requests_than_it_uses() {
    let slow = SlowStream::new().await;
    for records in [1, 2, 10] {
        assert_eq!(slow.read(&slow.history(64), 0..records).await.0, records);
        let (total, _) = slow.take_traffic("segments").total_and_peak();
        assert!(total < 2 * records, "{total} requests for {records} segments");
    }
}

#[tokio::test]
async fn readers_share_the_read_ahead_budget() {
    let slow = SlowStream::new().await;
    for (blocks, peaks) in [(0, 3..=3), (1, 16..=19)] {
        let history = slow.history(blocks);
        // Each reader has its own segments, because readers of the same one share a request.
        let read = async |first: u64| {
            let mut entries = history.entries(&slow.rows, Index::new(first)..Index::new(first + 30));
            while entries.next().await.unwrap().is_some() {}
        };
        tokio::join!(read(2), read(32), read(62));
        let (total, peak) = slow.take_traffic("segments").total_and_peak();
        assert!(total == SEGMENTS && peaks.contains(&peak), "{total} requests, {peak} at once");
    }
}

#[tokio::test]
async fn readers_of_the_same_segments_share_their_requests() {
    let slow = SlowStream::new().await;
    let history = slow.history(0);
    let replay = || history.state_at(&slow.rows, slow.rows.tip().end);
    tokio::try_join!(replay(), replay(), replay()).unwrap();
    assert_eq!(slow.take_traffic("segments").total_and_peak(), (SEGMENTS, 1));
}

#[tokio::test]
async fn lost_segment_fails_only_the_reads_that_reach_it() {
    let slow = SlowStream::new().await;
    // A search for an offset starts at one of the first two.
    for lost in [44, 45, 50] {
        slow.world.replace(&slow.keys[lost], None).await;
    }
    let history = slow.history(64);
    for range in [0..44, 20..44, 43..44, 46..50, 51..SEGMENTS] {
        let (reached, error) = slow.read(&history, range.clone()).await;
        assert!(reached == range.end && error.is_none(), "{range:?}: {error:?}");
    }
    for (from, lost) in [(0, 44), (44, 44), (46, 50), (50, 50)] {
        let (reached, error) = slow.read(&history, from..SEGMENTS).await;
        assert_eq!((reached, error.unwrap().missing().as_ref()), (lost, Some(&slow.keys[lost])));
    }
    history.state_at(&slow.rows, Index::new(45)).await.unwrap();
    let error = history.state_at(&slow.rows, slow.rows.tip().end).await.unwrap_err();
    assert_eq!(error.missing().as_ref(), Some(&slow.keys[44]));
}

#[tokio::test]
async fn verify_prefetches_manifests_and_segments() {
    let slow = SlowStream::new().await;
    for depth in [Depth::Quick, Depth::Full] {
        let report = verify(&slow.store, &name("main"), &VerifyOptions::new(depth)).await.unwrap();
        assert!(report.is_clean(), "{report:?}");
        let segments = slow.take_traffic("segments");
        let manifests = slow.take_traffic("manifest");
        // One more request compares the archive's id with a segment.
        assert_eq!(segments.total_and_peak().0, SEGMENTS + 1, "{depth:?}");
        for (_, peak) in [segments.total_and_peak(), manifests.total_and_peak()] {
            assert!((16..=32).contains(&peak), "{depth:?}: {peak}");
        }
    }
}

#[tokio::test]
async fn hydrate_prefetches_segments_and_reads_manifests_once() {
    let slow = SlowStream::new().await;
    for (parallelism, peak) in [(1, 8), (4, 32), (16, 32)] {
        let dir = tempfile::tempdir().unwrap();
        let options =
            HydrateOptions { parallelism, blocking: Blocking::Inline, ..HydrateOptions::new(NodeId::new(3)) };
        hydrate(&slow.store, &name("main"), &Target::LatestPerShard, dir.path(), &options).await.unwrap();
        assert_eq!(slow.take_traffic("segments").total_and_peak(), (SEGMENTS, peak));
        let manifests = slow.take_traffic("manifest").by_key;
        assert!(manifests.len() > SEGMENTS && manifests.values().all(|gets| *gets == 1), "{manifests:?}");
    }
}
