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

/// Measures a Duramen node, and what bounds it on this machine.
///
/// Without --node it starts nodes of its own, each in a process and a directory of its own that goes afterwards; for the
/// workloads with an archive also a MinIO, which is built from source once. Every workload is bounded in time.
#[derive(Debug, Parser)]
#[command(name = "duramen-bench")]
pub struct Cli {
    /// What to measure, or `all` that can be measured [default: what runs against any node]
    #[arg(value_name = "WORKLOAD")]
    pub workloads: Vec<String>,
    /// A node that runs already, like http://127.0.0.1:7700; it gets streams named bench-…
    #[arg(long, value_name = "URL")]
    pub node: Option<String>,
    /// The process of that node, if it is on this machine: for its processor time and memory
    #[arg(long, value_name = "PID", requires = "node")]
    pub pid: Option<u32>,
    /// A file with a token for that node, to append, read and administer in the tenant default [env: DURAMEN_TOKEN_FILE, DURAMEN_TOKEN]
    #[arg(long, value_name = "FILE", requires = "node")]
    token_file: Option<PathBuf>,
    /// The authority of that node's certificate [env: DURAMEN_CA]
    #[arg(long, value_name = "FILE", requires = "node")]
    ca: Option<PathBuf>,
    /// Gives our own nodes TLS on all ports, and has them require tokens; needs openssl
    #[arg(long, conflicts_with = "node")]
    pub secure: bool,
    /// Lists the workloads
    #[arg(long)]
    pub list: bool,
    /// How long each measurement takes, about
    #[arg(long, default_value = "5", value_parser = duration)]
    pub seconds: Duration,
    /// Only the workloads, without the ceilings of disk, store and gRPC
    #[arg(long)]
    pub no_ceilings: bool,
    /// Gives our own nodes an archive, in a MinIO, in workloads that do without one too
    #[arg(long, conflicts_with = "node")]
    pub archive: bool,
    /// Connections that the producers of single records share, each with a session and a stream of its own
    /// [default: one for each]
    #[arg(long)]
    pub connections: Option<NonZeroUsize>,
    /// What appends wait for: local, quorum or archived. With local, producers are not idempotent, so that a cluster answers them
    /// before the commit [default: the node's]
    #[arg(long, value_name = "LEVEL", value_parser = level)]
    pub ack: Option<Acknowledgement>,
    /// Bytes of each record's value
    #[arg(long, default_value = "1024")]
    pub record_bytes: NonZeroUsize,
    /// What the records of the batches workloads hold
    #[arg(long, value_enum, default_value = "text")]
    pub content: Content,
    /// Producers of the batches workloads, each with a connection and a stream
    #[arg(long, default_value = "4")]
    pub producers: NonZeroUsize,
    /// Records in each batch
    #[arg(long, default_value = "100")]
    pub batch_records: NonZeroUsize,
    /// Batches of one producer that wait for their acknowledgement at once; up to 5 they are an idempotent producer's
    #[arg(long, default_value = "5")]
    pub in_flight: NonZeroUsize,
    /// How long each measurement of the sustained and stopped-follower workloads takes
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = duration)]
    pub sustained_seconds: Duration,
    /// How long the soak workload takes
    #[arg(long, value_name = "SECONDS", default_value = "1200", value_parser = duration)]
    pub soak_seconds: Duration,
    /// What the restart and rejoin workloads append first
    #[arg(long, default_value = "10GiB")]
    pub local_bytes: ByteSize,
    /// What the hydrate and archiver workloads have in the archive
    #[arg(long, default_value = "4GiB")]
    pub archive_bytes: ByteSize,
    /// How often the failover workload kills the leader
    #[arg(long, default_value = "50")]
    pub kills: NonZeroUsize,
    /// Where our own nodes keep their files: the disk that is measured [default: the system's directory for temporary files]
    #[arg(long, value_name = "DIR")]
    pub directory: Option<PathBuf>,
    /// The `duramen` program for our own nodes, to compare builds [default: the one that this is built with]
    #[arg(long, value_name = "FILE", conflicts_with = "node")]
    pub program: Option<PathBuf>,
    /// A setting of our own nodes; may be given many times
    #[arg(long, value_name = "SECTION.KEY=VALUE", conflicts_with = "node")]
    pub set: Vec<String>,
    /// Threads of the load generator's runtime
    #[arg(long, default_value = "1")]
    pub threads: NonZeroUsize,
    /// Writes everything that was measured to a file
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Draws latency against rate (the sweep workload)
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,
}

fn level(text: &str) -> Result<Acknowledgement, &'static str> {
    Acknowledgement::parse(text).ok_or("local, quorum or archived is expected")
}

/// Parses a number of seconds between 0.1 and one day.
fn duration(text: &str) -> Result<Duration, String> {
    match text.parse::<f64>() {
        Ok(seconds) if (0.1..=86_400.0).contains(&seconds) => Ok(Duration::from_secs_f64(seconds)),
        _ => Err("a number of seconds from 0.1 to 86400 is expected".to_owned()),
    }
}

impl Cli {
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
                bail!("{} starts and stops nodes of its own: leave --node out", own.name());
            }
            let once = ConnectOptions { retry_for: Duration::ZERO, ..ConnectOptions::default() };
            let probe = async {
                Client::connect_as(url, &self.credentials()?, once).await?.list_streams("", 1, None).await
            };
            probe.await.with_context(|| {
                format!("{url} doesn't answer as a node does to its clients (by default on port 7700, not on the operators')")
            })?;
        } else if in_memory(&self.directory()) {
            eprintln!(
                "duramen-bench: {} is in memory, where an fsync costs nothing: name a directory on the disk to measure by \
                 --directory",
                self.directory().display()
            );
        }
        if let Some(pid) = self.pid.filter(|pid| !Path::new(&format!("/proc/{pid}")).exists()) {
            bail!("--pid: there is no process {pid} on this machine");
        }
        // A bare name is looked up in PATH.
        if let Some(program) = self.program.as_ref().filter(|program| program.components().count() > 1) {
            program.metadata().with_context(|| program.display().to_string())?;
        }
        if self.record_bytes.get() > MAX_BATCH_BYTES {
            bail!("--record-bytes: no node takes a record of more than {MAX_BATCH_BYTES} bytes");
        }
        if self.svg.is_some() && !workloads.contains(&Workload::Sweep) {
            bail!("--svg draws what the workload sweep measures: name it too");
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
