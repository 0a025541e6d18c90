//! Unusable archives: another cluster's, a newer format, missing permissions, no conditional PUT, and URLs that lead to no archive.

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use duramen_tests::{Bucket, S3Server, archive_id, cluster_id};
use tempfile::TempDir;

use super::*;

/// Returns the settings of a node whose data directory `name` and archive `archive` are both below `directory`.
fn settings(directory: &Path, name: &str, archive: &str) -> NodeSettings {
    NodeSettings::in_directory(&directory.join(name))
        .archive_in_directory(&directory.join(archive))
        .set("cluster.shards", "2")
}

fn expect_start_failure(settings: NodeSettings, parts: &[&str]) -> Result<()> {
    let (status, output) = settings.start_expecting_failure()?;
    ensure!(status.code() == Some(1), "{status}: {output}");
    for part in parts {
        ensure!(output.contains(part), "the node does not say {part:?}:\n{output}");
    }
    Ok(())
}

#[test]
fn foreign_archive_is_rejected_and_left_unchanged() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let at = directory.path();
    for (name, archive) in [("one", "archive-one"), ("two", "archive-two")] {
        let mut node = settings(at, name, archive).start()?;
        ensure!(node.terminate()?.code() == Some(0), "{}", node.process().output());
    }
    let url = |archive: &str| format!("file://{}", at.join(archive).display());
    let before = Tool::restore(&url("archive-two"))?.line("list --json").succeed()?;
    let own = archive_id(&at.join("archive-one"))?;
    let foreign = archive_id(&at.join("archive-two"))?;
    // A data directory that belongs to another archive.
    expect_start_failure(
        settings(at, "one", "archive-two"),
        &[&url("archive-two"), &own, &foreign, "archive.url"],
    )?;
    // A new node on a branch that another cluster writes.
    expect_start_failure(
        settings(at, "three", "archive-two"),
        &[
            "branch main",
            &url("archive-two"),
            &cluster_id(&at.join("two"))?,
            "--join",
            "duramen-restore hydrate --to",
            "duramen-restore branch",
        ],
    )?;
    // A node that has an archive, started without an archive URL.
    let without = settings(at, "one", "archive-one").set("archive.url", "");
    expect_start_failure(without, &["archive.url", "--archive", "DURAMEN_ARCHIVE"])?;
    let archiver = Tool::archiver(&url("archive-two"))?.args(["run", "--data"]).args([at.join("one")]);
    archiver.fail(1, &[&own, &foreign])?;
    let repair = Tool::restore(&url("archive-two"))?.args(["repair", "--data"]).args([at.join("one")]);
    repair.fail(1, &[&own, &foreign])?;
    let after = Tool::restore(&url("archive-two"))?.line("list --json").succeed()?;
    ensure!(before == after, "the other cluster's archive was changed:\n{before}\n{after}");
    Ok(())
}

#[test]
fn newer_archive_format_is_rejected_by_every_binary() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let at = directory.path();
    let mut node = settings(at, "node", "archive").start()?;
    ensure!(node.terminate()?.code() == Some(0), "{}", node.process().output());
    let file = at.join("archive/archive.json");
    let mut identity: Value = serde_json::from_slice(&std::fs::read(&file)?)?;
    identity["version"] = 3.into();
    identity["a_later_idea"] = true.into();
    std::fs::remove_file(&file)?;
    #[expect(clippy::disallowed_methods, reason = "a test changes an archive behind its back")]
    std::fs::write(&file, identity.to_string())?;
    let parts = ["archive.json", "version 3", "newer"];
    expect_start_failure(settings(at, "node", "archive"), &parts)?;
    expect_start_failure(settings(at, "new-node", "archive"), &parts)?;
    let url = format!("file://{}", at.join("archive").display());
    Tool::restore(&url)?.line("list").fail(1, &parts)?;
    Tool::archiver(&url)?.line("orphans").fail(1, &parts)?;
    Ok(())
}

#[test]
fn location_without_an_archive_is_rejected() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let at = directory.path();
    let url = format!("file://{}", at.join("empty").display());
    std::fs::create_dir(at.join("empty"))?;
    let hydrate = format!("hydrate --latest --to {}", at.join("data").display());
    for line in ["list", "verify", "plan --latest", "branch new --latest", &hydrate] {
        Tool::restore(&url)?.line(line).fail(5, &[&url, "archive.json"])?;
    }
    Tool::archiver(&url)?.line("orphans").fail(1, &["no archive", &url, "archive.json"])?;
    // A new archive can't be created in a location that holds unrelated files.
    std::fs::create_dir_all(at.join("else/photos"))?;
    #[expect(clippy::disallowed_methods, reason = "somebody else's file")]
    std::fs::write(at.join("else/photos/cat.jpg"), "cat")?;
    expect_start_failure(settings(at, "node", "else"), &["photos/cat.jpg", "archive.json"])?;
    Ok(())
}

#[test]
fn missing_branch_error_says_how_to_create_it() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let at = directory.path();
    let on_nowhere = || settings(at, "node", "archive").set("archive.branch", "nowhere");
    expect_start_failure(on_nowhere(), &["branches/nowhere.json", "archive.branch", "--branch"])?;
    // The failed start left nothing behind that would keep the suggested fix from working.
    let mut node = settings(at, "node", "archive").start()?;
    Tool::ctl(&node)?.line("append orders").input("one\n").succeed()?;
    ensure!(node.terminate()?.code() == Some(0), "{}", node.process().output());
    std::fs::remove_dir_all(at.join("node"))?;
    // The error lists the branches that exist.
    restore_at(at, "branch sibling --latest")?.succeed()?;
    expect_start_failure(on_nowhere(), &["branches/nowhere.json", "sibling", "duramen-restore branch"])?;
    restore_at(at, "branch nowhere --latest")?.succeed()?;
    let mut node = on_nowhere().start()?;
    ensure!(Tool::ctl(&node)?.line("read orders").succeed()?.contains("one"));
    ensure!(node.terminate()?.code() == Some(0), "{}", node.process().output());
    Ok(())
}

/// Creates a directory with the archive of a node that was stopped after one record.
fn with_one_record() -> Result<TempDir> {
    let directory = tempfile::tempdir()?;
    let mut node = settings(directory.path(), "node", "archive").start()?;
    Tool::ctl(&node)?.line("append orders").input("one\n").succeed()?;
    ensure!(node.terminate()?.code() == Some(0), "{}", node.process().output());
    Ok(directory)
}

fn restore_at(at: &Path, line: &str) -> Result<Tool> {
    Ok(Tool::restore(&format!("file://{}", at.join("archive").display()))?.line(line))
}

#[test]
fn verify_tells_lost_branch_description_from_unknown_branch() -> Result<()> {
    let directory = with_one_record()?;
    let at = directory.path();
    let restore = |line: &str| restore_at(at, line);
    restore("branch middle --latest")?.succeed()?;
    restore("branch last --latest --branch middle")?.succeed()?;
    let file = |branch: &str| at.join(format!("archive/branches/{branch}.json"));
    let kept = at.join("kept.json");
    let without = |branch: &str, check: &dyn Fn() -> Result<()>| -> Result<()> {
        std::fs::copy(file(branch), &kept)?;
        std::fs::remove_file(file(branch))?;
        check()?;
        std::fs::copy(&kept, file(branch))?;
        Ok(())
    };
    let is_found = |branch: &str, because: &str| {
        let ran = restore(&format!("verify --dry-run --branch {branch}"))?.run()?;
        let finding = format!("branches/{branch}.json: ");
        ensure!(ran.code == 3, "verify of {branch} ended with {}: {ran:?}", ran.code);
        let line = ran.stdout.lines().find(|line| line.starts_with(&finding));
        ensure!(
            line.is_some_and(|line| line.contains("missing") && line.contains(because)),
            "{branch}, {because}: {ran:?}"
        );
        Ok(())
    };
    let unknown = || restore("verify --branch nobody")?.fail(5, &["branch nobody"]).map(drop);
    // Evidence that a branch existed is its own objects, a descendant branch or a verification report. Without any, the branch is unknown.
    without("main", &|| is_found("main", "main/"))?;
    without("main", &unknown)?;
    without("middle", &|| is_found("middle", "branch last"))?;
    without("last", &|| restore("verify --branch last")?.fail(5, &["branch last"]).map(drop))?;
    restore("verify")?.succeed()?;
    without("last", &|| is_found("last", "verdicts/"))?;
    unknown()?;
    for branch in ["main", "middle", "last"] {
        restore(&format!("verify --branch {branch}"))?.succeed()?;
    }
    Ok(())
}

#[test]
fn restore_rejects_unusable_paths_and_numbers_with_a_hint() -> Result<()> {
    let directory = with_one_record()?;
    let at = directory.path();
    let restore = |line: &str| restore_at(at, line);
    for line in ["verify --parallelism", "hydrate --latest --to nowhere --parallelism"] {
        for number in ["0", "17", "many"] {
            restore(line)?.args([number]).fail(2, &["--parallelism", number])?;
        }
    }
    let file = at.join("a-file");
    std::fs::File::create(&file)?;
    for to in ["/proc/nope", file.to_str().context("a name")?] {
        let parts = [to, "--to", "os error"];
        restore("hydrate --latest --to")?.args([to]).fail(1, &parts)?;
    }
    let export = restore("export orders --latest --output")?;
    let named = file.display().to_string();
    let stderr = export.clone().args([&file]).fail(1, &[&named, "--output"])?;
    ensure!(!stderr.contains("os error"), "an existing file is reported as an I/O error: {stderr}");
    ensure!(file.metadata()?.len() == 0, "it was written to");
    for to in ["/proc/nope", "/nowhere/orders.jsonl"] {
        let parts = [to, "--output", "os error"];
        export.clone().args([to]).fail(1, &parts)?;
    }
    Ok(())
}

#[test]
fn invalid_archive_url_is_a_usage_error_in_every_binary() -> Result<()> {
    for (url, reason) in [
        ("ftp://somewhere/else", "ftp"),
        ("bucket/prefix", "URL"),
        ("s3://bucket?endpont=http://127.0.0.1:1", "endpont"),
    ] {
        Tool::restore(url)?.line("list").fail(2, &[reason])?;
        Tool::archiver(url)?.line("orphans").fail(2, &[reason])?;
        let node = Tool::node()?.args(["serve", "--validate", "--archive", url]);
        node.fail(2, &["--archive: archive.url: ", reason])?;
    }
    let none = Tool::restore("")?.line("list");
    none.fail(2, &["--archive", "DURAMEN_ARCHIVE"])?;
    Tool::archiver("")?.line("orphans").fail(2, &["--archive", "DURAMEN_ARCHIVE"])?;
    Ok(())
}

/// Runs `duramen-restore check`, which must fail. Returns its report and the first failed probe.
fn failed_check(url: &str, bucket: &Bucket) -> Result<(Value, Value)> {
    let check = Tool::restore(url)?.bucket(bucket).line("check --json").run()?;
    ensure!(check.code == 1, "{check:?}");
    let report: Value = serde_json::from_str(&check.stdout)?;
    let mut probes = report["report"]["probes"].as_array().into_iter().flatten();
    let failed = probes.find(|probe| probe["outcome"]["failed"].is_string()).cloned();
    Ok((report, failed.with_context(|| format!("no probe failed: {check:?}"))?))
}

#[test]
fn permission_error_names_the_action_to_grant() -> Result<()> {
    let bucket = Bucket::create()?;
    let directory = tempfile::tempdir()?;
    let node = |name: &str| {
        let settings = NodeSettings::in_directory(&directory.path().join(name)).archive_in(&bucket, "log");
        settings.set("cluster.shards", "2")
    };
    // A secret key that the store does not accept.
    let wrong_key = node("wrong-key").variable("AWS_SECRET_ACCESS_KEY", "not-the-secret");
    expect_start_failure(wrong_key, &["log", "permission denied", "s3:"])?;
    // Anonymous clients may read and list, but not write.
    if !bucket.allow_anonymous(&["s3:GetObject", "s3:ListBucket"])? {
        duramen_tests::skip("the in-process S3 server knows no policies");
        return Ok(());
    }
    let url = format!("{}&anonymous=true", bucket.archive_url("log"));
    let may_read = node("may-read").set("archive.url", &url);
    let denied = ["s3://", "permission denied", "s3:PutObject"];
    expect_start_failure(may_read, &denied)?;
    let (report, probe) = failed_check(&url, &bucket)?;
    ensure!(
        probe == report["report"]["probes"][0] && mentions(&probe["outcome"]["failed"], &["s3:PutObject"]),
        "{report}"
    );
    // The opposite case: a client that may write, but not read.
    let bucket = Bucket::create()?;
    bucket.allow_anonymous(&["s3:PutObject"])?;
    let url = format!("{}&anonymous=true", bucket.archive_url("log"));
    let list = Tool::restore(&url)?.bucket(&bucket).line("list");
    list.fail(1, &["archive.json", "permission denied", "s3:GetObject"])?;
    Ok(())
}

#[test]
fn store_without_conditional_put_is_rejected_before_use() -> Result<()> {
    let server = Arc::new(S3Server::without_conditional_put()?);
    let bucket = server.bucket()?;
    let directory = tempfile::tempdir()?;
    let settings = NodeSettings::in_directory(directory.path()).archive_in(&bucket, "log");
    expect_start_failure(settings, &["s3://", "If-None-Match", "conditional PUT"])?;
    let (report, probe) = failed_check(&bucket.archive_url("log"), &bucket)?;
    ensure!(mentions(&probe["name"], &["If-None-Match"]), "{report}");
    ensure!(report.get("archive") == Some(&Value::Null), "nothing was begun: {report}");
    Ok(())
}

#[test]
fn missing_bucket_and_unreachable_server_are_distinguished() -> Result<()> {
    if duramen_tests::s3_server()?.kind() == duramen_tests::ServerKind::InProcess {
        duramen_tests::skip("the in-process S3 server has other error codes than S3");
        return Ok(());
    }
    let bucket = Bucket::create()?;
    let directory = tempfile::tempdir()?;
    let url = bucket.archive_url("log").replace(bucket.name(), "no-such-bucket-here");
    let none = NodeSettings::in_directory(&directory.path().join("none")).archive_in(&bucket, "log");
    expect_start_failure(none.set("archive.url", &url), &["no-such-bucket-here", "does not exist"])?;
    let list = Tool::restore(&url)?.bucket(&bucket).line("list");
    list.fail(5, &["no-such-bucket-here", "does not exist"])?;

    // A port that was free a moment ago.
    let port = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
    let url = format!("s3://bucket/log?endpoint=http://127.0.0.1:{port}&attempts=2");
    let list = Tool::restore(&url)?.bucket(&bucket).line("list");
    list.fail(6, &["s3://bucket/log", "available"])?;
    Ok(())
}
