//! Runs the real `duramen` binary on the restored directory, isolated from production and from other local users.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use duramen_client::{Client, ConnectOptions, Credentials};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStderr, Command};

use super::{DrillError, Result, Scratch};

/// Limits only a node that hangs. A start replays local files since the last snapshots.
const START_TIMEOUT: Duration = Duration::from_secs(3600);
/// An empty directory, so that every record has to come from the restored files.
const ARCHIVE: &str = "./archive";
const SETTINGS: [&str; 8] = [
    "listen.clients=127.0.0.1:0",
    "listen.admin=127.0.0.1:0",
    "access.tokens=require",
    "telemetry.log_format=json",
    // The node gets no appends, so a small WAL is enough.
    "wal.segment_size=1MiB",
    "wal.reserve=1MiB",
    "log.record_limit=64KiB",
    "log.batch_limit=128KiB",
];

/// A serving node. It is killed when this value is dropped, and exits by itself if this process is killed.
pub(super) struct DrillNode {
    process: Child,
    log: ServerLog,
    client: Client,
}

impl DrillNode {
    pub(super) async fn start(duramen: &Path, scratch: &Scratch) -> Result<Self> {
        scratch.prepare_for_node(ARCHIVE)?;
        let unusable = |source| DrillError::Binary { path: duramen.to_owned(), source };
        let mut process = Command::new(std::path::absolute(duramen).map_err(unusable)?)
            .args(["serve", "--exit-with-stdin", "--archive", ARCHIVE, "--data"])
            .arg(scratch.data())
            .args(SETTINGS.iter().flat_map(|setting| ["--set", setting]))
            // No credentials, no settings of a production node, and no ./duramen.toml.
            .env_clear()
            .current_dir(scratch.root())
            // Ctrl-C must cancel the drill, and not look like a failure of the node.
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(unusable)?;
        let lines = BufReader::new(process.stderr.take().expect("standard error is piped")).lines();
        let mut log = ServerLog { lines, last: String::new() };
        let address = match tokio::time::timeout(START_TIMEOUT, log.client_address()).await {
            Ok(Some(address)) => address,
            Ok(None) => return Err(log.failure("exited during its start")),
            Err(_) => return Err(log.failure("did not start within an hour")),
        };
        let credentials = Credentials::default()
            .with_token_file(&scratch.data().join("admin.token"))
            .map_err(DrillError::read)?;
        let url = format!("http://{address}");
        let client = Client::connect_as(&url, &credentials, ConnectOptions::default())
            .await
            .map_err(DrillError::read)?;
        Ok(Self { process, log, client })
    }

    /// Runs `work` unless the node exits first, and then stops the node.
    pub(super) async fn run(mut self, work: impl AsyncFnOnce(&Client) -> Result<()>) -> Result<()> {
        let result = tokio::select! {
            result = work(&self.client) => result,
            // Reading also keeps the node from blocking on a full pipe.
            () = async { while self.log.next().await.is_some() {} } => Err(self.log.failure("exited during the comparison")),
        };
        // This fails only if the node has already exited.
        let _ = self.process.kill().await;
        result
    }
}

struct ServerLog {
    lines: Lines<BufReader<ChildStderr>>,
    /// The last JSON line, or the plain text that followed it, which is how the node prints a fatal error.
    last: String,
}

impl ServerLog {
    /// The next line, as null if it is not JSON; `None` once the node has exited.
    async fn next(&mut self) -> Option<Value> {
        const MAX_TEXT_BYTES: usize = 2000;
        let line = self.lines.next_line().await.ok()??;
        let event = serde_json::from_str(&line).unwrap_or(Value::Null);
        if !event.is_null() || self.last.starts_with('{') {
            self.last = line;
        } else if self.last.len() < MAX_TEXT_BYTES {
            self.last = format!("{} {line}", self.last).trim().to_owned();
        }
        Some(event)
    }

    /// Waits for the line in which the node announces its ports.
    async fn client_address(&mut self) -> Option<String> {
        loop {
            if let Some(address) = self.next().await?["clients"].as_str() {
                return Some(address.to_owned());
            }
        }
    }

    fn failure(&self, event: &'static str) -> DrillError {
        DrillError::Node { event, output: self.last.clone() }
    }
}
