//! A node crashes while it moves the files of a replaced branch aside. The simulation reaches that moment too rarely.

#![expect(clippy::disallowed_methods, reason = "a test's own files")]

use anyhow::{Result, ensure};
use duramen_tests::{NodeSettings, Tool};
use duramen_types::{Clock as _, SystemClock};

#[test]
fn next_start_finishes_moving_the_replaced_files() -> Result<()> {
    let root = tempfile::tempdir()?;
    let data = root.path().join("data");
    let archive = root.path().join("archive");
    let settings =
        NodeSettings::in_directory(&data).archive_in_directory(&archive).set("cluster.shards", "1");
    let mut node = settings.clone().start()?;
    Tool::ctl(&node)?.line("append orders").input("kept\n").succeed()?;
    let time = duramen_client::when::format(SystemClock::new().now());
    Tool::ctl(&node)?.line("archive flush").succeed()?;
    node.terminate()?;
    let restore = Tool::restore(&format!("file://{}", archive.display()))?;
    restore
        .line("cluster --confirm main --wait 0s --as-of")
        .args([time])
        .fail(1, &["the restore continues"])?;
    settings.clone().variable("FAILPOINTS", "restore.left=return").start_expecting_failure()?;

    // The marker moves last, so this is the state just before the end.
    let moved_marker = data.join(".old-main/replaced.json");
    std::fs::rename(&moved_marker, data.join("replaced.json"))?;
    let node = settings.start()?;
    ensure!(moved_marker.exists() && !data.join("replaced.json").exists(), "the move is unfinished");
    ensure!(Tool::ctl(&node)?.line("read orders").succeed()?.contains("kept"));
    Ok(())
}
