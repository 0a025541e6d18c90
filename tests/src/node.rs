//! A node that runs as a child process.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use serde_json::Value;

use crate::{Bucket, Deadline, Process, Signal, agent, programs};

/// How many seconds a node may take to start or stop before the test fails.
const START_STOP_TIMEOUT_SECS: u64 = 60;

/// The binary, arguments and environment with which a node is started.
#[derive(Debug, Clone)]
pub struct NodeSettings {
    /// The `duramen` binary, if it is not the workspace's.
    program: Option<PathBuf>,
    data: PathBuf,
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
}

impl NodeSettings {
    /// Returns the settings of a node that stores its files in `data`, listens on free loopback ports and has no archive.
    pub fn in_directory(data: &Path) -> Self {
        let settings =
            Self { program: None, data: data.to_owned(), arguments: Vec::new(), environment: Vec::new() };
        settings
            .set("node.data", &data.display().to_string())
            .set("listen.clients", "127.0.0.1:0")
            .set("listen.admin", "127.0.0.1:0")
            // With the default schedule, a test would behave differently at the full hour.
            .set("archive.snapshot_schedule", "0 0 0 29 2 *")
            // The bound ports are parsed from the JSON log.
            .set("telemetry.log_format", "json")
    }

    /// Sets `section.key` through its environment variable. The last value wins.
    #[must_use]
    pub fn set(self, key: &str, value: &str) -> Self {
        self.variable(&variable_of(key), value)
    }

    /// Undoes [`Self::set`].
    #[must_use]
    pub fn unset(mut self, key: &str) -> Self {
        self.environment.retain(|(name, _)| *name != variable_of(key));
        self
    }

    /// Sets an environment variable.
    #[must_use]
    pub fn variable(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Runs this `duramen` binary instead of the workspace's.
    #[must_use]
    pub fn program(mut self, duramen: &Path) -> Self {
        self.program = Some(duramen.to_owned());
        self
    }

    /// Adds an argument after `serve`.
    #[must_use]
    pub fn argument(mut self, argument: &str) -> Self {
        self.arguments.push(argument.to_owned());
        self
    }

    /// Archives under `prefix` in `bucket`.
    #[must_use]
    pub fn archive_in(self, bucket: &Bucket, prefix: &str) -> Self {
        bucket
            .environment()
            .iter()
            .fold(self, |settings, (name, value)| settings.variable(name, value))
            .set("archive.url", &bucket.archive_url(prefix))
    }

    /// Archives in a local directory.
    #[must_use]
    pub fn archive_in_directory(self, directory: &Path) -> Self {
        self.set("archive.url", &format!("file://{}", directory.display()))
    }

    /// Starts the node and waits until it is ready.
    pub fn start(self) -> Result<NodeProcess> {
        let running = self.start_unready()?;
        let mut node = NodeProcess { settings: self, running };
        node.wait_until_ready(Deadline::after_secs(START_STOP_TIMEOUT_SECS))?;
        Ok(node)
    }

    /// Starts a node that is expected to fail at startup. Waits until it exits, and returns its exit status and output.
    pub fn start_expecting_failure(self) -> Result<(ExitStatus, String)> {
        let mut process = self.spawn()?;
        let status = process.wait(Deadline::after_secs(START_STOP_TIMEOUT_SECS))?;
        Ok((status, process.output()))
    }

    /// Starts the node without waiting for it to become ready.
    pub fn spawn(&self) -> Result<Process> {
        let mut command = Command::new(self.program.as_ref().unwrap_or(&programs()?.duramen));
        command.arg("serve").args(&self.arguments);
        // Keep the machine's settings from leaking into the test.
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(|name| name.starts_with("DURAMEN_") || name.starts_with("AWS_")) {
                command.env_remove(name);
            }
        }
        command.env("AWS_EC2_METADATA_DISABLED", "true");
        let is_set = |variable: &str| self.environment.iter().any(|(name, _)| name == variable);
        let has_archive = is_set("DURAMEN_ARCHIVE__URL")
            || is_set("DURAMEN_ARCHIVE")
            || self.arguments.iter().any(|word| word == "--archive");
        // A node at an older feature level can't create an encrypted archive.
        if has_archive && !is_set("DURAMEN_CLUSTER__LEVEL") {
            command.envs(crate::test_key_variables());
        }
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        Process::start("duramen serve", &mut command)
    }

    fn start_unready(&self) -> Result<RunningNode> {
        let mut process = self.spawn()?;
        let (clients, admin) =
            process.wait_for_line(Deadline::after_secs(START_STOP_TIMEOUT_SECS), parse_listen_addresses)?;
        Ok(RunningNode { process, clients, admin })
    }
}

fn variable_of(key: &str) -> String {
    format!("DURAMEN_{}", key.to_ascii_uppercase().replace('.', "__"))
}

/// Starts nodes that wait for each other, such as those of a cluster, and waits until all are ready.
pub fn start_together(settings: impl IntoIterator<Item = NodeSettings>) -> Result<Vec<NodeProcess>> {
    let starting: Vec<_> = settings.into_iter().map(|node| std::thread::spawn(|| node.start())).collect();
    // Joins every thread before reporting a failure, so that no node outlives the test.
    let started: Vec<_> = starting.into_iter().map(std::thread::JoinHandle::join).collect();
    started.into_iter().map(|node| node.map_err(|_| anyhow::anyhow!("starting a node panicked"))?).collect()
}

/// A running node; killed when dropped.
#[derive(Debug)]
pub struct NodeProcess {
    settings: NodeSettings,
    running: RunningNode,
}

#[derive(Debug)]
struct RunningNode {
    process: Process,
    clients: SocketAddr,
    admin: SocketAddr,
}

impl NodeProcess {
    /// Returns the client URL for gRPC and HTTP/JSON, like `http://127.0.0.1:40123`. It changes with each start.
    pub fn client_url(&self) -> String {
        format!("http://{}", self.running.clients)
    }

    /// Returns the URL of the admin port. It changes with each start.
    pub fn admin_url(&self) -> String {
        format!("http://{}", self.running.admin)
    }

    pub fn data(&self) -> &Path {
        &self.settings.data
    }

    /// The process, for its id, its output and signals.
    pub fn process(&mut self) -> &mut Process {
        &mut self.running.process
    }

    /// Changes a setting for the node's next start.
    pub fn set(&mut self, key: &str, value: &str) {
        self.settings = self.settings.clone().set(key, value);
    }

    /// Returns the node's bootstrap token, or an empty string if it has none.
    pub fn first_token(&self) -> String {
        std::fs::read_to_string(self.data().join("admin.token")).unwrap_or_default().trim().to_owned()
    }

    /// Sends a GET to the admin port with the bootstrap token, and returns the status and body.
    pub fn admin_get(&self, path: &str) -> Result<(u16, String)> {
        get(&format!("{}{path}", self.admin_url()), &self.first_token())
    }

    /// Sends a GET to the admin port and parses the body as JSON. Any status other than 200 is an error.
    pub fn admin_page(&self, path: &str) -> Result<Value> {
        match self.admin_get(path)? {
            (200, body) => Ok(serde_json::from_str(&body)?),
            (status, body) => bail!("{path}: {status} {body}"),
        }
    }

    /// Appends to a stream of the default tenant, and returns the status and body. `query` is a query string like `ack=archived`.
    pub fn append(&self, stream: &str, query: &str, value: impl AsRef<[u8]>) -> Result<(u16, Value)> {
        let url = format!("{}/v1/tenants/default/streams/{stream}/records?{query}", self.client_url());
        let mut answer = agent().post(&url).send(value.as_ref())?;
        Ok((answer.status().as_u16(), serde_json::from_str(&answer.body_mut().read_to_string()?)?))
    }

    /// Waits until `/ready` returns 200.
    pub fn wait_until_ready(&mut self, deadline: Deadline) -> Result<()> {
        let url = format!("{}/ready", self.admin_url());
        self.running.process.wait_until(deadline, || match get(&url, "")? {
            (200, _) => Ok(()),
            (status, body) => bail!("/ready responds with {status}: {body}"),
        })
    }

    /// Kills the node as `kill -9` does.
    pub fn kill_9(&mut self) -> Result<()> {
        self.running.process.kill_9().map(drop)
    }

    /// Sends SIGTERM and waits until the node exits.
    pub fn terminate(&mut self) -> Result<ExitStatus> {
        self.running.process.signal(Signal::Terminate)?;
        self.running.process.wait(Deadline::after_secs(START_STOP_TIMEOUT_SECS))
    }

    /// Starts the node again, with the same settings and on new ports, after [`Self::kill_9`] or
    /// [`Self::terminate`]; waits until it is ready.
    pub fn start_again(&mut self) -> Result<()> {
        if self.running.process.is_running() {
            bail!("the node with process id {} still runs", self.running.process.id());
        }
        self.running = self.settings.start_unready()?;
        self.wait_until_ready(Deadline::after_secs(START_STOP_TIMEOUT_SECS))
    }
}

fn get(url: &str, token: &str) -> Result<(u16, String)> {
    let request = ureq::get(url)
        .header("authorization", format!("Bearer {token}"))
        .config()
        .http_status_as_error(false);
    let mut response = request.timeout_global(Some(Duration::from_secs(30))).build().call()?;
    let body =
        response.body_mut().read_to_string().with_context(|| format!("the response of {url} is not text"))?;
    Ok((response.status().as_u16(), body))
}

/// Parses the client and admin addresses from the log line that a node prints when it starts serving.
fn parse_listen_addresses(line: &str) -> Option<(SocketAddr, SocketAddr)> {
    let line: serde_json::Value = serde_json::from_str(line).ok()?;
    let address = |key| line.get(key)?.as_str()?.parse().ok();
    Some((address("clients")?, address("admin")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listen_addresses_are_parsed_only_from_the_serving_line() {
        let line = r#"{"level":"INFO","message":"serving","clients":"127.0.0.1:7700","admin":"[::1]:7702"}"#;
        let (clients, admin) = parse_listen_addresses(line).unwrap();
        assert_eq!((clients.port(), admin.port()), (7700, 7702));
        for other in ["", "INFO serving clients=127.0.0.1:7700", "{}", r#"{"clients":"a","admin":"b"}"#] {
            assert_eq!(parse_listen_addresses(other), None, "{other:?}");
        }
    }

    #[test]
    fn setting_maps_to_environment_variable() {
        let settings = NodeSettings::in_directory(Path::new("/d")).set("wal.segment_size", "1MiB");
        assert!(settings.environment.contains(&("DURAMEN_WAL__SEGMENT_SIZE".to_owned(), "1MiB".to_owned())));
    }
}
