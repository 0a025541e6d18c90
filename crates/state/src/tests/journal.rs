use std::time::Duration;

use duramen_types::{ControlOp, EntryBody, FeatureLevel, Offset, StreamConfig, StreamEventKind as Kind};

use super::{Driver, header};
use crate::{Change, Event, MAX_JOURNAL_EVENTS};

#[test]
fn journal_records_only_effective_changes_by_clients() {
    for (mut driver, expected) in
        [(Driver::new(), vec![]), (Driver::with_journal(), vec![Kind::Deleted, Kind::Trimmed, Kind::Created])]
    {
        let stream = driver.create("s");
        driver.append(header(stream, 9));
        for op in [
            ControlOp::ConfigureStream {
                stream,
                expected: StreamConfig::default(),
                config: StreamConfig::default(),
            },
            ControlOp::RetentionTrim { stream, to: Offset::new(2) },
            ControlOp::TrimStream { stream, to: Offset::new(2) },
            ControlOp::TrimStream { stream, to: Offset::new(3) },
            ControlOp::DeleteStream { stream },
        ] {
            driver.control(op).unwrap();
        }
        assert_eq!(driver.state.journal().events().map(Event::kind).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn frequent_trims_are_merged_for_an_hour() {
    let mut driver = Driver::with_journal();
    let stream = driver.create("s");
    driver.append(header(stream, 100));
    for to in 1..=70 {
        let op = ControlOp::TrimStream { stream, to: Offset::new(to) };
        driver.apply_at(driver.state.time().after(Duration::from_secs(60)), EntryBody::Control(op));
    }
    let trims = driver.state.journal().events().filter_map(|event| match event.change {
        Change::Trimmed { from, .. } => Some(from.get()..event.first.get()),
        _ => None,
    });
    assert_eq!(trims.collect::<Vec<_>>(), [68..70, 7..68, 6..7, 5..6, 4..5, 3..4, 2..3, 1..2, 0..1]);
}

#[test]
fn constant_trims_of_many_streams_evict_nothing_at_level_3() {
    for (level, evicts) in [(FeatureLevel::STREAM_RESTORE, true), (FeatureLevel::TOPIC_RECOVERY, false)] {
        let mut driver = Driver::with_journal();
        driver.control(ControlOp::SetLevel(level)).unwrap();
        let streams = Vec::from_iter((0..200).map(|number| driver.create(&number.to_string())));
        streams.iter().for_each(|stream| _ = driver.append(header(*stream, 100)));
        for to in (1..=10).map(Offset::new) {
            for &stream in &streams {
                driver.control(ControlOp::TrimStream { stream, to }).unwrap();
            }
        }
        assert_eq!(driver.state.journal().evicted().is_some(), evicts, "level {level}");
    }
}

#[test]
fn full_journal_remembers_the_time_of_the_evicted_event() {
    let mut driver = Driver::with_journal();
    driver.create("first");
    let first = driver.state.time();
    for number in 0..MAX_JOURNAL_EVENTS {
        assert_eq!(driver.state.journal().evicted(), None);
        driver.create(&number.to_string());
    }
    let journal = driver.state.journal();
    assert_eq!((journal.evicted(), journal.events().count()), (Some(first), MAX_JOURNAL_EVENTS));
}
