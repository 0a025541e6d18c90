//! Restore drills with the real binaries.

#![expect(clippy::disallowed_methods, reason = "a test's own files")]

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen::Node;
use duramen_simulation::{World, stream_ref};
use duramen_tests::{Deadline, Process, Signal, SmallDisk, Tool, programs};
use duramen_types::{RetentionPolicy, StreamConfig};
use duramen_wal::{Disk as _, datadir};
use serde_json::{Value, json};

use super::fixture::{Fixture, ctl, run_and_stop};

/// Commands after which the latest state needs none of the earlier segments.
const TRIMMED: [&str; 13] = [
    "archive flush",
    "append orders",
    "archive flush",
    "append orders",
    "archive flush",
    "stream delete orders",
    "archive flush",
    "snapshot",
    "append kept",
    "archive flush",
    "snapshot",
    "append kept",
    "archive flush",
];

fn command(archive: &Fixture) -> Result<Tool> {
    Ok(archive.restore("drill --json --keep-free 0 --scratch")?.args([archive.path("scratch")]))
}

/// Runs a drill that must exit with `code`, checks that it leaves nothing but its report, and returns the report.
fn check(archive: &Fixture, command: &Tool, code: i32) -> Result<Value> {
    let mut keys = archive.keys("")?;
    let ran = command.run()?;
    ensure!(ran.code == code, "{ran:?}");
    let printed: Value = serde_json::from_str(&ran.stdout)?;
    let key = printed["drills"][0]["key"].as_str().context("no report was stored")?;
    keys.retain(|key| !key.starts_with("holds/"));
    ensure!(keys.insert(key.to_owned()) && keys == archive.keys("")?, "{:?}", archive.keys("")?);
    ensure!(!archive.path("scratch/duramen-drill").exists());
    let report = archive.json(&format!("show {key}"))?;
    ensure!(printed["passed"] == (code == 0) && report["failure"].is_null() == (code == 0), "{report}");
    Ok(report)
}

fn drill(archive: &Fixture, options: &str, code: i32) -> Result<Value> {
    check(archive, &command(archive)?.line(options), code)
}

/// Writes a stand-in for `duramen`. The script finds the real binary in `$duramen`, and the fixture's directory in `$here`.
fn wrapper(archive: &Fixture, script: &str) -> Result<PathBuf> {
    let path = archive.path("wrapper");
    let here = archive.path("");
    let real = programs()?.duramen.display();
    let text = format!("#!/bin/sh\nset -e\nduramen='{real}' here='{}'\n{script}\n", here.display());
    // Written by another process, because a file that a forking thread still has open for writing can't be run.
    Tool::at("/usr/bin/tee".as_ref()).args([&path]).input(text).succeed()?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))?;
    Ok(path)
}

/// The first segment with records of `main`'s data shard, apart from the shard's first segment.
fn early_segment(archive: &Fixture) -> Result<String> {
    let has_records =
        |key: &String| archive.json(&format!("show {key}")).is_ok_and(|shown| shown["records"] != 0);
    archive
        .keys("main/shard-0001/segments/")?
        .into_iter()
        .skip(1)
        .find(has_records)
        .context("no such segment")
}

/// Waits until a node on `main` exports all of these lines.
fn expect_metrics(archive: &Fixture, lines: &[String]) -> Result<()> {
    let node = archive.node("node").start()?;
    Deadline::after_secs(60).wait(|| {
        let (_, page) = node.admin_get("/metrics")?;
        ensure!(
            lines.iter().all(|line| page.lines().any(|found| found == line)),
            "{lines:?} are not in {page}"
        );
        Ok(())
    })
}

#[test]
fn clean_drill_compares_everything_and_leaves_only_a_report() -> Result<()> {
    let archive = Fixture::new()?;
    let mut node = archive.node("node").set("access.tokens", "require").start()?;
    for line in [
        "append orders",
        "append orders",
        "cursor commit orders billing 4",
        "stream trim orders 1",
        "stream create empty",
        "tenant create acme",
        "append events --tenant acme",
        "tenant limit acme --read-rate 1",
        "restore-point create point",
    ] {
        ctl(&node, line)?;
    }
    // Larger than any batch that the drill's node would accept.
    let large: String = (0..25_000).map(|_| uuid::Uuid::new_v4().to_string()).collect();
    Tool::ctl(&node)?.line("append large").input(large).succeed()?;
    node.terminate()?;

    let before = archive.keys("")?;
    command(&archive)?.line("--dry-run").succeed()?;
    let plan = archive
        .restore("drill --dry-run --keep-free 0 --scratch")?
        .args([archive.path("scratch")])
        .succeed()?;
    ensure!(plan.contains("was not tested"), "{plan}");
    ensure!(!archive.path("scratch").exists());
    command(&archive)?.line("--target-name absent").fail(5, &[])?;
    command(&archive)?.line("--branch absent").fail(5, &[])?;
    command(&archive)?.line("--duramen /absent").fail(2, &[])?;
    ensure!(archive.keys("")? == before);

    std::fs::write(archive.path("scratch/unrelated"), "")?;
    // The node would reject this setting if it inherited the environment.
    let report = check(&archive, &command(&archive)?.variable("DURAMEN_NODE__ID", "9"), 0)?;
    ensure!(json!([report["streams"], report["records"], report["cursors"]]) == json!([4, 9, 1]), "{report}");
    ensure!(archive.path("scratch/unrelated").exists());
    Ok(())
}

#[test]
fn corrupt_segment_fails_drills_until_it_is_repaired() -> Result<()> {
    let archive = Fixture::after(&["archive flush", "append orders", "archive flush"])?;
    let passed = drill(&archive, "", 0)?;
    let key = early_segment(&archive)?;
    archive.flip_bit(&key)?;
    for options in ["--latest", ""] {
        let report = drill(&archive, options, 3)?;
        ensure!(report["failure"].to_string().contains(&key), "{report}");
    }
    let number = |field: &str| passed[field].as_u64().context("not a number");
    let time = Duration::from_micros(number("time")?);
    let took = Duration::from_millis(number("took_ms")?);
    expect_metrics(
        &archive,
        &[
            "duramen_archive_drill_failed 1".to_owned(),
            format!("duramen_archive_drill_timestamp_seconds {}", time.as_secs_f64()),
            format!("duramen_archive_drill_duration_seconds {}", took.as_secs_f64()),
        ],
    )?;
    archive.flip_bit(&key)?;
    drill(&archive, "", 0).map(drop)
}

#[test]
fn sample_founds_a_restore_in_memory_and_compares_part_of_the_records() -> Result<()> {
    let archive = Fixture::new()?;
    let mut node = archive.node("node").start()?;
    for line in
        ["append orders", "cursor commit orders billing 1", "stream trim orders 1", "tenant create acme"]
    {
        ctl(&node, line)?;
    }
    for _ in 0..20 {
        let large: String = (0..1000).map(|_| uuid::Uuid::new_v4().to_string()).collect();
        Tool::ctl(&node)?.line("append large --tenant acme").input(large).succeed()?;
    }
    node.terminate()?;

    // The node would reject this setting if it inherited the environment.
    let whole =
        check(&archive, &command(&archive)?.line("--sample 1GiB").variable("DURAMEN_NODE__ID", "x"), 0)?;
    let full = drill(&archive, "", 0)?;
    ensure!(
        ["streams", "records", "cursors"].iter().all(|field| whole[field] == full[field]),
        "{whole} {full}"
    );
    let part = drill(&archive, "--sample 100KiB", 0)?;
    ensure!(part["streams"] == 2 && part["cursors"] == 1, "{part}");
    ensure!(part["records"].as_u64().is_some_and(|records| (1..12).contains(&records)), "{part}");
    ensure!(archive.keys("verdicts/samples/main/")?.len() == 2);
    let writable = Duration::from_millis(part["restore_ms"].as_u64().context("not a number")?);
    expect_metrics(&archive, &[format!("duramen_drill_writable_seconds {}", writable.as_secs_f64())])
}

#[test]
fn samples_and_drills_never_clear_each_other() -> Result<()> {
    let archive = Fixture::after(&["archive flush", "append orders", "archive flush"])?;
    let expect_failed =
        |value: u8| expect_metrics(&archive, &[format!("duramen_archive_drill_failed {value}")]);
    drill(&archive, "--sample 1MiB", 0)?;
    expect_metrics(&archive, &["duramen_archive_drill_timestamp_seconds 0".to_owned()])?;
    let key = early_segment(&archive)?;
    for (failing, other) in [("--sample 1MiB", "--latest"), ("--latest", "--sample 1MiB")] {
        archive.flip_bit(&key)?;
        drill(&archive, failing, 3)?;
        archive.flip_bit(&key)?;
        drill(&archive, other, 0)?;
        expect_failed(1)?;
        drill(&archive, failing, 0)?;
    }
    expect_failed(0)
}

#[test]
fn sample_compares_the_records_of_a_failed_one_again() -> Result<()> {
    let archive = Fixture::new()?;
    let mut node = archive.node("node").start()?;
    ctl(&node, "archive flush")?;
    for _ in 0..8 {
        let large: String = (0..20_000).map(|_| uuid::Uuid::new_v4().to_string()).collect();
        Tool::ctl(&node)?.line("append large").input(large).succeed()?;
        ctl(&node, "archive flush")?;
    }
    ctl(&node, "snapshot")?;
    node.terminate()?;
    let key = early_segment(&archive)?;
    archive.flip_bit(&key)?;
    drill(&archive, "--sample 1GiB", 3)?;
    for _ in 0..3 {
        drill(&archive, "--sample 1B", 3)?;
    }
    archive.flip_bit(&key)?;
    ensure!(drill(&archive, "--sample 1B", 0)?["records"].as_u64() >= Some(8));
    ensure!(drill(&archive, "--sample 1B", 0)?["records"] == 1);
    Ok(())
}

#[test]
fn full_disk_fails_the_drill() -> Result<()> {
    let Some(disk) = SmallDisk::mount(40 << 20)? else { return Ok(()) };
    let archive = Fixture::after(&["append orders"])?;
    std::os::unix::fs::symlink(disk.path(), archive.path("scratch"))?;
    drill(&archive, "", 0)?;
    let with_default_reserve = archive.restore("drill --json --scratch")?.args([disk.path()]);
    ensure!(check(&archive, &with_default_reserve, 1)?["restore_ms"] == 0);
    // The disk fills up after the check, and is then full from the start.
    let filling = wrapper(&archive, r#"head -c 50M /dev/zero >../filler || true; exec "$duramen" "$@""#)?;
    check(&archive, &command(&archive)?.line("--duramen").args([filling]), 1)?;
    drill(&archive, "", 1).map(drop)
}

#[test]
fn node_that_differs_from_the_archive_fails_the_drill() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let archive = Fixture::after(&["stream create orders"])?;
    for (name, change, difference) in [
        ("cursor", "cursor commit orders billing 0", "cursors of default/orders"),
        ("extra", "stream create extra", "default/extra"),
        ("lost", "stream delete orders", "default/orders"),
        ("records", "append orders", "records of default/orders"),
    ] {
        archive.restore("hydrate --copy --latest --to")?.args([archive.path(name)]).succeed()?;
        run_and_stop(archive.node(name), &[change])?;
        if name == "records" {
            // The same offsets and values, but other timestamps.
            run_and_stop(archive.node("node"), &[change])?;
        }
        let swapping =
            wrapper(&archive, &format!(r#"rm -r data; mv "$here/{name}" data; exec "$duramen" "$@""#))?;
        let report = check(&archive, &command(&archive)?.line("--duramen").args([swapping]), 3)?;
        ensure!(report["failure"].to_string().contains(difference), "{report}");
    }
    Ok(())
}

#[test]
fn clean_drill_keeps_the_findings_of_a_full_verification() -> Result<()> {
    let archive = Fixture::after(&TRIMMED)?;
    archive.flip_bit(&early_segment(&archive)?)?;
    archive.restore("verify --full")?.fail(3, &[])?;
    drill(&archive, "", 0)?;
    expect_metrics(&archive, &["duramen_archive_verification_findings 1".to_owned()])?;
    archive.restore("verify --full --since")?.fail(3, &[]).map(drop)
}

/// `DURAMEN_TEST_DRILLS=52` runs a year's drills.
#[test]
fn drills_alternate_and_do_not_hold_up_expiry() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let archive = Fixture::after(&TRIMMED)?;
    let undrilled = Fixture::new()?;
    duramen_tests::run(Command::new("cp").arg("-r").arg(archive.path("archive")).arg(undrilled.path("")))?;
    for number in 0..duramen_tests::setting::<u32>("DURAMEN_TEST_DRILLS")?.unwrap_or(6) {
        let report = drill(&archive, "", 0)?;
        ensure!(report["latest"] == number.is_multiple_of(2), "drill {number}: {report}");
    }
    ensure!(archive.expire()? > 0 && undrilled.expire()? > 0);
    ensure!(archive.keys("main/")? == undrilled.keys("main/")?);
    (0..2).try_for_each(|_| drill(&archive, "", 0).map(drop))
}

#[test]
fn killed_drill_leaves_no_node_and_is_cleaned_up() -> Result<()> {
    let archive = Fixture::after(&["append orders"])?;
    // The drill waits, because it doesn't see the node's log.
    let silent = wrapper(&archive, r#"echo $$ >"$here/pid"; exec "$duramen" "$@" 3>&2 2>log"#)?;
    let private = archive.path("scratch/duramen-drill");
    for (signal, cleans_up) in [(Signal::Terminate, true), (Signal::Kill, false)] {
        let mut start = Command::new(&programs()?.duramen_restore);
        start
            .env_clear()
            .args(["drill", "--keep-free", "0", "--archive", &archive.url(), "--duramen"])
            .arg(&silent);
        let mut running = Process::start("drill", start.arg("--scratch").arg(archive.path("scratch")))?;
        let address = running.wait_until(Deadline::after_secs(60), || {
            let log = std::fs::read_to_string(private.join("log"))?;
            let mut events = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            events.find_map(|event| event["clients"].as_str().map(str::to_owned)).context("it is not serving")
        })?;
        let anonymous =
            ureq::get(format!("http://{address}/v1/tenants/default/streams/orders/records")).call();
        ensure!(address.starts_with("127.0.0.1:") && matches!(anonymous, Err(ureq::Error::StatusCode(401))));
        ensure!(private.metadata()?.permissions().mode() & 0o777 == 0o700);
        command(&archive)?.fail(1, &["another drill"])?;
        ensure!(private.join("data").join(datadir::DRILL).exists() && archive.keys("holds/")?.len() == 1);

        running.signal(signal)?;
        ensure!(!running.wait(Deadline::after_secs(60))?.success());
        let binary = format!("/proc/{}/exe", std::fs::read_to_string(archive.path("pid"))?.trim());
        Deadline::after_secs(60)
            .wait(|| std::fs::read_link(&binary).err().context("the node is still running"))?;
        ensure!(private.exists() != cleans_up && archive.keys("holds/")?.is_empty() == cleans_up);
        ensure!(archive.keys("verdicts/")?.is_empty());
    }
    drill(&archive, "", 0).map(drop)
}

#[test]
fn drill_does_not_follow_a_link_in_the_scratch_directory() -> Result<()> {
    let archive = Fixture::after(&[])?;
    std::fs::create_dir(archive.path("scratch"))?;
    std::os::unix::fs::symlink(archive.path("node"), archive.path("scratch/duramen-drill"))?;
    command(&archive)?.fail(1, &["link"])?;
    ensure!(archive.path("node/node.json").exists());
    Ok(())
}

#[test]
fn node_of_a_drill_does_not_enforce_retention() -> Result<()> {
    let world = World::new(1);
    let config = duramen_simulation::config();
    let stream = stream_ref("brief");
    world.live(async {
        let node = Node::start_in(world.environment(), &config).await?;
        let retention = RetentionPolicy { age_seconds: Some(60), bytes: None };
        node.create_stream(&stream, StreamConfig { retention, ..StreamConfig::default() }).await?;
        crate::embedded::append(&node, "brief", "x").await?;
        node.shutdown(Duration::from_secs(20)).await?;
        let trimmed = async || {
            let node = Node::start_in(world.environment(), &config).await?;
            tokio::time::sleep(Duration::from_secs(120)).await;
            let first = node.describe_stream(&stream).await?.first.get();
            node.shutdown(Duration::from_secs(20)).await?;
            anyhow::Ok(first)
        };
        let marker = config.node.data.join(datadir::DRILL);
        world.disk.create(&marker)?;
        ensure!(trimmed().await? == 0);
        world.disk.remove(&marker)?;
        ensure!(trimmed().await? == 1);
        Ok(())
    })
}

#[test]
fn failed_checks_degrade_a_running_node_but_pass_its_probes() -> Result<()> {
    let archive = Fixture::new()?;
    let node = archive.node("node").start()?;
    let expect_degraded = |expected: &[&str]| {
        Deadline::after_secs(30).wait(|| {
            let health = node.admin_page("/health")?;
            let checks = health["checks"].as_array().context("no checks")?.iter();
            let failing = checks.filter(|check| check["condition"] != "ok").map(|check| &check["name"]);
            ensure!(failing.eq(expected), "{health}");
            Ok(())
        })
    };
    for line in ["archive flush", "append orders", "archive flush", "append orders", "archive flush"] {
        ctl(&node, line)?;
    }
    let segment = early_segment(&archive)?;
    archive.flip_bit(&segment)?;
    archive.restore("verify --full")?.fail(3, &[])?;
    command(&archive)?.fail(3, &[])?;
    expect_degraded(&["verification", "drill"])?;
    ensure!(node.admin_get("/ready")?.0 == 200);
    for line in ["health --degraded-ok", "cluster wait-healthy", "cluster wait-caught-up"] {
        ctl(&node, line)?;
    }

    archive.flip_bit(&segment)?;
    command(&archive)?.succeed()?;
    expect_degraded(&["verification"])?;
    archive.restore("verify --full")?.succeed()?;
    expect_degraded(&[])
}

#[test]
fn failed_checks_stay_visible_if_the_archive_no_longer_opens() -> Result<()> {
    let archive = Fixture::new()?;
    run_and_stop(
        archive.node("node").set("archive.snapshot_schedule", "0 0 0 29 2 *"),
        &["archive flush", "append orders", "archive flush", "append orders"],
    )?;
    std::fs::remove_file(archive.path("archive").join(early_segment(&archive)?))?;
    archive.restore("verify --full")?.fail(3, &[])?;
    command(&archive)?.fail(3, &[])?;
    expect_metrics(
        &archive,
        &["duramen_archive_verification_findings 1", "duramen_archive_drill_failed 1"].map(str::to_owned),
    )
}

#[test]
fn snapshot_lets_a_restarted_node_archive_past_a_lost_segment() -> Result<()> {
    let archive = Fixture::new()?;
    let mut node = archive.node("node").start()?;
    for line in ["archive flush", "append orders", "archive flush"] {
        ctl(&node, line)?;
    }
    std::fs::remove_file(archive.path("archive").join(early_segment(&archive)?))?;
    ctl(&node, "snapshot")?;
    node.kill_9()?;
    node.start_again()?;
    ctl(&node, "append orders --ack archived").map(drop)
}

#[test]
fn restored_branch_inherits_a_failed_drill_until_its_time_has_passed() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let archive = Fixture::after(&[
        "restore-point create empty",
        "stream create other",
        "archive flush",
        "append orders",
        "archive flush",
    ])?;
    let segment = early_segment(&archive)?;
    archive.flip_bit(&segment)?;
    drill(&archive, "--latest", 3)?;
    archive.flip_bit(&segment)?;
    archive.restore("branch next --latest")?.succeed()?;
    for (target, failed) in [(None, 1), (Some("--target-name empty"), 1), (Some("--latest"), 0)] {
        if let Some(target) = target {
            command(&archive)?.line("--branch next").line(target).succeed()?;
        }
        let mut node = archive.node("restored").set("archive.branch", "next").start()?;
        Deadline::after_secs(30).wait(|| {
            let (_, page) = node.admin_get("/metrics")?;
            ensure!(page.contains(&format!("\nduramen_archive_drill_failed {failed}\n")), "after {target:?}");
            Ok(())
        })?;
        node.terminate()?;
    }
    Ok(())
}

#[test]
fn later_drill_names_the_failed_time_that_it_has_not_tested() -> Result<()> {
    let archive = Fixture::after(&[
        "stream create other",
        "archive flush",
        "append orders",
        "restore-point create before",
        "archive flush",
        "stream delete orders",
        "snapshot",
        "archive flush",
    ])?;
    archive.flip_bit(&early_segment(&archive)?)?;
    drill(&archive, "--target-name before", 3)?;
    for is_first in [true, false] {
        let ran = command(&archive)?.line("--latest").run()?;
        ensure!(ran.code == 0 && ran.stdout.contains("--target-time") == is_first, "{}", ran.stdout);
    }
    Ok(())
}

#[test]
fn drill_of_an_earlier_time_keeps_the_failure() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let archive = Fixture::after(&[
        "restore-point create empty",
        "stream create other",
        "archive flush",
        "append orders",
        "archive flush",
    ])?;
    archive.flip_bit(&early_segment(&archive)?)?;
    drill(&archive, "--latest", 3)?;
    drill(&archive, "--target-name empty", 0)?;
    let folder = archive.path("archive").join("verdicts/drills/main");
    let passed =
        std::fs::read_dir(&folder)?.flatten().map(|entry| entry.path()).max().context("no report")?;
    let digits = passed.file_stem().context("it has a name")?.len();
    for number in 3..50 {
        std::fs::copy(&passed, folder.join(format!("{number:0digits$}.json")))?;
    }
    expect_metrics(&archive, &["duramen_archive_drill_failed 1".to_owned()])
}

#[test]
fn failure_without_a_target_outlasts_a_drill_of_an_earlier_time() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let archive =
        Fixture::after(&["restore-point create empty", "archive flush", "append orders", "archive flush"])?;
    let segment = archive.path("archive").join(early_segment(&archive)?);
    std::fs::rename(&segment, archive.path("segment"))?;
    ensure!(drill(&archive, "--latest", 3)?["target_time"].is_null());
    std::fs::rename(archive.path("segment"), &segment)?;
    drill(&archive, "--target-name empty", 0)?;
    expect_metrics(&archive, &["duramen_archive_drill_failed 1".to_owned()])
}

#[test]
fn branch_has_the_findings_of_the_segments_that_it_inherits() -> Result<()> {
    let archive = Fixture::after(&[&["restore-point create empty"][..], &TRIMMED].concat())?;
    archive.restore("branch before --branch main --target-name empty")?.succeed()?;
    archive.restore("branch after --branch main --latest")?.succeed()?;
    archive.flip_bit(&early_segment(&archive)?)?;
    archive.restore("verify --full --branch main")?.fail(3, &[])?;
    for (branch, expected) in [("before", "ok"), ("after", "degraded")] {
        let node = archive.node(branch).set("archive.branch", branch).start()?;
        ctl(&node, "archive flush")?;
        Deadline::after_secs(60).wait(|| {
            let health = node.admin_page("/health")?;
            ensure!(health["condition"] == expected, "{health}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn copy_takes_along_only_reports_of_failures() -> Result<()> {
    let archive = Fixture::after(&["archive flush", "append orders", "archive flush"])?;
    let url = |name| format!("file://{}", archive.path(name).display());
    for (destination, code) in [("intact", 0), ("corrupt", 3)] {
        ensure!(archive.restore("verify --full")?.run()?.code == code);
        drill(&archive, "--latest", code)?;
        Tool::archiver(&url("archive"))?.args(["copy", "--to", &url(destination)]).succeed()?;
        let reports =
            std::fs::read_dir(archive.path(destination).join("verdicts")).map_or(0, Iterator::count);
        // The failed verification, and the folder of the drills.
        assert_eq!(reports, if code == 0 { 0 } else { 2 });
        archive.flip_bit(&early_segment(&archive)?)?;
    }
    Tool::archiver(&url("archive"))?.args(["copy", "--finish", "--to", &url("corrupt")]).succeed()?;
    assert_eq!(std::fs::read_dir(archive.path("corrupt").join("verdicts/drills/main"))?.count(), 1);
    let ran = Tool::restore(&url("corrupt"))?.line("verify --full --json").run()?;
    let report: Value = serde_json::from_str(&ran.stdout)?;
    let findings = report["verdict"]["findings"].as_array().context("no findings")?;
    ensure!(ran.code == 3 && findings.iter().all(|finding| finding["key"] == findings[0]["key"]), "{report}");
    Ok(())
}

#[test]
fn copy_takes_along_a_failure_that_precedes_the_failure_of_an_earlier_time() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let archive = Fixture::after(&[
        "restore-point create empty",
        "stream create other",
        "archive flush",
        "append orders",
        "archive flush",
    ])?;
    archive.flip_bit(&early_segment(&archive)?)?;
    drill(&archive, "--latest", 3)?;
    // This drill fails for lack of space, so that it can pass later.
    let failed = archive.restore("drill --target-name empty --keep-free 1000TiB --scratch")?;
    ensure!(failed.args([archive.path("scratch")]).run()?.code != 0);
    let url = |name| format!("file://{}", archive.path(name).display());
    for options in ["copy", "copy --finish"] {
        Tool::archiver(&url("archive"))?.line(options).args(["--to", &url("moved")]).succeed()?;
        assert_eq!(std::fs::read_dir(archive.path("moved").join("verdicts/drills/main"))?.count(), 2);
    }
    std::fs::remove_dir_all(archive.path("archive"))?;
    std::fs::rename(archive.path("moved"), archive.path("archive"))?;
    drill(&archive, "--target-name empty", 0)?;
    expect_metrics(&archive, &["duramen_archive_drill_failed 1".to_owned()])
}

#[test]
fn drill_warns_if_it_compared_no_record() -> Result<()> {
    let archive = Fixture::new()?;
    run_and_stop(archive.node("node"), &["restore-point create empty", "append orders"])?;
    for (target, records) in [("--target-name empty", 0), ("--latest", 3)] {
        let printed: Value = serde_json::from_str(&command(&archive)?.line(target).succeed()?)?;
        let report = &printed["drills"][0];
        ensure!(report["records"] == records && report["warning"].is_string() == (records == 0), "{report}");
    }
    Ok(())
}
