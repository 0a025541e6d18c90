use super::Decision::{Respond, Retry};
use super::*;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

const fn records(enough: u64, until: u64) -> Decision {
    Decision::Wait(Cause::Records { enough }, ms(until))
}

const fn archive(until: u64) -> Decision {
    Decision::Wait(Cause::Archive, ms(until))
}

/// The inputs of one pass. Times are in milliseconds.
#[derive(Clone, Copy)]
struct Pass {
    max_wait: u64,
    min_bytes: usize,
    long_pause: Option<u64>,
    partitions: Partitions,
    enough: u64,
    /// The times before and after the attempt.
    times: [u64; 2],
    /// The response that an attempt would fill.
    attempt: Attempt,
}

impl Pass {
    fn run(self) -> Decision {
        let limits = Limits::new(ms(self.max_wait), self.min_bytes, self.long_pause.map(ms));
        let plan = limits.plan(self.partitions, self.enough, ms(self.times[0]));
        decide(&plan, plan.should_attempt().then_some(self.attempt), ms(self.times[1]))
    }

    const fn at(self, time: u64) -> Self {
        Self { times: [time; 2], ..self }
    }

    const fn with(self, attempt: Attempt) -> Self {
        Self { attempt, ..self }
    }
}

#[test]
fn fetch_responds_retries_or_waits_as_the_table_says() {
    let partitions = Partitions { appended: 1000, ..Partitions::default() };
    let local = |bytes| Attempt { bytes, ..Attempt::default() };
    let cold = |bytes, cold_bytes| Attempt { cold_bytes, is_cold: true, has_more: true, ..local(bytes) };
    let gap = |bytes| Attempt { has_found_gap: true, ..local(bytes) };
    let failed = |attempt| Attempt { has_error: true, has_more: true, ..attempt };

    let idle = Pass {
        max_wait: 500,
        min_bytes: 100,
        long_pause: None,
        partitions,
        enough: 0,
        times: [0; 2],
        attempt: local(0),
    };
    let empty = Pass { partitions: Partitions { is_empty: true, ..partitions }, ..idle };
    let unknown = Pass { partitions: Partitions { has_error: true, ..partitions }, ..idle };
    let redirected = Pass { partitions: Partitions { has_read_replica: true, ..partitions }, ..idle };
    let held_back = Pass { partitions: Partitions { is_held_back: true, ..partitions }, ..idle };
    let short = Pass { enough: 1001, ..idle };
    let patient = Pass { long_pause: Some(2000), ..idle };
    let very_patient = Pass { long_pause: Some(60_000), ..idle };

    let table = [
        // New records
        ("no records", idle, records(1100, 500)),
        ("too few bytes", idle.with(local(99)), records(1001, 500)),
        ("min_bytes", idle.with(local(100)), Respond),
        ("min_bytes is 0", Pass { min_bytes: 0, ..idle }, Respond),
        ("full response", idle.with(Attempt { has_more: true, ..local(1) }), Respond),
        ("open transaction", held_back.with(local(99)), records(0, 500)),
        ("too few appends for an attempt", short.with(local(100)), records(1001, 500)),
        ("enough appends for an attempt", Pass { enough: 1000, ..idle }.with(local(100)), Respond),
        // Responses that are due
        ("before max_wait", idle.at(499), records(1100, 500)),
        ("at max_wait", idle.at(500), Respond),
        ("at max_wait with too few appends", short.at(500), Respond),
        ("max_wait passes during the attempt", Pass { times: [499, 501], ..idle }, records(1100, 500)),
        ("excessive max_wait", Pass { max_wait: 900_000, ..idle }, records(1100, 300_000)),
        ("no partitions", empty, Respond),
        ("unknown partition", unknown, Respond),
        ("read replica", redirected, Respond),
        // Gaps
        ("gap", idle.with(gap(0)), Retry),
        ("gap after max_wait", idle.with(gap(0)).at(4999), Retry),
        ("gap at the read timeout", Pass { times: [4999, 5000], ..idle }.with(gap(0)), Respond),
        ("gap and records", idle.with(gap(100)), Respond),
        ("gap and an unknown partition", unknown.with(failed(gap(0))), Retry),
        ("gap and a cold partition", idle.with(Attempt { has_found_gap: true, ..cold(0, 0) }), Retry),
        // Archived records
        ("cold", idle.with(cold(0, 0)), archive(5000)),
        ("cold after max_wait", idle.with(cold(0, 0)).at(4999), archive(5000)),
        ("cold at the read timeout", idle.with(cold(0, 0)).at(5000), Respond),
        ("cold with a long max_wait", Pass { max_wait: 9000, ..idle }.with(cold(0, 0)), archive(9000)),
        ("cold and a read replica", redirected.with(cold(0, 0)), archive(5000)),
        ("cold and a failed read", idle.with(failed(cold(0, 0))), Respond),
        ("cold and local records", idle.with(cold(1, 0)), Respond),
        ("archived records", idle.with(cold(1, 1)), Respond),
        // A connection that has paused
        ("patient and cold", patient.with(cold(0, 0)), archive(2000)),
        ("patient with local records", patient.with(cold(100, 0)).at(1999), archive(2000)),
        ("patient with archived records", patient.with(cold(100, 1)), Respond),
        ("patient without a cold partition", patient.with(local(100)), Respond),
        ("patient with a failed read", patient.with(failed(cold(100, 0))), Respond),
        ("patience ends with local records", patient.with(cold(100, 0)).at(2000), Respond),
        ("patience ends without records", patient.with(cold(0, 0)).at(2000), archive(5000)),
        (
            "patience ends during the attempt",
            Pass { times: [0, 6000], ..patient }.with(cold(0, 0)),
            archive(2000),
        ),
        ("patience is at most the read timeout", very_patient.with(cold(100, 0)), archive(5000)),
    ];
    for (name, pass, expected) in table {
        assert_eq!(pass.run(), expected, "{name}");
    }
}

#[test]
fn request_with_a_failed_partition_is_not_patient() {
    let limits = Limits::new(ms(500), 1, Some(ms(2000)));
    let is_patient =
        |has_error| limits.plan(Partitions { has_error, ..Partitions::default() }, 0, ms(0)).is_patient;
    assert_eq!([false, true].map(is_patient), [true, false]);
}
