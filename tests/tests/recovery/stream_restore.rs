//! `duramenctl stream restore` and its relatives, on running nodes.

use std::io::{BufRead as _, BufReader, Write as _};
use std::ops::Range;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use duramen_client::{AppenderOptions, Client, ErrorCode, ReadFrom, ReadOptions};
use duramen_tests::{Deadline, NodeProcess, NodeSettings, Tool, agent};
use duramen_types::Offset;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cluster::{Cluster, record};

fn start(change: impl FnOnce(NodeSettings) -> NodeSettings) -> Result<(TempDir, NodeProcess)> {
    let directory = tempfile::tempdir()?;
    let settings = NodeSettings::in_directory(&directory.path().join("data"))
        .archive_in_directory(&directory.path().join("archive"));
    Ok((directory, change(settings.set("cluster.shards", "2")).start()?))
}

/// Runs a command, and returns the lines of its JSON output.
fn lines(node: &NodeProcess, line: &str) -> Result<Vec<Value>> {
    Tool::ctl(node)?
        .line(line)
        .line("--json")
        .succeed()?
        .lines()
        .map(|line| Ok(serde_json::from_str(line)?))
        .collect()
}

fn ctl(node: &NodeProcess, line: &str) -> Result<Value> {
    lines(node, line)?.pop().context("there is no output")
}

fn column(node: &NodeProcess, line: &str, field: &str) -> Result<Value> {
    Ok(lines(node, line)?.iter().map(|line| line[field].clone()).collect())
}

fn error(node: &NodeProcess, line: &str, exit_code: i32) -> Result<Value> {
    Ok(serde_json::from_str::<Value>(&Tool::ctl(node)?.line(line).line("--json").fail(exit_code, &[])?)?["error"].take())
}

/// Appends records of 100 bytes in batches of seven, and returns the time of the last batch.
fn append(node: &NodeProcess, stream: &str, numbers: Range<u32>) -> Result<String> {
    let input: String = numbers.map(|number| format!("{number:.<100}\n")).collect();
    Tool::ctl(node)?.line(&format!("append {stream} --batch-records 7")).input(input).succeed()?;
    Ok(ctl(node, &format!("stream describe {stream}"))?["last_append"]
        .as_str()
        .context("there is no time")?
        .to_owned())
}

/// The offsets, timestamps, keys and values of a read.
fn read(node: &NodeProcess, arguments: &str) -> Result<String> {
    Tool::ctl(node)?.line("read").line(arguments).succeed()
}

#[test]
fn undelete_brings_back_offsets_cursors_and_settings() -> Result<()> {
    let (_directory, node) = start(|settings| settings)?;
    ctl(&node, "stream create orders --timestamps arrival")?;
    let config = ctl(&node, "stream set orders --retention-age 30d")?["config"].take();
    append(&node, "orders", 0..100)?;
    ctl(&node, "stream trim orders 40")?;
    ctl(&node, "cursor commit orders billing 60")?;
    let before = [read(&node, "orders")?, read(&node, "orders --from cursor:billing")?];
    ctl(&node, "stream delete orders")?;

    let plan = ctl(&node, "stream restore orders --dry-run")?;
    assert_eq!(
        json!([plan["state"], plan["first_readable"], plan["tail"], plan["cursors"][0]["after"]]),
        json!(["planned", 40, 100, 60])
    );
    assert_eq!(column(&node, "stream list --deleted", "stream")?, json!(["orders"]));
    assert_eq!(ctl(&node, "stream restore orders")?["state"], "finished");
    assert_eq!([read(&node, "orders")?, read(&node, "orders --from cursor:billing")?], before);
    assert_eq!(ctl(&node, "stream describe orders")?["config"], config);
    assert_eq!(
        column(&node, "stream history orders", "kind")?,
        json!(["created", "configured", "trimmed", "deleted", "restored"])
    );
    assert_eq!(column(&node, "stream list --deleted", "stream")?, json!([]));
    Ok(())
}

#[test]
fn rollback_lowers_cursors_and_can_be_undone() -> Result<()> {
    let (_directory, node) = start(|settings| settings)?;
    let early = append(&node, "orders", 0..5)?;
    let good = append(&node, "orders", 5..10)?;
    append(&node, "orders", 10..20)?;
    ctl(&node, "cursor commit orders ahead 18")?;
    ctl(&node, "cursor commit orders behind 4")?;
    ctl(&node, "restore-point create polluted")?;
    let polluted = read(&node, "orders")?;

    assert_eq!(error(&node, &format!("stream restore orders --as-of {good} --replace"), 2)?["code"], "usage");
    ctl(&node, &format!("stream restore orders --as-of {good} --as copy --from 3"))?;
    assert_eq!(
        [read(&node, "copy")?, read(&node, "orders")?],
        [read(&node, "orders --from 3 --limit 7")?, polluted.clone()]
    );
    for (time, tail, discarded) in [(good, 10, 10), (early, 5, 5)] {
        let done = ctl(&node, &format!("stream restore orders --as-of {time} --replace --yes"))?;
        assert_eq!(json!([done["discarded_from"], done["discarded_records"]]), json!([tail, discarded]));
        assert_eq!(read(&node, "orders")?, read(&node, &format!("orders --as-of {time}"))?);
        assert_eq!(column(&node, "cursor list orders", "offset")?, json!([tail, 4]));
    }
    ctl(&node, "stream restore orders --restore-point polluted --replace --yes")?;
    assert_eq!(
        (read(&node, "orders")?, column(&node, "cursor list orders", "offset")?),
        (polluted, json!([18, 4]))
    );

    ctl(&node, "restore-point delete polluted")?;
    assert_eq!(error(&node, "restore-point delete polluted", 1)?["code"], "unknown_restore_point");
    Ok(())
}

#[test]
fn replacing_a_recreated_stream_uses_the_old_cursors() -> Result<()> {
    let (_directory, node) = start(|settings| settings.unset("archive.url"))?;
    append(&node, "orders", 0..10)?;
    let time = ctl(&node, "cursor commit orders billing 2")?["committed"].take();
    ctl(&node, "stream delete orders")?;
    append(&node, "orders", 50..58)?;
    ctl(&node, "cursor commit orders billing 8")?;
    let done =
        ctl(&node, &format!("stream restore orders --as-of {} --replace --yes", time.as_str().unwrap()))?;
    assert_eq!(json!([done["discarded_from"], done["discarded_records"]]), json!([0, 8]));
    assert_eq!(ctl(&node, "cursor get orders billing")?["offset"], 2);
    Ok(())
}

#[test]
fn rejected_restore_changes_nothing() -> Result<()> {
    let (_directory, node) = start(|settings| settings.set("cluster.level", "1"))?;
    let time = append(&node, "orders", 0..10)?;
    for line in [
        &format!("stream restore orders --as-of {time} --as copy"),
        "stream history orders",
        "tenant restore default --yes",
    ] {
        assert!(
            error(&node, line, 1)?["message"].as_str().is_some_and(|message| message.contains("finalize")),
            "{line}"
        );
    }
    Tool::ctl(&node)?.line("cluster finalize").succeed()?;
    let before = lines(&node, "stream list")?;
    for (arguments, code) in [
        ("orders", "stream_exists"),
        ("orders --as-of TIME", "stream_exists"),
        ("orders --as-of TIME --as orders", "stream_exists"),
        ("orders --as-of TIME --as copy~1", "invalid_argument"),
        ("orders --as-of TIME --as copy --from 11", "out_of_range"),
        ("orders --as-of TIME --untrim", "invalid_argument"),
        ("orders --as-of -999d --replace --yes", "not_covered"),
        ("orders --cancel", "unknown_stream"),
        ("missing", "unknown_stream"),
        ("missing --as-of TIME", "unknown_stream"),
        ("orders --tenant duramen", "permission_denied"),
    ] {
        assert_eq!(
            error(&node, &format!("stream restore {}", arguments.replace("TIME", &time)), 1)?["code"],
            code,
            "{arguments}"
        );
    }
    assert_eq!((lines(&node, "stream list")?, lines(&node, "stream restore --status")?), (before, vec![]));
    // A time before the cluster was finalized can be restored.
    assert_eq!(ctl(&node, &format!("stream restore orders --as-of {time} --as copy"))?["tail"], 10);
    Ok(())
}

#[test]
fn running_restore_is_hidden_and_can_be_cancelled_over_http() -> Result<()> {
    let (directory, node) = start(|settings| settings)?;
    let time = append(&node, "orders", 0..20)?;
    append(&node, "orders", 20..25)?;
    let url = format!("{}/v1/tenants/default/streams/orders/restore", node.client_url());
    let parse = |mut response: ureq::http::Response<ureq::Body>| -> Result<(u16, Value)> {
        Ok((response.status().as_u16(), serde_json::from_str(&response.body_mut().read_to_string()?)?))
    };
    let post = |as_of: Value| {
        parse(agent().post(&url).send(json!({ "as_of": as_of, "mode": "replace", "rate": 1 }).to_string())?)
    };
    let (status, plan) = post(json!(time))?;
    assert_eq!((status, &plan["restore"]["discarded_records"]), (202, &json!(5)));
    assert_eq!(post(plan["restore"]["as_of"].clone())?.1["restore"]["id"], plan["restore"]["id"]);
    assert_eq!(post(json!("now"))?.0, 409);
    Deadline::after_secs(60).wait(|| {
        ensure!(parse(agent().get(&url).call()?)?.1["position"] != 0, "nothing is copied");
        let stats = node.admin_page("/stats")?;
        ensure!(stats["duramen_stream_restores"] == 1.0 && stats["duramen_streams"] == 1.0, "{stats}");
        Ok(())
    })?;
    assert_eq!(node.append("orders", "", "rejected")?.1["error"]["code"], "unavailable");
    assert_eq!(column(&node, "stream list", "tail")?, json!([25]));
    assert_eq!(column(&node, "stream restore --status", "state")?, json!(["running"]));
    Tool::ctl(&node)?.line("archive flush").succeed()?;
    let export = Tool::restore(&directory.path().join("archive").display().to_string())?
        .line("export --all")
        .succeed()?;
    assert_eq!(export.lines().count(), 25);

    assert_eq!(parse(agent().delete(&url).call()?)?.1["state"], "cancelled");
    assert_eq!(node.append("orders", "", "accepted")?.0, 200);
    assert_eq!(column(&node, "stream list", "tail")?, json!([26]));
    Ok(())
}

#[test]
fn tenant_restore_undeletes_only_missing_streams() -> Result<()> {
    let (_directory, node) = start(|settings| settings)?;
    let mut time = String::new();
    for (stream, records) in [("old", 1), ("a", 2), ("b", 3), ("kept", 4), ("recreated", 5)] {
        time = append(&node, stream, 0..records)?;
        if stream == "old" {
            ctl(&node, "stream delete old")?;
        }
    }
    for stream in ["a", "b", "recreated"] {
        append(&node, stream, 0..10)?;
        ctl(&node, &format!("stream delete {stream}"))?;
    }
    append(&node, "recreated", 0..1)?;
    assert_eq!(error(&node, "tenant restore default", 2)?["code"], "usage");
    assert_eq!(
        column(&node, &format!("tenant restore default --as-of {time} --prefix a"), "state")?,
        json!(["finished"])
    );
    assert_eq!(
        error(&node, &format!("tenant restore default --deleted-since {time}"), 1)?["code"],
        "incomplete"
    );
    assert_eq!(column(&node, "stream list", "tail")?, json!([2, 13, 4, 1]));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_continue_through_an_untrim_whose_leader_is_killed() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let mut cluster = Cluster::of_three()?;
    let leader = cluster.leader()?;
    cluster.nodes.swap(0, leader);
    let client = Client::connect(&cluster.urls()).await?;
    let stream = "orders".parse()?;
    let time = append(&cluster.nodes[1], "orders", 0..60)?;
    let appender = client.appender(&stream, AppenderOptions::default());
    appender.append(&record("before".into())).await?.await?;
    let before = read(&cluster.nodes[1], "orders")?;
    ctl(&cluster.nodes[1], "stream trim orders 60")?;
    let survivor = Client::connect(&cluster.nodes[1].client_url()).await?;
    let mut reader = survivor.reader(&stream, ReadOptions { follow: true, ..ReadOptions::default() });
    reader.next().await?;

    ctl(&cluster.nodes[0], "stream restore orders --untrim --rate 2KiB --no-wait")?;
    let during = appender.append(&record("during".into())).await?;
    cluster.nodes[0].kill_9()?;
    assert_eq!(during.await?.offsets.start.get(), 61);
    assert_eq!(reader.next().await?.context("the read ended")?.offset.get(), 61);
    assert_eq!(read(&cluster.nodes[1], "orders --limit 61")?, before);

    // After a rollback, a reader that resumed at its position would skip records.
    ctl(&cluster.nodes[1], &format!("stream restore orders --as-of {time} --replace --yes"))?;
    assert_eq!(reader.next().await.unwrap_err().code(), ErrorCode::UnknownStream);
    assert_eq!(appender.append(&record("after".into())).await?.await?.offsets.start.get(), 60);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_that_reconnects_after_a_rollback_skips_nothing() -> Result<()> {
    let [address] = duramen_tests::free_addresses()?;
    let (_directory, mut node) = start(|settings| settings.set("listen.clients", &address.to_string()))?;
    let time = append(&node, "orders", 0..1)?;
    append(&node, "orders", 1..3)?;
    let client = Client::connect(&node.client_url()).await?;
    let mut reader =
        client.reader(&"orders".parse()?, ReadOptions { follow: true, ..ReadOptions::default() });
    for _ in 0..3 {
        reader.next().await?;
    }
    node.kill_9()?;
    node.start_again()?;
    ctl(&node, &format!("stream restore orders --as-of {time} --replace --yes"))?;
    append(&node, "orders", 10..15)?;
    assert_eq!(reader.next().await.unwrap_err().code(), ErrorCode::UnknownStream);
    let stored = ReadOptions { from: ReadFrom::Offset(Offset::new(3)), ..ReadOptions::default() };
    let mut resumed = client.reader(&"orders".parse()?, stored).resuming(reader.stream_id().unwrap());
    assert_eq!(resumed.next().await.unwrap_err().code(), ErrorCode::UnknownStream);
    Ok(())
}

#[test]
fn untrim_keeps_the_settings_and_the_looser_retention() -> Result<()> {
    let (_directory, node) = start(|settings| settings)?;
    ctl(&node, "stream create orders --retention-bytes 20KiB")?;
    append(&node, "orders", 0..10)?;
    ctl(&node, "stream trim orders 5")?;
    let expected = ctl(&node, "stream set orders --retention-bytes 1GiB --ack archived")?["config"].take();
    ctl(&node, "stream set orders --retention-age 1h")?;
    ctl(&node, "stream restore orders --untrim")?;
    assert_eq!(ctl(&node, "stream describe orders")?["config"], expected);
    Ok(())
}

#[test]
fn second_deletion_does_not_hide_the_first() -> Result<()> {
    let (_directory, node) = start(|settings| settings)?;
    for records in [10, 1] {
        append(&node, "orders", 0..records)?;
        ctl(&node, "stream delete orders")?;
    }
    assert_eq!(column(&node, "stream list --deleted", "tail")?, json!([10, 1]));
    assert_eq!(error(&node, "tenant restore default --yes", 1)?["code"], "incomplete");
    assert_eq!(ctl(&node, "stream restore orders")?["warnings"].as_array().map(Vec::len), Some(1));
    assert_eq!(column(&node, "stream list --deleted", "tail")?, json!([10]));
    Ok(())
}

#[test]
fn event_stream_cannot_resume_across_a_rollback() -> Result<()> {
    let (_directory, node) = start(|settings| settings)?;
    let time = append(&node, "orders", 0..1)?;
    let url = format!("{}/v1/tenants/default/streams/orders/records?follow=true", node.client_url());
    let mut events = agent().get(&url).call()?;
    ctl(&node, &format!("stream restore orders --as-of {time} --replace --yes"))?;
    let events = events.body_mut().read_to_string()?;
    let id = events.lines().rev().find_map(|line| line.strip_prefix("id: ")).context("there is no id")?;
    assert_eq!(agent().get(&url).header("last-event-id", id).call()?.status(), 404);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn commit_of_a_discarded_offset_is_rejected() -> Result<()> {
    let (_directory, node) = start(|settings| settings)?;
    let time = append(&node, "orders", 0..2)?;
    append(&node, "orders", 2..5)?;
    let client = Client::connect(&node.client_url()).await?;
    let stream = "orders".parse()?;
    let commit = async |cursor: &str, offset| {
        client
            .commit_cursor(&stream, &cursor.parse().unwrap(), Offset::new(offset))
            .await
            .map(drop)
            .map_err(|error| error.code())
    };
    let resume = async |cursor: &str| {
        let options =
            ReadOptions { from: ReadFrom::Cursor(cursor.parse().unwrap()), ..ReadOptions::default() };
        client.reader(&stream, options).start().await.unwrap().get()
    };
    for cursor in ["billing", "shipping"] {
        assert_eq!((commit(cursor, 0).await, resume(cursor).await), (Ok(()), 0));
    }
    ctl(&node, &format!("stream restore orders --as-of {time} --replace --yes"))?;
    append(&node, "orders", 10..20)?;

    assert_eq!(commit("billing", 5).await, Err(ErrorCode::UnknownStream));
    assert_eq!(commit("billing", 2).await, Ok(()));
    assert_eq!((resume("billing").await, commit("billing", 5).await), (2, Ok(())));
    assert_eq!(commit("shipping", 5).await, Err(ErrorCode::UnknownStream));
    Ok(())
}

#[test]
fn http_position_stays_valid_only_if_its_records_were_kept() -> Result<()> {
    let (_directory, node) = start(|settings| settings)?;
    let url = format!("{}/v1/tenants/default/streams/orders", node.client_url());
    let get = |id: &str, from: &str| {
        agent().get(format!("{url}/records?from={from}")).header("duramen-stream-id", id).call().unwrap()
    };
    let current_id = || get("", "earliest").headers()["duramen-stream-id"].to_str().unwrap().to_owned();
    let expect = |id: &str, offset: u64, status: u16| {
        let commit = agent().put(format!("{url}/cursors/billing")).header("duramen-stream-id", id);
        let commit = commit.send(json!({ "offset": offset }).to_string()).unwrap();
        assert_eq!([commit.status(), get(id, &offset.to_string()).status()], [status; 2], "{offset} in {id}");
    };
    let early = append(&node, "orders", 0..2)?;
    let good = append(&node, "orders", 2..4)?;
    append(&node, "orders", 4..6)?;
    let mut ids = Vec::new();
    for (time, tail) in [(good, 4), (early, 2)] {
        ids.push(current_id());
        ctl(&node, &format!("stream restore orders --as-of {time} --replace --yes"))?;
        append(&node, "orders", 10..20)?;
        for id in &ids {
            expect(id, tail, 200);
            expect(id, tail + 1, 404);
        }
    }
    let last = current_id();
    for line in [
        "stream trim orders 5",
        "stream restore orders --untrim",
        "stream delete orders",
        "stream restore orders",
    ] {
        ctl(&node, line)?;
    }
    expect(&last, 12, 200);
    expect(&ids[0], 3, 404);
    assert_eq!(get(&ids[0], "cursor:billing").status(), 200);
    expect("nonsense", 0, 400);
    Ok(())
}

#[test]
fn rollback_asks_again_if_records_arrive_during_the_prompt() -> Result<()> {
    let (_directory, node) = start(|settings| settings)?;
    let time = append(&node, "orders", 0..2)?;
    append(&node, "orders", 2..3)?;
    let Some(python) = duramen_tests::common_tool("python3") else { return Ok(()) };
    let mut terminal = Command::new(python)
        .args(["-c", "import pty, sys; pty.spawn(sys.argv[1:])"])
        .arg(&duramen_tests::programs()?.duramenctl)
        .args(["stream", "restore", "orders", "--replace", "--as-of", &time])
        .envs([("DURAMEN_ENDPOINT", node.client_url()), ("DURAMEN_TOKEN", node.first_token())])
        .env("XDG_CONFIG_HOME", "/dev/null")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut keyboard = terminal.stdin.take().unwrap();
    let screen = BufReader::new(terminal.stdout.take().unwrap());
    let mut prompts = screen.split(b']').map(Result::unwrap).filter(|text| text.ends_with(b"[y/N"));
    assert!(prompts.next().is_some());
    append(&node, "orders", 3..5)?;
    keyboard.write_all(b"y\n")?;
    assert!(prompts.next().is_some());
    keyboard.write_all(b"n\n")?;
    assert_eq!(prompts.count(), 0);
    terminal.wait()?;
    assert_eq!(column(&node, "stream list", "tail")?, json!([5]));
    Ok(())
}
