//! Malicious or broken clients: each stays within its limits, the node's memory stays bounded, and other clients are unaffected.

mod bodies;
mod connections;
mod idle_calls;
mod input;

use std::io::Read as _;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use duramen_tests::{Deadline, NodeProcess, NodeSettings, Tool};
use tempfile::TempDir;

/// The timeout for anything that is expected to happen.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A node under attack, with a well-behaved neighbour that appends continuously.
struct Target {
    node: NodeProcess,
    address: SocketAddr,
    neighbour: Neighbour,
    directory: TempDir,
}

impl Target {
    fn start(change: impl FnOnce(NodeSettings) -> NodeSettings) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let settings = NodeSettings::in_directory(directory.path()).set("cluster.shards", "2");
        let node = change(settings).start()?;
        let address = node.client_url().trim_start_matches("http://").parse()?;
        let neighbour = Neighbour::start(&node.client_url());
        let mut target = Self { node, address, neighbour, directory };
        target.check_neighbour_progress()?;
        Ok(target)
    }

    fn connect(&self) -> Result<TcpStream> {
        let stream = TcpStream::connect(self.address)?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        stream.set_write_timeout(Some(WAIT_TIMEOUT))?;
        Ok(stream)
    }

    /// Waits until 20 more of the neighbour's appends are acknowledged.
    fn check_neighbour_progress(&mut self) -> Result<()> {
        let neighbour = &self.neighbour;
        let wanted = neighbour.acknowledged.load(Ordering::Relaxed) + 20;
        self.node.process().wait_until(Deadline::after(WAIT_TIMEOUT), || {
            let reached = neighbour.acknowledged.load(Ordering::Relaxed);
            ensure!(reached >= wanted || neighbour.thread.is_finished(), "{reached} of {wanted} appends");
            Ok(())
        })?;
        ensure!(!self.neighbour.thread.is_finished(), "the neighbour stopped: {:?}", self.neighbour);
        Ok(())
    }

    fn peak_memory(&mut self) -> Result<u64> {
        peak_memory(&mut self.node)
    }

    /// Waits until the node has served the neighbour for a while without needing more memory, and returns its peak.
    fn settled_peak_memory(&mut self) -> Result<u64> {
        const STABLE_ROUNDS: usize = 10;
        let deadline = Deadline::after_secs(120);
        loop {
            let before = self.peak_memory()?;
            (0..STABLE_ROUNDS).try_for_each(|_| self.check_neighbour_progress())?;
            let after = self.peak_memory()?;
            if after == before {
                return Ok(after);
            }
            ensure!(!deadline.has_passed(), "the node's memory is still growing, at {after} MiB");
        }
    }

    /// Checks that the node still serves requests, used at most `memory` MiB, stored each of the neighbour's records once, and stops
    /// cleanly.
    fn check_survival(mut self, memory: u64) -> Result<()> {
        self.check_neighbour_progress()?;
        let Self { mut node, neighbour, directory, .. } = self;
        let acknowledged = neighbour.stop()?;
        let peak = peak_memory(&mut node)?;
        println!("the node used {peak} MiB");
        ensure!(peak <= memory, "the node used {peak} MiB");
        let read = Tool::ctl(&node)?.line("read neighbour --json").succeed()?;
        let expected = (0..acknowledged).map(|n| format!("\"record {n}\""));
        ensure!(
            u64::try_from(read.lines().count())? == acknowledged
                && read.lines().zip(expected).all(|(line, value)| line.contains(&value)),
            "{acknowledged} records were acknowledged, there is:\n{read}"
        );
        let status = node.terminate()?;
        drop(directory);
        ensure!(status.success(), "it stops with {status}\n{}", node.process().output());
        Ok(())
    }
}

/// Returns the node's peak resident memory so far, in MiB.
pub fn peak_memory(node: &mut NodeProcess) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.process().id()))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("no VmHWM")?;
    let kib: u64 = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kib / 1024)
}

/// A client that appends records sequentially, and stops at the first failure.
#[derive(Debug)]
struct Neighbour {
    acknowledged: Arc<AtomicU64>,
    stopping: Arc<AtomicBool>,
    thread: JoinHandle<Result<()>>,
}

impl Neighbour {
    fn start(url: &str) -> Self {
        let acknowledged = Arc::new(AtomicU64::new(0));
        let stopping = Arc::new(AtomicBool::new(false));
        let url = format!("{url}/v1/tenants/default/streams/neighbour/records");
        let count = Arc::clone(&acknowledged);
        let stop = Arc::clone(&stopping);
        let thread = std::thread::spawn(move || {
            let agent = ureq::Agent::config_builder().timeout_global(Some(WAIT_TIMEOUT)).build().new_agent();
            while !stop.load(Ordering::Relaxed) {
                let number = count.load(Ordering::Relaxed);
                let request = agent.post(&url).header("content-type", "application/octet-stream");
                let response = request.send(format!("record {number}"));
                response.with_context(|| format!("record {number}"))?;
                count.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        });
        Self { acknowledged, stopping, thread }
    }

    fn stop(self) -> Result<u64> {
        self.stopping.store(true, Ordering::Relaxed);
        match self.thread.join() {
            Ok(result) => result?,
            Err(_) => bail!("the neighbour panicked"),
        }
        Ok(self.acknowledged.load(Ordering::Relaxed))
    }
}

/// Reads the node's response until the connection is closed or reset.
fn read_until_closed(stream: &mut TcpStream) -> Result<String> {
    let mut bytes = Vec::new();
    match stream.read_to_end(&mut bytes) {
        Err(error)
            if matches!(error.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut) =>
        {
            bail!("the node neither responds nor closes the connection")
        }
        _ => Ok(String::from_utf8_lossy(&bytes).into_owned()),
    }
}
