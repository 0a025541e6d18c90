//! Applies random operations to a node and to the model.

mod append;
mod operations;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use duramen_api::{AppendPayload, AppendRequest, Code, Error, NO_TIMESTAMP, StreamRef};
use duramen_node::Node;
use duramen_types::batch::Record;
use duramen_types::{Acknowledgement, HybridTime, ProducerId, StreamName, TenantName};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

use self::append::UnackedAppend;
use crate::{Log, Past, Seen, Stream, observe};

const CURSORS: [&str; 3] = ["billing", "späte Leser", "audit"];
const TOKENS: [&str; 3] = ["lease 7", "Schlüssel", "x"];

/// Builds a request that appends one record with the `local` acknowledgement level.
pub fn local_append(stream: &str, value: impl Into<Bytes>) -> AppendRequest {
    let record = Record { value: Some(value.into()), timestamp: NO_TIMESTAMP, ..Record::default() };
    let request = AppendRequest::new(stream_ref(stream), AppendPayload::Records(vec![record]));
    AppendRequest { acknowledgement: Some(Acknowledgement::Local), ..request }
}

pub fn stream_ref(name: &str) -> StreamRef {
    StreamRef {
        tenant: TenantName::parse("default").expect("a valid name"),
        name: StreamName::parse(name).expect("a valid name"),
    }
}

/// Applies operations one at a time to the streams that it owns, and tracks what the node must contain.
///
/// An operation that gets no response may or may not have taken effect. Its stream is left alone until [`Player::check`] has determined
/// which. The exception is an idempotent producer's append, which is retried until it gets a response.
#[derive(Debug, Clone)]
pub struct Player {
    streams: BTreeMap<String, TrackedStream>,
    acknowledgements: Vec<Option<Acknowledgement>>,
    /// The allocated producer ids, each with the time by which it was allocated.
    producers: Vec<(ProducerId, HybridTime)>,
    written: u64,
    played: u64,
    outcomes: BTreeMap<String, u64>,
    history: DefaultHasher,
}

#[derive(Debug, Clone, Default)]
struct TrackedStream {
    now: Option<Stream>,
    pending: Option<PendingChange>,
    unacked: Option<UnackedAppend>,
    past: Past,
}

/// A requested change with an unknown outcome, and the node's latest time before the request.
#[derive(Debug, Clone)]
struct PendingChange {
    to: Option<Stream>,
    after: HybridTime,
    /// The `UnknownOutcome` error, if the node returned one.
    response: Option<Error>,
}

impl Player {
    /// Creates a player that owns the streams in `names`. Each append uses one of `acknowledgements`.
    pub fn new(names: &[&str], acknowledgements: &[Option<Acknowledgement>]) -> Self {
        let streams = names.iter().map(|name| ((*name).to_owned(), TrackedStream::default())).collect();
        Self {
            streams,
            acknowledgements: acknowledgements.to_vec(),
            producers: Vec::new(),
            written: 0,
            played: 0,
            outcomes: BTreeMap::new(),
            history: DefaultHasher::new(),
        }
    }

    /// How many operations were acknowledged.
    pub const fn played(&self) -> u64 {
        self.played
    }

    /// Returns a hash of every operation's stream, timing and outcome.
    pub fn history(&self) -> u64 {
        self.history.finish()
    }

    /// Returns the existing streams that have no change pending.
    pub fn streams(&self) -> impl Iterator<Item = (&str, &Stream)> {
        let certain = self.streams.iter().filter(|(_, stream)| stream.pending.is_none());
        certain.filter_map(|(name, stream)| stream.now.as_ref().map(|stream| (name.as_str(), stream)))
    }

    /// Returns how often each append outcome occurred: rejections by error code, duplicates, and retries after a missing response, by
    /// whether the first attempt had taken effect.
    pub fn outcomes(&self) -> impl Iterator<Item = (&str, u64)> {
        self.outcomes.iter().map(|(outcome, count)| (outcome.as_str(), *count))
    }

    fn count(&mut self, outcome: impl Into<String>) {
        *self.outcomes.entry(outcome.into()).or_default() += 1;
    }

    /// Returns the allocated ids of idempotent producers.
    pub fn producers(&self) -> impl Iterator<Item = ProducerId> {
        self.producers.iter().map(|(id, _)| *id)
    }

    pub fn names(&self) -> impl Iterator<Item = String> {
        self.streams.keys().cloned()
    }

    /// Returns the node's error for an operation whose outcome is still unknown.
    pub fn uncertain(&self) -> Option<&Error> {
        self.streams.values().find_map(|stream| stream.pending.as_ref()?.response.as_ref())
    }

    /// Applies one random operation and returns whether it was acknowledged. Fails on a response that a correct log would never give.
    pub async fn play(&mut self, node: &Node, random: &mut StdRng) -> Result<bool> {
        let open = |stream: &TrackedStream| stream.pending.is_none() || stream.unacked.is_some();
        let open = self.streams.iter().filter(|(_, stream)| open(stream));
        let Some((name, tracked)) = open.choose(random) else { return Ok(false) };
        let name = name.clone();
        let unacked = tracked.unacked.is_some();
        let stream = if unacked { None } else { tracked.now.clone() };
        (&name, node.latest_time()).hash(&mut self.history);
        let played = match stream {
            Some(stream) => self.play_on(node, &name, stream, random).await,
            None if unacked => self.send_unacked(node, &name).await,
            None => self.create(node, &name).await,
        };
        (played.as_ref().ok(), node.latest_time()).hash(&mut self.history);
        self.played += u64::from(matches!(played, Ok(true)));
        played.with_context(|| format!("stream {name}"))
    }

    async fn play_on(
        &mut self,
        node: &Node,
        name: &str,
        stream: Stream,
        random: &mut StdRng,
    ) -> Result<bool> {
        match random.random_range(0..100) {
            0..60 => self.append(node, name, stream, random).await,
            60..65 => self.set_token(node, name, stream, random).await,
            65..74 => self.trim(node, name, stream, random).await,
            74..84 => self.commit_cursor(node, name, stream, random).await,
            84..88 => self.configure(node, name, stream, random).await,
            88..91 => self.conflict(node, name).await,
            91..95 => self.allocate_producer(node).await,
            _ => self.delete(node, name).await,
        }
    }

    /// Runs `operation`, which should change the stream to `to`. Returns `None` if it had no effect or its outcome is unknown.
    async fn change<T>(
        &mut self,
        node: &Node,
        name: &str,
        to: Option<Stream>,
        operation: impl Future<Output = duramen_api::Result<T>>,
    ) -> Result<Option<T>> {
        let stream = self.streams.get_mut(name).expect("the stream is this player's");
        stream.pending = Some(PendingChange { to, after: node.latest_time(), response: None });
        match operation.await {
            Ok(response) => {
                stream.made(node.latest_time());
                Ok(Some(response))
            }
            Err(error) if error.code == Code::UnknownOutcome => {
                stream.pending =
                    stream.pending.take().map(|pending| PendingChange { response: Some(error), ..pending });
                Ok(None)
            }
            Err(error) => {
                stream.pending = None;
                if error.code.is_retryable() { Ok(None) } else { Err(error.into()) }
            }
        }
    }

    /// Compares the node's contents with the model, and resolves the operations whose outcome was unknown. None of those operations may
    /// still be in flight, which is the case after a restart.
    pub async fn check(&mut self, node: &Node) -> Result<()> {
        let found = observe::now(node).await?;
        self.learn(&found, node.latest_time())?;
        self.check_remembered(node).await
    }

    /// Like [`Player::check`], but uses the contents `found`, which were observed no later than `by`.
    pub fn learn(&mut self, found: &Log, by: HybridTime) -> Result<()> {
        for (name, stream) in &mut self.streams {
            let seen = found.get(name);
            if let Some(unacked) = stream.unacked.as_mut().filter(|_| stream.pending.is_some()) {
                unacked.made = unacked.is_applied(seen);
            }
            let expected = stream.now.as_ref().map(Stream::seen);
            let possible = stream.pending.as_ref().map(|pending| pending.to.as_ref().map(Stream::seen));
            if possible.as_ref().is_some_and(|possible| possible.as_ref() == seen) {
                let was_made = true;
                stream.resolve(by, was_made);
            } else if expected.as_ref() == seen {
                let was_made = false;
                stream.resolve(by, was_made);
            } else {
                let seen = summarise(seen);
                let expected = summarise(expected.as_ref());
                let possible = possible.map(|possible| summarise(possible.as_ref()));
                anyhow::bail!("stream {name} is {seen}, it should be {expected} (or {possible:?})");
            }
        }
        Ok(())
    }

    /// Compares the node's `as_of` reads at `time` with the model.
    pub async fn check_as_of(&self, node: &Node, time: HybridTime) -> Result<()> {
        let found = observe::as_of(node, time, self.names()).await?;
        for (name, stream) in &self.streams {
            let possible = stream.past.at(time);
            let values = found.get(name);
            let fits =
                possible.iter().any(|stream| stream.map(Stream::readable) == values.map(Vec::as_slice));
            ensure!(
                fits || stream.may_be_changing(time),
                "stream {name} as of {time} has {:?} records, it should be one of {:?}",
                values.map(Vec::len),
                possible
                    .iter()
                    .map(|stream| summarise(stream.map(Stream::seen).as_ref()))
                    .collect::<Vec<_>>()
            );
        }
        Ok(())
    }

    /// Compares a log that was restored to `time` with the model.
    pub fn check_restored(&self, log: &Log, time: HybridTime) -> Result<()> {
        for (name, stream) in &self.streams {
            let possible = stream.past.at(time);
            let seen = log.get(name);
            ensure!(
                possible.iter().any(|stream| is_seen(*stream, seen)) || stream.may_be_changing(time),
                "stream {name} restored to {time} is {}, it should be one of {:?}",
                summarise(seen),
                possible
                    .iter()
                    .map(|stream| summarise(stream.map(Stream::seen).as_ref()))
                    .collect::<Vec<_>>()
            );
        }
        Ok(())
    }

    /// Returns a player that continues on a log that was restored to `time` and contains `found`. It omits the streams that may have been
    /// changing at that time.
    #[must_use]
    pub fn at(&self, time: HybridTime, found: &Log) -> Self {
        let mut streams = BTreeMap::new();
        for (name, stream) in self.streams.iter().filter(|(_, stream)| !stream.may_be_changing(time)) {
            let possible = stream.past.at(time);
            if let Some(now) = possible.into_iter().find(|stream| is_seen(*stream, found.get(name))) {
                let mut past = Past::default();
                past.push(HybridTime::ZERO, time, now);
                streams.insert(
                    name.clone(),
                    TrackedStream { now: now.cloned(), past, ..TrackedStream::default() },
                );
            }
        }
        let given = self.producers.iter().filter(|(_, by)| *by <= time).copied();
        let written = self.written;
        Self { streams, producers: given.collect(), written, ..Self::new(&[], &self.acknowledgements) }
    }

    /// Picks the time of a random past change.
    pub fn some_instant(&self, random: &mut StdRng) -> Option<HybridTime> {
        self.streams.values().flat_map(|stream| stream.past.instants()).choose(random)
    }
}

impl TrackedStream {
    /// Whether the pending change may have happened by `time`.
    fn may_be_changing(&self, time: HybridTime) -> bool {
        self.pending.as_ref().is_some_and(|pending| pending.after < time)
    }

    /// Records the time in the acknowledgement of a producer's latest batch.
    fn record_ack_time(&mut self, producer: ProducerId, time: HybridTime) {
        for stream in [self.now.as_mut(), self.past.latest_mut()].into_iter().flatten() {
            let known = stream.producers.get_mut(&producer.get());
            if let Some(batch) = known.and_then(|known| known.batches.last_mut()) {
                batch.time = Some(time);
            }
        }
    }

    /// Resolves the pending change, if there is one: either it happened by `by`, or it never happened.
    fn resolve(&mut self, by: HybridTime, was_made: bool) {
        if was_made { self.made(by) } else { self.pending = None }
    }

    fn made(&mut self, by: HybridTime) {
        if let Some(PendingChange { to, after, .. }) = self.pending.take() {
            self.now = to;
            self.past.push(after, by, self.now.as_ref());
        }
    }
}

fn is_seen(stream: Option<&Stream>, seen: Option<&Seen>) -> bool {
    stream.map(Stream::seen).as_ref() == seen
}

/// Summarises a stream for a failure message, without listing its values.
fn summarise(seen: Option<&Seen>) -> String {
    match seen {
        None => "absent".to_owned(),
        Some(seen) => {
            let last = seen.values.last().map(|value| value.chars().take(20).collect::<String>());
            let Seen { first, next, retention_bytes, cursors, token, .. } = seen;
            format!(
                "{first}..{next} ending {last:?}, retention {retention_bytes:?}, cursors {cursors:?}, token {token:?}"
            )
        }
    }
}
