//! Workloads with an object store.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use duramen_client::RestoreOptions;
use duramen_types::{Clock as _, Offset, RestoreState, SystemClock};

use super::{Bench, Workload, local};
use crate::archive::Archive;
use crate::content::Content;
use crate::node::{ManagedNode, Target};
use crate::produce::{self, Batches};
use crate::report::{Measurement, Meter, Totals};
use crate::{restore, usage};

const MIB: f64 = 1_048_576.0;
/// How often the archive lag is polled.
const LAG_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the archive may take to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(280);

/// Settings that delete local segments as early as possible, to keep disk use low.
const NO_LOCAL_RETENTION: [&str; 2] = ["local_retention.bytes=0", "wal.segment_size=64MiB"];

pub async fn sustained(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let mut all = Vec::new();
    // Space for the local retention, plus the archived copy of the incompressible records.
    bench.factory.ensure_free_space((2 << 30) + bench.sustained.as_secs() * (100 << 20))?;
    for (content, rate) in [(Content::Text, 150.0), (Content::Random, 100.0)] {
        let (node, _archive) = bench.archived(&["local_retention.bytes=1GiB"])?;
        let target = node.target()?;
        let how = Batches { content, rate: Some(rate), seconds: bench.sustained, ..bench.batches() };
        let lag = LagMonitor::watch(target.clone());
        let measured = produce::batches(&target, &workload.name(), how).await?;
        let at_end = target.lag()?;
        let caught_up = until_archived(&target).await?;
        all.push(
            lag.finish(measured)
                .await
                .with("lag at end mib", at_end as f64 / MIB)
                .with("caught up after s", caught_up.as_secs_f64()),
        );
    }
    Ok(all)
}

pub async fn steady(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let (node, _archive) = bench.archived(&[])?;
    let target = node.target()?;
    let seconds = bench.seconds.max(Duration::from_secs(20));
    let lag = LagMonitor::watch(target.clone());
    let measured = produce::scheduled(&target, &workload.name(), local::steady_schedule(seconds)).await?;
    Ok(vec![lag.finish(measured).await.compare_with_echo(bench.ceilings.echo_steady)])
}

pub async fn cold(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let name = workload.name();
    let bytes = bench.archive_bytes.min(1 << 30);
    bench.factory.ensure_free_space(2 * bytes)?;
    let (mut node, archive) = bench.archived(&NO_LOCAL_RETENTION)?;
    local::fill(&node.target()?, &name, bench, bench.batch_records, bytes).await?;
    until_archived(&node.target()?).await?;
    // A node on a new branch has no local data, so it must read from the archive.
    node.stop()?;
    restore::branch(&archive, "cold")?;
    let mut branched = node_on_branch(bench, &archive, "cold")?;
    branched.start()?;
    let target = branched.target()?;
    let stream = produce::stream(&name, 0)?;
    let measured = local::read_all(&target, &name, &stream, bench.batch_records).await?;
    let rate = measured.mib_per_second;
    Ok(vec![measured.share(
        "of object store GET",
        rate,
        bench.ceilings.store.map(|store| store.get_mib_per_second),
    )])
}

pub async fn undelete(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let name = workload.name();
    let bytes = bench.archive_bytes.min(2 << 30);
    bench.factory.ensure_free_space(4 * bytes)?;
    let (mut node, archive) = bench.archived(&NO_LOCAL_RETENTION)?;
    let appended = local::fill(&node.target()?, &name, bench, bench.batch_records, bytes).await?;
    until_archived(&node.target()?).await?;
    node.stop()?;
    restore::branch(&archive, "cold")?;
    let mut node = node_on_branch(bench, &archive, "cold")?;
    node.start()?;
    let stream = produce::stream(&name, 0)?;
    let read = local::read_all(&node.target()?, "cold", &stream, bench.batch_records).await?;
    node.target()?.connect().await?.delete_stream(&stream).await?;
    // A restart empties the caches, so that the baseline is the memory of an idle node. This thread must stay free to close its
    // connections, or the node would wait for them.
    let node =
        tokio::task::spawn_blocking(move || node.stop().and_then(|()| node.start()).map(|_| node)).await??;
    let target = node.target()?;
    let client = target.connect().await?;
    let pid = target.pid.context("the node's process is unknown")?;
    let mut options = RestoreOptions::default();
    // A rate limit selects the copy.
    options.rate = Some(u64::MAX);
    let idle = usage::memory(pid)?.resident;
    let running = Meter::begin(Some(&target));
    let restore =
        client.wait_for_restore(&client.restore_stream(&stream, &options).await?.restore, |_| ()).await?;
    anyhow::ensure!(restore.state == RestoreState::Finished, "the restore did not finish: {restore:?}");
    let counted = Totals { records: restore.offsets.end.get(), bytes: read.bytes, latency: None };
    let measured = running.end(&name, format!("{} MiB, without a rate limit", read.bytes >> 20), counted);
    let rate = measured.mib_per_second;
    let extra = usage::memory(pid)?.peak.saturating_sub(idle);
    let measured = measured
        .with("extra memory mib", extra as f64 / MIB)
        .share("of a cold read", rate, Some(read.mib_per_second))
        .share("of the disk", rate, bench.ceilings.disk_1m.map(|disk| disk.mib_per_second))
        .share("of the original appends", rate, Some(appended.mib_per_second));
    Ok(vec![read, measured])
}

/// Prepares a node with an empty directory for a branch of the archive, without starting it.
pub(super) fn node_on_branch(bench: &Bench, archive: &Archive, branch: &str) -> Result<ManagedNode> {
    let mut node = bench.factory.prepare()?;
    node.set_archive(archive);
    node.set(format!("archive.branch={branch}"));
    Ok(node)
}

/// Fills an archive with `--archive-bytes`, or for at most four minutes. Returns the stopped node, the archive and the bytes of values
/// written.
async fn filled(bench: &Bench, name: &str, content: Content) -> Result<(ManagedNode, Archive, u64)> {
    let (mut node, archive) = bench.archived(&NO_LOCAL_RETENTION)?;
    let how =
        Batches { bytes: bench.archive_bytes, seconds: Duration::from_secs(240), content, ..bench.batches() };
    let filled = produce::batches(&node.target()?, name, how).await?;
    until_archived(&node.target()?).await?;
    node.stop()?;
    Ok((node, archive, filled.bytes))
}

fn branched(archive: &Archive, bytes: u64, name: &str) -> Result<Measurement> {
    let running = Meter::begin(None);
    let branched = restore::branch(archive, name)?;
    let setting = format!("archive with {} MiB of values", bytes >> 20);
    Ok(running.end("branch", setting, Totals::default()).with("ms", branched.took.as_secs_f64() * 1e3))
}

pub async fn branch(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    // Space for the compressed text in the archive, and for the WAL until it is archived.
    bench.factory.ensure_free_space(bench.archive_bytes)?;
    let (_, archive, bytes) = filled(bench, &workload.name(), Content::Text).await?;
    let mut all = Vec::new();
    for name in ["one", "two", "three"] {
        let measured = branched(&archive, bytes, name)?;
        let ready = node_on_branch(bench, &archive, name)?.start()?;
        all.push(measured.with("node ready after ms", ready.as_secs_f64() * 1e3));
    }
    Ok(all)
}

pub async fn hydrate(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let name = workload.name();
    // Space for three copies: the archive, the WAL until it is archived, and the hydrated directory.
    bench.factory.ensure_free_space(3 * bench.archive_bytes)?;
    let (_, archive, bytes) = filled(bench, &name, Content::Mixed).await?;
    let mut all = vec![branched(&archive, bytes, "elsewhere")?];
    all.push(measure_hydrate(bench, &archive, &name, "rebuilt")?);
    all.extend(rclone(bench, &archive)?);
    Ok(all)
}

pub async fn hydrate_trimmed(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let name = workload.name();
    bench.factory.ensure_free_space(3 * bench.archive_bytes)?;
    let (mut node, archive, _) = filled(bench, &name, Content::Mixed).await?;
    let whole = measure_hydrate(bench, &archive, &name, "whole")?;
    node.start()?;
    let target = node.target()?;
    let client = target.connect().await?;
    for number in 0..bench.producers {
        let stream = produce::stream(&name, number)?;
        let tail = client.describe_stream(&stream).await?.tail;
        client.trim_stream(&stream, Offset::new(tail.get() / 10 * 9)).await?;
    }
    // Take a snapshot, because a restore replays everything after the latest one.
    target.post("/admin/archive/flush")?;
    target.post("/admin/snapshot")?;
    node.stop()?;
    let trimmed = measure_hydrate(bench, &archive, &name, "trimmed")?;
    let share = trimmed.seconds / whole.seconds;
    Ok(vec![whole, trimmed.with("% of the time for all", share * 100.0)])
}

/// Measures hydrating the end of the archive as `branch` into a temporary directory.
fn measure_hydrate(bench: &Bench, archive: &Archive, name: &str, branch: &str) -> Result<Measurement> {
    let directory = tempfile::tempdir_in(&bench.factory.directory)?;
    let running = Meter::begin(None);
    let done = restore::hydrate(archive, branch, &directory.path().join("data"))?;
    let setting = format!("{} objects, {} MiB, 16 at once, verified", done.objects, done.bytes >> 20);
    let counted = Totals { records: 0, bytes: done.bytes, latency: None };
    let measured = running.end(name, setting, counted);
    let rate = measured.mib_per_second;
    let measured =
        measured.with("cpu s", done.cpu.as_secs_f64()).with("peak rss mib", done.peak as f64 / MIB);
    Ok(measured.share(
        "of object store GET",
        rate,
        bench.ceilings.store.map(|store| store.get_mib_per_second),
    ))
}

/// Measures `rclone copy` of the same objects for comparison. Returns `None` if rclone is missing or fails.
fn rclone(bench: &Bench, archive: &Archive) -> Result<Option<Measurement>> {
    let directory = tempfile::tempdir_in(&bench.factory.directory)?;
    let environment = archive.environment();
    let key = |name: &str| {
        environment.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str()).unwrap_or_default()
    };
    let mut command = Command::new("rclone");
    command
        .args(["copy", "--transfers", "16", "--config", "/dev/null"])
        .arg(format!(":s3:{}", archive.bucket.name()))
        .arg(directory.path())
        // rclone can't use a CA bundle with a server that has no TLS.
        .env_remove("AWS_CA_BUNDLE")
        .env("RCLONE_S3_PROVIDER", "Minio")
        .env("RCLONE_S3_ENDPOINT", archive.endpoint())
        .env("RCLONE_S3_ACCESS_KEY_ID", key("AWS_ACCESS_KEY_ID"))
        .env("RCLONE_S3_SECRET_ACCESS_KEY", key("AWS_SECRET_ACCESS_KEY"));
    let running = Meter::begin(None);
    let status = match command.status() {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        status => status.context("rclone")?,
    };
    if !status.success() {
        eprintln!("rclone exited with {status}, so the comparison is skipped");
        return Ok(None);
    }
    let bytes = bytes_under(directory.path())?;
    let counted = Totals { records: 0, bytes, latency: None };
    let setting = format!("rclone copy, 16 transfers, {} MiB, nothing verified", bytes >> 20);
    Ok(Some(running.end("rclone", setting, counted)))
}

fn bytes_under(directory: &std::path::Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        bytes += if kind.is_dir() { bytes_under(&entry.path())? } else { entry.metadata()?.len() };
    }
    Ok(bytes)
}

pub async fn archiver(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let name = workload.name();
    bench.factory.ensure_free_space(2 * bench.archive_bytes)?;
    let mut node = bench.factory.start(None, &[])?;
    let how = Batches {
        bytes: bench.archive_bytes,
        seconds: Duration::from_secs(240),
        content: Content::Mixed,
        ..bench.batches()
    };
    let filled = produce::batches(&node.target()?, &name, how).await?;
    node.stop()?;
    // The WAL holds data and the archive is empty, as after an object store outage.
    let archive = Archive::new(bench.store_latency)?;
    node.set_archive(&archive);
    node.start()?;
    let target = node.target()?;
    let running = Meter::begin(Some(&target));
    until_archived(&target).await?;
    let setting =
        format!("{} MiB of mixed records, from local segments into an empty archive", filled.bytes >> 20);
    let counted = Totals { records: filled.records, bytes: filled.bytes, latency: None };
    let measured = running.end(&name, setting, counted);
    let rate = measured.mib_per_second;
    Ok(vec![measured.share(
        "of object store PUT",
        rate,
        bench.ceilings.store.map(|store| store.put_mib_per_second),
    )])
}

/// Waits until everything that was acknowledged is in the archive.
pub async fn until_archived(target: &Target) -> Result<Duration> {
    let clock = SystemClock::new();
    loop {
        let status = target.page("/admin/archive/status")?;
        if status.get("lag_entries").and_then(serde_json::Value::as_u64) == Some(0) {
            return Ok(clock.monotonic());
        }
        anyhow::ensure!(clock.monotonic() < CATCH_UP_TIMEOUT, "the archive did not catch up: {status}");
        tokio::time::sleep(LAG_POLL_INTERVAL).await;
    }
}

/// Tracks the maximum archive lag while a workload runs.
struct LagMonitor(tokio::task::JoinHandle<()>, std::sync::Arc<std::sync::atomic::AtomicU64>);

impl LagMonitor {
    fn watch(target: Target) -> Self {
        let max_lag = std::sync::Arc::new(std::sync::atomic::AtomicU64::new(0));
        let seen = std::sync::Arc::clone(&max_lag);
        let task = tokio::spawn(async move {
            loop {
                let target = target.clone();
                // A failed poll is ignored, because the figure is only informational.
                if let Ok(Ok(lag)) = tokio::task::spawn_blocking(move || target.lag()).await {
                    seen.fetch_max(lag, std::sync::atomic::Ordering::Relaxed);
                }
                tokio::time::sleep(LAG_POLL_INTERVAL).await;
            }
        });
        Self(task, max_lag)
    }

    async fn finish(self, measured: Measurement) -> Measurement {
        self.0.abort();
        let max_lag = self.1.load(std::sync::atomic::Ordering::Relaxed);
        measured.with("most lag mib", max_lag as f64 / MIB)
    }
}
