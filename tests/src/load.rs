//! A load generator, and checks that a node kept the records that it acknowledged.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

/// Writers that append numbered records sequentially. Each writer has its own stream and thread.
#[derive(Debug)]
pub struct Load {
    stop: Arc<AtomicBool>,
    writers: Vec<(Arc<AtomicU64>, JoinHandle<Written>)>,
}

/// The results of one writer.
#[derive(Debug, Clone, Default)]
pub struct Written {
    pub stream: String,
    /// The numbers of the records that were acknowledged.
    pub acknowledged: BTreeSet<u64>,
    /// The number of the next record. Every lower number was sent exactly once.
    pub next: u64,
    /// The number of appends that got an error response.
    pub rejected: u64,
}

impl Load {
    /// Starts a writer for each pair of stream and acknowledgement level. The writers run until [`Load::stop`] or until the node is
    /// unreachable.
    ///
    /// Each record has about `bytes` bytes. An unacknowledged record is not retried, because it may have been stored.
    pub fn start(url: &str, streams: &[(&str, &str)], bytes: usize) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let writers = streams.iter().map(|(stream, ack)| {
            let url = format!("{url}/v1/tenants/default/streams/{stream}/records?ack={ack}");
            let stop = Arc::clone(&stop);
            let stream = (*stream).to_owned();
            let acknowledged = Arc::new(AtomicU64::new(0));
            let count = Arc::clone(&acknowledged);
            let write = move || {
                let agent = agent();
                let mut written = Written { stream, ..Written::default() };
                while !stop.load(Ordering::Relaxed) {
                    let value = format!("{} {}", written.next, "x".repeat(bytes));
                    let number = written.next;
                    written.next += 1;
                    match agent.post(&url).send(value) {
                        Ok(answer) if answer.status() == 200 => {
                            written.acknowledged.insert(number);
                            count.fetch_add(1, Ordering::Relaxed);
                        }
                        Ok(_) => written.rejected += 1,
                        Err(_) => break,
                    }
                }
                written
            };
            (acknowledged, std::thread::spawn(write))
        });
        let writers = writers.collect();
        Self { stop, writers }
    }

    /// Returns the number of records acknowledged so far, for each stream.
    pub fn acknowledged(&self) -> Vec<u64> {
        self.writers.iter().map(|(acknowledged, _)| acknowledged.load(Ordering::Relaxed)).collect()
    }

    /// Stops the writers, and waits until each in-flight append has completed or failed.
    pub fn stop(self) -> Result<Vec<Written>> {
        self.stop.store(true, Ordering::Relaxed);
        let ended = self.writers.into_iter().map(|(_, writer)| writer.join());
        ended.map(|written| written.map_err(|_| anyhow::anyhow!("a writer panicked"))).collect()
    }
}

impl Written {
    /// Checks that `found` contains every acknowledged record, in order, without duplicates and without records that were never sent.
    /// Returns the number of records.
    pub fn check(&self, found: &[u64]) -> Result<usize> {
        let stream = &self.stream;
        ensure!(
            found.windows(2).all(|pair| pair[0] < pair[1]),
            "{stream}: a record is there twice or out of order: {found:?}"
        );
        let there: BTreeSet<u64> = found.iter().copied().collect();
        let lost: Vec<_> = self.acknowledged.difference(&there).collect();
        ensure!(lost.is_empty(), "{stream}: {lost:?} were acknowledged and are gone");
        ensure!(
            there.last().is_none_or(|last| *last < self.next),
            "{stream} has what nobody sent: {found:?}"
        );
        Ok(there.len())
    }

    /// Runs [`Self::check`] on the records that the node at `url` serves.
    pub fn check_node(&self, url: &str) -> Result<usize> {
        self.check(&numbers(url, &self.stream)?)
    }
}

/// Reads a stream that a [`Load`] appended to, and returns the record numbers. The result is empty if the stream does not exist.
pub fn numbers(url: &str, stream: &str) -> Result<Vec<u64>> {
    let agent = agent();
    let mut numbers = Vec::new();
    loop {
        let from = numbers.len();
        let url = format!("{url}/v1/tenants/default/streams/{stream}/records?from={from}&limit=100");
        let mut answer = agent.get(&url).call()?;
        let body = answer.body_mut().with_config().limit(64 << 20).read_to_string()?;
        if from == 0 && answer.status() == 404 {
            return Ok(numbers);
        }
        let read: Value = serde_json::from_str(&body)?;
        let records = read["records"].as_array().with_context(|| format!("{stream}: {body}"))?;
        if records.is_empty() {
            return Ok(numbers);
        }
        for record in records {
            numbers.push(number_of(record)?);
        }
    }
}

/// Extracts the number from the JSON form of a record that a [`Load`] appended.
pub fn number_of(record: &Value) -> Result<u64> {
    let number = record["value"].as_str().and_then(|value| value.split(' ').next());
    Ok(number.with_context(|| format!("a record has its number: {record}"))?.parse()?)
}

/// Returns an HTTP client that times out after a minute and treats no status code as an error.
pub fn agent() -> ureq::Agent {
    let agent = ureq::Agent::config_builder().http_status_as_error(false);
    agent.timeout_global(Some(Duration::from_secs(60))).build().new_agent()
}
