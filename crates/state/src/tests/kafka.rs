use std::time::Duration;

use duramen_types::kafka::*;
use duramen_types::{ClusterId, FeatureLevel, RestoreMode, RestoreOp, RestoreSpec};

use super::*;
use crate::{ControlResult, KAFKA_PRODUCER_GRACE, Rejection};

fn run(driver: &mut Driver, op: impl Into<ControlOp>) -> Result<ControlResult, Rejection> {
    let result = driver.control(op.into());
    assert_eq!(ShardState::decode(&driver.state.encode()).as_ref(), Ok(&driver.state));
    result
}

pub(super) fn topic(id: u64, version: u64, partitions: u32) -> Topic {
    Topic {
        id: TopicId(HybridTime::from_micros(id)),
        version: HybridTime::from_micros(version),
        config: TopicConfig { partitions, ..TopicConfig::default() },
    }
}

fn sync(topic: Topic) -> KafkaOp {
    KafkaOp::SyncPartition {
        tenant: tenant("default"),
        name: stream_name("s~1"),
        config: StreamConfig::default(),
        topic,
    }
}

fn id_of(driver: &Driver, name: &str) -> Option<StreamId> {
    driver.state.stream_id(&tenant("default"), &stream_name(name))
}

fn commit(offsets: &[(StreamId, u64)]) -> KafkaOp {
    let offsets = offsets.iter().map(|(id, offset)| {
        (*id, Some(CommittedOffset { offset: Offset::new(*offset), metadata: format!("at {offset}") }))
    });
    KafkaOp::CommitCursors { cursor: "g".parse().unwrap(), offsets: offsets.collect() }
}

fn group() -> GroupId {
    GroupId { tenant: tenant("default"), name: "g".parse().unwrap() }
}

fn save(term: u64) -> KafkaOp {
    let membership = Membership {
        generation: 4,
        members: [("m".into(), GroupMember::default())].into(),
        ..Membership::default()
    };
    KafkaOp::ChangeGroup { group: group(), term: Term::new(term), change: GroupChange::Save(membership) }
}

fn history(cluster: u8, start: u64) -> HistoryId {
    HistoryId { cluster: ClusterId::from_bytes([cluster; 16]), start: HybridTime::from_micros(start) }
}

pub(super) fn begin(name: &str, live: StreamId, topic: Topic, parent: Option<StreamId>) -> ControlOp {
    let topic = Some(TopicRestore {
        topic,
        jobs: 2,
        parent,
        until_deletion: false,
        decided: None,
        metadata: Default::default(),
    });
    let spec =
        RestoreSpec { name: stream_name(name), topic, ..restores::spec(RestoreMode::Replace, Some(live)) };
    ControlOp::Restore(RestoreOp::Begin { spec: Box::new(spec), cursors: Default::default() })
}

#[test]
fn late_reconciler_cannot_harm_a_newer_partition() {
    let mut driver = Driver::with_journal();
    run(&mut driver, sync(topic(20, 20, 2))).unwrap();
    let stream = id_of(&driver, "s~1").unwrap();
    run(&mut driver, sync(topic(10, 15, 3))).unwrap();
    run(&mut driver, KafkaOp::DeletePartition { stream, version: HybridTime::from_micros(19) }).unwrap();
    assert_eq!(driver.state.kafka().topics.get(stream), Some(&topic(20, 20, 2)));
    assert_eq!(run(&mut driver, sync(topic(30, 30, 2))), Err(Rejection::StreamExists(stream)));
    run(&mut driver, KafkaOp::DeletePartition { stream, version: HybridTime::from_micros(30) }).unwrap();
    assert_eq!(id_of(&driver, "s~1"), None);
}

#[test]
fn tombstone_covers_the_partitions_of_all_deletions() {
    let mut driver = Driver::with_journal();
    let key = (tenant("default"), stream_name("s"));
    let versions = [9, 3].map(|partitions| {
        let (tenant, name) = key.clone();
        run(
            &mut driver,
            KafkaOp::CreateTopic {
                tenant,
                name,
                config: StreamConfig::default(),
                topic: topic(0, 0, partitions).config,
            },
        )
        .unwrap();
        let stream = id_of(&driver, "s").unwrap();
        run(&mut driver, ControlOp::DeleteStream { stream }).unwrap();
        driver.state.time()
    });
    for (version, left) in versions.into_iter().zip([Some(9), None]) {
        let (tenant, name) = key.clone();
        run(&mut driver, KafkaOp::RemoveTombstone { tenant, name, version }).unwrap();
        assert_eq!(
            driver.state.kafka().topics.tombstones().get(&key).map(|topic| topic.config.partitions),
            left
        );
    }
}

#[test]
fn commits_fail_separately_and_keep_their_metadata() {
    let mut driver = Driver::with_journal();
    let cursor = group().name;
    let [empty, stream] = ["a", "b"].map(|name| driver.create(name));
    driver.append(header(stream, 5));
    let beyond = Rejection::BeyondTail { offset: Offset::new(1), tail: Offset::ZERO };
    assert_eq!(
        run(&mut driver, commit(&[(empty, 1), (stream, 3)])),
        Ok(ControlResult::Each(vec![Err(beyond), Ok(())]))
    );
    assert_eq!([empty, stream].map(|id| driver.state.kafka().metadata.get(id, &cursor)), ["", "at 3"]);
    run(&mut driver, ControlOp::CommitCursor { stream, cursor: cursor.clone(), offset: Offset::new(4) })
        .unwrap();
    assert_eq!(driver.state.kafka().metadata.get(stream, &cursor), "");
}

#[test]
fn deposed_coordinator_cannot_save_its_group() {
    let mut driver = Driver::with_journal();
    driver.term = Term::new(2);
    assert_eq!(run(&mut driver, save(1)), Err(Rejection::StaleCoordinator));
    assert_eq!(driver.state.kafka().groups.get(&group()), None);
}

#[test]
fn epoch_records_tails_and_drops_members_once() {
    let mut driver = Driver::with_journal();
    let stream = driver.create("s");
    driver.append(header(stream, 5));
    run(&mut driver, save(1)).unwrap();
    let user_end = driver.state.user_end();
    let members =
        |driver: &Driver| driver.state.kafka().groups.get(&group()).unwrap().membership.members.len();
    run(&mut driver, ControlOp::BeginEpoch(history(1, 5))).unwrap();
    assert_eq!((members(&driver), driver.state.user_end()), (0, user_end));
    driver.append(header(stream, 4));
    run(&mut driver, save(1)).unwrap();
    run(&mut driver, ControlOp::BeginEpoch(history(1, 5))).unwrap();
    let epochs = driver.state.kafka().epochs.of(stream);
    let tail = driver.tail(stream);
    assert_eq!((members(&driver), epochs.at(Offset::new(4)), epochs.at(Offset::new(5))), (1, 1, 2));
    assert_eq!([1, 2].map(|epoch| epochs.end_of(epoch, tail)), [(1, Offset::new(5)), (2, tail)]);
    assert_eq!(
        [history(1, 4), history(1, 6), history(2, 1)].map(|next| driver.state.kafka().epochs.is_due(next)),
        [false, true, true]
    );
}

#[test]
fn restart_keeps_members_and_every_position() {
    let mut driver = Driver::with_journal();
    run(&mut driver, ControlOp::SetLevel(duramen_types::FeatureLevel::TOPIC_RECOVERY)).unwrap();
    let stream = driver.create("s");
    driver.append(header(stream, 5));
    run(&mut driver, ControlOp::BeginEpoch(history(1, 5))).unwrap();
    run(&mut driver, save(1)).unwrap();
    let user_end = driver.state.user_end();
    for _ in 0..2 * crate::MAX_EPOCHS_PER_STREAM {
        run(&mut driver, ControlOp::Restart).unwrap();
    }
    assert_eq!(driver.state.user_end(), user_end);
    assert_eq!(driver.state.kafka().groups.get(&group()).unwrap().membership.members.len(), 1);
    driver.append(header(stream, 4));
    let epochs = driver.state.kafka().epochs.of(stream);
    let tail = driver.tail(stream);
    let end = Offset::new(5);
    assert_eq!(
        [1, 2, 3, 130].map(|epoch| epochs.end_of(epoch, tail)),
        [(1, end), (2, end), (2, end), (130, tail)]
    );
    assert_eq!([3, 131].map(|epoch| driver.state.has_begun_epoch(stream, epoch)), [true, false]);
    let created = driver.create("t");
    assert_eq!(driver.state.kafka().epochs.of(created).at(Offset::ZERO), 130);
    assert_eq!(crate::ShardState::decode(&driver.state.encode()).unwrap(), driver.state);
}

#[test]
fn epoch_that_began_in_the_second_of_a_restart_stays_known() {
    let mut driver = Driver::with_journal();
    run(&mut driver, ControlOp::SetLevel(duramen_types::FeatureLevel::TOPIC_RECOVERY)).unwrap();
    let mut stream = driver.create("s");
    let mut epochs = Vec::new();
    for second in [1_800_000_000, 1_800_000_010] {
        driver.apply_at(HybridTime::from_micros(second * 1_000_000), EntryBody::Tick);
        run(&mut driver, ControlOp::Restart).unwrap();
        driver.control(ControlOp::DeleteStream { stream }).unwrap();
        stream = driver.create("s");
        epochs.push(driver.state.kafka().epochs.of(stream).current());
    }
    assert_eq!(
        [epochs[0], epochs[0] + 1].map(|epoch| driver.state.has_begun_epoch(stream, epoch)),
        [true, false]
    );
}

#[test]
fn many_restarts_never_extend_an_epoch() {
    let mut driver = Driver::with_journal();
    run(&mut driver, ControlOp::SetLevel(duramen_types::FeatureLevel::TOPIC_RECOVERY)).unwrap();
    let stream = driver.create("s");
    driver.append(header(stream, 5));
    run(&mut driver, ControlOp::BeginEpoch(history(1, 5))).unwrap();
    for _ in 0..2 * crate::MAX_EPOCHS_PER_STREAM {
        driver.append(header(stream, 2));
        run(&mut driver, ControlOp::Restart).unwrap();
    }
    let epochs = driver.state.kafka().epochs.of(stream);
    let tail = driver.tail(stream);
    assert_eq!([1, 2].map(|epoch| epochs.end_of(epoch, tail)), [(1, Offset::new(5)), (2, Offset::new(7))]);
    assert_eq!(epochs.after(0).count(), crate::MAX_EPOCHS_PER_STREAM);
    for epoch in 3..130 {
        assert!(epochs.end_of(epoch, tail).1.get() <= 3 + 2 * epoch as u64, "{epoch}");
    }
}

#[test]
fn decided_rollback_cannot_be_cancelled_and_starts_an_epoch() {
    let mut driver = Driver::with_journal();
    let live = driver.create("s");
    driver.append(header(live, 20));
    run(&mut driver, commit(&[(live, 15)])).unwrap();
    let Ok(ControlResult::Created(copy)) = run(&mut driver, begin("s", live, topic(1, 1, 2), None)) else {
        panic!()
    };
    driver.append(header(copy, 8));
    run(&mut driver, ControlOp::Restore(RestoreOp::Decide(copy, RestoreTotals::default()))).unwrap();
    assert_eq!(run(&mut driver, ControlOp::Restore(RestoreOp::Cancel(copy))), Err(Rejection::RestoreDecided));
    run(&mut driver, ControlOp::Restore(RestoreOp::Finish(copy))).unwrap();
    let kafka = driver.state.kafka();
    assert_eq!(kafka.epochs.of(copy).end_of(1, Offset::MAX), (1, Offset::new(10)));
    assert_eq!(kafka.metadata.get(copy, &group().name), "");
}

#[test]
fn repeated_job_cannot_roll_back_a_swapped_partition() {
    let mut driver = Driver::with_journal();
    let parent = Some(StreamId::new(99));
    run(&mut driver, sync(topic(1, 1, 2))).unwrap();
    let live = id_of(&driver, "s~1").unwrap();
    let Ok(ControlResult::Created(copy)) = run(&mut driver, begin("s~1", live, topic(1, 7, 2), parent))
    else {
        panic!()
    };
    driver.append(header(copy, 8));
    run(&mut driver, ControlOp::Restore(RestoreOp::Finish(copy))).unwrap();
    assert!(matches!(
        run(&mut driver, begin("s~1", copy, topic(1, 7, 2), parent)),
        Err(Rejection::ConfigChanged(_))
    ));
}

#[test]
fn recent_kafka_producers_are_not_evicted() {
    let mut driver = Driver::with_journal();
    let stream = driver.create("s");
    let batch = |id| BatchHeader { any_sequence: true, ..produced(stream, 1, id, 0, 42) };
    driver.apply(EntryBody::Append((0..1500).map(batch).collect()));
    assert!(matches!(driver.append(batch(0)), BatchOutcome::Duplicate { base: Offset::ZERO, .. }));
    let later = driver.state.time().after(KAFKA_PRODUCER_GRACE + Duration::from_secs(1));
    driver.apply_at(later, EntryBody::Append((1500..1600).map(batch).collect()));
    assert_eq!(driver.state.stream(stream).unwrap().producers.len(), 1000);
    assert_eq!(driver.state.kafka().producers.early_evictions(), 0);
}

#[test]
fn records_of_a_removed_partition_are_rescued_once_from_level_3() {
    for level in [FeatureLevel::KAFKA, FeatureLevel::TOPIC_RECOVERY] {
        let mut driver = Driver::with_journal();
        run(&mut driver, ControlOp::SetLevel(level)).unwrap();
        run(&mut driver, sync(topic(1, 1, 2))).unwrap();
        let live = id_of(&driver, "s~1").unwrap();
        let copy = StreamId::new(driver.state.end().get());
        run(&mut driver, begin("s~1", live, topic(1, 2, 1), Some(StreamId::new(1)))).unwrap();
        driver.append(header(copy, 8));
        run(&mut driver, ControlOp::Restore(RestoreOp::Finish(copy))).unwrap();
        assert_eq!(id_of(&driver, "s~1"), None);
        for index in [100, 100, 101] {
            restores::rescue(&mut driver, live, index);
        }
        let rescued = id_of(&driver, "s~1~rescued").map(|id| driver.state.stream(id).unwrap().next.get());
        assert_eq!(rescued, (level == FeatureLevel::TOPIC_RECOVERY).then_some(2));
    }
}
