//! Random operations on a node and on the model.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use duramen_api::{AppendPayload, AppendRequest, Code, RestoreRequest, StreamRestore};
use duramen_node::Node;
use duramen_simulation::stream_ref;
use duramen_types::batch::Record;
use duramen_types::{HybridTime, Offset, RestoreMode, RestoreState, StreamConfig};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{Rng as _, SeedableRng as _};

use super::WINDOW;
use super::moments::{COMPACTED, Moment, Stream, Streams};
use crate::topics::kafka::enter;

pub struct Operator {
    random: StdRng,
    pub streams: Streams,
    /// The oldest moment is the first one.
    pub past: Vec<Moment>,
    /// The running restore, and the stream that it makes.
    running: Option<(StreamRestore, &'static str, Stream)>,
    pub outcomes: BTreeMap<String, u32>,
}

impl Operator {
    pub fn new(seed: u64) -> Self {
        let random = StdRng::seed_from_u64(!seed);
        Self { random, streams: Streams::new(), past: Vec::new(), running: None, outcomes: BTreeMap::new() }
    }

    /// Returns the later moments.
    pub fn return_to(&mut self, moment: Moment) -> Vec<Moment> {
        self.streams = moment.streams;
        self.running = None;
        self.past.extract_if(.., |later| later.located.time > moment.located.time).collect()
    }

    pub async fn write(&mut self, node: &Node) -> Result<()> {
        let random = &mut self.random;
        let name = *["events", COMPACTED].choose(random).context("a name")?;
        if !self.streams.contains_key(name) {
            if !self.streams.is_empty() && random.random() {
                return Ok(());
            }
            let settings = [("cleanup.policy", "compact"), ("max.compaction.lag.ms", "20")];
            let settings =
                settings.iter().filter(|_| name == COMPACTED).map(|&(key, value)| (key.into(), value.into()));
            enter(node)
                .await?
                .create_topic(&stream_ref(name), Some(1), settings.collect(), StreamConfig::default())
                .await?;
        }
        let stream = self
            .streams
            .entry(name)
            .or_insert_with(|| Stream { version: random.random(), ..Stream::default() });
        // The values are large enough for the WAL to purge them, and for their segments to be thinned.
        let records = Vec::from_iter((0..random.random_range(1..4)).map(|_| {
            let mut value = vec![0_u8; 1500];
            random.fill(&mut value[..]);
            Record {
                key: Some(vec![random.random_range(0..3)].into()),
                value: Some(value.into()),
                timestamp: 1,
                ..Record::default()
            }
        }));
        let mut request = AppendRequest::new(stream_ref(name), AppendPayload::Records(records.clone()));
        request.match_offset = Some(Offset::new(stream.tail));
        node.append_and_wait(request).await?;
        stream.records.extend((stream.tail..).zip(records.iter().cloned()));
        stream.tail += records.len() as u64;
        if random.random() {
            node.archive_flush().await?;
        }
        Ok(())
    }

    /// It may trim or delete a stream.
    pub async fn remove(&mut self, node: &Node) -> Result<()> {
        let (&name, stream) = self.streams.iter_mut().choose(&mut self.random).context("a stream")?;
        match self.random.random_range(0..6) {
            0 => {
                node.delete_stream(&stream_ref(name)).await?;
                self.streams.remove(name);
            }
            1..4 => {
                stream.first = self.random.random_range(stream.first..=stream.tail);
                node.trim_stream(&stream_ref(name), Offset::new(stream.first)).await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Tries random restores until the node accepts one.
    pub async fn begin_restore(&mut self, node: &Node, now: HybridTime) -> Result<()> {
        for _ in 0..3 {
            let random = &mut self.random;
            let candidates = if random.random() { &self.past[..self.past.len().min(2)] } else { &self.past };
            let moment = candidates.choose(random).context("a moment")?;
            let (&name, then) = moment.streams.iter().choose(random).context("a stream")?;
            let live = self.streams.get(name);
            let (mode, result) = match (live, random.random_range(0..7)) {
                (None, _) => (RestoreMode::Undelete, then.clone()),
                (Some(_), 0) => (RestoreMode::Replace, then.clone()),
                (Some(live), 1..4) => {
                    (RestoreMode::Untrim, Stream { first: live.first.min(then.first), ..live.clone() })
                }
                (Some(live), _) => (
                    RestoreMode::Revert,
                    Stream { first: live.first.max(then.first), tail: live.tail + 1, ..then.clone() },
                ),
            };
            let mut request = RestoreRequest::new(stream_ref(name));
            request.mode = Some(mode);
            request.as_of = Some(moment.located.time);
            request.rate = (mode != RestoreMode::Revert && random.random_ratio(1, 12)).then_some(u64::MAX);
            let may_be_rejected = live.is_some_and(|live| match mode {
                RestoreMode::Untrim => live.version != then.version || live.first <= then.first,
                RestoreMode::Revert => live.version != then.version,
                _ => false,
            });
            let plan = match enter(node).await?.restore_topic(&request).await {
                Err(error) if error.code == Code::InvalidArgument && may_be_rejected => continue,
                Err(error) if error.code == Code::NotCovered && moment.located.time < now.before(WINDOW) => {
                    continue;
                }
                started => started.with_context(|| format!("{request:?}"))?,
            };
            eprintln!("{now}: {mode} of {name} as of {}, instant: {}", moment.located.time, plan.instant);
            if let Some(live) = live.filter(|_| mode == RestoreMode::Revert) {
                let is_known = |(offset, record)| live.records.get(offset) == Some(record);
                ensure!(
                    result.records.iter().all(is_known),
                    "a revert reuses an offset, or brings a record back"
                );
            }
            self.running = Some((plan.plan.restore, name, Stream { version: random.random(), ..result }));
            // The hold of a copy lapses while its node is down for weeks.
            return if plan.instant { Ok(()) } else { self.finish_restore(node, now).await };
        }
        Ok(())
    }

    pub async fn finish_restore(&mut self, node: &Node, now: HybridTime) -> Result<()> {
        let Some((begun, name, result)) = self.running.take() else { return Ok(()) };
        for attempt in 1..200 {
            let restore = node.stream_restore(&begun.stream, begun.id).await?;
            let outcome = match restore.state {
                RestoreState::Finished => {
                    self.streams.insert(name, result);
                    restore.mode.to_string()
                }
                RestoreState::Cancelled if restore.as_of < now.before(WINDOW) => restore.state.to_string(),
                _ => {
                    tokio::time::sleep(Duration::from_millis(attempt)).await;
                    continue;
                }
            };
            *self.outcomes.entry(outcome).or_default() += 1;
            return Ok(());
        }
        bail!("a restore doesn't end: {:?}", node.stream_restore(&begun.stream, begun.id).await?)
    }
}
