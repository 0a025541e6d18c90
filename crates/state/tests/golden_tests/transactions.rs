//! The golden files of transactions and of the consumer protocol.

use duramen_golden::{assert_resists_damage, assert_total_behind_checksums};
use duramen_state::{LateCommits, ShardState};
use duramen_types::kafka::{
    CommittedOffset, ConsumerMember, GroupChange, GroupId, GroupMember, KafkaOp, Membership, SubscribedTopic,
    Subscription,
};
use duramen_types::transaction::{
    BatchRole, Cause, Decision, Footprint, Marker, ProducerEpoch, Step, Ticket, TransactionKey,
    TransactionalId,
};
use duramen_types::{
    BatchHeader, ControlOp, EntryBody, EntryHead, FeatureLevel, Index, Offset, ProducerId, ShardId,
    StreamConfig, Term,
};

use crate::{Driver, GOLDEN, header, seal};

const SHARD: ShardId = ShardId::new(1);
const PRODUCER: ProducerEpoch = ProducerEpoch { id: ProducerId::new(9), epoch: 2 };

fn apply(driver: &mut Driver, name: &str, body: EntryBody) {
    let head = EntryHead { time: driver.state.time(), body };
    let bytes = GOLDEN.assert_golden(&format!("transaction-head-{name}.bin"), &head.encode());
    assert_eq!(EntryHead::decode(&bytes).as_ref(), Ok(&head));
    assert_total_behind_checksums(&bytes, |_| {}, EntryHead::decode);
    driver.apply(head.body);
}

fn group() -> GroupId {
    GroupId { tenant: "acme".parse().unwrap(), name: "g".parse().unwrap() }
}

fn decision() -> Decision {
    Decision {
        id: TransactionalId { tenant: group().tenant, name: "pay".to_owned() },
        number: 0,
        producer: PRODUCER,
        cause: Cause::Commit,
        next: ProducerEpoch { epoch: 3, ..PRODUCER },
        timeout_ms: 60_000,
        footprint: Footprint { topics: ["s".parse().unwrap()].into(), groups: [group().name].into() },
        positions: [(SHARD, Index::new(4))].into(),
        shards: [SHARD].into(),
        needs_archive: true,
    }
}

fn membership() -> Membership {
    let topic =
        SubscribedTopic { id: "07070707-0707-0707-0707-070707070707".parse().unwrap(), partitions: 2 };
    let consumer = ConsumerMember {
        epoch: 3,
        previous_epoch: 2,
        assignor: "range".to_owned(),
        subscription: Subscription {
            names: ["s".parse().unwrap()].into(),
            pattern: "t.*".to_owned(),
            topics: [("s".parse().unwrap(), topic)].into(),
        },
        assigned: [((topic.id, 0), 1)].into(),
        revoking: [((topic.id, 1), 2)].into(),
    };
    let member = GroupMember { consumer: Some(Box::new(consumer)), ..GroupMember::default() };
    Membership { generation: 4, members: [("m".to_owned(), member)].into(), ..Membership::default() }
}

#[test]
fn commit_history_matches_its_golden_file() {
    let driver = &mut Driver { state: ShardState::new(SHARD), term: 1 };
    driver.control(ControlOp::SetLevel(FeatureLevel::COMMIT_HISTORY));
    let steps = vec![Step::Decide { term: Term::new(1), decision: Box::new(decision()) }];
    driver.control(ControlOp::Transactions { steps, is_cleanup: false });
    let bytes = GOLDEN.assert_golden("state-commit-history.bin", &driver.state.encode());
    assert_eq!(bytes[8], 11, "the version with a commit history");
    assert_eq!(assert_resists_damage(&bytes, ShardState::decode), driver.state);
    assert_total_behind_checksums(&bytes, seal, ShardState::decode);
}

#[test]
fn transactions_match_golden_files() {
    let driver = &mut Driver { state: ShardState::new(SHARD), term: 1 };
    driver.control(ControlOp::SetLevel(FeatureLevel::TRANSACTIONS));
    let stream = driver.create("acme", "s", StreamConfig::default());
    let issued = driver.state.time();
    let ticket =
        |number| Ticket { key: TransactionKey { producer: PRODUCER.id, number }, coordinator: SHARD, issued };
    let batch =
        |role, producer| BatchHeader { transaction: Some(Box::new(role)), ..header(stream, 1, producer) };
    let writes = (0..4_u32).map(|number| batch(BatchRole::Write(ticket(number.into())), Some((9, number))));
    apply(driver, "writes", EntryBody::Append(writes.collect()));

    let mark =
        |number, committed| Step::Mark(Marker { key: ticket(number).key, coordinator: SHARD, committed });
    let offset = Some(CommittedOffset { offset: Offset::new(1), metadata: "note".to_owned() });
    let steps = vec![
        Step::Decide { term: Term::new(1), decision: Box::new(decision()) },
        mark(0, Some(issued)),
        mark(1, None),
        mark(2, None),
        Step::CommitOffset { ticket: ticket(3), stream, cursor: group().name, offset },
        Step::Link { tenant: group().tenant, footprint: decision().footprint },
        Step::BlockGroup { group: group(), root: "s".parse().ok() },
    ];
    apply(driver, "steps", EntryBody::Control(ControlOp::Transactions { steps, is_cleanup: false }));

    let (page, bytes) = driver.state.transactions().aborted[&stream].next_page(1).unwrap();
    GOLDEN.assert_golden("transaction-page.bin", &bytes.into_bytes());
    apply(driver, "page", EntryBody::Append(vec![batch(BatchRole::Page(page), None)]));
    let change = GroupChange::Update { changed: membership(), removed: ["gone".to_owned()].into() };
    let update = KafkaOp::ChangeGroup { group: group(), term: Term::new(1), change };
    apply(driver, "members", EntryBody::Control(update.into()));

    let deleted = driver.create("acme", "deleted", StreamConfig::default());
    let write = BatchHeader { stream: deleted, ..batch(BatchRole::Write(ticket(4)), Some((9, 0))) };
    driver.apply(EntryBody::Append(vec![write]));
    driver.control(ControlOp::DeleteStream { stream: deleted });
    driver.control(ControlOp::Transactions { steps: vec![mark(4, Some(issued))], is_cleanup: false });
    assert_ne!(driver.state.transactions().late_commits, LateCommits::default());

    assert!(driver.state.transactions().open.has_pending_cursor(stream, &group().name));
    let bytes = GOLDEN.assert_golden("state-transactions.bin", &driver.state.encode());
    assert_eq!(bytes[8], 8, "the version with transactions");
    assert_eq!(assert_resists_damage(&bytes, ShardState::decode), driver.state);
    assert_total_behind_checksums(&bytes, seal, ShardState::decode);
}
