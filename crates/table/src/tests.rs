//! Tests of the file against a model of the stream. `tests/tests/tables` has the tests with real nodes.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use duramen_types::batch::{BatchBuilder, Limits, Options, Record};
use duramen_types::{HybridTime, Offset, StreamName, TenantName};
use proptest::prelude::*;

use crate::apply::{TimedBatch, Update, apply};
use crate::database::Database;
use crate::generation::Generation;
use crate::{Error, Position, Schema, Source, StaleReason, Table};

const PAST: &str = "2001-01-01T00:00:00Z";
const FUTURE: &str = "9000-01-01T00:00:00Z";
const AFTER_PAST: HybridTime = HybridTime::from_micros(1_100_000_000_000_000);
const WITH_EXPIRY: &str = "expiry_header = 'expires'";

fn source() -> Source {
    Source::new(TenantName::parse("default").unwrap(), StreamName::parse("users").unwrap())
}

fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Record {
    Record {
        key: Some(key.as_ref().to_vec().into()),
        value: Some(value.as_ref().to_vec().into()),
        ..Record::default()
    }
}

fn expiring(record: Record, time: &'static str) -> Record {
    Record { headers: vec![("expires".to_owned(), Some(time.into()))], ..record }
}

/// A read of `range` from a stream in which each record's log time is its offset plus one.
fn update(stream: &[Record], trimmed: usize, range: Range<usize>) -> Update {
    let position = |next: usize| Position {
        partition: 0,
        trimmed: Offset::new(trimmed as u64),
        next: Offset::new(next.max(trimmed) as u64),
        current_at: HybridTime::ZERO,
        stream_id: u64::MAX,
        created: HybridTime::ZERO,
        last_time: HybridTime::from_micros(next as u64),
    };
    let batches = range.clone().map(|offset| {
        let mut builder = BatchBuilder::new(Limits::default());
        builder.push_record(&stream[offset]).unwrap();
        let base = Offset::new(offset as u64);
        let time = HybridTime::from_micros(offset as u64 + 1);
        TimedBatch { base, time, batch: builder.finish(Options::default()).unwrap() }
    });
    Update { before: position(range.start), after: position(range.end), batches: batches.collect() }
}

struct Fixture {
    database: Database,
    table: Table,
    path: PathBuf,
    _directory: tempfile::TempDir,
}

impl Fixture {
    fn new(source: &Source, schema: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("table.db");
        let database = Database::open_or_create(&path, source, &Schema::parse(schema).unwrap()).unwrap();
        Self { database, table: Table::open(&path).unwrap(), path, _directory: directory }
    }

    fn with(schema: &str, records: &[Record]) -> Self {
        let fixture = Self::new(&source(), schema);
        fixture.commit(1, update(records, 0, 0..records.len()), HybridTime::ZERO).unwrap();
        fixture
    }

    fn commit(&self, generation: i64, update: Update, now: HybridTime) -> Result<(), Error> {
        self.database.write(|sql| {
            let mut generation = Generation::load(sql, generation)?;
            apply(sql, &mut generation, &[update], now)?;
            generation.publish(sql)
        })
    }

    fn scan(&self, prefix: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut rows = Vec::new();
        let visit = |row: crate::Row| {
            rows.push((row.key, row.value));
            ControlFlow::<()>::Continue(())
        };
        self.table.scan(prefix, visit).unwrap();
        rows
    }

    fn query<T: rusqlite::types::FromSql>(&self, select: &str) -> T {
        self.database.connection().query_row(select, [], |row| row.get(0)).unwrap()
    }
}

fn any_record() -> impl Strategy<Value = Record> {
    let key = prop::sample::select(vec![&b""[..], b"1", b"01", b"a", b"A", b"a\0", b"a\0b", b"a\xff"]);
    (key, prop::collection::vec(any::<u8>(), 0..3), 0..8).prop_map(|(key, value, kind)| match kind {
        0 => Record { key: None, ..put(key, value) },
        1 => Record { value: None, ..put(key, value) },
        2 => expiring(put(key, value), PAST),
        3 => expiring(put(key, value), FUTURE),
        _ => put(key, value),
    })
}

fn fold(records: &[Record]) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let latest: BTreeMap<_, _> =
        records.iter().filter_map(|record| Some((record.key.clone()?, record))).collect();
    let live = latest
        .into_iter()
        .filter(|(_, record)| record.headers.iter().all(|(_, time)| *time != Some(PAST.into())));
    live.filter_map(|(key, record)| Some((key.to_vec(), record.value.as_ref()?.to_vec()))).collect()
}

proptest! {
    #[test]
    fn table_equals_the_fold_under_two_interleaved_followers(
        stream in prop::collection::vec(any_record(), 60),
        steps in prop::collection::vec((0..2_usize, 0..8_usize, prop_oneof![4 => Just(0), 1 => 0..12_usize], any::<bool>()), 1..20),
    ) {
        let fixture = Fixture::new(&source(), WITH_EXPIRY);
        let mut next = [0; 2];
        let mut trimmed = [0; 2];
        for (follower, count, trim, purges) in steps {
            trimmed[follower] = stream.len().min(trimmed[follower] + trim);
            let start = next[follower].max(trimmed[follower]);
            next[follower] = stream.len().min(start + count);
            let now = if purges { AFTER_PAST } else { HybridTime::ZERO };
            fixture.commit(1, update(&stream, trimmed[follower], start..next[follower]), now).unwrap();

            let expected = fold(&stream[trimmed[0].max(trimmed[1])..next[0].max(next[1])]);
            prop_assert_eq!(fixture.table.count().unwrap(), expected.len() as u64);
            for key in [&b""[..], b"1", b"a", b"a\0"] {
                prop_assert_eq!(fixture.table.get(key).unwrap().map(|row| row.value), expected.get(key).cloned());
                let mut found = fixture.scan(key);
                found.sort();
                prop_assert_eq!(found, expected.clone().into_iter().filter(|row| row.0.starts_with(key)).collect::<Vec<_>>());
            }
        }
    }
}

#[test]
fn follower_of_another_history_changes_nothing() {
    let stream = [put("a", "1"), put("a", "2")];
    let fixture = Fixture::with("", &stream[..1]);
    let [mut overlapping, mut adjacent, mut recreated] =
        [0..2, 1..2, 1..2].map(|range| update(&stream, 0, range));
    overlapping.batches[0].time = AFTER_PAST;
    adjacent.before.last_time = AFTER_PAST;
    recreated.after.created = AFTER_PAST;
    for update in [overlapping, adjacent, recreated] {
        assert!(matches!(fixture.commit(1, update, HybridTime::ZERO), Err(Error::Stale(_))));
    }
    assert_eq!(fixture.table.get("a").unwrap().unwrap().value, b"1");
}

#[test]
fn unusable_values_are_counted_once_and_keep_their_rows() {
    let deep = "[".repeat(200_000);
    let stream = [
        put("fits", r#"{"n":1}"#),
        put("text", r#"{"n":"1"}"#),
        put("missing", "{}"),
        put("binary", b"\xff"),
        put("empty", ""),
        put("deep", deep),
        expiring(put("header", r#"{"n":null}"#), "soon"),
        Record::default(),
    ];
    let fixture =
        Fixture::with(&format!("{WITH_EXPIRY}\ncolumns = [{{ name = 'n', type = 'integer' }}]"), &stream);
    fixture.commit(1, update(&stream, 0, 0..8), HybridTime::ZERO).unwrap();
    assert_eq!(
        serde_json::json!(fixture.table.status().unwrap().counters),
        serde_json::json!({ "records": 8, "keyless": 1, "not_json": 3, "mismatched": { "n": 1 }, "invalid_expiry": 1 })
    );
    assert_eq!(fixture.query::<u64>("SELECT count(*) FROM latest WHERE n IS NULL"), 6);
}

#[test]
fn keys_column_names_and_paths_never_become_sql() {
    let names = [
        r#"x" FROM duramen_table; DROP TABLE duramen_positions; --"#,
        "'); --",
        "select",
        "expires_at",
        "?1 %_*",
    ];
    let columns = names.map(|name| {
        format!("{{ name = {name:?}, path = {:?}, type = 'text', index = true }}", format!("$[{name:?}]"))
    });
    let value = serde_json::json!(BTreeMap::from(names.map(|name| (name, name)))).to_string();
    let schema = format!("{WITH_EXPIRY}\ncolumns = [{}]", columns.join(","));
    let fixture = Fixture::with(&schema, &names.map(|name| put(name, &value)));
    for name in names {
        let select = "SELECT * FROM latest WHERE key = ?";
        let cell: String =
            fixture.database.connection().query_row(select, [name], |row| row.get(name)).unwrap();
        assert_eq!((cell.as_str(), fixture.scan(name.as_bytes()).len()), (name, 1));
    }
    assert_eq!(fixture.scan(b"%"), []);
}

#[test]
fn queries_of_the_view_use_the_indexes() {
    let fixture = Fixture::with(
        &format!("{WITH_EXPIRY}\ncolumns = [{{ name = 'n', type = 'real', index = true }}]"),
        &[],
    );
    for clause in ["WHERE key = 'a'", "WHERE n = 5", "ORDER BY n DESC LIMIT 3"] {
        let explain = format!("EXPLAIN QUERY PLAN SELECT * FROM latest {clause}");
        let mut plan = fixture.database.connection().prepare(&explain).unwrap();
        let plan: String =
            plan.query_map([], |row| row.get::<_, String>(3)).unwrap().map(Result::unwrap).collect();
        assert!(plan.contains("r USING INDEX"), "{clause}: {plan}");
    }
}

#[test]
fn expiry_is_relative_to_as_of_and_frees_the_row() {
    let stream = [put("a", "old"), expiring(put("a", "new"), PAST)];
    let expiry = duramen_client::when::parse(PAST, HybridTime::ZERO).unwrap();
    for (as_of, rows) in [(HybridTime::from_micros(expiry.as_micros() - 1), 1), (expiry, 0)] {
        let fixture = Fixture::new(&Source { as_of: Some(as_of), ..source() }, WITH_EXPIRY);
        fixture.commit(1, update(&stream, 0, 0..2), HybridTime::ZERO).unwrap();
        assert_eq!((fixture.table.count().unwrap(), fixture.scan(b"").len() as u64), (rows, rows));
        fixture.commit(1, update(&stream, 0, 2..2), as_of).unwrap();
        assert_eq!(fixture.query::<u64>("SELECT count(*) FROM duramen_rows_1"), rows);
    }
}

#[test]
fn incomplete_or_stale_table_serves_no_rows() {
    let fixture = Fixture::with("", &[put("a", "1")]);
    for (is_built, stale, state) in
        [(false, None, "building"), (true, Some(StaleReason::RolledBack), "stale")]
    {
        fixture
            .database
            .write(|sql| Generation { is_built, stale, ..Generation::served(sql)? }.save(sql))
            .unwrap();
        assert!(matches!(fixture.table.get("a"), Err(Error::Incomplete | Error::Stale(_))));
        assert!(fixture.table.snapshot(fixture.path.with_extension("copy")).is_err());
        assert_eq!(fixture.query::<u64>("SELECT count(*) FROM latest"), 0);
        assert_eq!(fixture.query::<String>("SELECT state FROM table_status"), state);
    }
}

#[test]
fn rebuild_resumes_and_never_moves_readers_back_in_time() {
    let stream = [put("a", "1"), put("a", "2")];
    let fixture = Fixture::with("", &stream);
    let begin = |schema: Option<&str>| {
        let schema = schema.map(|text| Schema::parse(text).unwrap());
        fixture.database.write(|sql| Generation::for_rebuild(sql, schema)).unwrap().number
    };
    let abandoned = begin(None);
    let pending = begin(Some("columns = [{ name = 'n', path = '$', type = 'integer' }]"));
    assert!(matches!(
        fixture.commit(abandoned, update(&stream, 0, 0..2), AFTER_PAST),
        Err(Error::Superseded)
    ));
    fixture.commit(pending, update(&stream, 0, 0..1), AFTER_PAST).unwrap();
    assert_eq!(fixture.table.get("a").unwrap().unwrap().value, b"2");
    assert_eq!(begin(None), pending);
    fixture.commit(pending, update(&stream, 0, 1..2), AFTER_PAST).unwrap();
    assert_eq!(fixture.query::<i64>("SELECT n FROM latest"), 2);
    assert_eq!(fixture.table.status().unwrap().rebuilt_records, None);
}

#[test]
fn snapshot_is_private_has_no_cursor_and_replaces_nothing() {
    let fixture = Fixture::with("", &[put("a", "1")]);
    fixture.database.connection().execute("UPDATE duramen_table SET id = 'x'", []).unwrap();
    let copy = fixture.path.with_file_name("it's a copy");
    fixture.table.snapshot(&copy).unwrap();
    let table = Table::open(&copy).unwrap();
    assert_eq!((table.count().unwrap(), table.status().unwrap().cursor), (1, None));
    for file in [&copy, &fixture.path, &fixture.path.with_extension("db-wal")] {
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert!(matches!(fixture.table.snapshot(file), Err(Error::Io(_))));
    }
}

#[test]
fn foreign_newer_and_deleted_files_are_rejected() {
    let fixture = Fixture::with("", &[]);
    let foreign = fixture.path.with_file_name("foreign.db");
    rusqlite::Connection::open(&foreign).unwrap().execute("CREATE TABLE latest (x)", []).unwrap();
    let before = std::fs::read(&foreign).unwrap();
    assert!(matches!(
        Database::open_or_create(&foreign, &source(), &Schema::default()),
        Err(Error::NotATable)
    ));
    assert_eq!(std::fs::read(&foreign).unwrap(), before);

    fixture.database.connection().pragma_update(None, "user_version", 2).unwrap();
    assert!(matches!(Table::open(&fixture.path), Err(Error::NewerFormat(2))));
    std::fs::remove_file(&fixture.path).unwrap();
    assert!(matches!(fixture.table.get("a"), Err(Error::Replaced)));
}

#[test]
fn concurrent_creators_share_one_table() {
    let directory = tempfile::tempdir().unwrap();
    for round in 0..20 {
        let path = directory.path().join(round.to_string());
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| drop(Database::open_or_create(&path, &source(), &Schema::default()).unwrap()));
            }
        });
        assert_eq!(Table::open(&path).unwrap().status().unwrap().rebuilt_records, None);
    }
}

#[test]
fn leftover_wal_beside_a_snapshot_is_detected() {
    let stream = [put("a", "old"), put("a", "new")];
    let fixture = Fixture::with("", &stream[..1]);
    let copy = fixture.path.with_file_name("copy");
    fixture.table.snapshot(&copy).unwrap();
    fixture.commit(1, update(&stream, 0, 1..2), AFTER_PAST).unwrap();
    fixture.query::<i64>("PRAGMA wal_checkpoint(TRUNCATE)");
    // The WAL now gets the position, but none of the rows.
    let mut heartbeat = update(&stream, 0, 2..2);
    heartbeat.after.current_at = AFTER_PAST;
    fixture.commit(1, heartbeat, AFTER_PAST).unwrap();
    std::fs::copy(fixture.path.with_extension("db-wal"), copy.with_file_name("copy-wal")).unwrap();

    let rows =
        rusqlite::Connection::open(&copy)
            .unwrap()
            .query_row("SELECT count(*) FROM latest", [], |row| row.get(0));
    assert_eq!(rows.ok(), Some(0));
    assert!(matches!(Table::open(&copy), Err(Error::Corrupt(_))));
}
