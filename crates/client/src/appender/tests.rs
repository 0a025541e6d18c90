//! Tests of the pipeline's rules against a stream that loses responses, rejects batches and appends delayed copies.

use std::collections::VecDeque;
use std::time::Duration;

use duramen_proto::v1;
use duramen_types::ProducerId;
use duramen_types::batch::{self, BatchBuilder, Codec, Limits, Record};
use proptest::prelude::*;
use tokio::sync::oneshot;

use super::batch::CompletedBatch;
use super::buffer::{SealedBatch, Waiter};
use super::pipeline::{AfterFailure, Pipeline};
use crate::tests::fake::FakeLog;
use crate::{Appended, Error, ErrorCode};

/// The next event on the simulated connection.
#[derive(Debug, Clone, Copy)]
enum Event {
    Respond,
    /// A retryable rejection without effect.
    Busy,
    /// A permanent rejection without effect, caused by this record of the batch.
    Rejected {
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
    /// A proxy rejects a batch that was sent alone. An earlier copy of the batch may have passed another proxy.
    TooLarge,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        6 => Just(Event::Respond),
        1 => Just(Event::Busy),
        1 => (0_u32..4).prop_map(|record| Event::Rejected { record }),
        1 => any::<bool>().prop_map(|appended| Event::TimedOut { appended }),
        2 => (0_usize..5).prop_map(|appended| Event::Broken { appended }),
        2 => Just(Event::Late),
        4 => Just(Event::TooLarge),
    ]
}

struct Model {
    pipeline: Pipeline,
    log: FakeLog,
    wire: VecDeque<(u64, bytes::Bytes)>,
    late: VecDeque<bytes::Bytes>,
    allocated: u64,
}

type AckReceiver = oneshot::Receiver<Result<Appended, Error>>;

impl Model {
    /// Queues `count` records, in batches of three.
    fn new(
        idempotent: bool,
        after: AfterFailure,
        max_in_flight: usize,
        count: u64,
    ) -> (Self, Vec<AckReceiver>) {
        let retry_for = Duration::from_secs(3600);
        let mut pipeline = Pipeline::new(idempotent, Codec::None, max_in_flight, retry_for, after);
        let mut outcomes = Vec::new();
        let values: Vec<u64> = (0..count).collect();
        for (batch, number) in values.chunks(3).zip(1..) {
            let mut records = BatchBuilder::new(Limits::default());
            let mut waiters = Vec::new();
            for value in batch {
                let (sender, outcome) = oneshot::channel();
                outcomes.push(outcome);
                waiters.push(Waiter::new(records.count(), 1, sender));
                let record = Record { value: Some(value.to_string().into()), ..Record::default() };
                records.push_record(&record).unwrap();
            }
            pipeline.push(SealedBatch { number, records, waiters, permit: None });
        }
        let log = FakeLog::default();
        let wire = VecDeque::new();
        let late = VecDeque::new();
        (Self { pipeline, log, wire, late, allocated: 0 }, outcomes)
    }

    fn notify(done: impl IntoIterator<Item = CompletedBatch>) {
        done.into_iter().for_each(CompletedBatch::notify);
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

    fn respond(&mut self, number: u64, result: Result<Appended, Error>) {
        Self::notify(
            self.pipeline.on_response(number, result, Duration::ZERO).expect("responses arrive in order"),
        );
    }

    fn step(&mut self, event: Event) {
        if self.pipeline.needs_producer() {
            self.allocated += 1;
            self.pipeline.set_producer(ProducerId::new(self.allocated));
        }
        if let Some((_, failed)) = self.pipeline.resume() {
            Self::notify(failed);
        }
        let is_unary = matches!(event, Event::TooLarge);
        while (!is_unary || self.wire.is_empty())
            && let Some(sent) = self.pipeline.send(Duration::ZERO)
        {
            match sent {
                Ok(sent) => self.wire.push_back(sent),
                Err(failed) => Self::notify([failed]),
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
            Self::notify(self.pipeline.disconnected(true, "broken by the test"));
            return;
        }
        let Some((number, batch)) = self.wire.pop_front() else { return };
        let result = match event {
            Event::TooLarge if self.wire.is_empty() => {
                if self.pipeline.split_in_flight() {
                    return;
                }
                Err(Error::proxy_limit())
            }
            Event::Busy => code(ErrorCode::ResourceExhausted),
            Event::Rejected { record } => {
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
            Event::Respond | Event::Broken { .. } | Event::Late | Event::TooLarge => self.apply(batch),
        };
        self.respond(number, result);
    }
}

/// Runs the events and then lets every remaining batch succeed. Returns the values in the stream and each record's outcome.
fn run(
    idempotent: bool,
    after: AfterFailure,
    max: usize,
    events: &[Event],
) -> (Vec<u64>, Vec<Result<Appended, Error>>) {
    const COUNT: u64 = 60;
    let (mut model, outcomes) = Model::new(idempotent, after, max, COUNT);
    for event in events {
        model.step(*event);
    }
    let mut steps = 0;
    while !model.pipeline.is_empty() {
        model.step(Event::Respond);
        steps += 1;
        assert!(steps < 1000, "it must come to an end; the oldest is {:?}", model.pipeline.oldest());
    }
    while !model.late.is_empty() {
        model.step(Event::Late);
    }
    let outcomes =
        outcomes.into_iter().map(|mut outcome| outcome.try_recv().expect("every batch is told its fate"));
    (model.log.values(), outcomes.collect())
}

fn check(values: &[u64], outcomes: &[Result<Appended, Error>]) -> Result<(), TestCaseError> {
    for (n, outcome) in (0_u64..).zip(outcomes) {
        let at: Vec<usize> = (0..values.len()).filter(|at| values[*at] == n).collect();
        prop_assert!(at.len() <= 1, "{} is there {} times in {:?}", n, at.len(), values);
        match outcome {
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
    fn idempotent_batches_are_appended_at_most_once_in_order(
        max in 1_usize..8,
        events in proptest::collection::vec(event(), 0..80),
    ) {
        let (values, outcomes) = run(true, AfterFailure::Continue, max, &events);
        check(&values, &outcomes)?;
        prop_assert!(values.is_sorted(), "out of order: {:?}", values);
    }

    #[test]
    fn non_idempotent_batches_are_never_duplicated(
        max in 1_usize..8,
        events in proptest::collection::vec(event(), 0..80),
    ) {
        let (values, outcomes) = run(false, AfterFailure::Continue, max, &events);
        check(&values, &outcomes)?;
    }

    #[test]
    fn halting_appends_exactly_the_records_before_a_failure(
        max in 1_usize..8,
        events in proptest::collection::vec(event(), 0..80),
    ) {
        let (values, outcomes) = run(true, AfterFailure::Halt, max, &events);
        check(&values, &outcomes)?;
        prop_assert!(values.is_sorted(), "out of order: {:?}", values);
        let failed = outcomes.iter().position(Result::is_err).unwrap_or(outcomes.len());
        let is_unknown = matches!(outcomes.get(failed), Some(Err(error)) if error.may_have_had_effect());
        if !is_unknown {
            prop_assert_eq!(values, (0..u64::try_from(failed).unwrap()).collect::<Vec<_>>());
        }
    }
}

#[test]
fn idempotent_batches_survive_all_transient_faults() {
    use Event::{Broken, Busy, Late, Respond, TimedOut};
    let events = [
        Respond,
        Broken { appended: 2 },
        Respond,
        Busy,
        Broken { appended: 0 },
        TimedOut { appended: true },
        Late,
    ];
    let (values, outcomes) = run(true, AfterFailure::Continue, 5, &events.repeat(5));
    assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
    assert_eq!(values, (0..60).collect::<Vec<u64>>());
}

#[test]
fn give_up_reports_unknown_outcome_only_for_sent_batches() {
    let (mut model, mut outcomes) = Model::new(true, AfterFailure::Continue, 2, 12);
    model.step(Event::Broken { appended: 1 });
    let error = Error::Unreachable { endpoint: "http://x".into(), reason: "refused".into() };
    Model::notify(model.pipeline.give_up(&error));
    let had_effect: Vec<bool> = outcomes
        .iter_mut()
        .step_by(3)
        .map(|outcome| outcome.try_recv().unwrap().unwrap_err().may_have_had_effect())
        .collect();
    assert_eq!(had_effect, [true, true, false, false]);
    assert!(model.pipeline.is_empty());
    assert_eq!(model.log.tail, 3);
}

#[test]
fn queued_batch_with_a_delayed_copy_stays_in_doubt() {
    use Event::{Broken, Busy, Respond, TimedOut, TooLarge};
    let events = [
        Broken { appended: 2 },
        Respond,
        Busy,
        Respond,
        TimedOut { appended: false },
        Respond,
        Broken { appended: 0 },
        TooLarge,
    ];
    let (values, outcomes) = run(true, AfterFailure::Halt, 5, &events);
    check(&values, &outcomes).unwrap();
}
