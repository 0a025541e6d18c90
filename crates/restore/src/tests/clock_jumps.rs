use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use duramen_archive::{Branch, BranchView, Identity, ObjectKey, Random, Store};
use duramen_types::{ClusterId, ControlOp, HybridTime, RestorePointName, ShardId};
use tempfile::TempDir;

use super::world::*;
use crate::{Error, Plan, Result, Target, clock_jump, plan};

const SECOND: u64 = 1_000_000;
const HOUR: u64 = 3600 * SECOND;

fn at(offset: u64) -> HybridTime {
    HybridTime::from_micros(START + offset)
}

/// A log whose clock may differ from the real time, with its archive in a directory.
struct Log {
    world: World,
    directory: TempDir,
    /// The objects whose modification time is set.
    dated: Vec<ObjectKey>,
}

impl Log {
    async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let clock = TestClock::at(at(0));
        let store =
            Store::in_directory(directory.path().to_owned(), Arc::clone(&clock) as _, Random::from_seed(7));
        Identity::open_or_create(&store, SHARDS).await.unwrap();
        Branch::open_or_create_root(&store, &name("main"), "test").await.unwrap();
        let mut world = World::on(store, clock, "main", ClusterId::from_bytes([1; 16])).await;
        world.create("a");
        Self { world, directory, dated: Vec::new() }
    }

    /// Appends and archives a record while the log's clock shows `log_time` and the store's clock `store_time`.
    async fn append(&mut self, log_time: HybridTime, store_time: HybridTime) {
        self.world.advance(log_time.as_micros().saturating_sub(self.world.now().as_micros()));
        self.world.append("a", &["x"]);
        self.world.close().await;
        for key in self.world.keys().await {
            if !self.dated.contains(&key) {
                let file = std::fs::File::open(self.path(&key)).unwrap();
                file.set_modified(UNIX_EPOCH + Duration::from_micros(store_time.as_micros())).unwrap();
                self.dated.push(key);
            }
        }
    }

    fn path(&self, key: &ObjectKey) -> PathBuf {
        self.directory.path().join(key.to_string())
    }

    /// Opens the archive from a machine whose clock shows `now`.
    async fn view(&self, now: HybridTime) -> BranchView {
        let store =
            Store::in_directory(self.directory.path().to_owned(), TestClock::at(now), Random::from_seed(8));
        BranchView::open(&store, &name("main")).await.unwrap()
    }

    async fn plan(&self, target: Target, now: HybridTime) -> Result<Plan> {
        plan(&self.view(now).await, &target).await
    }

    async fn is_rejected(&self, target: HybridTime, now: HybridTime) -> bool {
        match self.plan(Target::Time(target), now).await {
            Err(Error::NotClosed { closed, .. }) if closed < target => true,
            planned => planned.map(|_| false).unwrap(),
        }
    }
}

#[tokio::test]
async fn target_inside_a_jump_is_rejected_with_the_position_before_it() {
    let mut log = Log::new().await;
    log.append(at(0), at(0)).await;
    log.append(at(10 * SECOND), at(10 * SECOND)).await;
    let ends: Vec<_> = (0..=usize::from(SHARDS)).map(|shard| log.world.end(shard)).collect();
    log.world.advance(HOUR);
    let point = RestorePointName::parse("inside").unwrap();
    log.world
        .control(ShardId::META, ControlOp::CreateRestorePoint { name: point.clone(), time: at(30 * SECOND) });
    // The store's clock is no help here.
    log.append(at(HOUR + 20 * SECOND), at(2 * HOUR)).await;

    let target = at(30 * SECOND);
    let now = at(40 * SECOND);
    assert!(log.is_rejected(target, now).await);
    let jump = clock_jump(&log.view(now).await, target).await.unwrap().unwrap();
    for before in [Target::Position(jump.position), Target::Time(jump.before)] {
        let planned = log.plan(before, now).await.unwrap();
        assert_eq!(planned.shards.iter().map(|shard| shard.cut.end).collect::<Vec<_>>(), ends);
    }
    // Targets before the jump, and targets that are times of the log, still work.
    for target in [
        Target::Time(at(5 * SECOND)),
        Target::Time(at(HOUR + 15 * SECOND)),
        Target::Name(point),
        Target::Latest,
    ] {
        log.plan(target, now).await.unwrap();
    }
}

#[tokio::test]
async fn log_that_is_at_most_five_seconds_ahead_has_no_jump() {
    let mut log = Log::new().await;
    log.append(at(0), at(0)).await;
    log.append(at(60 * SECOND), at(60 * SECOND)).await;
    assert!(log.is_rejected(at(50 * SECOND), at(54 * SECOND)).await);
    assert!(!log.is_rejected(at(50 * SECOND), at(56 * SECOND)).await);
}

#[tokio::test]
async fn jump_is_found_after_the_wall_clock_has_caught_up() {
    let mut log = Log::new().await;
    log.append(at(0), at(0)).await;
    for minute in 1..=3 {
        log.append(at(HOUR + minute * 60 * SECOND), at(minute * 60 * SECOND)).await;
    }
    for hour in 2..=3 {
        log.append(at(hour * HOUR), at(hour * HOUR)).await;
    }
    let now = at(24 * HOUR);
    assert!(log.is_rejected(at(30 * 60 * SECOND), now).await, "in the skipped hour");
    assert!(log.is_rejected(at(HOUR + 150 * SECOND), now).await, "between records that were stamped ahead");
    assert!(!log.is_rejected(at(HOUR + 30 * 60 * SECOND), now).await, "after the wall clock has caught up");
}

#[tokio::test]
async fn store_whose_clock_is_behind_shows_no_jump() {
    let mut log = Log::new().await;
    let behind = |time: HybridTime| time.before(Duration::from_secs(3600));
    for minute in 0..3 {
        log.append(at(minute * 60 * SECOND), behind(at(minute * 60 * SECOND))).await;
    }
    for target in [30 * SECOND, 90 * SECOND] {
        assert!(!log.is_rejected(at(target), at(HOUR)).await);
    }
}

#[tokio::test]
async fn jump_of_a_closing_tick_alone_rejects_the_target() {
    let mut log = Log::new().await;
    log.append(at(0), at(0)).await;
    let closed = |state: &duramen_state::ShardState| duramen_archive::ClosedShard {
        shard: state.shard(),
        end: state.end(),
        closed: at(HOUR),
    };
    let shards = log.world.states.iter().map(closed).collect();
    let closed = duramen_archive::Closed::new(duramen_types::NodeId::new(2), shards, None);
    closed.write(&log.world.store, &name("main")).await.unwrap();
    assert!(log.is_rejected(at(30 * SECOND), at(40 * SECOND)).await);
}
