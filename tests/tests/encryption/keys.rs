//! Key files: mistakes, rotation, recovery and substitution.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use super::*;

#[test]
fn wrong_or_missing_key_stops_archiving_but_not_appends() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let site = Site::new()?;
    archive_one(site.node("data", &site.url("archive", &site.generate("right")?)), "first")?;
    for (key, reason) in [
        (site.generate("wrong")?, "key_wrong"),
        (site.key("late"), "key_missing"),
        (String::new(), "key_missing"),
    ] {
        let url = site.url("archive", &key);
        for command in [
            "list",
            "verify --full",
            "check",
            "show main/owner.json",
            "branch b --latest",
            "export orders --latest",
        ] {
            fails_with(Tool::restore(&url)?.line(command), 1, reason).context(command)?;
        }
        Tool::archiver(&url)?.line("expire --window 1min --delete --yes").fail(1, &[reason])?;
        ensure!(site.node("new", &url).start_expecting_failure()?.1.contains(reason));
        ensure!(Tool::archiver(&url)?.line("key list").run()?.code == i32::from(!key.is_empty()));
        let node = site.node("data", &url).start()?;
        append(&node, "local", reason)?;
        wait_for_check(&node, "archive", "degraded", reason)?;
        wait_for_check(&node, "archive_key", "degraded", reason)?;
        wait_for_metric(&node, "duramen_archive_key_failing 1")?;
    }
    ensure!(!site.path("archive/verdicts").exists());

    let url = site.url("archive", &site.key("late"));
    let mut node = site.node("data", &url).start()?;
    wait_for_metric(&node, "duramen_archive_key_failing 1")?;
    fs::rename(site.path("right"), site.path("late"))?;
    wait_for_check(&node, "archive", "ok", "reachable")?;
    wait_for_metric(&node, "duramen_archive_key_failing 0")?;
    node.terminate()?;
    ensure!(exported(Tool::restore(&url)?)? == ["first", "key_wrong", "key_missing", "key_missing"]);
    Ok(())
}

#[test]
fn recovery_file_outlives_rotation_and_the_loss_of_all_keys() -> Result<()> {
    let site = Site::new()?;
    let old = site.url("archive", &site.generate("old")?);
    let new = site.generate("new")?;
    let mut node = site.node("data", &old).start()?;
    append(&node, "archived", "first")?;
    wait_for_check(&node, "archive_key", "degraded", "key export")?;
    wait_for_metric(&node, "duramen_archive_single_key 1")?;
    let recovery = site.url("archive", &site.export(Tool::archiver(&old)?)?);
    let list = json(Tool::archiver(&site.url("archive", ""))?.line("key list"))?;
    wait_for_check(&node, "archive_key", "ok", list["key_id"].as_str().context("no key id")?)?;

    let add = Tool::archiver(&old)?.args(["key", "add", &new]);
    add.clone().variable("FAILPOINTS", "key.wrapped=return").fail(-1, &[])?;
    ensure!(json(add)?["added"] == false);
    fs::remove_file(site.path("old"))?;
    wait_for_check(&node, "archive_key", "degraded", "key_missing")?;
    append(&node, "archived", "second")?;
    node.terminate()?;
    archive_one(site.node("data", &site.url("archive", "")).set("archive.key", &new), "third")?;

    fs::remove_dir_all(site.path("archive/_keys"))?;
    let restore = Tool::restore(&site.url("archive", ""))?.args(["--key", &new]);
    fails_with(restore.clone().line("list"), 1, "key_wrong")?;
    Tool::restore(&recovery)?.line("drill --scratch").args([site.path("scratch")]).succeed()?;
    Tool::archiver(&recovery)?.args(["key", "add", &new]).succeed()?;
    ensure!(exported(restore)? == ["first", "second", "third"]);
    Ok(())
}

#[test]
fn key_commands_never_overwrite_or_misplace_a_secret() -> Result<()> {
    let site = Site::new()?;
    let url = site.url("archive", &site.generate("key")?);
    archive_one(site.node("data", &url), "first")?;
    let key = fs::read(site.path("key"))?;
    for command in ["key generate", "key export"] {
        for file in ["key", "archive/main/secret", "data/secret"] {
            Tool::archiver(&url)?.line(command).args([site.path(file)]).fail(2, &[])?;
        }
    }
    ensure!(
        fs::read(site.path("key"))? == key
            && fs::metadata(site.path("key"))?.permissions().mode() & 0o777 == 0o600
    );
    ensure!(json(Tool::archiver(&url)?.line("key list"))?["has_spare"] == false);
    Ok(())
}

#[test]
fn request_for_encryption_never_leaves_a_plain_archive() -> Result<()> {
    let site = Site::new()?;
    let plain = site.url("archive", "");
    let encrypted = site.url("archive", &site.generate("key")?);
    let variable = "DURAMEN_ENCRYPTION_ENABLED";
    ensure!(
        site.node("data", &plain).variable(variable, "true").start_expecting_failure()?.1.contains(variable)
    );
    ensure!(
        site.node("data", &encrypted)
            .set("cluster.level", "1")
            .start_expecting_failure()?
            .1
            .contains("finalize")
    );
    ensure!(!site.path("archive/archive.json").exists());

    archive_one(site.node("data", &plain), "first")?;
    ensure!(site.node("data", &encrypted).start_expecting_failure()?.1.contains("not_encrypted"));
    for tool in [
        Tool::restore(&plain)?.line("list"),
        Tool::archiver(&plain)?.args(["copy", "--to", &site.url("copy", "")]),
    ] {
        tool.variable(variable, "true").fail(2, &[variable])?;
    }
    Ok(())
}

#[test]
fn node_rejects_another_archive_key_unless_it_is_named() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let site = Site::new()?;
    let key = site.generate("key")?;
    let [first, second, plain] = [site.url("first", &key), site.url("second", &key), site.url("plain", "")];
    archive_one(site.node("data", &first), "a")?;
    Tool::archiver(&first)?.args(["copy", "--to", &plain]).fail(2, &["--decrypt"])?;
    for (from, to, option) in [(&first, &second, ""), (&second, &plain, "--decrypt")] {
        let report = json(Tool::archiver(from)?.args(["copy", "--finish", "--to", to]).line(option))?;
        ensure!(site.node("data", to).start_expecting_failure()?.1.contains("key_id_mismatch"));
        Tool::archiver(to)?.line("run --data").args([site.path("data")]).fail(1, &["key_id_mismatch"])?;
        archive_one(
            site.node("data", to).set("archive.key_id", report["key_id"].as_str().unwrap_or("none")),
            "named",
        )?;
        archive_one(site.node("data", to), "remembered")?;
    }
    ensure!(exported(Tool::restore(&plain)?)? == ["a", "named", "remembered", "named", "remembered"]);
    Ok(())
}

#[test]
fn key_from_a_pipe_serves_a_whole_command() -> Result<()> {
    let site = Site::new()?;
    archive_one(site.node("data", &site.url("archive", &site.generate("key")?)), "first")?;
    let url = site.url("archive", "file:/dev/stdin");
    let key = fs::read(site.path("key"))?;
    Tool::restore(&url)?.line("check").input(&key).succeed()?;
    let list = json(Tool::archiver(&url)?.line("key list").input(&key))?;
    ensure!(list["keys"][0]["current"] == true, "{list}");
    Ok(())
}

#[test]
fn stream_restore_without_the_key_names_the_cause_once() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let site = Site::new()?;
    archive_one(site.node("data", &site.url("archive", &site.generate("key")?)), "first")?;
    let node = site.node("data", &site.url("archive", &site.key("lost"))).start()?;
    Tool::ctl(&node)?.line("stream delete orders").succeed()?;
    let printed = Tool::ctl(&node)?.line("stream restore orders").fail(1, &["Archive key failing"])?;
    ensure!(printed.matches("key_missing").count() == 1 && !printed.contains("majority"), "{printed}");
    Ok(())
}
