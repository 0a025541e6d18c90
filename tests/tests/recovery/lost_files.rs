//! Deletes files from a data directory. The node, `doctor` and `repair` must report the loss or rebuild the files.

#![expect(clippy::disallowed_methods, reason = "a test damages files as nothing of the project would")]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use duramen_tests::{NodeSettings, Tool};
use serde_json::Value;
use tempfile::TempDir;

/// Returns the files in `folder` whose names end with `ending`, sorted.
fn files(folder: &Path, ending: &str) -> Result<Vec<PathBuf>> {
    let all = std::fs::read_dir(folder)?.map(|file| Ok(file?.path())).collect::<Result<Vec<_>>>()?;
    let mut found: Vec<_> = all.into_iter().filter(|path| path.to_string_lossy().ends_with(ending)).collect();
    found.sort();
    Ok(found)
}

/// Returns the records of all streams, as `duramenctl` prints them.
fn content(node: &duramen_tests::NodeProcess) -> Result<String> {
    let mut all = String::new();
    for stream in ["a", "b", "c"] {
        all += &Tool::ctl(node)?.line(&format!("read --json {stream}")).succeed()?;
    }
    Ok(all)
}

struct Setup {
    archived: bool,
    killed: bool,
}

/// Runs a node until it has several segments, then kills it or stops it gracefully. Returns its directory, its settings and its records.
fn stopped_node(Setup { archived, killed }: Setup) -> Result<(TempDir, NodeSettings, String)> {
    let directory = tempfile::tempdir()?;
    let mut settings = NodeSettings::in_directory(&directory.path().join("data"))
        .set("cluster.shards", "2")
        .set("log.batch_limit", "256KiB")
        .set("log.record_limit", "64KiB")
        .set("wal.segment_size", "1MiB");
    if archived {
        settings = settings
            .archive_in_directory(&directory.path().join("archive"))
            .set("archive.segment_age", "1h")
            .set("archive.recovery_window", "1h");
    }
    let mut node = settings.clone().start()?;
    let line = "x".repeat(999);
    for stream in ["a", "b", "c"] {
        let input = format!("{line}\n").repeat(900);
        Tool::ctl(&node)?.line(&format!("append --batch-records 50 {stream}")).input(input).succeed()?;
    }
    let records = content(&node)?;
    if killed {
        node.kill_9()?;
    } else {
        node.terminate()?;
    }
    Ok((directory, settings, records))
}

fn doctor(directory: &TempDir) -> Result<Tool> {
    Ok(Tool::node()?.args(["doctor", "--data"]).args([directory.path().join("data")]))
}

/// Checks that `doctor` finds a problem and recommends `command`. Returns its JSON diagnosis.
fn expect_doctor_finding(directory: &TempDir, command: &str) -> Result<Value> {
    let ran = doctor(directory)?.run()?;
    ensure!(ran.code == 3 && ran.stdout.contains(command), "{ran:?}");
    let diagnosis = serde_json::from_str(&doctor(directory)?.line("--json").run()?.stdout)?;
    for file in reported_files(&diagnosis) {
        let name = file.file_name().context("a file has a name")?.to_string_lossy();
        ensure!(ran.stdout.contains(&*name), "the text output doesn't name {name}: {ran:?}");
    }
    Ok(diagnosis)
}

/// Returns the files that a diagnosis reports as corrupt or missing.
fn reported_files(diagnosis: &Value) -> BTreeSet<PathBuf> {
    let findings = diagnosis["damage"].as_array().into_iter().flatten();
    findings.filter_map(|finding| finding["file"].as_str()).map(PathBuf::from).collect()
}

/// Returns the shards of a diagnosis. Fails if there are none.
fn shards(diagnosis: &Value) -> Result<&Vec<Value>> {
    diagnosis["shards"]
        .as_array()
        .filter(|shards| !shards.is_empty())
        .with_context(|| format!("no shards: {diagnosis:#}"))
}

fn expect_start_failure(settings: &NodeSettings, parts: &[&str]) -> Result<()> {
    let (_, output) = settings.clone().start_expecting_failure()?;
    for part in parts {
        ensure!(output.contains(part), "the node does not say {part:?}:\n{output}");
    }
    Ok(())
}

/// Removes the newest segment that holds records, and every later segment. Returns their paths.
///
/// A killed node may just have opened a segment for an unsynced commit position. Nothing is lost if only that segment is missing.
fn remove_newest_records(wal: &Path) -> Result<BTreeSet<PathBuf>> {
    let mut removed = BTreeSet::new();
    for segment in files(wal, ".wal")?.into_iter().rev() {
        let has_records = std::fs::read(&segment)?.chunks(64).any(|chunk| chunk == [b'x'; 64]);
        std::fs::remove_file(&segment)?;
        removed.insert(segment);
        if has_records {
            return Ok(removed);
        }
    }
    anyhow::bail!("no segment holds records")
}

#[test]
fn missing_newest_segment_is_reported_and_repaired() -> Result<()> {
    for archived in [false, true] {
        let (directory, settings, _) = stopped_node(Setup { archived, killed: true })?;
        let data = directory.path().join("data");
        let removed = remove_newest_records(&data.join("wal"))?;
        let diagnosis = expect_doctor_finding(&directory, "duramen-restore repair")?;
        let reported = reported_files(&diagnosis);
        ensure!(reported.len() == 1 && reported.is_subset(&removed), "{diagnosis:#}");
        expect_start_failure(&settings, &["missing", "newest", "duramen-restore repair"])?;
        if archived {
            let url = format!("file://{}", directory.path().join("archive").display());
            let repair = Tool::restore(&url)?.args(["repair", "--data"]).args([&data]);
            let output = repair.run()?;
            ensure!(output.stdout.contains("missing") && output.stdout.contains("newest"), "{output:?}");
            let node = settings.start()?;
            ensure!(!content(&node)?.is_empty());
        }
    }
    Ok(())
}

#[test]
fn missing_wal_is_reported_and_requires_hydrate() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    for (archived, killed) in [(false, false), (true, false), (false, true)] {
        let (directory, settings, _) = stopped_node(Setup { archived, killed })?;
        std::fs::remove_dir_all(directory.path().join("data/wal"))?;
        let diagnosis = expect_doctor_finding(&directory, "duramen-restore hydrate")?;
        // The checkpoints are intact, and are reported because they are ahead of the WAL.
        let checkpoints = files(&directory.path().join("data/checkpoint"), ".checkpoint")?;
        ensure!(checkpoints.iter().any(|file| reported_files(&diagnosis).contains(file)), "{diagnosis:#}");
        let shards = shards(&diagnosis)?;
        ensure!(shards.iter().all(|shard| shard["checkpoint_problem"].is_null()), "{diagnosis:#}");
        ensure!(
            shards.iter().any(|shard| shard["checkpoint_end"].as_u64() > shard["end"].as_u64()),
            "{diagnosis:#}"
        );
        ensure!(!directory.path().join("data/wal").exists(), "the doctor changes nothing");
        let output = doctor(&directory)?.run()?.stdout;
        ensure!(!output.contains("duramen-restore repair"), "there is nothing to repair: {output}");
        expect_start_failure(&settings, &["duramen-restore hydrate"])?;
        if archived {
            let url = format!("file://{}", directory.path().join("archive").display());
            let repair =
                Tool::restore(&url)?.args(["repair", "--data"]).args([directory.path().join("data")]);
            repair.fail(1, &["`wal`", "duramen-restore hydrate"])?;
        }
    }
    // Without a checkpoint, the stored archive position reveals the loss.
    let (directory, ..) = stopped_node(Setup { archived: true, killed: false })?;
    for folder in ["wal", "checkpoint"] {
        std::fs::remove_dir_all(directory.path().join("data").join(folder))?;
    }
    let diagnosis = expect_doctor_finding(&directory, "duramen-restore hydrate")?;
    ensure!(reported_files(&diagnosis) == [directory.path().join("data/wal")].into(), "{diagnosis:#}");
    Ok(())
}

#[test]
fn missing_index_files_are_rebuilt_from_a_complete_wal() -> Result<()> {
    let (directory, settings, records) = stopped_node(Setup { archived: false, killed: false })?;
    let index = files(&directory.path().join("data/index"), ".index")?;
    ensure!(!index.is_empty());
    for file in index {
        std::fs::remove_file(file)?;
    }
    doctor(&directory)?.succeed()?;
    let mut node = settings.start()?;
    ensure!(content(&node)? == records, "{}", node.process().output());
    let output = node.process().output();
    let is_warning = |line: &str| ["WARN", "index", "replay"].iter().all(|part| line.contains(part));
    ensure!(output.lines().any(is_warning), "{output}");
    Ok(())
}

#[test]
fn corrupt_checkpoint_is_rebuilt_at_startup() -> Result<()> {
    let (directory, settings, records) = stopped_node(Setup { archived: false, killed: false })?;
    let checkpoints = files(&directory.path().join("data/checkpoint"), ".checkpoint")?;
    for file in &checkpoints {
        let mut bytes = std::fs::read(file)?;
        let middle = bytes.len() / 2;
        *bytes.get_mut(middle).context("it has a middle")? ^= 1;
        std::fs::write(file, bytes)?;
    }
    let diagnosis: Value = serde_json::from_str(&doctor(&directory)?.line("--json").succeed()?)?;
    ensure!(reported_files(&diagnosis) == checkpoints.into_iter().collect(), "{diagnosis:#}");
    ensure!(shards(&diagnosis)?.iter().all(|shard| shard["checkpoint_problem"].is_string()), "{diagnosis:#}");
    ensure!(
        !diagnosis["advice"].to_string().contains("duramen-restore"),
        "no command is needed: {diagnosis:#}"
    );
    let node = settings.start()?;
    ensure!(content(&node)? == records);
    Ok(())
}
