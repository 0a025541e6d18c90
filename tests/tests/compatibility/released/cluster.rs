//! The three data directories and the archive that `tests/released/make-cluster` stored. The nodes were killed, not stopped.

use std::path::Path;

use anyhow::{Result, ensure};
use duramen_tests::{NodeProcess, NodeSettings, Tool, free_addresses, start_together};
use serde_json::Value;

use super::{CENTURY, Maintainer, earthquakes, extract, finalize, json, read, release, values};

#[test]
fn cluster_of_0_2_0_opens_intact_at_new_addresses() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    check_opens_intact("2d78640", 1)
}

#[test]
fn cluster_of_0_3_0_opens_intact_at_new_addresses() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    check_opens_intact("1bfa5b5", 2)
}

#[test]
fn cluster_of_0_4_0_opens_intact_at_new_addresses() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    check_opens_intact("c2d8842", 3)
}

fn check_opens_intact(commit: &str, level: u16) -> Result<()> {
    duramen_tests::wait_for_cluster_permit();
    let directory = extract(&release(commit).join("cluster.tar.zst"))?;
    let root = directory.path();
    let peers = free_addresses::<3>()?.map(|address| address.to_string());
    let settings = peers.iter().zip(1..).map(|(peer, number)| {
        NodeSettings::in_directory(&root.join(format!("node-{number}")))
            .archive_in_directory(&root.join("archive"))
            .set("cluster.join", &peers.join(","))
            .set("listen.peers", peer)
            .set("cluster.lease", duramen_tests::LEASE)
            .set("access.tokens", "require")
            .set("access.audit_retention", CENTURY)
    });
    let mut nodes = start_together(settings)?;
    for node in &nodes {
        Tool::ctl(node)?.line("cluster wait-healthy --wait 180s --timeout 60s").succeed()?;
    }
    for node in &nodes {
        check_records(node)?;
        check_access_rules(node, root)?;
    }
    let restore_point = finalize(&nodes[1], level)?;
    check_records(&nodes[2])?;
    Tool::ctl(&nodes[0])?.line("append tail").input("more\n").succeed()?;
    Tool::ctl(&nodes[0])?.line("archive flush").succeed()?;
    nodes.iter_mut().try_for_each(NodeProcess::kill_9)?;

    let restore = Tool::restore(&format!("file://{}", root.join("archive").display()))?;
    let unmerged = restore.clone().line("export --all --latest").succeed()?;
    Maintainer::of_directory(&root.join("archive"), None)?.merge_and_sweep()?;
    restore.clone().line("verify --full").succeed()?;
    let before = restore.clone().line("export tail --target-name").args([restore_point]).succeed()?;
    ensure!(before.lines().count() == 2000);
    ensure!(restore.clone().line("export tail --latest").succeed()?.lines().count() == 2001);
    ensure!(restore.line("export --all --latest").succeed()? == unmerged);
    Ok(())
}

fn numbered(prefix: &str, count: usize) -> Vec<String> {
    (1..=count).map(|number| format!("{prefix}{number}")).collect()
}

fn check_records(node: &NodeProcess) -> Result<()> {
    let quakes = earthquakes()?;
    for stream in ["ak", "ci", "nc"] {
        ensure!(read(node, stream)? == quakes[stream], "{stream}");
    }
    let deleted = Tool::ctl(node)?.line("stream describe uw --json").run()?;
    ensure!(deleted.code == 1 && deleted.stderr.contains("unknown_stream"), "{deleted:?}");
    // These were acknowledged with `local`.
    ensure!(values(node, "fast")? == vec![numbered("", 200); 3].concat());
    // These were on the disks only.
    ensure!(values(node, "tail")? == numbered("not archived ", 2000));
    ensure!(values(node, "orders --tenant acme")? == numbered("", 50));
    ensure!(json(node, "cursor get nc seismologist")?["offset"] == 100);
    Ok(())
}

fn check_access_rules(node: &NodeProcess, root: &Path) -> Result<()> {
    let read_with = |file: &str| {
        let token = std::fs::read_to_string(root.join(file))?;
        Tool::ctl(node)?
            .variable("DURAMEN_TOKEN", token.trim())
            .line("read orders --tenant acme --json")
            .run()
    };
    let allowed = read_with("shop.token")?;
    ensure!(allowed.code == 0 && allowed.stdout.lines().count() == 50, "{allowed:?}");
    let revoked = read_with("revoked.token")?;
    ensure!(revoked.code != 0 && revoked.stderr.contains("unauthenticated"), "{revoked:?}");
    let limits = json(node, "tenant limit acme")?;
    ensure!(limits["limits"]["streams"] == 4242, "{limits}");
    let audit = Tool::ctl(node)?.line("audit --json --act delete_stream").succeed()?;
    let deletions: Vec<Value> = audit.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    ensure!(deletions.iter().any(|record| record["stream"] == "uw"), "{audit}");
    Ok(())
}
