//! Tests of a shard against the Raft library, and in a group of replicas.

mod failover;
mod storage_suite;

use std::path::Path;

use duramen_state::ShardState;
use duramen_types::{SegmentId, SystemClock, Term};
use duramen_wal::sim::SimDisk;
use duramen_wal::{LogState, WalOptions};

use super::raft::seeded_vote;
use super::recovery::check_terms;
use super::*;
use crate::index::page_cache;

/// What a shard needs of its node, on the given disk.
fn context(node: u64, disk: &SimDisk) -> ShardContext {
    let node = NodeId::new(node);
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let checkpoints = PathBuf::from("/checkpoint");
    let index = PathBuf::from("/index");
    for folder in [&checkpoints, &index] {
        disk.create_dir(folder).unwrap();
    }
    let clock = Arc::new(SystemClock::new());
    let options = WalOptions {
        reserve_bytes: 0,
        segment_bytes: 1 << 20,
        max_frame_bytes: 1 << 19,
        ..WalOptions::new(node)
    };
    let mut segments = 0_u8;
    let ids = Box::new(move || {
        segments += 1;
        SegmentId::from_random([segments; 16])
    });
    let (wal, _) =
        Wal::open(Arc::clone(&shared), Path::new("/wal"), options, Arc::clone(&clock) as _, ids).unwrap();
    wal.spawn_writer().unwrap();
    ShardContext {
        node,
        disk: shared,
        wal,
        clock: Arc::new(HybridClock::new(clock)),
        checkpoints,
        index,
        pages: page_cache(1 << 20),
        metrics: Arc::new(Metrics::new()),
        checkpoint_bytes: 256 << 20,
        blocking: Blocking::Threads,
        room: Arc::new(DiskSpace::default()),
        peers: None,
        window: None,
        lease: Duration::from_millis(500),
    }
}

#[test]
fn log_with_decreasing_terms_is_rejected() {
    let id = |index, term| Some(EntryId { index: Index::new(index), term: Term::new(term) });
    let check = |purged, last, vote| {
        let vote = Some(seeded_vote(1, Term::new(vote)));
        check_terms(
            &ShardState::new(ShardId::new(1)),
            &LogState { purged, last, vote, ..LogState::default() },
        )
    };
    check(id(3, 2), id(9, 5), 5).unwrap();
    check(None, None, 0).unwrap();
    for (purged, last, vote) in [(id(3, 6), id(9, 5), 6), (id(3, 2), id(9, 5), 3), (None, None, u64::MAX)] {
        check(purged, last, vote).unwrap_err();
    }
}
