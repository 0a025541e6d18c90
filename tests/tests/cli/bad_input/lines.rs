//! Input lines that can't be appended, and input files with different encodings and line endings.

use std::io::Write as _;
use std::process::{Command, Stdio};

use duramen_tests::{Deadline, Signal, programs};

use super::*;

/// Returns the key and value of each record in a stream.
fn records(fixture: &Fixture, stream: &str) -> Result<Vec<(String, String)>> {
    let read = fixture.ctl(&format!("read {stream} --json"))?.succeed()?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let record = |line: &str| {
        let record: Value = serde_json::from_str(line)?;
        Ok((text(&record["key"]), text(&record["value"])))
    };
    read.lines().map(record).collect()
}

#[test]
fn error_names_the_first_line_that_was_not_appended() -> Result<()> {
    let fixture = Fixture::start_with(|settings| settings.set("log.record_limit", "1KiB"))?;
    let large = "x".repeat(5000);
    let lines = format!("{{\"id\":1}}\n{{\"id\":2,\"x\":\"{large}\"}}\n{{\"id\":3}}\nno json\n");
    let error =
        json_error(fixture.ctl("append orders --key-field id")?.input(&lines), 1, "record_too_large")?;
    ensure!(mentions(&error["message"], &["line 2", "standard input"]), "{error}");
    ensure!(error["lines"] == serde_json::json!({ "missing": [[2, null]], "unknown": [] }), "{error}");
    let there = records(&fixture, "orders")?;
    ensure!(there == [("1".to_owned(), "{\"id\":1}".to_owned())], "{there:?}");

    // Lines for other streams are still appended, and the error lists the missing lines.
    let line = |stream: &str, x: &str| format!("{{\"s\":\"{stream}\",\"x\":\"{x}\"}}\n");
    let lines = [line("a", "1"), line("b", &large), line("a", "2"), line("b", "3"), line("a", "4")].concat();
    let error = json_error(fixture.ctl("append --stream-field s")?.input(lines), 1, "record_too_large")?;
    ensure!(mentions(&error["message"], &["line 2"]), "{error}");
    let missing = &error["lines"]["missing"];
    ensure!(missing[0] == serde_json::json!([2, 2]) && missing[1] == serde_json::json!([4, 4]), "{error}");
    ensure!(records(&fixture, "a")?.len() == 3 && records(&fixture, "b")?.is_empty(), "others are there");
    Ok(())
}

#[test]
fn paused_node_leaves_unacknowledged_lines_unknown() -> Result<()> {
    let mut fixture = Fixture::start()?;
    let mut append = Command::new(&programs()?.duramenctl)
        .args([
            "append",
            "--json",
            "--stream-field",
            "s",
            "--timeout",
            "2s",
            "--endpoint",
            &fixture.node.client_url(),
        ])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    let mut lines = append.stdin.take().context("it has an input")?;
    lines.write_all(b"{\"s\":\"a\"}\n")?;
    let deadline = Deadline::after_secs(60);
    while !records(&fixture, "a").is_ok_and(|records| !records.is_empty()) {
        ensure!(!deadline.has_passed(), "the first line is not appended");
    }
    fixture.node.process().signal(Signal::Stop)?;
    lines.write_all(b"{\"s\":\"a\"}\n{\"s\":\"a\"}\n")?;
    lines.write_all(b"{\"s\":\"a\"}\n{\"s\":\"new\"}\n")?;
    let ended = append.wait_with_output();
    fixture.node.process().signal(Signal::Continue)?;
    let ended = ended?;

    ensure!(ended.status.code() == Some(3), "{ended:?}");
    let error = serde_json::from_slice::<Value>(&ended.stderr)?["error"].take();
    ensure!(error["code"] == "unknown_outcome" && mentions(&error["message"], &["line 2"]), "{error}");
    ensure!(error["lines"] == serde_json::json!({ "unknown": [[2, 4]], "missing": [[5, null]] }), "{error}");
    Ok(())
}

#[test]
fn append_reaches_more_streams_than_a_connection_allows() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let fixture = Fixture::start()?;
    let lines: String = (0..2200).map(|n| format!("{{\"s\":\"device-{}\",\"n\":{n}}}\n", n % 1100)).collect();
    let summary = fixture.ctl("append --stream-field s --json")?.input(lines).succeed()?;
    let summary: Value = serde_json::from_str(&summary)?;
    let streams = summary["streams"].as_object().context("streams")?;
    ensure!(summary["records"] == 2200 && streams.len() == 1100, "{} streams", streams.len());
    for (name, stream) in streams {
        ensure!(stream["first_offset"] == 0 && stream["next_offset"] == 2, "{name}: {stream}");
    }
    let values: Vec<String> = records(&fixture, "device-7")?.into_iter().map(|(_, value)| value).collect();
    ensure!(
        values.len() == 2 && values[0].contains("\"n\":7") && values[1].contains("\"n\":1107"),
        "{values:?}"
    );
    Ok(())
}

#[test]
fn encoding_and_line_endings_do_not_change_records() -> Result<()> {
    let fixture = Fixture::start()?;
    let clean = "{\"id\":18446744073709551616,\"x\":\"é\"}\n{\"id\":1.10}\n";
    let windows = format!("\u{feff}{}", clean.replace('\n', "\r\n\r\n").trim_end());
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (number, saved) in [clean.as_bytes(), windows.as_bytes(), &utf16].into_iter().enumerate() {
        fixture.ctl(&format!("append json-{number} --key-field id"))?.input(saved).succeed()?;
        let there = records(&fixture, &format!("json-{number}"))?;
        let keys: Vec<&str> = there.iter().map(|(key, _)| key.as_str()).collect();
        ensure!(keys == ["18446744073709551616", "1.10"], "{keys:?}");
        ensure!(
            there.iter().map(|(_, value)| format!("{value}\n")).collect::<String>() == clean,
            "{there:?}"
        );
    }
    let latin = b"{\"id\":\"caf\xe9\"}\n";
    let parts = ["line 1", "0xE9", "UTF-8", "iconv -f WINDOWS-1252"];
    fixture.ctl("append json-0 --key-field id")?.input(latin).fail(1, &parts)?;
    let seconds = "{\"time\":1509575121.648}\n";
    let parts = ["line 1", "--timestamp-unit s"];
    fixture.ctl("append times --timestamp-field time")?.input(seconds).fail(1, &parts)?;
    fixture.ctl("append times --timestamp-field time --timestamp-unit s")?.input(seconds).succeed()?;
    ensure!(fixture.ctl("read times")?.succeed()?.contains("2017-11-01T22:25:21.648Z"), "another time");
    Ok(())
}

#[test]
fn as_of_shows_past_streams_and_cursors() -> Result<()> {
    let fixture = Fixture::start()?;
    let ctl = |line: &str| -> Result<Value> {
        Ok(serde_json::from_str(
            fixture.ctl(line)?.input("a\nb\n").succeed()?.lines().next().context("a line")?,
        )?)
    };
    ctl("append orders --json")?;
    let committed = ctl("cursor commit orders c 1 --json")?;
    let then = committed["committed"].as_str().context("no commit time")?.to_owned();
    ctl("cursor commit orders c 2 --json")?;
    ctl("append orders --json")?;
    ctl("stream delete orders --json")?;
    for line in ["cursor get orders c", "cursor list orders"] {
        let cursor = ctl(&format!("{line} --json --as-of {then}"))?;
        ensure!(cursor["offset"] == 1 && cursor["lag_records"] == 1, "{line}: {cursor}");
    }
    for line in ["stream describe orders", "stream list ord"] {
        let stream = ctl(&format!("{line} --json --as-of {then}"))?;
        ensure!(stream["tail"] == 2 && stream["cursors"] == 1, "{line}: {stream}");
    }
    Ok(())
}
