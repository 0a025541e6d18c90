//! Checkpoints and the archive stay consistent with the log after a power cut, or after the clock is set back.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use duramen::config::{Config, Fsync};
use duramen::{Environment, Node};
use duramen_archive::{Random, Store, StoreOptions};
use duramen_restore::{BranchOptions, Target};
use duramen_simulation::stream_ref;
use duramen_types::{Acknowledgement, BranchName, Clock, HybridTime, SystemClock};
use duramen_wal::sim::SimDisk;

use crate::embedded::{all_of, append, append_at, count};

#[tokio::test(flavor = "multi_thread")]
async fn checkpoint_is_never_ahead_of_the_wal_after_power_cut() -> Result<()> {
    let disk = SimDisk::new(6);
    let mut config = Config::default();
    config.node.data = PathBuf::from("/data");
    config.cluster.shards = Some(1);
    config.wal.checkpoint_bytes = bytesize::ByteSize::mib(1);
    config.wal.fsync = Fsync::Interval;
    // Effectively never.
    config.wal.fsync_interval = Duration::from_secs(3600);
    let start = || {
        let environment = Environment { disk: Arc::new(disk.of_process()), ..Environment::machine() };
        Node::start_in(environment, &config)
    };
    let node = start().await?;
    let checkpoint = Path::new("/data/checkpoint/0001.checkpoint");
    let saved = async {
        while disk.content(checkpoint).is_err() {
            append(&node, "s", "x".repeat(100_000)).await?;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(Duration::from_secs(60), saved).await.context("no checkpoint for a minute")??;
    disk.power_cut();
    drop(node);
    let node = start().await.context("the log resumes where its checkpoint ends")?;
    ensure!(count(&node, all_of(stream_ref("s"))).await? >= 10, "what the checkpoint holds is here");
    node.shutdown(Duration::from_secs(20)).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_is_never_ahead_of_the_wal_after_power_cut() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let disk = SimDisk::new(5);
    let mut config = Config::default();
    config.node.data = PathBuf::from("/data");
    config.cluster.shards = Some(1);
    config.wal.segment_size = bytesize::ByteSize::mib(1);
    config.wal.fsync = Fsync::Interval;
    // Effectively never.
    config.wal.fsync_interval = Duration::from_secs(3600);
    config.archive.url = Some(format!("file://{}", directory.path().join("archive").display()));
    let start = || {
        let environment = Environment { disk: Arc::new(disk.of_process()), ..Environment::machine() };
        Node::start_in(environment, &config)
    };
    for round in 1..=3 {
        let node = start().await?;
        append_at(&node, "s", "archived", Some(Acknowledgement::Archived))
            .await
            .with_context(|| format!("round {round}"))?;
        disk.power_cut();
        drop(node);
    }
    let node = start().await?;
    ensure!(count(&node, all_of(stream_ref("s"))).await? == 3, "what was archived is here too");
    append_at(&node, "s", "archived", Some(Acknowledgement::Archived))
        .await
        .context("the log continues its archive")?;
    node.shutdown(Duration::from_secs(20)).await?;
    Ok(())
}

/// A wall clock that the test sets explicitly.
#[derive(Debug)]
struct ManualClock(AtomicU64, SystemClock);

impl Clock for ManualClock {
    fn now(&self) -> HybridTime {
        HybridTime::from_micros(self.0.load(Ordering::Relaxed))
    }

    fn monotonic(&self) -> Duration {
        self.1.monotonic()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn branch_writes_after_branch_point_despite_clock_rollback() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let url = format!("file://{}", directory.path().join("archive").display());
    let clock = Arc::new(ManualClock(AtomicU64::new(1_000_000_000_000), SystemClock::new()));
    let start = |disk: &SimDisk, branch: &str| {
        let mut config = Config::default();
        config.node.data = Path::new("/data").join(branch);
        config.cluster.shards = Some(1);
        config.wal.segment_size = bytesize::ByteSize::mib(1);
        config.archive.url = Some(url.clone());
        config.archive.branch = Some(BranchName::parse(branch).unwrap());
        let disk = Arc::new(disk.clone());
        let clock = Arc::clone(&clock);
        let environment = Environment { disk, clock, ..Environment::machine() };
        async move { Node::start_in(environment, &config).await }
    };
    let one = SimDisk::new(1);
    let other = SimDisk::new(2);
    let node = start(&one, "main").await?;
    append(&node, "s", "first").await?;
    // The archive cycle that sets the closed timestamp runs long after the last write.
    clock.0.store(1_020_000_000_000, Ordering::Relaxed);
    node.archive_flush().await?;
    node.shutdown(Duration::from_secs(20)).await?;

    let store =
        Store::open(&url, &StoreOptions::default(), Arc::clone(&clock) as _, Random::from_system()).await?;
    let main = BranchName::parse("main")?;
    let name = BranchName::parse("again")?;
    let options = BranchOptions::default();
    let made = duramen_restore::branch(&store, &main, Some(&name), &Target::Latest, &options).await?;
    let cut = made.plan.time;
    ensure!(cut.as_micros() >= 1_020_000_000_000, "{cut} is not the time of the round");
    let node = start(&other, "again").await?;
    node.shutdown(Duration::from_secs(20)).await?;
    drop(node);

    clock.0.store(1_010_000_000_000, Ordering::Relaxed);
    let node = start(&other, "again").await?;
    let appended = append(&node, "s", "second").await?;
    ensure!(appended.time > cut, "{} is written at or before the cut {cut}", appended.time);
    node.shutdown(Duration::from_secs(20)).await?;
    Ok(())
}
