//! A node under a service manager: it sends readiness, watchdog, reload and stop notifications, and reloads on SIGHUP.

#![expect(clippy::disallowed_methods, reason = "a test's own files")]

use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use duramen_tests::{Deadline, NodeProcess, NodeSettings, Signal};

/// The watchdog timeout, within which the node must report that it is alive.
const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(3);

/// The service manager's end of the socket that `NOTIFY_SOCKET` names.
struct NotifySocket(UnixDatagram);

impl NotifySocket {
    fn listen(path: &Path) -> Result<Self> {
        let socket = UnixDatagram::bind(path)?;
        socket.set_read_timeout(Some(Duration::from_secs(60)))?;
        Ok(Self(socket))
    }

    /// Waits for a message that contains `line`, discarding earlier messages.
    fn wait_for(&self, line: &str) -> Result<String> {
        let mut buffer = [0; 4096];
        loop {
            let length = self.0.recv(&mut buffer).with_context(|| format!("{line} was never sent"))?;
            let message = String::from_utf8_lossy(&buffer[..length]).into_owned();
            if message.lines().any(|found| found == line) {
                return Ok(message);
            }
        }
    }
}

/// Returns the text field `field` of a JSON log line, if the line has the given level.
fn log_field(line: &str, level: &str, field: &str) -> Option<String> {
    let line: serde_json::Value = serde_json::from_str(line).ok()?;
    line[field].as_str().filter(|_| line["level"] == level).map(str::to_owned)
}

fn start(directory: &Path, config: &str) -> Result<(NodeProcess, NotifySocket)> {
    let socket = directory.join("notify");
    let manager = NotifySocket::listen(&socket)?;
    let file = directory.join("duramen.toml");
    std::fs::write(&file, config)?;
    let node = NodeSettings::in_directory(&directory.join("data"))
        .archive_in_directory(&directory.join("archive"))
        .set("archive.segment_age", "1s")
        .unset("archive.snapshot_schedule")
        .variable("NOTIFY_SOCKET", &socket.display().to_string())
        .variable("WATCHDOG_USEC", &WATCHDOG_TIMEOUT.as_micros().to_string())
        .argument("--config")
        .argument(&file.display().to_string())
        .start()?;
    Ok((node, manager))
}

#[test]
fn node_notifies_lifecycle_and_pauses_watchdog_if_unhealthy() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (mut node, manager) = start(directory.path(), "")?;
    manager.wait_for("READY=1")?;
    manager.wait_for("WATCHDOG=1")?;
    manager.wait_for("WATCHDOG=1")?;

    // A directory in place of the probe file makes the health check of the data directory fail.
    let probe = directory.path().join("data/health.probe");
    node.process().wait_until(Deadline::after_secs(60), || {
        let _ = std::fs::remove_file(&probe);
        Ok(std::fs::create_dir(&probe)?)
    })?;
    node.process().wait_for_line(Deadline::after_secs(60), |line| log_field(line, "ERROR", "details"))?;
    std::fs::remove_dir(&probe)?;
    manager.wait_for("WATCHDOG=1")?;

    ensure!(node.terminate()?.success(), "a stop is no failure");
    manager.wait_for("STOPPING=1")?;
    Ok(())
}

#[test]
fn sighup_reloads_settings_and_lists_those_needing_restart() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let yearly = "[archive]\nsnapshot_schedule = \"0 0 0 1 1 *\"\n";
    let (mut node, manager) = start(directory.path(), yearly)?;
    manager.wait_for("READY=1")?;
    let appended =
        ureq::post(format!("{}/v1/tenants/default/streams/s/records?ack=archived", node.client_url()))
            .send("a record")?;
    ensure!(appended.status() == 200, "an append fails");
    let archived = node.admin_get("/admin/archive/status")?.1;
    ensure!(!snapshot_taken(&archived)?, "a snapshot before its time: {archived}");

    let file = directory.path().join("duramen.toml");
    let mut hang_up = |config: &str, level: &str, field: &str| -> Result<String> {
        std::fs::write(&file, config)?;
        node.process().signal(Signal::HangUp)?;
        let message = manager.wait_for("RELOADING=1")?;
        ensure!(message.contains("MONOTONIC_USEC="), "newer service managers ask for the time: {message}");
        manager.wait_for("READY=1")?;
        node.process().wait_for_line(Deadline::after_secs(60), |line| log_field(line, level, field))
    };
    let logged = hang_up("[archive]\nsnapshot_schedule = \"often\"\n", "ERROR", "problems")?;
    ensure!(logged.contains("duramen.toml:2: archive.snapshot_schedule"), "{logged}");
    let wanted = "[archive]\nsnapshot_schedule = \"* * * * * *\"\n[wal]\ncache = \"32MiB\"\n\
                  [telemetry]\nlog_level = \"info,duramen=debug\"\n";
    let logged = hang_up(wanted, "INFO", "changed")?;
    ensure!(logged.contains("archive.snapshot_schedule, telemetry.log_level"), "{logged}");
    let logged = hang_up(wanted, "WARN", "settings")?;
    ensure!(logged == "wal.cache", "{logged}");

    // The new schedule triggers a snapshot, and the new log level shows the archiver's debug lines.
    let admin = node.admin_url();
    node.process().wait_until(Deadline::after_secs(60), || {
        let status =
            ureq::get(format!("{admin}/admin/archive/status")).call()?.body_mut().read_to_string()?;
        if snapshot_taken(&status)? { Ok(()) } else { bail!("no snapshot: {status}") }
    })?;
    let url = format!("{}/v1/tenants/default/streams/s/records?ack=archived", node.client_url());
    ureq::post(url).send("another")?;
    node.process().wait_for_line(Deadline::after_secs(60), |line| {
        log_field(line, "DEBUG", "end").filter(|_| line.contains("\"segments\":")).map(drop)
    })?;
    ensure!(node.terminate()?.success(), "a stop is no failure");
    Ok(())
}

fn snapshot_taken(status: &str) -> Result<bool> {
    let status: serde_json::Value = serde_json::from_str(status)?;
    let shards = status["shards"].as_array().context("the status has shards")?;
    Ok(shards.iter().any(|shard| shard["snapshot"].is_number()))
}

#[test]
fn panic_in_a_background_task_exits_the_node() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let settings = NodeSettings::in_directory(&directory.path().join("data"))
        .archive_in_directory(&directory.path().join("archive"))
        .set("archive.segment_age", "1s");
    // The archiver's task reaches this point when it has built its first segment.
    let (status, output) =
        settings.clone().variable("FAILPOINTS", "cut.built=panic").start_expecting_failure()?;
    ensure!(status.code() == Some(1) && output.contains("`archiving`"), "{status}: {output}");
    ensure!(settings.start()?.terminate()?.success());
    Ok(())
}
