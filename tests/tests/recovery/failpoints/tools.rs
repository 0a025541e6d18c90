//! Kills the command-line tools partway through, and runs them again.

use std::io::{Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use duramen_failpoint::Point;
use duramen_tests::{NodeSettings, Ran, Tool, copy_directory};

use super::{BASE_FAILPOINTS, Scenario, cases, check_exited_at, killed_at, run_cases};

const RECORDS: usize = 60;

/// A stopped node's data directory and its archive. The end of the log is not archived.
struct Template {
    directory: tempfile::TempDir,
    /// All records of the node's stream. `archived` is the archived part.
    whole: String,
    archived: String,
}

/// A copy of a [`Template`], for one case.
struct Sandbox {
    directory: tempfile::TempDir,
}

fn settings(data: &Path, archive: &Path) -> NodeSettings {
    NodeSettings::in_directory(data)
        .archive_in_directory(archive)
        .set("cluster.shards", "2")
        .set("archive.segment_age", "1h")
        .set("wal.segment_size", "1MiB")
        .set("wal.reserve", "1MiB")
        .set("log.record_limit", "64KiB")
        .set("log.batch_limit", "128KiB")
        .variable("FAILPOINTS", BASE_FAILPOINTS)
}

impl Template {
    fn new() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let data = directory.path().join("data");
        let archive = directory.path().join("archive");
        let mut node = settings(&data, &archive).start()?;
        let append = |node: &_, from: usize| -> Result<()> {
            let lines: String = (from..from + RECORDS / 4).map(|n| format!("record {n}\n")).collect();
            Tool::ctl(node)?.line("append orders").input(lines).succeed().map(drop)
        };
        for round in 0..3 {
            append(&node, round * RECORDS / 4)?;
            Tool::ctl(&node)?.line("archive flush").succeed()?;
        }
        let read = |node: &_| Tool::ctl(node)?.line("read orders --json").succeed();
        let archived = read(&node)?;
        append(&node, 3 * RECORDS / 4)?;
        let whole = read(&node)?;
        ensure!(whole.lines().count() == RECORDS && whole.starts_with(&archived), "{whole}");
        node.kill_9()?;
        Ok(Self { directory, whole, archived })
    }

    fn sandbox(&self) -> Result<Sandbox> {
        let directory = tempfile::tempdir()?;
        for part in ["data", "archive"] {
            copy_directory(&self.directory.path().join(part), &directory.path().join(part))?;
        }
        Ok(Sandbox { directory })
    }
}

impl Sandbox {
    fn at(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn url(&self) -> String {
        format!("file://{}", self.at("archive").display())
    }

    fn restore(&self) -> Result<Tool> {
        Tool::restore(&self.url())
    }

    /// Verifies a branch and returns the export of its stream.
    fn verify_and_export(&self, branch: &str) -> Result<String> {
        self.restore()?.line("verify --full --branch").args([branch]).succeed()?;
        self.restore()?.line("export orders --latest --branch").args([branch]).succeed()
    }

    /// Checks that a node starts on the directory, has exactly `records`, and appends and archives a new record.
    fn check_starts(&self, data: &str, branch: &str, records: &str) -> Result<()> {
        let mut node = settings(&self.at(data), &self.at("archive")).set("archive.branch", branch).start()?;
        let read = Tool::ctl(&node)?.line("read orders --json").succeed()?;
        ensure!(read == records, "it has {} records: {read}", read.lines().count());
        Tool::ctl(&node)?.line("append orders").input("a later record\n").succeed()?;
        Tool::ctl(&node)?.line("archive flush").succeed()?;
        ensure!(node.terminate()?.success(), "{}", node.process().output());
        let exported = self.verify_and_export(branch)?;
        ensure!(exported.lines().count() == records.lines().count() + 1, "{exported}");
        Ok(())
    }
}

/// Runs a tool that exits at `point` after passing it `before` times.
fn run_until_failpoint(tool: &Tool, point: Point, before: u32) -> Result<Ran> {
    let ran = tool.clone().variable("FAILPOINTS", &killed_at(point, before)).run()?;
    check_exited_at(point, &ran.stderr)?;
    Ok(ran)
}

fn run(template: &Template, point: Point) -> Result<()> {
    let sandbox = template.sandbox()?;
    let run = Tool::archiver(&sandbox.url())?.line("run --snapshot --data").args([sandbox.at("data")]);
    run_until_failpoint(&run, point, 0)?;
    run.succeed()?;
    let exported = sandbox.verify_and_export("main")?;
    ensure!(exported == template.whole, "{} records are archived", exported.lines().count());
    let orphans = Tool::archiver(&sandbox.url())?.line("orphans --delete");
    let left = orphans.succeed()?;
    let uploaded = matches!(point, Point::UploadCreated | Point::UploadVerified);
    ensure!(!uploaded || left.contains("main/shard-"), "the killed upload is not found: {left}");
    sandbox.check_starts("data", "main", &template.whole)
}

fn orphans(template: &Template, point: Point) -> Result<()> {
    let sandbox = template.sandbox()?;
    let segments = orders_segments(&sandbox.at("archive"))?;
    let first = segments.first().context("something is archived")?;
    let name = first.file_name().and_then(|name| name.to_str()).context("it has a name")?;
    let range = name.get(..41).context("a segment is named after its range")?;
    for orphan in 1..=3 {
        let left = first.with_file_name(format!("{range}-0c0c0c0c-0c0c-4c0c-8c0c-0c0c0c0c0c0{orphan}"));
        std::fs::copy(first, left)?;
    }
    let tool = Tool::archiver(&sandbox.url())?.line("orphans --delete");
    run_until_failpoint(&tool, point, 0)?;
    ensure!(orders_segments(&sandbox.at("archive"))?.len() == segments.len() + 2, "one orphan went");
    tool.succeed()?;
    ensure!(orders_segments(&sandbox.at("archive"))? == segments, "the orphans went, and nothing else");
    sandbox.check_starts("data", "main", &template.whole)
}

/// Returns the segments of the only shard that has more than one.
fn orders_segments(archive: &Path) -> Result<Vec<PathBuf>> {
    let mut most = Vec::new();
    for shard in std::fs::read_dir(archive.join("main"))? {
        let Ok(folder) = std::fs::read_dir(shard?.path().join("segments")) else { continue };
        let found = folder.map(|file| Ok(file?.path())).collect::<Result<Vec<_>>>()?;
        if found.len() > most.len() {
            most = found;
        }
    }
    most.sort();
    Ok(most)
}

fn branch(template: &Template, point: Point) -> Result<()> {
    let sandbox = template.sandbox()?;
    let branch = sandbox.restore()?.line("branch other --latest");
    run_until_failpoint(&branch, point, 0)?;
    let output = branch.succeed()?;
    let exported = sandbox.verify_and_export("other")?;
    ensure!(exported == template.archived, "{output}: {exported}");
    // The killed run's hold remains until it expires.
    let holds = sandbox.restore()?.line("hold list --json").succeed()?;
    ensure!(holds.matches("\"deadline\"").count() == 1, "{holds}");
    sandbox.check_starts("data", "main", &template.whole)
}

fn hydrate(template: &Template, point: Point) -> Result<()> {
    let sandbox = template.sandbox()?;
    let hydrate =
        sandbox.restore()?.line("hydrate --latest --new-branch other --to").args([sandbox.at("restored")]);
    run_until_failpoint(&hydrate, point, 0)?;
    let begun = sandbox.at("restored/restore.json").exists();
    if point != Point::HydrateActivated {
        if begun {
            let node =
                settings(&sandbox.at("restored"), &sandbox.at("archive")).set("archive.branch", "other");
            let (status, output) = node.start_expecting_failure()?;
            let resume = format!("duramen-restore hydrate --to {}", sandbox.at("restored").display());
            ensure!(status.code() == Some(1) && output.contains(&resume), "{output}");
        }
        hydrate.succeed()?;
    }
    // The restore is finished, so a further run is rejected.
    hydrate.fail(1, &["branch other"])?;
    sandbox.check_starts("restored", "other", &template.archived)
}

fn verify(template: &Template, point: Point) -> Result<()> {
    let sandbox = template.sandbox()?;
    run_until_failpoint(&sandbox.restore()?.line("verify --full"), point, 0)?;
    sandbox.restore()?.line("verify --full --since").succeed()?;
    sandbox.check_starts("data", "main", &template.whole)
}

fn repair(template: &Template, point: Point) -> Result<()> {
    let sandbox = template.sandbox()?;
    // Corrupt an archived record, in a frame that is known to be synced.
    corrupt_record(&sandbox.at("data/wal"), "record 7")?;
    let repair = sandbox.restore()?.line("repair --data").args([sandbox.at("data")]);
    run_until_failpoint(&repair, point, 0)?;
    let (status, output) = settings(&sandbox.at("data"), &sandbox.at("archive")).start_expecting_failure()?;
    ensure!(status.code() == Some(1) && output.contains("duramen-restore repair --data"), "{output}");
    repair.succeed()?;
    sandbox.check_starts("data", "main", &template.whole)
}

/// Flips one bit of `text` in the WAL.
fn corrupt_record(wal: &Path, text: &str) -> Result<()> {
    for file in std::fs::read_dir(wal)? {
        let path = file?.path();
        let bytes = std::fs::read(&path)?;
        let Some(at) = bytes.windows(text.len()).position(|window| window == text.as_bytes()) else {
            continue;
        };
        let mut file = std::fs::File::options().write(true).open(path)?;
        file.seek(SeekFrom::Start(u64::try_from(at)?))?;
        return Ok(file.write_all(&[bytes[at] ^ 1])?);
    }
    anyhow::bail!("no segment holds {text:?}")
}

#[test]
fn tool_killed_at_any_step_completes_when_rerun() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let template = Template::new()?;
    let cases = cases(|scenario| !matches!(scenario, Scenario::FirstStart | Scenario::Load { .. }));
    run_cases(&cases, |point, scenario| match scenario {
        Scenario::Run => run(&template, point),
        Scenario::Orphans => orphans(&template, point),
        Scenario::Branch => branch(&template, point),
        Scenario::Hydrate => hydrate(&template, point),
        Scenario::Verify => verify(&template, point),
        Scenario::Repair => repair(&template, point),
        Scenario::FirstStart | Scenario::Load { .. } => Ok(()),
    });
    Ok(())
}

/// Returns every path under a directory with its contents, except the lock file, which records the last process that opened the directory.
fn contents(directory: &Path) -> Result<Vec<(PathBuf, Vec<u8>)>> {
    let mut found = Vec::new();
    if !directory.exists() {
        return Ok(found);
    }
    found.push((directory.to_owned(), Vec::new()));
    for file in std::fs::read_dir(directory)? {
        let path = file?.path();
        if path.is_dir() {
            found.extend(contents(&path)?);
        } else if path.file_name().is_none_or(|name| name != "LOCK") {
            found.push((path.clone(), std::fs::read(&path)?));
        }
    }
    found.sort();
    Ok(found)
}

#[test]
fn hydrate_dry_run_writes_nothing_and_fails_like_the_real_run() -> Result<()> {
    let template = Template::new()?;
    let sandbox = template.sandbox()?;
    let hydrate = |to: &str, line: &str| {
        Ok::<_, anyhow::Error>(sandbox.restore()?.line("hydrate --to").args([sandbox.at(to)]).line(line))
    };
    let untouched = |tool: &Tool| {
        let before = contents(sandbox.directory.path())?;
        let ran = tool.run()?;
        ensure!(contents(sandbox.directory.path())? == before, "something was written: {ran:?}");
        Ok::<_, anyhow::Error>(ran)
    };
    let counted = |output: &str| -> Result<(u64, u64, bool)> {
        let output: serde_json::Value = serde_json::from_str(output)?;
        let objects = |of: &str| -> Result<u64> {
            let number = |what: &str| output[of][what].as_u64().with_context(|| format!("{of} of {output}"));
            Ok(number("segments")? + number("snapshots")?)
        };
        Ok((objects("fetched")?, objects("present")?, output["dry_run"].as_bool().context("dry_run")?))
    };

    // A new directory needs every object.
    let planned = untouched(&hydrate("new", "--latest --dry-run --json")?)?;
    let (all, present, is_dry) = counted(&planned.stdout)?;
    ensure!(all > 3 && present == 0 && is_dry, "{planned:?}");
    let nothing_begun = untouched(&hydrate("new", "--dry-run")?)?;
    ensure!(
        nothing_begun.code == 5 && nothing_begun.stderr.contains(&sandbox.at("new").display().to_string()),
        "{nothing_begun:?}"
    );
    ensure!(untouched(&hydrate("new", "")?)?.code == 5, "there is nothing to go on with");

    // A half-restored directory needs only the remaining objects, both before and after its branch was created.
    for (name, point, stored) in [("noted", Point::HydrateNoted, 0), ("half", Point::HydrateStored, 1)] {
        run_until_failpoint(
            &hydrate(name, &format!("--latest --parallelism 1 --new-branch {name}"))?,
            point,
            stored,
        )?;
        let stored = u64::from(stored) + u64::from(point == Point::HydrateStored);
        let todo = untouched(&hydrate(name, "--dry-run --json")?)?;
        ensure!(counted(&todo.stdout)? == (all - stored, stored, true), "{name}: {todo:?}");
        let report: serde_json::Value = serde_json::from_str(&todo.stdout)?;
        ensure!(report["resumed"] == true && report["branch"] == name, "{report}");
        // The text output names the branch, and doesn't suggest starting a node yet.
        let todo = untouched(&hydrate(name, "--dry-run")?)?;
        ensure!(
            todo.stdout.contains(&format!("branch {name}")) && !todo.stdout.contains("duramen serve"),
            "{todo:?}"
        );
        ensure!(!sandbox.at(name).join("activated.json").exists(), "it was restored: {todo:?}");
        // The same target resumes the restore. A different target is a different restore, and is rejected.
        let same = untouched(&hydrate(name, "--latest --dry-run --json")?)?;
        ensure!(counted(&same.stdout)? == (all - stored, stored, true), "{name}: {same:?}");
        let other = untouched(&hydrate(name, "--latest-per-shard --dry-run")?)?;
        ensure!(other.code == 1 && other.stderr.contains(&format!("branch {name}")), "{other:?}");
        ensure!(other.stderr.contains("duramen-restore hydrate --to"), "{other:?}");
        ensure!(
            hydrate(name, "--latest-per-shard")?.run()?.stderr == other.stderr,
            "the restore says something else"
        );
    }

    // Rejected cases: a finished restore, a node's directory, a directory with unrelated files, and a branch name that is taken.
    let done = counted(&hydrate("half", "--json")?.succeed()?)?;
    ensure!(done == (all - 2, 2, false), "{done:?}");
    std::fs::create_dir(sandbox.at("foreign"))?;
    std::fs::File::create(sandbox.at("foreign/notes.txt"))?;
    for (to, line, fact) in [
        ("half", "", "branch half"),
        ("half", "--latest", "branch half"),
        ("data", "--latest", "not empty"),
        ("data", "", "not empty"),
        ("foreign", "--latest", "notes.txt"),
        ("foreign", "", "notes.txt"),
        ("new", "--latest --new-branch main", "branch main"),
    ] {
        let dry = untouched(&hydrate(to, &format!("{line} --dry-run"))?)?;
        let real = hydrate(to, line)?.run()?;
        ensure!(dry.code != 0 && dry.stderr.contains(fact), "{to} {line}: {dry:?}");
        ensure!(!dry.stderr.contains("duramen-restore hydrate --to"), "there is nothing to resume: {dry:?}");
        ensure!((dry.code, &dry.stderr) == (real.code, &real.stderr), "{to} {line}: {dry:?}, {real:?}");
    }
    sandbox.check_starts("half", "half", &template.archived)
}
