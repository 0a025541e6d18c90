use duramen_types::{
    Compression, ControlOp, CursorName, EntryBody, FeatureLevel, FencingToken, Offset, RescueOrigin,
    RescuePolicy, RetentionPolicy, StreamConfig, StreamId, Term,
};

use super::{Driver, at, header, produced, stream_name, tenant};
use crate::{BatchOutcome, ControlResult, Rejection, ShardState, Stream};

fn rescue(
    driver: &mut Driver,
    stream: StreamId,
    term: u64,
    index: u64,
    records: &[u32],
) -> Vec<BatchOutcome> {
    let origin = RescueOrigin { term: Term::new(term), index: at(index) };
    let batches = records.iter().map(|records| header(stream, *records)).collect();
    driver.apply(EntryBody::Rescue { origin, batches }).batches
}

fn appended(base: u64) -> BatchOutcome {
    BatchOutcome::Appended { base: Offset::new(base) }
}

fn rescued(stream: StreamId, base: u64) -> BatchOutcome {
    BatchOutcome::Rescued { stream, base: Offset::new(base) }
}

fn nothing_taken(driver: &Driver, tail: u64) -> BatchOutcome {
    BatchOutcome::Duplicate { base: Offset::new(tail), time: driver.state.time() }
}

fn unknown(stream: StreamId) -> BatchOutcome {
    BatchOutcome::Rejected(Rejection::UnknownStream(stream))
}

fn configure(driver: &mut Driver, stream: StreamId, config: StreamConfig) {
    let expected = driver.state.stream(stream).unwrap().config.clone();
    let op = ControlOp::ConfigureStream { stream, expected, config };
    assert_eq!(driver.control(op), Ok(ControlResult::Done));
}

fn delete(driver: &mut Driver, stream: StreamId) {
    assert_eq!(driver.control(ControlOp::DeleteStream { stream }), Ok(ControlResult::Done));
}

fn named<'a>(state: &'a ShardState, name: &str) -> Option<(StreamId, &'a Stream)> {
    let id = state.stream_id(&tenant("default"), &stream_name(name))?;
    Some((id, state.stream(id).unwrap()))
}

/// The id that a stream created by the next entry would get.
fn next(driver: &Driver) -> StreamId {
    StreamId::new(driver.state.end().get())
}

#[test]
fn rescue_creates_a_separate_stream_by_default() {
    let mut driver = Driver::new();
    let stream = driver.create("a");
    driver.append(header(stream, 3));
    driver.term = Term::new(4);
    let created = next(&driver);
    assert_eq!(rescue(&mut driver, stream, 1, 100, &[2, 3]), [rescued(created, 0), rescued(created, 2)]);
    assert_eq!(driver.tail(stream).get(), 3);
    let (id, found) = named(&driver.state, "a~rescued").unwrap();
    assert_eq!((id, found.next.get(), found.appended_bytes), (created, 5, 50));
    assert_eq!((found.created, found.last_append), (driver.state.time(), driver.state.time()));
    assert_eq!(rescue(&mut driver, stream, 1, 101, &[1]), [rescued(created, 5)], "the next one finds it");
    assert_eq!(driver.state.streams().len(), 2);
}

#[test]
fn later_rescue_raises_an_outdated_retention() {
    let limit = |age| RetentionPolicy { age_seconds: Some(age), bytes: None };
    for (level, expected) in
        [(FeatureLevel::STREAM_RESTORE, [10, 10, 10]), (FeatureLevel::TOPIC_RECOVERY, [10, 60, 60])]
    {
        let mut driver = Driver::new();
        driver.control(ControlOp::SetLevel(level)).unwrap();
        let stream = driver.create("a");
        driver.term = Term::new(4);
        let found = [(100, 10), (101, 60), (102, 5)].map(|(index, age)| {
            configure(&mut driver, stream, StreamConfig { retention: limit(age), ..StreamConfig::default() });
            rescue(&mut driver, stream, 1, index, &[1]);
            named(&driver.state, "a~rescued").unwrap().1.config.retention
        });
        assert_eq!(found, expected.map(limit));
    }
}

#[test]
fn append_policy_rescues_into_the_origin_stream() {
    let mut driver = Driver::new();
    let stream = driver.create("a");
    let append = StreamConfig { rescue: Some(RescuePolicy::Append), ..StreamConfig::default() };
    configure(&mut driver, stream, append);
    driver.append(header(stream, 3));
    driver.term = Term::new(4);
    assert_eq!(rescue(&mut driver, stream, 1, 100, &[2, 3]), [appended(3), appended(5)]);
    assert_eq!(
        rescue(&mut driver, stream, 1, 100, &[2, 3]),
        [nothing_taken(&driver, 8), nothing_taken(&driver, 8)]
    );
    assert!(named(&driver.state, "a~rescued").is_none());
    configure(&mut driver, stream, StreamConfig::default());
    let created = next(&driver);
    assert_eq!(
        rescue(&mut driver, stream, 1, 101, &[1]),
        [rescued(created, 0)],
        "the policy now in force counts"
    );
}

#[test]
fn rescued_stream_inherits_only_retention_and_compression() {
    let mut driver = Driver::new();
    let stream = driver.create("a");
    let retention = RetentionPolicy { age_seconds: Some(60), bytes: Some(1 << 30) };
    let config = StreamConfig {
        acknowledgement: Some(duramen_types::Acknowledgement::Archived),
        retention,
        compression: Some(Compression::None),
        timestamps: Some(duramen_types::TimestampPolicy::Arrival),
        rescue: Some(RescuePolicy::Separate),
    };
    configure(&mut driver, stream, config);
    let token = Some(FencingToken::parse("mine").unwrap());
    let op = ControlOp::SetFencingToken { stream, expected: None, token };
    assert_eq!(driver.control(op), Ok(ControlResult::Done));
    rescue(&mut driver, stream, 1, 100, &[1]);
    let (_, found) = named(&driver.state, "a~rescued").unwrap();
    let inherited =
        StreamConfig { retention, compression: Some(Compression::None), ..StreamConfig::default() };
    assert_eq!((&found.config, &found.fencing_token), (&inherited, &None));
}

#[test]
fn entry_with_two_streams_is_rescued_once_per_stream() {
    let mut driver = Driver::new();
    let one = driver.create("one");
    let other = driver.create("other");
    driver.term = Term::new(4);
    // A rescue covers one stream, so a displaced entry with batches of two streams needs two rescues.
    let of_one = next(&driver);
    assert_eq!(rescue(&mut driver, one, 1, 100, &[2, 3]), [rescued(of_one, 0), rescued(of_one, 2)]);
    let of_other = next(&driver);
    assert_eq!(rescue(&mut driver, other, 1, 100, &[4]), [rescued(of_other, 0)]);
    assert_eq!(
        rescue(&mut driver, one, 1, 100, &[2, 3]),
        [nothing_taken(&driver, 0), nothing_taken(&driver, 0)]
    );
    assert_eq!(rescue(&mut driver, other, 1, 100, &[4]), [nothing_taken(&driver, 0)]);
    assert_eq!(rescue(&mut driver, one, 1, 101, &[1]), [rescued(of_one, 5)]);
}

#[test]
fn entry_in_the_log_is_not_rescued() {
    let mut driver = Driver::new();
    let stream = driver.create("a");
    driver.append(header(stream, 1));
    driver.term = Term::new(2);
    driver.append(header(stream, 1));
    assert_eq!(rescue(&mut driver, stream, 1, 2, &[1]), [nothing_taken(&driver, 2)]);
    assert_eq!(rescue(&mut driver, stream, 2, 3, &[1]), [nothing_taken(&driver, 2)]);
    assert!(named(&driver.state, "a~rescued").is_none(), "nothing was created for nothing");
    let created = next(&driver);
    let taken = rescue(&mut driver, stream, 1, 3, &[1]);
    assert_eq!(taken, [rescued(created, 0)], "term 1 lost index 3 to term 2");
}

#[test]
fn rescue_skips_conditions_and_producer_state() {
    let mut driver = Driver::new();
    let stream = driver.create("a");
    let append = StreamConfig { rescue: Some(RescuePolicy::Append), ..StreamConfig::default() };
    configure(&mut driver, stream, append);
    driver.append(produced(stream, 1, 9, 0, 0));
    let token = Some(FencingToken::parse("mine").unwrap());
    let op = ControlOp::SetFencingToken { stream, expected: None, token: token.clone() };
    assert_eq!(driver.control(op), Ok(ControlResult::Done));
    let mut batch = produced(stream, 1, 9, 0, 1);
    batch.match_offset = Some(Offset::new(77));
    let origin = RescueOrigin { term: Term::new(1), index: at(50) };
    let outcome = driver.apply(EntryBody::Rescue { origin, batches: vec![batch.clone()] }).batches;
    assert_eq!(outcome, [appended(1)]);
    batch.match_offset = None;
    batch.fencing_token = token;
    assert_eq!(driver.append(batch), appended(2), "the producer's next sequence is still 1");
}

#[test]
fn rescue_of_deleted_stream_is_rejected_and_not_remembered() {
    let mut driver = Driver::new();
    let stream = driver.create("a");
    let kept = driver.create("b");
    driver.term = Term::new(3);
    rescue(&mut driver, stream, 1, 9, &[1]);
    rescue(&mut driver, kept, 1, 9, &[1]);
    delete(&mut driver, stream);
    assert_eq!(rescue(&mut driver, stream, 1, 9, &[1]), [unknown(stream)]);
    assert_eq!(rescue(&mut driver, stream, 1, 10, &[1]), [unknown(stream)]);
    assert_eq!(driver.state.rescued.iter().collect::<Vec<_>>(), [&(kept, Term::new(1), at(9))]);
    assert!(
        named(&driver.state, "a~rescued").is_some(),
        "what was rescued of it stays until somebody deletes it"
    );
}

#[test]
fn recreated_stream_reuses_the_existing_rescued_stream() {
    let mut driver = Driver::new();
    let first = driver.create("a");
    let target = next(&driver);
    assert_eq!(rescue(&mut driver, first, 1, 100, &[2]), [rescued(target, 0)]);
    delete(&mut driver, first);
    let second = driver.create("a");
    assert_eq!(rescue(&mut driver, second, 1, 100, &[1]), [rescued(target, 2)]);
}

#[test]
fn deleted_rescued_stream_is_recreated_on_demand() {
    let mut driver = Driver::new();
    let stream = driver.create("a");
    let first = next(&driver);
    assert_eq!(rescue(&mut driver, stream, 1, 100, &[2]), [rescued(first, 0)]);
    delete(&mut driver, first);
    assert_eq!(
        rescue(&mut driver, stream, 1, 100, &[2]),
        [nothing_taken(&driver, 0)],
        "what was deleted stays deleted"
    );
    assert!(named(&driver.state, "a~rescued").is_none());
    let second = next(&driver);
    assert_eq!(rescue(&mut driver, stream, 1, 101, &[2]), [rescued(second, 0)]);
    assert_ne!(first, second);
}

#[test]
fn rescued_stream_supports_cursors_trim_and_delete() {
    let mut driver = Driver::new();
    let stream = driver.create("a");
    let target = next(&driver);
    rescue(&mut driver, stream, 1, 100, &[5]);
    let cursor = CursorName::parse("c").unwrap();
    let commit = ControlOp::CommitCursor { stream: target, cursor, offset: Offset::new(5) };
    assert_eq!(driver.control(commit), Ok(ControlResult::Done));
    let trim = ControlOp::TrimStream { stream: target, to: Offset::new(5) };
    assert_eq!(driver.control(trim), Ok(ControlResult::Trimmed(Offset::new(5))));
    assert_eq!(ShardState::decode(&driver.state.encode()).as_ref(), Ok(&driver.state));
    delete(&mut driver, target);
    assert!(driver.state.stream(target).is_none());
}

#[test]
fn rescue_of_a_rescued_stream_appends_to_it() {
    let mut driver = Driver::new();
    let stream = driver.create("a");
    let target = next(&driver);
    rescue(&mut driver, stream, 1, 100, &[5]);
    assert_eq!(rescue(&mut driver, target, 1, 101, &[1]), [appended(5)]);
}

#[test]
fn rescue_older_than_its_stream_is_rejected() {
    let mut driver = Driver::new();
    driver.create("a");
    driver.term = Term::new(3);
    let stream = driver.create("b");
    assert_eq!(stream.get(), 2);
    // Term 2 had a different stream with id 2, which was never committed.
    assert_eq!(rescue(&mut driver, stream, 2, 5, &[1]), [unknown(stream)]);
    assert_eq!(rescue(&mut driver, stream, 4, 2, &[1]), [unknown(stream)]);
    assert_eq!(rescue(&mut driver, stream, 4, 1, &[1]), [unknown(stream)]);
    let created = next(&driver);
    assert_eq!(rescue(&mut driver, stream, 4, 3, &[1]), [rescued(created, 0)]);
}

#[test]
fn rescue_in_meta_shard_is_rejected() {
    let mut driver = Driver { state: ShardState::new(duramen_types::ShardId::META), term: Term::new(1) };
    assert_eq!(rescue(&mut driver, StreamId::new(0), 1, 5, &[1]), [unknown(StreamId::new(0))]);
}
