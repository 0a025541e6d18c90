//! Golden tests for shard snapshots (`tests/golden`) and for the outcomes of applying the golden log of `duramen-types`.

#![expect(clippy::unwrap_used, reason = "what fails here fails the test")]

#[path = "golden_tests/mirror_cycles.rs"]
mod mirror_cycles;
#[path = "golden_tests/transactions.rs"]
mod transactions;

use std::fmt::Write;
use std::path::Path;

use duramen_golden::{Counting, Golden, assert_resists_damage, assert_total_behind_checksums, golden};
use duramen_state::{Applied, ShardState};
use duramen_types::{
    Acknowledgement, BatchHeader, Compression, ControlOp, CursorName, Entry, EntryBody, EntryHead, EntryId,
    FencingToken, Hash, HybridTime, Index, Offset, Producer, ProducerId, RescueOrigin, RescuePolicy,
    RestorePointName, RetentionPolicy, ShardId, StreamConfig, StreamId, StreamName, TenantName, Term,
    TimestampPolicy,
};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

const GOLDEN: Golden = golden!();

struct Driver {
    state: ShardState,
    term: u64,
}

impl Driver {
    fn apply(&mut self, body: EntryBody) -> Applied {
        let id = EntryId { index: self.state.end(), term: Term::new(self.term) };
        let micros = 1_700_000_000_000_000 + id.index.get();
        let time = if body.is_timed() { HybridTime::from_micros(micros) } else { HybridTime::ZERO };
        let head = EntryHead { time, body };
        self.state.apply(id, &head, &head.encode()).unwrap()
    }

    fn control(&mut self, op: ControlOp) {
        self.apply(EntryBody::Control(op)).control.unwrap().unwrap();
    }

    fn create(&mut self, tenant: &str, name: &str, config: StreamConfig) -> StreamId {
        let id = StreamId::new(self.state.end().get());
        let tenant = TenantName::parse(tenant).unwrap();
        let name = StreamName::parse(name).unwrap();
        self.control(ControlOp::CreateStream { tenant, name, config });
        id
    }
}

fn header(stream: StreamId, records: u32, producer: Option<(u64, u32)>) -> BatchHeader {
    let producer = producer.map(|(id, sequence)| Producer { id: ProducerId::new(id), epoch: 2, sequence });
    BatchHeader {
        stream,
        records,
        bytes: records * 100,
        base_timestamp: 1_700_000_000_000,
        max_timestamp: 1_700_000_000_500,
        hash: Hash::from_bytes([7; 32]),
        producer,
        match_offset: None,
        fencing_token: None,
        any_sequence: false,
        is_image: false,
        mirror: None,
        transaction: None,
    }
}

/// A data shard with at least one item in every list.
fn data_shard() -> ShardState {
    let mut driver = Driver { state: ShardState::new(ShardId::new(1)), term: 1 };
    driver.apply(EntryBody::Blank);
    let full = StreamConfig {
        acknowledgement: Some(Acknowledgement::Archived),
        retention: RetentionPolicy { age_seconds: Some(86_400), bytes: Some(1 << 40) },
        compression: Some(Compression::None),
        timestamps: Some(TimestampPolicy::Arrival),
        rescue: Some(RescuePolicy::Append),
    };
    let orders = driver.create("default", "orders", StreamConfig::default());
    let events = driver.create("default", "events~7", full);
    let other = driver.create("other", "orders", StreamConfig::default());
    driver.apply(EntryBody::Append(vec![header(orders, 5, None), header(events, 2, Some((77, 0)))]));
    for sequence in 0..6 {
        driver.apply(EntryBody::Append(vec![header(orders, 1, Some((78, sequence)))]));
    }
    driver.term = 4;
    driver.apply(EntryBody::Blank);
    for (stream, index) in [(orders, 11), (events, 11), (other, 12)] {
        let origin = RescueOrigin { term: Term::new(1), index: Index::new(index) };
        driver.apply(EntryBody::Rescue { origin, batches: vec![header(stream, 3, None)] });
    }
    let token = FencingToken::parse("writer ä").unwrap();
    driver.control(ControlOp::SetFencingToken { stream: events, expected: None, token: Some(token) });
    driver.control(ControlOp::TrimStream { stream: orders, to: Offset::new(4) });
    for (cursor, offset) in [("billing", 4), ("späße", 11)] {
        let cursor = CursorName::parse(cursor).unwrap();
        driver.control(ControlOp::CommitCursor { stream: orders, cursor, offset: Offset::new(offset) });
    }
    driver.control(ControlOp::DeleteStream { stream: other });
    driver.apply(EntryBody::Tick);
    driver.state
}

fn meta_shard() -> ShardState {
    let mut driver = Driver { state: ShardState::new(ShardId::META), term: 1 };
    driver.apply(EntryBody::Blank);
    for tenant in ["default", "a-tenant"] {
        driver.control(ControlOp::CreateTenant { tenant: TenantName::parse(tenant).unwrap() });
    }
    driver.control(ControlOp::AllocateProducer);
    let name = RestorePointName::parse("before.the_fall").unwrap();
    driver.control(ControlOp::CreateRestorePoint { name, time: HybridTime::from_micros(7) });
    driver.state
}

/// Recomputes the checksum after a change.
fn seal(bytes: &mut Vec<u8>) {
    let body = bytes.len().saturating_sub(4);
    let crc = crc32fast::hash(&bytes[..body]).to_le_bytes();
    bytes.truncate(body);
    bytes.extend_from_slice(&crc);
}

#[test]
fn snapshots_match_golden_files() {
    let empty = ShardState::new(ShardId::new(9));
    for (name, state) in [("empty", empty), ("data", data_shard()), ("meta", meta_shard())] {
        let bytes = GOLDEN.assert_golden(&format!("state-{name}.bin"), &state.encode());
        assert_eq!(assert_resists_damage(&bytes, ShardState::decode), state, "{name}");
        assert_total_behind_checksums(&bytes, seal, ShardState::decode);
    }
}

/// Archives still contain version 1 snapshots, which have no times for remembered batches.
#[test]
fn version_1_snapshot_uses_last_seen_as_batch_time() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/state-data-v1.bin");
    let bytes = std::fs::read(file).unwrap();
    let before = assert_resists_damage(&bytes, ShardState::decode);
    let now = data_shard();
    assert_eq!(before.chain(), now.chain(), "they come from the same entries");
    for (id, stream) in now.streams() {
        let old = before.stream(id).unwrap();
        for (producer, known) in &stream.producers {
            let old = &old.producers[producer];
            assert_eq!((old.epoch, old.last_seen), (known.epoch, known.last_seen));
            for (old, new) in old.batches.iter().zip(&known.batches) {
                assert_eq!((old.sequence, old.records, old.base), (new.sequence, new.records, new.base));
                assert_eq!(old.time, known.last_seen);
                assert!(new.time <= known.last_seen);
            }
        }
    }
}

/// Returns the entries in the golden files of `duramen-types`. The order of the file names is the log order.
fn golden_log() -> Vec<Entry> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../types/tests/golden");
    let mut files: Vec<_> = std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().path()).collect();
    files.retain(|path| path.file_name().unwrap().to_str().unwrap().starts_with("entry-"));
    files.sort();
    files.into_iter().map(|path| Entry::decode(std::fs::read(path).unwrap().into()).unwrap()).collect()
}

/// The state machine's rules are part of the format. The golden file has one line per entry, followed by the final chain value.
#[test]
fn golden_log_outcomes_match_golden_file() {
    let mut text = String::new();
    for shard in [ShardId::META, ShardId::new(1)] {
        let mut state = ShardState::new(shard);
        writeln!(text, "shard {shard}").unwrap();
        for entry in golden_log() {
            // The first term wrote the entries before the second blank entry.
            let term = Term::new(if state.end().get() < 12 { 1 } else { 4 });
            let id = EntryId { index: state.end(), term };
            let applied = state.apply(id, entry.head(), &entry.head_bytes()).unwrap();
            writeln!(text, "{id}: {:?} {:?}", applied.batches, applied.control).unwrap();
        }
        writeln!(text, "chain {}", state.chain()).unwrap();
    }
    GOLDEN.assert_golden("outcomes.txt", text.as_bytes());
}

/// Covers control operations 12 to 15 and snapshot version 3.
#[test]
fn windows_match_golden_files() {
    use duramen_types::{ClusterId, NodeId, WindowOp, WindowScope};

    let cluster = ClusterId::from_bytes([5; 16]);
    let age = std::time::Duration::from_secs(1);
    let open = WindowOp::Open(WindowScope { cluster, node: NodeId::new(2), bytes: 16 << 20, age });
    let window = |op| EntryBody::Control(ControlOp::Window(op));
    let mut state = data_shard();
    let (stream, _) = state.streams().next().unwrap();
    let batch = golden_log().iter().find_map(|entry| entry.body().batches().first().cloned()).unwrap();
    let origin = RescueOrigin { term: Term::new(20), index: Index::new(999) };
    let mut heads = Vec::new();
    for (term, body) in [
        (19, window(open)),
        (19, window(WindowOp::Close)),
        (20, window(open)),
        (21, window(open)),
        (22, window(open)),
        (22, EntryBody::Rescue { origin, batches: vec![BatchHeader { stream, ..batch }] }),
        (22, window(WindowOp::Settle(Term::new(20)))),
        (22, window(WindowOp::GiveUp(Term::new(21)))),
    ] {
        let head = EntryHead { time: state.time().next(), body };
        assert_eq!(EntryHead::decode(&head.encode()).as_ref(), Ok(&head));
        state.apply(EntryId { index: state.end(), term: Term::new(term) }, &head, &head.encode()).unwrap();
        heads.extend_from_slice(&head.encode());
    }
    assert_eq!(state.windows().len(), 3);
    GOLDEN.assert_golden("window-heads.bin", &heads);
    let bytes = GOLDEN.assert_golden("state-windows.bin", &state.encode());
    assert_eq!(assert_resists_damage(&bytes, ShardState::decode), state);
    assert_total_behind_checksums(&bytes, seal, ShardState::decode);
}

/// Covers control operation 16 and snapshot version 4.
#[test]
fn feature_level_matches_golden_files() {
    use duramen_types::FeatureLevel;

    let level = FeatureLevel::new(2);
    let mut driver = Driver { state: meta_shard(), term: 1 };
    assert_eq!(driver.state.level(), FeatureLevel::BASE);
    for requested in [level, FeatureLevel::BASE] {
        driver.control(ControlOp::SetLevel(requested));
        assert_eq!(driver.state.level(), level, "the level never decreases");
    }
    let head =
        EntryHead { time: HybridTime::from_micros(7), body: EntryBody::Control(ControlOp::SetLevel(level)) };
    assert_eq!(EntryHead::decode(&GOLDEN.assert_golden("set-level-head.bin", &head.encode())), Ok(head));
    let bytes = GOLDEN.assert_golden("state-level-2.bin", &driver.state.encode());
    assert_eq!(assert_resists_damage(&bytes, ShardState::decode), driver.state);
    assert_total_behind_checksums(&bytes, seal, ShardState::decode);
}

/// Covers control operations 17 and 18, and the restores and the journal of a snapshot.
#[test]
fn stream_restores_match_golden_files() {
    use duramen_types::{FeatureLevel, RestoreMode, RestoreOp, RestoreSpec};

    let mut driver = Driver { state: ShardState::new(ShardId::new(1)), term: 1 };
    driver.control(ControlOp::SetLevel(FeatureLevel::STREAM_RESTORE));
    let [stream, other] = ["s", "t"].map(|name| driver.create("default", name, StreamConfig::default()));
    driver.apply(EntryBody::Append(vec![header(stream, 5, None)]));
    let config = StreamConfig { compression: Some(Compression::None), ..StreamConfig::default() };
    let begin = |live| {
        let spec = RestoreSpec {
            tenant: "default".parse().unwrap(),
            name: "s".parse().unwrap(),
            mode: RestoreMode::Replace,
            live: Some(live),
            continues_live: false,
            source_name: "s".parse().unwrap(),
            source: stream,
            as_of: HybridTime::from_micros(7),
            base: Offset::new(3),
            first: Offset::new(3),
            end: Offset::new(3),
            bytes: 9,
            config: config.clone(),
            was_fenced: true,
            rate: std::num::NonZeroU64::new(1 << 20),
            hold: Some((Default::default(), "00000000-0000-0000-0000-000000000007".parse().unwrap())),
            topic: None,
            extension: Default::default(),
        };
        ControlOp::Restore(RestoreOp::Begin {
            spec: Box::new(spec),
            cursors: [("c".parse().unwrap(), Offset::new(2))].into(),
        })
    };
    let mut heads = Vec::new();
    for op in [
        ControlOp::RetentionTrim { stream, to: Offset::new(1) },
        ControlOp::TrimStream { stream, to: Offset::new(2) },
        ControlOp::ConfigureStream { stream, expected: StreamConfig::default(), config: config.clone() },
        ControlOp::DeleteStream { stream: other },
        begin(stream),
        ControlOp::Restore(RestoreOp::Cancel(StreamId::new(8))),
        begin(stream),
        ControlOp::Restore(RestoreOp::Finish(StreamId::new(10))),
        begin(StreamId::new(10)),
        ControlOp::Restore(RestoreOp::Report { copy: StreamId::new(12), error: Some("stalled".to_owned()) }),
    ] {
        let head = EntryHead { time: HybridTime::from_micros(7), body: EntryBody::Control(op.clone()) };
        assert_eq!(EntryHead::decode(&head.encode()).as_ref(), Ok(&head));
        heads.extend_from_slice(&head.encode());
        driver.control(op);
    }
    GOLDEN.assert_golden("restore-heads.bin", &heads);
    let bytes = GOLDEN.assert_golden("state-restores.bin", &driver.state.encode());
    assert_eq!(assert_resists_damage(&bytes, ShardState::decode), driver.state);
    assert_total_behind_checksums(&bytes, seal, ShardState::decode);
}

/// Covers control operations 19 and 20, the restore of a topic, the batch flag 8, and snapshot version 5.
#[test]
fn kafka_state_matches_golden_files() {
    use duramen_types::kafka::*;
    use duramen_types::{ClusterId, FeatureLevel, RestoreMode, RestoreOp, RestoreSpec};
    let mut driver = Driver { state: ShardState::new(ShardId::new(1)), term: 1 };
    driver.control(ControlOp::SetLevel(FeatureLevel::KAFKA));
    let stream = driver.create("default", "s", StreamConfig::default());
    let tenant = || "default".parse().unwrap();
    let name = |name: &str| name.parse().unwrap();
    let config = StreamConfig::default;
    let version = driver.state.time();
    let zero = Offset::ZERO;
    let topic = Topic::new(
        version,
        TopicConfig { partitions: 3, settings: [("cleanup.policy".into(), "compact".into())].into() },
    );
    let group = |change| KafkaOp::ChangeGroup {
        group: GroupId { tenant: tenant(), name: "g".parse().unwrap() },
        term: Term::new(1),
        change,
    };
    let member = GroupMember {
        consumer: None,
        instance: Some("i".into()),
        client_id: "c".into(),
        host: "/::1".into(),
        session_timeout_ms: 45_000,
        rebalance_timeout_ms: 300_000,
        protocols: vec![("range".into(), "in".into())],
        assignment: "out".into(),
    };
    let membership = Membership {
        generation: 4,
        protocol_type: "consumer".into(),
        protocol: "range".into(),
        leader: "m".into(),
        members: [("m".into(), member)].into(),
    };
    let restore = TopicRestore {
        topic: topic.clone(),
        jobs: 4,
        parent: Some(stream),
        until_deletion: true,
        decided: None,
        metadata: [("g".parse().unwrap(), "note".into())].into(),
    };
    let spec = RestoreSpec {
        tenant: tenant(),
        name: name("u~1"),
        mode: RestoreMode::Undelete,
        live: None,
        continues_live: false,
        source_name: name("u~1"),
        source: stream,
        as_of: version,
        base: zero,
        first: zero,
        end: zero,
        bytes: 0,
        config: config(),
        was_fenced: false,
        rate: None,
        hold: None,
        topic: Some(restore),
        extension: Default::default(),
    };
    let producer = Some(Producer { id: ProducerId::new(9), epoch: 0, sequence: 7 });
    let append =
        EntryBody::Append(vec![BatchHeader { any_sequence: true, producer, ..header(stream, 5, None) }]);
    let mut heads = EntryHead { time: version, body: append.clone() }.encode();
    driver.apply(append);
    let offsets = vec![
        (stream, None),
        (stream, Some(CommittedOffset { offset: Offset::new(2), metadata: "note".into() })),
    ];
    for op in [
        KafkaOp::CreateTopic {
            tenant: tenant(),
            name: name("t"),
            config: config(),
            topic: topic.config.clone(),
        }
        .into(),
        ControlOp::Restore(RestoreOp::Begin { spec: Box::new(spec.clone()), cursors: Default::default() }),
        ControlOp::Restore(RestoreOp::Decide(
            StreamId::new(4),
            RestoreTotals { records: 1, bytes: 2, discarded: 3 },
        )),
        ControlOp::DeleteStream { stream: StreamId::new(3) },
        KafkaOp::RemoveTombstone { tenant: tenant(), name: name("t"), version }.into(),
        KafkaOp::ConfigureTopic {
            stream,
            version,
            expected: config(),
            config: config(),
            topic: topic.config.clone(),
        }
        .into(),
        KafkaOp::SyncPartition { tenant: tenant(), name: name("s~1"), config: config(), topic }.into(),
        KafkaOp::DeletePartition { stream: StreamId::new(99), version }.into(),
        KafkaOp::CommitCursors { cursor: "g".parse().unwrap(), offsets }.into(),
        ControlOp::BeginEpoch(HistoryId { cluster: ClusterId::from_bytes([7; 16]), start: version }),
        group(GroupChange::Delete).into(),
        group(GroupChange::Save(membership)).into(),
        group(GroupChange::SetTopics([name("s")].into())).into(),
    ] {
        let head = EntryHead { time: version, body: EntryBody::Control(op.clone()) };
        assert_eq!(EntryHead::decode(&head.encode()).as_ref(), Ok(&head));
        heads.extend_from_slice(&head.encode());
        driver.control(op);
    }
    GOLDEN.assert_golden("kafka-heads.bin", &heads);
    let bytes = GOLDEN.assert_golden("state-kafka.bin", &driver.state.encode());
    assert_eq!(assert_resists_damage(&bytes, ShardState::decode), driver.state);
    assert_total_behind_checksums(&bytes, seal, ShardState::decode);
    check_level_3(driver, spec);
}

/// Continues the Kafka state with the operations of feature level 3.
fn check_level_3(mut driver: Driver, mut spec: duramen_types::RestoreSpec) {
    use duramen_types::kafka::*;
    use duramen_types::{ClusterId, FeatureLevel, KeepNew, Partitioner, RestoreOp};
    driver.control(ControlOp::SetLevel(FeatureLevel::TOPIC_RECOVERY));
    let plain = spec.clone();
    let time = driver.state.time();
    let stream = driver.state.stream_id(&spec.tenant, &"s~1".parse().unwrap()).unwrap();
    let topic = Topic::new(time, TopicConfig { partitions: 2, ..TopicConfig::default() });
    let group = GroupId { tenant: spec.tenant.clone(), name: "h".parse().unwrap() };
    spec.name = "u~2".parse().unwrap();
    spec.extension.keep_new = Some(KeepNew { partitioner: Some(Partitioner::Librdkafka) });
    spec.extension.restores_cursors = true;
    spec.extension.pieces = vec![duramen_types::Piece::new(stream, Offset::ZERO..Offset::new(5))];
    let mut heads = Vec::new();
    for op in [
        KafkaOp::AdoptPartition { stream, config: StreamConfig::default(), topic: topic.clone() }.into(),
        KafkaOp::AddGroupTopic { group, topic: "s".parse().unwrap() }.into(),
        ControlOp::Restore(RestoreOp::Begin { spec: Box::new(spec), cursors: Default::default() }),
        ControlOp::Restart,
    ] {
        let head = EntryHead { time, body: EntryBody::Control(op.clone()) };
        assert_eq!(head.body.feature_level(), FeatureLevel::TOPIC_RECOVERY);
        assert_eq!(EntryHead::decode(&head.encode()).as_ref(), Ok(&head));
        heads.extend_from_slice(&head.encode());
        driver.control(op);
    }
    driver.control(ControlOp::BeginEpoch(HistoryId { cluster: ClusterId::from_bytes([8; 16]), start: time }));
    assert_eq!(driver.state.kafka().topics.get(stream), Some(&topic));
    GOLDEN.assert_golden("level-3-heads.bin", &heads);
    let bytes = GOLDEN.assert_golden("state-level-3.bin", &driver.state.encode());
    assert_eq!(bytes[8], 6, "the version with downtime");
    assert_eq!(assert_resists_damage(&bytes, ShardState::decode), driver.state);
    assert_total_behind_checksums(&bytes, seal, ShardState::decode);
    check_references(driver, plain);
}

/// Continues with a revert.
fn check_references(mut driver: Driver, mut spec: duramen_types::RestoreSpec) {
    use duramen_types::{RestoreMode, RestoreOp, Revert};
    let live = driver.create(spec.tenant.as_str(), "reverted", StreamConfig::default());
    driver.apply(EntryBody::Append(vec![header(live, 3, None)]));
    spec.name = "reverted".parse().unwrap();
    (spec.mode, spec.live, spec.topic) = (RestoreMode::Replace, Some(live), None);
    (spec.base, spec.first, spec.end) = (Offset::ZERO, Offset::ZERO, Offset::new(3));
    spec.extension.pieces = driver.state.pieces(live);
    spec.extension.is_instant = true;
    spec.extension.revert = Some(Revert { undoes_trims: true });
    let id = StreamId::new(driver.state.end().get());
    driver
        .control(ControlOp::Restore(RestoreOp::Begin { spec: Box::new(spec), cursors: Default::default() }));
    driver.control(ControlOp::Restore(RestoreOp::Finish(id)));
    let bytes = GOLDEN.assert_golden("state-references.bin", &driver.state.encode());
    assert_eq!(bytes[8], 9, "the version with references");
    assert_eq!(assert_resists_damage(&bytes, ShardState::decode), driver.state);
    assert_total_behind_checksums(&bytes, seal, ShardState::decode);
}

#[test]
fn mirror_entries_and_states_match_golden_files() {
    use duramen_types::kafka::{CommittedOffset, TopicConfig};
    use duramen_types::mirror::*;

    let name: StreamName = "t".parse().unwrap();
    let time = HybridTime::from_micros(1_700_000_000_000_001);
    let id = StreamId::new(2);
    let entry = |step| {
        let op = MirrorOp {
            tenant: "acme".parse().unwrap(),
            mirror: "prod".parse().unwrap(),
            generation: Some(time),
            step,
        };
        EntryBody::Control(ControlOp::Mirror(Box::new(op)))
    };
    let texts = || [(TopicConfig::MIRROR.to_owned(), "prod".to_owned())].into();
    let change = PendingChange {
        since: time,
        sync_point: Some(time),
        detail: "why".to_owned(),
        offsets: [(1, Offset::new(2))].into(),
        has_duplicates: true,
        settings: texts(),
    };
    let topics = TopicPatterns { included: vec!["*".to_owned()], excluded: vec!["scratch-*".to_owned()] };
    let baseline = Baseline { source: "id".to_owned(), offsets: [(1, Offset::new(2))].into() };
    let status = [
        StatusStep::Acquire(Registration {
            cluster_id: "kafka".to_owned(),
            filters: 7,
            topics,
            interval_ms: 10_000,
        }),
        StatusStep::SyncPoint(time),
        StatusStep::Heartbeat { delay: "slow".to_owned() },
        StatusStep::Raise(name.clone(), ChangeKind::Trim, change),
        StatusStep::Clear(name.clone(), ChangeKind::Loss),
        StatusStep::Skip(texts()),
        StatusStep::Lose { stream: name.clone(), id, offsets: Offset::new(1)..Offset::new(3) },
        StatusStep::Promote { topics: [("other".parse().unwrap(), baseline.clone())].into(), is_all: false },
        StatusStep::Release,
        StatusStep::Reset,
        StatusStep::Resume,
        StatusStep::Cover,
        StatusStep::SetBaseline(name.clone(), baseline),
    ];
    let define = TopicStep::Define {
        existing: None,
        config: StreamConfig::default(),
        topic: TopicConfig { partitions: 1, settings: texts() },
    };
    let stamp = MirrorStamp {
        generation: time,
        follows: Some(SourceMark::default()),
        mark: SourceMark { epoch: Some(4), checksum: Some(5) },
    };
    let set = CursorUpdate::Set(CommittedOffset { offset: Offset::new(2), metadata: "state".to_owned() });
    let cursors = [("a", set), ("b", CursorUpdate::Delete), ("c", CursorUpdate::Release)]
        .map(|(name, update)| (name.parse().unwrap(), update));
    let data = vec![
        entry(Step::Claim),
        entry(Step::Topic(name.clone(), define)),
        EntryBody::Append(vec![BatchHeader { mirror: Some(Box::new(stamp)), ..header(id, 3, None) }]),
        entry(Step::Sync(vec![PartitionSync {
            stream: name.clone(),
            id,
            trim: Offset::new(1),
            cursors: cursors.into(),
        }])),
        entry(Step::Topic(name, TopicStep::Delete(StreamId::ZERO))),
        entry(Step::Topic("other".parse().unwrap(), TopicStep::Promote)),
    ];
    for (shard, bodies) in [(0, Vec::from(status.map(Step::Status).map(entry))), (1, data)] {
        let mut driver = Driver { state: ShardState::new(ShardId::new(shard)), term: 1 };
        driver.control(ControlOp::SetLevel(duramen_types::FeatureLevel::MIRRORING));
        for body in bodies {
            let head = EntryHead { time, body };
            assert_eq!(EntryHead::decode(&head.encode()).as_ref(), Ok(&head));
            driver.apply(head.body);
        }
        // The state's chain value covers the bytes of the entries.
        let bytes = GOLDEN.assert_golden(&format!("state-mirror-{shard}.bin"), &driver.state.encode());
        assert_eq!(bytes[8], 10, "the version with mirrors");
        assert_eq!(assert_resists_damage(&bytes, ShardState::decode), driver.state);
        assert_total_behind_checksums(&bytes, seal, ShardState::decode);
    }
}
