//! Three-node workloads: failover, idle cost, rejoining after a wipe, a stopped follower, rolling restarts and upgrades.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use duramen_client::{AppenderOptions, Client, ConnectOptions};
use duramen_tests::{Signal, free_addresses};
use duramen_types::{Clock as _, StreamName, SystemClock, TenantName, shard_of};
use parking_lot::Mutex;
use tempfile::TempDir;

use super::archive::until_archived;
use super::local::steady_schedule;
use super::{Bench, Workload};
use crate::content::{Content, record};
use crate::node::{ManagedNode, NodeFactory, Target};
use crate::produce::{Batches, Schedule, batches, scheduled, scheduled_with, stream};
use crate::report::{Measurement, Meter, Totals};
use crate::turns::{compare_p99, merge_turns, turns};

pub(super) const NODES: usize = 3;
const STREAM: &str = "bench-failover";
const MIB: f64 = 1_048_576.0;
/// How long a cluster waits for an unreachable node before it can be replaced.
const REPLACEMENT_DELAY: Duration = Duration::from_secs(15);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How many records must be acknowledged after a failover before its pause is recorded.
const RECORDS_AFTER_FAILOVER: u64 = 20;
/// Delay between kills, so that each one hits a cluster that is serving appends.
const SETTLE_TIME: Duration = Duration::from_millis(500);

/// The producer's progress and its longest pause.
#[derive(Debug, Default)]
struct ProducerProgress {
    records: u64,
    last: Duration,
    longest: Duration,
}

pub async fn failover(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let (_archive, mut nodes) = cluster(bench)?;
    until_healthy(&nodes).await?;
    let running = Meter::begin(None);
    let progress = Arc::new(Mutex::new(ProducerProgress::default()));
    let producer = tokio::spawn(produce(all(&nodes)?, bench.record_bytes, Arc::clone(&progress)));
    let mut pauses = Vec::new();
    for _ in 0..bench.kills {
        tokio::time::sleep(SETTLE_TIME).await;
        anyhow::ensure!(!producer.is_finished(), "the producer stopped early");
        let leader = leader(&nodes, &StreamName::parse(STREAM)?)?;
        let mut node = nodes.swap_remove(leader);
        progress.lock().longest = Duration::ZERO;
        // Restart at once, as a service manager would. Use a blocking task so that the producer keeps running.
        let node = tokio::task::spawn_blocking(move || {
            node.kill()?;
            node.start()?;
            Ok::<_, anyhow::Error>(node)
        });
        nodes.push(node.await??);
        until_healthy(&nodes).await?;
        // The length of a pause is only known once appends resume.
        let before = progress.lock().records;
        while progress.lock().records < before + RECORDS_AFTER_FAILOVER && !producer.is_finished() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        pauses.push(progress.lock().longest.as_secs_f64() * 1e3);
    }
    if producer.is_finished() {
        producer.await??;
        bail!("the producer stopped early");
    }
    producer.abort();
    let records = progress.lock().records;
    let counted = Totals { records, bytes: records * bench.record_bytes as u64, latency: None };
    let setting = format!("{NODES} nodes, one producer, the leader killed {} times", pauses.len());
    Ok(vec![with_pauses(running.end(&workload.name(), setting, counted), pauses)])
}

/// Adds the median and the longest of `pauses`, which are in milliseconds.
pub(super) fn with_pauses(measured: Measurement, mut pauses: Vec<f64>) -> Measurement {
    pauses.sort_by(f64::total_cmp);
    measured
        .with("median pause ms", pauses.get(pauses.len() / 2).copied().unwrap_or_default())
        .with("worst pause ms", pauses.last().copied().unwrap_or_default())
}

pub async fn idle(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let (_archive, nodes) = cluster(bench)?;
    until_healthy(&nodes).await?;
    tokio::time::sleep(4 * SETTLE_TIME).await;
    let targets = nodes.iter().map(ManagedNode::target).collect::<Result<Vec<_>>>()?;
    let cpu = || targets.iter().filter_map(Target::cpu).sum::<Duration>();
    let running = Meter::begin(None);
    let before = cpu();
    let time = bench.seconds.max(Duration::from_secs(10));
    tokio::time::sleep(time).await;
    let memory = targets.iter().filter_map(Target::memory).map(|memory| memory.resident).max();
    let measured =
        running.end(&workload.name(), format!("{NODES} fresh nodes, no clients"), Totals::default());
    Ok(vec![
        measured
            .with("% of a core together", cpu().saturating_sub(before).div_duration_f64(time) * 100.0)
            .with("largest rss mib", memory.unwrap_or_default() as f64 / MIB),
    ])
}

pub async fn rejoin(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    bench.factory.ensure_free_space(bench.local_bytes * NODES as u64)?;
    let (_archive, mut nodes) = cluster(bench)?;
    until_healthy(&nodes).await?;
    let leader = leader(&nodes, &StreamName::parse(STREAM)?)?;
    let how = Batches {
        bytes: bench.local_bytes,
        seconds: Duration::from_secs(600),
        content: Content::Text,
        ..bench.batches()
    };
    let filled = batches(&all(&nodes)?, &workload.name(), how).await?;
    until_archived(&nodes[leader].target()?).await?;
    let wiped = &mut nodes[(leader + 1) % NODES];
    wiped.kill()?;
    std::fs::remove_dir_all(wiped.data())?;
    tokio::time::sleep(REPLACEMENT_DELAY).await;
    let running = Meter::begin(None);
    wiped.start()?;
    let number = wiped.target()?.page("/status")?["node"].take();
    until_healthy(&nodes).await?;
    let measured =
        running.end(&workload.name(), format!("{} MiB of history", filled.bytes >> 20), Totals::default());
    let mut sent = 0.0;
    for node in &nodes {
        let page = node.target()?.page("/cluster")?;
        let of_it = page["nodes"].as_array().into_iter().flatten().find(|node| node["node"] == number);
        sent += of_it
            .and_then(|node| node["sent_bytes"].as_f64())
            .context("the new node isn't in the cluster")?;
    }
    let seconds = measured.seconds;
    Ok(vec![measured.with("voter after s", seconds).with("mib sent to it", sent / MIB)])
}

/// Measures two clusters in alternating turns. One of them has a stopped follower throughout.
pub async fn stopped_follower(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    const TURN: Duration = Duration::from_secs(20);
    let name = workload.name();
    let (_archive, healthy) = cluster(bench)?;
    let (_other_archive, mut nodes) = cluster(bench)?;
    until_healthy(&healthy).await?;
    until_healthy(&nodes).await?;
    let stream = stream(&name, 0)?;
    let stopped = (leader(&nodes, &stream)? + 1) % NODES;
    let target = nodes[leader(&nodes, &stream)?].target()?;
    nodes[stopped].signal(Signal::Stop)?;
    let mut with_all = Vec::new();
    let mut without_one = Vec::new();
    let measure = async {
        for seconds in turns(bench.sustained, TURN) {
            without_one.push(scheduled(&target, &name, steady_schedule(seconds)).await?);
            let target = healthy[leader(&healthy, &stream)?].target()?;
            with_all.push(scheduled(&target, &name, steady_schedule(seconds)).await?);
        }
        anyhow::Ok(())
    };
    let measured = measure.await;
    nodes[stopped].signal(Signal::Continue)?;
    measured?;
    until_healthy(&nodes).await?;
    let row = |state, mut all: Measurement, turns: &[Measurement]| {
        let peak = |turn: usize| turns[turn].server.map_or(0.0, |server| server.peak_mib);
        all.setting = format!("{NODES} nodes, {state}; {}", all.setting);
        all.with("rss mib after a tenth", peak(turns.len() / 10)).with("after half", peak(turns.len() / 2))
    };
    Ok(vec![
        row("all healthy", merge_turns(&with_all)?, &with_all),
        row("a follower stopped", compare_p99(&without_one, &with_all)?, &without_one),
    ])
}

/// Restarts each node repeatedly under load. Any failed append fails the workload.
pub async fn rolling_restart(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    const ROUNDS: usize = 10;
    let (_archive, nodes) = cluster(bench)?;
    let rounds = vec![bench.factory.program.clone(); ROUNDS];
    let mut measured = restart_under_load(bench, workload, nodes, &rounds, |_| Ok(())).await?;
    measured.setting = format!("{NODES} nodes, each restarted {ROUNDS} times; {}", measured.setting);
    Ok(vec![measured])
}

/// Upgrades each node under load, rolls them back, upgrades them again and finalizes. Any failed append fails the workload.
pub async fn rolling_upgrade(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let old = bench.old_program.clone();
    let new = bench.factory.program.clone();
    let (_archive, nodes) = cluster_of(&NodeFactory { program: old.clone(), ..bench.factory.clone() })?;
    let finalize = |node: Target| node.post("/admin/finalize");
    let mut measured = restart_under_load(bench, workload, nodes, &[new.clone(), old, new], finalize).await?;
    measured.setting =
        format!("{NODES} nodes upgraded, rolled back, upgraded and finalized; {}", measured.setting);
    Ok(vec![measured])
}

/// Measures appends while every node is restarted with each binary of `rounds`, and while `finish` then runs on one of them.
async fn restart_under_load(
    bench: &Bench,
    workload: Workload,
    mut nodes: Vec<ManagedNode>,
    rounds: &[Option<PathBuf>],
    finish: fn(Target) -> Result<()>,
) -> Result<Measurement> {
    until_healthy(&nodes).await?;
    let target = all(&nodes)?;
    let name = workload.name();
    let done = Arc::new(AtomicBool::new(false));
    let how = Schedule {
        producers: 8,
        rate: 1000.0,
        record_bytes: bench.record_bytes,
        ..steady_schedule(HEALTH_TIMEOUT * 60)
    };
    let restarts = async {
        for program in rounds.iter().flat_map(|program| std::iter::repeat_n(program, NODES)) {
            tokio::time::sleep(SETTLE_TIME).await;
            let mut node = nodes.remove(0);
            node.set_program(program.clone());
            let node =
                tokio::task::spawn_blocking(move || node.stop().and_then(|()| node.start()).map(|_| node));
            nodes.push(node.await??);
            until_healthy(&nodes).await?;
        }
        let first = nodes[0].target()?;
        tokio::task::spawn_blocking(move || finish(first)).await??;
        done.store(true, Ordering::Relaxed);
        Ok(())
    };
    // Only an idempotent producer can retry a pipelined batch after a leader change without reordering it.
    let options = AppenderOptions { idempotent: true, ..AppenderOptions::default() };
    Ok(tokio::try_join!(scheduled_with(&target, &name, how, &done, &options), restarts)?.0)
}

/// Returns a target that lists the addresses of all nodes.
pub(super) fn all(nodes: &[ManagedNode]) -> Result<Target> {
    let urls = nodes.iter().map(|node| Ok(node.target()?.url)).collect::<Result<Vec<_>>>()?;
    Ok(Target { url: urls.join(","), pid: None, ..nodes[0].target()? })
}

/// Starts a cluster with an archive in a temporary directory. Each node keeps its addresses across restarts.
fn cluster(bench: &Bench) -> Result<(TempDir, Vec<ManagedNode>)> {
    cluster_of(&bench.factory)
}

fn cluster_of(factory: &NodeFactory) -> Result<(TempDir, Vec<ManagedNode>)> {
    let archive = tempfile::Builder::new().prefix("duramen-bench-").tempdir_in(&factory.directory)?;
    let addresses = free_addresses::<{ 2 * NODES }>()?.map(|address| address.to_string());
    let (peers, clients) = addresses.split_at(NODES);
    let start = |(peer, client): (&String, &String)| {
        let mut node = factory.prepare()?;
        node.set(format!("archive.url=file://{}", archive.path().display()));
        node.set(format!("cluster.join={}", peers.join(",")));
        node.set(format!("listen.peers={peer}"));
        node.set(format!("listen.clients={client}"));
        node.start()?;
        Ok(node)
    };
    let nodes: Result<_> = std::thread::scope(|scope| {
        let starting: Vec<_> =
            peers.iter().zip(clients).map(|addresses| scope.spawn(move || start(addresses))).collect();
        starting.into_iter().map(|node| node.join().expect("a start doesn't panic")).collect()
    });
    Ok((archive, nodes?))
}

pub(super) async fn until_healthy(nodes: &[ManagedNode]) -> Result<()> {
    let clock = SystemClock::new();
    loop {
        let is_healthy =
            |node: &ManagedNode| node.target()?.page("/cluster").map(|page| page["healthy"] == true);
        if nodes.iter().all(|node| is_healthy(node).unwrap_or(false)) {
            return Ok(());
        }
        if clock.monotonic() > HEALTH_TIMEOUT {
            bail!(
                "the cluster isn't healthy after {HEALTH_TIMEOUT:?}: {}",
                nodes[0].target()?.page("/cluster")?
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the index of the node that leads the stream's shard.
pub(super) fn leader(nodes: &[ManagedNode], stream: &StreamName) -> Result<usize> {
    let shards = nodes[0].target()?.page("/status")?["shards"].as_array().map_or(0, |all| all.len() - 1);
    let shard = shard_of(&TenantName::parse("default")?, stream, u16::try_from(shards)?);
    let leads = |node: &ManagedNode| {
        let page = node.target().and_then(|target| target.page("/status"));
        page.is_ok_and(|page| page["shards"][usize::from(shard.get())]["leader"] == true)
    };
    nodes.iter().position(leads).with_context(|| format!("no node leads shard {shard}"))
}

/// Appends one record at a time and tracks the longest gap between acknowledgements.
async fn produce(target: Target, record_bytes: usize, progress: Arc<Mutex<ProducerProgress>>) -> Result<()> {
    let options = ConnectOptions { connect_timeout: Duration::from_secs(1), ..ConnectOptions::default() };
    let client = Client::connect_as(&target.url, &target.credentials, options).await?;
    // The producer is idempotent at every acknowledgement level. Otherwise each kill would fail an append.
    let options = AppenderOptions { acknowledgement: target.ack, ..AppenderOptions::default() };
    let appender = client.appender(&StreamName::parse(STREAM)?, options);
    let clock = SystemClock::new();
    loop {
        appender.append(&record(vec![b'.'; record_bytes], 0)).await?.await?;
        let now = clock.monotonic();
        let mut progress = progress.lock();
        if progress.records > 0 {
            progress.longest = progress.longest.max(now.saturating_sub(progress.last));
        }
        progress.records += 1;
        progress.last = now;
    }
}
