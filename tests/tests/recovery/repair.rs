//! Corruption in local files is detected, reported and repaired from the archive, and the node then resumes.

#![expect(clippy::disallowed_methods, reason = "the test puts an archive away and back")]

use std::io::{Seek, SeekFrom, Write};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, ensure};
use duramen_tests::{NodeProcess, NodeSettings, Tool, programs};
use serde_json::Value;

fn ctl(endpoint: &str, admin: &str, arguments: &[&str], input: &str) -> Result<String> {
    let mut child = Command::new(&programs()?.duramenctl)
        .env("DURAMEN_ENDPOINT", endpoint)
        .env("DURAMEN_ADMIN", admin)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    child.stdin.take().context("it has an input")?.write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "duramenctl {arguments:?}: {}", output_text(&output));
    Ok(String::from_utf8(output.stdout)?)
}

fn output_text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned()
}

/// Flips one bit of an appended record, whose frame is known to be synced. Returns the path of its segment.
fn corrupt_record(wal: &Path) -> Result<String> {
    for file in std::fs::read_dir(wal)? {
        let path = file?.path();
        let bytes = std::fs::read(&path)?;
        let needle = b"record 100";
        if let Some(at) = bytes.windows(needle.len()).position(|window| window == needle) {
            let mut file = std::fs::File::options().write(true).open(&path)?;
            file.seek(SeekFrom::Start(u64::try_from(at)?))?;
            file.write_all(&[needle[0] ^ 1])?;
            return Ok(path.display().to_string());
        }
    }
    anyhow::bail!("no segment holds the record")
}

#[test]
fn corrupt_wal_blocks_startup_until_repaired_from_the_archive() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let data = directory.path().join("node");
    let archive = directory.path().join("archive");
    let settings =
        NodeSettings::in_directory(&data).archive_in_directory(&archive).set("cluster.shards", "2");
    let mut node = settings.clone().start()?;
    let lines: String = (0..500).map(|n| format!("record {n}\n")).collect();
    ctl(&node.client_url(), &node.admin_url(), &["append", "orders", "-"], &lines)?;
    let before = ctl(&node.client_url(), &node.admin_url(), &["read", "orders", "--json"], "")?;
    ctl(&node.client_url(), &node.admin_url(), &["archive", "flush"], "")?;
    node.kill_9()?;
    drop(node);
    let segment = corrupt_record(&data.join("wal"))?;

    let (status, output) = settings.clone().start_expecting_failure()?;
    ensure!(status.code() == Some(1), "{output}");
    ensure!(output.contains(&segment) && output.contains("duramen-restore repair"), "{output}");

    let doctor =
        Command::new(&programs()?.duramen).args(["doctor", "--json", "--data"]).arg(&data).output()?;
    let diagnosis: Value = serde_json::from_slice(&doctor.stdout)?;
    ensure!(doctor.status.code() == Some(3) && diagnosis["damage"][0]["file"] == *segment, "{diagnosis:#}");

    let url = format!("file://{}", archive.display());
    let repair = Command::new(&programs()?.duramen_restore)
        .envs(duramen_tests::test_key_variables())
        .args(["repair", "--archive", &url, "--data"])
        .arg(&data)
        .output()?;
    ensure!(matches!(repair.status.code(), Some(0 | 3)), "{}", output_text(&repair));

    let mut node = settings.start()?;
    let after = ctl(&node.client_url(), &node.admin_url(), &["read", "orders", "--json"], "")?;
    ensure!(before == after, "the repaired node holds something else");
    ctl(&node.client_url(), &node.admin_url(), &["append", "orders", "-"], "a later record\n")?;
    ensure!(node.terminate()?.code() == Some(0), "{}", node.process().output());
    Ok(())
}

/// Returns the node's health check `local_files`.
fn local_files_check(node: &NodeProcess) -> Result<Value> {
    let health: Value =
        serde_json::from_str(&Tool::ctl(node)?.line("health --degraded-ok --json").succeed()?)?;
    let check =
        health["checks"].as_array().into_iter().flatten().find(|check| check["name"] == "local_files");
    check.cloned().with_context(|| format!("no check local_files: {health:#}"))
}

#[test]
fn read_reports_corruption_and_falls_back_to_the_archive() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let data = directory.path().join("node");
    let archive = directory.path().join("archive");
    let settings =
        NodeSettings::in_directory(&data).archive_in_directory(&archive).set("cluster.shards", "1");
    let mut node = settings.clone().start()?;
    let lines: String = (0..500).map(|n| format!("record {n}\n")).collect();
    ctl(&node.client_url(), &node.admin_url(), &["append", "orders", "-"], &lines)?;
    let before = ctl(&node.client_url(), &node.admin_url(), &["read", "orders", "--json"], "")?;
    ctl(&node.client_url(), &node.admin_url(), &["archive", "flush"], "")?;
    // Without a snapshot, each start would replay the archived segment, and a small segment would stay in the cache.
    ctl(&node.client_url(), &node.admin_url(), &["archive", "snapshot"], "")?;
    ensure!(node.terminate()?.success(), "{}", node.process().output());

    // A sealed segment is not read in full at startup.
    let segment = corrupt_record(&data.join("wal"))?;
    let mut node = settings.clone().start()?;
    let endpoint = node.client_url();
    let admin = node.admin_url();
    let check = local_files_check(&node)?;
    ensure!(check["condition"] == "ok", "{check}");
    for _ in 0..2 {
        let read = ctl(&endpoint, &admin, &["read", "orders", "--json"], "")?;
        ensure!(read == before, "the archive has it as it was");
    }
    let names_segment_and_command = |message: &Value| {
        message
            .as_str()
            .is_some_and(|message| message.contains(&segment) && message.contains("duramen-restore repair"))
    };
    let check = local_files_check(&node)?;
    ensure!(check["condition"] == "degraded" && names_segment_and_command(&check["detail"]), "{check}");
    let log = node.process().output();
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let reports = lines.filter(|line| line["level"] == "ERROR" && names_segment_and_command(&line["error"]));
    ensure!(reports.count() == 1, "it is logged once:\n{log}");
    let metrics = ctl(&endpoint, &admin, &["metrics"], "")?;
    ensure!(!metrics.contains("duramen_local_damage_total 0"), "{metrics}");
    ctl(&endpoint, &admin, &["append", "orders", "-"], "a later record\n")?;

    // Without the archive, the read fails with an error that names the repair command.
    let away = directory.path().join("away");
    std::fs::rename(&archive, &away)?;
    ensure!(node.terminate()?.code().is_some(), "{}", node.process().output());
    std::fs::rename(&away, &archive)?;
    let mut node = settings.clone().start()?;
    std::fs::rename(&archive, &away)?;
    let failure: Value = serde_json::from_str(&Tool::ctl(&node)?.line("read orders --json").fail(1, &[])?)?;
    let error = &failure["error"];
    ensure!(error["code"] == "corruption" && names_segment_and_command(&error["message"]), "{error}");
    std::fs::rename(&away, &archive)?;
    ensure!(node.terminate()?.success(), "{}", node.process().output());

    let url = format!("file://{}", archive.display());
    Tool::restore(&url)?.args(["repair", "--data", &data.display().to_string()]).succeed()?;
    let node = settings.start()?;
    let endpoint = node.client_url();
    let admin = node.admin_url();
    let after = ctl(&endpoint, &admin, &["read", "orders", "--json"], "")?;
    ensure!(after.starts_with(&before) && after.contains("a later record"), "{after}");
    ctl(&endpoint, &admin, &["health"], "")?;
    ensure!(local_files_check(&node)?["condition"] == "ok", "the repair left corruption behind");
    Ok(())
}

/// Returns the archived segments that a restore downloaded.
fn hydrated_segments(folder: &Path) -> Result<Vec<std::path::PathBuf>> {
    let mut found = Vec::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder)? {
            let path = entry?.path();
            if path.is_dir() {
                folders.push(path);
            } else if path.parent().is_some_and(|parent| parent.ends_with("segments")) {
                found.push(path);
            }
        }
    }
    Ok(found)
}

#[test]
fn repair_removes_corrupt_hydrated_files_that_the_archive_has() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let archive = directory.path().join("archive");
    let restored = directory.path().join("restored");
    let url = format!("file://{}", archive.display());
    let settings = NodeSettings::in_directory(&directory.path().join("node"))
        .archive_in_directory(&archive)
        .set("cluster.shards", "1");
    let mut node = settings.start()?;
    let lines: String = (0..500).map(|n| format!("record {n}\n")).collect();
    ctl(&node.client_url(), &node.admin_url(), &["append", "orders", "-"], &lines)?;
    let before = ctl(&node.client_url(), &node.admin_url(), &["read", "orders", "--json"], "")?;
    ctl(&node.client_url(), &node.admin_url(), &["archive", "flush"], "")?;
    ensure!(node.terminate()?.success(), "the node did not stop cleanly");
    let data = restored.display().to_string();
    Tool::restore(&url)?.args(["hydrate", "--to", &data, "--latest"]).succeed()?;
    let doctor = || {
        Command::new(&programs()?.duramen)
            .args(["doctor", "--data", &data])
            .output()
            .map_err(anyhow::Error::from)
    };
    ensure!(doctor()?.status.success(), "{}", output_text(&doctor()?));
    let repair = |more: &[&str]| {
        let repair = Tool::restore(&url)?.args(["repair", "--data", &data]).args(more);
        repair.run().map(|done| (done.code, done.stdout + &done.stderr))
    };
    let json = |more: &[&str]| {
        let (code, output) = repair(&[&["--json"], more].concat())?;
        serde_json::from_str::<Value>(&output).map(|output| (code, output)).context(output)
    };
    // A directory on which no node has started yet can still be intact.
    let (code, intact) = repair(&[])?;
    ensure!(code == 0 && intact.lines().count() == 1, "{code} {intact}");
    let (code, output) = repair(&["--dry-run"])?;
    ensure!(code == 0 && output == intact, "{code} {output}");
    let (code, sound) = json(&[])?;
    ensure!(code == 0 && sound["sound"] == true && sound["dry_run"] == false, "{code} {sound}");

    let mut damaged = hydrated_segments(&restored.join("hydrated"))?;
    damaged.sort();
    for path in &damaged {
        let bytes = std::fs::read(path)?;
        let middle = bytes.len() / 2;
        let mut file = std::fs::File::options().write(true).open(path)?;
        file.seek(SeekFrom::Start(u64::try_from(middle)?))?;
        file.write_all(&[bytes[middle] ^ 1])?;
    }
    let found = doctor()?;
    ensure!(found.status.code() == Some(3), "{}", output_text(&found));
    ensure!(
        output_text(&found).contains("hydrated/") && output_text(&found).contains("duramen-restore repair"),
        "{}",
        output_text(&found)
    );

    let files = serde_json::json!(damaged);
    let (_, planned) = repair(&["--dry-run"])?;
    ensure!(planned.contains("hydrated/") && planned.contains("dry run"), "{planned}");
    let (_, planned) = json(&["--dry-run"])?;
    ensure!(planned["dry_run"] == true && planned["removed"] == files, "{planned}");
    ensure!(doctor()?.status.code() == Some(3), "a dry run changes nothing");

    // A file that has no copy in the archive is not removed, and is not reported as repaired.
    let main = archive.join("main");
    let away = directory.path().join("away");
    std::fs::rename(&main, &away)?;
    let (code, left) = repair(&[])?;
    ensure!(code == 3 && left.contains("hydrated/") && !left.contains("dry run"), "{code} {left}");
    let (code, left) = json(&[])?;
    ensure!(code == 3 && left["left"] == files && left["removed"] == serde_json::json!([]), "{code} {left}");
    ensure!(damaged.iter().all(|path| path.exists()), "the only copy was removed");
    std::fs::rename(&away, &main)?;

    // Repair once with JSON output and once with text output.
    let kept = directory.path().join("kept");
    std::fs::copy(&damaged[0], &kept)?;
    let (code, repaired) = json(&[])?;
    ensure!(code == 0 && repaired["dry_run"] == false && repaired["sound"] == false, "{code} {repaired}");
    ensure!(repaired["removed"] == files && damaged.iter().all(|path| !path.exists()), "{repaired}");
    std::fs::copy(&kept, &damaged[0])?;
    let (code, done) = repair(&[])?;
    ensure!(
        code == 0 && done.contains(&damaged[0].display().to_string()) && !damaged[0].exists(),
        "{code} {done}"
    );
    let end = done.lines().last().unwrap_or_default();
    ensure!(end.contains(" 1 ") && end.contains("archive"), "{done}");
    ensure!(!done.contains("dry run"), "{done}");
    let (code, again) = repair(&[])?;
    ensure!(code == 0 && again == intact, "{code} {again}");
    ensure!(doctor()?.status.success(), "{}", output_text(&doctor()?));
    let node = NodeSettings::in_directory(&restored)
        .archive_in_directory(&archive)
        .set("cluster.shards", "1")
        .start()?;
    let after = ctl(&node.client_url(), &node.admin_url(), &["read", "orders", "--json"], "")?;
    ensure!(after == before, "everything is read from the archive");
    Ok(())
}
