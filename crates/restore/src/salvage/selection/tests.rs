use duramen_types::{BatchHeader, Entry, EntryBody, EntryHead, EntryId, Hash, StreamId};
use duramen_wal::Record;

use super::*;

const SHARD: ShardId = ShardId::new(1);

/// Builds a replica from WAL records in write order. `5@2` is an append of one record at index 5 in term 2, `b5@2` a blank entry,
/// `c5@2` a commit, `p5@2` a purge, `d5@2` a displacement, and `t5` a truncation. `x5@2` is an append that differs from `5@2`.
fn replica(records: &str) -> Replica {
    let mut replica = Replica::new(Index::ZERO);
    for word in records.split_whitespace() {
        let position = word.trim_start_matches(char::is_alphabetic);
        let (index, term) = position.split_once('@').unwrap_or((position, "0"));
        let id =
            EntryId { index: Index::new(index.parse().unwrap()), term: Term::new(term.parse().unwrap()) };
        let entry = |entry: Entry| Record::Entry { shard: SHARD, id, payload: entry.payload().clone() };
        let record = match &word[..word.len() - position.len()] {
            "" => entry(append(id, 1)),
            "x" => entry(append(id, 2)),
            "b" => entry(Entry::new(EntryHead { time: HybridTime::ZERO, body: EntryBody::Blank })),
            "c" => Record::Committed { shard: SHARD, id },
            "p" => Record::Purged { shard: SHARD, id },
            "d" => Record::Displaced { shard: SHARD, id },
            "t" => Record::Truncate { shard: SHARD, from: id.index },
            other => panic!("{other} is no kind of record"),
        };
        replica.apply(record, 0, 0);
    }
    replica.finish(false);
    replica
}

fn time_of(index: u64) -> HybridTime {
    HybridTime::from_micros(100 + index)
}

fn append(id: EntryId, content: u8) -> Entry {
    let header = BatchHeader {
        stream: StreamId::new(1),
        records: 1,
        bytes: 1,
        base_timestamp: 0,
        max_timestamp: 0,
        hash: Hash::from_bytes([content; 32]),
        producer: None,
        match_offset: None,
        fencing_token: None,
        any_sequence: false,
        is_image: false,
        mirror: None,
        transaction: None,
    };
    let head = EntryHead { time: time_of(id.index.get()), body: EntryBody::Append(vec![header]) };
    Entry::with_batches(head, &[vec![content].into()])
}

/// An archive that ends with entry 2@1.
fn base(survivors: usize) -> Base {
    let empty = Base::empty(SHARD, survivors);
    let point = HistoryPoint { end: Index::new(3), term: Term::new(1), time: time_of(2), ..empty.point };
    Base { point, closed: point.time, archived: point.end, ..empty }
}

fn select_from(base: &Base, logs: &[&str]) -> Result<Selection, Conflict> {
    let replicas: Vec<_> = logs.iter().map(|records| replica(records)).collect();
    select(base, &replicas.iter().collect::<Vec<_>>())
}

/// The chosen entries, the records left out, and the missing entries.
fn outcome(base: &Base, logs: &[&str]) -> (String, u64, u64) {
    let selection = select_from(base, logs).unwrap();
    let ids: Vec<_> =
        selection.entries.iter().map(|(_, slot)| format!("{}@{}", slot.id.index, slot.id.term)).collect();
    (ids.join(" "), selection.records_left_out, selection.missing_entries)
}

#[test]
fn selection_follows_the_election_rule_in_any_order_of_survivors() {
    let cases: &[(&str, &[&str], &str, u64, u64)] = &[
        ("an uncommitted tail is kept", &["2@1 3@1 c3@1 4@1"], "3@1 4@1", 0, 0),
        ("a survivor behind the archive adds nothing", &["1@1 c1@1"], "", 0, 0),
        ("the longer log of a term wins", &["3@1", "3@1 4@1"], "3@1 4@1", 0, 0),
        ("a higher term beats a longer log", &["3@1 4@1 5@1 6@1", "3@1 b4@2"], "3@1 4@2", 3, 0),
        ("a committed entry beats a higher term", &["3@1 b4@3", "3@1 4@1 c4@1"], "3@1 4@1", 0, 0),
        ("truncated entries are gone", &["3@1 4@1 5@1 t4 b4@2"], "3@1 4@2", 0, 0),
        ("displaced records count as left out", &["3@1 4@1 d4@1 t4 b4@2"], "3@1 4@2", 1, 0),
        ("entries copied forward keep their successors", &["p2@1 5@1 3@1 4@1"], "3@1 4@1 5@1", 0, 0),
        ("a lost truncation is inferred", &["3@1 4@1 5@1 6@1 b4@2"], "3@1 4@2", 0, 0),
        ("a stale entry is not joined to a later term", &["3@1 4@1 5@2 6@2"], "3@1 4@1", 2, 2),
        ("a log ends at its first gap", &["3@1 5@1 6@1"], "3@1", 2, 3),
        ("a commit shows a lost end", &["3@1 c5@1"], "3@1", 0, 2),
        ("a purge beyond the archive shows a loss", &["p4@1 5@1"], "", 1, 3),
        ("survivors fill each other's gaps", &["3@1 5@1 6@1", "3@1 4@1 6@1"], "3@1 4@1 5@1 6@1", 0, 0),
        ("a stale entry fills no gap", &["3@1 5@2", "3@1 4@1"], "3@1 4@1", 1, 1),
        ("an unreadable commit rules out older terms", &["3@1 4@1 5@1", "3@1 c4@2"], "3@1", 2, 1),
        ("a gap in a stale log loses nothing", &["3@1 5@1", "b3@2"], "3@2", 2, 0),
    ];
    for (name, logs, entries, left_out, missing) in cases {
        let reversed: Vec<_> = logs.iter().rev().copied().collect();
        for logs in [logs, reversed.as_slice()] {
            assert_eq!(
                outcome(&base(logs.len()), logs),
                ((*entries).to_owned(), *left_out, *missing),
                "{name}"
            );
        }
    }
}

#[test]
fn uncommitted_tail_is_cut_at_a_closed_timestamp() {
    let base = Base { closed: time_of(3), ..base(1) };
    assert_eq!(outcome(&base, &["3@1 4@1"]), (String::new(), 2, 0));
    assert_eq!(outcome(&base, &["b3@2 4@2"]), ("3@2 4@2".to_owned(), 0, 0));
    let conflict = Conflict { index: Index::new(3), survivor: 0, other: None };
    assert_eq!(select_from(&base, &["3@1 c3@1"]), Err(conflict));
}

#[test]
fn log_that_differs_from_the_archive_is_stale_or_a_conflict() {
    let index = Index::new(2);
    let with = |committed| Base { divergences: vec![Some(Divergence { index, committed })], ..base(1) };
    assert_eq!(outcome(&with(None), &["x2@1 3@1"]), (String::new(), 2, 0));
    let conflict = Conflict { index, survivor: 0, other: None };
    assert_eq!(select_from(&with(Some(index)), &["x2@1 c2@1"]), Err(conflict));
}

#[test]
fn different_committed_entries_are_a_conflict() {
    let conflict = Conflict { index: Index::new(4), survivor: 0, other: Some(1) };
    for other in ["3@1 b4@2 c4@2", "3@1 x4@1 c4@1", "c4@2"] {
        assert_eq!(select_from(&base(2), &["3@1 4@1 c4@1", other]), Err(conflict), "{other}");
    }
}

#[test]
fn only_committed_entries_prove_completeness() {
    let selection = select_from(&base(2), &["3@1 4@1 5@1", "3@1 4@1 c4@1"]).unwrap();
    assert_eq!((selection.source, selection.committed_end), (Some(0), Index::new(5)));
    assert_eq!(selection.complete_through, time_of(4));
}
