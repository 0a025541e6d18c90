use duramen_types::kafka::CommittedOffset;
use duramen_types::transaction::{
    Aborted, AbortedRange, BatchRole, Cause, Decision, Footprint, Marker, Page, ProducerEpoch, Step, Ticket,
    TransactionKey, TransactionalId,
};
use duramen_types::{
    BatchHeader, ControlOp, CursorName, EntryBody, FeatureLevel, HybridTime, Offset, ProducerId, ShardId,
    StreamId, Term, Writer,
};

use super::{Driver, header, produced, stream_name, tenant};
use crate::{BatchOutcome, ControlResult, Participant, Rejection, Settlement, ShardState};

const SHARD: ShardId = ShardId::new(1);
const STALE: BatchOutcome = BatchOutcome::Rejected(Rejection::StaleCoordinator);

fn setup() -> (Driver, StreamId) {
    let mut driver = Driver::new();
    driver.control(ControlOp::SetLevel(FeatureLevel::TRANSACTIONS)).unwrap();
    let stream = driver.create("a");
    (driver, stream)
}

pub(super) fn ticket(producer: u64, number: u64) -> Ticket {
    Ticket {
        key: TransactionKey { producer: ProducerId::new(producer), number },
        coordinator: SHARD,
        issued: HybridTime::ZERO,
    }
}

pub(super) fn write(driver: &mut Driver, stream: StreamId, ticket: Ticket, sequence: u32) -> BatchOutcome {
    let batch = produced(stream, 1, ticket.key.producer.get(), 0, sequence);
    driver.append(BatchHeader { transaction: Some(Box::new(BatchRole::Write(ticket))), ..batch })
}

fn step(driver: &mut Driver, step: Step) -> Result<(), Rejection> {
    match driver.control(ControlOp::Transactions { steps: vec![step], is_cleanup: false }) {
        Ok(ControlResult::Each(mut results)) => results.remove(0),
        other => panic!("{other:?}"),
    }
}

pub(super) fn mark(driver: &mut Driver, ticket: Ticket, cause: Cause) {
    let committed = (cause == Cause::Commit).then_some(HybridTime::ZERO);
    step(driver, Step::Mark(Marker { key: ticket.key, coordinator: SHARD, committed })).unwrap();
}

fn id_of(producer: ProducerId) -> TransactionalId {
    TransactionalId { tenant: tenant("default"), name: producer.to_string() }
}

fn topics(names: &[&str]) -> Footprint {
    Footprint { topics: names.iter().map(|name| stream_name(name)).collect(), groups: [].into() }
}

fn decide(driver: &mut Driver, ticket: Ticket, cause: Cause) -> Result<(), Rejection> {
    decide_on(driver, ticket, cause, topics(&["a", "b"]))
}

fn decide_on(
    driver: &mut Driver,
    Ticket { key, .. }: Ticket,
    cause: Cause,
    footprint: Footprint,
) -> Result<(), Rejection> {
    let producer = ProducerEpoch { id: key.producer, epoch: 0 };
    let decision = Decision {
        id: id_of(key.producer),
        number: key.number,
        producer,
        cause,
        next: producer,
        timeout_ms: 1000,
        footprint,
        positions: [].into(),
        shards: [SHARD].into(),
        needs_archive: false,
    };
    step(driver, Step::Decide { term: Term::new(1), decision: Box::new(decision) })
}

fn stable(state: &ShardState, stream: StreamId) -> u64 {
    state.stable_offset(stream, state.stream(stream).unwrap()).get()
}

fn hides(state: &ShardState, stream: StreamId, producer: u64, offset: u64) -> bool {
    state
        .layout(stream)
        .aborted()
        .is_some_and(|aborted| aborted.hides(ProducerId::new(producer), Offset::new(offset)))
}

#[test]
fn oldest_open_transaction_holds_the_stable_offset() {
    let (mut driver, stream) = setup();
    driver.append(header(stream, 1));
    write(&mut driver, stream, ticket(7, 1), 0);
    write(&mut driver, stream, ticket(8, 1), 0);
    write(&mut driver, stream, ticket(7, 1), 1);
    mark(&mut driver, ticket(8, 1), Cause::Commit);
    assert_eq!(stable(&driver.state, stream), 1);
    mark(&mut driver, ticket(7, 1), Cause::Abort);
    assert_eq!(stable(&driver.state, stream), 4, "markers take no offset");
    assert_eq!(
        [(7, 1), (8, 2), (7, 3)].map(|(producer, offset)| hides(&driver.state, stream, producer, offset)),
        [true, false, true]
    );
}

#[test]
fn late_writes_cannot_reopen_a_transaction() {
    let (mut driver, stream) = setup();
    write(&mut driver, stream, ticket(7, 1), 0);
    mark(&mut driver, ticket(7, 1), Cause::Commit);
    assert!(matches!(write(&mut driver, stream, ticket(7, 1), 0), BatchOutcome::Duplicate { .. }));
    assert_eq!(write(&mut driver, stream, ticket(7, 1), 1), STALE, "finished");
    assert_eq!(stable(&driver.state, stream), 1);
    write(&mut driver, stream, ticket(7, 3), 1);
    assert_eq!(write(&mut driver, stream, ticket(7, 2), 2), STALE, "superseded");
    driver.apply_at(HybridTime::from_micros(61_000_000), EntryBody::Tick);
    assert_eq!(write(&mut driver, stream, ticket(8, 1), 0), STALE, "expired");
}

#[test]
fn plain_batch_inside_a_transaction_is_rejected() {
    let (mut driver, stream) = setup();
    write(&mut driver, stream, ticket(7, 1), 0);
    assert_eq!(
        driver.append(produced(stream, 1, 7, 0, 1)),
        BatchOutcome::Rejected(Rejection::StaleCoordinator)
    );
}

#[test]
fn pending_cursor_needs_a_commit_and_yields_to_a_later_write() {
    let (mut driver, stream) = setup();
    driver.append(header(stream, 10));
    let cursor: CursorName = "g".parse().unwrap();
    let position = |driver: &Driver| {
        driver.state.stream(stream).unwrap().cursors.get(&cursor).map(|cursor| cursor.offset.get())
    };
    for producer in 1..=3 {
        let offset = Some(CommittedOffset { offset: Offset::new(producer), metadata: String::new() });
        step(
            &mut driver,
            Step::CommitOffset { ticket: ticket(producer, 1), stream, cursor: cursor.clone(), offset },
        )
        .unwrap();
    }
    assert_eq!(stable(&driver.state, stream), 10);
    for (producer, cause, expected) in
        [(3, Cause::Abort, None), (2, Cause::Commit, Some(2)), (1, Cause::Commit, Some(2))]
    {
        mark(&mut driver, ticket(producer, 1), cause);
        assert_eq!(position(&driver), expected);
    }
}

#[test]
fn transaction_is_decided_once_and_only_by_the_current_coordinator() {
    let (mut driver, _) = setup();
    decide(&mut driver, ticket(7, 0), Cause::Takeover).unwrap();
    decide(&mut driver, ticket(7, 1), Cause::Timeout).unwrap();
    assert_eq!(decide(&mut driver, ticket(7, 1), Cause::Commit), Err(Rejection::StaleCoordinator));
    driver.term = Term::new(2);
    assert_eq!(decide(&mut driver, ticket(7, 2), Cause::Commit), Err(Rejection::StaleCoordinator));
}

#[test]
fn only_commits_link_topics() {
    let (mut driver, _) = setup();
    let links =
        |driver: &Driver, time| driver.state.transactions().links.after(&tenant("default"), time).unwrap();
    decide(&mut driver, ticket(7, 0), Cause::Abort).unwrap();
    assert!(links(&driver, HybridTime::ZERO).is_empty());
    decide(&mut driver, ticket(7, 1), Cause::Commit).unwrap();
    assert!(
        links(&driver, HybridTime::ZERO)
            .contains(&(["a", "b"].map(|name| Participant::Topic(stream_name(name))), driver.state.time()))
    );
    assert!(links(&driver, driver.state.time()).is_empty());
}

#[test]
fn settlement_shows_a_commit_behind_an_undecided_transaction() {
    let (mut driver, stream) = setup();
    for producer in [7, 8] {
        decide(&mut driver, ticket(producer, 0), Cause::Takeover).unwrap();
        write(&mut driver, stream, ticket(producer, 1), 0);
    }
    decide(&mut driver, ticket(8, 1), Cause::Commit).unwrap();
    let mut settlement = Settlement::default();
    settlement.add(&driver.state);
    settlement.end_transactions(&mut driver.state);
    assert_eq!(stable(&driver.state, stream), 2);
    assert!(hides(&driver.state, stream, 7, 0) && !hides(&driver.state, stream, 8, 1));
}

#[test]
fn million_aborts_leave_little_state() {
    let producer = ProducerId::new(7);
    let mut aborted = Aborted::default();
    for first in (0..1_000_000).map(|number| Offset::new(number * 2)) {
        aborted.add(AbortedRange { producer, first, end: first.next() });
        if aborted.count_recent() == 1024 {
            let (header, batch) = aborted.next_page(1024).unwrap();
            assert!(aborted.add_page(&header, first.next()));
            assert_eq!(aborted.pages_at(first), [first.next()]);
            assert!(Page::from_batch(&batch).unwrap().covers(producer, first));
        }
    }
    let mut out = Writer::new();
    aborted.encode(&mut out);
    assert!(out.into_bytes().len() < 50_000);
}

#[test]
fn commit_history_outlives_later_decisions_from_level_4() {
    for level in [3, 4] {
        let (mut driver, _) = setup();
        driver.control(ControlOp::SetLevel(FeatureLevel::new(level))).unwrap();
        let has_committed = |driver: &Driver, linked: &[&str], time| {
            driver.state.is_linked_producer(&id_of(ProducerId::new(7)), &topics(linked), time) == Some(true)
        };
        let start = driver.state.time();
        decide(&mut driver, ticket(7, 0), Cause::Commit).unwrap();
        let after_first = driver.state.time();
        decide_on(&mut driver, ticket(7, 1), Cause::Commit, topics(&["other"])).unwrap();
        decide_on(&mut driver, ticket(7, 2), Cause::Abort, topics(&["aborted"])).unwrap();
        assert_eq!(has_committed(&driver, &["a", "b"], start), level == 4);
        assert!(!has_committed(&driver, &["a", "b"], after_first));
        assert!(!has_committed(&driver, &["aborted"], start));

        for number in 3..18 {
            decide_on(&mut driver, ticket(7, number), Cause::Commit, topics(&[&format!("t{number}")]))
                .unwrap();
        }
        assert_eq!(has_committed(&driver, &["any"], start), level == 4, "the first commit is forgotten");
        assert!(!has_committed(&driver, &["any"], after_first));
        assert_eq!(ShardState::decode(&driver.state.encode()).as_ref(), Ok(&driver.state));

        decide(&mut driver, ticket(7, 18), Cause::Expiry).unwrap();
        assert!(driver.state.commit_history.is_empty());
    }
}
