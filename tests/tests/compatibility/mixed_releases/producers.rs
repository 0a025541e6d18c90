//! Idempotent producers that keep appending while nodes restart, and send each request to the next node in turn.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use duramen_tests::{Deadline, Written, agent};
use serde_json::Value;

use super::TIMEOUT_SECONDS;

/// Limits the load, which shares its CPU with the nodes.
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);
/// Enough requests to go through each node twice.
const ACKS_PER_PROGRESS_CHECK: u64 = 6;

/// When a producer asks for an id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdPolicy {
    /// Only at the start.
    KeepOne,
    /// Every few records.
    Renew,
}

#[derive(Debug, Default)]
struct Progress {
    stop: AtomicBool,
    acknowledged: AtomicU64,
}

/// A thread that appends numbered records to one stream. It stops when this handle is dropped.
#[derive(Debug)]
pub struct Producer {
    progress: Arc<Progress>,
    thread: Option<JoinHandle<Result<Written>>>,
}

impl Producer {
    pub fn start(urls: Vec<String>, stream: &str, ids: IdPolicy) -> Self {
        let progress = Arc::new(Progress::default());
        let shared = Arc::clone(&progress);
        let stream = stream.to_owned();
        let thread = std::thread::spawn(move || {
            let written = produce(Nodes { agent: agent(), urls }, &stream, ids, &shared);
            written.inspect_err(|error| eprintln!("the producer of {stream} failed: {error:#}"))
        });
        Self { progress, thread: Some(thread) }
    }

    /// Waits until several more records are acknowledged.
    pub fn wait_for_progress(&self) -> Result<()> {
        let acknowledged = || self.progress.acknowledged.load(Ordering::Relaxed);
        let has_failed = || self.thread.as_ref().is_none_or(JoinHandle::is_finished);
        let goal = acknowledged() + ACKS_PER_PROGRESS_CHECK;
        Deadline::after_secs(TIMEOUT_SECONDS).wait(|| {
            ensure!(
                acknowledged() >= goal || has_failed(),
                "{} of {goal} records are acknowledged",
                acknowledged()
            );
            Ok(())
        })?;
        ensure!(!has_failed(), "a producer failed: see the test's output");
        Ok(())
    }

    pub fn stop(mut self) -> Result<Written> {
        let thread = self.thread.take().context("it runs until now")?;
        drop(self);
        thread.join().map_err(|_| anyhow!("a producer panicked"))?
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        self.progress.stop.store(true, Ordering::Relaxed);
    }
}

fn produce(mut nodes: Nodes, stream: &str, ids: IdPolicy, progress: &Progress) -> Result<Written> {
    let mut written = Written { stream: stream.to_owned(), ..Written::default() };
    while !progress.stop.load(Ordering::Relaxed) {
        let allocated = nodes.post("/v1/producers", "")?;
        let id = allocated["producer_id"].as_u64().with_context(|| format!("no id: {allocated}"))?;
        let records = if ids == IdPolicy::Renew { 4 } else { u64::MAX };
        for sequence in (0..records).take_while(|_| !progress.stop.load(Ordering::Relaxed)) {
            let number = written.next;
            written.next += 1;
            let path =
                format!("/v1/tenants/default/streams/{stream}/records?ack=quorum&producer={id}:0:{sequence}");
            let response = nodes.post(&path, &number.to_string())?;
            ensure!(response["first_offset"].is_u64(), "record {number} of producer {id}: {response}");
            written.acknowledged.insert(number);
            progress.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
    }
    Ok(written)
}

struct Nodes {
    agent: ureq::Agent,
    urls: Vec<String>,
}

impl Nodes {
    /// Retries a request until a node returns a success or a definite error, and returns that response.
    fn post(&mut self, path: &str, body: &str) -> Result<Value> {
        let deadline = Deadline::after_secs(TIMEOUT_SECONDS);
        loop {
            std::thread::sleep(REQUEST_INTERVAL);
            self.urls.rotate_left(1);
            let sent = self.agent.post(format!("{}{path}", self.urls[0])).send(body);
            let failure = match sent.and_then(|mut response| response.body_mut().read_to_string()) {
                Ok(text) => {
                    let response: Value = serde_json::from_str(&text).with_context(|| text.clone())?;
                    if !matches!(response["error"]["code"].as_str(), Some("unavailable" | "unknown_outcome"))
                    {
                        return Ok(response);
                    }
                    text
                }
                Err(error) => error.to_string(),
            };
            if deadline.has_passed() {
                bail!("no node takes {path}: {failure}");
            }
        }
    }
}
