//! Deleting branches with the real binaries. The races with expiry are in `simulation/tests/seeded/expiry/deletion.rs`.

use anyhow::{Result, ensure};
use duramen_tests::{Tool, released_programs};
use serde_json::json;

use super::fixture::{Fixture, ctl, run_and_stop};

#[test]
fn deletion_is_guarded_listed_and_reversible() -> Result<()> {
    let archive = Fixture::after(&["append orders"])?;
    let restore = |line| archive.restore(line);
    restore("branch create unused --latest")?.succeed()?;
    restore("hydrate --latest --new-branch owned --to")?.args([archive.path("owned")]).succeed()?;
    let before = archive.keys("")?;
    restore("branch delete main --confirm main")?.fail(1, &["default"])?;
    restore("branch delete unused")?.variable("DURAMEN_BRANCH", "unused").fail(1, &["default"])?;
    restore("branch delete absent")?.fail(5, &[])?;
    restore("branch delete owned")?.fail(2, &["--confirm"])?;
    restore("branch delete owned --confirm unused")?.fail(2, &[])?;
    restore("branch --dry-run delete unused")?.fail(2, &[])?;
    ensure!(archive.json("branch delete owned --dry-run")?["was_owned"] == true);
    ensure!(archive.keys("")? == before);

    for already_deleted in [false, true] {
        ensure!(archive.json("branch delete unused")?["already_deleted"] == already_deleted);
    }
    restore("branch delete owned --confirm owned")?.succeed()?;
    ensure!(archive.json("branch undelete owned --dry-run")?["was_deleted"] == true);
    let deleted = &archive.json("branch list")?["deleted"];
    ensure!(deleted[0]["branch"] == "owned" && deleted[1]["branch"] == "unused", "{deleted}");
    restore("branch create unused --latest")?.fail(1, &["exists"])?;
    restore("plan --latest")?.variable("DURAMEN_BRANCH", "unused").fail(2, &["undelete"])?;
    for node in [archive.node("owned"), archive.node("new").set("archive.branch", "unused")] {
        ensure!(node.start_expecting_failure()?.1.contains("undelete"));
    }

    for (name, was_deleted) in [("owned", true), ("unused", true), ("unused", false)] {
        ensure!(archive.json(&format!("branch undelete {name}"))?["was_deleted"] == was_deleted);
    }
    let added = Vec::from_iter(archive.keys("")?.symmetric_difference(&before).cloned());
    ensure!(added.len() == 2 && added.iter().all(|key| key.contains("/undeleted/")), "{added:?}");
    ensure!(archive.json("list")?["deleted"] == json!([]));
    run_and_stop(archive.node("owned"), &["read orders"])
}

#[test]
fn corrupt_marker_stops_expiry_but_no_restore() -> Result<()> {
    let archive = Fixture::after(&["append orders"])?;
    archive.json("branch side --latest")?;
    archive.json("branch delete side")?;
    archive.flip_bit("side/deleted.json")?;
    ensure!(archive.expire().is_err());
    let verified = archive.restore("verify")?.run()?;
    ensure!(verified.code == 3 && verified.stdout.contains("side/deleted.json"), "{verified:?}");
    archive.json("plan --latest").map(drop)
}

#[test]
fn revocation_outlives_the_segments_of_a_deleted_branch() -> Result<()> {
    let archive = Fixture::new()?;
    let mut node = archive.node("node").set("access.tokens", "require").start()?;
    let create = |name| ctl(&node, &format!("token create {name} --tenant default --allow read"));
    let kept = create("kept")?;
    let revoked = create("revoked")?;
    node.terminate()?;
    let node_on = |name: &str| {
        archive.json(&format!("branch create {name} --latest"))?;
        anyhow::Ok(archive.node(name).set("archive.branch", name).set("access.tokens", "require"))
    };
    run_and_stop(
        node_on("side")?,
        &["token accept-restored", "token revoke revoked", "archive flush", "snapshot"],
    )?;
    archive.json("branch delete side --confirm side")?;
    ensure!(archive.json("show side/deleted.json")?["tokens"] == "***");
    ensure!(archive.expire()? > 0 && archive.keys("side/shard-0001/segments/")?.is_empty());
    archive.restore("branch undelete side")?.fail(4, &[])?;
    archive.json("verify --full --branch side")?;

    let node = node_on("later")?.start()?;
    ctl(&node, "token accept-restored")?;
    for (token, is_valid) in [(kept, true), (revoked, false)] {
        let listed = Tool::ctl(&node)?.variable("DURAMEN_TOKEN", token.trim()).line("stream list").run()?;
        ensure!((listed.code == 0) == is_valid, "{listed:?}");
    }
    Ok(())
}

#[test]
fn last_release_reads_markers_and_drill_reports() -> Result<()> {
    let Some(released) = released_programs()? else { return Ok(()) };
    let archive = Fixture::new()?;
    run_and_stop(archive.node("node").program(&released.duramen), &["append orders"])?;
    archive.json("branch side --latest")?;
    run_and_stop(archive.node("side").set("archive.branch", "side"), &["append orders"])?;
    archive.json("branch delete side --confirm side")?;
    archive.restore("drill --keep-free 0 --scratch")?.args([archive.path("scratch")]).succeed()?;
    ensure!(archive.expire()? > 0);
    for (binary, line) in [
        (&released.duramen_restore, "list"),
        (&released.duramen_restore, "verify --full"),
        (&released.duramen_restore, "export --all --latest --branch main"),
        (&released.duramen_archiver, "expire --delete --yes"),
    ] {
        Tool::at(binary).variable("DURAMEN_ARCHIVE", &archive.url()).line(line).succeed()?;
    }
    // That run must not make the expired branch look whole.
    archive.restore("branch undelete side")?.fail(4, &[]).map(drop)
}

#[test]
fn stale_test_branch_does_not_make_main_deletable() -> Result<()> {
    let archive = Fixture::after(&["append orders"])?;
    archive.json("branch create staging --latest")?;
    run_and_stop(archive.node("staging").set("archive.branch", "staging"), &["append orders"])?;
    run_and_stop(archive.node("node"), &["append orders"])?;
    archive.restore("branch delete main --confirm main")?.fail(1, &["default"])?;
    archive.json("branch delete staging --confirm staging").map(drop)
}
