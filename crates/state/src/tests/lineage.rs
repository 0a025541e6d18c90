use duramen_golden::{Golden, golden};
use duramen_types::transaction::Cause;
use duramen_types::{FeatureLevel, HybridTime, RestoreMode, RestoreOp, RestoreSpec};

use super::restores::spec;
use super::*;
use crate::{MAX_JOURNAL_EVENTS, Origin, Selection};

const GOLDEN: Golden = golden!();

fn raise(driver: &mut Driver, level: u16) {
    driver.control(ControlOp::SetLevel(FeatureLevel::new(level))).unwrap();
}

/// A shard at this level, and its stream `s` with ten records.
fn with_stream(level: u16) -> (Driver, StreamId) {
    let mut driver = Driver::new();
    raise(&mut driver, level);
    let stream = driver.create("s");
    driver.append(header(stream, 10));
    (driver, stream)
}

/// Restores `source` up to `end`, and replaces it if it exists.
fn restore(driver: &mut Driver, mode: RestoreMode, source: StreamId, end: u32) -> StreamId {
    restore_from(driver, mode, source, Offset::ZERO, end)
}

fn restore_from(
    driver: &mut Driver,
    mode: RestoreMode,
    source: StreamId,
    first: Offset,
    end: u32,
) -> StreamId {
    let live = driver.state.stream(source).map(|_| source);
    let base = Offset::ZERO;
    let spec = RestoreSpec { source, base, first, end: Offset::new(end.into()), ..spec(mode, live) };
    let copy = StreamId::new(driver.state.end().get());
    let begin = RestoreOp::Begin { spec: Box::new(spec), cursors: Default::default() };
    driver.control(ControlOp::Restore(begin)).unwrap();
    driver.append(header(copy, end));
    driver.control(ControlOp::Restore(RestoreOp::Finish(copy))).unwrap();
    copy
}

fn evict_all_events(driver: &mut Driver) {
    for _ in 0..MAX_JOURNAL_EVENTS / 2 {
        let stream = driver.create("neighbour");
        driver.control(ControlOp::DeleteStream { stream }).unwrap();
    }
}

/// The state as a restart and as another node get it.
fn copies(driver: &Driver) -> [ShardState; 2] {
    let excerpt = driver.state.excerpt(&Selection::Stream(tenant("default"), stream_name("s")));
    [&driver.state, &excerpt].map(|state| ShardState::decode(&state.encode()).unwrap())
}

#[test]
fn position_outlives_the_journal_from_level_4() {
    for (restored_at, evicted_at, is_kept) in [(3, 3, false), (3, 4, true), (4, 4, true)] {
        let (mut driver, created) = with_stream(restored_at);
        let untrimmed = restore(&mut driver, RestoreMode::Untrim, created, 10);
        let rolled_back = restore(&mut driver, RestoreMode::Replace, untrimmed, 6);
        raise(&mut driver, evicted_at);
        evict_all_events(&mut driver);
        for state in copies(&driver) {
            let lineage = state.lineage();
            let kept = [6, 7].map(|at| lineage.keeps_position(created, rolled_back, Offset::new(at)));
            assert_eq!(kept, [is_kept, false], "levels {restored_at} and {evicted_at}");
            assert_eq!(lineage.shared_end(created, rolled_back), is_kept.then_some(Offset::new(6)));
            assert_eq!(lineage.kept_end(created, rolled_back), is_kept.then_some(Offset::new(10)));
            assert_eq!(lineage.keeps_all_positions(created, untrimmed), is_kept);
            assert!(!lineage.keeps_all_positions(created, rolled_back));
            assert_eq!(lineage.last_reuse_of_offsets(rolled_back).is_some(), is_kept);
            assert_eq!(lineage.origin(created) == Origin::Created, is_kept);
        }
    }
}

#[test]
fn origin_that_was_evicted_before_level_4_stays_unknown() {
    let (mut driver, created) = with_stream(3);
    let untrimmed = restore(&mut driver, RestoreMode::Untrim, created, 10);
    evict_all_events(&mut driver);
    let bound = driver.state.journal().evicted().unwrap();
    raise(&mut driver, 4);
    let newer = driver.create("newer");
    evict_all_events(&mut driver);
    for state in copies(&driver) {
        assert_eq!(state.lineage().origin(untrimmed), Origin::Unknown(bound));
        assert_eq!(state.lineage().restored_until(untrimmed), bound);
        assert_eq!(state.lineage().first_restored(untrimmed), None);
    }
    assert_eq!(driver.state.lineage().origin(newer), Origin::Created);
}

#[test]
fn first_restored_offset_outlasts_restores_that_keep_positions() {
    let (mut driver, mut stream) = with_stream(4);
    let steps = [
        (RestoreMode::Untrim, 3, 0),
        (RestoreMode::Replace, 4, 4),
        (RestoreMode::Untrim, 6, 4),
        (RestoreMode::Untrim, 2, 2),
        (RestoreMode::Replace, 5, 5),
    ];
    for (mode, first, expected) in steps {
        stream = restore_from(&mut driver, mode, stream, Offset::new(first), 10);
        evict_all_events(&mut driver);
        let found = driver.state.lineage().first_restored(stream);
        assert_eq!(found, Some(Offset::new(expected)), "{mode:?} from {first}");
    }
}

fn advance_to(driver: &mut Driver, second: u64) {
    driver.apply_at(HybridTime::from_micros((1_800_000_000 + second) * 1_000_000), EntryBody::Tick);
}

#[test]
fn epoch_of_a_discarded_restore_outlives_the_journal_from_level_4() {
    for level in [3, 4] {
        let (mut driver, created) = with_stream(level);
        advance_to(&mut driver, 10);
        let first = restore(&mut driver, RestoreMode::Replace, created, 8);
        let epoch = driver.state.kafka().epochs.of(first).current();
        advance_to(&mut driver, 20);
        let second = restore(&mut driver, RestoreMode::Replace, first, 6);
        assert!(driver.state.has_begun_epoch(second, epoch));
        evict_all_events(&mut driver);
        for state in copies(&driver) {
            assert_eq!(
                [epoch, epoch + 1].map(|epoch| state.has_begun_epoch(second, epoch)),
                [level == 4, false]
            );
        }
    }
}

#[test]
fn start_of_offsets_outlasts_restores_that_keep_positions() {
    let (mut driver, mut stream) = with_stream(4);
    let mut start = driver.state.stream(stream).unwrap().created;
    for mode in [RestoreMode::Untrim, RestoreMode::Untrim, RestoreMode::Replace, RestoreMode::Untrim] {
        stream = restore(&mut driver, mode, stream, 10);
        if mode == RestoreMode::Replace {
            start = driver.state.time();
        }
        evict_all_events(&mut driver);
        for state in copies(&driver) {
            assert_eq!(state.lineage().start_of_offsets(stream), Some(start), "{mode}");
        }
    }
}

#[test]
fn origins_end_with_the_last_successor() {
    let (mut driver, created) = with_stream(4);
    let untrimmed = restore(&mut driver, RestoreMode::Untrim, created, 10);
    driver.control(ControlOp::DeleteStream { stream: untrimmed }).unwrap();
    let undeleted = restore(&mut driver, RestoreMode::Undelete, untrimmed, 10);
    evict_all_events(&mut driver);
    assert!(driver.state.lineage().keeps_position(created, undeleted, Offset::new(10)));

    driver.control(ControlOp::DeleteStream { stream: undeleted }).unwrap();
    evict_all_events(&mut driver);
    assert!(driver.state.origins.is_empty());

    let again = restore(&mut driver, RestoreMode::Undelete, undeleted, 10);
    let lineage = driver.state.lineage();
    assert!(matches!(lineage.origin(undeleted), Origin::Unknown(_)));
    let kept = [undeleted, created].map(|previous| lineage.keeps_position(previous, again, Offset::new(10)));
    assert_eq!(kept, [true, false]);
}

/// Begins and cancels a rollback of the topic `s`, and returns when it began.
fn cancel_rollback(driver: &mut Driver, live: StreamId) -> HybridTime {
    let job = StreamId::new(driver.state.end().get());
    driver.control(kafka::begin("s", live, kafka::topic(1, 1, 2), None)).unwrap();
    let began = driver.state.time();
    driver.control(ControlOp::Restore(RestoreOp::Cancel(job))).unwrap();
    began
}

#[test]
fn cancellation_outlives_the_journal_from_level_4() {
    let (default, name) = (tenant("default"), stream_name("s"));
    for (cancelled_at, evicted_at, is_kept) in [(3, 3, false), (3, 4, true), (4, 4, true)] {
        let (mut driver, live) = with_stream(cancelled_at);
        let began = cancel_rollback(&mut driver, live);
        raise(&mut driver, evicted_at);
        evict_all_events(&mut driver);
        // Raising the level brings no evicted cancellation back.
        raise(&mut driver, 4);
        for state in copies(&driver) {
            let lineage = state.lineage();
            assert_eq!(lineage.has_cancellation(&default, &name, began), is_kept);
            assert_eq!(lineage.may_lack_cancellation(&default, &name, began), !is_kept);
            assert!(!lineage.has_cancellation(&default, &name, began.next()));
            assert!(!lineage.has_cancellation(&default, &stream_name("other"), began));
        }
    }
}

#[test]
fn cancellation_is_unknown_once_another_stream_has_the_name() {
    let (default, name) = (tenant("default"), stream_name("s"));
    for is_replaced in [false, true] {
        let (mut driver, live) = with_stream(4);
        let began = cancel_rollback(&mut driver, live);
        evict_all_events(&mut driver);
        if is_replaced {
            restore(&mut driver, RestoreMode::Untrim, live, 10);
        } else {
            driver.control(ControlOp::DeleteStream { stream: live }).unwrap();
            driver.create("s");
        }
        assert!(driver.state.evicted_facts.is_empty());
        assert!(driver.state.lineage().may_lack_cancellation(&default, &name, began));
    }
}

#[test]
fn deleted_stream_keeps_its_name_while_a_transaction_is_open() {
    let (mut driver, stream) = with_stream(4);
    let ticket = transactions::ticket(1, 1);
    transactions::write(&mut driver, stream, ticket, 0);
    driver.control(ControlOp::DeleteStream { stream }).unwrap();
    evict_all_events(&mut driver);
    let restarted = ShardState::decode(&driver.state.encode()).unwrap();
    assert_eq!(restarted.lineage().name_of_deleted(stream), Some(stream_name("s")));

    transactions::mark(&mut driver, ticket, Cause::Commit);
    evict_all_events(&mut driver);
    assert!(driver.state.evicted_facts.is_empty());
}

#[test]
fn evicted_facts_match_their_golden_file() {
    let (mut driver, live) = with_stream(4);
    let began = cancel_rollback(&mut driver, live);
    let deleted = driver.create("deleted");
    transactions::write(&mut driver, deleted, transactions::ticket(1, 1), 0);
    driver.control(ControlOp::DeleteStream { stream: deleted }).unwrap();
    for mut event in std::mem::take(&mut driver.state.journal.events) {
        if let crate::Change::RestoreCancelled(job) = &mut event.change {
            job.spec.extension.keep_new = Some(duramen_types::KeepNew { partitioner: None });
            job.cursors.insert("group".parse().unwrap(), Offset::ZERO);
        }
        driver.state.note_evicted(Some(event));
    }
    let bytes = GOLDEN.assert_golden("state-evicted-facts.bin", &driver.state.encode());
    assert_eq!(ShardState::decode(&bytes).as_ref(), Ok(&driver.state));
    let cancellations = driver.state.lineage().cancellations(live);
    assert!(cancellations.last_keep_new > began);
    assert_eq!(cancellations.grown_under, [("group".parse().unwrap(), began)].into());
}

#[test]
fn origins_match_their_golden_file() {
    let (mut driver, created) = with_stream(3);
    driver.state.journal.events.clear();
    driver.state.journal.evicted = Some(driver.state.time());
    raise(&mut driver, 4);
    restore(&mut driver, RestoreMode::Replace, created, 6);
    let bytes = GOLDEN.assert_golden("state-origins.bin", &driver.state.encode());
    assert_eq!(ShardState::decode(&bytes), Ok(driver.state));
}
