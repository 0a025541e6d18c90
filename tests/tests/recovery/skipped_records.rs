//! A consumer gets every surviving record, or is told otherwise.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use duramen_client::{Client, ErrorCode, ReadFrom, ReadOptions};
use duramen_tests::{NodeProcess, NodeSettings, Tool, agent, free_addresses};
use duramen_types::Offset;
use serde_json::{Value, json};

const ORIGIN_HEADERS: [&str; 2] = ["duramen-stream-id", "duramen-stream-epoch"];

fn settings(scratch: &Path, data: &str) -> NodeSettings {
    NodeSettings::in_directory(&scratch.join(data))
        .archive_in_directory(&scratch.join("archive"))
        .set("cluster.shards", "1")
}

fn start(scratch: &Path, data: &str) -> Result<NodeProcess> {
    settings(scratch, data).start()
}

/// Replaces the node with one that is restored to a restore point of its branch.
fn restore(scratch: &Path, mut node: NodeProcess, point: &str) -> Result<NodeProcess> {
    let status: Value = serde_json::from_str(&ctl(&node, "status --json")?)?;
    let branch = status["branch"].as_str().context("the node has an archive")?;
    ctl(&node, "archive flush")?;
    node.kill_9()?;
    let url = format!("file://{}", scratch.join("archive").display());
    Tool::restore(&url)?
        .line(&format!("hydrate --branch {branch} --target-name {point} --new-branch from-{point} --to"))
        .args([scratch.join(point)])
        .succeed()?;
    start(scratch, point)
}

fn ctl(node: &NodeProcess, line: &str) -> Result<String> {
    Tool::ctl(node)?.line(line).succeed()
}

fn append(node: &NodeProcess, stream: &str, count: usize) -> Result<String> {
    Tool::ctl(node)?.line("append").line(stream).input("record\n".repeat(count)).succeed()
}

fn url(node: &NodeProcess, rest: &str) -> String {
    format!("{}/v1/tenants/default/streams/orders/{rest}", node.client_url())
}

fn origin(node: &NodeProcess) -> Result<[String; 2]> {
    let response = agent().get(url(node, "records")).call()?;
    Ok(ORIGIN_HEADERS.map(|name| {
        response.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned()
    }))
}

/// The statuses of a read and of a commit at this offset.
fn resume(node: &NodeProcess, origin: &[String; 2], offset: u64) -> Result<[u16; 2]> {
    let mut read = agent().get(url(node, &format!("records?from={offset}")));
    let mut commit = agent().put(url(node, "cursors/billing"));
    for (name, value) in ORIGIN_HEADERS.into_iter().zip(origin) {
        read = read.header(name, value);
        commit = commit.header(name, value);
    }
    Ok([read.call()?, commit.send(json!({ "offset": offset }).to_string())?]
        .map(|response| response.status().as_u16()))
}

#[test]
fn position_survives_an_untrim_and_a_busy_neighbour() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let node = start(scratch.path(), "data")?;
    append(&node, "orders", 10)?;
    let before = origin(&node)?;
    for line in [
        "stream trim orders 5",
        "stream restore orders --untrim",
        "tenant create other",
        // Its events fill the shard's journal.
        "--tenant other stream create wide --partitions 1024",
        "--tenant other stream delete wide",
    ] {
        ctl(&node, line)?;
    }
    assert_eq!(resume(&node, &before, 8)?, [200; 2]);
    Ok(())
}

#[test]
fn position_in_a_deleted_stream_is_rejected_by_its_namesake() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let node = start(scratch.path(), "data")?;
    append(&node, "orders", 10)?;
    let deleted = origin(&node)?;
    ctl(&node, "stream delete orders")?;
    append(&node, "orders", 20)?;
    let recreated = origin(&node)?;
    assert_eq!(resume(&node, &deleted, 10)?, [404; 2]);
    assert_eq!(resume(&node, &deleted, 0)?, [200; 2]);
    ctl(&node, "stream restore orders --keep-new")?;
    assert_eq!(resume(&node, &deleted, 10)?, [200; 2]);
    assert_eq!(resume(&node, &recreated, 5)?, [404; 2]);
    Ok(())
}

#[test]
fn running_consumer_cannot_undo_restored_cursors() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let node = start(scratch.path(), "data")?;
    append(&node, "orders", 10)?;
    ctl(&node, "cursor commit orders billing 2")?;
    ctl(&node, "restore-point create good")?;
    let before = origin(&node)?;
    ctl(&node, "stream restore orders --restore-point good --replace --restore-cursors --yes")?;
    assert_eq!(resume(&node, &before, 8)?, [404; 2]);
    Ok(())
}

#[test]
fn position_survives_a_cluster_restore_only_if_its_records_do() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let node = start(scratch.path(), "data")?;
    append(&node, "orders", 10)?;
    ctl(&node, "restore-point create good")?;
    append(&node, "orders", 5)?;
    let before = origin(&node)?;
    let node = restore(scratch.path(), node, "good")?;
    let after = origin(&node)?;
    append(&node, "orders", 20)?;
    assert_eq!(resume(&node, &before, 10)?, [200; 2]);
    assert_eq!(resume(&node, &before, 11)?, [404; 2]);
    assert_eq!(resume(&node, &after, 30)?, [200; 2]);
    Ok(())
}

#[test]
fn trim_names_the_passed_cursor_and_the_read_counts_the_skipped_records() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let node = start(scratch.path(), "data")?;
    append(&node, "orders", 100)?;
    ctl(&node, "cursor commit orders billing 20")?;
    ctl(&node, "cursor commit orders shipping 80")?;
    let over_http = agent().post(url(&node, "trim")).send(r#"{"to":70}"#)?.body_mut().read_to_string()?;
    for trimmed in [over_http, ctl(&node, "stream trim orders 80 --json")?] {
        assert_eq!(serde_json::from_str::<Value>(&trimmed)?["passed_cursors"], json!(["billing"]));
    }
    for (cursor, skipped) in [("billing", json!(60)), ("shipping", Value::Null)] {
        let page = agent()
            .get(url(&node, &format!("records?from=cursor:{cursor}")))
            .call()?
            .body_mut()
            .read_to_string()?;
        assert_eq!(serde_json::from_str::<Value>(&page)?["skipped_records"], skipped);
        let read = Tool::ctl(&node)?.line(&format!("read orders --from cursor:{cursor}")).run()?;
        assert_eq!(read.stderr.contains("skipped 60 records"), skipped == 60, "{}", read.stderr);
    }
    Ok(())
}

#[test]
fn append_to_a_topic_says_that_it_covers_only_partition_0() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let node = start(scratch.path(), "data")?;
    ctl(&node, "stream create users --partitions 3")?;
    for (target, has_note) in
        [("users", true), ("--stream-field to", true), ("users~1", false), ("other", false)]
    {
        let append = Tool::ctl(&node)?
            .line("append --key-field id")
            .line(target)
            .input(r#"{"id":"a","to":"users"}"#)
            .run()?;
        assert_eq!(append.stderr.contains("topic users has 3 partitions"), has_note, "{target}");
    }
    Ok(())
}

#[test]
fn copy_that_is_not_behind_its_archive_rejects_lost_positions() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let [data, backup] = ["data", "backup"].map(|name| scratch.path().join(name));
    let mut node = NodeSettings::in_directory(&data).set("cluster.shards", "1").start()?;
    append(&node, "orders", 10)?;
    let before = origin(&node)?;
    node.terminate()?;
    copy_files(&data, &backup)?;
    node.start_again()?;
    append(&node, "orders", 5)?;
    node.kill_9()?;

    let node = start(scratch.path(), "backup")?;
    append(&node, "orders", 20)?;
    assert_eq!(resume(&node, &before, 15)?, [404; 2]);
    assert_eq!(resume(&node, &before, 10)?, [200; 2]);
    Ok(())
}

/// Copies the files of `from` into `to`, as a backup tool does. Files that exist there are overwritten in place.
fn copy_files(from: &Path, to: &Path) -> Result<()> {
    let status = Command::new("cp").arg("-a").arg(from.join(".")).arg(to).status()?;
    ensure!(status.success(), "cp exited with {status}");
    Ok(())
}

#[test]
fn start_on_an_old_copy_rejects_the_positions_that_it_has_lost() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let [data, backup] = ["data", "backup"].map(|name| scratch.path().join(name));
    let mut node = NodeSettings::in_directory(&data).set("cluster.shards", "1").start()?;
    append(&node, "orders", 10)?;
    let original = origin(&node)?;
    node.terminate()?;
    copy_files(&data, &backup)?;
    node.start_again()?;
    assert_eq!(resume(&node, &original, 10)?, [200; 2], "a restart keeps every position");
    append(&node, "orders", 5)?;

    // The second round restores the same copy again, so its history must differ from the first round's.
    let mut before = original.clone();
    for is_in_place in [true, false] {
        node.kill_9()?;
        // In place, the copy overwrites the top-level files. Later WAL segments must go, or no record would be lost.
        let removed = if is_in_place {
            ["wal", "checkpoint", "index"].map(|name| data.join(name)).to_vec()
        } else {
            vec![data.clone()]
        };
        removed.iter().try_for_each(std::fs::remove_dir_all)?;
        copy_files(&backup, &data)?;
        node.start_again()?;
        append(&node, "orders", 20)?;
        assert_eq!(resume(&node, &before, 15)?, [404; 2], "in place: {is_in_place}");
        assert_eq!(resume(&node, &original, 10)?, [200; 2], "in place: {is_in_place}");
        before = origin(&node)?;
    }

    node.kill_9()?;
    node.start_again()?;
    assert_eq!(history_of(&origin(&node)?)?, history_of(&before)?, "a copy is detected only once");
    Ok(())
}

fn history_of([_, epoch]: &[String; 2]) -> Result<u64> {
    Ok(epoch.parse::<u64>()? >> 32)
}

/// Like a block-level snapshot, the copy can't be told from the original.
fn take_snapshot(data: &Path, snapshot: &Path) -> Result<()> {
    copy_files(data, snapshot)?;
    std::fs::remove_file(snapshot.join("last-start.json"))?;
    Ok(std::fs::hard_link(data.join("last-start.json"), snapshot.join("last-start.json"))?)
}

#[test]
fn start_on_a_disk_snapshot_rejects_only_the_lost_positions() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let start = |data: &str| {
        NodeSettings::in_directory(&scratch.path().join(data)).set("cluster.shards", "1").start()
    };
    let mut node = start("data")?;
    append(&node, "orders", 10)?;
    let before = origin(&node)?;
    take_snapshot(node.data(), &scratch.path().join("snapshot"))?;
    append(&node, "orders", 5)?;
    node.kill_9()?;
    node.start_again()?;
    let after = origin(&node)?;
    // Restarts without a loss keep every position, also if nothing is appended between them.
    for _ in 0..2 {
        node.terminate()?;
        node.start_again()?;
    }
    assert_eq!([resume(&node, &before, 15)?, resume(&node, &after, 15)?], [[200; 2]; 2]);
    node.kill_9()?;

    let node = start("snapshot")?;
    append(&node, "orders", 20)?;
    assert_eq!(resume(&node, &before, 10)?, [200; 2]);
    assert_eq!(resume(&node, &before, 15)?, [404; 2]);
    assert_eq!(resume(&node, &after, 15)?, [404; 2]);
    assert_eq!(resume(&node, &origin(&node)?, 30)?, [200; 2]);
    Ok(())
}

#[test]
fn restart_keeps_positions_across_undeletes_and_rollbacks() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let mut node = start(scratch.path(), "data")?;
    append(&node, "orders", 10)?;
    let original = origin(&node)?;
    ctl(&node, "stream delete orders")?;
    node.terminate()?;
    node.start_again()?;
    ctl(&node, "stream restore orders")?;
    assert_eq!(resume(&node, &original, 10)?, [200; 2]);

    ctl(&node, "restore-point create good")?;
    let roll_back =
        |node: &NodeProcess| ctl(node, "stream restore orders --restore-point good --replace --yes");
    roll_back(&node)?;
    let rolled_back = origin(&node)?;
    roll_back(&node)?;
    node.terminate()?;
    node.start_again()?;
    assert_eq!(resume(&node, &rolled_back, 10)?, [200; 2]);
    Ok(())
}

#[test]
fn position_in_an_epoch_after_the_current_one_is_rejected() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let node = start(scratch.path(), "data")?;
    append(&node, "orders", 10)?;
    let [id, epoch] = origin(&node)?;
    let later = [id, (epoch.parse::<u64>()? + 100).to_string()];
    assert_eq!([resume(&node, &later, 5)?, resume(&node, &later, 0)?], [[404; 2], [200; 2]]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn client_may_commit_an_offset_that_it_has_not_read_after_a_restart() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let [address] = free_addresses()?;
    let mut node = settings(scratch.path(), "data").set("listen.clients", &address.to_string()).start()?;
    append(&node, "orders", 10)?;
    let client = Client::connect(&node.client_url()).await?;
    let stream = "orders".parse()?;
    client.reader(&stream, Default::default()).start().await?;
    node.kill_9()?;
    node.start_again()?;
    append(&node, "orders", 5)?;
    client.commit_cursor(&stream, &"billing".parse()?, Offset::new(15)).await?;
    assert!(ctl(&node, "cursor list orders --json")?.contains(r#""offset":15"#));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_with_a_stored_epoch_notices_a_cluster_restore() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let node = start(scratch.path(), "data")?;
    append(&node, "orders", 10)?;
    ctl(&node, "restore-point create good")?;
    append(&node, "orders", 5)?;
    let stream = "orders".parse()?;
    let mut reader = Client::connect(&node.client_url()).await?.reader(&stream, ReadOptions::default());
    reader.start().await?;
    let (id, epoch) = reader.stream_id().zip(reader.stream_epoch()).context("the node has responded")?;

    let node = restore(scratch.path(), node, "good")?;
    append(&node, "orders", 20)?;
    let client = Client::connect(&node.client_url()).await?;
    for (offset, error) in [(10, None), (11, Some(ErrorCode::UnknownStream))] {
        let stored = ReadOptions { from: ReadFrom::Offset(Offset::new(offset)), ..ReadOptions::default() };
        let mut resumed = client.reader(&stream, stored).resuming_in_epoch(id, epoch);
        assert_eq!(resumed.next().await.err().map(|error| error.code()), error, "at offset {offset}");
    }
    Ok(())
}
