//! `duramen-archiver copy --follow` as a process. `recovery/procedures/second_archive.rs` plays the manual, and the simulation has the forgeries.

#![expect(clippy::disallowed_methods, reason = "a test's own files")]

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_tests::{
    Bucket, Deadline, Load, NodeProcess, NodeSettings, Signal, Tool, free_addresses, released_programs, run,
    sample, text,
};
use duramen_types::{Clock as _, SystemClock};
use serde_json::Value;

/// A node that archives to the directory `east`, and the directory `west` for its copy.
struct Sites {
    node: NodeProcess,
    root: tempfile::TempDir,
}

impl Sites {
    /// The archive has ten records.
    fn start(configure: impl FnOnce(NodeSettings) -> NodeSettings) -> Result<Self> {
        let root = tempfile::tempdir()?;
        let settings = NodeSettings::in_directory(&root.path().join("data"))
            .archive_in_directory(&root.path().join("east"))
            .set("cluster.shards", "2");
        let sites = Self { node: configure(settings).start()?, root };
        sites.append()?;
        Ok(sites)
    }

    fn append(&self) -> Result<()> {
        Tool::ctl(&self.node)?.line("append orders").input("record\n".repeat(10)).succeed()?;
        Tool::ctl(&self.node)?.line("archive flush").succeed().map(drop)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn url(&self, name: &str) -> String {
        format!("file://{}", self.path(name).display())
    }

    fn follow(&self) -> Result<Tool> {
        let key =
            duramen_tests::test_key_variables().into_iter().next().map(|(_, key)| format!("--to-key={key}"));
        Ok(Tool::archiver(&self.url("east"))?.args(["copy", "--follow", "--to", &self.url("west")]).args(key))
    }

    fn once(&self) -> Result<Tool> {
        Ok(self.follow()?.line("--once"))
    }

    fn in_copy(&self, command: &str) -> Result<Tool> {
        Ok(Tool::restore(&self.url("west"))?.line(command))
    }

    fn copied_records(&self) -> Result<usize> {
        Ok(self.in_copy("export orders --latest --branch main")?.succeed()?.lines().count())
    }

    /// The names and sizes of the files in both archives.
    fn files(&self) -> Result<String> {
        let script = "find east west -type f -printf '%p %s\\n' 2>/dev/null | sort";
        run(Command::new("sh").args(["-c", script]).current_dir(self.root.path()))
    }
}

#[test]
fn copy_is_restorable_without_its_source_and_only_the_service_writes_it() -> Result<()> {
    let mut sites = Sites::start(|node| node)?;
    let report: Value = serde_json::from_str(&sites.once()?.line("--json").succeed()?)?;
    ensure!(report["complete"] == true && report["bytes"].as_u64() > Some(0), "{report}");
    sites.append()?;
    sites.once()?.succeed()?;
    sites.node.kill_9()?;
    std::fs::remove_dir_all(sites.path("east"))?;
    ensure!(sites.copied_records()? == 20);
    sites.in_copy("verify --full")?.succeed()?;
    sites.in_copy("drill --keep-free 0 --scratch")?.args([sites.root.path()]).succeed()?;
    sites.in_copy("branch copy-rehearsal --latest")?.succeed()?;

    let archiver = Tool::archiver(&sites.url("west"))?;
    for tool in [
        archiver.clone().line("orphans --delete"),
        archiver.clone().line("rebuild-identity"),
        archiver.clone().args(["copy", "--to", &sites.url("third")]),
        archiver.clone().args(["copy", "--follow", "--once", "--to", &sites.url("third")]),
        archiver.line("run --data").args([sites.path("data")]),
        sites.in_copy("hydrate --latest --branch main --to")?.args([sites.path("hydrated")]),
    ] {
        tool.fail(1, &["copy_attached"])?;
    }
    let from_itself = ["copy", "--follow", "--once", "--to", &sites.url("west")];
    let key =
        duramen_tests::test_key_variables().into_iter().next().map(|(_, key)| format!("--to-key={key}"));
    Tool::archiver(&sites.url("west"))?.args(from_itself).args(key).fail(1, &["copy_attached"])?;
    ensure!(sites.in_copy("list")?.succeed()?.starts_with(&format!("copy of {}", sites.url("east"))));
    Ok(())
}

#[test]
fn mistakes_give_a_clear_error_and_change_nothing() -> Result<()> {
    let mut sites = Sites::start(|node| node)?;
    sites.node.terminate()?;
    std::fs::create_dir(sites.path("west"))?;
    std::fs::write(sites.path("west/notes.txt"), "mine")?;
    let before = sites.files()?;
    sites.once()?.fail(1, &["notes.txt"])?;
    sites.follow()?.fail(1, &["notes.txt"])?;
    ensure!(sites.files()? == before);
    std::fs::remove_file(sites.path("west/notes.txt"))?;

    let before = sites.files()?;
    let follow_from = |url: &str| {
        Ok::<_, anyhow::Error>(Tool::archiver(url)?.args(["copy", "--follow", "--to", &sites.url("west")]))
    };
    follow_from(&sites.url("east"))?
        .args(["--to-key", "file:/nonexistent/west.key"])
        .fail(1, &["west.key"])?;
    follow_from(&sites.url("nowhere"))?.fail(1, &["nowhere"])?;
    let bucket = Bucket::create()?;
    follow_from(&bucket.archive_url("log"))?
        .bucket(&bucket)
        .variable("AWS_SECRET_ACCESS_KEY", "wrong")
        .fail(1, &["credentials"])?;
    follow_from("s3://east/log?profile=typo&endpoint=http://127.0.0.1:9")?
        .variable("AWS_CONFIG_FILE", "/dev/null")
        .variable("AWS_SHARED_CREDENTIALS_FILE", "/dev/null")
        .fail(2, &["no AWS profile \"typo\""])?;
    Tool::archiver(&sites.url("east"))?.line("copy --detach --yes").fail(2, &["not a second archive"])?;
    ensure!(sites.files()? == before);
    Ok(())
}

#[test]
fn encrypted_source_needs_its_key_and_a_key_for_the_copy() -> Result<()> {
    let keys = tempfile::tempdir()?;
    let [east, west] =
        ["east.key", "west.key"].map(|name| format!("file:{}", keys.path().join(name).display()));
    for key in [&east, &west] {
        Tool::archiver("file:///unused")?.args(["key", "generate", &key["file:".len()..]]).succeed()?;
    }
    let mut sites = Sites::start(|node| node.set("archive.key", &east))?;
    sites.node.terminate()?;
    let before = sites.files()?;
    let copy =
        Tool::archiver(&sites.url("east"))?.args(["copy", "--follow", "--once", "--to", &sites.url("west")]);
    ensure!(copy.clone().args(["--to-key", &west]).run()?.code == 1);
    copy.clone().args(["--key", &west, "--to-key", &west]).fail(1, &["key"])?;
    copy.clone().args(["--key", &east]).fail(2, &["--to-key", "--decrypt"])?;
    ensure!(sites.files()? == before);

    copy.clone().args(["--key", &east, "--to-key", &west]).succeed()?;
    let before = sites.files()?;
    copy.args(["--key", &east, "--to-key", &east]).fail(1, &["key"])?;
    sites.in_copy("list")?.args(["--key", &east]).fail(1, &["key"])?;
    ensure!(sites.files()? == before);
    Ok(())
}

#[test]
fn deletion_of_a_branch_is_reported_and_never_copied() -> Result<()> {
    let sites = Sites::start(|node| node)?;
    sites.once()?.succeed()?;
    let in_source = |command| Tool::restore(&sites.url("east"))?.line(command).succeed();
    in_source("branch side --latest")?;
    sites.once()?.succeed()?;
    in_source("branch delete side")?;
    let warnings = || Ok::<_, anyhow::Error>(sites.once()?.run()?.stderr);
    ensure!(warnings()?.contains("`duramen-restore branch delete side` on the copy"));
    sites.in_copy("plan --latest --branch side")?.succeed()?;
    ensure!(sites.in_copy("list")?.succeed()?.contains("side is DELETED in the source"));
    sites.in_copy("branch delete side")?.succeed()?;
    ensure!(!warnings()?.contains("side"));
    in_source("branch undelete side")?;
    ensure!(warnings()?.contains("`duramen-restore branch undelete side` on the copy"));
    Ok(())
}

#[test]
fn branch_that_is_deleted_on_both_sides_is_copied_while_its_node_writes() -> Result<()> {
    let sites = Sites::start(|node| node)?;
    sites.once()?.succeed()?;
    let east = |command| Tool::restore(&sites.url("east"))?.line(command).succeed();
    east("branch side --latest")?;
    let settings = NodeSettings::in_directory(&sites.path("side")).archive_in_directory(&sites.path("east"));
    let mut side = settings.set("archive.branch", "side").start()?;
    let append = || {
        Tool::ctl(&side)?.line("append extra").input("record").succeed()?;
        Tool::ctl(&side)?.line("archive flush").succeed()
    };
    append()?;
    let report = sites.once()?.succeed()?;
    ensure!(report.contains("on branch main") && report.contains("on branch side"), "{report}");
    east("branch delete side --confirm side")?;
    sites.in_copy("branch delete side --confirm side")?.succeed()?;
    append()?;
    side.terminate()?;
    ensure!(sites.once()?.run()?.stderr.contains("`duramen-restore branch undelete side` on the copy"));
    sites.in_copy("branch undelete side")?.succeed()?;
    ensure!(!sites.once()?.run()?.stderr.contains("side"));
    ensure!(sites.in_copy("export extra --branch side")?.succeed()?.lines().count() == 2);
    Ok(())
}

#[test]
fn final_pass_fails_if_a_failover_would_leave_out_records() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let mut sites = Sites::start(|node| node.set("archive.segment_age", "1h"))?;
    Tool::ctl(&sites.node)?.line("append orders --ack archived").input("unclosed").succeed()?;
    sites.node.kill_9()?;
    sites.once()?.line("--final").fail(1, &["1 record after its recovery point"])?;
    ensure!(sites.copied_records()? == 10);

    // This is what a failover leaves if it may not create `archive.json`.
    sites.in_copy("cluster --latest --confirm main --wait 0s")?.run()?;
    std::fs::remove_file(sites.path("west/archive.json"))?;
    sites.once()?.line("--final").fail(1, &["an unfinished failover"]).map(drop)
}

#[test]
fn horizon_of_a_copy_catches_up_at_once_when_its_source_gets_a_window() -> Result<()> {
    let sites = Sites::start(|node| node)?;
    let expire = |name| {
        Ok::<_, anyhow::Error>(
            Tool::archiver(&sites.url(name))?.line("expire --window 30d --delete --yes --json"),
        )
    };
    sites.once()?.succeed()?;
    ensure!(expire("west")?.run()?.code == 1);
    let report = Tool::archiver(&sites.url("west"))?.line("expire").run()?.stdout;
    ensure!(report.contains("the copy's limit") && !report.contains("clock"), "{report}");
    let horizon = |name| {
        let report: Value = serde_json::from_str(&expire(name)?.run()?.stdout)?;
        report["floor"].as_u64().with_context(|| report.to_string())
    };
    let of_source = horizon("east")?;
    sites.once()?.succeed()?;
    let of_copy = horizon("west")?;
    ensure!(of_source.abs_diff(of_copy) < 3_600_000_000, "{of_copy} instead of {of_source}");
    Ok(())
}

#[test]
fn node_rejects_the_other_sites_branch_of_the_same_name() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let mut sites = Sites::start(|node| node)?;
    let early = duramen_client::when::format(SystemClock::new().now());
    sites.append()?;
    sites.once()?.succeed()?;
    let late = duramen_client::when::format(SystemClock::new().now());
    sites.append()?;
    let restore = |name, time: &str| {
        Ok::<_, anyhow::Error>(Tool::restore(&sites.url(name))?.args([
            "cluster",
            "--confirm",
            "main",
            "--as-of",
            time,
        ]))
    };
    // Both sites now create main-restore-001, and no node has claimed the copy's.
    restore("west", &early)?.line("--wait 0s").fail(1, &["the restore continues"])?;
    restore("east", &late)?.succeed()?;
    sites.node.terminate()?;

    let before = sites.files()?;
    let listed = Tool::archiver(&sites.url("west"))?.line("key list --json").run()?.stdout;
    let key_id = serde_json::from_str::<Value>(&listed)
        .ok()
        .and_then(|keys| Some(keys["key_id"].as_str()?.to_owned()));
    let in_copy = NodeSettings::in_directory(&sites.path("data"))
        .archive_in_directory(&sites.path("west"))
        .set("archive.key_id", key_id.as_deref().unwrap_or("none"));
    let (_, log) = in_copy.clone().start_expecting_failure()?;
    ensure!(log.contains("comes from another site"), "{log}");
    ensure!(sites.files()? == before);

    let mut unchecked = in_copy.variable("FAILPOINTS", "rule.copy_namesake=return").spawn()?;
    let owner = sites.path("west/main-restore-001/owner.json");
    Deadline::after_secs(60)
        .wait(|| owner.exists().then_some(()).context("the node claims nothing without the rule"))?;
    unchecked.kill_9().map(drop)
}

#[test]
fn repeat_detaches_the_copy_after_waiting_nodes_have_finished_the_failover() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let sites = Sites::start(|node| node)?;
    sites.once()?.succeed()?;
    let time = sites.in_copy("plan --latest --json")?.succeed()?;
    let time = serde_json::from_str::<Value>(&time)?["at"].as_str().context("a plan has a time")?.to_owned();
    let fail_over = sites.in_copy("cluster --confirm main --as-of")?.args([time]);
    fail_over.clone().variable("FAILPOINTS", "restore.committed=return").fail(-1, &["failpoint"])?;
    let _node = NodeSettings::in_directory(&sites.path("second"))
        .archive_in_directory(&sites.path("west"))
        .start()?;
    Deadline::after_secs(60).wait(|| {
        let reports = run(Command::new("ls").arg(sites.path("west/verdicts/restores/main-restore-001")))?;
        let last =
            format!("show verdicts/restores/main-restore-001/{}", reports.lines().last().unwrap_or_default());
        ensure!(sites.in_copy(&last)?.succeed()?.contains("writable"));
        Ok(())
    })?;
    fail_over.clone().line("--dry-run").run()?;
    ensure!(!sites.path("west/archive.json").exists());
    ensure!(fail_over.succeed()?.contains("detached") && sites.path("west/archive.json").exists());
    Ok(())
}

#[test]
fn flush_founds_a_restore_branch_again_so_that_the_next_restore_keeps_its_records() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let mut sites = Sites::start(|node| node)?;
    let before = duramen_client::when::format(SystemClock::new().now());
    sites.append()?;
    let source = Tool::restore(&sites.url("east"))?;
    source.clone().args(["cluster", "--confirm", "main", "--as-of", &before]).succeed()?;
    // A copy that has stopped during the restore lacks this object.
    std::fs::remove_file(sites.path("east/main-restore-001/founded.json"))?;
    sites.node.terminate()?;
    sites.node.start_again()?;
    sites.append()?;
    let plan = source.line("cluster --latest --dry-run").succeed()?;
    ensure!(plan.contains("restores     main-restore-001"), "{plan}");
    Ok(())
}

#[test]
fn maintenance_warns_if_only_the_source_has_a_window() -> Result<()> {
    let sites = Sites::start(|node| node)?;
    sites.once()?.succeed()?;
    let maintain = |name, options| {
        Tool::archiver(&sites.url(name))?.line("expire --merge --delete --yes").line(options).run()
    };
    ensure!(!maintain("west", "")?.stderr.contains("--window"));
    ensure!(maintain("east", "--window 30d")?.code == 0);
    sites.once()?.succeed()?;
    ensure!(maintain("west", "")?.stderr.contains("this copy has none"));
    ensure!(maintain("west", "--window 40d")?.code == 0);
    ensure!(!maintain("west", "")?.stderr.contains("this copy has none"));
    Ok(())
}

#[test]
fn copy_that_has_lost_its_state_is_not_taken_for_an_unfinished_one() -> Result<()> {
    let mut sites = Sites::start(|node| node)?;
    sites.node.terminate()?;
    sites.once()?.succeed()?;
    std::fs::remove_dir_all(sites.path("west/_copy"))?;
    let before = sites.files()?;
    sites.once()?.fail(1, &["bring back their older versions"])?;
    sites.in_copy("list")?.fail(1, &["has lost its state"])?;
    ensure!(sites.files()? == before);
    Ok(())
}

#[test]
fn accepted_loss_does_not_prevent_a_copy() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let mut sites = Sites::start(|node| node.set("archive.segment_age", "1h"))?;
    let script = "ls -t main/shard-000[12]/segments/* | head -n 1";
    let lost =
        run(Command::new("sh").args(["-c", script]).current_dir(sites.path("east")))?.trim().to_owned();
    for _ in 0..2 {
        Tool::ctl(&sites.node)?.line("archive snapshot").succeed()?;
        sites.append()?;
    }
    sites.node.terminate()?;
    std::fs::remove_file(sites.path("east").join(&lost))?;
    Tool::archiver(&sites.url("east"))?
        .line("expire --merge --delete --yes --lost")
        .args([&lost])
        .succeed()?;
    sites.once()?.succeed()?;
    sites.in_copy("verify --full")?.fail(3, &[]).map(drop)
}

#[test]
fn corrupt_source_is_never_copied_and_the_service_continues_after_its_repair() -> Result<()> {
    let sites = Sites::start(|node| node.set("archive.segment_age", "1h"))?;
    let flip_newest_segment = || -> Result<()> {
        let newest = run(Command::new("sh")
            .args(["-c", "ls -t east/main/shard-000[12]/segments/*"])
            .current_dir(sites.root.path()))?;
        let path = sites.path(newest.lines().next().context("there is a segment")?);
        let mut bytes = std::fs::read(&path)?;
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::remove_file(&path)?;
        Ok(std::fs::write(path, bytes)?)
    };
    flip_newest_segment()?;
    sites.once()?.fail(1, &["segments/", "resumes"])?;
    sites.in_copy("list")?.fail(1, &["copy_unfinished"])?;
    Tool::archiver(&sites.url("west"))?.line("copy --detach --yes").fail(1, &["copy_unfinished"])?;
    // Object Lock may keep the operator from emptying the destination.
    flip_newest_segment()?;
    sites.once()?.succeed()?;

    sites.append()?;
    flip_newest_segment()?;
    sites.once()?.fail(1, &["source_corrupt"])?;
    sites.in_copy("verify --full")?.succeed()?;
    ensure!(sites.copied_records()? == 10 && sites.in_copy("list")?.succeed()?.contains("STALLED"));
    flip_newest_segment()?;
    sites.once()?.succeed()?;
    ensure!(sites.copied_records()? == 20 && !sites.in_copy("list")?.succeed()?.contains("STALLED"));
    Ok(())
}

#[test]
fn service_resumes_after_a_kill_at_every_step() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let sites = Sites::start(|node| node.set("archive.segment_age", "1h"))?;
    let kill_at = |tool: Tool, point: &str| {
        tool.variable("FAILPOINTS", &format!("{point}return")).fail(-1, &["failpoint"])
    };
    for point in ["copy.pending=", "copy.object=", "copy.verified="] {
        kill_at(sites.once()?, point)?;
        sites.in_copy("list")?.fail(1, &["copy_unfinished"])?;
    }
    sites.once()?.succeed()?;
    let mut records = 10;
    for point in ["copy.segments=", "copy.snapshot=", "manifest.created=", "copy.state=", "copy.branch="] {
        sites.append()?;
        Tool::ctl(&sites.node)?.line("archive snapshot").succeed()?;
        Tool::restore(&sites.url("east"))?
            .line(&format!("branch at-{records} --latest --branch main"))
            .succeed()?;
        kill_at(sites.once()?, point)?;
        sites.in_copy("verify --full --branch main")?.succeed().context(point)?;
        ensure!([records, records + 10].contains(&sites.copied_records()?), "{point}");
        sites.once()?.succeed().context(point)?;
        sites.in_copy(&format!("verify --full --branch at-{records}"))?.succeed()?;
        records += 10;
        ensure!(sites.copied_records()? == records, "{point}");
    }
    let detach = Tool::archiver(&sites.url("west"))?.line("copy --detach --yes");
    kill_at(detach.clone(), "copy.detached=")?;
    detach.succeed()?;
    sites.follow()?.succeed().map(drop)
}

/// `DURAMEN_COPY_KILLS` sets the number of kills.
#[test]
fn overlapping_services_under_load_leave_a_valid_copy_after_each_kill() -> Result<()> {
    let sites = Sites::start(|node| node.set("archive.segment_age", "1s"))?;
    sites.once()?.succeed()?;
    let kills: u64 = duramen_tests::setting("DURAMEN_COPY_KILLS")?.unwrap_or(sample(2, 8));
    let load = Load::start(
        &sites.node.client_url(),
        &[("a", "archived"), ("b", "archived"), ("c", "archived")],
        2000,
    );
    for kill in 0..kills {
        let mut services = [sites.follow()?.spawn()?, sites.follow()?.spawn()?];
        // The delay waits for no condition. It only varies the point at which the services are killed.
        std::thread::sleep(Duration::from_millis(30 + kill * 37 % 200));
        for service in &mut services {
            ensure!(service.is_running(), "{}", service.output());
            service.kill_9()?;
        }
        sites.in_copy("verify --full --dry-run")?.succeed().with_context(|| format!("kill {kill}"))?;
    }
    load.stop()?;
    sites.append()?;
    sites.once()?.succeed()?;
    let export = |name| -> Result<BTreeSet<String>> {
        Ok(Tool::restore(&sites.url(name))?
            .line("export --all --latest")
            .succeed()?
            .lines()
            .map(str::to_owned)
            .collect())
    };
    ensure!(export("west")? == export("east")?);
    Ok(())
}

#[test]
fn listener_has_the_documented_metrics_and_reports_a_stall() -> Result<()> {
    let mut sites = Sites::start(|node| node)?;
    let [address] = free_addresses()?;
    let mut service = sites.follow()?.args(["--json", "--listen", &address.to_string()]).spawn()?;
    let get = |path: &str| {
        Ok::<_, anyhow::Error>(
            ureq::get(format!("http://{address}{path}")).call()?.body_mut().read_to_string()?,
        )
    };
    let metrics = service.wait_until(Deadline::after_secs(60), || {
        get("/health")?;
        Some(get("/metrics")?)
            .filter(|metrics| metrics.contains("duramen_archive_drill_failed"))
            .context("no evidence yet")
    })?;
    let served = BTreeSet::from_iter(
        metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()),
    );
    let reference = text("docs/reference/metrics.md");
    let documented =
        BTreeSet::from_iter(reference.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()));
    let own = documented.iter().filter(|name| name.starts_with("duramen_copy_"));
    ensure!(
        served.is_subset(&documented)
            && own.clone().count() == 6
            && own.clone().all(|name| served.contains(name)),
        "{served:?}"
    );
    ensure!(metrics.contains("duramen_copy_branches{state=\"following\"} 1"), "{metrics}");
    Deadline::after_secs(60).wait(|| {
        ensure!(service.output().contains("{\"healthy\":true"));
        Ok(())
    })?;

    service.signal(Signal::Terminate)?;
    ensure!(service.wait(Deadline::after_secs(60))?.success());
    sites.node.kill_9()?;
    std::fs::remove_file(sites.path("east/archive.json"))?;
    let mut service = sites.follow()?.args(["--listen", &address.to_string()]).spawn()?;
    service.wait_until(Deadline::after_secs(60), || {
        ensure!(get("/metrics")?.contains("duramen_copy_branches{state=\"stalled\"} 1"));
        Ok(())
    })?;
    ensure!(get("/health").is_err() && get("/live").is_ok());
    Ok(())
}

#[test]
fn last_release_can_be_a_source_and_rejects_the_copy() -> Result<()> {
    let Some(released) = released_programs()? else { return Ok(()) };
    let mut sites = Sites::start(|node| node.program(&released.duramen))?;
    sites.once()?.line("--report west").succeed()?;
    sites.node.terminate()?;
    sites.node.start_again()?;
    sites.append()?;
    sites.once()?.line("--report west").succeed()?;
    ensure!(sites.copied_records()? == 20);

    let released_tool =
        |program: &std::path::Path, name| Tool::at(program).args(["--archive", &sites.url(name)]);
    released_tool(&released.duramen_restore, "east").line("verify --full").succeed()?;
    released_tool(&released.duramen_archiver, "east")
        .line("expire --window 30d --merge --delete --yes")
        .succeed()?;
    let before = sites.files()?;
    ensure!(released_tool(&released.duramen_restore, "west").line("list").run()?.code != 0);
    let finish = released_tool(&released.duramen_archiver, "east").args([
        "copy",
        "--finish",
        "--to",
        &sites.url("west"),
    ]);
    ensure!(finish.run()?.code != 0 && sites.files()? == before);
    Ok(())
}

/// `tests/stores/check` names the destination.
#[test]
#[ignore = "needs DURAMEN_TEST_STORE_URL"]
fn copy_goes_from_s3_to_an_external_store() -> Result<()> {
    let Ok(external) = std::env::var("DURAMEN_TEST_STORE_URL") else { return Ok(()) };
    let destination = external.replace("/conformance", "/copy");
    let bucket = Bucket::create()?;
    let sites = Sites::start(|node| node.archive_in(&bucket, "log"))?;
    let profile =
        bucket.environment().into_iter().map(|(name, value)| format!("{} = {value}\n", name.to_lowercase()));
    std::fs::write(sites.path("aws.conf"), format!("[profile east]\n{}", String::from_iter(profile)))?;
    let with_credentials = |tool: Tool| {
        let inherited = std::env::vars().filter(|(name, _)| name.starts_with("AWS_"));
        inherited.fold(tool, |tool, (name, value)| tool.variable(&name, &value))
    };
    let mut service =
        with_credentials(Tool::archiver(&format!("{}&profile=east", bucket.archive_url("log")))?)
            .variable("AWS_CONFIG_FILE", &sites.path("aws.conf").to_string_lossy())
            .args(["copy", "--follow", "--to", &destination])
            .spawn()?;
    let copy = with_credentials(Tool::restore(&destination)?);
    for records in [20, 30] {
        sites.append()?;
        service.wait_until(Deadline::after_secs(50), || {
            ensure!(copy.clone().line("export orders --latest").succeed()?.lines().count() == records);
            Ok(())
        })?;
    }
    copy.line("verify --full").succeed().map(drop)
}
