//! Background load for a node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use duramen_tests::NodeProcess;
use serde_json::json;

/// Sends requests to a node until it is dropped, so that rates are not zero.
#[derive(Debug)]
pub struct Load {
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<Result<()>>>,
}

impl Load {
    /// Starts a mixed workload that gives data to every panel of a healthy node.
    pub fn on(node: &NodeProcess) -> Self {
        let url = node.client_url();
        Self::start(move |stop| run_mixed_workload(&url, stop))
    }

    /// Starts sequential small appends with `ack=local`. They stop without an error when the node is gone.
    pub fn of_small_appends(node: &NodeProcess) -> Self {
        let records = format!("{}/v1/tenants/default/streams/small/records?ack=local", node.client_url());
        Self::start(move |stop| {
            let agent = agent();
            while !stop.load(Ordering::Relaxed) && agent.post(&records).send("small").is_ok() {}
            Ok(())
        })
    }

    fn start(work: impl FnOnce(&AtomicBool) -> Result<()> + Send + 'static) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let thread = std::thread::spawn({
            let stop = Arc::clone(&stop);
            move || work(&stop)
        });
        Self { stop, thread: Some(thread) }
    }

    /// Fails if the load has stopped by itself, which means that the node rejected a request it should have accepted.
    pub fn ensure_running(&self) -> Result<()> {
        match &self.thread {
            Some(thread) if thread.is_finished() => bail!("the load has ended"),
            _ => Ok(()),
        }
    }

    pub fn stop(mut self) -> Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().context("it runs")?.join().expect("the load does not panic")
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Returns an HTTP client with a long timeout that doesn't treat any status as an error.
pub fn agent() -> ureq::Agent {
    let agent = ureq::Agent::config_builder().http_status_as_error(false);
    agent.timeout_global(Some(Duration::from_secs(600))).build().new_agent()
}

/// Repeatedly appends at every acknowledgement level, reads hot and cold data, sets a cursor and sends requests that must fail.
fn run_mixed_workload(url: &str, stop: &AtomicBool) -> Result<()> {
    let agent = agent();
    let streams = format!("{url}/v1/tenants/default/streams");
    let value = "0123456789abcdef".repeat(2048);
    let mut past = 0;
    while !stop.load(Ordering::Relaxed) {
        for level in ["local", "quorum", "archived"] {
            let mut response = agent
                .post(format!("{streams}/orders/records?ack={level}"))
                .content_type("text/plain")
                .send(&value)?;
            ensure!(response.status() == 200, "append: {}", response.body_mut().read_to_string()?);
        }
        for from in ["earliest", "tail"] {
            agent
                .get(format!("{streams}/orders/records?from={from}&limit=20"))
                .call()?
                .body_mut()
                .read_to_string()?;
        }
        let cursor = json!({ "offset": 1 }).to_string();
        let cursors = format!("{streams}/orders/cursors/slow");
        agent.put(cursors).content_type("application/json").send(cursor)?.body_mut().read_to_string()?;
        let missing = agent.get(format!("{streams}/nothing/records")).call()?;
        ensure!(missing.status() == 404, "a stream that was never written to is there");
        past += 1;
        let ahead =
            agent.get(&streams).header("duramen-seen", u64::MAX.saturating_sub(past).to_string()).call()?;
        ensure!(ahead.status().is_client_error() || ahead.status().is_server_error(), "a wild time is taken");
    }
    Ok(())
}
