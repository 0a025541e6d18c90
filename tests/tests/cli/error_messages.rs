//! Messages that a user acts on. Each one describes the current state and what to do next.

use anyhow::{Context, Result, ensure};
use duramen_tests::{NodeProcess, NodeSettings, Tool};
use serde_json::Value;

fn ctl(node: &NodeProcess, line: &str) -> Result<Tool> {
    Ok(Tool::ctl(node)?.line(line))
}

#[test]
fn repeated_commands_report_the_earlier_result() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let archive = directory.path().join("archive");
    let node =
        NodeSettings::in_directory(&directory.path().join("node")).archive_in_directory(&archive).start()?;
    let point = ctl(&node, "restore-point create release --json")?.succeed()?;
    let point: Value = serde_json::from_str(&point)?;
    let time = point["time"].as_str().context("it has a time")?;

    ctl(&node, "restore-point create release")?.fail(1, &["release", time, "[restore_point_exists]"])?;

    ctl(&node, "append orders")?.input("x\n").succeed()?;
    ctl(&node, "archive flush")?.succeed()?;
    ensure!(ctl(&node, "snapshot")?.succeed()?.contains("snapshots"));
    let again = ctl(&node, "snapshot")?.succeed()?;
    // One sentence replaces the empty table.
    ensure!(again.lines().count() == 1 && again.split_whitespace().count() > 2, "{again}");
    let again: Value = serde_json::from_str(&ctl(&node, "snapshot --json")?.succeed()?)?;
    ensure!(again["snapshots"] == serde_json::json!([]), "{again}");

    ctl(&node, "stream delete orders")?.succeed()?;
    ctl(&node, "read orders")?.fail(1, &["--as-of", "[unknown_stream]"])?;
    // JSON output keeps the node's complete message.
    ctl(&node, "read orders --json")?
        .fail(1, &["`as_of`", "recovery window", "--as-of", "[unknown_stream]"])?;
    Ok(())
}

#[test]
fn rejected_record_is_identified_by_line_not_batch_index() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let node = NodeSettings::in_directory(&directory.path().join("node"))
        .set("log.record_limit", "64KiB")
        .start()?;
    let long = "x".repeat(70_000);
    let ran = ctl(&node, "append orders")?.input(format!("a\n{long}\n")).run()?;
    ensure!(ran.code == 1, "{ran:?}");
    ensure!(ran.stderr.contains("line 2") && ran.stderr.contains(" 70"), "{ran:?}");
    ensure!(!ran.stderr.contains("record 0") && !ran.stderr.contains("record 1"), "{ran:?}");
    Ok(())
}

#[test]
fn admin_port_404_points_to_the_client_port() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let node = NodeSettings::in_directory(&directory.path().join("node")).start()?;
    let agent = ureq::Agent::config_builder().http_status_as_error(false).build().new_agent();
    let get = |url: String| -> Result<(u16, Value)> {
        let mut response = agent.get(url).call()?;
        Ok((response.status().as_u16(), serde_json::from_str(&response.body_mut().read_to_string()?)?))
    };
    let (status, body) = get(format!("{}/nope", node.admin_url()))?;
    let message = body["error"]["message"].as_str().context("it has a message")?;
    ensure!(status == 404 && message.contains("/nope") && message.contains("/health"), "{body}");
    ensure!(message.contains("/v1/openapi.json") && message.contains("client"), "{body}");
    let (_, body) = get(format!("{}/nope", node.client_url()))?;
    ensure!(!body.to_string().contains("/health"), "{body}");
    let version = Tool::node()?.args(["--version"]).succeed()?;
    let (_, status) = get(format!("{}/status", node.admin_url()))?;
    let shown = status["version"].as_str().context("it has a version")?;
    ensure!(version.trim() == format!("duramen {shown}") && shown.contains('('), "{shown} is not {version}");
    Ok(())
}

#[test]
fn doctor_shows_source_and_time_of_a_restored_directory() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let archive = directory.path().join("archive");
    let mut node =
        NodeSettings::in_directory(&directory.path().join("node")).archive_in_directory(&archive).start()?;
    ctl(&node, "append orders")?.input("x\n").succeed()?;
    let described = ctl(&node, "stream describe orders --json")?.succeed()?;
    let described: Value = serde_json::from_str(&described)?;
    let at = described["last_append"].as_str().context("the time of the append")?.to_owned();
    ctl(&node, "archive flush")?.succeed()?;
    node.kill_9()?;
    let own = Tool::node()?.args(["doctor", "--data"]).args([directory.path().join("node")]).succeed()?;
    ensure!(!own.contains("restored"), "{own}");

    let url = format!("file://{}", archive.display());
    let to = directory.path().join("restored");
    let hydrate =
        Tool::restore(&url)?.args(["hydrate", "--target-time", &at, "--new-branch", "again", "--to"]);
    hydrate.args([&to]).succeed()?;
    let doctor = || Ok::<_, anyhow::Error>(Tool::node()?.args(["doctor", "--data"]).args([&to]));
    let output = doctor()?.succeed()?;
    for part in ["branch main", url.as_str(), at.as_str(), "branch again"] {
        ensure!(output.contains(part), "{part:?} is not in {output}");
    }
    ensure!(!output.contains("duramen-restore hydrate"), "{output}");
    let json: Value = serde_json::from_str(&doctor()?.args(["--json"]).succeed()?)?;
    ensure!(json["restored"]["parent"] == "main" && json["restored"]["activated"] == true, "{json}");
    // Simulate a restore that has not finished.
    std::fs::remove_file(to.join("activated.json"))?;
    doctor()?.fail(3, &[])?;
    let output = doctor()?.run()?.stdout;
    ensure!(output.contains("branch again") && output.contains("duramen-restore hydrate"), "{output}");
    let json: Value = serde_json::from_str(&doctor()?.args(["--json"]).run()?.stdout)?;
    ensure!(json["restored"]["activated"] == false, "{json}");

    let release = |id: &str| Ok::<_, anyhow::Error>(Tool::restore(&url)?.args(["hold", "release", id]));
    release("nope")?.fail(5, &["hold", "nope"])?;
    Ok(())
}

#[test]
fn rescued_stream_imports_only_with_rename_rescued() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let node = NodeSettings::in_directory(&directory.path().join("node")).start()?;
    let lines = "{\"tenant\":\"default\",\"stream\":\"orders\",\"value\":\"a\"}\n\
                 {\"tenant\":\"default\",\"stream\":\"orders~rescued\",\"value\":\"b\"}\n";
    let parts = ["line 2", "default/orders~rescued", "--rename-rescued", "orders.rescued"];
    ctl(&node, "append --import --all")?.input(lines).fail(1, &parts)?;
    ctl(&node, "append --import --all --rename-rescued")?.input(lines).succeed()?;
    let read = ctl(&node, "read orders.rescued --json")?.succeed()?;
    ensure!(read.lines().count() == 1 && read.contains("\"value\":\"b\""), "{read}");
    ctl(&node, "append orders --import --rename-rescued")?.fail(2, &["--all"])?;
    Ok(())
}

#[test]
fn ambiguous_restore_asks_for_a_branch_and_changes_nothing() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let directory = tempfile::tempdir()?;
    let archive = directory.path().join("archive");
    let url = format!("file://{}", archive.display());
    let at = |name: &str| directory.path().join(name);
    let restore = |line: &str| Ok::<_, anyhow::Error>(Tool::restore(&url)?.line(line));
    let settings = |name: &str| NodeSettings::in_directory(&at(name)).archive_in_directory(&archive);
    let mut node = settings("node").set("cluster.shards", "2").start()?;
    ctl(&node, "append orders")?.input("a\n").succeed()?;
    ctl(&node, "archive flush")?.succeed()?;
    let hydrate = |to: &str, line: &str| Ok::<_, anyhow::Error>(restore(line)?.args(["--to"]).args([at(to)]));
    hydrate("drill", "hydrate --latest")?.succeed()?;
    let mut drill = settings("drill").start()?;
    let status: Value = serde_json::from_str(&ctl(&drill, "archive status --json")?.succeed()?)?;
    let drilled = status["branch"].as_str().context("it has a branch")?.to_owned();
    ctl(&drill, "append orders")?.input("practice\n").succeed()?;
    drill.terminate()?;
    ctl(&node, "append orders")?.input("b\nc\n").succeed()?;
    node.terminate()?;

    let before = restore("list --json")?.succeed()?;
    let listed: Value = serde_json::from_str(&before)?;
    let branches = listed["branches"].as_array().context("it has branches")?;
    let main = branches.iter().find(|branch| branch["name"] == "main").context("main is listed")?;
    ensure!(main["unclear"] == serde_json::json!(["main", drilled]), "{main}");
    ensure!(main["has_user_entries"] == true && main["went_on_as"].is_null(), "{main}");
    let lines = [format!("--branch {drilled}"), "--branch main ".to_owned()];
    let asks = [&lines[0], &lines[1], " 2 ", " 1 ", "--copy"];
    hydrate("new", "hydrate --latest")?.fail(2, &asks)?;
    restore("branch beside --latest")?.fail(2, &asks)?;
    let output = restore("branch beside --latest --json")?.variable("DURAMEN_BRANCH", "main").fail(2, &[])?;
    let output: Value = serde_json::from_str(&output)?;
    ensure!(output["error"]["branches"][1]["branch"] == drilled.as_str(), "{output}");
    ensure!(!at("new").exists() && restore("list --json")?.succeed()? == before, "something was changed");

    // Read-only commands print a warning and continue.
    let ran = restore("plan --latest --json")?.run()?;
    let plan: Value = serde_json::from_str(&ran.stdout)?;
    ensure!(ran.code == 0 && plan["branch"] == "main" && ran.stderr.contains(&lines[0]), "{ran:?}");
    let ran = restore("export orders --latest")?.run()?;
    ensure!(ran.code == 0 && ran.stdout.lines().count() == 3 && ran.stderr.contains(&lines[0]), "{ran:?}");
    let verified: Value = serde_json::from_str(&restore("verify --json")?.succeed()?)?;
    let verdicts = [&verified["verdict"]["branch"], &verified["others"][0]["verdict"]["branch"]];
    ensure!(verdicts == ["main", drilled.as_str()], "{verified}");

    // `--branch` selects exactly that branch. `DURAMEN_BRANCH` only names the branch at which the search for a successor starts.
    let ran = restore("plan --latest --json --branch main")?.run()?;
    ensure!(ran.stderr.is_empty() && serde_json::from_str::<Value>(&ran.stdout)? == plan, "{ran:?}");
    let report = hydrate("new", "hydrate --latest --json")?.variable("DURAMEN_BRANCH", &drilled).succeed()?;
    let report: Value = serde_json::from_str(&report)?;
    ensure!(report["plan"]["branch"] == drilled.as_str(), "{report}");

    // Without the root branch's description, no branch can be read. That is corruption, and naming a branch would not help.
    std::fs::remove_file(archive.join("branches/main.json"))?;
    let broken = ["branches/main.json", "missing"];
    hydrate("other", "hydrate --latest")?.fail(3, &broken)?;
    Ok(())
}
