//! Two archivers write one branch at once, as when a data directory was copied and both copies run. One wins, and the other reports why it
//! stopped and what to do. Every record that either acknowledged as archived is in the archive, and the archive passes verification.

use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use duramen_tests::{Bucket, Deadline, NodeProcess, NodeSettings, Tool, agent, copy_directory};
use duramen_types::{ShardId, StreamName, TenantName, shard_of};
use serde_json::Value;

/// The parts of the error message that the losing archiver reports.
const CONFLICT_MESSAGE: [&str; 3] = ["another node", "copy", "duramen-restore hydrate"];

fn settings(data: &Path, bucket: &Bucket) -> NodeSettings {
    NodeSettings::in_directory(data)
        .archive_in(bucket, "log")
        .set("cluster.shards", "2")
        .set("archive.segment_age", "1s")
        .set("log.append_timeout", "3s")
}

/// Appends a record that must be acknowledged.
fn append(node: &NodeProcess, stream: &str, ack: &str, value: &str) -> Result<()> {
    let (status, output) = node.append(stream, &format!("ack={ack}"), value)?;
    ensure!(status == 200, "{status} {output}");
    Ok(())
}

/// Creates a data directory with three archived records, copies it, and returns the settings for both directories.
fn twins(directory: &Path, bucket: &Bucket) -> Result<[NodeSettings; 2]> {
    let one = directory.join("one");
    let two = directory.join("two");
    let mut node = settings(&one, bucket).start()?;
    for number in 0..3 {
        append(&node, "orders", "archived", &format!("common {number}"))?;
    }
    ensure!(node.terminate()?.success(), "{}", node.process().output());
    copy_directory(&one, &two)?;
    Ok([settings(&one, bucket), settings(&two, bucket)])
}

/// Appends up to `count` records with `ack=archived`, stopping at the first failure. Returns the acknowledged values.
fn append_archived(node: &NodeProcess, name: &str, count: usize) -> Vec<String> {
    let mut archived = Vec::new();
    for number in 0..count {
        let value = format!("{name} {number}");
        if append(node, "orders", "archived", &value).is_err() {
            break;
        }
        archived.push(value);
    }
    archived
}

/// Waits until the status, metrics and health all report the conflict. Keeps appending to `stream`, because a node checks for a competing
/// writer when it has something to archive.
fn wait_for_conflict(node: &mut NodeProcess, stream: &str, parts: &[&str]) -> Result<()> {
    let admin = node.admin_url();
    let clients = node.client_url();
    node.process().wait_until(Deadline::after_secs(60), || {
        agent().post(format!("{clients}/v1/tenants/default/streams/{stream}/records")).send("meanwhile")?;
        let read = |path| -> Result<String> {
            Ok(agent().get(format!("{admin}{path}")).call()?.into_body().read_to_string()?)
        };
        let status: Value = serde_json::from_str(&read("/admin/archive/status")?)?;
        let errors = status["troubles"].to_string();
        for part in parts {
            ensure!(errors.contains(part), "its status does not say {part:?}: {errors}");
        }
        ensure!(read("/metrics")?.contains("\nduramen_archive_failing 1"), "the metric does not say it");
        ensure!(read("/health")?.contains("degraded"), "its health does not say it");
        Ok(())
    })
}

/// Verifies the archive and returns the archived values of the stream `orders`.
fn archived(bucket: &Bucket) -> Result<Vec<String>> {
    let restore = || Tool::restore(&bucket.archive_url("log")).map(|tool| tool.bucket(bucket));
    restore()?.line("verify --full").succeed()?;
    let exported = restore()?.line("export orders --latest-per-shard").succeed()?;
    let value = |line: &str| -> Result<String> {
        let record: Value = serde_json::from_str(line)?;
        Ok(record["value"].as_str().with_context(|| line.to_owned())?.to_owned())
    };
    exported.lines().map(value).collect()
}

fn common() -> Vec<String> {
    (0..3).map(|number| format!("common {number}")).collect()
}

#[test]
fn one_of_two_copied_nodes_archives_and_the_other_reports() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let directory = tempfile::tempdir()?;
    let bucket = Bucket::create()?;
    let [one, two] = twins(directory.path(), &bucket)?;
    let mut one = one.start()?;
    let mut two = two.start()?;
    let (first, second) = std::thread::scope(|scope| {
        let first = scope.spawn(|| append_archived(&one, "one", 6));
        let second = scope.spawn(|| append_archived(&two, "two", 6));
        (first.join().unwrap_or_default(), second.join().unwrap_or_default())
    });
    let (winner, loser, won, lost) = match (first.len(), second.len()) {
        (6, 0..6) => (&mut one, &mut two, first, second),
        (0..6, 6) => (&mut two, &mut one, second, first),
        _ => bail!("of one {first:?} is archived, and of two {second:?}"),
    };
    ensure!(lost.is_empty(), "both were told that their records are archived: {won:?}, {lost:?}");
    wait_for_conflict(loser, "orders", &CONFLICT_MESSAGE)?;
    append(loser, "orders", "local", "only here")?;
    let (status, _) = loser.admin_get("/ready")?;
    ensure!(status == 200, "the loser keeps serving: {status}");
    append(winner, "orders", "archived", "the winner continues")?;

    let mut expected = common();
    expected.extend(won);
    expected.push("the winner continues".to_owned());
    ensure!(archived(&bucket)? == expected, "the archive holds {:?}", archived(&bucket)?);

    // On restart, the loser finds an archive that is ahead of its log or has diverged from it.
    loser.kill_9()?;
    let rejection = loser.start_again().err().context("it starts on a history that is not its own")?;
    ensure!(format!("{rejection:#}").contains("duramen-restore hydrate"), "{rejection:#}");
    ensure!(winner.terminate()?.success(), "{}", winner.process().output());
    ensure!(archived(&bucket)? == expected, "the archive holds {:?}", archived(&bucket)?);
    Ok(())
}

#[test]
fn archiver_rejects_a_diverged_copy_of_a_running_node() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let bucket = Bucket::create()?;
    let [one, two] = twins(directory.path(), &bucket)?;
    // Give the copy a record that is not archived.
    let mut copied = two.set("archive.segment_age", "1h").start()?;
    append(&copied, "orders", "local", "only in the copy")?;
    copied.kill_9()?;
    let mut node = one.start()?;
    for number in 0..3 {
        append(&node, "orders", "archived", &format!("node {number}"))?;
    }
    let run = Tool::archiver(&bucket.archive_url("log"))?.bucket(&bucket);
    run.line("run --data").args([directory.path().join("two")]).fail(1, &CONFLICT_MESSAGE)?;
    append(&node, "orders", "archived", "it resumes")?;
    ensure!(node.terminate()?.success(), "{}", node.process().output());
    let mut expected = common();
    expected.extend((0..3).map(|number| format!("node {number}")).chain(["it resumes".to_owned()]));
    ensure!(archived(&bucket)? == expected, "the archive holds {:?}", archived(&bucket)?);
    Ok(())
}

#[test]
fn writers_of_different_shards_detect_each_other() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let directory = tempfile::tempdir()?;
    let bucket = Bucket::create()?;
    let twins = twins(directory.path(), &bucket)?;
    let mut nodes = Vec::new();
    for node in twins {
        nodes.push(node.set("archive.check_interval", "10s").start()?);
    }
    let tenant = TenantName::parse("default")?;
    let mut streams = Vec::new();
    for shard in [1, 2] {
        let named = (0..).filter_map(|n| StreamName::parse(&format!("stream-{n}")).ok());
        let stream = named.into_iter().find(|name| shard_of(&tenant, name, 2) == ShardId::new(shard));
        streams.push(stream.context("some name has the hash")?);
    }
    for (node, stream) in nodes.iter().zip(&streams) {
        append(node, stream.as_str(), "archived", "one or the other has it")?;
    }
    for (node, stream) in nodes.iter_mut().zip(&streams) {
        wait_for_conflict(node, stream.as_str(), &CONFLICT_MESSAGE)?;
        ensure!(append(node, stream.as_str(), "archived", "no more").is_err(), "it archives all the same");
    }
    for stream in &streams {
        let exported = Tool::restore(&bucket.archive_url("log"))?.bucket(&bucket);
        let exported = exported.line("export --latest-per-shard").args([stream.as_str()]).succeed()?;
        ensure!(exported.contains("one or the other has it"), "{stream}: {exported}");
    }
    // Until it detects the other node, each node publishes closed timestamps that omit the other's records. Only those may fail
    // verification.
    let verified = Tool::restore(&bucket.archive_url("log"))?.bucket(&bucket).line("verify --full").run()?;
    let output = format!("{}{}", verified.stdout, verified.stderr);
    let found = output.lines().filter(|line| line.starts_with("main/") && !line.starts_with("main/closed/"));
    ensure!([0, 3].contains(&verified.code) && found.count() == 0, "{verified:?}");
    Ok(())
}
