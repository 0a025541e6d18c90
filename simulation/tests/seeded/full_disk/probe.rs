//! A stream, separate from the players' streams, for which the response to every append is recorded.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use duramen_api::{AppendPayload, AppendRequest, Appended, Code, Error, NO_TIMESTAMP, ReadFrom, ReadRequest};
use duramen_node::Node;
use duramen_simulation::stream_ref;
use duramen_types::batch::{Batch, Record, normalise};
use duramen_types::{HybridTime, Offset};
use futures::future::join_all;
use parking_lot::Mutex;

async fn acknowledged(node: &Node, request: AppendRequest) -> Result<Appended, Error> {
    node.append_and_wait(request).await
}

const PROBE_STREAM: &str = "probe";
/// How long a tailing reader may take to receive the existing records.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The appends to the probe stream and their outcomes.
#[derive(Debug, Clone, Default)]
pub struct Probe {
    asked: u64,
    /// The acknowledged values with their offsets.
    acknowledged: Vec<(u64, String)>,
    /// The values whose outcome is unknown.
    uncertain: BTreeSet<String>,
}

impl Probe {
    /// Appends one record and returns the result.
    pub async fn append(&mut self, node: &Node) -> Result<(), Error> {
        let (value, request) = self.next();
        let response = acknowledged(node, request).await;
        self.note(value, response)
    }

    /// Appends `count` records concurrently and returns their results.
    pub async fn append_at_once(&mut self, node: &Node, count: usize) -> Vec<Result<(), Error>> {
        let (values, requests): (Vec<_>, Vec<_>) = (0..count).map(|_| self.next()).unzip();
        let responses = join_all(requests.into_iter().map(|request| acknowledged(node, request))).await;
        values.into_iter().zip(responses).map(|(value, response)| self.note(value, response)).collect()
    }

    fn next(&mut self) -> (String, AppendRequest) {
        self.asked += 1;
        let value = format!("{} {}", self.asked, "x".repeat(1500));
        let record = Record {
            key: None,
            value: Some(Bytes::copy_from_slice(value.as_bytes())),
            headers: Vec::new(),
            timestamp: NO_TIMESTAMP,
        };
        let request = AppendRequest::new(stream_ref(PROBE_STREAM), AppendPayload::Records(vec![record]));
        (value, request)
    }

    fn note(&mut self, value: String, response: Result<Appended, Error>) -> Result<(), Error> {
        match response {
            Ok(appended) => {
                self.acknowledged.push((appended.first.get(), value));
                Ok(())
            }
            Err(error) => {
                if error.code == Code::UnknownOutcome {
                    self.uncertain.insert(value);
                }
                Err(error)
            }
        }
    }

    /// Checks that the stream has every acknowledged record at its offset, no rejected record and no duplicate.
    pub async fn check(&self, node: &Node) -> Result<()> {
        let values = match read(node, PROBE_STREAM).await {
            // The disk filled up before the first append.
            Err(error) if is_unknown_stream(&error) && self.acknowledged.is_empty() => return Ok(()),
            values => values?,
        };
        for (offset, value) in &self.acknowledged {
            let found = values.get(usize::try_from(*offset)?);
            ensure!(
                found == Some(value),
                "{PROBE_STREAM}: at {offset} is {found:.20?}, {value:.20} was acknowledged"
            );
        }
        let acknowledged: BTreeSet<&String> = self.acknowledged.iter().map(|(_, value)| value).collect();
        let mut others = BTreeSet::new();
        for value in values.iter().filter(|value| !acknowledged.contains(value)) {
            ensure!(
                self.uncertain.contains(value),
                "{PROBE_STREAM}: {value:.20} was rejected, but is in the stream"
            );
            ensure!(others.insert(value), "{PROBE_STREAM}: {value:.20} is there twice");
        }
        ensure!(
            values.len() == acknowledged.len() + others.len(),
            "{PROBE_STREAM}: something is there twice"
        );
        Ok(())
    }
}

/// Tails the probe stream from its start.
pub struct TailingReader {
    received: Arc<Mutex<Vec<String>>>,
    task: tokio::task::JoinHandle<Result<()>>,
}

impl TailingReader {
    pub async fn start(node: &Node) -> Result<Self> {
        let mut session = node.read(request(PROBE_STREAM, true)).await?;
        let received: Arc<Mutex<Vec<String>>> = Arc::default();
        let giving = Arc::clone(&received);
        let task = tokio::spawn(async move {
            while let Some(served) = session.next().await {
                let served = served?;
                giving.lock().extend(values(served.from..served.end, served.batch)?);
            }
            Ok(())
        });
        Ok(Self { received, task })
    }

    /// Waits until the reader has received every acknowledged record. Checks the offsets, and that the reader is still running.
    pub async fn check(&self, probe: &Probe) -> Result<()> {
        let last = probe.acknowledged.last().map_or(0, |(offset, _)| *offset);
        let arrive = async {
            while self.received.lock().len() as u64 <= last && !self.task.is_finished() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let arrived = tokio::time::timeout(DELIVERY_TIMEOUT, arrive).await;
        ensure!(!self.task.is_finished(), "the follower has ended");
        arrived.with_context(|| format!("the follower stands at {}", self.received.lock().len()))?;
        let received = self.received.lock();
        for (offset, value) in &probe.acknowledged {
            let found = received.get(usize::try_from(*offset)?);
            ensure!(found == Some(value), "the follower was given {found:.20?} at {offset}, not {value:.20}");
        }
        Ok(())
    }
}

impl Drop for TailingReader {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Whether the error is a retryable `disk_full` rejection that tells the user what to do.
pub fn is_disk_full_rejection(error: &Error) -> bool {
    error.code == Code::DiskFull
        && error.code.is_retryable()
        && error.message.contains("full")
        && error.message.contains("space")
}

/// Reads all values of a stream. Unlike `observe::now`, this never writes.
pub async fn read(node: &Node, stream: &str) -> Result<Vec<String>> {
    let mut session = node.read(request(stream, false)).await?;
    let mut found = Vec::new();
    while let Some(served) = session.next().await {
        let served = served?;
        found.extend(values(served.from..served.end, served.batch)?);
    }
    Ok(found)
}

fn request(stream: &str, follow: bool) -> ReadRequest {
    ReadRequest {
        stream: stream_ref(stream),
        from: ReadFrom::Earliest,
        max_records: None,
        max_bytes: None,
        follow,
        as_of: None,
        seen: HybridTime::ZERO,
    }
}

/// Returns the values of the batch's records whose offsets are in `asked`.
fn values(asked: Range<Offset>, batch: Bytes) -> Result<Vec<String>> {
    let (base, bytes) = normalise(batch)?;
    let mut found = Vec::new();
    for record in &Batch::from_trusted(bytes)?.records(base)? {
        let record = record?;
        if asked.contains(&record.offset) {
            found.push(String::from_utf8(record.value.unwrap_or_default().to_vec())?);
        }
    }
    Ok(found)
}

fn is_unknown_stream(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Error>().is_some_and(|error| error.code == Code::UnknownStream)
}
