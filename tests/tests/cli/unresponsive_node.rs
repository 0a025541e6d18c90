//! The timeout of `duramenctl`, mostly against a node that accepts connections but never responds.

use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use duramen_tests::{Deadline, NodeSettings, Process, Ran, Tool, programs};
use duramen_types::{Clock as _, SystemClock};

/// Starts a listener that accepts every connection and keeps it open without responding. Returns its URL.
fn silent_listener() -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    std::thread::spawn(move || {
        let mut connections = Vec::new();
        while let Ok((connection, _)) = listener.accept() {
            connections.push(connection);
        }
    });
    Ok(format!("http://{address}"))
}

fn ctl(node: &str, line: &str) -> Result<Ran> {
    let tool = Tool::at(&programs()?.duramenctl).variable("DURAMEN_ENDPOINT", node);
    tool.variable("DURAMEN_ADMIN", node).line(line).input("a\nb\n").run()
}

#[test]
fn long_wait_prints_a_notice_and_times_out_with_outcome() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let node = silent_listener()?;
    for (line, awaited, exit, code) in [
        ("read orders", Some("orders"), 1, "[unavailable]"),
        ("append orders --ack archived", Some("line 1"), 3, "[unknown_outcome]"),
        ("stream list", None, 1, "[unavailable]"),
        ("stream create orders", None, 3, "[unknown_outcome]"),
        ("archive flush", Some("/admin/archive/flush"), 3, "[unknown_outcome]"),
        ("status", Some("/status"), 1, "[unavailable]"),
    ] {
        let clock = SystemClock::new();
        let ran = ctl(&node, &format!("{line} --timeout 4s"))?;
        let took = clock.monotonic();
        let lines: Vec<&str> = ran.stderr.lines().collect();
        ensure!(ran.code == exit && lines.len() == 3, "{line}: {ran:?}");
        let notice = lines[0];
        let error = lines[1];
        let hint = lines[2];
        ensure!(awaited.is_none_or(|fact| notice.contains(fact) && error.contains(fact)), "{line}: {ran:?}");
        ensure!(notice.contains("--timeout 4s"), "{line}: {ran:?}");
        ensure!(error.contains("4s") && error.contains(code), "{line}: {ran:?}");
        ensure!(hint.contains("--timeout"), "{line}: {ran:?}");
        ensure!(took >= Duration::from_secs(3), "{line} gave up after {took:?}");
    }
    Ok(())
}

#[test]
fn json_mode_and_short_waits_print_no_waiting_notice() -> Result<()> {
    let node = silent_listener()?;
    let ran = ctl(&node, "read orders --json --timeout 4s")?;
    let error: serde_json::Value = serde_json::from_str(ran.stderr.trim())?;
    ensure!(ran.stdout.is_empty() && ran.code == 1 && error["error"]["code"] == "unavailable", "{ran:?}");
    let ran = ctl(&node, "append orders --timeout 500ms")?;
    // Only the error and its hint, without a notice before them.
    ensure!(ran.code == 3 && ran.stderr.lines().count() == 2, "{ran:?}");
    Ok(())
}

#[test]
fn following_an_idle_stream_does_not_time_out() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let directory = tempfile::tempdir()?;
    let node = NodeSettings::in_directory(&directory.path().join("data")).start()?;
    Tool::ctl(&node)?.line("append orders").input("earlier\n").succeed()?;
    let mut follow = Command::new(&programs()?.duramenctl);
    follow.args("read orders --from 1 --follow --limit 1 --timeout 8s --endpoint".split(' '));
    let mut reader = Process::start("the tailing reader", follow.arg(node.client_url()))?;

    // A read that starts later, with a longer timeout, still times out if the node never responds.
    let silent = ctl(&silent_listener()?, "read orders --follow --timeout 9s")?;
    ensure!(silent.code == 1 && silent.stderr.contains("[unavailable]"), "{silent:?}");

    Tool::ctl(&node)?.line("append orders").input("later\n").succeed()?;
    reader.wait_for_line(Deadline::after_secs(60), |line| line.ends_with("\tlater").then_some(()))?;
    ensure!(reader.wait(Deadline::after_secs(60))?.success(), "{}", reader.output());
    Ok(())
}
