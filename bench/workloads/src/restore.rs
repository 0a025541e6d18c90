//! Runs each restore in a child process, so that its memory and CPU time can be measured in isolation.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use duramen_archive::{Depth, Random, Store, StoreOptions};
use duramen_restore::{BranchOptions, HydrateOptions, MAX_PARALLELISM, Target, VerifyOptions};
use duramen_tests::{Deadline, Process};
use duramen_types::{BranchName, Clock as _, NodeId, SystemClock};
use serde::{Deserialize, Serialize};

use crate::archive::Archive;
use crate::usage;

/// The arguments that make this binary run a restore. They are followed by the archive URL, the new branch and, for `hydrate`, a directory.
pub const BRANCH: &str = "restore-branch";
pub const HYDRATE: &str = "restore-hydrate";
/// The argument that makes this binary verify an archive. It is followed by the archive URL and the branch to verify.
pub const VERIFY: &str = "restore-verify";

const PARENT_BRANCH: &str = "main";
const RESTORE_TIMEOUT_SECS: u64 = 280;

/// The time and resources that a restore used.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct RestoreStats {
    /// Duration of the restore itself, excluding process startup.
    pub took: Duration,
    pub objects: u64,
    pub bytes: u64,
    pub cpu: Duration,
    /// Peak resident memory in bytes.
    pub peak: u64,
}

/// Creates a branch at the end of the archive.
pub fn branch(archive: &Archive, name: &str) -> Result<RestoreStats> {
    run(archive, &[BRANCH, &archive.url(), name])
}

/// Creates a branch at the end of the archive and hydrates a data directory from it.
pub fn hydrate(archive: &Archive, name: &str, to: &Path) -> Result<RestoreStats> {
    run(archive, &[HYDRATE, &archive.url(), name, &to.display().to_string()])
}

/// Verifies every byte of every object. Fails if the archive is corrupt.
pub fn verify(archive: &Archive) -> Result<RestoreStats> {
    run(archive, &[VERIFY, &archive.url(), PARENT_BRANCH])
}

fn run(archive: &Archive, arguments: &[&str]) -> Result<RestoreStats> {
    let mut command = Command::new(std::env::current_exe().context("cannot find this binary")?);
    command.args(arguments).envs(archive.environment());
    let mut process = Process::start("a restore", &mut command)?;
    let deadline = Deadline::after_secs(RESTORE_TIMEOUT_SECS);
    process.wait_for_line(deadline, |line| serde_json::from_str(line).ok())
}

/// Entry point of the child process of [`branch`], [`hydrate`] and [`verify`]. Prints a [`RestoreStats`] as JSON.
pub fn main(arguments: &[String]) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let (took, reach) = runtime.block_on(restore(arguments))?;
    let me = std::process::id();
    let done = RestoreStats {
        took,
        objects: reach.segments + reach.snapshots,
        bytes: reach.bytes,
        cpu: usage::cpu(me)?,
        peak: usage::memory(me)?.peak,
    };
    println!("{}", serde_json::to_string(&done)?);
    Ok(())
}

async fn restore(arguments: &[String]) -> Result<(Duration, duramen_restore::Reach)> {
    let [what, url, name, rest @ ..] = arguments else { anyhow::bail!("a restore needs a URL and a branch") };
    let clock = SystemClock::new();
    let store = Store::open(url, &StoreOptions::default(), Arc::new(clock), Random::from_system()).await?;
    let parent = BranchName::parse(PARENT_BRANCH)?;
    let name = BranchName::parse(name)?;
    if what == VERIFY {
        let report = duramen_restore::verify(&store, &name, &VerifyOptions::new(Depth::Full)).await?;
        anyhow::ensure!(report.is_clean(), "the archive is corrupt: {report:?}");
        return Ok((clock.monotonic(), duramen_restore::Reach::default()));
    }
    let target = Target::LatestPerShard;
    if what == BRANCH {
        let options = BranchOptions { creator: "duramen-bench".to_owned(), dry_run: false };
        duramen_restore::branch(&store, &parent, Some(&name), &target, &options).await?;
        return Ok((clock.monotonic(), duramen_restore::Reach::default()));
    }
    let to = rest.first().context("hydrate needs a directory")?;
    let mut options = HydrateOptions::new(NodeId::new(1));
    options.branch = Some(name);
    options.parallelism = MAX_PARALLELISM.min(16);
    let report = duramen_restore::hydrate(&store, &parent, &target, Path::new(to), &options).await?;
    Ok((clock.monotonic(), report.fetched))
}
