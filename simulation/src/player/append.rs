//! Random appends: conditional or not, with or without the fencing token, and from idempotent producers.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use duramen_api::{AppendPayload, AppendRequest, Appended, Code, Error, NO_TIMESTAMP};
use duramen_node::Node;
use duramen_types::batch::Record;
use duramen_types::{FencingToken, Offset, Producer, ProducerId};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::{PendingChange, Player, TOKENS, stream_ref};
use crate::appends::{AcceptedBatch, AppendOutcome, Attempt, ProducerState};
use crate::observe::with_retries;
use crate::{Seen, Stream};

/// How many of a player's most recent producer ids are in use.
const ACTIVE_PRODUCERS: usize = 3;

/// An idempotent producer's append that is retried until it is acknowledged.
#[derive(Debug, Clone)]
pub(super) struct UnackedAppend {
    request: AppendRequest,
    /// The offset that its first record must get.
    base: u64,
    to: Stream,
    /// Whether it has been sent before.
    again: bool,
    /// Whether the batch is in the stream. Only meaningful while no change is pending.
    pub made: bool,
}

impl UnackedAppend {
    pub fn is_applied(&self, seen: Option<&Seen>) -> bool {
        seen == Some(&self.to.seen())
    }
}

impl Player {
    pub(super) async fn append(
        &mut self,
        node: &Node,
        name: &str,
        mut stream: Stream,
        random: &mut StdRng,
    ) -> Result<bool> {
        if self.producers.is_empty() && random.random_bool(0.4) {
            return self.allocate_producer(node).await;
        }
        let attempt = self.attempt(&stream, random);
        let (mut request, values) = self.request(name, &attempt);
        request.acknowledgement = self.acknowledgements.choose(random).copied().flatten();
        match (stream.judge(&attempt), attempt.producer) {
            (AppendOutcome::Appended, None) => {
                let base = stream.tail();
                stream.append(None, values);
                let append = async { acknowledged(node, request).await };
                let Some(appended) = self.change(node, name, Some(stream), append).await? else {
                    return Ok(false);
                };
                check_offsets(&appended, base, attempt.records)?;
                ensure!(!appended.duplicate, "an append without a producer was called a duplicate");
                self.count("appended");
                Ok(true)
            }
            (AppendOutcome::Appended, producer) => {
                let base = stream.tail();
                stream.append(producer, values);
                let tracked = self.streams.get_mut(name).expect("the stream is this player's");
                tracked.unacked =
                    Some(UnackedAppend { request, base, to: stream, again: false, made: false });
                self.send_unacked(node, name).await
            }
            (outcome, _) => {
                let responded = append_without_effect(node, request, &attempt, &outcome).await?;
                if responded {
                    self.count(outcome.to_string());
                }
                Ok(responded)
            }
        }
    }

    /// Sends the stream's unacknowledged append, for the first time or as a retry.
    pub(super) async fn send_unacked(&mut self, node: &Node, name: &str) -> Result<bool> {
        let stream = self.streams.get_mut(name).expect("the stream is this player's");
        let unacked = stream.unacked.as_mut().context("nothing is owed")?;
        let UnackedAppend { request, base, to, again, made } = unacked.clone();
        unacked.again = true;
        let known = stream.pending.is_none();
        if known && !made {
            stream.pending = Some(PendingChange { to: Some(to), after: node.latest_time(), response: None });
        }
        let producer = request.producer.context("it is a producer's")?;
        match acknowledged(node, request).await {
            Ok(appended) => {
                stream.unacked = None;
                stream.made(node.latest_time());
                stream.record_ack_time(producer.id, appended.time);
                let records = appended.next.get().saturating_sub(appended.first.get());
                check_offsets(&appended, base, u32::try_from(records)?)?;
                ensure!(
                    !known || appended.duplicate == made,
                    "of a batch whose presence is {made}, duplicate: {}",
                    appended.duplicate
                );
                self.count(match (again, known, appended.duplicate) {
                    (false, ..) => "appended by a producer",
                    (true, false, false) => "asked again at once, not there",
                    (true, false, true) => "asked again at once, there",
                    (true, true, false) => "asked again later, not there",
                    (true, true, true) => "asked again later, there",
                });
                Ok(true)
            }
            Err(error) if error.code == Code::UnknownOutcome => {
                if let Some(pending) = &mut stream.pending {
                    pending.response = Some(error);
                }
                Ok(false)
            }
            Err(error) if error.code.is_retryable() => {
                // This rejection doesn't resolve the outcome of an earlier attempt.
                if known {
                    stream.pending = None;
                }
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Resends the oldest and the newest retained batch of each producer. Each must get its original response, regardless of the stream's
    /// fencing token. No stream changes.
    pub async fn check_remembered(&mut self, node: &Node) -> Result<()> {
        let mut repeated = Vec::new();
        for (name, stream) in self.streams() {
            for (id, ProducerState { epoch, batches }) in &stream.producers {
                let ends = batches.iter().take(1).chain(batches.iter().skip(1).next_back());
                repeated.extend(ends.map(|batch| (name.to_owned(), *id, *epoch, *batch)));
            }
        }
        for (name, id, epoch, batch) in repeated {
            let producer = Producer { id: ProducerId::new(id), epoch, sequence: batch.sequence };
            let attempt =
                Attempt { records: batch.records, token: None, producer: Some(producer), match_offset: None };
            let (request, _) = self.request(&name, &attempt);
            let appended = with_retries(|| acknowledged(node, request.clone())).await;
            let appended = appended.with_context(|| format!("stream {name}: {attempt:?} again"))?;
            check_duplicate(&appended, &batch).with_context(|| format!("stream {name}, {attempt:?}"))?;
        }
        Ok(())
    }

    pub(super) async fn allocate_producer(&mut self, node: &Node) -> Result<bool> {
        match node.allocate_producer().await {
            Ok(id) => {
                ensure!(self.producers().all(|earlier| earlier != id), "producer id {id} was issued twice");
                self.producers.push((id, node.latest_time()));
                Ok(true)
            }
            Err(error) if error.code.is_retryable() => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Generates a random append. Most are valid, but every kind of rejection occurs.
    fn attempt(&self, stream: &Stream, random: &mut StdRng) -> Attempt {
        let mut attempt = Attempt {
            records: random.random_range(1..40),
            token: stream.token.clone(),
            producer: None,
            match_offset: None,
        };
        match random.random_range(0..20) {
            0 => attempt.token = None,
            1 => attempt.token = TOKENS.choose(random).map(|token| (*token).to_owned()),
            _ => {}
        }
        let tail = stream.tail();
        match random.random_range(0..20) {
            0..5 => attempt.match_offset = Some(tail),
            5 => attempt.match_offset = Some(tail + 1),
            6 => attempt.match_offset = tail.checked_sub(1),
            7 => attempt.match_offset = Some(1 << 40),
            _ => {}
        }
        let in_use = self.producers.len().saturating_sub(ACTIVE_PRODUCERS);
        if random.random_bool(0.6)
            && let Some((id, _)) = self.producers.get(in_use..).and_then(|in_use| in_use.choose(random))
        {
            assign_producer(&mut attempt, *id, stream.producers.get(&id.get()), random);
        }
        attempt
    }

    pub(super) fn request(&mut self, name: &str, attempt: &Attempt) -> (AppendRequest, Vec<String>) {
        let values: Vec<String> = (0..attempt.records)
            .map(|_| {
                self.written += 1;
                // Compressible values of varying length, so that segments have several blocks.
                format!("{name} {} {}", self.written, "x".repeat((self.written % 700) as usize))
            })
            .collect();
        let record = |value: &String| Record {
            key: None,
            value: Some(Bytes::copy_from_slice(value.as_bytes())),
            headers: Vec::new(),
            timestamp: NO_TIMESTAMP,
        };
        let token = |token: &String| FencingToken::parse(token).expect("a valid token");
        let request = AppendRequest {
            match_offset: attempt.match_offset.map(Offset::new),
            fencing_token: attempt.token.as_ref().map(token),
            producer: attempt.producer,
            ..AppendRequest::new(
                stream_ref(name),
                AppendPayload::Records(values.iter().map(record).collect()),
            )
        };
        (request, values)
    }
}

/// Assigns the append to an idempotent producer, with a valid or invalid epoch and sequence.
fn assign_producer(
    attempt: &mut Attempt,
    id: ProducerId,
    known: Option<&ProducerState>,
    random: &mut StdRng,
) {
    let Some(known) = known else {
        let sequence = if random.random_bool(0.1) { random.random_range(1..50) } else { 0 };
        attempt.producer = Some(Producer { id, epoch: random.random_range(0..3), sequence });
        return;
    };
    let epoch = known.epoch;
    let next = known.next_sequence();
    let (epoch, sequence) = match random.random_range(0..100) {
        0..12 => {
            let batch = known.batches.choose(random).expect("a known producer has a batch");
            // With one more record, the batch is no longer a duplicate.
            attempt.records = batch.records + u32::from(random.random_bool(0.2));
            (epoch, batch.sequence)
        }
        12..16 => (epoch, next + random.random_range(1..5)),
        // The first batch, which the stream may no longer retain.
        16..18 => (epoch, 0),
        18..22 => (epoch.saturating_sub(1), if random.random_bool(0.5) { next } else { 0 }),
        22..28 => (epoch + random.random_range(1..3), 0),
        28..31 => (epoch + 1, next),
        _ => (epoch, next),
    };
    attempt.producer = Some(Producer { id, epoch, sequence });
}

pub(super) async fn acknowledged(node: &Node, request: AppendRequest) -> Result<Appended, Error> {
    node.append_and_wait(request).await
}

/// Sends an append that must not change the stream. Returns whether it got a definite response.
async fn append_without_effect(
    node: &Node,
    request: AppendRequest,
    attempt: &Attempt,
    outcome: &AppendOutcome,
) -> Result<bool> {
    match (acknowledged(node, request).await, outcome) {
        (Ok(appended), AppendOutcome::Duplicate(first)) => {
            check_duplicate(&appended, first).with_context(|| format!("{attempt:?}"))?;
        }
        (Err(error), AppendOutcome::Refused(rejection)) if *rejection == (&error).into() => {}
        (Err(error), _) if error.code.is_retryable() => return Ok(false),
        (response, _) => bail!("{attempt:?} should be {outcome:?}, but returned {response:?}"),
    }
    Ok(true)
}

fn check_offsets(appended: &Appended, base: u64, records: u32) -> Result<()> {
    let first = appended.first.get();
    let next = appended.next.get();
    ensure!(first == base, "an append at {base} was acknowledged at {first}");
    ensure!(next == base + u64::from(records), "{records} records from {base} are said to end at {next}");
    Ok(())
}

fn check_duplicate(appended: &Appended, first: &AcceptedBatch) -> Result<()> {
    ensure!(appended.duplicate, "it is in the stream twice: {appended:?}, and at first {first:?}");
    check_offsets(appended, first.base, first.records)?;
    let same = first.time.is_none_or(|time| time == appended.time);
    ensure!(same, "it was acknowledged with another time: {appended:?}, at first {first:?}");
    Ok(())
}
