//! Restore plans for a stream that is mostly trimmed.

use anyhow::{Result, ensure};
use duramen_tests::{Deadline, NodeSettings, Tool};
use serde_json::Value;

#[test]
fn plan_uses_the_last_snapshot_and_omits_trimmed_bytes() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    for is_scheduled in [false, true] {
        let directory = tempfile::tempdir()?;
        let archive = directory.path().join("archive");
        let mut settings =
            NodeSettings::in_directory(&directory.path().join("data")).archive_in_directory(&archive);
        if is_scheduled {
            settings = settings.set("archive.snapshot_schedule", "*/10 * * * * *");
        }
        let node = settings.set("archive.segment_age", "1h").start()?;
        for bytes in [500_000; 8].into_iter().chain([1000]) {
            node.append("s", "ack=archived", "x".repeat(bytes))?;
        }
        for line in
            ["stream trim s 8", "archive flush"].into_iter().chain((!is_scheduled).then_some("snapshot"))
        {
            Tool::ctl(&node)?.line(line).succeed()?;
        }
        let plan = Tool::restore(&archive.display().to_string())?.line("plan --latest");
        Deadline::after_secs(60).wait(|| {
            let plan: Value = serde_json::from_str(&plan.clone().line("--json").succeed()?)?;
            let mut shards = plan["shards"].as_array().into_iter().flatten();
            ensure!(shards.all(|shard| shard["reach"]["segments"].as_u64() <= Some(3)), "{plan}");
            Ok(())
        })?;
        let text = plan.succeed()?;
        assert!(text.contains("1 record, 1.0") && !text.contains("MiB"), "{text}");
    }
    Ok(())
}
