//! Tests of the pipeline's rules against a stream that loses responses, rejects batches and appends delayed copies.

use std::collections::VecDeque;
use std::time::Duration;

use duramen_proto::v1;
use duramen_types::ProducerId;
use duramen_types::batch::{self, BatchBuilder, Codec, Limits, Record};
use proptest::prelude::*;
use tokio::sync::oneshot;

use super::buffer::{Collected, Waiter};
use super::pipeline::{AfterFailure, Done, Pipeline};
use crate::tests::fake::FakeLog;
use crate::{Appended, Error, ErrorCode};

/// The next event on the simulated connection.
#[derive(Debug, Clone, Copy)]
enum Event {
    Answer,
    /// A retryable rejection without effect.
    Busy,
    /// A permanent rejection without effect, caused by this record of the batch.
    Refused {
        record: u32,
    },
    /// A timeout. The batch is appended immediately if `appended` is set, and otherwise later or never.
    TimedOut {
        appended: bool,
    },
    /// The session breaks. This many of the batches in flight are appended immediately, and the others later or never.
    Broken {
        appended: usize,
    },
    /// The oldest delayed copy arrives.
    Late,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        6 => Just(Event::Answer),
        1 => Just(Event::Busy),
        1 => (0_u32..4).prop_map(|record| Event::Refused { record }),
        1 => any::<bool>().prop_map(|appended| Event::TimedOut { appended }),
        2 => (0_usize..5).prop_map(|appended| Event::Broken { appended }),
        2 => Just(Event::Late),
    ]
}

struct World {
    pipeline: Pipeline,
    log: FakeLog,
    wire: VecDeque<(u64, bytes::Bytes)>,
    late: VecDeque<bytes::Bytes>,
    allocated: u64,
}

type Fate = oneshot::Receiver<Result<Appended, Error>>;

impl World {
    /// Queues `count` records, in batches of one, or of three in halting mode.
    fn new(idempotent: bool, after: AfterFailure, max_in_flight: usize, count: u64) -> (Self, Vec<Fate>) {
        let patience = Duration::from_secs(3600);
        let mut pipeline = Pipeline::new(idempotent, Codec::None, max_in_flight, patience, after);
        let mut fates = Vec::new();
        let values: Vec<u64> = (0..count).collect();
        let together = if after == AfterFailure::Halt { 3 } else { 1 };
        for (batch, number) in values.chunks(together).zip(1..) {
            let mut records = BatchBuilder::new(Limits::default());
            let mut waiters = Vec::new();
            for value in batch {
                let (sender, fate) = oneshot::channel();
                fates.push(fate);
                waiters.push(Waiter::new(records.count(), 1, sender));
                let record = Record { value: Some(value.to_string().into()), ..Record::default() };
                records.push_record(&record).unwrap();
            }
            pipeline.push(Collected { number, records, waiters, room: None });
        }
        let (log, wire, late) = (FakeLog::default(), VecDeque::new(), VecDeque::new());
        (Self { pipeline, log, wire, late, allocated: 0 }, fates)
    }

    fn tell(done: impl IntoIterator<Item = Done>) {
        done.into_iter().for_each(Done::tell);
    }

    fn apply(&mut self, batch: bytes::Bytes) -> Result<Appended, Error> {
        let batch = batch::validate(batch, &Limits::default()).unwrap();
        let appended = self.log.append(batch);
        let ack = |(first_offset, next_offset, duplicate)| v1::AppendAck {
            first_offset,
            next_offset,
            duplicate,
            ..v1::AppendAck::default()
        };
        appended.map(|appended| ack(appended).into()).map_err(Error::from_node)
    }

    fn answer(&mut self, number: u64, result: Result<Appended, Error>) {
        Self::tell(self.pipeline.answered(number, result, Duration::ZERO).expect("answers come in order"));
    }

    fn step(&mut self, event: Event) {
        if self.pipeline.needs_producer() {
            self.allocated += 1;
            self.pipeline.set_producer(ProducerId::new(self.allocated));
        }
        if let Some((_, failed)) = self.pipeline.resume() {
            Self::tell(failed);
        }
        while let Some(sent) = self.pipeline.send(Duration::ZERO) {
            match sent {
                Ok(sent) => self.wire.push_back(sent),
                Err(failed) => Self::tell([failed]),
            }
        }
        let code = |code| Err(Error::from_node(v1::Error::from_code(code, "by the test")));
        if let Event::Late = event {
            if let Some(copy) = self.late.pop_front() {
                let _ = self.apply(copy);
            }
            return;
        }
        if let Event::Broken { appended } = event {
            let wire = std::mem::take(&mut self.wire);
            for (at, (_, batch)) in wire.into_iter().enumerate() {
                if at < appended {
                    let _ = self.apply(batch);
                } else {
                    self.late.push_back(batch);
                }
            }
            Self::tell(self.pipeline.disconnected(true, "broken by the test"));
            return;
        }
        let Some((number, batch)) = self.wire.pop_front() else { return };
        let result = match event {
            Event::Busy => code(ErrorCode::ResourceExhausted),
            Event::Refused { record } => {
                let error = v1::Error::from_code(ErrorCode::RecordTooLarge, "by the test");
                Err(Error::from_node(v1::Error { record: Some(record), ..error }))
            }
            Event::TimedOut { appended } => {
                if appended {
                    let _ = self.apply(batch);
                } else {
                    self.late.push_back(batch);
                }
                code(ErrorCode::UnknownOutcome)
            }
            Event::Answer | Event::Broken { .. } | Event::Late => self.apply(batch),
        };
        self.answer(number, result);
    }
}

/// Runs the events and then lets every remaining batch succeed. Returns the values in the stream and each record's outcome.
fn run(
    idempotent: bool,
    after: AfterFailure,
    max: usize,
    events: &[Event],
) -> (Vec<u64>, Vec<Result<Appended, Error>>) {
    const COUNT: u64 = 20;
    let (mut world, fates) = World::new(idempotent, after, max, COUNT);
    for event in events {
        world.step(*event);
    }
    let mut steps = 0;
    while !world.pipeline.is_empty() {
        world.step(Event::Answer);
        steps += 1;
        assert!(steps < 1000, "it must come to an end; the oldest is {:?}", world.pipeline.oldest());
    }
    while !world.late.is_empty() {
        world.step(Event::Late);
    }
    let fates = fates.into_iter().map(|mut fate| fate.try_recv().expect("every batch is told its fate"));
    (world.log.values(), fates.collect())
}

fn check(values: &[u64], fates: &[Result<Appended, Error>]) -> Result<(), TestCaseError> {
    for (n, fate) in (0_u64..).zip(fates) {
        let at: Vec<usize> = (0..values.len()).filter(|at| values[*at] == n).collect();
        prop_assert!(at.len() <= 1, "{} is there {} times in {:?}", n, at.len(), values);
        match fate {
            Ok(appended) => {
                let offset = usize::try_from(appended.offsets.start.get()).unwrap();
                prop_assert_eq!(at, vec![offset], "{} was acknowledged", n);
            }
            Err(error) if !error.may_have_had_effect() => {
                prop_assert!(at.is_empty(), "{} had no effect, it was said: {}", n, error);
            }
            Err(_) => {}
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn idempotent_batches_are_appended_at_most_once_and_in_order(
        max in 1_usize..8,
        events in proptest::collection::vec(event(), 0..80),
    ) {
        let (values, fates) = run(true, AfterFailure::GoOn, max, &events);
        check(&values, &fates)?;
        prop_assert!(values.is_sorted(), "out of order: {:?}", values);
    }

    #[test]
    fn batches_without_a_stamp_are_never_sent_where_they_might_be_there_already(
        max in 1_usize..8,
        events in proptest::collection::vec(event(), 0..80),
    ) {
        let (values, fates) = run(false, AfterFailure::GoOn, max, &events);
        check(&values, &fates)?;
    }

    #[test]
    fn nothing_is_appended_behind_a_failure_where_that_is_asked_for_and_all_before_it_is(
        max in 1_usize..8,
        events in proptest::collection::vec(event(), 0..80),
    ) {
        let (values, fates) = run(true, AfterFailure::Halt, max, &events);
        check(&values, &fates)?;
        prop_assert!(values.is_sorted(), "out of order: {:?}", values);
        let failed = fates.iter().position(Result::is_err).unwrap_or(fates.len());
        let is_unknown = matches!(fates.get(failed), Some(Err(error)) if error.may_have_had_effect());
        if !is_unknown {
            prop_assert_eq!(values, (0..u64::try_from(failed).unwrap()).collect::<Vec<_>>());
        }
    }
}

#[test]
fn without_final_refusals_every_idempotent_batch_is_appended() {
    use Event::{Answer, Broken, Busy, Late, TimedOut};
    let events = [
        Answer,
        Broken { appended: 2 },
        Answer,
        Busy,
        Broken { appended: 0 },
        TimedOut { appended: true },
        Late,
    ];
    let (values, fates) = run(true, AfterFailure::GoOn, 5, &events.repeat(5));
    assert!(fates.iter().all(Result::is_ok), "{fates:?}");
    assert_eq!(values, (0..20).collect::<Vec<u64>>());
}

#[test]
fn giving_up_tells_what_was_sent_from_what_was_not() {
    let (mut world, mut fates) = World::new(true, AfterFailure::GoOn, 2, 4);
    world.step(Event::Broken { appended: 1 });
    let error = Error::Unreachable { endpoint: "http://x".into(), reason: "refused".into() };
    World::tell(world.pipeline.give_up(&error));
    let told: Vec<bool> =
        fates.iter_mut().map(|fate| fate.try_recv().unwrap().unwrap_err().may_have_had_effect()).collect();
    assert_eq!(told, [true, true, false, false]);
    assert!(world.pipeline.is_empty());
    assert_eq!(world.log.tail, 1);
}
