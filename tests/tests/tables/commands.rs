//! The commands, without faults.

#![expect(clippy::disallowed_methods, reason = "the tests write their own schema files")]

use anyhow::{Context as _, Result, ensure};
use duramen_tests::{Deadline, Signal, Tool, example, released_programs};
use serde_json::json;

use super::{Fixture, open};

#[test]
fn queries_catch_up_unless_they_are_offline() -> Result<()> {
    let mut table = Fixture::new()?;
    table.fail("table follow FILE --stream users", 1, "unknown_stream")?;
    ensure!(!table.file.exists());
    table.append("users", "a=1 ab=2 b=3")?;
    table.run("table follow FILE --stream users --once")?;
    table.append("users", "a= b \0=binary")?;
    let status = table.json("table status FILE")?;
    ensure!(status["lag_records"] == 3 && status["lag_seconds"].as_f64() > Some(0.0), "{status}");
    assert_eq!(table.run("table get FILE b --offline")?, "3\n");
    table.fail("table get FILE b", 1, "unknown_key")?;
    assert_eq!(table.run("table get FILE AA== --base64")?, "binary\n");
    assert_eq!(table.run("table scan FILE --prefix a")?, "a\t\nab\t2\n");
    assert_eq!(table.json("table scan FILE -n 1")?["offset"], 3);
    table.fail("table follow FILE --stream other", 2, "usage")?;
    table.fail("table get FILE a --tenant other", 2, "usage")?;

    table.node.kill_9()?;
    table.fail("table get FILE ab", 1, "unavailable")?;
    assert_eq!(table.run("table get FILE ab --offline")?, "2\n");
    assert_eq!(table.json("table status FILE")?["rows"], 3);
    Ok(())
}

#[test]
fn as_of_builds_the_past_of_a_deleted_topic_once() -> Result<()> {
    let table = Fixture::new()?;
    table.run("topic create users --partitions 2")?;
    table.append("users", "a=1")?;
    table.append("users~1", "b=2")?;
    let time = table.json("restore-point create then")?["time"].to_string().replace('"', "");
    table.append("users", "a=wrong")?;
    table.run("topic delete users")?;
    table.run(&format!("table follow FILE --stream users --as-of {time}"))?;
    table.append("users", "c=3")?;
    for command in ["follow FILE", "get FILE a", "status FILE", "rebuild FILE"] {
        table.run(&format!("table {command}"))?;
        assert_eq!(table.view()?, "a=1 b=2", "{command}");
    }
    table.fail("table follow FILE --stream users", 2, "usage").map(drop)
}

#[test]
fn follower_picks_up_new_partitions_and_idle_trims() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let table = Fixture::new()?;
    table.append("users", "a=1 b=2")?;
    let _follower = table.follow()?;
    table.wait_for_view("a=1 b=2")?;
    table.run("topic set users --partitions 3")?;
    table.append("users~2", "a=3")?;
    table.wait_for_view("a=1 a=3 b=2")?;
    let rows = table.fail("table get FILE a", 1, "ambiguous_key")?;
    ensure!(rows.contains(r#""partition":0"#) && rows.contains(r#""partition":2"#), "{rows}");
    table.run("stream trim users 1")?;
    table.wait_for_view("a=3 b=2")
}

#[test]
fn read_token_follows_and_commits_the_lag_cursor() -> Result<()> {
    let table = Fixture::with(|settings| settings.set("access.tokens", "require"))?;
    table.append("users", "a=1 b=2")?;
    let token = table.json("token create reader --tenant default --streams users --allow read")?;
    let token = token["token"].as_str().context("no token")?;
    let mut follower =
        table.ctl("table follow FILE --stream users")?.variable("DURAMEN_TOKEN", token).spawn()?;
    let cursor = Deadline::after_secs(60).wait(|| table.json("cursor list users"))?;
    assert_eq!(cursor["offset"], 2);
    let status = table.ctl("table status FILE")?.variable("DURAMEN_TOKEN", token).succeed()?;
    ensure!(status.contains(cursor["cursor"].as_str().context("no name")?), "{status}");
    follower.signal(Signal::Terminate)?;
    ensure!(follower.wait(Deadline::after_secs(30))?.success());
    Ok(())
}

#[test]
fn schema_is_checked_and_changed_under_a_running_follower() -> Result<()> {
    let table = Fixture::new()?;
    for kind in ["integer", "real"] {
        let schema = format!("expiry_header = 'ttl'\ncolumns = [{{ name = 'n', type = '{kind}' }}]");
        std::fs::write(table.file.with_extension(format!("db.{kind}")), schema)?;
    }
    table.append("users", r#"a=text b={"n":1.5} c={"n":2}"#)?;
    let _follower = table.follow()?;
    table.wait_for_view(r#"a=text b={"n":1.5} c={"n":2}"#)?;
    table.fail("table check FILE.integer FILE.real", 1, "incompatible_schema")?;
    table.fail("table check FILE FILE.integer --sample 2", 1, "incompatible_schema")?;
    table.run("table check FILE FILE.real --sample 2")?;
    table.fail("table follow FILE --schema FILE.integer", 2, "usage")?;

    let counters = &table.json("table rebuild FILE --schema FILE.integer")?["counters"];
    ensure!(counters["not_json"] == 1 && counters["mismatched"] == json!({ "n": 1 }), "{counters}");
    table
        .ctl("append users --import")?
        .input(r#"{"key":"a","value":"{}","headers":[["ttl","1s"]]}"#)
        .succeed()?;
    table.append("users", r#"b={"n":5}"#)?;
    table.wait_for_view(r#"b={"n":5} c={"n":2}"#)?;
    assert_eq!(open(&table.file)?.query_row("SELECT sum(n) FROM latest", [], |row| row.get::<_, i64>(0))?, 7);

    table.run("table snapshot FILE FILE.copy")?;
    table.append("users", "d=4")?;
    assert_eq!(table.json("table check FILE FILE.integer --sample 1")?["empty_columns"], json!(["n"]));
    table.fail("table get FILE.copy d --offline", 1, "unknown_key")?;
    assert_eq!(table.run("table get FILE.copy d")?, "4\n");
    Ok(())
}

#[test]
fn table_follows_a_node_of_the_previous_release() -> Result<()> {
    let Some(released) = released_programs()? else { return Ok(()) };
    let table = Fixture::with(|settings| settings.program(&released.duramen))?;
    table.append("users", "a=1")?;
    table.run("table follow FILE --stream users --once")?;
    table.append("users", "a=2")?;
    assert_eq!(table.run("table get FILE a")?, "2\n");
    Ok(())
}

#[test]
fn library_example_looks_up_keys() -> Result<()> {
    let table = Fixture::new()?;
    table.append("orders", "ada=book ada=lamp")?;
    let example = Tool::at("env".as_ref()).line("-C").args([table.directory.path(), &example("table")?]);
    let output =
        example.variable("DURAMEN_ENDPOINT", &table.node.client_url()).input("ada\nbob\n").succeed()?;
    assert_eq!(output, "lamp\nno order\n");
    Ok(())
}

#[test]
fn empty_file_of_an_early_sql_client_is_treated_as_new() -> Result<()> {
    let table = Fixture::new()?;
    table.append("users", "a=1")?;
    std::fs::write(&table.file, "")?;
    table.fail("table follow FILE --stream typo --once", 1, "unknown_stream")?;
    table.run("table follow FILE --stream users --once")?;
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&table.file.metadata()?) & 0o777, 0o600);
    Ok(())
}

#[test]
fn burst_in_many_partitions_is_applied_completely() -> Result<()> {
    let table = Fixture::new()?;
    table.run("topic create users --partitions 4")?;
    let mut follower = table.follow()?;
    follower.wait_for_line(Deadline::after_secs(60), |line| line.starts_with("note:").then_some(()))?;
    // While the file is locked, the follower's queue overflows.
    let sql = open(&table.file)?;
    sql.execute_batch("BEGIN IMMEDIATE")?;
    let records: Vec<_> = (0..8).map(|key| format!("{key}={}", "x".repeat(600_000))).collect();
    for partition in ["users", "users~1", "users~2", "users~3"] {
        table.append(partition, &records.join(" "))?;
    }
    drop(sql);
    Deadline::after_secs(60).wait(|| {
        let status = table.json("table status FILE --offline")?;
        ensure!(status["rows"] == 32 && status["counters"]["records"] == 32, "{status}");
        Ok(())
    })
}
