//! The node under test: either an external node that is already running, or a managed node in a child process.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use duramen_client::{AppenderOptions, Client, ConnectOptions, Credentials};
use duramen_tests::{Deadline, Process, Signal};
use duramen_types::{Acknowledgement, Clock as _, SystemClock, TenantName};
use duramen_wal::{Disk as _, RealDisk};
use reqwest::Method;
use tempfile::TempDir;

use crate::archive::Archive;
use crate::secure::Secure;
use crate::usage;

/// How long a node may take to start or stop, in seconds.
const START_STOP_TIMEOUT_SECS: u64 = 300;
/// How often a starting node is polled for readiness.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A node's addresses, and its process id if it runs on this machine.
#[derive(Debug, Clone)]
pub struct Target {
    pub url: String,
    /// URL of the admin port, which reports the archive lag.
    pub admin: Option<String>,
    pub pid: Option<u32>,
    /// The acknowledgement level that producers request.
    pub ack: Option<Acknowledgement>,
    pub credentials: Credentials,
    /// `None` selects the default tenant.
    pub tenant: Option<TenantName>,
}

/// Creates managed nodes.
#[derive(Debug, Clone)]
pub struct NodeFactory {
    /// The parent directory for the nodes' files.
    pub directory: PathBuf,
    /// The `duramen` binary. `None` uses the current binary, which embeds a node.
    pub program: Option<PathBuf>,
    /// Settings, like `wal.cache=64MiB`.
    pub settings: Vec<String>,
    /// The acknowledgement level that producers request.
    pub ack: Option<Acknowledgement>,
    pub secure: Option<Arc<Secure>>,
}

/// A node that the benchmark starts and stops. Its files are deleted on drop.
#[derive(Debug)]
pub struct ManagedNode {
    factory: NodeFactory,
    settings: Vec<String>,
    environment: Vec<(String, String)>,
    running: Option<NodeProcess>,
    directory: TempDir,
}

#[derive(Debug)]
struct NodeProcess {
    process: Process,
    clients: SocketAddr,
    admin: SocketAddr,
}

impl NodeFactory {
    /// Starts a node in a new directory and waits until it is ready.
    pub fn start(&self, archive: Option<&Archive>, settings: &[&str]) -> Result<ManagedNode> {
        let mut node = self.prepare()?;
        if let Some(archive) = archive {
            node.set_archive(archive);
        }
        node.settings.extend(settings.iter().map(|setting| (*setting).to_owned()));
        node.start()?;
        Ok(node)
    }

    /// Fails unless the disk has 1.5 times `bytes` free. Otherwise the workload would measure a full disk, which other processes use too.
    pub fn ensure_free_space(&self, bytes: u64) -> Result<()> {
        let free = RealDisk.available(&self.directory).context("cannot determine the free disk space")?;
        let needed = bytes / 2 * 3;
        anyhow::ensure!(
            free >= needed,
            "{} has {} MiB free, but the workload needs {} MiB; choose another --directory, or lower --local-bytes or --archive-bytes",
            self.directory.display(),
            free >> 20,
            needed >> 20
        );
        Ok(())
    }

    /// Creates a node with a new directory, without starting it.
    pub fn prepare(&self) -> Result<ManagedNode> {
        let directory = tempfile::Builder::new().prefix("duramen-bench-").tempdir_in(&self.directory);
        let directory = directory
            .with_context(|| format!("cannot create a directory in {}", self.directory.display()))?;
        Ok(ManagedNode {
            factory: self.clone(),
            settings: self.secure.iter().flat_map(|secure| secure.settings.clone()).collect(),
            environment: Vec::new(),
            running: None,
            directory,
        })
    }
}

impl ManagedNode {
    /// Sets the archive for the node's next start.
    pub fn set_archive(&mut self, archive: &Archive) {
        self.settings.push(format!("archive.url={}", archive.url()));
        self.environment = archive.environment();
    }

    /// Sets the binary for the node's next start. See [`NodeFactory::program`].
    pub fn set_program(&mut self, program: Option<PathBuf>) {
        self.factory.program = program;
    }

    /// Adds a setting for the node's next start.
    pub fn set(&mut self, setting: impl Into<String>) {
        self.settings.push(setting.into());
    }

    /// Starts the node and returns the time from process start until it reported ready.
    pub fn start(&mut self) -> Result<Duration> {
        let mut command = match &self.factory.program {
            Some(program) => Command::new(program),
            None => Command::new(std::env::current_exe().context("cannot find this binary")?),
        };
        // Settings in the caller's environment must not affect the measurement.
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(|name| name.starts_with("DURAMEN_") || name.starts_with("AWS_")) {
                command.env_remove(name);
            }
        }
        command.arg("serve").arg("--data").arg(self.data());
        for setting in ["listen.clients=127.0.0.1:0", "listen.admin=127.0.0.1:0", "telemetry.log_format=json"]
            .into_iter()
            .chain(self.settings.iter().chain(&self.factory.settings).map(String::as_str))
        {
            command.args(["--set", setting]);
        }
        // Matches the systemd unit and the container image.
        command.env("MALLOC_ARENA_MAX", "2");
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        let clock = SystemClock::new();
        let mut process = Process::start("duramen serve", &mut command)?;
        let deadline = Deadline::after_secs(START_STOP_TIMEOUT_SECS);
        let (clients, admin) = process.wait_for_line(deadline, parse_listen_addresses)?;
        let url = format!("http://{admin}/ready");
        while get(&url).is_err() {
            if deadline.has_passed() || !process.is_running() {
                bail!("the node did not become ready:\n{}", process.output());
            }
            std::thread::sleep(READY_POLL_INTERVAL);
        }
        let took = clock.monotonic();
        self.running = Some(NodeProcess { process, clients, admin });
        Ok(took)
    }

    pub fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// Stops the node with SIGTERM and waits for it to exit.
    pub fn stop(&mut self) -> Result<()> {
        let Some(mut running) = self.running.take() else { return Ok(()) };
        running.process.signal(Signal::Terminate)?;
        let status = running.process.wait(Deadline::after_secs(START_STOP_TIMEOUT_SECS))?;
        if !status.success() {
            bail!("the node exited with {status}:\n{}", running.process.output());
        }
        Ok(())
    }

    /// Kills the node with SIGKILL.
    pub fn kill(&mut self) -> Result<()> {
        if let Some(mut running) = self.running.take() {
            running.process.kill_9()?;
        }
        Ok(())
    }

    pub fn signal(&mut self, signal: Signal) -> Result<()> {
        self.running.as_mut().context("the node is not running")?.process.signal(signal)
    }

    pub fn target(&self) -> Result<Target> {
        let running = self.running.as_ref().context("the node is not running")?;
        let secure = self.factory.secure.as_ref();
        let scheme = if secure.is_some() { "https" } else { "http" };
        Ok(Target {
            credentials: secure.map(|secure| secure.credentials.clone()).unwrap_or_default(),
            tenant: None,
            url: format!("{scheme}://{}", running.clients),
            admin: Some(format!("{scheme}://{}", running.admin)),
            pid: Some(running.process.id()),
            ack: self.factory.ack,
        })
    }
}

impl Target {
    /// Opens a new connection.
    pub async fn connect(&self) -> Result<Client> {
        let client = Client::connect_as(&self.url, &self.credentials, ConnectOptions::default()).await?;
        Ok(self.tenant.clone().map(|tenant| client.with_tenant(tenant)).unwrap_or(client))
    }

    /// Returns `options` with the requested acknowledgement level.
    pub fn options(&self, options: &AppenderOptions) -> AppenderOptions {
        let idempotent = options.idempotent && self.ack != Some(Acknowledgement::Local);
        AppenderOptions { acknowledgement: self.ack, idempotent, ..options.clone() }
    }

    pub fn cpu(&self) -> Option<Duration> {
        usage::cpu(self.pid?).ok()
    }

    pub fn memory(&self) -> Option<usage::Memory> {
        usage::memory(self.pid?).ok()
    }

    /// Fetches a JSON document from the admin port.
    pub fn page(&self, path: &str) -> Result<serde_json::Value> {
        if self.credentials.token().is_some() {
            return self.admin_request(Method::GET, path);
        }
        Ok(serde_json::from_str(&get(&self.admin_url(path)?)?)?)
    }

    /// Sends a POST request to the admin port.
    pub fn post(&self, path: &str) -> Result<()> {
        self.admin_request(Method::POST, path).map(drop)
    }

    fn admin_url(&self, path: &str) -> Result<String> {
        Ok(format!("{}{path}", self.admin.as_ref().context("the node's admin address is unknown")?))
    }

    fn admin_request(&self, method: Method, path: &str) -> Result<serde_json::Value> {
        let admin_request = async {
            let client = reqwest::Client::builder()
                .no_proxy()
                .tls_backend_preconfigured(self.credentials.tls()?)
                .build()?;
            let mut request = client.request(method, self.admin_url(path)?).timeout(Duration::from_secs(30));
            if let Some(token) = self.credentials.token() {
                request = request.bearer_auth(token.expose());
            }
            Ok(request.send().await?.error_for_status()?.json().await?)
        };
        // Use a separate thread and runtime, because the caller may or may not be inside a runtime.
        let apart =
            || tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(admin_request);
        std::thread::scope(|scope| scope.spawn(apart).join().expect("a request doesn't panic"))
    }

    /// Returns the number of acknowledged bytes that are not yet archived.
    pub fn lag(&self) -> Result<u64> {
        let status = self.page("/admin/archive/status")?;
        status.get("lag_bytes").and_then(serde_json::Value::as_u64).context("lag_bytes is missing")
    }
}

/// Fetches `url` and returns the body. An error status is a failure.
fn get(url: &str) -> Result<String> {
    let agent = ureq::get(url).config().timeout_global(Some(Duration::from_secs(30))).build();
    Ok(agent.call()?.body_mut().read_to_string()?)
}

/// Parses the client and admin addresses from the log line that a node writes when it starts serving.
fn parse_listen_addresses(line: &str) -> Option<(SocketAddr, SocketAddr)> {
    let line: serde_json::Value = serde_json::from_str(line).ok()?;
    let address = |key| line.get(key)?.as_str()?.parse().ok();
    Some((address("clients")?, address("admin")?))
}
