use duramen_types::{
    ControlOp, EntryBody, FeatureLevel, FencingToken, HybridTime, Index, Offset, Piece, RescueOrigin,
    RescuePolicy, RestoreMode, RestoreOp, RestoreSpec, Revert, StreamConfig, StreamId, Term,
};

use super::{Driver, at, header, produced, stream_name, tenant};
use crate::{BatchOutcome, ControlResult, Rejection, ShardState};

/// Restores the offsets 4 to 9 of stream `s`, whose first batch begins at offset 2.
pub(super) fn spec(mode: RestoreMode, live: Option<StreamId>) -> RestoreSpec {
    RestoreSpec {
        tenant: tenant("default"),
        name: stream_name("s"),
        mode,
        live,
        continues_live: live.is_some(),
        source_name: stream_name("s"),
        source: StreamId::new(2),
        as_of: HybridTime::from_micros(1),
        base: Offset::new(2),
        first: Offset::new(4),
        end: Offset::new(10),
        bytes: 0,
        config: StreamConfig::default(),
        was_fenced: false,
        rate: None,
        hold: None,
        topic: None,
        extension: Default::default(),
    }
}

fn step(driver: &mut Driver, op: RestoreOp) -> Result<ControlResult, Rejection> {
    let result = driver.control(ControlOp::Restore(op));
    assert_eq!(ShardState::decode(&driver.state.encode()).as_ref(), Ok(&driver.state));
    result
}

fn begin(driver: &mut Driver, spec: RestoreSpec) -> Result<StreamId, Rejection> {
    let copy = StreamId::new(driver.state.end().get());
    let cursors = [("old".parse().unwrap(), Offset::new(7))].into();
    step(driver, RestoreOp::Begin { spec: Box::new(spec), cursors }).map(|_| copy)
}

fn copy_and_finish(driver: &mut Driver, copy: StreamId, records: u32) -> Result<ControlResult, Rejection> {
    driver.append(header(copy, records));
    step(driver, RestoreOp::Finish(copy))
}

fn named(driver: &Driver, name: &str) -> Option<StreamId> {
    driver.state.stream_id(&tenant("default"), &stream_name(name))
}

fn cursors(driver: &Driver, stream: StreamId) -> Vec<(&str, u64)> {
    driver
        .state
        .stream(stream)
        .unwrap()
        .cursors
        .iter()
        .map(|(name, cursor)| (name.as_str(), cursor.offset.get()))
        .collect()
}

/// Stream `s` with ten records of producer 1, and then five of producer 2.
fn live_stream() -> (Driver, StreamId) {
    let mut driver = Driver::with_journal();
    let live = driver.create("s");
    driver.append(produced(live, 10, 1, 0, 0));
    driver.append(produced(live, 5, 2, 0, 0));
    (driver, live)
}

pub(super) fn rescue(driver: &mut Driver, stream: StreamId, index: u64) -> BatchOutcome {
    driver.term = Term::new(2);
    let origin = RescueOrigin { term: Term::new(1), index: at(index) };
    driver.apply(EntryBody::Rescue { origin, batches: vec![header(stream, 1)] }).batches.remove(0)
}

#[test]
fn undeleted_stream_appears_only_when_it_is_complete() {
    let mut driver = Driver::with_journal();
    let copy =
        begin(&mut driver, RestoreSpec { was_fenced: true, ..spec(RestoreMode::Undelete, None) }).unwrap();
    let create = ControlOp::CreateStream {
        tenant: tenant("default"),
        name: stream_name("s"),
        config: StreamConfig::default(),
    };
    assert_eq!(driver.control(create), Err(Rejection::Restoring(copy)));
    assert_eq!(driver.control(ControlOp::DeleteStream { stream: copy }), Err(Rejection::UnknownStream(copy)));
    assert!(matches!(copy_and_finish(&mut driver, copy, 7), Err(Rejection::OffsetMismatch { .. })));
    assert_eq!(
        (
            driver.state.list(&tenant("default"), "", None).count(),
            driver.state.count_streams(&tenant("default"))
        ),
        (0, 1)
    );

    copy_and_finish(&mut driver, copy, 1).unwrap();
    let stream = driver.state.stream(named(&driver, "s").unwrap()).unwrap();
    assert_eq!((stream.trimmed.get(), stream.next.get(), stream.fencing_token.is_some()), (4, 10, true));
    assert_eq!(cursors(&driver, copy), [("old", 7)]);
}

#[test]
fn live_stream_rejects_writes_until_the_restore_is_cancelled() {
    let (mut driver, stream) = live_stream();
    let before = driver.state.stream(stream).cloned();
    let copy = begin(&mut driver, spec(RestoreMode::Replace, Some(stream))).unwrap();
    // The second batch is a duplicate of one that the restore discards.
    for batch in [header(stream, 1), produced(stream, 5, 2, 0, 0)] {
        assert_eq!(driver.append(batch), BatchOutcome::Rejected(Rejection::Restoring(copy)));
    }
    let to = Offset::new(1);
    let config = StreamConfig::default();
    for op in [
        ControlOp::TrimStream { stream, to },
        ControlOp::RetentionTrim { stream, to },
        ControlOp::DeleteStream { stream },
        ControlOp::ConfigureStream { stream, expected: config.clone(), config },
    ] {
        assert_eq!(driver.control(op), Err(Rejection::Restoring(copy)));
    }
    assert_eq!(begin(&mut driver, spec(RestoreMode::Untrim, Some(stream))), Err(Rejection::Restoring(copy)));

    step(&mut driver, RestoreOp::Cancel(copy)).unwrap();
    assert_eq!((driver.state.stream(stream), driver.state.streams().len()), (before.as_ref(), 1));
    assert_eq!(driver.append(header(stream, 1)), BatchOutcome::Appended { base: Offset::new(15) });
    begin(&mut driver, spec(RestoreMode::Replace, Some(stream))).unwrap();
    assert_eq!(copy_and_finish(&mut driver, copy, 8), Err(Rejection::UnknownStream(copy)));
}

#[test]
fn restore_that_was_planned_for_another_stream_is_rejected() {
    let (mut driver, live) = live_stream();
    for planned in [None, Some(live.next())] {
        assert_eq!(
            begin(&mut driver, spec(RestoreMode::Replace, planned)),
            Err(Rejection::StreamExists(live))
        );
    }
    driver.control(ControlOp::DeleteStream { stream: live }).unwrap();
    assert_eq!(
        begin(&mut driver, spec(RestoreMode::Untrim, Some(live))),
        Err(Rejection::UnknownStream(live))
    );
}

#[test]
fn rollback_keeps_present_cursors_token_and_valid_producers() {
    let (mut driver, stream) = live_stream();
    let copy = begin(&mut driver, spec(RestoreMode::Replace, Some(stream))).unwrap();
    for (cursor, offset) in [("ahead", 15), ("behind", 8)] {
        driver
            .control(ControlOp::CommitCursor {
                stream,
                cursor: cursor.parse().unwrap(),
                offset: Offset::new(offset),
            })
            .unwrap();
    }
    let token = FencingToken::parse("present").ok();
    driver.control(ControlOp::SetFencingToken { stream, expected: None, token: token.clone() }).unwrap();
    copy_and_finish(&mut driver, copy, 8).unwrap();

    assert_eq!(cursors(&driver, copy), [("ahead", 10), ("behind", 8)]);
    assert_eq!(driver.append(header(stream, 1)), BatchOutcome::Rejected(Rejection::Restoring(copy)));
    driver.control(ControlOp::SetFencingToken { stream: copy, expected: token, token: None }).unwrap();
    assert!(matches!(driver.append(produced(copy, 10, 1, 0, 0)), BatchOutcome::Duplicate { .. }));
    assert_eq!(driver.append(produced(copy, 5, 2, 0, 0)), BatchOutcome::Appended { base: Offset::new(10) });
}

#[test]
fn untrim_includes_records_appended_since_it_was_planned() {
    let (mut driver, live) = live_stream();
    let copy = begin(&mut driver, spec(RestoreMode::Untrim, Some(live))).unwrap();
    copy_and_finish(&mut driver, copy, 8).unwrap_err();
    copy_and_finish(&mut driver, copy, 5).unwrap();
    assert_eq!(driver.tail(copy), Offset::new(15));
}

#[test]
fn records_are_rescued_once_during_and_after_restores() {
    let (mut driver, stream) = live_stream();
    let config = StreamConfig { rescue: Some(RescuePolicy::Append), ..StreamConfig::default() };
    driver.control(ControlOp::ConfigureStream { stream, expected: StreamConfig::default(), config }).unwrap();
    for round in 0..3 {
        let live = named(&driver, "s");
        let copy = begin(&mut driver, spec(RestoreMode::Untrim, live)).unwrap();
        let outcome = rescue(&mut driver, stream, 100 + round);
        assert_eq!(
            outcome,
            BatchOutcome::Rescued { stream: named(&driver, "s~rescued").unwrap(), base: Offset::new(round) }
        );
        copy_and_finish(&mut driver, copy, 13).unwrap();
        assert!(matches!(rescue(&mut driver, stream, 100), BatchOutcome::Duplicate { .. }));
    }
    driver.control(ControlOp::DeleteStream { stream: named(&driver, "s").unwrap() }).unwrap();
    assert!(driver.state.rescued.is_empty() && driver.state.restores.successors.is_empty());
}

#[test]
fn records_are_rescued_during_and_after_an_undelete_from_level_3() {
    for level in [FeatureLevel::KAFKA, FeatureLevel::TOPIC_RECOVERY] {
        let (mut driver, stream) = live_stream();
        driver.control(ControlOp::SetLevel(level)).unwrap();
        driver.control(ControlOp::DeleteStream { stream }).unwrap();
        let copy =
            begin(&mut driver, RestoreSpec { source: stream, ..spec(RestoreMode::Undelete, None) }).unwrap();
        rescue(&mut driver, stream, 100);
        copy_and_finish(&mut driver, copy, 8).unwrap();
        for index in [100, 101] {
            rescue(&mut driver, stream, index);
        }
        let rescued = named(&driver, "s~rescued").map(|id| driver.state.stream(id).unwrap().next.get());
        assert_eq!(rescued, (level == FeatureLevel::TOPIC_RECOVERY).then_some(2));
    }
}

#[test]
fn swap_never_discards_records_rescued_into_its_target() {
    let (mut driver, origin) = live_stream();
    for index in [100, 101] {
        let target = RestoreSpec {
            name: stream_name("s~rescued"),
            ..spec(RestoreMode::Replace, named(&driver, "s~rescued"))
        };
        let copy = begin(&mut driver, target).unwrap();
        rescue(&mut driver, origin, index);
        assert!(matches!(copy_and_finish(&mut driver, copy, 8), Err(Rejection::StreamExists(_))));
        step(&mut driver, RestoreOp::Cancel(copy)).unwrap();
    }
}

/// An instant restore of the stream's offsets from 4 to its present tail.
fn instant(driver: &Driver, mode: RestoreMode, live: StreamId) -> RestoreSpec {
    let piece = driver.state.pieces(live)[0].starting_at(Offset::new(4));
    let mut spec = RestoreSpec { source: live, base: piece.start, end: piece.end, ..spec(mode, Some(live)) };
    spec.extension.is_instant = true;
    spec.extension.pieces = vec![piece];
    spec
}

#[test]
fn instant_restore_needs_stored_pieces_for_every_offset() {
    let (mut driver, live) = live_stream();
    let flaws: [fn(&mut Piece); 4] = [
        |piece| piece.start = piece.start.next(),
        |piece| piece.end = piece.start,
        |piece| piece.until = None,
        |piece| piece.until = Some(Index::new(99)),
    ];
    for flaw in flaws {
        let mut spec = instant(&driver, RestoreMode::Replace, live);
        flaw(&mut spec.extension.pieces[0]);
        assert!(matches!(begin(&mut driver, spec), Err(Rejection::OffsetMismatch { .. })));
    }
}

#[test]
fn untrim_and_revert_cover_the_changes_since_their_plan() {
    for (revert, expected) in [(None, (4, 18, 14)), (Some(Revert { undoes_trims: false }), (6, 19, 9))] {
        let (mut driver, live) = live_stream();
        let mut spec = instant(&driver, revert.map_or(RestoreMode::Untrim, |_| RestoreMode::Replace), live);
        spec.extension.revert = revert;
        driver.append(header(live, 3));
        driver.control(ControlOp::TrimStream { stream: live, to: Offset::new(6) }).unwrap();
        let id = begin(&mut driver, spec).unwrap();
        step(&mut driver, RestoreOp::Finish(id)).unwrap();
        let stream = driver.state.stream(id).unwrap();
        let layout = driver.state.layout(id);
        assert_eq!(
            (stream.trimmed.get(), stream.next.get(), layout.count(stream.trimmed..stream.next)),
            expected
        );
        assert_eq!((layout.own_piece().start, stream.producers.len()), (stream.next, 2));

        driver.control(ControlOp::DeleteStream { stream: id }).unwrap();
        assert_eq!(driver.state.references().list().count(), 1);
    }
}
