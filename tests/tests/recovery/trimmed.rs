//! Restore plans for a stream that is mostly trimmed.

use anyhow::Result;
use duramen_tests::{NodeSettings, Tool};

#[test]
fn plan_omits_the_bytes_of_trimmed_records() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let archive = directory.path().join("archive");
    let node =
        NodeSettings::in_directory(&directory.path().join("data")).archive_in_directory(&archive).start()?;
    for bytes in [500_000, 500_000, 1000] {
        node.append("s", "ack=archived", "x".repeat(bytes))?;
    }
    for line in ["stream trim s 2", "archive flush"] {
        Tool::ctl(&node)?.line(line).succeed()?;
    }
    let text = Tool::restore(&archive.display().to_string())?.line("plan --latest").succeed()?;
    assert!(text.contains("1 record, 1.0"), "{text}");
    Ok(())
}
