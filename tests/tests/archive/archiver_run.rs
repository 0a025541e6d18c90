//! `duramen-archiver run` archives the unarchived entries of a dead node, and makes them available to point-in-time recovery.

#![expect(clippy::disallowed_methods, reason = "a test corrupts a file")]

use anyhow::{Context as _, Result, ensure};
use duramen_tests::{NodeSettings, Tool};
use duramen_types::{ShardId, StreamName, TenantName, shard_of};

#[test]
fn killed_node_tail_is_archived_and_restored_by_latest() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let data = directory.path().join("node");
    let archive = directory.path().join("archive");
    let url = format!("file://{}", archive.display());
    // With this segment age, the node itself archives nothing after the flush.
    let settings = NodeSettings::in_directory(&data)
        .archive_in_directory(&archive)
        .set("cluster.shards", "2")
        .set("archive.segment_age", "1h");
    let mut node = settings.clone().start()?;
    Tool::ctl(&node)?.line("append orders").input("archived\n").succeed()?;
    Tool::ctl(&node)?.line("archive flush").succeed()?;
    for stream in ["orders", "payments", "audit"] {
        Tool::ctl(&node)?.args(["append", stream]).input("left behind\n").succeed()?;
    }
    let whole = Tool::ctl(&node)?.line("read orders --json").succeed()?;
    node.kill_9()?;

    let export =
        |stream: &str| -> Result<_> { Tool::restore(&url)?.args(["export", stream, "--latest"]).run() };
    ensure!(export("orders")?.stdout.lines().count() == 1, "the rest is not archived yet");
    let run = Tool::archiver(&url)?.args(["run", "--data"]).args([&data]);
    let output = run.succeed()?;
    ensure!(output.contains("--latest"), "{output}");
    ensure!(export("orders")?.stdout == whole, "--latest restores what was left");
    for stream in ["payments", "audit"] {
        ensure!(export(stream)?.stdout.lines().count() == 1, "{stream} is restored");
    }
    Tool::restore(&url)?.line("verify --full").succeed()?;

    // A second run has nothing to do.
    let objects = |directory: &std::path::Path| walk(directory).map(|found| found.len());
    let before = objects(&archive)?;
    let output = run.clone().args(["--json"]).succeed()?;
    ensure!(output.lines().count() == 4 && output.contains("\"closed_through\""), "{output}");
    ensure!(objects(&archive)? == before, "a second run writes nothing");

    // The node resumes, and its new records get timestamps after the closed timestamp.
    node.start_again()?;
    Tool::ctl(&node)?.line("append orders").input("it resumes\n").succeed()?;
    Tool::ctl(&node)?.line("archive flush").succeed()?;
    ensure!(export("orders")?.stdout.lines().count() == 3, "the node's own round closes later");
    ensure!(node.terminate()?.code() == Some(0), "{}", node.process().output());
    // After a graceful shutdown the node has published its own closed timestamp, so there is nothing to archive.
    let before = objects(&archive)?;
    run.succeed()?;
    let added = objects(&archive)? - before;
    ensure!(added <= 1, "{added} objects for what was closed already");
    Tool::restore(&url)?.line("verify --full").succeed()?;
    Ok(())
}

#[test]
fn corrupt_entry_blocks_only_the_rest_of_its_shard() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let data = directory.path().join("node");
    let archive = directory.path().join("archive");
    let url = format!("file://{}", archive.display());
    let mut node = NodeSettings::in_directory(&data)
        .archive_in_directory(&archive)
        .set("cluster.shards", "2")
        .set("archive.segment_age", "1h")
        .set("wal.segment_size", "1MiB")
        .set("log.record_limit", "64KiB")
        .set("log.batch_limit", "128KiB")
        .start()?;
    let tenant = TenantName::parse("default")?;
    let in_shard = |shard: u16| {
        let mut names = (0..1000).filter_map(|n| StreamName::parse(&format!("stream-{n}")).ok());
        names.find(|name| shard_of(&tenant, name, 2) == ShardId::new(shard)).context("some name has the hash")
    };
    let damaged = in_shard(1)?;
    let intact = in_shard(2)?;
    // Pad the WAL so that the corruption is in a completed file, because the tail of the WAL is read at startup.
    let rest = format!("{}\n", "x".repeat(60_000)).repeat(40);
    for (stream, lines) in
        [(&damaged, "before\n"), (&damaged, "to be damaged\n"), (&damaged, &rest), (&intact, "elsewhere\n")]
    {
        Tool::ctl(&node)?.args(["append", "--batch-records", "1", stream.as_str()]).input(lines).succeed()?;
    }
    node.kill_9()?;
    let text = b"to be damaged";
    let found = walk(&data)?.into_iter().find_map(|path| {
        let bytes = std::fs::read(&path).ok()?;
        let at = bytes.windows(text.len()).position(|found| found == text)?;
        Some((path, bytes, at))
    });
    let (path, mut bytes, at) = found.context("the record is on the disk")?;
    bytes[at] ^= 1;
    std::fs::write(path, bytes)?;

    let run = Tool::archiver(&url)?.args(["run", "--data"]).args([&data]);
    for _ in 0..2 {
        run.clone().fail(1, &["shard 1", ".wal", "duramen-restore repair --data"])?;
        for (stream, value) in [(&damaged, "before"), (&intact, "elsewhere")] {
            let export = Tool::restore(&url)?.args(["export", stream.as_str(), "--latest-per-shard"]);
            let exported = export.succeed()?;
            ensure!(exported.lines().count() == 1 && exported.contains(value), "{stream}: {exported}");
        }
    }
    let orphans = Tool::archiver(&url)?.line("orphans --json").succeed()?;
    ensure!(orphans.lines().all(|line| line.contains("\"keys\":[]")), "{orphans}");
    Ok(())
}

fn walk(directory: &std::path::Path) -> Result<Vec<std::path::PathBuf>> {
    let mut found = Vec::new();
    for file in std::fs::read_dir(directory)? {
        let path = file?.path();
        if path.is_dir() { found.extend(walk(&path)?) } else { found.push(path) }
    }
    Ok(found)
}
