use duramen_golden::{Golden, golden};
use duramen_types::compaction::{CompactionOp, ImageSummary, Mark, Setback};
use duramen_types::kafka::{KafkaOp, TopicConfig};
use duramen_types::{
    FeatureLevel, RescuePolicy, RestoreMode, RestoreOp, RestoreSpec, RetentionPolicy, Revert,
};

use super::*;

const GOLDEN: Golden = golden!();

/// A compacted topic with ten records.
struct Source {
    driver: Driver,
    stream: StreamId,
    version: HybridTime,
    heads: Vec<u8>,
}

fn topic() -> TopicConfig {
    let settings = [("cleanup.policy", "compact"), (TopicConfig::COMPACTION, "true")];
    TopicConfig {
        partitions: 1,
        settings: settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
    }
}

impl Source {
    fn new() -> Self {
        let mut driver = Driver::new();
        driver.control(ControlOp::SetLevel(FeatureLevel::COMPACTION)).unwrap();
        let stream = StreamId::new(driver.state.end().get());
        let create = KafkaOp::CreateTopic {
            tenant: tenant("default"),
            name: stream_name("s"),
            config: StreamConfig::default(),
            topic: topic(),
        };
        driver.control(create.into()).unwrap();
        let version = driver.state.time();
        driver.append(header(stream, 10));
        Self { driver, stream, version, heads: Vec::new() }
    }

    fn accepts(&mut self, op: CompactionOp) -> bool {
        let head = EntryHead { time: self.version, body: EntryBody::Control(ControlOp::Compaction(op)) };
        assert_eq!(EntryHead::decode(&head.encode()).as_ref(), Ok(&head));
        self.heads.extend(head.encode());
        self.driver.apply(head.body).control.unwrap().is_ok()
    }

    /// Begins an image, and writes `written` of its offsets.
    fn begin(&mut self, previous: Option<StreamId>, end: u64, written: u32) -> Option<StreamId> {
        let Self { stream, version, .. } = *self;
        let image = StreamId::new(self.driver.state.end().get());
        let is_accepted = self.accepts(CompactionOp::Begin {
            stream,
            version,
            previous,
            first: Offset::ZERO,
            end: Offset::new(end),
        });
        self.driver.append(BatchHeader { is_image: true, ..header(image, written) });
        is_accepted.then_some(image)
    }

    fn finish(&mut self, image: StreamId) -> bool {
        let summary = ImageSummary {
            first: Offset::ZERO,
            log_time: self.version,
            whole_entries_end: Offset::new(4),
            kept_tombstone_bytes: 6,
            source_bytes: 50,
            records: 3,
            removed_records: 2,
            keys: Default::default(),
        };
        let marks = vec![Mark { end: Offset::new(1), finished: self.version, tombstone_bytes: 4 }];
        self.accepts(CompactionOp::Finish { stream: self.stream, image, summary, marks, tombstone_bytes: 7 })
    }

    /// Reverts the stream to the offsets from `first` to `end`.
    fn revert(&mut self, first: u64, end: u64, undoes_trims: bool) {
        let mut piece = self.driver.state.pieces(self.stream)[0].starting_at(Offset::new(first));
        piece.end = Offset::new(end);
        let template = restores::spec(RestoreMode::Replace, Some(self.stream));
        let mut spec = RestoreSpec {
            source: self.stream,
            base: piece.start,
            first: piece.start,
            end: piece.end,
            ..template
        };
        spec.extension.is_instant = true;
        spec.extension.pieces = vec![piece];
        spec.extension.revert = Some(Revert { undoes_trims });
        self.stream = StreamId::new(self.driver.state.end().get());
        let begin = RestoreOp::Begin { spec: Box::new(spec), cursors: Default::default() };
        for op in [begin, RestoreOp::Finish(self.stream)] {
            self.driver.control(ControlOp::Restore(op)).unwrap();
        }
        let state = &self.driver.state;
        assert_eq!(ShardState::decode(&state.encode()).as_ref(), Ok(state));
    }

    fn trim(&mut self, to: u64) {
        self.driver.control(ControlOp::TrimStream { stream: self.stream, to: Offset::new(to) }).unwrap();
    }
}

#[test]
fn only_the_latest_complete_image_can_finish() {
    let mut source = Source::new();
    let overtaken = source.begin(None, 5, 5).unwrap();
    let image = source.begin(None, 5, 4).unwrap();
    assert!(!source.finish(overtaken) && !source.finish(image));
    source.driver.append(header(image, 1));
    assert!(source.finish(image));
    for (previous, end) in [(None, 6), (Some(image), 4), (Some(image), 10)] {
        assert_eq!(source.begin(previous, end, 1), None, "{previous:?} {end}");
    }
}

#[test]
fn undone_pass_stores_its_batches_whatever_it_has_read() {
    let mut source = Source::new();
    let image = source.begin(None, 5, 5).unwrap();
    assert!(source.finish(image));
    let undone = source.begin(Some(CompactionOp::UNDONE), 6, 6).unwrap();
    assert_eq!(source.driver.state.stream(undone).unwrap().next, Offset::new(6));
}

#[test]
fn change_of_settings_ends_a_pass() {
    let mut source = Source::new();
    let image = source.begin(None, 5, 5).unwrap();
    let Source { stream, version, .. } = source;
    let config = StreamConfig::default();
    source
        .driver
        .control(
            KafkaOp::ConfigureTopic { stream, version, expected: config.clone(), config, topic: topic() }
                .into(),
        )
        .unwrap();
    assert!(!source.finish(image));
}

#[test]
fn images_follow_the_trims_and_the_deletion_of_their_source() {
    let mut source = Source::new();
    let image = source.begin(None, 5, 5).unwrap();
    source.trim(2);
    assert!(source.finish(image));
    assert_eq!(source.driver.state.stream(image).unwrap().trimmed, Offset::new(2));
    source.begin(Some(image), 8, 1).unwrap();
    source.trim(5);
    assert_eq!(source.driver.state.stream(image), None);
    source.driver.control(ControlOp::DeleteStream { stream: source.stream }).unwrap();
    assert_eq!(source.driver.state.streams().len(), 0);
}

#[test]
fn rescued_records_neither_overwrite_keys_nor_expire() {
    let Source { mut driver, stream, version, .. } = Source::new();
    let config = StreamConfig {
        rescue: Some(RescuePolicy::Append),
        retention: RetentionPolicy { age_seconds: Some(60), bytes: None },
        ..StreamConfig::default()
    };
    let expected = StreamConfig::default();
    // The policy decides, even while compaction is switched off.
    let mut topic = topic();
    topic.settings.remove(TopicConfig::COMPACTION);
    driver.control(KafkaOp::ConfigureTopic { stream, version, expected, config, topic }.into()).unwrap();
    let outcome = restores::rescue(&mut driver, stream, 100);
    let (id, rescued) = driver.state.find(&tenant("default"), &stream_name("s~rescued")).unwrap();
    assert_eq!(outcome, BatchOutcome::Rescued { stream: id, base: Offset::ZERO });
    assert_eq!(rescued.config, StreamConfig::default());
}

#[test]
fn operations_and_state_match_golden_files() {
    let mut source = Source::new();
    let Source { stream, version, .. } = source;
    let image = source.begin(None, 5, 5).unwrap();
    assert!(source.finish(image));
    for setback in [
        None,
        Some(Setback::Stalled("no space".to_owned())),
        Some(Setback::Postponed { time: version, appended_bytes: 150 }),
    ] {
        assert!(source.accepts(CompactionOp::Abandon { stream, version, setback }));
    }
    source.begin(Some(image), 8, 1).unwrap();
    source.driver.state.compaction.copied_gaps.insert(stream, Offset::new(2));
    GOLDEN.assert_golden("compaction-heads.bin", &source.heads);
    let bytes = GOLDEN.assert_golden("state-compaction.bin", &source.driver.state.encode());
    assert_eq!(ShardState::decode(&bytes), Ok(source.driver.state));
}

#[test]
fn revert_keeps_ages_and_last_append_from_level_4() {
    for (level, undoes_trims, expected) in [(3, false, [0, 0]), (4, false, [1, 4]), (4, true, [0, 0])] {
        let mut source = Source::new();
        source.driver.control(ControlOp::SetLevel(FeatureLevel::new(level))).unwrap();
        let image = source.begin(None, 5, 5).unwrap();
        assert!(source.finish(image));
        let passes = [source.version, source.driver.state.time()];
        let last_append = source.driver.state.stream(source.stream).unwrap().last_append;
        source.trim(undoes_trims.into());
        for end in [8, 4] {
            source.revert(0, end, undoes_trims);
        }
        let state = &source.driver.state;
        assert_eq!(passes.map(|time| state.end_of_kept_records_at(source.stream, time).get()), expected);
        assert_eq!(state.stream(source.stream).unwrap().last_append == last_append, level == 4);
        if !state.record_ages.is_empty() {
            GOLDEN.assert_golden("state-record-ages.bin", &state.encode());
        }
        source.trim(4);
        assert!(source.driver.state.record_ages.is_empty());
    }
}
