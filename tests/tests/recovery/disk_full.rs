//! On a full disk, a node rejects appends and keeps serving reads. It resumes by itself when there is free space again.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytesize::ByteSize;
use duramen::api::{Appended, Code, ReadFrom, ReadRequest, StreamRef};
use duramen::config::Config;
use duramen::{Environment, Node, StartError};
use duramen_simulation::stream_ref;
use duramen_types::{CursorName, HybridTime, Offset, RestorePointName};
use duramen_wal::Disk;
use duramen_wal::sim::SimDisk;

use crate::embedded::{self, all_of};

const STREAMS: usize = 16;
const RECORD_BYTES: usize = 1_000_000;

fn stream(n: usize) -> StreamRef {
    stream_ref(&format!("stream-{n}"))
}

fn config() -> Config {
    let mut config = Config::default();
    config.node.data = Path::new("/data").to_owned();
    config.cluster.shards = Some(4);
    config.wal.segment_size = ByteSize::mib(2);
    config.wal.reserve = ByteSize::mib(2);
    config.wal.cache = ByteSize::mib(1);
    config
}

async fn start(disk: &SimDisk, config: &Config) -> Result<Node, StartError> {
    let environment = Environment { disk: Arc::new(disk.of_process()), ..Environment::machine() };
    Node::start_in(environment, config).await
}

async fn append(node: &Node, n: usize) -> Result<Appended, duramen::api::Error> {
    embedded::append(node, &format!("stream-{n}"), vec![b'x'; RECORD_BYTES]).await
}

async fn records(node: &Node, n: usize) -> Result<u64> {
    Ok(embedded::count(node, all_of(stream(n))).await?)
}

/// Appends to all streams concurrently until each gets `DiskFull`. Returns the number of acknowledged records per stream.
async fn fill(node: &Node) -> Result<Vec<u64>> {
    let writers = (0..STREAMS).map(|n| async move {
        let mut acknowledged = 0;
        loop {
            match append(node, n).await {
                Ok(_) => acknowledged += 1,
                Err(error) if error.code == Code::DiskFull => return Ok(acknowledged),
                Err(error) => return Err(error).context("only `DiskFull` is expected"),
            }
            ensure!(acknowledged < 1000, "the disk never gets full");
        }
    });
    futures::future::try_join_all(writers).await
}

async fn has_failed(node: &Node) -> bool {
    tokio::time::timeout(Duration::from_millis(300), node.failed()).await.is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_rejects_appends_serves_reads_and_recovers() -> Result<()> {
    let disk = SimDisk::new(1);
    let node = start(&disk, &config()).await?;
    for n in 0..STREAMS {
        append(&node, n).await?;
    }
    let mut expected = vec![1; STREAMS];
    for round in 1..=3 {
        disk.set_capacity(disk.used() + (24 << 20));
        for (expected, more) in expected.iter_mut().zip(fill(&node).await?) {
            *expected += more;
        }
        ensure!(!has_failed(&node).await, "round {round}: the node failed on a full disk");
        // An append that was rejected while others were in flight may fit now, and an abandoned preallocated file may free more space. Keep
        // appending until nothing fits.
        let degraded = async {
            while node.health().await.condition != duramen::status::Condition::Degraded {
                while append(&node, 0).await.is_ok() {
                    expected[0] += 1;
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(60), degraded)
            .await
            .with_context(|| format!("round {round}: a full disk is no matter of health"))?;
        let mut found = Vec::new();
        for n in 0..STREAMS {
            found.push(records(&node, n).await?);
        }
        ensure!(
            found == expected,
            "round {round}: {found:?} records are there, {expected:?} were acknowledged"
        );
    }
    node.shutdown(Duration::from_secs(20)).await.context("a full disk must not fail a shutdown")?;
    Ok(())
}

async fn expect_disk_full_at_start(disk: &SimDisk, config: &Config) -> Result<()> {
    let error = start(disk, config).await.err().context("there is no space to start")?;
    ensure!(
        matches!(&error, StartError::DiskFull { dir, available: 0, .. } if dir == Path::new("/data")),
        "{error:?}"
    );
    let message = error.to_string();
    ensure!(message.contains("/data") && message.contains("free"), "{message}");
    Ok(())
}

/// Leaves no free space, either on the disk or in preallocated WAL files.
fn fill_up(disk: &SimDisk) -> Result<()> {
    let wal = Path::new("/data/wal");
    for spare in disk.list(wal)?.iter().filter(|name| name.starts_with("spare")) {
        disk.remove(&wal.join(spare))?;
    }
    disk.set_capacity(disk.used());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_on_a_full_disk_begins_its_epoch_once_there_is_space() -> Result<()> {
    let epoch = async |node: &Node| anyhow::Ok(node.read(all_of(stream(0))).await?.stream_epoch());
    let disk = SimDisk::new(2);
    let node = start(&disk, &config()).await?;
    append(&node, 0).await?;
    let before = epoch(&node).await?;
    node.shutdown(Duration::from_secs(20)).await?;
    drop(node);

    // This space is enough to start, but is less than the part of the reserve that an epoch must leave. A preallocated file would be usable.
    let mut config = config();
    config.wal.reserve = ByteSize::mib(64);
    fill_up(&disk)?;
    disk.set_capacity(disk.used() + (4 << 20));
    let node = start(&disk, &config).await?;
    ensure!(epoch(&node).await? == before, "the disk should have been too full for an epoch");
    disk.set_capacity(u64::MAX);
    let begun = async {
        while epoch(&node).await? == before {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(Duration::from_secs(60), begun).await.context("no epoch has begun")??;
    Ok(node.shutdown(Duration::from_secs(20)).await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn start_on_a_full_disk_fails_with_advice_and_keeps_data() -> Result<()> {
    let disk = SimDisk::new(2);
    let node = start(&disk, &config()).await?;
    append(&node, 0).await?;
    node.shutdown(Duration::from_secs(20)).await?;
    drop(node);

    // The preallocated file is enough to elect a leader and serve reads.
    disk.set_capacity(disk.used());
    let node = start(&disk, &config()).await?;
    ensure!(records(&node, 0).await? == 1);
    node.shutdown(Duration::from_secs(20)).await?;
    drop(node);

    // Without that file, no leader can be elected.
    fill_up(&disk)?;
    expect_disk_full_at_start(&disk, &config()).await?;

    disk.kill();
    disk.set_capacity(u64::MAX);
    let node = start(&disk, &config()).await?;
    append(&node, 0).await?;
    // After a crash, the end of the WAL has to be rewritten, and there is no space for that.
    disk.kill();
    drop(node);
    fill_up(&disk)?;
    expect_disk_full_at_start(&disk, &config()).await?;

    disk.kill();
    disk.set_capacity(u64::MAX);
    let node = start(&disk, &config()).await?;
    ensure!(records(&node, 0).await? == 2, "what was acknowledged is all there");
    node.shutdown(Duration::from_secs(20)).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn archiving_frees_a_full_disk_by_itself() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let disk = SimDisk::new(3);
    let mut config = config();
    config.archive.url = Some(format!("file://{}", directory.path().join("archive").display()));
    config.archive.segment_age = Duration::from_secs(1);
    config.local_retention.bytes = ByteSize::mib(4);
    let node = start(&disk, &config).await?;
    disk.set_capacity(disk.used() + (24 << 20));
    let first = fill(&node).await?;
    for n in 0..STREAMS {
        let again = async {
            let mut look = tokio::time::interval(Duration::from_millis(50));
            loop {
                look.tick().await;
                match append(&node, n).await {
                    Err(error) if error.code == Code::DiskFull => {}
                    other => return other,
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(60), again).await.context("the disk stays full")??;
    }
    for (n, first) in first.iter().enumerate() {
        ensure!(records(&node, n).await? == first + 1, "stream {n}");
    }
    node.shutdown(Duration::from_secs(20)).await?;
    Ok(())
}

/// Returns the number of shards whose oldest entries have been purged locally and exist only in the archive.
async fn purged_shards(node: &Node) -> usize {
    node.status().await.shards.iter().filter(|shard| shard.local_first > 0).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_purges_archived_segments_despite_local_retention() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let disk = SimDisk::new(4);
    let mut config = config();
    config.archive.url = Some(format!("file://{}", directory.path().join("archive").display()));
    // Regular archive cycles are too rare to help.
    config.archive.segment_age = Duration::from_secs(600);
    ensure!(config.local_retention.bytes > ByteSize::gib(1));
    let node = start(&disk, &config).await?;
    append(&node, 0).await?;
    let request = ReadRequest {
        stream: stream(0),
        from: ReadFrom::Earliest,
        max_records: None,
        max_bytes: None,
        follow: true,
        as_of: None,
        seen: HybridTime::ZERO,
    };
    let mut slow = node.read(request).await?;
    disk.set_capacity(disk.used() + (24 << 20));
    let appends = async {
        for n in 1..60 {
            // On a busy machine, archiving may lag for longer than an append waits for space.
            while let Err(error) = append(&node, n % 2).await {
                ensure!(error.code == Code::DiskFull, "append {n}: {error}");
            }
        }
        Ok(())
    };
    tokio::time::timeout(Duration::from_secs(120), appends).await.context("nothing goes")??;
    ensure!(purged_shards(&node).await > 0, "nothing had to go");
    // Both the existing reader and new readers get the purged records from the archive.
    let mut followed = 0;
    while followed < 30 {
        let next = tokio::time::timeout(Duration::from_secs(60), slow.next()).await?;
        followed += next.context("the follower has ended")??.records;
    }
    ensure!((records(&node, 0).await?, records(&node, 1).await?) == (30, 30));
    node.shutdown(Duration::from_secs(20)).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn cursor_commits_leave_reserve_for_trims_and_deletes() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let disk = SimDisk::new(5);
    let node = start(&disk, &config()).await?;
    append(&node, 0).await?;
    append(&node, 1).await?;
    disk.set_capacity(disk.used() + (8 << 20));
    fill(&node).await?;
    let cursor = CursorName::parse("reader").unwrap();
    node.commit_cursor(&stream(0), &cursor, Offset::new(1)).await.context("a commit")?;
    node.trim_stream(&stream(1), Offset::new(1)).await.context("a trim")?;
    node.create_restore_point(RestorePointName::parse("full").unwrap()).await.context("a restore point")?;
    ensure!(count_as_of_now(&node).await? > 0, "the past has no records");

    // Endless cursor commits must leave part of the reserve for other operations.
    let mut commits = 0;
    let rejected = loop {
        match node.commit_cursor(&stream(0), &cursor, Offset::new(1)).await {
            Ok(_) => commits += 1,
            Err(error) => break error,
        }
        ensure!(commits < 2000, "commits take all of the reserve");
    };
    ensure!(rejected.code == Code::DiskFull && commits > 50, "after {commits} commits: {rejected}");
    node.trim_stream(&stream(1), Offset::new(1)).await.context("a trim after the commits")?;
    ensure!(count_as_of_now(&node).await? > 0);
    node.delete_stream(&stream(1)).await.context("a deletion after the commits")?;
    ensure!(!has_failed(&node).await, "the node failed on a full disk");
    node.shutdown(Duration::from_secs(20)).await?;
    Ok(())
}

/// Reads stream 0 as of now.
async fn count_as_of_now(node: &Node) -> Result<u64> {
    let request = ReadRequest {
        stream: stream(0),
        from: ReadFrom::Earliest,
        max_records: None,
        max_bytes: None,
        follow: false,
        as_of: Some(node.wall_time()),
        seen: HybridTime::ZERO,
    };
    let mut read = node.read(request).await?;
    let mut records = 0;
    while let Some(batch) = read.next().await {
        records += u64::from(batch?.records);
    }
    Ok(records)
}

#[tokio::test(flavor = "multi_thread")]
async fn closed_timestamp_advances_on_an_externally_filled_disk() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let disk = SimDisk::new(6);
    let mut config = config();
    config.archive.url = Some(format!("file://{}", directory.path().join("archive").display()));
    let node = start(&disk, &config).await?;
    append(&node, 0).await?;
    // Half of the reserve is left.
    disk.set_capacity(disk.used() + (1 << 20));
    for _ in 0..8 {
        // Either the preallocated space runs out, or the node continues in recycled segments.
        let _ = append(&node, 0).await;
    }
    let before = node.archive_flush().await?.closed_through;
    let after = node.archive_flush().await?.closed_through;
    ensure!(before.is_some() && before < after, "closed through {before:?}, then {after:?}");
    node.shutdown(Duration::from_secs(20)).await?;
    Ok(())
}
