use duramen_types::HybridTime;

use super::*;

const FIRST: ProducerEpoch = ProducerEpoch { id: ProducerId::new(7), epoch: 0 };
const TAKEOVER: Request = Request::Init { producer: None, timeout_ms: 1000 };
const RECOVERY: Request = Request::Init { producer: Some(FIRST), timeout_ms: 1000 };
const COMMIT: Request = Request::End { producer: FIRST, commits: true, protocol: Protocol::Version2 };
const ABORT: Request = Request::End { producer: FIRST, commits: false, protocol: Protocol::Version2 };
const OLD_COMMIT: Request = Request::End { producer: FIRST, commits: true, protocol: Protocol::Version1 };
const TIMEOUT: Request =
    Request::Interrupt { key: TransactionKey { producer: FIRST.id, number: 1 }, cause: Cause::Timeout };

fn created() -> LastDecision {
    let id = TransactionalId { tenant: "acme".parse().unwrap(), name: "pay".to_owned() };
    LastDecision { decision: first_decision(id, FIRST, 1000), time: HybridTime::ZERO, is_retired: false }
}

/// The first transaction has written to shard 1, and `request` has ended it.
fn after(request: Request) -> LastDecision {
    let last = created();
    let collected = Collected { shards: [ShardId::new(1)].into(), ..Collected::default() };
    let next = request.next_producer(&last, 100).unwrap();
    LastDecision { decision: decide(&last.decision, request, next, collected), ..last }
}

#[test]
fn old_epoch_can_only_repeat_its_own_request() {
    for (decided, sent, expected) in [
        (COMMIT, COMMIT, Ok(Admission::Repeated)),
        (ABORT, ABORT, Ok(Admission::Repeated)),
        (RECOVERY, RECOVERY, Ok(Admission::Repeated)),
        (COMMIT, RECOVERY, Ok(Admission::Repeated)),
        (ABORT, RECOVERY, Ok(Admission::Repeated)),
        (TIMEOUT, RECOVERY, Err(ErrorCode::ProducerFenced)),
        (ABORT, COMMIT, Err(ErrorCode::InvalidTxnState)),
        (COMMIT, ABORT, Err(ErrorCode::InvalidTxnState)),
        (COMMIT, TIMEOUT, Err(ErrorCode::InvalidTxnState)),
        (TIMEOUT, ABORT, Ok(Admission::Repeated)),
        (TIMEOUT, COMMIT, Err(ErrorCode::ProducerFenced)),
        (TIMEOUT, OLD_COMMIT, Err(ErrorCode::ProducerFenced)),
        (TAKEOVER, ABORT, Err(ErrorCode::ProducerFenced)),
        (TAKEOVER, RECOVERY, Err(ErrorCode::ProducerFenced)),
    ] {
        for ongoing in [Ongoing::default(), Ongoing::after_decision()] {
            assert_eq!(ongoing.admit(&after(decided), sent), expected, "{sent:?} after {decided:?}");
        }
    }
}

#[test]
fn version_1_cannot_end_a_transaction_both_ways() {
    let abort = Request::End { producer: FIRST, commits: false, protocol: Protocol::Version1 };
    for (decided, sent) in [(OLD_COMMIT, abort), (abort, OLD_COMMIT)] {
        assert_eq!(Ongoing::after_decision().admit(&after(decided), sent), Err(ErrorCode::InvalidTxnState));
        // A new coordinator may have missed the start of the next transaction.
        assert_eq!(Ongoing::default().admit(&after(decided), sent), Ok(Admission::Decide));
    }
}

#[test]
fn restore_fences_every_survivor() {
    let retired = LastDecision { is_retired: true, ..after(COMMIT) };
    assert_eq!(Ongoing::default().admit(&retired, COMMIT), Err(ErrorCode::ProducerFenced));
    assert_eq!(
        Ongoing::default().ticket(&retired, retired.decision.next, &[], &[]),
        Err(ErrorCode::ProducerFenced)
    );
    assert_eq!(TAKEOVER.next_producer(&retired, 100), None);
}

#[test]
fn last_epoch_needs_a_new_producer_id() {
    assert_eq!(COMMIT.next_producer(&created(), 0), None);
    assert_eq!(OLD_COMMIT.next_producer(&created(), 0), Some(FIRST));
}

#[test]
fn new_coordinator_asks_every_shard() {
    let last = after(OLD_COMMIT);
    for (mut ongoing, asked) in [(Ongoing::after_decision(), 1..3), (Ongoing::default(), 1..9)] {
        ongoing.ticket(&last, FIRST, &[ShardId::new(2)], &[]).unwrap();
        assert_eq!(
            ongoing.shards_to_collect(&last, (1..9).map(ShardId::new)),
            asked.map(ShardId::new).collect()
        );
    }
}

#[test]
fn version_1_writes_only_to_added_partitions() {
    let last = after(OLD_COMMIT);
    let partitions = vec![Participant::Topic("orders".parse().unwrap())];
    let mut ongoing = Ongoing::after_decision();
    assert_eq!(ongoing.ticket(&last, FIRST, &[], &partitions), Err(ErrorCode::InvalidTxnState));
    assert_eq!(ongoing.admit(&last, OLD_COMMIT), Ok(Admission::Repeated));
    ongoing.add(&last, FIRST, partitions.clone()).unwrap();
    assert_eq!(ongoing.ticket(&last, FIRST, &[], &partitions), Ok(last.decision.next_key()));
    assert_eq!(ongoing.admit(&last, OLD_COMMIT), Ok(Admission::Decide));
}
