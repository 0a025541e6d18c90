//! A cluster client that appends to one stream through varying nodes and records every response.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use duramen_api::{AppendPayload, AppendRequest, Appended, Code, Error, NO_TIMESTAMP};
use duramen_types::batch::Record;
use duramen_types::{Acknowledgement, HybridTime, ProducerId};
use rand::Rng as _;
use rand::rngs::StdRng;
use tokio::sync::oneshot;

use super::machine::Machine;
use super::producers::Producers;
use crate::stream_ref;

/// The outcome that a client was given for a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Told {
    /// The record is committed at this offset.
    At(u64),
    /// The record will be at this offset unless the acknowledged entry is displaced.
    Provisional(u64, Appended),
    /// The append was rejected and had no effect.
    Refused,
    /// The outcome is unknown.
    Nothing,
}

/// How a client appends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Manner {
    Plain,
    /// Not idempotent, with the `local` acknowledgement level.
    Local,
    /// Idempotent. It also requests `local`, but must not be acknowledged before the commit.
    Idempotent,
}

#[derive(Debug)]
pub struct Client {
    pub stream: String,
    name: String,
    manner: Manner,
    /// How many of its appends were acknowledged.
    pub appends: u64,
    producers: Producers,
    written: u64,
    pending: Option<PendingRequest>,
    pub told: BTreeMap<String, Told>,
    /// The log's time of each record that was acknowledged at an offset.
    times: BTreeMap<String, HybridTime>,
    /// The end offset of the records that were acknowledged to this client as committed.
    pub tail: u64,
    /// The log's time of its last acknowledged append.
    pub time: HybridTime,
}

#[derive(Debug)]
struct PendingRequest {
    values: Vec<String>,
    response: PendingResponse,
}

#[derive(Debug)]
enum PendingResponse {
    Append(oneshot::Receiver<Result<Appended, Error>>),
    Producer(oneshot::Receiver<Result<ProducerId, Error>>),
    /// A request for the stream's tail, which must be at least this offset.
    Tail(u64, oneshot::Receiver<Result<u64, Error>>),
    /// The append is waiting to be sent, or to be retried by an idempotent producer.
    Unsent,
}

impl Client {
    pub fn new(number: usize, stream: &str, manner: Manner) -> Self {
        Self {
            stream: stream.to_owned(),
            name: format!("client {number}"),
            manner,
            appends: 0,
            producers: Producers::new(1),
            written: 0,
            pending: None,
            told: BTreeMap::new(),
            times: BTreeMap::new(),
            tail: 0,
            time: HybridTime::ZERO,
        }
    }

    /// A client that stands for `count` short-lived idempotent producers, each of which appends single records.
    pub fn with_producers(number: usize, stream: &str, count: usize) -> Self {
        Self { producers: Producers::new(count.max(1)), ..Self::new(number, stream, Manner::Idempotent) }
    }

    pub const fn has_short_lived_producers(&self) -> bool {
        self.producers.are_short_lived()
    }

    /// Every producer id that it was given.
    pub fn producer_ids(&self) -> &[ProducerId] {
        &self.producers.issued
    }

    /// Forgets the records that a restore of its stream to `cut` has removed. Its producers continue unaware.
    pub fn roll_back(&mut self, cut: HybridTime) -> Result<()> {
        // The old cluster may have sent a response just before it was destroyed.
        self.listen()?;
        self.producers.roll_back(cut);
        self.told.retain(|value, _| self.times.get(value).is_none_or(|time| *time <= cut));
        self.times.retain(|_, time| *time <= cut);
        (self.tail, self.time) = (0, self.times.values().copied().max().unwrap_or_default());
        for told in self.told.values_mut() {
            match told {
                Told::At(offset) => self.tail = self.tail.max(*offset + 1),
                // A restore gives up the provisional windows of the old cluster.
                Told::Provisional(..) => *told = Told::Nothing,
                Told::Refused | Told::Nothing => {}
            }
        }
        Ok(())
    }

    /// Makes the outcome of the records unknown that were acknowledged after `time`.
    pub fn doubt_after(&mut self, time: HybridTime) {
        for (value, _) in self.times.iter().filter(|(_, acknowledged)| **acknowledged > time) {
            self.told.insert(value.clone(), Told::Nothing);
        }
    }

    /// Whether the client has no request outstanding.
    pub const fn is_idle(&self) -> bool {
        self.pending.is_none()
    }

    /// Sends the client's next request to `machine`. `tail` is the highest end offset acknowledged to any client of the stream.
    pub fn ask(&mut self, machine: &Machine, tail: u64, random: &mut StdRng) {
        let Some(node) = machine.node() else { return };
        let stream = stream_ref(&self.stream);
        match &self.pending {
            Some(PendingRequest { response: PendingResponse::Unsent, .. }) => return self.append(machine),
            Some(_) => return,
            None => {}
        }
        if self.manner == Manner::Idempotent && !self.producers.choose(random) {
            let (sender, response) = oneshot::channel();
            machine.spawn(async move { drop(sender.send(node.allocate_producer().await)) });
            self.pending =
                Some(PendingRequest { values: Vec::new(), response: PendingResponse::Producer(response) });
            return;
        }
        if tail > 0 && random.random_ratio(1, 5) {
            let (sender, response) = oneshot::channel();
            machine.spawn(async move {
                let shown = node.describe_stream(&stream).await.map(|info| info.next.get());
                drop(sender.send(shown));
            });
            self.pending =
                Some(PendingRequest { values: Vec::new(), response: PendingResponse::Tail(tail, response) });
            return;
        }
        let records = if self.producers.are_short_lived() { 1 } else { random.random_range(1..4) };
        let values = (0..records).map(|_| {
            self.written += 1;
            format!("{} {}", self.name, self.written)
        });
        let values = values.collect();
        self.pending = Some(PendingRequest { values, response: PendingResponse::Unsent });
        self.append(machine);
    }

    fn append(&mut self, machine: &Machine) {
        let (Some(node), Some(pending)) = (machine.node(), &mut self.pending) else { return };
        let record = |value: &String| Record {
            key: None,
            value: Some(Bytes::copy_from_slice(value.as_bytes())),
            headers: Vec::new(),
            timestamp: NO_TIMESTAMP,
        };
        let records = pending.values.iter().map(record).collect();
        let request = AppendRequest {
            acknowledgement: (self.manner != Manner::Plain).then_some(Acknowledgement::Local),
            producer: self.producers.current(),
            ..AppendRequest::new(stream_ref(&self.stream), AppendPayload::Records(records))
        };
        let (sender, response) = oneshot::channel();
        machine.spawn(async move {
            drop(sender.send(node.append_and_wait(request).await));
        });
        pending.response = PendingResponse::Append(response);
    }

    /// Processes the response to the outstanding request, if it has arrived. Fails on a response that a correct log would never give.
    pub fn listen(&mut self) -> Result<()> {
        let Some(pending) = &mut self.pending else { return Ok(()) };
        match &mut pending.response {
            PendingResponse::Unsent => {}
            PendingResponse::Producer(response) => match response.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => {}
                Ok(Ok(id)) => {
                    self.producers.start(id);
                    self.pending = None;
                }
                Ok(Err(error)) if !error.code.is_retryable() => {
                    bail!("{}: a producer's id: {error}", self.name)
                }
                Ok(Err(_)) | Err(oneshot::error::TryRecvError::Closed) => self.pending = None,
            },
            PendingResponse::Tail(least, response) => match response.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => {}
                Ok(Ok(tail)) => {
                    ensure!(
                        tail >= *least,
                        "{} ends at {tail}, and records to {least} were acknowledged",
                        self.stream
                    );
                    self.pending = None;
                }
                Ok(Err(error)) if !error.code.is_retryable() => bail!("{}: its tail: {error}", self.stream),
                Ok(Err(_)) | Err(oneshot::error::TryRecvError::Closed) => self.pending = None,
            },
            PendingResponse::Append(response) => {
                let response = match response.try_recv() {
                    Err(oneshot::error::TryRecvError::Empty) => return Ok(()),
                    Err(oneshot::error::TryRecvError::Closed) => None,
                    Ok(response) => Some(response),
                };
                self.take(response)?;
            }
        }
        Ok(())
    }

    /// Records the outcome of an append. `None` means that the process died before responding.
    fn take(&mut self, response: Option<Result<Appended, Error>>) -> Result<()> {
        let Some(pending) = &mut self.pending else { return Ok(()) };
        let told = match response {
            Some(Ok(appended)) => {
                let count = appended.next.get() - appended.first.get();
                ensure!(
                    count == pending.values.len() as u64,
                    "{}: {count} records of {:?}",
                    self.name,
                    pending.values
                );
                for (value, offset) in pending.values.drain(..).zip(appended.first.get()..) {
                    if !appended.provisional {
                        self.times.insert(value.clone(), appended.time);
                    }
                    self.told.insert(
                        value,
                        if appended.provisional {
                            Told::Provisional(offset, appended)
                        } else {
                            Told::At(offset)
                        },
                    );
                }
                self.producers.acknowledged(u32::try_from(count)?, appended.time);
                self.appends += 1;
                if appended.provisional {
                    ensure!(self.manner == Manner::Local, "{}: acknowledged provisionally", self.name);
                } else {
                    (self.time, self.tail) = (appended.time, self.tail.max(appended.next.get()));
                }
                self.pending = None;
                return Ok(());
            }
            Some(Err(error)) if !error.code.is_retryable() => {
                let context = || format!("{}: {:?} was rejected", self.name, pending.values);
                self.producers.rejected(&error).with_context(context)?;
                self.told.extend(pending.values.drain(..).map(|value| (value, Told::Refused)));
                self.pending = None;
                return Ok(());
            }
            Some(Err(error)) if error.code != Code::UnknownOutcome => Told::Refused,
            Some(Err(_)) | None => Told::Nothing,
        };
        if self.manner == Manner::Idempotent {
            pending.response = PendingResponse::Unsent;
            return Ok(());
        }
        for value in pending.values.drain(..) {
            self.told.insert(value, told);
        }
        self.pending = None;
        Ok(())
    }
}
