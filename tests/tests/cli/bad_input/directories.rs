//! Unusable data directories: in use, owned by another node, written by a newer version, or not a data directory at all.

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use duramen_tests::{Deadline, S3Server, cluster_id};
use tempfile::TempDir;

use super::*;

/// Starts and stops a node, and returns its directory and settings.
fn stopped_node() -> Result<(TempDir, NodeSettings)> {
    let directory = tempfile::tempdir()?;
    let settings = NodeSettings::in_directory(&directory.path().join("data"))
        .archive_in_directory(&directory.path().join("archive"))
        .set("cluster.shards", "2");
    let mut node = settings.clone().start()?;
    ensure!(node.terminate()?.code() == Some(0), "{}", node.process().output());
    Ok((directory, settings))
}

fn expect_start_failure(settings: NodeSettings, parts: &[&str]) -> Result<()> {
    let (status, output) = settings.start_expecting_failure()?;
    ensure!(status.code() == Some(1), "{status}: {output}");
    for part in parts {
        ensure!(output.contains(part), "the node does not say {part:?}:\n{output}");
    }
    Ok(())
}

/// Lists all paths below a directory with their sizes. The lock file is left out, because it records the last process that opened it.
fn contents(directory: &Path) -> Result<Vec<(String, u64)>> {
    let mut found = Vec::new();
    for file in std::fs::read_dir(directory)? {
        let (path, name) = {
            let file = file?;
            (file.path(), file.file_name())
        };
        if path.is_dir() {
            found.push((path.display().to_string(), 0));
            found.extend(contents(&path)?);
        } else if name != "LOCK" {
            found.push((path.display().to_string(), path.metadata()?.len()));
        }
    }
    found.sort();
    Ok(found)
}

#[test]
fn directory_in_use_is_rejected_with_the_owning_process() -> Result<()> {
    let fixture = Fixture::start()?;
    let data = fixture.node.data().to_owned();
    let named = data.display().to_string();
    let mut fixture = fixture;
    let holder = format!("process {}", fixture.node.process().id());
    let parts = [named.as_str(), holder.as_str()];
    expect_start_failure(NodeSettings::in_directory(&data), &parts)?;
    let url = fixture.archive_url();
    Tool::node()?.args(["doctor", "--data"]).args([data.as_os_str()]).fail(1, &parts)?;
    Tool::restore(&url)?.args(["repair", "--data"]).args([data.as_os_str()]).fail(1, &parts)?;
    Tool::archiver(&url)?.args(["run", "--data"]).args([data.as_os_str()]).fail(1, &parts)?;
    ensure!(fixture.node.admin_get("/ready")?.0 == 200, "the first node is no longer ready");
    Ok(())
}

#[test]
fn directory_of_another_node_is_rejected() -> Result<()> {
    let (directory, settings) = stopped_node()?;
    let data = directory.path().join("data").display().to_string();
    let parts = [data.as_str(), "node 1", "node 2"];
    expect_start_failure(settings.clone().set("node.id", "2"), &parts)?;
    let parts = [data.as_str(), "cluster.shards", " 2", " 5"];
    expect_start_failure(settings.clone().set("cluster.shards", "5"), &parts)?;
    let parts = ["archive.branch", " main", " other"];
    expect_start_failure(settings.set("archive.branch", "other"), &parts)?;
    Ok(())
}

#[test]
fn directory_of_another_branch_does_not_start_as_main() -> Result<()> {
    let (directory, _) = stopped_node()?;
    let archive = directory.path().join("archive");
    Tool::restore(&format!("file://{}", archive.display()))?.line("branch beside --latest").succeed()?;
    let settings = NodeSettings::in_directory(&directory.path().join("beside"))
        .archive_in_directory(&archive)
        .set("cluster.shards", "2");
    let mut node = settings.clone().set("archive.branch", "beside").start()?;
    node.terminate()?;
    let parts = ["archive.branch", " beside", " main"];
    expect_start_failure(settings.clone().set("archive.branch", "main"), &parts)?;
    // If no branch is configured, the node uses the one recorded in its directory.
    let mut node = settings.clone().start()?;
    ensure!(node.admin_get("/status")?.1.contains("\"branch\":\"beside\""), "{}", node.process().output());
    node.terminate()?;
    // `DURAMEN_BRANCH` configures `duramen-restore`, not the node. The node warns once if it names a different branch.
    for (restores, warns) in [("main", true), ("beside", false)] {
        let mut node = settings.clone().variable("DURAMEN_BRANCH", restores).start()?;
        ensure!(
            node.admin_get("/status")?.1.contains("\"branch\":\"beside\""),
            "{}",
            node.process().output()
        );
        node.terminate()?;
        let output = node.process().output();
        let lines = output.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let warnings = lines
            .filter(|line| {
                line["level"] == "WARN"
                    && line["named"] == restores
                    && mentions(&line["message"], &["DURAMEN_BRANCH"])
            })
            .count();
        ensure!(warnings == usize::from(warns), "{restores}: {output}");
    }
    Ok(())
}

#[test]
fn newer_directory_format_is_rejected_and_left_unchanged() -> Result<()> {
    let (directory, settings) = stopped_node()?;
    let data = directory.path().join("data");
    let file = data.join("node.json");
    let mut node: Value = serde_json::from_slice(&std::fs::read(&file)?)?;
    node["format_version"] = 99.into();
    node["a_later_idea"] = true.into();
    #[expect(clippy::disallowed_methods, reason = "a test changes a directory behind the node's back")]
    std::fs::write(&file, node.to_string())?;
    let before = contents(&data)?;
    let named = data.display().to_string();
    let parts = [named.as_str(), "version 99", "newer"];
    expect_start_failure(settings, &parts)?;
    let url = format!("file://{}", directory.path().join("archive").display());
    Tool::node()?.args(["doctor", "--data"]).args([&data]).fail(1, &parts)?;
    Tool::restore(&url)?.args(["repair", "--data"]).args([&data]).fail(1, &parts)?;
    Tool::archiver(&url)?.args(["run", "--data"]).args([&data]).fail(1, &parts)?;
    ensure!(contents(&data)? == before, "nothing in it was changed");
    Ok(())
}

#[test]
fn non_data_directory_is_rejected_and_left_unchanged() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let absent = directory.path().join("absent");
    let other = directory.path().join("other");
    std::fs::create_dir(&other)?;
    #[expect(clippy::disallowed_methods, reason = "somebody's file")]
    std::fs::write(other.join("letter.txt"), "dear")?;
    for path in [&absent, &other] {
        let before = contents(directory.path())?;
        let named = path.display().to_string();
        Tool::node()?.args(["doctor", "--data"]).args([path]).fail(1, &[&named, "node.json"])?;
        let run = Tool::archiver("file:///nowhere")?.args(["run", "--data"]).args([path]);
        run.fail(1, &[&named, "node.json"])?;
        ensure!(contents(directory.path())? == before, "nothing was made in {named}");
    }
    Ok(())
}

#[test]
fn rejected_start_does_not_bind_an_empty_directory() -> Result<()> {
    let (directory, _) = stopped_node()?;
    let empty = directory.path().join("new-disk");
    let settings = NodeSettings::in_directory(&empty)
        .archive_in_directory(&directory.path().join("archive"))
        .set("cluster.shards", "2");
    expect_start_failure(settings, &[&cluster_id(&directory.path().join("data"))?, "branch main"])?;
    ensure!(!empty.join("node.json").exists(), "the rejected start bound the directory to the branch");
    Ok(())
}

#[test]
fn restore_into_non_empty_directory_is_rejected() -> Result<()> {
    let fixture = Fixture::start()?;
    fixture.ctl("append orders")?.input("x\n").succeed()?;
    fixture.ctl("archive flush")?.succeed()?;
    let hydrate = |to: &Path| Ok::<_, anyhow::Error>(fixture.restore("hydrate --latest --to")?.args([to]));
    let named = fixture.node.data().display().to_string();
    hydrate(fixture.node.data())?.fail(1, &[&named, "not empty"])?;
    let (directory, _) = stopped_node()?;
    let data = directory.path().join("data");
    let before = contents(&data)?;
    let named = data.display().to_string();
    hydrate(&data)?.fail(1, &[&named, "not empty"])?;
    ensure!(contents(&data)? == before, "nothing in it was changed");
    let other = directory.path().join("letters");
    std::fs::create_dir(&other)?;
    #[expect(clippy::disallowed_methods, reason = "somebody's file")]
    std::fs::write(other.join("letter.txt"), "dear")?;
    let named = other.display().to_string();
    hydrate(&other)?.fail(1, &[&named, "not empty", "letter.txt"])?;
    let before = contents(&directory.path().join("letters"))?;
    ensure!(before.len() == 1, "nothing was made there: {before:?}");
    Ok(())
}

/// Copies the data directory of a stopped node, replacing `to`.
fn copy(from: &Path, to: &Path) -> Result<()> {
    if to.exists() {
        std::fs::remove_dir_all(to)?;
    }
    let mut copy = std::process::Command::new("cp");
    duramen_tests::run(copy.arg("-a").arg(from).arg(to)).map(drop)
}

/// Rolls a data directory back to an old copy, so that the archive in `settings` is ahead of it.
fn roll_back_directory(directory: &Path, settings: &NodeSettings) -> Result<()> {
    let data = directory.join("node");
    let old = directory.join("old");
    let mut node = settings.clone().start()?;
    let append = |node: &NodeProcess| {
        Tool::ctl(node)?.line("append orders -").input("a record\n").succeed()?;
        Tool::ctl(node)?.line("archive flush").succeed()
    };
    append(&node)?;
    ensure!(node.terminate()?.success(), "it stops badly");
    copy(&data, &old)?;
    node.start_again()?;
    append(&node)?;
    ensure!(node.terminate()?.success(), "it stops badly");
    copy(&old, &data)
}

const STALE_DIRECTORY_MESSAGE: [&str; 2] = [" older", "duramen-restore hydrate"];

#[test]
fn directory_older_than_its_archive_is_rejected() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let settings = NodeSettings::in_directory(&directory.path().join("node"))
        .archive_in_directory(&directory.path().join("archive"))
        .set("cluster.shards", "1");
    roll_back_directory(directory.path(), &settings)?;
    expect_start_failure(settings.clone(), &STALE_DIRECTORY_MESSAGE)?;
    // Repeated attempts, as a supervisor makes them, must fail too.
    for _ in 0..8 {
        expect_start_failure(settings.clone(), &["duramen-restore hydrate"])?;
    }
    Ok(())
}

#[test]
fn node_exits_if_it_detects_a_stale_directory_after_start() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let Some(server) = S3Server::minio()?.map(Arc::new) else { return Ok(()) };
    let directory = tempfile::tempdir()?;
    let bucket = server.bucket()?;
    let settings = NodeSettings::in_directory(&directory.path().join("node"))
        .archive_in(&bucket, "log")
        .set("cluster.shards", "1");
    roll_back_directory(directory.path(), &settings)?;
    server.kill()?;
    let mut node = settings.clone().start()?;
    server.start_again()?;
    let status = node.process().wait(Deadline::after_secs(120))?;
    let output = node.process().output();
    ensure!(
        status.code() == Some(1) && STALE_DIRECTORY_MESSAGE.iter().all(|part| output.contains(part)),
        "{status}: {output}"
    );
    for _ in 0..4 {
        expect_start_failure(settings.clone(), &["duramen-restore hydrate"])?;
    }
    Ok(())
}

#[test]
fn shard_count_defaults_to_that_of_directory_or_archive() -> Result<()> {
    let (directory, _) = stopped_node()?;
    let archive = directory.path().join("archive");
    let url = format!("file://{}", archive.display());
    Tool::restore(&url)?.line("branch beside --latest").succeed()?;
    let hydrated = directory.path().join("hydrated");
    Tool::restore(&url)?.args(["hydrate", "--latest", "--to"]).args([&hydrated]).succeed()?;
    // Start each node as `branch` and `hydrate` suggest, without a shard count.
    let beside = NodeSettings::in_directory(&directory.path().join("beside")).set("archive.branch", "beside");
    for settings in [NodeSettings::in_directory(&hydrated), beside] {
        let node = settings.archive_in_directory(&archive).start()?;
        let status = Tool::ctl(&node)?.line("status --json").succeed()?;
        let status: serde_json::Value = serde_json::from_str(&status)?;
        ensure!(status["shards"].as_array().map(Vec::len) == Some(3), "{status}");
    }
    let other = NodeSettings::in_directory(&directory.path().join("other")).archive_in_directory(&archive);
    expect_start_failure(other.set("cluster.shards", "5"), &["cluster.shards", " 2", " 5"])?;
    Ok(())
}
