//! A soak test that simulates hours of operation in minutes. It runs a mixed load with an archive, retains far less locally than it writes,
//! and has one consumer at the tail and one far behind. It fails if memory, archive lag or local disk use keeps growing.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use duramen_client::{AppenderOptions, ReadFrom, ReadOptions};
use duramen_types::{Clock as _, CursorName, Offset, StreamName, SystemClock};

use super::archive::until_archived;
use super::{Bench, Workload};
use crate::content::{Content, record};
use crate::node::Target;
use crate::produce::{self, Batches};
use crate::report::Measurement;
use crate::restore;

const MIB: u64 = 1 << 20;
/// The load consists of batches to three streams and single records to a fourth.
const BATCHES_MIB_PER_SECOND: f64 = 8.0;
const BATCH_STREAMS: usize = 3;
const SINGLE_APPEND_INTERVAL: Duration = Duration::from_millis(5);
/// Local retention holds about half a minute of the load.
const SETTINGS: [&str; 4] = [
    "local_retention.bytes=256MiB",
    "wal.segment_size=32MiB",
    "archive.segment_size=32MiB",
    "archive.snapshot_schedule=0 */2 * * * *",
];
/// The lagging consumer starts this long after the producers and then reads at their rate, so much of its data is only in the archive.
const LAGGING_READER_DELAY: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How many records the tailing consumer reads between committing its cursor and trimming the stream.
const CURSOR_COMMIT_INTERVAL: u64 = 1000;
const GROWTH_SLACK: u64 = 8 * MIB;
const TAIL_READER_TIMEOUT: Duration = Duration::from_secs(60);

/// One sample of the node's resource use, in bytes.
#[derive(Debug, Clone, Copy)]
struct Sample {
    resident: u64,
    lag: u64,
    local: u64,
}

pub async fn run(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let name = workload.name();
    let seconds = bench.soak;
    bench
        .factory
        .ensure_free_space(seconds.as_secs() * (BATCHES_MIB_PER_SECOND as u64 + 1) * MIB + (1 << 30))?;
    let (mut node, archive) = bench.archived(&SETTINGS)?;
    let target = node.target()?;
    let total = Arc::new(AtomicU64::new(u64::MAX));

    let singles = tokio::spawn(singles(target.clone(), seconds));
    let tail = tokio::spawn(follow(target.clone(), Arc::clone(&total)));
    let behind = tokio::spawn(far_behind(target.clone(), name.clone(), seconds));
    let watched = tokio::spawn(watch(target.clone(), node.data(), seconds));
    let how = Batches {
        producers: BATCH_STREAMS,
        content: Content::Mixed,
        rate: Some(BATCHES_MIB_PER_SECOND),
        seconds,
        ..bench.batches()
    };
    let measured = produce::batches(&target, &name, how).await?;
    let acknowledged = singles.await??;
    let seen = watched.await??;
    let read_behind = behind.await??;
    let caught_up = until_archived(&target).await?;
    total.store(acknowledged, Ordering::Relaxed);
    let late = "the tailing consumer did not receive all acknowledged records";
    tokio::time::timeout(TAIL_READER_TIMEOUT, tail).await.context(late)???;
    ensure!(
        measured.mib_per_second > 0.95 * BATCHES_MIB_PER_SECOND,
        "the node accepted only {:.1} MiB/s of the {BATCHES_MIB_PER_SECOND} that were offered",
        measured.mib_per_second
    );
    ensure_no_growth("resident memory", &seen, |seen| seen.resident)?;
    ensure_no_growth("the archive lag", &seen, |seen| seen.lag)?;
    ensure_no_growth("local disk usage", &seen, |seen| seen.local)?;
    node.stop()?;
    restore::verify(&archive)?;

    let most = |what: fn(&Sample) -> u64| seen.iter().map(what).max().unwrap_or_default() as f64 / MIB as f64;
    Ok(vec![
        measured
            .with("most resident mib", most(|seen| seen.resident))
            .with("most lag mib", most(|seen| seen.lag))
            .with("most local mib", most(|seen| seen.local))
            .with("caught up after s", caught_up.as_secs_f64())
            .with("single records", acknowledged as f64)
            .with("read far behind mib", read_behind as f64 / MIB as f64),
    ])
}

fn single_stream() -> Result<StreamName> {
    Ok(StreamName::parse("bench-soak-single")?)
}

/// Appends numbered records one at a time and returns how many were acknowledged.
async fn singles(target: Target, seconds: Duration) -> Result<u64> {
    let client = target.connect().await?;
    let appender = client.appender(&single_stream()?, target.options(&AppenderOptions::default()));
    let clock = SystemClock::new();
    let mut number = 0_u64;
    while clock.monotonic() < seconds {
        let mut value = vec![b'.'; 1024];
        value[..8].copy_from_slice(&number.to_le_bytes());
        appender.append(&record(value, 0)).await?.await?;
        number += 1;
        tokio::time::sleep(SINGLE_APPEND_INTERVAL).await;
    }
    Ok(number)
}

/// Tails the numbered records until `total` is set and reached. Each record must arrive exactly once and in order.
async fn follow(target: Target, total: Arc<AtomicU64>) -> Result<()> {
    let client = target.connect().await?;
    let stream = single_stream()?;
    let mut reader = loop {
        let options = ReadOptions { from: ReadFrom::Earliest, follow: true, ..ReadOptions::default() };
        let mut reader = client.reader(&stream, options);
        match reader.start().await {
            Ok(_) => break reader,
            // The producer has not created it yet.
            Err(_) if total.load(Ordering::Relaxed) == u64::MAX => tokio::time::sleep(POLL_INTERVAL).await,
            Err(error) => return Err(error.into()),
        }
    };
    let cursor = CursorName::parse("soak")?;
    let mut next = 0;
    let mut committed = 0;
    while next < total.load(Ordering::Relaxed) {
        let Ok(batch) = tokio::time::timeout(POLL_INTERVAL, reader.next_batch()).await else { continue };
        let batch = batch?.context("a tailing reader ended unexpectedly")?;
        for record in &batch.decode()? {
            let record = record?;
            let number = record
                .value
                .and_then(|value| value.first_chunk::<8>())
                .map(|number| u64::from_le_bytes(*number));
            ensure!(number == Some(next), "the tailing consumer received {number:?}, expected {next}");
            next += 1;
        }
        // Commit the cursor and trim older records, as a real consumer would.
        if next >= committed + CURSOR_COMMIT_INTERVAL {
            committed = next;
            client.commit_cursor(&stream, &cursor, Offset::new(next)).await?;
            client
                .trim_stream(&stream, Offset::new(next.saturating_sub(10 * CURSOR_COMMIT_INTERVAL)))
                .await?;
        }
    }
    Ok(())
}

/// Reads a stream of batches from its start at the rate at which it is written. Returns the bytes of values read.
async fn far_behind(target: Target, name: String, seconds: Duration) -> Result<u64> {
    tokio::time::sleep(LAGGING_READER_DELAY.min(seconds / 4)).await;
    let client = target.connect().await?;
    // Without `follow`, the reader would stop at the tail as of its start.
    let options = ReadOptions { from: ReadFrom::Earliest, follow: true, ..ReadOptions::default() };
    let mut reader = client.reader(&produce::stream(&name, 0)?, options);
    let pace = BATCHES_MIB_PER_SECOND * MIB as f64 / BATCH_STREAMS as f64;
    let clock = SystemClock::new();
    let mut next = Offset::ZERO;
    let mut bytes = 0_u64;
    while clock.monotonic() < seconds - LAGGING_READER_DELAY.min(seconds / 4) {
        let batch = reader.next_batch().await?.context("a tailing reader ended unexpectedly")?;
        for record in &batch.decode()? {
            let record = record?;
            ensure!(
                record.offset == next,
                "the lagging consumer received offset {}, expected {next}",
                record.offset
            );
            next = next.next();
            bytes += record.value.map_or(0, <[u8]>::len) as u64;
        }
        let due = Duration::from_secs_f64(bytes as f64 / pace);
        tokio::time::sleep(due.saturating_sub(clock.monotonic())).await;
    }
    ensure!(
        bytes as f64 > 0.9 * pace * clock.monotonic().as_secs_f64(),
        "the lagging consumer received only {bytes} bytes"
    );
    Ok(bytes)
}

/// Samples the node every second and prints a progress line every minute.
async fn watch(target: Target, data: std::path::PathBuf, seconds: Duration) -> Result<Vec<Sample>> {
    let clock = SystemClock::new();
    let mut all = Vec::new();
    while clock.monotonic() < seconds {
        tokio::time::sleep(POLL_INTERVAL).await;
        let target = target.clone();
        let log = data.join("wal");
        let seen = tokio::task::spawn_blocking(move || {
            let resident = target.memory().context("cannot read the node's memory usage")?.resident;
            Ok::<_, anyhow::Error>(Sample { resident, lag: target.lag()?, local: bytes_in(&log) })
        });
        let seen = seen.await??;
        all.push(seen);
        if all.len() % 60 == 0 {
            eprintln!(
                "soak: {} of {} s, resident {} MiB, unarchived {} MiB, local {} MiB",
                clock.monotonic().as_secs(),
                seconds.as_secs(),
                seen.resident / MIB,
                seen.lag / MIB,
                seen.local / MIB
            );
        }
    }
    Ok(all)
}

/// Returns the total size of a directory's files, skipping any that are deleted during the scan.
fn bytes_in(directory: &std::path::Path) -> u64 {
    let files = std::fs::read_dir(directory).into_iter().flatten().flatten();
    files.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
}

/// Fails if the median of the last third of the samples exceeds that of the middle third by more than 10% plus [`GROWTH_SLACK`].
/// Medians ignore the temporary peak of each archive cycle.
fn ensure_no_growth(what: &str, seen: &[Sample], value: fn(&Sample) -> u64) -> Result<()> {
    let third = seen.len().div_ceil(3).max(1);
    let median = |from: usize| {
        let mut values: Vec<u64> = seen.iter().skip(from).take(third).map(value).collect();
        values.sort_unstable();
        values.get(values.len() / 2).copied().unwrap_or_default()
    };
    let middle = median(third);
    let last = median(2 * third);
    ensure!(
        last <= middle + middle / 10 + GROWTH_SLACK,
        "{what} keeps growing: the median was {} MiB in the last third of the run, and {} MiB in the middle third",
        last / MIB,
        middle / MIB
    );
    Ok(())
}
