//! `duramen-archiver copy` under running nodes.

use duramen_tests::{Block, Bucket, Load, Shell, Signal, released_programs};

use super::*;
use crate::cluster::Cluster;

fn wait_for_progress(loads: &[Load]) -> Result<()> {
    let before: Vec<_> = loads.iter().flat_map(Load::acknowledged).collect();
    Deadline::after_secs(90).wait(|| {
        ensure!(
            loads.iter().flat_map(Load::acknowledged).zip(&before).all(|(now, before)| now >= before + 2)
        );
        Ok(())
    })
}

#[test]
fn cluster_moves_under_load_with_copy_killed_at_every_step() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let site = Site::new()?;
    let old_bucket = Bucket::create()?;
    let bucket = Bucket::create()?;
    let old = old_bucket.archive_url("log");
    let new = bucket.archive_url("log");
    let key = site.generate("key")?;
    let mut cluster = Cluster::with(|node| {
        node.archive_in(&old_bucket, "log").set("cluster.shards", "2").set("log.append_timeout", "3s")
    })?;
    let load = |node: &NodeProcess, name: &str| Load::start(&node.client_url(), &[(name, "archived")], 8000);
    let mut loads: Vec<_> =
        cluster.nodes.iter().zip(["a", "b", "c"]).map(|(node, name)| load(node, name)).collect();
    let copy = Tool::archiver(&old)?.bucket(&bucket).args(["copy", "--to", &new, "--to-key", &key]);
    let kill_at = |point: &str| {
        copy.clone()
            .line("--finish")
            .variable("FAILPOINTS", &format!("{point}return"))
            .fail(-1, &["failpoint"])
    };
    for point in ["key.wrapped=", "copy.pending=", "copy.object=", "copy.object=5*off->", "copy.moved="] {
        wait_for_progress(&loads)?;
        kill_at(point)?;
    }
    let restore = Tool::restore(&new)?.bucket(&bucket).args(["--key", &key]);
    ensure!(json(restore.clone().line("check"))?["archive"]["shards"] == 2);
    fails_with(restore.clone().line("list"), 1, "copy_unfinished")?;
    wait_for_progress(&loads)?;

    // A leader sleeps through the fence, and through the election of its successor.
    let paused = cluster.leader()?;
    cluster.nodes[paused].process().signal(Signal::Stop)?;
    wait_for_progress(&loads[(paused + 1) % 3..][..1])?;
    for point in ["copy.marker=", "copy.checked=", "copy.finished="] {
        kill_at(point)?;
    }
    cluster.nodes[paused].process().signal(Signal::Continue)?;
    ensure!(json(copy.clone().line("--finish"))?["finished"] == true);

    // A member with the wrong settings must not be advised to give up its files.
    cluster.nodes[0].kill_9()?;
    let (_, log) = cluster.settings[0].clone().set("archive.key", &key).start_expecting_failure()?;
    ensure!(log.contains("not_encrypted") && !log.contains("corrupt"), "{log}");
    for (node, name) in cluster.nodes.iter_mut().zip(["d", "e", "f"]) {
        node.set("archive.url", &new);
        node.set("archive.key", &key);
        node.terminate()?;
        node.start_again()?;
        loads.push(load(node, name));
    }
    wait_for_progress(&loads[3..])?;
    let recovery = site.export(Tool::archiver(&new)?.bucket(&bucket).args(["--key", &key]))?;
    for node in &mut cluster.nodes {
        node.kill_9()?;
    }
    drop(cluster);
    restore.line("verify --full").succeed()?;
    copy.line("--check").succeed()?;

    std::fs::remove_file(site.path("key"))?;
    let url = format!("{new}&key={recovery}");
    Tool::restore(&url)?
        .bucket(&bucket)
        .line("hydrate --latest-per-shard --to")
        .args([site.path("restored")])
        .succeed()?;
    let restored = NodeSettings::in_directory(&site.path("restored"))
        .archive_in(&bucket, "log")
        .set("archive.key", &recovery)
        .start()?;
    for load in loads {
        for written in load.stop()? {
            ensure!(written.check_node(&restored.client_url())? >= 2);
        }
    }
    Ok(())
}

#[test]
fn fenced_node_keeps_its_records_and_resumes_after_an_abort() -> Result<()> {
    let site = Site::new()?;
    let old = site.url("old", "");
    let new = site.url("new", &site.generate("key")?);
    let mut node = site.node("data", &old).set("archive.segment_age", "1s").start()?;
    append(&node, "archived", "before")?;
    Tool::ctl(&node)?.line("archive flush").succeed()?;
    for command in ["branch unused --latest", "branch gone --latest --branch main", "branch delete gone"] {
        Tool::restore(&old)?.line(command).succeed()?;
    }
    let copy = Tool::archiver(&old)?.args(["copy", "--to", &new]);
    copy.clone().line("--finish").variable("FAILPOINTS", "copy.checked=return").fail(-1, &[])?;
    wait_for_check(&node, "archive", "degraded", "(moved)")?;
    append(&node, "local", "fenced")?;
    for command in [
        "verify",
        "branch undelete gone",
        "branch b --latest",
        "plan --latest-per-shard",
        "export orders --latest",
    ] {
        fails_with(Tool::restore(&old)?.line(command), 1, "moved").context(command)?;
    }
    for command in ["expire --window 1min --delete --yes", "orphans --delete"] {
        Tool::archiver(&old)?.line(command).fail(1, &["(moved)"])?;
    }
    let abort = copy.line("--abort");
    abort.clone().variable("FAILPOINTS", "copy.unfenced=return").fail(-1, &[])?;
    abort.fail(1, &["--take-over 1"])?;
    ensure!(json(Tool::restore(&old)?.line("show _aborts/00000000000000000001"))?["running"] == true);
    abort.line("--take-over 1").succeed()?;
    Tool::ctl(&node)?.line("archive flush").succeed()?;
    wait_for_check(&node, "archive", "ok", "")?;
    node.terminate()?;
    ensure!(exported(Tool::restore(&old)?)? == ["before", "fenced"]);
    Ok(())
}

#[test]
fn released_node_is_fenced_and_level_1_rejects_encryption() -> Result<()> {
    let (site, Some(released)) = (Site::new()?, released_programs()?) else { return Ok(()) };
    let [old, moved, encrypted] =
        [site.url("old", ""), site.url("moved", ""), site.url("encrypted", &site.generate("key")?)];
    let old_node = |url| site.node("data", url).set("cluster.level", "1").program(&released.duramen);
    let finish =
        |from, to| Ok::<_, anyhow::Error>(Tool::archiver(from)?.args(["copy", "--finish", "--to", to]));
    let node = old_node(&old).set("log.append_timeout", "5s").start()?;
    append(&node, "archived", "first")?;
    finish(&old, &encrypted)?.fail(1, &["finalize"])?;
    finish(&old, &moved)?.succeed()?;
    ensure!(append(&node, "archived", "fenced").is_err());
    drop(node);
    archive_one(old_node(&moved), "moved")?;

    let mut node = site.node("data", &moved).start()?;
    Tool::ctl(&node)?.line("cluster finalize").succeed()?;
    Tool::ctl(&node)?.line("archive flush").succeed()?;
    finish(&moved, &encrypted)?.succeed()?;
    node.kill_9()?;
    archive_one(site.node("data", &encrypted), "encrypted")?;
    ensure!(exported(Tool::restore(&encrypted)?)? == ["first", "fenced", "moved", "encrypted"]);
    let old_verify = Tool::at(&released.duramen_restore).args(["verify", "--archive", &encrypted]);
    old_verify.fail(1, &["newer release"]).map(drop)
}

#[test]
fn printed_commands_apply_to_the_new_archive() -> Result<()> {
    let site = Site::new()?;
    let old_key = site.generate("old.key")?;
    let new_key = site.generate("it's new.key")?;
    archive_one(site.node("data", &site.url("old", &old_key)), "first")?;
    let copy = Tool::archiver(&site.url("old", &old_key))?.args([
        "copy",
        "--finish",
        "--to",
        &site.url("new", ""),
        "--to-key",
        &new_key,
    ]);
    let output = copy.succeed()?;
    let commands: Vec<_> = output.lines().filter(|line| line.starts_with("  duramen")).collect();
    let mut shell = Shell::new(&site.path(""))?;
    shell.variable("DURAMEN_ARCHIVE", site.url("old", "")).variable("DURAMEN_ARCHIVE__KEY", &old_key);
    shell.block(&Block { name: "printed".to_owned(), commands: commands.join("\n") + "\n" });
    shell.run(Deadline::after_secs(120))?;
    ensure!(exported(Tool::restore(&site.url("new", &site.key("new-recovery.json")))?)? == ["first"]);
    ensure!(site.path("new/verdicts").exists());
    Ok(())
}
