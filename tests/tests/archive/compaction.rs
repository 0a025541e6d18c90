//! The tests of compaction that need failpoints, the last release or the independent reader. The others are in `tests/kafka`.

use anyhow::{Result, ensure};
use duramen_tests::{Deadline, NodeProcess, NodeSettings, Tool, programs_of_0_3_0, python, workspace};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Starts a node whose stream `keyed` is about to lose the offsets 1 and 3. Each value is its offset.
fn start(directory: &TempDir, failpoint: &str) -> Result<NodeProcess> {
    let node = settings(directory, failpoint).start()?;
    ctl(&node, "stream create keyed --setting segment.ms=1")?;
    for (offset, key) in "abbccd".chars().enumerate() {
        let record = json!({"key": key, "value": offset.to_string(), "timestamp": 1});
        Tool::ctl(&node)?.line("append keyed --import").input(record.to_string()).succeed()?;
    }
    // A failpoint may kill the node before it responds.
    Tool::ctl(&node)?.line("--timeout 5s stream set keyed --compact").run()?;
    Ok(node)
}

fn settings(directory: &TempDir, failpoint: &str) -> NodeSettings {
    NodeSettings::in_directory(&directory.path().join("node"))
        .archive_in_directory(&directory.path().join("archive"))
        .variable("FAILPOINTS", &format!("compaction.small=return;{failpoint}"))
}

fn ctl(node: &NodeProcess, line: &str) -> Result<String> {
    Tool::ctl(node)?.line(line).succeed()
}

fn wait_for_archived_image(node: &NodeProcess, is_expected: impl Fn(&str) -> bool) -> Result<()> {
    Deadline::after_secs(60).wait(|| {
        let values = ctl(node, "read keyed --compacted --format value")?.replace('\n', "");
        ensure!(is_expected(&values), "{values}");
        Ok(())
    })?;
    ctl(node, "archive flush").map(drop)
}

#[test]
fn pass_that_is_killed_before_its_last_step_is_repeated() -> Result<()> {
    let directory = tempfile::tempdir()?;
    start(&directory, "compaction.written=return")?.process().wait(Deadline::after_secs(60))?;
    let node = settings(&directory, "").start()?;
    wait_for_archived_image(&node, |values| values == "0245")?;

    let Some(python) = python()? else { return Ok(()) };
    let arguments = [workspace().join("tests/format/read_archive.py"), directory.path().join("archive")];
    let read = Tool::at(&python).line("-B").args(arguments).line("main").succeed()?;
    let lines = read.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
    let offsets: String = lines.iter().map(|line| line["offset"].to_string()).collect();
    assert_eq!(
        offsets,
        ["012345", "024", "024"].concat(),
        "the source, the abandoned image and the current one"
    );
    Ok(())
}

/// With `tests/planted-bugs/first_record.patch`, the image lacks offset 0. The drill must be what notices that, so the wait accepts it.
#[test]
fn drill_finds_every_key_in_an_image() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let node = start(&directory, "")?;
    wait_for_archived_image(&node, |values| matches!(values, "0245" | "245"))?;
    Tool::restore(&directory.path().join("archive").to_string_lossy())?
        .line("drill --latest --keep-free 0 --scratch")
        .args([directory.path()])
        .succeed()
        .map(drop)
}

#[test]
fn client_of_0_3_0_reads_the_originals_and_fails_at_a_gap() -> Result<()> {
    let Some(released) = programs_of_0_3_0()? else { return Ok(()) };
    let directory = tempfile::tempdir()?;
    let node = start(&directory, "")?;
    wait_for_archived_image(&node, |values| values == "0245")?;
    ctl(&node, "restore-point create compacted")?;
    ctl(&node, "stream restore keyed --as copy --restore-point compacted")?;
    let read = |arguments| {
        Tool::at(&released.duramenctl)
            .variable("DURAMEN_ENDPOINT", &node.client_url())
            .line("read --format value")
            .line(arguments)
    };
    assert_eq!(read("keyed").succeed()?, "0\n1\n2\n3\n4\n5\n");
    assert_eq!(read("copy --from 5").succeed()?, "5\n");
    read("copy").fail(1, &["upgrade"]).map(drop)
}
