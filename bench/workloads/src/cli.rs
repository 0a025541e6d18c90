//! Command-line options, and their validation before anything is measured.

use std::fs::File;
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytesize::ByteSize;
use clap::Parser;
use duramen_client::{Client, ConnectOptions, Credentials};
use duramen_types::batch::MAX_BATCH_BYTES;
use duramen_types::{Acknowledgement, Choice as _};

use crate::content::Content;
use crate::workload::Workload;

const AFTER_HELP: &str = "\
Without --node, the benchmark starts its own nodes. Each runs in a separate process and a temporary directory. Workloads with an \
archive also start MinIO, which is built from source on first use. Every workload has a time limit.

Examples:
  duramen-bench --list
  duramen-bench append-1 batches --directory /mnt/ssd
  duramen-bench --node http://127.0.0.1:7700 --json results.json";

/// Benchmark a Duramen node, and measure the limits of this machine's disk, gRPC and object store
#[derive(Debug, Parser)]
#[command(name = "duramen-bench", after_help = AFTER_HELP)]
pub struct Cli {
    /// Workloads to run, or `all`; see --list [default: the basic append and read workloads, which can run against any node]
    #[arg(value_name = "WORKLOAD")]
    pub workloads: Vec<String>,
    /// Client URL of a running node, such as http://127.0.0.1:7700; the benchmark creates streams named bench-… on it
    #[arg(long, value_name = "URL")]
    pub node: Option<String>,
    /// Process ID of that node, if it runs on this machine, to measure its CPU time and memory
    #[arg(long, value_name = "PID", requires = "node")]
    pub pid: Option<u32>,
    /// File with a token that may append, read and administer in the tenant `default` [env: DURAMEN_TOKEN_FILE, DURAMEN_TOKEN]
    #[arg(long, value_name = "FILE", requires = "node")]
    token_file: Option<PathBuf>,
    /// CA certificate for verifying that node [env: DURAMEN_CA]
    #[arg(long, value_name = "FILE", requires = "node")]
    ca: Option<PathBuf>,
    /// Start nodes with TLS on all ports and token authentication; needs openssl
    #[arg(long, conflicts_with = "node")]
    pub secure: bool,
    /// List the workloads
    #[arg(long)]
    pub list: bool,
    /// Approximate duration of each measurement
    #[arg(long, default_value = "5", value_parser = duration)]
    pub seconds: Duration,
    /// Skip measuring the limits (ceilings) of the disk, the object store and gRPC
    #[arg(long)]
    pub no_ceilings: bool,
    /// Start nodes with an archive in MinIO, even for workloads that don't need one
    #[arg(long, conflicts_with = "node")]
    pub archive: bool,
    /// Number of connections that the single-record producers share; each producer has its own session and stream [default: one per
    /// producer]
    #[arg(long)]
    pub connections: Option<NonZeroUsize>,
    /// Acknowledgement level: local, quorum or archived. With local, producers are not idempotent, so that a cluster can acknowledge
    /// before the commit [default: the node's level]
    #[arg(long, value_name = "LEVEL", value_parser = level)]
    pub ack: Option<Acknowledgement>,
    /// Size of each record's value in bytes
    #[arg(long, default_value = "1024")]
    pub record_bytes: NonZeroUsize,
    /// Record content in the batch workloads
    #[arg(long, value_enum, default_value = "text")]
    pub content: Content,
    /// Number of producers in the batch workloads, each with its own connection and stream
    #[arg(long, default_value = "4")]
    pub producers: NonZeroUsize,
    /// Number of records per batch
    #[arg(long, default_value = "100")]
    pub batch_records: NonZeroUsize,
    /// Maximum unacknowledged batches per producer; with 5 or fewer, producers are idempotent
    #[arg(long, default_value = "5")]
    pub in_flight: NonZeroUsize,
    /// Duration of each measurement in the sustained and stopped-follower workloads
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = duration)]
    pub sustained_seconds: Duration,
    /// Duration of the soak workload
    #[arg(long, value_name = "SECONDS", default_value = "1200", value_parser = duration)]
    pub soak_seconds: Duration,
    /// Amount of data that the restart and rejoin workloads append first
    #[arg(long, default_value = "10GiB")]
    pub local_bytes: ByteSize,
    /// Archive size in the branch, hydrate and archiver workloads
    #[arg(long, default_value = "4GiB")]
    pub archive_bytes: ByteSize,
    /// Milliseconds to add to every request to the object store [default: 25 in the Kafka workloads, otherwise none]
    #[arg(long, value_name = "MS")]
    store_latency: Option<u16>,
    /// Number of times that the failover workload kills the leader
    #[arg(long, default_value = "50")]
    pub kills: NonZeroUsize,
    /// Number of keys in the table and compaction workloads
    #[arg(long, default_value = "10000000")]
    pub table_keys: NonZeroUsize,
    /// Directory for the nodes' files, on the disk to measure [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    pub directory: Option<PathBuf>,
    /// `duramen` binary to start nodes with, for comparing builds [default: the node built into this binary]
    #[arg(long, value_name = "FILE", conflicts_with = "node")]
    pub program: Option<PathBuf>,
    /// `duramen` binary of the previous release, for the rolling-upgrade workload
    #[arg(long, value_name = "FILE", conflicts_with = "node")]
    pub old_program: Option<PathBuf>,
    /// Setting for the nodes that the benchmark starts; repeatable
    #[arg(long, value_name = "SECTION.KEY=VALUE", conflicts_with = "node")]
    pub set: Vec<String>,
    /// Number of load generator threads
    #[arg(long, default_value = "1")]
    pub threads: NonZeroUsize,
    /// File to write all results to, as JSON
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// File to write the sweep workload's plot of latency against rate to, as SVG
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,
}

fn level(text: &str) -> Result<Acknowledgement, &'static str> {
    Acknowledgement::parse(text).ok_or("expected local, quorum or archived")
}

/// Parses a number of seconds between 0.1 and one day.
fn duration(text: &str) -> Result<Duration, String> {
    match text.parse::<f64>() {
        Ok(seconds) if (0.1..=86_400.0).contains(&seconds) => Ok(Duration::from_secs_f64(seconds)),
        _ => Err("expected a number of seconds from 0.1 to 86400".to_owned()),
    }
}

impl Cli {
    pub fn store_latency(&self) -> Option<Duration> {
        self.store_latency.map(|millis| Duration::from_millis(millis.into()))
    }

    /// Returns the credentials for the external node given by `--node`.
    pub fn credentials(&self) -> Result<Credentials, duramen_client::Error> {
        Credentials::from_files_or_environment(self.token_file.as_deref(), self.ca.as_deref())
    }

    /// Returns the directory in which managed nodes keep their files.
    pub fn directory(&self) -> PathBuf {
        self.directory.clone().unwrap_or_else(std::env::temp_dir)
    }

    /// Rejects options that would otherwise fail or mislead only after minutes of measuring.
    pub async fn check(&self, workloads: &[Workload]) -> Result<()> {
        if let Some(url) = &self.node {
            if let Some(own) = workloads.iter().find(|each| !each.runs_anywhere()) {
                bail!("the workload {} starts and stops its own nodes; remove --node", own.name());
            }
            let once = ConnectOptions { retry_for: Duration::ZERO, ..ConnectOptions::default() };
            let probe = async {
                Client::connect_as(url, &self.credentials()?, once).await?.list_streams("", 1, None).await
            };
            probe.await.with_context(|| {
                format!("cannot reach a node at {url}; --node needs the client port (default 7700), not the admin port")
            })?;
        } else if in_memory(&self.directory()) {
            eprintln!(
                "duramen-bench: {} is on an in-memory file system, where fsync does nothing; set --directory to a directory on the disk \
                 that you want to measure",
                self.directory().display()
            );
        }
        if let Some(pid) = self.pid.filter(|pid| !Path::new(&format!("/proc/{pid}")).exists()) {
            bail!("--pid: there is no process {pid} on this machine");
        }
        // A bare name is looked up in PATH.
        for program in
            self.program.iter().chain(&self.old_program).filter(|program| program.components().count() > 1)
        {
            program.metadata().with_context(|| program.display().to_string())?;
        }
        if self.record_bytes.get() > MAX_BATCH_BYTES {
            bail!("--record-bytes: a record can have at most {MAX_BATCH_BYTES} bytes");
        }
        if self.old_program.is_none() && workloads.contains(&Workload::RollingUpgrade) {
            bail!(
                "the rolling-upgrade workload needs --old-program, an optimised build of the previous release"
            );
        }
        if self.svg.is_some() && !workloads.contains(&Workload::Sweep) {
            bail!("--svg plots the results of the sweep workload; add `sweep` to the workloads");
        }
        for path in self.json.iter().chain(&self.svg) {
            writable(path).with_context(|| path.display().to_string())?;
        }
        Ok(())
    }
}

/// Checks that `path` is writable without changing it: an existing file keeps its contents, and a missing file stays missing.
fn writable(path: &Path) -> io::Result<()> {
    let is_new = path.symlink_metadata().is_err();
    File::options().create(true).append(true).open(path)?;
    if is_new { std::fs::remove_file(path) } else { Ok(()) }
}

/// Whether the directory is on a tmpfs. Returns false if `statfs` fails, because the first use of the directory will report the error.
fn in_memory(directory: &Path) -> bool {
    const TMPFS_MAGIC: u64 = 0x0102_1994;
    rustix::fs::statfs(directory).is_ok_and(|found| u64::try_from(found.f_type) == Ok(TMPFS_MAGIC))
}
