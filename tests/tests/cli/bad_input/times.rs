//! Target times in the future, before the recovery window, and in other zones.

use anyhow::Result;
use duramen_client::when;
use duramen_types::HybridTime;
use tonic::Code;

use super::*;

/// A time later than any test machine's clock, in UTC and in another time zone.
const FUTURE: (&str, &str) = ("2199-12-31T23:00:00Z", "2200-01-01T01:00:00+02:00");
const EARLY: (&str, &str) = ("1999-12-31T20:00:00Z", "2000-01-01T01:30:00+05:30");

/// Starts a node and archives one record.
fn start_fixture() -> Result<Fixture> {
    let fixture = Fixture::start()?;
    fixture.ctl("append orders")?.input("x\n").succeed()?;
    fixture.ctl("archive flush")?.succeed()?;
    Ok(fixture)
}

fn micros(text: &str) -> Result<u64> {
    Ok(when::parse(text, HybridTime::ZERO)?.as_micros())
}

/// Returns the first UTC time other than `requested` that an error message contains, in microseconds.
fn other_time(message: &Value, requested: &str) -> Result<u64> {
    let words = message.as_str().unwrap_or_default().split_whitespace();
    let mut times = words.map(|word| word.trim_matches(|c: char| c.is_ascii_punctuation()));
    micros(
        times
            .find(|word| word.ends_with('Z') && *word != requested)
            .with_context(|| format!("no other time in {message}"))?,
    )
}

/// Escapes a time for use in a query string.
fn escaped(time: &str) -> String {
    time.replace('+', "%2B")
}

#[test]
fn future_time_is_rejected_and_shown_in_utc() -> Result<()> {
    let mut fixture = start_fixture()?;
    let (utc, elsewhere) = FUTURE;

    for time in [utc, elsewhere] {
        let parts = [utc, "clock"];
        let read = fixture.ctl("read orders --as-of")?.args([time]);
        let error = json_error(read, 1, "future_time")?;
        ensure!(mentions(&error["message"], &parts), "{error}");
        ensure!(other_time(&error["message"], utc)? < micros(utc)?, "the node's own time: {error}");
        let path = format!("/orders/records?as_of={}", escaped(time));
        fixture.expect_http_error(("GET", &path), "", (400, "future_time"), &parts)?;
        let target = [utc, "future", "--latest"];
        let plan = fixture.restore("plan --target-time")?.args([time]);
        plan.fail(4, &target)?;
        let branch = fixture.restore("branch later --target-time")?.args([time]);
        branch.fail(4, &target)?;
    }
    let request = v1::ReadRequest {
        as_of: Some(micros(utc)?),
        stream: "orders".to_owned(),
        ..v1::ReadRequest::default()
    };
    let expected = (Code::OutOfRange, "future_time");
    let error = fixture.expect_grpc_error(async |log| log.read(request).await, expected, &[utc])?;
    ensure!(error.time.is_some_and(|now| now < micros(utc).unwrap_or(0)), "it names its own time: {error:?}");
    Ok(())
}

#[test]
fn time_before_recovery_window_is_rejected_with_its_start() -> Result<()> {
    let mut fixture = start_fixture()?;
    let (utc, elsewhere) = EARLY;

    for time in [utc, elsewhere] {
        let parts = [utc, "archive.recovery_window"];
        let read = fixture.ctl("read orders --as-of")?.args([time]);
        let error = json_error(read, 1, "not_covered")?;
        ensure!(
            mentions(&error["message"], &parts) && mentions(&error["advice"], &["duramen-restore list"]),
            "{error}"
        );
        ensure!(other_time(&error["message"], utc)? > micros(utc)?, "the start of the window: {error}");
        let path = format!("/orders/records?as_of={}", escaped(time));
        let error = fixture.expect_http_error(("GET", &path), "", (416, "not_covered"), &parts)?;
        ensure!(error["time"].as_u64() > Some(micros(utc)?), "the earliest time: {error}");
        let plan = fixture.restore("plan --target-time")?.args([time]);
        plan.fail(4, &["branch main", &fixture.archive_url(), utc, "earliest restorable"])?;
    }
    let request = v1::ReadRequest {
        as_of: Some(micros(utc)?),
        stream: "orders".to_owned(),
        ..v1::ReadRequest::default()
    };
    let expected = (Code::OutOfRange, "not_covered");
    fixture.expect_grpc_error(async |log| log.read(request).await, expected, &[utc])?;
    Ok(())
}

#[test]
fn time_in_another_zone_is_accepted_and_shown_in_utc() -> Result<()> {
    let fixture = start_fixture()?;
    let described = fixture.ctl("stream describe orders --json")?.succeed()?;
    let described: Value = serde_json::from_str(&described)?;
    let utc = described["last_append"].as_str().context("the time of the append")?;
    let at = when::parse(utc, HybridTime::ZERO)?;
    let shifted = |hours: u64| when::format(at.after(Duration::from_secs(hours * 3600))).replace('Z', "");
    for time in [utc.to_owned(), format!("{}+02:00", shifted(2)), format!("{}+14:00", shifted(14))] {
        let plan = fixture.restore("plan --json --target-time")?.args([time.as_str()]).succeed()?;
        let plan: Value = serde_json::from_str(&plan)?;
        ensure!(plan["at"] == *utc, "{time} is shown as {}", plan["at"]);
        let text = fixture.restore("plan --target-time")?.args([time.as_str()]).succeed()?;
        ensure!(text.contains(utc), "{text}");
        let past = fixture.ctl("read orders --as-of")?.args([time.as_str()]).succeed()?;
        ensure!(past.lines().count() == 1, "{time}: {past}");
        // Both the escaped `+` and the unescaped one that users tend to type are accepted.
        for time in [escaped(&time), time] {
            let (status, page) = fixture.http("GET", &format!("/orders/records?as_of={time}"), "")?;
            ensure!(status == 200 && page["tail"] == 1, "{time}: {status} {page}");
        }
    }
    Ok(())
}

#[test]
fn response_timestamps_and_relative_times_are_accepted() -> Result<()> {
    let fixture = start_fixture()?;
    let (status, page) = fixture.http("GET", "/orders/records", "")?;
    let first = page["records"][0]["time"].as_u64().context("the time of the first record")?;
    ensure!(
        status == 200 && fixture.http("POST", "/orders/records", r#"{"records":[{"value":"y"}]}"#)?.0 == 200
    );
    let path = format!("/orders/records?as_of={first}");
    let (status, page) = fixture.http("GET", &path, "")?;
    ensure!(status == 200 && page["tail"] == 1, "as of the first append: {status} {page}");
    let (status, page) = fixture.http("GET", "/orders/records?as_of=-0s", "")?;
    ensure!(status == 200 && page["tail"] == 2, "as of now: {status} {page}");
    fixture.ctl("archive flush")?.succeed()?;
    let past = fixture.ctl("read orders --as-of")?.args([first.to_string()]).succeed()?;
    ensure!(past.lines().count() == 1, "{past}");
    let plan = fixture.restore("plan --json --target-time")?.args([first.to_string()]).succeed()?;
    let plan: Value = serde_json::from_str(&plan)?;
    ensure!(plan["at"] == *when::format(HybridTime::from_micros(first)), "{plan}");
    Ok(())
}

#[test]
fn malformed_time_is_rejected_with_valid_examples() -> Result<()> {
    let fixture = start_fixture()?;
    for (text, reason) in [
        ("2026-11-21T14:29:59", "zone"),
        ("yesterday", "\"yesterday\""),
        ("-15", "\"-15\""),
        ("1969-12-31T23:59:59Z", "before 1970"),
        ("1763735399123", "milliseconds"),
    ] {
        let parts = |option| [option, text, reason, "2026-11-21T14:29:59Z", "-15m", "microseconds"];
        fixture.restore("plan --target-time")?.args([text]).fail(2, &parts("--target-time"))?;
        fixture.ctl("read orders --as-of")?.args([text]).fail(2, &parts("--as-of"))?;
        let path = format!("/orders/records?as_of={text}");
        let expected = (400, "invalid_argument");
        fixture.expect_http_error(("GET", &path), "", expected, &parts("as_of"))?;
    }
    Ok(())
}

#[test]
fn target_after_closed_timestamp_is_rejected_with_it() -> Result<()> {
    let fixture = Fixture::start_with(|settings| settings.set("archive.segment_age", "1h"))?;
    fixture.ctl("append orders")?.input("x\n").succeed()?;
    let flushed = fixture.ctl("archive flush --json")?.succeed()?;
    let flushed: Value = serde_json::from_str(&flushed)?;
    let closed = HybridTime::from_micros(flushed["closed_through"].as_u64().context("closed")?);
    let asked_for = when::format(closed.next());
    let closed = when::format(closed);
    fixture
        .restore("plan --target-time")?
        .args([asked_for.as_str()])
        .fail(4, &[&asked_for, &closed, "--latest"])?;
    fixture.restore("plan --target-time")?.args([closed.as_str()]).succeed()?;
    fixture.restore("plan --target-name no-such-point")?.fail(5, &["no-such-point", "branch main"])?;
    Ok(())
}

#[test]
fn rejected_target_time_starts_no_restore_or_export() -> Result<()> {
    let fixture = start_fixture()?;
    let directory = fixture.directory.path().join("restored");
    let file = fixture.directory.path().join("records");
    for (time, parts) in [(FUTURE.1, [FUTURE.0, "future"]), (EARLY.1, [EARLY.0, "earliest restorable"])] {
        let hydrate =
            fixture.restore("hydrate --to")?.args([directory.as_os_str()]).args(["--target-time", time]);
        hydrate.fail(4, &parts)?;
        let begun = ["restore.json", "node.json"].map(|file| directory.join(file).exists());
        ensure!(begun == [false; 2], "a restore to {time} was begun");
        let export = fixture.restore("export orders --output")?.args([file.as_os_str()]);
        export.args(["--target-time", time]).fail(4, &parts)?;
        ensure!(!file.exists(), "a rejected export made its file at {time}");
    }
    let hydrate = fixture.restore("hydrate --latest --to")?.args([directory.as_os_str()]);
    hydrate.succeed()?;
    Ok(())
}
