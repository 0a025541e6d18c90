//! Causes the disasters that the pages in `docs/operations` describe, and recovers from each with the documented commands.

use std::io::{Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use duramen_tests::{NodeProcess, NodeSettings, Ran, Tool, programs, shell_blocks, text};
use tempfile::TempDir;

/// The target time in the pages' examples.
const DOCUMENTED_TIME: &str = "2026-11-21T14:29:59Z";
/// The parent of the data directories on the pages.
const DOCUMENTED_DATA_ROOT: &str = "/var/lib/";
/// The URL of the second node on the pages.
const OTHER_NODE: &str = "http://127.0.0.1:7800";
/// The options that give the second node its ports. The tests use free ports instead.
const OTHER_NODE_PORTS: &str = " --listen 127.0.0.1:7800 --admin-listen 127.0.0.1:7802";

const RESTORE: &str = "docs/operations/restore.md";
const EXPORT_IMPORT: &str = "docs/operations/export-import.md";
const DISASTER_RECOVERY: &str = "docs/operations/disaster-recovery.md";
const DRILLS: &str = "docs/operations/drills.md";
const VERIFY_AND_REPAIR: &str = "docs/operations/verify-and-repair.md";

/// Returns the command lines of a section.
fn commands(page: &str, section: &str) -> Result<Vec<String>> {
    let blocks = shell_blocks(&text(page), section);
    ensure!(!blocks.is_empty(), "{page} has no commands under {section:?}");
    Ok(blocks.iter().flat_map(|block| block.commands.lines()).map(ToOwned::to_owned).collect())
}

/// Returns the last line of a section that starts with `prefix`. `docs/runbook.rs` runs these sections in full.
fn find_command(page: &str, section: &str, prefix: &str) -> Result<String> {
    let content = text(page);
    let (_, rest) = content
        .split_once(&format!("\n## {section}\n"))
        .with_context(|| format!("{page} has no section {section:?}"))?;
    let body = rest.split_once("\n## ").map_or(rest, |(body, _)| body);
    let line = body.lines().rfind(|line| line.starts_with(prefix));
    Ok(line.with_context(|| format!("{section:?} of {page} has no command {prefix:?}"))?.to_owned())
}

/// A simulated machine that runs the documented commands.
struct Machine {
    directory: TempDir,
    target_time: String,
    other: Option<NodeProcess>,
}

impl Machine {
    fn new() -> Result<Self> {
        Ok(Self { directory: tempfile::tempdir()?, target_time: DOCUMENTED_TIME.to_owned(), other: None })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn archive(&self) -> String {
        format!("file://{}", self.path("archive").display())
    }

    fn settings(&self, name: &str) -> NodeSettings {
        NodeSettings::in_directory(&self.path(name))
            .set("cluster.shards", "2")
            .set("archive.segment_age", "1s")
    }

    /// Starts the node that all sections use, in the directory that the pages call `/var/lib/duramen`. It has a stream `orders` with 100
    /// records and a cursor.
    fn node(&self) -> Result<NodeProcess> {
        let node = self.settings("duramen").set("archive.url", &self.archive()).start()?;
        let lines: String = (0..100).map(|n| format!("order {n}\n")).collect();
        Tool::ctl(&node)?.line("append orders").input(lines).succeed()?;
        Tool::ctl(&node)?.line("cursor commit orders billing 40").succeed()?;
        Ok(node)
    }

    /// Replaces the documented time, paths and addresses with those of this test.
    fn localize(&self, command: &str) -> String {
        let other = self.other.as_ref().map_or_else(|| OTHER_NODE.to_owned(), NodeProcess::client_url);
        command
            .replace(DOCUMENTED_TIME, &self.target_time)
            .replace(DOCUMENTED_DATA_ROOT, &format!("{}/", self.directory.path().display()))
            .replace(" ./", &format!(" {}/", self.directory.path().display()))
            .replace(OTHER_NODE_PORTS, "")
            .replace(OTHER_NODE, &other)
    }

    /// Runs a command that exits by itself. `node` takes the place of the default addresses.
    fn run_command(&self, command: &str, node: Option<&NodeProcess>) -> Result<Ran> {
        let mut bash = Command::new("bash");
        bash.envs(duramen_tests::test_key_variables());
        let built = programs()?.duramen.parent().context("a program is in a directory")?;
        let path = std::env::var_os("PATH").unwrap_or_default();
        let path = std::iter::once(built.to_owned()).chain(std::env::split_paths(&path));
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(|name| name.starts_with("DURAMEN_") || name.starts_with("AWS_")) {
                bash.env_remove(name);
            }
        }
        bash.args(["-euc", &self.localize(command)]).current_dir(self.directory.path());
        bash.env("PATH", std::env::join_paths(path)?).env("DURAMEN_ARCHIVE", self.archive());
        bash.env("BEFORE", &self.target_time);
        if let Some(node) = node {
            bash.env("DURAMEN_ENDPOINT", node.client_url()).env("DURAMEN_ADMIN", node.admin_url());
        }
        let output = bash.output()?;
        let decode = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let code = output.status.code().unwrap_or(-1);
        Ok(Ran { code, stdout: decode(&output.stdout), stderr: decode(&output.stderr) })
    }

    /// Runs a command that must succeed, and returns its standard output.
    fn run_ok(&self, command: &str, node: Option<&NodeProcess>) -> Result<String> {
        let ran = self.run_command(command, node)?;
        ensure!(ran.code == 0, "{command}: exit code {}\n{}{}", ran.code, ran.stdout, ran.stderr);
        Ok(ran.stdout)
    }

    /// Runs a `duramen serve` command, and waits until the node is ready.
    fn serve(&self, command: &str) -> Result<NodeProcess> {
        let command = self.localize(command).replace("\"$DURAMEN_ARCHIVE\"", &self.archive());
        let arguments =
            command.strip_prefix("duramen serve ").with_context(|| format!("{command} serves"))?;
        let settings = arguments.split_whitespace().fold(self.settings("unused"), NodeSettings::argument);
        settings.start()
    }
}

fn read(node: &NodeProcess, stream: &str) -> Result<String> {
    Tool::ctl(node)?.args(["read", stream, "--json"]).succeed()
}

/// Parses records and removes their offsets, which change when a stream is re-imported.
fn records(lines: &str) -> Result<Vec<serde_json::Value>> {
    let record = |line: &str| -> Result<serde_json::Value> {
        let mut record: serde_json::Value = serde_json::from_str(line)?;
        record.as_object_mut().context("a record is an object")?.remove("offset");
        Ok(record)
    };
    lines.lines().map(record).collect()
}

/// Returns the time of the stream's last append, in RFC 3339 format.
fn last_append_time(node: &NodeProcess, stream: &str) -> Result<String> {
    let described = Tool::ctl(node)?.args(["stream", "describe", stream, "--json"]).succeed()?;
    let described: serde_json::Value = serde_json::from_str(&described)?;
    Ok(described["last_append"].as_str().context("the time of the last append")?.to_owned())
}

#[test]
fn branch_recovers_from_wrong_records() -> Result<()> {
    let look = find_command(RESTORE, "Read a deleted stream", "duramenctl read ")?;
    let branch = find_command(RESTORE, "Restore to 15 minutes ago", "duramen-restore branch ")?;
    let serve = find_command(RESTORE, "Restore to 15 minutes ago", "duramen serve ")?;
    let mut machine = Machine::new()?;
    let node = machine.node()?;
    let before = read(&node, "orders")?;
    // The cursor commit was the last write.
    let cursor = Tool::ctl(&node)?.line("cursor get orders billing --json").succeed()?;
    let cursor: serde_json::Value = serde_json::from_str(&cursor)?;
    cursor["committed"].as_str().context("when it was committed")?.clone_into(&mut machine.target_time);
    Tool::ctl(&node)?.line("append orders").input("nonsense\n").succeed()?;
    Tool::ctl(&node)?.line("archive flush").succeed()?;

    let past = machine.run_ok(&look, Some(&node))?;
    ensure!(past.lines().count() == 100 && !past.contains("nonsense"), "{past}");
    machine.run_ok(&branch, Some(&node))?;
    let second = machine.serve(&serve)?;
    ensure!(read(&second, "orders")? == before, "the branch holds something else");
    let cursors = Tool::ctl(&second)?.line("cursor list orders").succeed()?;
    ensure!(cursors.contains("billing  40"), "the consumer is where it was: {cursors}");
    ensure!(read(&node, "orders")?.contains("nonsense"), "the old node runs on");
    Ok(())
}

#[test]
fn deleted_stream_is_recovered_by_an_as_of_read() -> Result<()> {
    let commands = commands(RESTORE, "Import the old records")?;
    let [read_past, _, append] = &commands[..] else { anyhow::bail!("other commands: {commands:?}") };
    let mut machine = Machine::new()?;
    let node = machine.node()?;
    let before = read(&node, "orders")?;
    machine.target_time = last_append_time(&node, "orders")?;
    Tool::ctl(&node)?.line("stream delete orders").succeed()?;

    machine.run_ok(read_past, Some(&node))?;
    machine.run_ok(append, Some(&node))?;
    ensure!(records(&read(&node, "orders")?)? == records(&before)?, "the stream is another one");
    Ok(())
}

#[test]
fn deleted_streams_are_recovered_by_an_export() -> Result<()> {
    let commands = commands(EXPORT_IMPORT, "Bring many streams back")?;
    let [export, append] = &commands[..] else { anyhow::bail!("other commands: {commands:?}") };
    let mut machine = Machine::new()?;
    let node = machine.node()?;
    Tool::ctl(&node)?.line("append payments").input("1\n2\n").succeed()?;
    let before = [read(&node, "orders")?, read(&node, "payments")?];
    machine.target_time = last_append_time(&node, "payments")?;
    Tool::ctl(&node)?.line("stream delete orders").succeed()?;
    Tool::ctl(&node)?.line("stream delete payments").succeed()?;
    Tool::ctl(&node)?.line("archive flush").succeed()?;

    machine.run_ok(export, None)?;
    machine.run_ok(append, Some(&node))?;
    for (stream, before) in ["orders", "payments"].into_iter().zip(before) {
        ensure!(records(&read(&node, stream)?)? == records(&before)?, "{stream} is another one");
    }
    Ok(())
}

#[test]
fn hydrate_recovers_from_repeated_disk_loss() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let hydrate =
        find_command(DISASTER_RECOVERY, "Rebuild a node after disk loss", "duramen-restore hydrate ")?;
    let serve = find_command(DISASTER_RECOVERY, "Rebuild a node after disk loss", "duramen serve ")?;
    let machine = Machine::new()?;
    let mut node = machine.node()?;
    let mut first = None;
    // `DURAMEN_BRANCH` is unset, still has its original value, or names the branch that the first restore printed.
    for loss in 1..=3 {
        Tool::ctl(&node)?.line("append orders").input(format!("before loss {loss}\n")).succeed()?;
        let before = read(&node, "orders")?;
        Tool::ctl(&node)?.line("archive flush").succeed()?;
        node.kill_9()?;
        std::fs::remove_dir_all(machine.path("duramen"))?;

        let environment = match (loss, &first) {
            (3, Some(first)) => format!("DURAMEN_BRANCH={first} "),
            (2, _) => "DURAMEN_BRANCH=main ".to_owned(),
            _ => String::new(),
        };
        let output = machine.run_ok(&format!("{environment}{hydrate}"), None)?;
        let restore: serde_json::Value =
            serde_json::from_slice(&std::fs::read(machine.path("duramen/restore.json"))?)?;
        let made = restore["details"]["branch"].as_str().context("a restore has a branch")?.to_owned();
        ensure!(output.contains(&made), "the output doesn't name branch {made}: {output}");
        ensure!(made.starts_with("main-20") && made.matches('t').count() == 1, "{made}");
        first.get_or_insert(made);
        node = machine.serve(&serve)?;
        ensure!(
            read(&node, "orders")? == before,
            "after loss {loss} the node holds something else: {output}"
        );
    }
    Ok(())
}

#[test]
fn repair_recovers_a_corrupt_data_directory() -> Result<()> {
    let find = |prefix: &str| find_command(VERIFY_AND_REPAIR, "Repair a data directory", prefix);
    let doctor = find("duramen doctor ")?;
    let dry_run = find("duramen-restore repair --data /var/lib/duramen --dry-run")?;
    let repair = find("duramen-restore repair ")?;
    let machine = Machine::new()?;
    let mut node = machine.node()?;
    let before = read(&node, "orders")?;
    Tool::ctl(&node)?.line("archive flush").succeed()?;
    node.kill_9()?;
    corrupt_record(&machine.path("duramen/wal"), b"order 50")?;

    let output = machine.run_command(&doctor, None)?;
    ensure!(output.code == 3 && output.stdout.contains("duramen-restore repair"), "{output:?}");
    let output = machine.run_command(&dry_run.replace("--dry-run", "--dry-run --json"), None)?;
    let report: serde_json::Value = serde_json::from_str(&output.stdout)?;
    ensure!(report["dry_run"] == true && report["sound"] == false, "{output:?}");
    // Entries that were neither archived nor in a valid frame are lost, which gives exit code 3. That may be only a tick without records.
    let output = machine.run_command(&repair, None)?;
    ensure!(matches!(output.code, 0 | 3) && output.stdout.contains("repaired"), "{output:?}");
    node.start_again()?;
    ensure!(read(&node, "orders")? == before, "the repaired node holds something else");
    Ok(())
}

#[test]
fn verify_names_a_corrupt_archive_object() -> Result<()> {
    let commands = commands(VERIFY_AND_REPAIR, "Verify the archive")?;
    let [full, since] = &commands[..] else { anyhow::bail!("other commands: {commands:?}") };
    let machine = Machine::new()?;
    let mut node = machine.node()?;
    Tool::ctl(&node)?.line("archive flush").succeed()?;
    node.terminate()?;
    machine.run_ok(full, None)?;
    machine.run_ok(since, None)?;

    let (segment, object) = largest_segment(&machine.path("archive"))?;
    let whole = std::fs::read(&segment)?;
    let mut file = std::fs::File::options().write(true).open(&segment)?;
    file.seek(SeekFrom::Start(u64::try_from(whole.len() / 2)?))?;
    file.write_all(&[whole[whole.len() / 2] ^ 1])?;
    drop(file);
    let output = machine.run_command(full, None)?;
    ensure!(output.code == 3 && output.stdout.contains(&object), "it names {object}: {output:?}");
    // Restore the object from a copy.
    std::fs::remove_file(&segment)?;
    #[expect(clippy::disallowed_methods, reason = "an object is put back")]
    std::fs::write(&segment, &whole)?;
    machine.run_ok(full, None)?;
    Ok(())
}

#[test]
fn streams_are_copied_to_a_new_node_after_bucket_loss() -> Result<()> {
    let commands = commands(DISASTER_RECOVERY, "Continue without a copy of the bucket")?;
    let [check, list, read_all, append] = &commands[..] else {
        anyhow::bail!("other commands: {commands:?}")
    };
    let mut machine = Machine::new()?;
    let node = machine.node()?;
    Tool::ctl(&node)?.line("archive flush").succeed()?;
    #[expect(clippy::disallowed_methods, reason = "deleting the files would race with the node's uploads")]
    std::fs::rename(machine.path("archive"), machine.path("lost-archive"))?;

    let new_archive = format!("file://{}", machine.path("new-archive").display());
    machine.other = Some(machine.settings("new-node").set("archive.url", &new_archive).start()?);
    machine.run_ok(check, Some(&node))?;
    ensure!(machine.run_ok(list, Some(&node))?.contains("\"orders\""), "the streams are listed");
    machine.run_ok(read_all, Some(&node))?;
    machine.run_ok(append, Some(&node))?;
    let other = machine.other.as_ref().context("it was started")?;
    ensure!(
        records(&read(other, "orders")?)? == records(&read(&node, "orders")?)?,
        "other records came over"
    );
    Ok(())
}

#[test]
fn drill_restores_a_copy_beside_the_running_node() -> Result<()> {
    let commands = commands(DRILLS, "Run a recovery drill")?;
    let [hydrate, serve] = &commands[..] else { anyhow::bail!("other commands: {commands:?}") };
    let machine = Machine::new()?;
    let node = machine.node()?;
    Tool::ctl(&node)?.line("archive flush").succeed()?;

    machine.run_ok(hydrate, None)?;
    let copy = machine.serve(serve)?;
    ensure!(read(&copy, "orders")? == read(&node, "orders")?, "the copy has other records");
    Ok(())
}

#[test]
fn list_and_plan_report_what_can_be_restored() -> Result<()> {
    let machine = Machine::new()?;
    let mut node = machine.node()?;
    node.terminate()?;
    let commands = commands(RESTORE, "Restore targets")?;
    let [_, list, plan] = &commands[..] else { anyhow::bail!("other commands: {commands:?}") };
    ensure!(machine.run_ok(list, None)?.contains("branch main"), "the branch is listed");
    // The log is newer than the example's target time, so the plan is rejected.
    let output = machine.run_command(plan, None)?;
    ensure!(output.code == 4 && output.stderr.contains("earliest restorable"), "{output:?}");
    Ok(())
}

/// Flips one bit of an appended record, whose frame is known to be synced.
fn corrupt_record(wal: &Path, needle: &[u8]) -> Result<()> {
    for file in std::fs::read_dir(wal)? {
        let path = file?.path();
        let bytes = std::fs::read(&path)?;
        if let Some(at) = bytes.windows(needle.len()).position(|window| window == needle) {
            let mut file = std::fs::File::options().write(true).open(path)?;
            file.seek(SeekFrom::Start(u64::try_from(at)?))?;
            file.write_all(&[needle[0] ^ 1])?;
            return Ok(());
        }
    }
    anyhow::bail!("no segment holds the record")
}

/// Returns the path and key of the largest segment in a directory archive.
fn largest_segment(archive: &Path) -> Result<(PathBuf, String)> {
    let mut largest: Option<(u64, PathBuf)> = None;
    for shard in 0..=2 {
        let Ok(files) = std::fs::read_dir(archive.join(format!("main/shard-{shard:04}/segments"))) else {
            continue;
        };
        for file in files {
            let path = file?.path();
            let size = path.metadata()?.len();
            if largest.as_ref().is_none_or(|(largest, _)| size > *largest) {
                largest = Some((size, path));
            }
        }
    }
    let (_, path) = largest.context("the archive has a segment")?;
    let key = path.strip_prefix(archive)?.display().to_string();
    Ok((path, key))
}

#[test]
fn target_time_inside_a_clock_jump_gives_the_position_before_it() -> Result<()> {
    let machine = Machine::new()?;
    let node = machine.node()?;
    let shard = duramen_types::shard_of(&"default".parse()?, &"orders".parse()?, 2).get();
    let segments = || -> Result<Vec<PathBuf>> {
        Tool::ctl(&node)?.line("archive flush").succeed()?;
        let folder =
            std::fs::read_dir(machine.path("archive").join(format!("main/shard-{shard:04}/segments")))?;
        folder.map(|file| Ok(file?.path())).collect()
    };
    let before = segments()?;
    let (_, response) = node.append("orders", "", "stamped an hour ahead")?;
    let target = (response["time"].as_u64().context("an append has a time")? - 1).to_string();
    // By the store's clock, the record was archived an hour before the time that it carries.
    for segment in segments()?.iter().filter(|segment| !before.contains(segment)) {
        let file = std::fs::File::open(segment)?;
        file.set_modified(file.metadata()?.modified()? - std::time::Duration::from_secs(3600))?;
    }

    let restore = Tool::restore(&machine.archive())?;
    let hydrate = format!("hydrate --to {}", machine.path("restored").display());
    for command in ["plan", "branch", "export orders", &hydrate] {
        let output = restore.clone().line(command).args(["--json", "--target-time", &target]).fail(4, &[])?;
        let output: serde_json::Value = serde_json::from_str(&output)?;
        ensure!(
            output["error"]["code"] == "not_covered" && output["error"]["retryable"] == false,
            "{output}"
        );
        let position = output["error"]["position"].as_str().context("the error has a position")?;
        let exported = restore.clone().args(["export", "orders", "--target-position", position]).succeed()?;
        ensure!(exported.lines().count() == 100);
    }
    Ok(())
}
