//! A real MinIO server. The binary is found on the machine or built once from its Go module, and started on a free port.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use tempfile::TempDir;

use crate::s3::{Credentials, REGION};
use crate::{Deadline, Process, Signal, free_addresses};

/// The name of the directory that holds the buckets.
const DATA_DIRECTORY: &str = "data";

/// A MinIO server with a temporary directory; killed when dropped.
#[derive(Debug)]
pub(crate) struct Minio {
    pub address: SocketAddr,
    program: PathBuf,
    credentials: Credentials,
    // Declared before the directory, so that the process is killed before its files are deleted.
    process: Mutex<Process>,
    directory: TempDir,
}

/// Returns the MinIO binary: `minio` on `PATH`, else the cached build, else a new build in the full tier.
pub(crate) fn program() -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    if let Some(found) = std::env::split_paths(&path).map(|dir| dir.join("minio")).find(|file| file.is_file())
    {
        return Ok(found);
    }
    let build = Path::new(env!("CARGO_MANIFEST_DIR")).join("minio/build");
    let output = Command::new("bash")
        .arg(&build)
        .args(crate::sample(Some("--cached"), None))
        .output()
        .context("bash, which builds MinIO, does not start")?;
    if !output.status.success() {
        bail!("{}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(PathBuf::from(String::from_utf8(output.stdout)?.trim()))
}

impl Minio {
    pub fn start(program: &Path, credentials: &Credentials) -> Result<Self> {
        // Another process may take the chosen port before MinIO binds it, so retry with a different port.
        let mut last = None;
        for _ in 0..5 {
            match Self::start_once(program, credentials) {
                Ok(server) => return Ok(server),
                Err(error) => last = Some(error),
            }
        }
        Err(last.expect("at least one attempt was made").context("MinIO does not start"))
    }

    fn start_once(program: &Path, credentials: &Credentials) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("duramen-minio-").tempdir()?;
        let [address] = free_addresses()?;
        let process = Mutex::new(serve(program, credentials, address, directory.path())?);
        Ok(Self {
            address,
            program: program.to_owned(),
            credentials: credentials.clone(),
            process,
            directory,
        })
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        self.process.lock().signal(signal)
    }

    pub fn kill(&self) -> Result<()> {
        self.process.lock().kill_9().map(drop)
    }

    /// Restarts the server with the same address and data, after [`Self::kill`].
    pub fn start_again(&self) -> Result<()> {
        // Another process's connection may briefly occupy the port.
        let deadline = Deadline::after_secs(60);
        loop {
            match serve(&self.program, &self.credentials, self.address, self.directory.path()) {
                Ok(process) => {
                    *self.process.lock() = process;
                    return Ok(());
                }
                Err(error) if deadline.has_passed() => {
                    return Err(error.context("MinIO does not start again"));
                }
                Err(_) => {}
            }
        }
    }

    /// Returns the data directory. Move it only while the server is stopped.
    pub fn data(&self) -> PathBuf {
        self.directory.path().join(DATA_DIRECTORY)
    }
}

/// Starts MinIO on the data in `directory`, and waits until it accepts requests.
fn serve(
    program: &Path,
    credentials: &Credentials,
    address: SocketAddr,
    directory: &Path,
) -> Result<Process> {
    let [console] = free_addresses()?;
    let mut command = Command::new(program);
    command
        .args(["server", "--quiet", "--address", &address.to_string()])
        .args(["--console-address", &console.to_string()])
        .arg("--certs-dir")
        .arg(directory.join("certs"))
        .arg(directory.join(DATA_DIRECTORY))
        // The machine's environment may hold settings that are meant for other servers.
        .env_clear()
        .env("HOME", directory)
        .env("MINIO_ROOT_USER", &credentials.access_key)
        .env("MINIO_ROOT_PASSWORD", &credentials.secret_key)
        .env("MINIO_REGION", REGION)
        .env("MINIO_BROWSER", "off")
        .env("MINIO_UPDATE", "off");
    let mut process = Process::start("minio", &mut command)?;
    // The health endpoint succeeds before MinIO accepts requests. It is ready once it returns 404 for a missing bucket.
    let endpoint = format!("http://{address}");
    process.wait_until(Deadline::after_secs(60), || {
        match credentials.send_request("GET", &endpoint, "readiness")? {
            (404, _) => Ok(()),
            (status, body) => bail!("it responds with {status}: {body}"),
        }
    })?;
    Ok(process)
}

/// Checks that the server at `endpoint` is MinIO. The error describes how the health request failed.
pub(crate) fn check_health(endpoint: &str) -> Result<()> {
    let health = ureq::get(format!("{endpoint}/minio/health/ready")).config();
    health.timeout_global(Some(Duration::from_secs(5))).build().call()?;
    Ok(())
}
