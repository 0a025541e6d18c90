//! Checks that the alerts for optional features fire on a neglected node that has them all enabled.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use duramen_tests::{Authority, Deadline, NodeSettings, SmallDisk, Tool, tool};

use super::fixture::{accelerated_rules, append, records};
use super::is_optional;
use super::prometheus::Prometheus;

#[test]
fn certificate_token_audit_expiry_and_key_alerts_fire() -> Result<()> {
    let (Some(program), Some(disk)) = (tool("prometheus")?, SmallDisk::mount(64 << 20)?) else {
        return Ok(());
    };
    let directory = tempfile::tempdir()?;
    let authority = Authority::new()?;
    let pair = authority.for_loopback()?;
    let archive = directory.path().join("archive");
    let rules = directory.path().join("rules.yaml");
    let key_file = directory.path().join("archive.key");
    std::fs::write(&key_file, "0123456789abcdef".repeat(4))?;
    let key = format!("file:{}", key_file.display());
    let node = NodeSettings::in_directory(&disk.path().join("data"))
        .archive_in_directory(&archive)
        .set("archive.key", &key)
        .set("archive.key_check_interval", "1s")
        .set("cluster.shards", "1")
        .set("log.batch_limit", "1MiB")
        .set("wal.segment_size", "4MiB")
        .set("wal.reserve", "32MiB")
        .set("access.tokens", "accept")
        .set("listen.certificate", &pair.certificate)
        .set("listen.key", &pair.key)
        .start()?;
    let ctl = Tool::ctl(&node)?.variable("DURAMEN_ADMIN", &node.admin_url().replace("http", "https"));
    let ctl = |line| ctl.clone().line(line).args(["--ca".into(), authority.file()]);
    let token = ctl("token create brief --allow observe --expires 1d").succeed()?;
    ctl("status").variable("DURAMEN_TOKEN", token.trim()).succeed()?;
    Tool::archiver(&format!("file://{}", archive.display()))?
        .variable("DURAMEN_ARCHIVE__KEY", &key)
        .line("expire --window 30d --delete --yes")
        .succeed()?;
    ctl("snapshot").succeed()?;
    // The key must fail while the archive is still reachable, because a store failure says nothing about the key.
    std::fs::remove_file(&key_file)?;
    Deadline::after_secs(60).wait(|| {
        ensure!(ctl("metrics").succeed()?.contains("\nduramen_archive_key_failing 1"));
        Ok(())
    })?;
    // With access to its archive, the node could free disk space.
    std::fs::rename(&archive, directory.path().join("away"))?;
    std::fs::write(&pair.key, "")?;
    ensure!(std::fs::write(disk.path().join("filler"), vec![0; 64 << 20]).is_err());

    std::fs::write(
        &rules,
        accelerated_rules()
            .replace("audit_failures_total[15s]", "audit_failures_total[10m]")
            .replace("maintenance_timestamp_seconds > 0) > 259200", "maintenance_timestamp_seconds > 0) > 1"),
    )?;
    let mut prometheus = Prometheus::start(&program, &[("test", node.admin_url())], &rules)?;
    let client = prometheus.client();
    let mut seen = BTreeSet::new();
    prometheus.wait_until(Deadline::after_secs(180), || {
        for bytes in [500_000, 1] {
            append(&records(&node, "filling"), &"x".repeat(bytes))?;
        }
        ctl("token revoke nobody").run()?;
        let mut alerts = client.alerts()?;
        alerts.retain(|rule| rule["query"].as_str().is_some_and(is_optional));
        seen.extend(
            alerts.iter().filter(|rule| rule["state"] == "firing").map(|rule| rule["name"].to_string()),
        );
        ensure!(seen.len() == alerts.len().max(8), "only {seen:?} fired");
        Ok(())
    })
}
