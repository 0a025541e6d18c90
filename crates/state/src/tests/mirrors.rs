use std::time::Duration;

use duramen_types::kafka::TopicConfig;
use duramen_types::mirror::{
    CycleStep, Lag, MirrorOp, MirrorStamp, MirrorStatus, PartitionSync, Registration, SourceMark, StatusStep,
    Step, TopicStep,
};

use super::*;
use crate::Rejection;

fn step(driver: &mut Driver, generation: Option<u64>, step: Step) -> Result<(), Rejection> {
    let generation = generation.map(HybridTime::from_micros);
    let op = MirrorOp { tenant: tenant("default"), mirror: "prod".parse().unwrap(), generation, step };
    driver.control(ControlOp::Mirror(Box::new(op))).map(drop)
}

/// A mirrored topic in a shard that generation 1 has claimed.
fn mirrored() -> (Driver, StreamId) {
    let mut driver = Driver::with_journal();
    step(&mut driver, Some(1), Step::Claim).unwrap();
    let id = StreamId::new(driver.state.end().get());
    let topic =
        TopicConfig { partitions: 1, settings: [(TopicConfig::MIRROR.to_owned(), "prod".to_owned())].into() };
    let define = TopicStep::Define { existing: None, config: StreamConfig::default(), topic };
    step(&mut driver, Some(1), Step::Topic(stream_name("t"), define)).unwrap();
    (driver, id)
}

fn appends(driver: &mut Driver, id: StreamId, generation: u64, follows: Option<u32>) -> bool {
    let mark = |epoch| SourceMark { epoch: Some(epoch), checksum: None };
    let stamp = MirrorStamp {
        generation: HybridTime::from_micros(generation),
        follows: follows.map(mark),
        mark: mark(7),
    };
    driver.append(BatchHeader { mirror: Some(Box::new(stamp)), ..header(id, 1) }).place(id).is_some()
}

#[test]
fn superseded_or_promoted_process_changes_nothing() {
    for (generation, end) in
        [(Some(2), Step::Claim), (None, Step::Topic(stream_name("t"), TopicStep::Promote))]
    {
        let (mut driver, id) = mirrored();
        assert!(appends(&mut driver, id, 1, None));
        step(&mut driver, generation, end).unwrap();
        let _ = step(&mut driver, Some(1), Step::Claim);
        assert!(!appends(&mut driver, id, 1, None));
        let trim =
            PartitionSync { stream: stream_name("t"), id, trim: Offset::new(1), cursors: Default::default() };
        for late in [Step::Sync(vec![trim]), Step::Topic(stream_name("t"), TopicStep::Delete(id))] {
            assert_eq!(step(&mut driver, Some(1), late), Err(Rejection::mirrored()));
        }
    }
}

#[test]
fn batch_cannot_follow_one_of_another_source_history() {
    let (mut driver, id) = mirrored();
    assert_eq!(
        [None, Some(8), Some(7)].map(|follows| appends(&mut driver, id, 1, follows)),
        [true, false, true]
    );
}

#[test]
fn lease_reset_and_losses_survive_repeated_steps() {
    let mut driver = Driver { state: ShardState::new(ShardId::META), term: Term::new(1) };
    let status = |driver: &Driver| -> MirrorStatus {
        driver.state.mirrors().statuses().values().next().unwrap().clone()
    };
    let wait = |driver: &mut Driver, seconds| {
        driver.apply_at(driver.state.time().after(Duration::from_secs(seconds)), EntryBody::Tick)
    };
    let acquire =
        || Step::Status(StatusStep::Acquire(Registration { interval_ms: 10_000, ..Registration::default() }));
    wait(&mut driver, 100);
    step(&mut driver, None, acquire()).unwrap();
    let first = status(&driver).generation;
    wait(&mut driver, 29);
    assert_eq!(step(&mut driver, None, acquire()), Err(Rejection::mirrored()));
    wait(&mut driver, 1);
    step(&mut driver, None, acquire()).unwrap();
    assert_eq!(
        step(&mut driver, Some(first.as_micros()), Step::Status(StatusStep::SyncPoint(first))),
        Err(Rejection::mirrored())
    );

    let lose = |end| StatusStep::Lose {
        stream: stream_name("t"),
        id: StreamId::new(1),
        offsets: Offset::new(5)..Offset::new(end),
    };
    for next in [StatusStep::Reset, StatusStep::SyncPoint(first), lose(8), lose(9), lose(8)] {
        step(&mut driver, None, Step::Status(next)).unwrap();
    }
    assert_eq!((status(&driver).sync_point, status(&driver).lost_offsets()), (None, 4));
}

#[test]
fn topic_that_is_behind_holds_back_the_safe_time_and_the_sync_point() {
    let mut driver = Driver { state: ShardState::new(ShardId::META), term: Term::new(1) };
    let pass_time = |driver: &mut Driver| {
        driver.apply_at(driver.state.time().after(Duration::from_secs(1)), EntryBody::Tick);
        driver.state.time()
    };
    let finish = |driver: &mut Driver, behind: &[(&str, Lag)]| {
        let time = pass_time(driver);
        let behind = behind.iter().map(|(name, lag)| (stream_name(name), (*lag, "why".to_owned()))).collect();
        step(driver, None, Step::Status(StatusStep::Cycle(CycleStep::Finish { time, behind }))).unwrap();
        (time, driver.state.mirrors().statuses().values().next().unwrap().clone())
    };
    pass_time(&mut driver);
    step(&mut driver, None, Step::Status(StatusStep::Acquire(Registration::default()))).unwrap();

    let (first, _) = finish(&mut driver, &[]);
    let (second, status) = finish(&mut driver, &[("a", Lag::Delayed)]);
    let a_fell_behind = status.cycles.safe_time(HybridTime::MAX);
    let (third, status) = finish(&mut driver, &[("a", Lag::Stalled), ("b", Lag::Delayed)]);
    assert!((second..third).contains(&a_fell_behind));
    assert_eq!((status.sync_point, status.cycles.safe_time(HybridTime::MAX)), (Some(first), a_fell_behind));
    let points = ["a", "b", "c"].map(|name| status.sync_point_of(&stream_name(name)));
    assert_eq!(points, [first, second, third].map(Some));

    // The output of `a` may still be missing from the offsets of `b`, even when `a` no longer counts.
    let (_, status) = finish(&mut driver, &[("a", Lag::Ended), ("b", Lag::Delayed)]);
    assert_eq!(status.sync_point, Some(second));
    assert!(status.cycles.safe_time(HybridTime::MAX) >= third);
    assert_eq!(status.cycles.safe_time_of(&stream_name("b"), HybridTime::MAX), a_fell_behind);

    let (last, status) = finish(&mut driver, &[("a", Lag::Ended)]);
    assert_eq!((status.sync_point, status.cycles.safe_time(last)), (Some(last), last));
}
