use std::collections::BTreeSet;

use duramen_types::{EntryBody, EntryHead, EntryId, HybridTime, Index, Offset, ShardId, Term};
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;

use super::history::steps;
use super::model::Model;
use super::properties::run;
use super::{Driver, at, header};
use crate::{ApplyError, ShardState};

#[test]
fn first_entry_must_have_index_zero() {
    let mut state = ShardState::new(ShardId::new(1));
    let head = EntryHead { time: HybridTime::ZERO, body: EntryBody::Blank };
    let id = EntryId { index: at(1), term: Term::new(1) };
    let expected = ApplyError::NotNext { expected: at(0), found: id };
    assert_eq!(state.apply(id, &head, &head.encode()), Err(expected));
    assert_eq!(state, ShardState::new(ShardId::new(1)));
}

#[test]
fn untimed_entry_inherits_previous_time() {
    let mut driver = Driver::new();
    assert_eq!(driver.state.time(), HybridTime::ZERO);
    driver.apply_at(HybridTime::from_micros(50), EntryBody::Tick);
    let blank = driver.apply(EntryBody::Blank);
    assert_eq!(blank.time, HybridTime::from_micros(50));
    assert_eq!(driver.state.user_end(), at(0), "no user caused any of these");
    driver.create("a");
    assert_eq!(driver.state.user_end(), at(4));
    driver.apply(EntryBody::Tick);
    assert_eq!(driver.state.user_end(), at(4));
}

#[test]
fn timed_entry_at_time_zero_is_rejected() {
    let mut state = ShardState::new(ShardId::new(1));
    let head = EntryHead { time: HybridTime::ZERO, body: EntryBody::Tick };
    let id = EntryId { index: at(0), term: Term::new(1) };
    assert!(matches!(state.apply(id, &head, &head.encode()), Err(ApplyError::TimeRegressed { .. })));
}

#[test]
fn entry_after_max_index_is_rejected() {
    let mut driver = Driver::new();
    driver.state.applied = Some(EntryId { index: Index::MAX, term: Term::new(1) });
    let head = EntryHead { time: HybridTime::ZERO, body: EntryBody::Blank };
    let id = EntryId { index: Index::MAX, term: Term::new(1) };
    assert!(matches!(driver.state.apply(id, &head, &head.encode()), Err(ApplyError::NotNext { .. })));
}

#[test]
fn offsets_and_byte_counts_saturate() {
    let mut driver = Driver::new();
    let stream = driver.create("a");
    driver.state.streams.get_mut(&stream).unwrap().next = Offset::MAX;
    driver.state.streams.get_mut(&stream).unwrap().appended_bytes = u64::MAX;
    driver.append(header(stream, u32::MAX));
    assert_eq!(driver.tail(stream), Offset::MAX);
    driver.apply_at(HybridTime::MAX, EntryBody::Tick);
    assert_eq!(driver.state.time(), HybridTime::MAX);
}

#[test]
fn random_histories_cover_every_outcome() {
    let mut runner = TestRunner::deterministic();
    let mut met = BTreeSet::new();
    for number in 0..600 {
        let shard = ShardId::new(u16::from(number % 6 != 0));
        let mut model = Model::new(shard);
        let history = steps(80).new_tree(&mut runner).unwrap().current();
        for step in &history {
            let (_, _, outcome) = run(&mut model, step);
            let all = outcome.batches.iter().map(|batch| format!("{batch:?}"));
            met.extend(
                all.chain(outcome.control.map(|control| format!("{control:?}")))
                    .map(|text| variant_name(&text)),
            );
        }
    }
    let expected = [
        "Appended",
        "BeyondTail",
        "ConfigChanged",
        "Created",
        "Done",
        "Duplicate",
        "Fenced",
        "OffsetMismatch",
        "OutOfOrderSequence",
        "Producer",
        "ProducerFenced",
        "Rescued",
        "RestorePointExists",
        "StreamExists",
        "TenantExists",
        "Trimmed",
        "UnknownCursor",
        "UnknownProducer",
        "UnknownRestorePoint",
        "UnknownStream",
        "WrongShard",
    ];
    assert_eq!(met.iter().map(String::as_str).collect::<Vec<_>>(), expected);
}

/// Extracts the inner variant name from debug output such as `Ok(Variant…` or `Rejected(Variant…`.
fn variant_name(text: &str) -> String {
    let inner =
        ["Ok(", "Err(", "Rejected("].iter().find_map(|outer| text.strip_prefix(outer)).unwrap_or(text);
    inner.chars().take_while(char::is_ascii_alphanumeric).collect()
}
