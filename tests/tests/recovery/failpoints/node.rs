//! Kills a node that archives to a bucket.

use anyhow::{Context as _, Result, bail, ensure};
use duramen_failpoint::Point;
use duramen_tests::{Bucket, Deadline, Load, NodeSettings, Tool, Written, agent};

use super::{BASE_FAILPOINTS, Scenario, cases, check_exited_at, killed_at, run_cases};

/// One stream for each acknowledgement level that is tested.
const STREAMS: [(&str, &str); 2] = [("quick", "local"), ("sure", "archived")];

fn settings(data: &std::path::Path, bucket: &Bucket, prefix: &str) -> NodeSettings {
    NodeSettings::in_directory(data)
        .archive_in(bucket, prefix)
        .set("cluster.shards", "2")
        .set("archive.segment_age", "1s")
        .set("local_retention.bytes", "0B")
        .set("log.record_limit", "64KiB")
        .set("log.batch_limit", "128KiB")
        .set("wal.segment_size", "1MiB")
        .set("wal.reserve", "1MiB")
}

/// Requests snapshots until the node stops responding.
fn snapshot_until_killed(admin: &str) {
    let agent = agent();
    while agent.post(format!("{admin}/admin/snapshot")).send_empty().is_ok() {
        // Leave time for an append, without which the next snapshot would not cover a later position.
        let _ = agent.get(format!("{admin}/health")).call();
    }
}

/// Runs a node until it exits at the failpoint, and returns the records that were appended to it.
fn run_until_failpoint(settings: &NodeSettings, point: Point, scenario: Scenario) -> Result<Vec<Written>> {
    let (before, large) = match scenario {
        Scenario::Load { before, large } => (before, large),
        _ => (0, false),
    };
    let settings = settings.clone().variable("FAILPOINTS", &killed_at(point, before));
    if scenario == Scenario::FirstStart {
        let (_, output) = settings.start_expecting_failure()?;
        check_exited_at(point, &output)?;
        return Ok(Vec::new());
    }
    let mut node = match settings.start() {
        // On a busy machine, the node may upload its first segments before the test has seen it ready.
        Err(error) if check_exited_at(point, &format!("{error:#}")).is_ok() => return Ok(Vec::new()),
        started => started?,
    };
    let admin = node.admin_url();
    let load = Load::start(&node.client_url(), &STREAMS, if large { 60_000 } else { 10 });
    let ended = std::thread::scope(|scope| -> Result<_> {
        if matches!(point, Point::SnapshotCreated | Point::SnapshotCommitted) {
            scope.spawn(|| snapshot_until_killed(&admin));
        }
        let ended = node.process().wait(Deadline::after_secs(60));
        // The threads that wait for responses only finish once the node is gone.
        node.kill_9()?;
        Ok(ended)
    })?;
    let acknowledged = load.acknowledged();
    let written = load.stop()?;
    ended.with_context(|| format!("{acknowledged:?} records were acknowledged"))?;
    check_exited_at(point, &node.process().output())?;
    Ok(written)
}

fn run_case(bucket: &Bucket, point: Point, scenario: Scenario) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let settings = settings(directory.path(), bucket, point.name());
    let run_until_failpoint = run_until_failpoint(&settings, point, scenario)?;

    let mut node = settings.variable("FAILPOINTS", BASE_FAILPOINTS).start()?;
    for written in &run_until_failpoint {
        written.check_node(&node.client_url()).context("after the restart")?;
    }
    // The node still accepts appends and archives them.
    let more = format!("{}/v1/tenants/default/streams/more/records?ack=archived", node.client_url());
    let flush = format!("{}/admin/archive/flush", node.admin_url());
    for url in [&more, &flush] {
        let response = agent().post(url).send("more")?;
        ensure!(response.status() == 200, "{url}: {response:?}");
    }
    for written in &run_until_failpoint {
        written.check_node(&node.client_url()).context("after further appends")?;
    }
    ensure!(node.terminate()?.success(), "{}", node.process().output());

    let url = bucket.archive_url(point.name());
    let verify = || Tool::restore(&url).map(|tool| tool.bucket(bucket).line("verify --full"));
    verify()?.succeed()?;
    // Objects that the killed node left behind are harmless and can be deleted.
    let orphans = Tool::archiver(&url)?.bucket(bucket).line("orphans --delete --json").succeed()?;
    let left = matches!(point, Point::UploadCreated | Point::UploadVerified);
    if left && orphans.lines().all(|line| line.contains("\"keys\":[]")) {
        bail!("no upload of the killed node was found: {orphans}");
    }
    verify()?.succeed()?;
    Ok(())
}

#[test]
fn node_killed_at_any_archiving_step_loses_no_data() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let bucket = Bucket::create()?;
    let cases = cases(|scenario| matches!(scenario, Scenario::FirstStart | Scenario::Load { .. }));
    run_cases(&cases, |point, scenario| run_case(&bucket, point, scenario));
    Ok(())
}
