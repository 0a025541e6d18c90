//! Keys that a program prints.

use std::fs;

use super::*;

fn with_key(tool: Tool, command: &str) -> Tool {
    tool.variable("DURAMEN_ARCHIVE__KEY", &format!("command:{command}"))
}

#[test]
fn node_outlasts_a_failing_command_and_a_restore_needs_only_that() -> Result<()> {
    let site = Site::new()?;
    site.generate("the key")?;
    let file = site.path("the key");
    let command = format!("/bin/cat '{}'", file.display());
    let url = site.url("archive", "");
    let settings = |data| site.node(data, &url).set("archive.key", &format!("command:{command}"));
    let mut node = settings("data").start()?;
    append(&node, "archived", "first")?;
    fs::rename(&file, site.path("away"))?;
    wait_for_check(&node, "archive_key", "degraded", "key_denied")?;
    append(&node, "archived", "second")?;
    node.kill_9()?;
    let mut node = settings("data").start()?;
    append(&node, "quorum", "third")?;
    fs::rename(site.path("away"), &file)?;
    wait_for_check(&node, "archive", "ok", "reachable")?;
    node.terminate()?;
    fs::remove_dir_all(site.path("data"))?;
    with_key(Tool::restore(&url)?, &command)
        .line("hydrate --latest --to")
        .args([site.path("new")])
        .succeed()?;
    let restored = settings("new").start()?;
    assert_eq!(Tool::ctl(&restored)?.line("read orders --format value").succeed()?, "first\nsecond\nthird\n");
    Ok(())
}

#[test]
fn failures_map_to_key_errors_and_never_show_the_output() -> Result<()> {
    let site = Site::new()?;
    let keyed = site.url("archive", &site.generate("key")?);
    archive_one(site.node("data", &keyed), "first")?;
    let file = site.path("key").display().to_string();
    let secret = fs::read_to_string(&file)?;
    let url = site.url("archive", "");
    for (command, code, reason) in [
        ("/nowhere/program", 1, "key_missing"),
        (&format!("/bin/sh -c 'cat {file}; cat {file} >&2; exit 2'"), 1, "key_denied"),
        ("/bin/sh -c 'exit 75'", 6, "kms_unavailable"),
        (&format!("/bin/cat {file} {file}"), 1, "key_wrong"),
        (&format!("/bin/echo $(cat {file})"), 1, "key_wrong"),
        ("/bin/cat /dev/zero", 1, "key_wrong"),
        ("/bin/cat", 1, "key_wrong"),
    ] {
        let message = with_key(Tool::restore(&url)?, command).line("list").fail(code, &[reason])?;
        ensure!(!message.contains(secret.trim()), "{command}");
    }
    let random = "command:/usr/bin/head -c 32 /dev/urandom";
    Tool::archiver(&keyed)?.args(["key", "add", random]).fail(1, &["key_wrong"])?;
    let (_, log) =
        site.node("other", &site.url("second", "")).set("archive.key", random).start_expecting_failure()?;
    ensure!(log.contains("key_wrong") && !site.path("second/archive.json").exists(), "{log}");
    let in_url = site.url("archive", &format!("command:/bin/cat%20{file}"));
    ensure!(Tool::restore(&in_url)?.line("list").run()?.code != 0);
    Ok(())
}
