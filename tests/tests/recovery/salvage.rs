//! `duramen-restore salvage` with real processes. `simulation/tests/scripted/salvage.rs` covers the choice of entries and crashes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_archive::Random;
use duramen_restore::{HydrateOptions, SalvageOptions};
use duramen_tests::{
    Deadline, NodeProcess, NodeSettings, Tool, agent, archive_id, cluster_id, copy_directory, free_addresses,
    programs,
};
use duramen_types::{Clock, HybridTime, SystemClock};
use serde_json::Value;

use crate::cluster::Cluster;

const STREAMS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

fn ctl(node: &NodeProcess, line: &str) -> Result<String> {
    Ok(Tool::ctl(node)?.line(line).succeed()?.trim().to_owned())
}

fn append(node: &NodeProcess, stream: &str, values: std::ops::Range<u32>) -> Result<()> {
    let lines: String = values.map(|value| format!("{value}\n")).collect();
    Tool::ctl(node)?.args(["append", stream]).input(lines).succeed().map(drop)
}

fn count_records(node: &NodeProcess) -> Result<usize> {
    let count = |stream| Ok(ctl(node, &format!("read {stream}"))?.lines().count());
    Deadline::after_secs(60).wait(|| STREAMS.iter().map(count).sum())
}

/// Every file below `dir` with its content.
fn files(dir: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files(&path)?);
        } else {
            found.insert(path.clone(), std::fs::read(path)?);
        }
    }
    Ok(found)
}

/// `duramen-restore salvage`, with the archive in a directory if there is one.
fn salvage(archive: Option<&Path>, from: &[&Path], to: &Path) -> Result<Tool> {
    let tool = match archive {
        Some(archive) => Tool::restore(&format!("file://{}", archive.display()))?,
        None => Tool::at(&programs()?.duramen_restore),
    };
    Ok(tool.line("salvage --to").args([to]).line("--from").args(from))
}

fn sum(report: &Value, field: &str) -> u64 {
    report["shards"].as_array().into_iter().flatten().filter_map(|shard| shard[field].as_u64()).sum()
}

/// The first node isn't ready before the others have joined, so all start at once.
fn start_again(nodes: &mut [NodeProcess]) -> Result<()> {
    std::thread::scope(|scope| {
        let starting: Vec<_> = nodes.iter_mut().map(|node| scope.spawn(|| node.start_again())).collect();
        starting.into_iter().try_for_each(|node| node.join().expect("starting a node doesn't panic"))
    })
}

/// Kills all nodes, deletes two directories, and moves the third to `survivor`.
fn lose_majority(nodes: &mut [NodeProcess], survivor: &Path) -> Result<()> {
    nodes.iter_mut().try_for_each(NodeProcess::kill_9)?;
    copy_directory(nodes[0].data(), survivor)?;
    nodes.iter().try_for_each(|node| Ok(std::fs::remove_dir_all(node.data())?))
}

#[test]
fn lost_majority_keeps_all_120_acknowledged_records() -> Result<()> {
    let mut cluster =
        Cluster::with(|settings| settings.set("cluster.shards", "2").set("archive.segment_age", "10m"))?;
    let root = cluster.nodes[0].data().parent().context("the cluster has a directory")?.to_owned();
    let archive = root.join("archive");
    let survivor = root.join("survivor");
    STREAMS.iter().try_for_each(|stream| append(&cluster.nodes[0], stream, 0..10))?;
    Deadline::after_secs(60).wait(|| ctl(&cluster.nodes[0], "archive flush"))?;
    STREAMS.iter().try_for_each(|stream| append(&cluster.nodes[0], stream, 10..20))?;
    ensure!(count_records(&cluster.nodes[0])? == 120);
    // A follower may serve a committed record a moment before its own disk has it.
    Deadline::after_secs(60).wait(|| {
        let dry_run = root.join("dry-run");
        let _ = std::fs::remove_dir_all(&survivor);
        copy_directory(cluster.nodes[0].data(), &survivor)?;
        let planned = salvage(Some(&archive), &[&survivor], &dry_run)?.line("--dry-run --json").succeed()?;
        ensure!(
            sum(&serde_json::from_str(&planned)?, "records_beyond_archive") >= 60 && !dry_run.exists(),
            "{planned}"
        );
        Ok(std::fs::remove_dir_all(&survivor)?)
    })?;
    let in_use = salvage(Some(&archive), &[cluster.nodes[0].data()], &root.join("unused"))?;
    in_use.fail(1, &["in use"])?;
    lose_majority(&mut cluster.nodes, &survivor)?;

    // The tools for a single node point to `salvage`.
    let url = format!("file://{}", archive.display());
    Tool::archiver(&url)?
        .line("run --data")
        .args([&survivor])
        .fail(1, &["duramen-restore salvage --from"])?;
    Tool::restore(&url)?
        .line("repair --data")
        .args([&survivor])
        .fail(1, &["duramen-restore salvage --from"])?;

    let before = (files(&survivor)?, files(&archive.join("main"))?);
    let command = salvage(Some(&archive), &[&survivor], cluster.nodes[0].data())?;
    let report: Value = serde_json::from_str(&command.clone().line("--json").succeed()?)?;
    ensure!(sum(&report, "records_left_out") == 0 && sum(&report, "missing_entries") == 0, "{report}");
    command.fail(1, &["already"])?;
    start_again(&mut cluster.nodes)?;
    cluster.wait_until_healthy(0)?;
    for node in &cluster.nodes {
        let found = count_records(node)?;
        ensure!(found == 120, "{found} of 120 acknowledged records are left");
    }

    Deadline::after_secs(60).wait(|| ctl(&cluster.nodes[0], "archive flush"))?;
    Tool::restore(&url)?.line("verify --full").succeed()?;
    ensure!(Tool::restore(&url)?.line("export --all --latest").succeed()?.lines().count() == 120);
    ensure!(
        (files(&survivor)?, files(&archive.join("main"))?) == before,
        "the survivor or the old branch changed"
    );
    Ok(())
}

/// The HTTP status of a request with `token`.
fn status_with(node: &NodeProcess, token: &str) -> Result<u16> {
    let request = agent().get(format!("{}/v1/tenants/default/streams", node.client_url()));
    Ok(request.header("authorization", format!("Bearer {token}")).call()?.status().as_u16())
}

fn wait_for_status(node: &NodeProcess, token: &str, expected: u16) -> Result<()> {
    Deadline::after_secs(60).wait(|| {
        let status = status_with(node, token)?;
        ensure!(status == expected, "status {status}, and not {expected}");
        Ok(())
    })
}

/// Starts three nodes that require tokens. The first bootstraps the cluster, which also works without an archive.
fn cluster_with_tokens(root: &Path, archive: Option<&Path>) -> Result<Vec<NodeProcess>> {
    duramen_tests::wait_for_cluster_permit();
    let peers = free_addresses::<3>()?.map(|address| address.to_string());
    let start = |at: usize| {
        let settings = NodeSettings::in_directory(&root.join(format!("node-{at}")))
            .set("listen.peers", &peers[at])
            .set("access.tokens", "require")
            .set("cluster.shards", "1")
            .set("cluster.lease", duramen_tests::LEASE)
            .set("archive.segment_age", "10m")
            .set("log.record_limit", "256KiB")
            .set("log.batch_limit", "512KiB")
            .set("wal.segment_size", "1MiB");
        let settings = if at == 0 { settings } else { settings.set("cluster.join", &peers.join(",")) };
        archive.into_iter().fold(settings, NodeSettings::archive_in_directory).start()
    };
    let nodes = std::thread::scope(|scope| {
        let first = start(0)?;
        let others = [1, 2].map(|at| scope.spawn(move || start(at)));
        let others = others.map(|node| node.join().expect("starting a node doesn't panic"));
        std::iter::once(Ok(first)).chain(others).collect::<Result<Vec<_>>>()
    })?;
    ctl(&nodes[1], "cluster wait-healthy")?;
    Ok(nodes)
}

fn tokens_survive(has_archive: bool) -> Result<()> {
    let root = tempfile::tempdir()?;
    let archive = root.path().join("archive");
    let survivor = root.path().join("survivor");
    let archive = has_archive.then_some(archive.as_path());
    let mut nodes = cluster_with_tokens(root.path(), archive)?;
    let create =
        |node: &NodeProcess, name| ctl(node, &format!("token create {name} --tenant default --allow read"));
    let early = create(&nodes[0], "early")?;
    let revoked = create(&nodes[0], "revoked")?;
    // Every token change is archived immediately, so the archive is rolled back to this moment below.
    let older_archive = root.path().join("older-archive");
    if let Some(archive) = archive {
        Deadline::after_secs(60).wait(|| ctl(&nodes[0], "archive flush"))?;
        Deadline::after_secs(60).wait(|| {
            let _ = std::fs::remove_dir_all(&older_archive);
            copy_directory(archive, &older_archive)?;
            let copy = Tool::restore(&format!("file://{}", older_archive.display()))?;
            copy.line("verify --dry-run").succeed()
        })?;
    }
    let late = create(&nodes[0], "late")?;
    nodes[1..].iter_mut().try_for_each(NodeProcess::kill_9)?;
    // Without a majority, the revocation can't be committed.
    let revocation = Tool::ctl(&nodes[0])?.line("token revoke revoked --json").run()?;
    ensure!(serde_json::from_str::<Value>(&revocation.stdout)?["committed"] == false, "{revocation:?}");
    Deadline::after_secs(60).wait(|| {
        let saved: Value = serde_json::from_slice(&std::fs::read(nodes[0].data().join("access.json"))?)?;
        ensure!(
            saved["restrictions"]["revoked"].as_array().is_some_and(|hashes| hashes.len() == 1),
            "{saved}"
        );
        Ok(())
    })?;
    nodes[0].kill_9()?;
    copy_directory(nodes[0].data(), &survivor)?;
    nodes.iter().try_for_each(|node| std::fs::remove_dir_all(node.data()))?;
    if let Some(archive) = archive {
        std::fs::remove_dir_all(archive)?;
        copy_directory(&older_archive, archive)?;
    }

    salvage(archive, &[&survivor], nodes[0].data())?.succeed()?;
    nodes[0].start_again()?;
    start_again(&mut nodes[1..])?;
    ctl(&nodes[1], "cluster wait-healthy")?;
    // Check a node that never saw the survivor's files.
    wait_for_status(&nodes[1], &late, 503)?;
    Deadline::after_secs(60).wait(|| ctl(&nodes[1], "token accept-restored"))?;
    for node in &nodes {
        wait_for_status(node, &early, 200)?;
        wait_for_status(node, &late, 200)?;
        ensure!(status_with(node, &revoked)? == 401, "a revoked token works again");
    }
    Ok(())
}

#[test]
fn accept_restored_keeps_unarchived_tokens_and_revocations() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    tokens_survive(true)
}

#[test]
fn accept_restored_works_without_an_archive() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    tokens_survive(false)
}

#[test]
fn idle_shard_of_a_single_node_is_complete_through_the_last_append() -> Result<()> {
    let root = tempfile::tempdir()?;
    let [old, new] = ["old", "new"].map(|name| root.path().join(name));
    let mut node = NodeSettings::in_directory(&old).start()?;
    ctl(&node, "stream create a")?;
    append(&node, "a", 0..1)?;
    let record: Value = serde_json::from_str(&ctl(&node, "read a --json")?)?;
    node.terminate()?;

    let report: Value =
        serde_json::from_str(&salvage(None, &[&old], &new)?.line("--dry-run --json").succeed()?)?;
    let appended_micros = record["timestamp"].as_u64().context("no timestamp")? * 1000;
    ensure!(report["complete_through"].as_u64() >= Some(appended_micros), "{report} {record}");
    // A restart may have been on a disk snapshot, so it must not move the limit.
    node.start_again()?;
    node.terminate()?;
    let restarted: Value =
        serde_json::from_str(&salvage(None, &[&old], &new)?.line("--dry-run --json").succeed()?)?;
    assert_eq!(restarted["complete_through"], report["complete_through"]);
    let text = salvage(None, &[&old], &new)?.succeed()?;
    ensure!(!text.contains("other nodes") && !text.contains("majority"), "{text}");
    Ok(())
}

#[derive(Debug)]
struct StoppedClock(HybridTime);

impl Clock for StoppedClock {
    fn now(&self) -> HybridTime {
        self.0
    }

    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn log_that_is_ahead_of_the_clock_gets_a_note() -> Result<()> {
    let root = tempfile::tempdir()?;
    let [old, new] = ["old", "new"].map(|name| root.path().join(name));
    NodeSettings::in_directory(&old).start()?.terminate()?;
    for (now, notes) in [(SystemClock::new().now(), 0), (HybridTime::from_micros(1), 1)] {
        let restore = HydrateOptions { dry_run: true, ..HydrateOptions::new("1".parse()?) };
        let options = SalvageOptions::new(restore, Arc::new(StoppedClock(now)), Random::from_seed(1));
        let report = duramen_restore::salvage(None, std::slice::from_ref(&old), &new, &options).await?;
        assert_eq!(report.notes.len(), notes, "{report:?}");
    }
    Ok(())
}

#[test]
fn wrong_directories_are_rejected_and_nothing_is_written() -> Result<()> {
    let root = tempfile::tempdir()?;
    let [one, other, archive, other_archive, new] =
        ["one", "other", "archive", "other-archive", "new"].map(|name| root.path().join(name));
    for (data, archive) in [(&one, &archive), (&other, &other_archive)] {
        NodeSettings::in_directory(data)
            .set("cluster.shards", "1")
            .archive_in_directory(archive)
            .start()?
            .terminate()?;
    }
    let before = files(root.path())?;
    let own_archive = archive_id(&archive)?;
    let other_cluster = cluster_id(&other)?;
    /// The archive, `--from`, `--to`, the exit code, and a part of the message.
    type Case<'a> = (Option<&'a Path>, &'a [&'a Path], &'a Path, i32, &'a str);
    let cases: [Case<'_>; 8] = [
        (None, &[&one], &new, 2, "--archive"),
        (Some(&other_archive), &[&one], &new, 1, &own_archive),
        (Some(&archive), &[&one, &other], &new, 1, &other_cluster),
        (Some(&archive), &[&one, &one.join("wal/..")], &new, 2, "twice"),
        (Some(&archive), &[&archive], &new, 1, "node.json"),
        (Some(&archive), &[&one], &one, 2, "--to"),
        (Some(&archive), &[&one], &one.join("new"), 2, "--to"),
        (Some(&archive), &[&one], &other, 1, "not empty"),
    ];
    for (archive, from, to, code, hint) in cases {
        salvage(archive, from, to)?.fail(code, &[hint])?;
    }
    ensure!(files(root.path())? == before && !new.exists(), "a rejected command wrote something");
    Ok(())
}
